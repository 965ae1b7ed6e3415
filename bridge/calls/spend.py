"""What model calls cost. The journal holds tokens and models, and a price list turns them into money.

The outcome of a paid call, and each replay of it, has a ``meter`` next to its ``usage``. Older releases ignore
unknown members. ``meter`` has:

- ``model``, and its provider's ``host``;
- ``details``, ``terms`` and ``cached``: see ``UsageReader``. ``cached`` comes last, for ``store.overview``;
- ``open``: a stream may still report its usage;
- ``cut``: the answer has ended early, so its usage may be incomplete. It is "run" if the whole run was lost;
- ``job``: the id of an answer that is made in the background. The call that fetches it has its usage;
- ``usd``: the cost that the provider has reported, which goes before a list price;
- ``route``: for a call that is no known model call, its ``route_of``. A cap then covers further calls there.

Such a call is only metered. Its API, its keys and its being an effect do not depend on anything here.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from hashlib import sha256
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from bridge.calls.content.usage import UsageReader
from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODEL_HOST, MODELS, is_model_path
from bridge.calls.stored.ledger import CallPhase
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, object_at
from bridge.step_kinds import StepKind

_NAME_MAX: Final = 120
_IN_PATH = re.compile(r"/(?:models?|deployments|serving-endpoints)/([^/]+?)(?::[a-zA-Z]+\Z|/|\Z)")
_FREE = re.compile(r"(?:(?:count|compute|input)[-_]?tokens|tokenize|moderations)\Z", re.IGNORECASE)
_BILLED_LATER = re.compile(
    r"(/(v1|openai)(/messages)?/batches|/v1/batch/jobs|/v1/videos|/batchPredictionJobs|/model-invocation-job"
    r"|:(batchGenerateContent|predictLongRunning))\Z"
)
_OTHER_PROVIDERS = re.compile(
    r"(/serving-endpoints/[^/]+/invocations"  # databricks-sdk
    r"|/ml/v1(/deployments/[^/]+)?/text/(chat|generation|embeddings|rerank)(_stream)?"  # ibm-watsonx-ai
    r"|/services/(aigc/(text|multimodal)-generation/generation|embeddings/.+)"  # dashscope
    r"|/cortex/inference:(complete|embed))/?\Z"  # Snowflake: Cortex REST API
)
_MODEL_HEADERS: Final = ("ai-language-model-id", "ai-model-id")  # @ai-sdk/gateway
_MODEL_MEMBERS: Final = ("model", "model_id", "modelId", "model_name", "modelUri")
_PROMPT_MEMBERS: Final = frozenset({"messages", "prompt", "input", "inputs", "contents"})
_SAMPLING_MEMBERS: Final = frozenset({"max_tokens", "maxTokens", "temperature"})
_JOB = re.compile(r"/responses/([^/]+?)(/cancel)?\Z")
_SOCKET_PATH = re.compile(r"(/responses|/(v\d\w*|openai)/(realtime|live)(/\w+)?|BidiGenerate\w+)/?\Z")
CUT_TRIES_MAX: Final = 2
"""How often a call whose answer has ended early may be repeated under a cap. Providers' clients retry twice."""


class Metered(NamedTuple):
    """The facts that a call's price depends on.

    Attributes:
        input: the input tokens, including the cached ones.
        details, terms: the provider's report and the service tier; see ``UsageReader``.
        is_pending: the call's usage is not known yet, so its price is the most that the model can charge.
    """

    model: str
    host: str
    input: int
    output: int
    cache_read: int
    cache_write: int
    details: Mapping[str, Any] | None = None
    terms: Mapping[str, str] | None = None
    is_pending: bool = False


PriceList = Callable[[Metered, int], float | None]
"""Returns the US dollars that a call cost at a time in milliseconds, or None if its model has no known price."""


class Cost(NamedTuple):
    """An amount of US dollars, and the number of further calls whose cost is not known."""

    usd: float = 0.0
    unknown: int = 0

    @classmethod
    def total(cls, costs: Iterable[Cost]) -> Cost:
        """Returns the sum of costs."""
        usd, unknown = zip(cls(), *costs, strict=True)
        return cls(round(sum(usd), 10), sum(unknown))

    def __str__(self) -> str:
        if self.unknown and not self.usd:
            return "unknown"
        amount = f"${self.usd:,.2f}" if self.usd >= 1 or not self.usd else f"${self.usd:.4f}"
        return (amount if amount != "$0.0000" else "<$0.0001") + " + unknown" * bool(self.unknown)


def model_of(call: Call) -> str:
    """Returns the model that a request names in its body, its headers or its path, or ""."""
    found = _IN_PATH.search(urlsplit(call.context.url).path)
    names = (*map(object_at(call.body).get, _MODEL_MEMBERS), *map(call.headers.get, _MODEL_HEADERS))
    named = next((each for each in names if each and isinstance(each, str)), unquote(found[1]) if found else "")
    return named.removeprefix("models/")[:_NAME_MAX]


