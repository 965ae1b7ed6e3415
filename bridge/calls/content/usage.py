"""Reads the usage that a model's answer reports. Nothing here raises on malformed input."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeGuard

from bridge.jsontext import Json, object_at, write


class Usage(NamedTuple):
    """The tokens that a model reported for one call. Cached input and hidden reasoning are included."""

    input: int
    output: int


METRICS: Final = "amazon-bedrock-invocationMetrics"
# Where an event may report usage, the names that add up to the input, and those that add up to the output. The
# first row with a count is used, because gateways and Bedrock report the same tokens in two ways.
_USAGE: Final = tuple(
    ([place.split(".") if place else [] for place in places.split("|")], inputs.split(), outputs.split())
    for places, inputs, outputs in (
        ("usage|x_groq.usage", "prompt_tokens", "completion_tokens"),
        (
            "usage|response.usage|message.usage|usage.billed_units|meta.billed_units|delta.usage.billed_units",
            "input_tokens cache_creation_input_tokens cache_read_input_tokens",
            "output_tokens",
        ),
        ("usageMetadata", "promptTokenCount toolUsePromptTokenCount", "candidatesTokenCount thoughtsTokenCount"),
        (METRICS, "inputTokenCount cacheReadInputTokenCount cacheWriteInputTokenCount", "outputTokenCount"),
        ("usage|metadata.usage", "inputTokens cacheReadInputTokens cacheWriteInputTokens", "outputTokens"),
        ("", "prompt_eval_count prompt_token_count inputTextTokenCount", "eval_count generation_token_count"),
    )
)
_USAGE_MEMBERS: Final = frozenset(
    name for places, inputs, outputs in _USAGE for place in places for name in place[:1] or inputs + outputs
)
# Where a usage reports the input tokens that were read from a cache, and those that were written to it.
_CACHED: Final = tuple(
    [path.split(".") for path in paths.split()]
    for paths in (
        """prompt_tokens_details.cached_tokens input_tokens_details.cached_tokens cache_read_input_tokens
        cachedContentTokenCount cacheReadInputTokens cacheReadInputTokenCount""",
        "cache_creation_input_tokens cacheWriteInputTokens cacheWriteInputTokenCount",
    )
)
_COUNTED: Final = frozenset(
    {"total_tokens", "totalTokenCount", "totalTokens", *(path[-1] for paths in _CACHED for path in paths)}
    | {name for _, inputs, outputs in _USAGE for name in inputs + outputs}
)
_TERMS: Final = ("service_tier", "speed")
_USUAL_TERMS: Final = ("default", "standard", "auto", "on_demand")
_TOKENS_MAX: Final = 1 << 40
_WORD_MAX, _ITEMS_MAX, _DEPTH_MAX = 16, 8, 3
REPORT_BYTES_MAX: Final = 640
_JOB_MAX: Final = 128
_MODEL_MEMBERS: Final = ("model", "modelVersion", "modelId", "model_id")
_DOLLARS = re.compile(r"\d{1,6}(\.\d+)?(e-\d+)?")
# The words of the names under which any other provider may report its tokens.
_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_FILLERS: Final = frozenset({"token", "tokens", "count", "num", "n", "text", "total", "used", "usage"})
_SIDES: Final = (
    frozenset({"input", "prompt", "in", "evaluated"}),
    frozenset({"output", "completion", "generated", "candidates", "out", "predicted"}),
)
_TOTAL: Final = 2
_SEARCH_DEPTH, _SEARCH_ITEMS, _NAME_MAX = 6, 256, 40


class UsageReader:
    """Follows the events of one answer.

    Args:
        searches: the provider's form is not known, so counts of tokens are looked for anywhere in the answer.
        in_lists: also in its lists. Those of a read hold data, such as a log of other calls.
        echo: the usage in the request, which does not count. An agent that logs its usage may get it back.

    Attributes:
        usd: the cost that Vercel's AI Gateway has reported, or 0.
        model: the model that the answer names, or "".
        job: the answer's id, by which an answer that is made in the background is fetched, or "".
        cached: the input tokens that were read from a cache, and those that were written to it.
        terms: the service tier and the speed, if they are not the usual ones.
    """

    def __init__(self, *, searches: bool = False, in_lists: bool = False, echo: Usage | None = None) -> None:
        self._echo = echo
        self.searches, self._in_lists, self._found, self.usd = searches, in_lists, [0, 0, 0], 0.0
        self.model, self.job, self.cached = "", "", [0, 0]
        self.terms: dict[str, str] = {}
        self._counts: dict[tuple[int, str], int] = {}
        self._reports: dict[int, Json] = {}

    @property
    def usage(self) -> Usage:
        """The usage reported so far; zeros if there is none."""
        return Usage(0, 0) if (used := self._reported()) == self._echo else used

    def _reported(self) -> Usage:
        if not self._counts:
            used_in, used_out, both = self._found
            return Usage(used_in or max(0, both - used_out), used_out)
        row = min(row for row, _ in self._counts)
        _, inputs, outputs = _USAGE[row]
        used = Usage(*(sum(self._counts.get((row, name), 0) for name in names) for names in (inputs, outputs)))
        total = self._reports.get(row, {}).get("total_tokens") if row == 0 else None
        # In this form, xAI and Google count reasoning only in the total.
        return used._replace(output=max(used.output, total - used.input)) if type(total) is int else used

    @property
    def details(self) -> Json:
        """The provider's own report, without texts, if it has counts that ``usage`` and ``cached`` lack."""
        report = {**self._reports.get(min((row for row, _ in self._counts), default=0), {})}
        while len(write(report)) > REPORT_BYTES_MAX:
            del report[max(report, key=lambda name: len(write({name: report[name]})))]
        return {} if _COUNTED.issuperset(_names_of_counts(report)) else report

    def read(self, value: object) -> None:
        """Takes the next event, or the whole answer."""
        event = object_at(value)
        if self.searches:
            found = _search(value, "", _SEARCH_DEPTH, in_lists=self._in_lists)
            self._found = [*map(max, self._found, found)]  # streams report running totals
        if gateway := object_at(event, "providerMetadata", "gateway"):
            costs = (
                str(gateway.get(name)) for name in ("cost", "marketCost")
            )  # the first is 0 with one's own key
            self.usd = max((self.usd, *(float(each) for each in costs if _DOLLARS.fullmatch(each))))
        holder = object_at(event, "response") or object_at(event, "message")
        if not self.model:
            self.model = _text(next(filter(None, map(event.get, _MODEL_MEMBERS)), holder.get("model")))
            self.job = _text((holder or event).get("id"))[:_JOB_MAX]
        if _USAGE_MEMBERS.isdisjoint(event):
            return
        for row, (places, _, _) in enumerate(_USAGE):
            for reported in filter(None, (object_at(event, *place) for place in places)):
                if self._count(row, reported):
                    self._reports[row] = self._reports.get(row, {}) | _numbers(reported, _DEPTH_MAX)
                    for name in _TERMS:
                        if term := _text(reported.get(name) or (holder or event).get(name))[:_WORD_MAX]:
                            self.terms |= {} if term in _USUAL_TERMS else {name: term}

    def _count(self, row: int, reported: Json) -> bool:
        """Returns whether a report is in the form of this row."""
        _, inputs, outputs = _USAGE[row]
        counts = {name: count for name in inputs + outputs if _is_count(count := reported.get(name))}
        for name, count in counts.items():
            if count > self._counts.get((row, name), 0):
                self._counts[row, name] = count  # streams report running totals
        for kind, paths in enumerate(_CACHED):
            found = (object_at(reported, *path[:-1]).get(path[-1]) for path in paths)
            self.cached[kind] = max((self.cached[kind], *filter(_is_count, found)))
        return bool(counts)


