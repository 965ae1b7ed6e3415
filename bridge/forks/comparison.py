"""Compares a test run with an exported task: its requests and its result.

An export has its generated ids and clock readings only encrypted, and a test has no key. So a value that
the test run has generated may stand where the exported text has another of that kind.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from bridge.a2a.protocol.dialect import COMPLETED
from bridge.a2a.task.journal_fold import refold
from bridge.a2a.task.listing import is_withdrawn
from bridge.calls.identity.fresh import Fresh
from bridge.calls.identity.keys import MASKS
from bridge.calls.stored.passages import searchable
from bridge.calls.stored.requests import StoredRequest
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, write

_CONTEXT: Final = 12
_LONGER_BY: Final = 12
"""How much longer another rendering of the time may be, such as one with the name of another month and day."""


class Tolerance:
    """The differences between a test run and its export that do not count.

    Args:
        masks: text that may differ in prompts and results.

    Attributes:
        renamed: the export's texts by those that stand for them in the test, such as its temporary directory.
        stand_ins: a redacted export's stand-ins for secrets that the agent has by itself. They match any word.
    """

    def __init__(self, masks: Sequence[re.Pattern[str]] = ()) -> None:
        self._masks = masks
        self.renamed: dict[str, str] = {}
        self.stand_ins: list[str] = []
        self._patterns: dict[str, str] = {}

    def note(self, fresh: Fresh) -> None:
        """Notes values that the test run has generated."""
        for text in fresh.varying:
            self._patterns[text] = rf"(?=\D{{0,{_LONGER_BY * 2}}}\d).{{1,{len(text) + _LONGER_BY}}}?"
        self._patterns |= dict.fromkeys(fresh.id_texts(), MASKS["uuid"])

    def is_fresh_in(self, text: str) -> bool:
        """Returns whether a text holds such a value."""
        return any(each in text for each in self._patterns)

    def request(self, old: StoredRequest, new: StoredRequest, *, masked: bool) -> StoredRequest:
        """Like ``aligned``, for a request."""
        body = self.aligned(old.body, new.body, masked=masked)
        return new._replace(
            line=self.aligned(old.line, new.line),
            headers=self.aligned(dict(old.headers), dict(new.headers)),
            text=body if isinstance(body, str) else write(body).decode(),
        )

    def aligned(self, old: Any, new: Any, *, masked: bool = False) -> Any:
        """Returns a JSON value of the test, with the export's parts wherever their differences do not count."""
        if isinstance(old, dict) and isinstance(new, dict):
            gone, added = ([name for name in one if name not in other] for one, other in ((old, new), (new, old)))
            names = dict(zip(added, self.aligned(gone, added), strict=True))  # a name may hold an id too
            members = ((names.get(name, name), each) for name, each in new.items())
            return {name: self.aligned(old.get(name), each, masked=masked) for name, each in members}
        if isinstance(old, list) and isinstance(new, list):
            return [self.aligned(*pair, masked=masked) for pair in zip(old, new, strict=False)] + new[len(old) :]
        if isinstance(old, str) and isinstance(new, str) and old != new:
            for text in sorted(self.renamed, key=len, reverse=True):
                new = new.replace(text, self.renamed[text])
            lines = old.split("\n"), new.split("\n")
            known = (self._line(*pair, masked=masked) for pair in zip(*lines, strict=False))
            return "\n".join([*known, *lines[1][len(lines[0]) :]])
        is_reading = {type(old), type(new)} <= {int, float} and repr(new) in self._patterns
        return old if is_reading else new

    def _with_stand_ins(self, old: str, new: str) -> str:
        """Returns a line of the test with the export's stand-ins for the words that are in their places."""
        pattern = "|".join(map(re.escape, sorted(self.stand_ins, key=len, reverse=True)))
        pieces, at = re.split(f"({pattern})", old), 0
        for before, stand_in, after in zip(pieces[::2], pieces[1::2], pieces[2::2], strict=False):
            word = r"\S+ " * stand_in.count(" ") + r"\S+?"
            end = re.escape(after[:_CONTEXT]) or r"(?!\S)"
            if found := re.compile(f"{re.escape(before[-_CONTEXT:])}({word})(?={end})").search(new, at):
                new, at = new[: found.start(1)] + stand_in + new[found.end(1) :], found.start(1) + len(stand_in)
        return new

    def _line(self, old: str, new: str, *, masked: bool) -> str:
        new = self._with_stand_ins(old, new) if self.stand_ins else new
        texts = [old, new]
        for mask in self._masks if masked else ():
            texts = [mask.sub("\0", each) for each in texts]
        fresh = sorted((each for each in self._patterns if each in texts[1]), key=len, reverse=True)
        if texts[0] == texts[1] or not fresh:
            return old if texts[0] == texts[1] else new
        pieces = re.split(f"({'|'.join(map(re.escape, fresh))})", texts[1])
        # Each value takes the first text that fits before the next piece, so the match takes linear time.
        pairs = [
            (self._patterns[value], re.escape(after))
            for value, after in zip(pieces[1::2], pieces[2::2], strict=True)
        ]
        middle = "".join(f"(?>{value}{after})" for value, after in pairs[:-1])
        return old if re.fullmatch(re.escape(pieces[0]) + middle + "".join(pairs[-1]), texts[0]) else new


def result_of(entries: Sequence[Entry]) -> Json:
    """Returns a task's state, the agent's last message and the artifacts, without ids, times and chunks."""
    task = refold(entries).task() or {}
    status = task.get("status") or {"state": COMPLETED}
    agent_messages = [each for each in task.get("history") or () if each.get("role") == "ROLE_AGENT"]
    for entry in (each for each in entries if each.kind is Kind.REPLY):
        body = parse_entry(entry)
        status = {"state": "error" if "error" in body else COMPLETED, **(body.get("event") or {})}
    message = status.get("message") or (agent_messages[-1] if agent_messages else {})
    return {
        "state": status["state"].removeprefix("TASK_STATE_").lower().replace("_", "-"),
        "message": _content(message),
        "artifacts": [
            {"name": each.get("name") or "", "parts": _content(each)}
            for each in task.get("artifacts") or ()
            if not is_withdrawn(each)
        ],
    }


def with_numbered_ids(result: Json, recorded: Sequence[Entry], numbers: dict[str, int]) -> Json:
    """Returns a result with a number for each UUID that its recording lacks, such as a tool call's id.

    Args:
        result: from ``result_of``.
        recorded: the journal of the exported task.
        numbers: the numbers that ids have got so far, so that an id must stay the same from turn to turn.
    """

    def numbered(found: re.Match[str]) -> str:
        is_recorded = any(found[0].encode() in searchable(each) for each in recorded)
        return found[0] if is_recorded else f"(id {numbers.setdefault(found[0], len(numbers) + 1)})"

    def copied(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: copied(each) for name, each in sorted(value.items())}
        if isinstance(value, list):
            return [*map(copied, value)]
        return re.sub(MASKS["uuid"], numbered, value) if isinstance(value, str) else value

    return {name: copied(each) for name, each in result.items()}


def _content(holder: Mapping[str, Any]) -> list[object]:
    found: list[object] = []
    for is_text, parts in groupby(holder.get("parts") or (), lambda part: "text" in part):
        if is_text:
            found.append("".join(each["text"] for each in parts))
        else:
            found += ({name: value for name, value in each.items() if name != "metadata"} for each in parts)
    return found