def is_paid_for(call: Call) -> bool:
    """Returns whether a model's provider is known to charge for a call, so that its answer must say how much."""
    path = urlsplit(call.context.url).path
    if call.api in MODELS:
        return not _FREE.search(path)
    has_prompt = not _PROMPT_MEMBERS.isdisjoint(object_at(call.body))
    is_of_gateway = any(map(call.headers.get, _MODEL_HEADERS))
    is_known = _BILLED_LATER.search(path) or is_of_gateway or (has_prompt and _OTHER_PROVIDERS.search(path))
    return bool(call.body and is_known)


def resembles_model_call(call: Call) -> bool:
    """Returns whether a call to an unknown API has a prompt, and a model or the options of one."""
    body = object_at(call.body)
    is_plain = call.kind is StepKind.HTTP and not _PROMPT_MEMBERS.isdisjoint(body)
    return is_plain and (any(map(body.get, _MODEL_MEMBERS)) or not _SAMPLING_MEMBERS.isdisjoint(body))


def route_of(call: Call) -> str:
    """Returns a digest of a call's method, target and path, without the segments that may be ids."""
    start, _, path = call.content["path"].partition("/")
    segments = ("" if re.search(r"\d", each) else each for each in path.split("/"))
    return sha256("/".join((start, *segments)).encode()).hexdigest()[:12]


def usage_reader(call: Call, *, is_of_job: bool, has_cap: bool) -> UsageReader | None:
    """Returns the reader for the usage of a call that is no known model call, or None if it is not metered.

    Args:
        call: the call.
        is_of_job: it fetches an answer of which the task has yet to pay the cost.
        has_cap: the task has a cap, so any answer may count.
    """
    if call.kind is not StepKind.HTTP or job_of(call):
        return UsageReader() if is_of_job else None
    if is_paid_for(call) or resembles_model_call(call):
        return UsageReader(searches=True, in_lists=True)
    if not has_cap:
        return None
    sent = UsageReader(searches=True, in_lists=True)
    sent.read(call.body)
    return UsageReader(searches=True, in_lists=bool(call.effect), echo=sent.usage)


def job_of(call: Call) -> str:
    """Returns the id of the background answer that a call may be about, or ""."""
    found = None if call.api in MODELS or call.body else _JOB.search(urlsplit(call.context.url).path)
    return unquote(found[1]) if found else ""


def leads_to_model(host: str, path: str = "") -> bool:
    """Returns whether a connection that is not recorded, such as a WebSocket, is one to a model."""
    return bool(MODEL_HOST.fullmatch(host.lower()) or _SOCKET_PATH.search(path[-200:]) or is_model_path(path))


def unmetered(host: str) -> Json:
    """Returns the ``meter`` member for a connection to a model that is not recorded."""
    return {"meter": {"model": "", "host": host[:_NAME_MAX], "cached": [0, 0]}}


def meter_of(call: Call, read: UsageReader, *, is_open: bool = False, cut: str = "") -> Json:
    """Returns the ``meter`` member for the outcome of a paid call, or of one that has fetched a job's usage."""
    host = (urlsplit(call.context.url).hostname or "")[:_NAME_MAX]
    # A deployment's name need not be its model's. Bedrock's name also says the region, which sets the price.
    model = model_of(call) if host.startswith("bedrock") else read.model[:_NAME_MAX] or model_of(call)
    is_job = call.api in MODELS and object_at(call.body).get("background") is True and not any(read.usage)
    job = read.job if is_job else job_of(call)
    optional: Json = {"job": job} if job else {"open": is_open, "cut": cut}
    optional |= {"details": read.details, "terms": read.terms, "usd": read.usd}
    optional["route"] = read.searches and route_of(call)
    present = {name: value for name, value in optional.items() if value}
    return {"meter": {"model": model, "host": host, **present, "cached": [*read.cached]}}


def cost_of(body: Mapping[str, Any], at: int, prices: PriceList) -> Cost | None:
    """Returns the cost in the body of a ``call`` entry, or None if it has none of its own."""
    meter, usage = body.get("meter"), body.get("usage") or (0, 0)
    if meter and "usd" in meter:
        return Cost(meter["usd"], int("cut" in meter))
    if not any(usage):
        return None if meter is None or "job" in meter else Cost(unknown=1)
    usd = prices(_metered(meter, usage), at) if meter else None
    return Cost(unknown=1) if usd is None else Cost(usd, int("cut" in body["meter"]))


def _metered(meter: Mapping[str, Any], usage: Iterable[int]) -> Metered:
    (used_in, used_out), (read, written) = usage, meter["cached"]
    return Metered(
        meter["model"], meter["host"], used_in, used_out, read, written, meter.get("details"), meter.get("terms")
    )