def _search(value: object, name: str, depth: int, *, in_lists: bool) -> list[int]:
    """Returns the input, the output and the total that a value reports. The items of a list add up."""
    found = [0, 0, 0]
    if isinstance(value, dict) and depth:
        for inner, each in value.items():
            if (
                _is_count(each)
                and len(inner) <= _NAME_MAX
                and (side := _side(name[:_NAME_MAX], inner)) is not None
            ):
                found[side] = max(found[side], each)
            elif isinstance(each, dict | list):
                found = [*map(max, found, _search(each, inner, depth - 1, in_lists=in_lists))]
    elif isinstance(value, list) and depth and in_lists:
        for each in filter(object_at, value[:_SEARCH_ITEMS]):
            found = [*map(int.__add__, found, _search(each, name, depth - 1, in_lists=True))]
    return [min(each, _TOKENS_MAX) for each in found]


@lru_cache(1024)
def _side(outer: str, name: str) -> int | None:
    """Returns a member's index in the result of ``_search``, or None. ``outer`` names its object."""
    around, words = ({each.lower() for each in _WORD.findall(text)} for text in (outer, name))
    if words.isdisjoint(("token", "tokens")):
        words |= around
    if words.isdisjoint(("token", "tokens")):
        return None
    if not (rest := words - _FILLERS):
        return _TOTAL if words & {"total", "used", "usage"} or around == {"usage"} else None
    return next((side for side, names in enumerate(_SIDES) if rest <= names), None)


def _is_count(value: object) -> TypeGuard[int]:
    return type(value) is int and 0 <= value < _TOKENS_MAX


def _text(value: object) -> str:
    return value.encode(errors="replace").decode() if isinstance(value, str) else ""


def _numbers(report: Json, depth: int, *, keeps_words: bool = False) -> Json:
    """Returns a report's counts. In a list, a short word says what its item counts."""
    kept: Json = {}
    for name, value in report.items() if depth else ():
        if not name.isascii():
            continue
        if isinstance(value, dict):
            kept[name] = _numbers(value, depth - 1)
        elif isinstance(value, list):
            kept[name] = [_numbers(object_at(each), depth - 1, keeps_words=True) for each in value[:_ITEMS_MAX]]
        elif _is_count(value) or (keeps_words and isinstance(value, str) and value[:_WORD_MAX] == _text(value)):
            kept[name] = value
    return kept


def _names_of_counts(value: Any, name: str = "") -> Iterator[str]:
    if isinstance(value, dict | list):
        for inner, each in value.items() if isinstance(value, dict) else ((name, each) for each in value):
            yield from _names_of_counts(each, inner)
    elif value:
        yield name
