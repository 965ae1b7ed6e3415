"""The parts of the console's queries (``ports.StoreOverview``) that are the same for every database."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import orjson

from bridge.journal import NO_FENCE, Entry, Kind
from sidecar.base.records import ScannedTask, TaskScan
from sidecar.store.metering import usage_members
from sidecar.store.sealing import opened

DISPATCH_BYTES_MAX = 16 << 10
_REPLAY_BYTES_MAX = 4 << 10

IS_PROGRESS = "kind IN ('dispatched', 'input', 'event', 'step', 'spend', 'call')"

FAILED = "state IN ('failed', 'expired')"
"""The condition of the index by which dead letters are found."""
SEARCHED_BYTES = 256 << 10
"""A search reads this much of each entry."""
HOLDS_MESSAGE = "kind IN ('dispatched', 'input', 'event', 'completed', 'failed', 'canceled', 'rejected', 'reply')"

_KINDS = {kind.value: kind for kind in Kind}


def milestone_sql(*, size: str, replayed: str) -> tuple[str, str]:
    """Returns the SQL condition for a milestone, and the expression for its body.

    Args:
        size: the dialect's expression for the size of ``body``.
        replayed: its condition that ``body`` contains the JSON string "replayed".
    """
    wanted = (
        "kind NOT IN ('event', 'step', 'spend', 'input', 'answered', 'push', 'pushed', 'voters') "
        f"AND (kind <> 'call' OR ({size} < {_REPLAY_BYTES_MAX} AND {replayed}))"
    )
    large = f"kind IN ('completed', 'reply') OR (kind = 'dispatched' AND {size} > {DISPATCH_BYTES_MAX})"
    return wanted, f"CASE WHEN {large} THEN NULL ELSE body END"


def dead_letter_sql(start: str) -> str:
    """Returns ``dead_letter_info`` as a condition on a terminal entry, whose ``reason`` is its first member.

    Args:
        start: the dialect's condition that ``body`` starts with the text in place of ``{}``.
    """
    has_reason, *declared = (start.format(f'{{"reason":{each}') for each in ("", '"worker"', '"operator"'))
    return f"(kind = 'expired' OR ({has_reason} AND NOT {' AND NOT '.join(declared)}))"


def search_values(scan: TaskScan) -> dict[str, Any]:
    """Returns the parameters of a scan's statement."""
    numbers = scan.numbers or range(0)
    start = scan.text.lower() if re.fullmatch("[0-9A-F-]+", scan.text) else scan.text  # of a UUID, in any case
    return {
        "low": numbers.start, "high": numbers.stop - 1, "states": orjson.dumps(scan.states).decode(),
        "text": scan.text, "prefix": scan.text.lower(), "message": b'"messageId":' + orjson.dumps(scan.text),
        "public": b'"public":' + orjson.dumps(start)[:-1],
        "word": max(re.findall("[a-z0-9]*", scan.text.lower()), key=len), "most": scan.limit,
    }  # fmt: skip


def is_for_failed(scan: TaskScan) -> bool:
    """Whether a scan may use the condition ``FAILED``."""
    return {*scan.states} <= {"failed", "expired"}


def with_text(text: str, by_id: Iterable[Sequence[Any]], candidates: Iterable[Sequence[Any]]) -> list[ScannedTask]:
    """Returns the tasks that were found by an id, and those with a message that has some words.

    Args:
        text: the words to find, in any order and case.
        by_id: rows of ``ScannedTask``.
        candidates: such rows, each with the body of an entry in which the database has found the longest word.
    """
    found, words = {row[0]: ScannedTask(*row) for row in by_id}, text.lower().split()
    for *row, body in candidates:
        content = "" if row[0] in found else _content(bytes(body[:SEARCHED_BYTES])).lower()
        if content and all(word in content for word in words):
            found[row[0]] = ScannedTask(*row)
    return [*found.values()]


def _content(body: bytes) -> str:
    """Returns the text, the data and the file names in an entry's parts. Of a cut entry, it has all after them."""
    try:
        values, found = [orjson.loads(body)], list[str]()
    except orjson.JSONDecodeError:
        return body.partition(b'"parts"')[2].decode(errors="ignore")
    while values:
        value = values.pop()
        if isinstance(value, dict) and isinstance(parts := value.get("parts"), list):
            found += (_part_content(part) for part in parts if isinstance(part, dict))
        elif isinstance(value, dict | list):
            values += value.values() if isinstance(value, dict) else value
    return " ".join(found)


def _part_content(part: dict[str, Any]) -> str:
    if "data" in part:
        return orjson.dumps(part["data"]).decode()
    return str(part.get("text") or part.get("filename") or part.get("url") or "")


def usage_rows(rows: Iterable[Sequence[Any]]) -> Iterator[Sequence[Any]]:
    """Turns rows of (handoff, seq, at, head, tail) into those for ``by_handoff``, if they are of paid calls."""
    for number, seq, at, head, tail in rows:
        if members := usage_members(head, tail):
            yield number, seq, "call", at, members + b"}"


def by_handoff(rows: Iterable[Sequence[Any]]) -> dict[int, list[Entry]]:
    """Groups rows of (handoff, seq, kind, at, body) into journals. Entries of unknown kinds are left out."""
    found: dict[int, list[Entry]] = defaultdict(list)
    for number, seq, kind, at, body in sorted(rows, key=lambda row: (row[1], row[2] == Kind.EVENT)):
        if kind in _KINDS:
            found[number].append(Entry(seq, NO_FENCE, _KINDS[kind], at, "", "", "", opened(body) or None))
    return found