class Spend:
    """The money that a task's calls have cost over all its runs, and that its replays have saved.

    A try whose answer has ended early has an unknown cost. A cap then allows only its repeat, and counts the try
    at that repeat's price. A try that is lost with its run stops nothing, and counts like the next answered call.

    Attributes:
        position: the journal position of the last entry given to ``apply_entries``.
        saved: the cost that the replayed calls would have had.
        jobs: by id, the most that each answer can cost that is made in the background and has not been fetched.
    """

    def __init__(self, prices: PriceList) -> None:
        self.position, self._prices = 0, prices
        self._spent = self.saved = Cost()
        self.jobs: dict[str, float | None] = {}
        self._last: dict[int, Cost] = {}  # by call, while its stream may be stored again
        self._keys: dict[int, str] = {}  # by call, until it has an outcome
        self._cut = Counter[str]()  # by key, the tries that have ended early and await their repeat
        self._lost = 0  # the tries that were lost with their runs, and have no price yet
        self._estimated, self._unknown = 0.0, ""

    @property
    def spent(self) -> Cost:
        """The cost of the live calls."""
        return Cost.total((self._spent, *self._last.values(), Cost(unknown=len(self.jobs))))

    def apply_entries(self, entries: Iterable[Entry]) -> None:
        """Applies the next entries of a journal."""
        for entry in entries:
            if entry.kind is Kind.CALL and entry.body is not None:
                self.apply(entry.at, parse_entry(entry))
            self.position = entry.seq

    def apply(self, at: int, body: Mapping[str, Any]) -> None:
        """Applies the body of a ``call`` entry."""
        phase, call, meter = body.get("phase"), body.get("call", 0), body.get("meter", {})
        cost = cost_of(body, at, self._prices)
        if phase == CallPhase.REPLAYED:
            self.saved = Cost.total((self.saved, cost or Cost()))
            if cost is not None and cost.unknown and call in self._last:  # its run was lost before its usage came
                self._spent, self._lost = Cost.total((self._spent, self._last.pop(call))), self._lost + 1
        elif phase == CallPhase.INTENT and "model" in body:
            self._lost += call in self._keys
            self._keys[call] = body.get("masked_key", body["key"])
        elif "job" in meter and cost is None:
            self.jobs[meter["job"]] = self._prices(_metered(meter, (0, 0))._replace(is_pending=True), at)
        elif cost is not None and ("job" not in meter or meter["job"] in self.jobs):
            self.jobs.pop(meter.get("job", ""), None)
            self._add(body, cost)
        if phase in (CallPhase.ANSWER, CallPhase.FAILED) and "open" not in meter:
            self._keys.pop(call, None)

    def _add(self, body: Mapping[str, Any], cost: Cost) -> None:
        call, meter = body["call"], body.get("meter", {})
        earlier, key = self._last.pop(call, Cost()), self._keys.get(call, "")
        if "again" not in body:
            self._spent = Cost.total((self._spent, earlier))
        if "open" in meter:
            self._last[call] = cost
        else:
            self._spent = Cost.total((self._spent, cost))
        if meter.get("cut") == "run":
            self._lost += 1
        elif "cut" in meter:
            self._cut[key] += 1
        elif not cost.unknown:
            self._estimated += cost.usd * (self._cut.pop(key, 0) + self._lost)
            self._lost = 0
        elif body.get("usage"):
            self._unknown = f"the model {meter.get('model') or meter.get('host', '')!r} has no known price"
        elif "open" not in meter:
            self._unknown = f"an answer of {meter['model'] or meter['host']!r} reported no usage"

    def refusal(self, cap: float, key: str = "", streaming: Collection[int] = ()) -> str:
        """Returns the reason why a task with this cap may make no further model call, or "".

        Args:
            cap: in US dollars.
            key: the masked key of that call.
            streaming: the calls whose answers are still arriving.
        """
        spent = Cost.total((self.spent, Cost(self._estimated)))
        if spent.usd >= cap:
            return f"The task has spent {spent}, and record.max_usd is {Cost(cap)}."
        unrepeated = self._cut.keys() - {each for call, each in self._keys.items() if call in streaming}
        is_cut = self._cut[key] > CUT_TRIES_MAX if key in self._cut else bool(unrepeated)
        if is_cut or any(cost.unknown and call not in streaming for call, cost in self._last.items()):
            unknown = "an answer of a model ended before it had reported its usage"
        elif spent.usd + sum(cap if each is None else each for each in self.jobs.values()) >= cap:
            unknown = "answers that are made in the background have not been fetched, and may reach the cap"
        elif self._unknown:
            return (
                f"record.max_usd is set, but the task's cost is unknown: {self._unknown}. Use record.max_tokens."
            )
        else:
            return ""
        return f"record.max_usd is set, but the task's cost is unknown: {unknown}."
