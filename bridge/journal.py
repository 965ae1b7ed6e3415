"""Journal entries, their hash chain, and the line format of an export.

Each handoff is one append-only chain of entries, so any change to its history is detectable. The ``handoff``
module interprets the entries, and ``quorum`` decides which owner may write them.

A header covers the body only through ``body_hash``, so the body of a superseded checkpoint may be dropped and the
chain still verifies and replicates. Bodies are hashed as stored and are never re-serialized. Headers hold only
integers and ASCII strings, so a format string produces their RFC 8785 form.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from hashlib import sha256
from typing import Final, NamedTuple

import orjson

from bridge.errors import BrokenChain


class Kind(StrEnum):
    """The kind of an entry. The last six are terminal: a journal has one, and the first committed wins."""

    DISPATCHED = "dispatched"
    ANSWERED = "answered"
    BOUND = "bound"
    CLAIMED = "claimed"
    INPUT = "input"
    EVENT = "event"
    STEP = "step"
    SPEND = "spend"
    CALL = "call"
    SUSPENDED = "suspended"
    ORPHANED = "orphaned"
    REWOUND = "rewound"
    CANCEL = "cancel"
    PUSH = "push"
    PUSHED = "pushed"
    REVIEW = "review"
    RESOLVED = "resolved"
    VOTERS = "voters"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELED = "canceled"
    REJECTED = "rejected"
    REPLY = "reply"
    EXPIRED = "expired"


TERMINAL: frozenset[Kind] = frozenset(
    {Kind.COMPLETED, Kind.FAILED, Kind.CANCELED, Kind.REJECTED, Kind.REPLY, Kind.EXPIRED}
)
REVIEWS: frozenset[Kind] = frozenset({Kind.REVIEW, Kind.RESOLVED})


class Fence(NamedTuple):
    """A fencing token that identifies one ownership. ``n`` is the public part; ``session`` makes it unique.

    Attributes:
        n: grows with every claim of a handoff; never shared by two sessions of one handoff.
        session: boot nonce of the sidecar that claimed.
    """

    n: int
    session: str


NO_FENCE = Fence(0, "")


class Tip(NamedTuple):
    """The end of a journal: the fence (not the promised fence), position and hash of its last entry."""

    fence: Fence
    seq: int
    hash: str


class Draft(NamedTuple):
    """An entry that an owner wants to append, before its position and hash are known.

    Attributes:
        body: UTF-8 JSON object text, exactly the bytes that will be stored and hashed.
    """

    kind: Kind
    body: bytes


class Entry(NamedTuple):
    """One entry of a journal.

    Attributes:
        seq: position, from 1, without gaps.
        fence: fence of the owner that wrote it; never lower than its predecessor's.
        at: milliseconds since 1970 UTC by the writer's clock. Informational: ordering never depends on it.
        body_hash: SHA-256 of ``body``, lower hex.
        prev: ``hash`` of the predecessor (``genesis`` for the first).
        hash: SHA-256 of the header in RFC 8785 form.
        body: JSON object text; None once dropped.
    """

    seq: int
    fence: Fence
    kind: Kind
    at: int
    body_hash: str
    prev: str
    hash: str
    body: bytes | None


CONTENT_BEGINS = b'{"phase":"content","call":0,"chunks"'
"""The beginning of an entry with the content of files (``bridge.workspace.history``)."""
BULK_BEGINS = (b'{"phase":"content"', b'{"phase":"files","call":0,"more":true')
"""The beginnings of the entries that hold the bulk of a task's files, and ``bridge.calls.stored.passages``."""


UNLOADED = b'{"phase":"content","call":0}'
"""Stands for such a body in memory, and is recognised by identity. A fold accepts it, and no voter does."""


def is_bulk(entry: Entry) -> bool:
    """Returns whether an entry holds files or a passage. No fold needs its body, and many journals may have it."""
    return entry.kind is Kind.CALL and entry.body is not None and entry.body.startswith(BULK_BEGINS)


def unloaded(entry: Entry) -> Entry:
    """Returns an entry without its bulk. A damaged one keeps that, so that its check fails."""
    is_intact = is_bulk(entry) and sha256(entry.body or b"").hexdigest() == entry.body_hash
    return entry._replace(body=UNLOADED) if is_intact else entry


def genesis(task_id: str) -> Tip:
    """Returns the tip of an empty journal. It hashes the task id, so a chain cannot move to another task."""
    return Tip(NO_FENCE, 0, sha256(b"dhp-journal:" + task_id.encode()).hexdigest())


def entry_hash(seq: int, fence: Fence, kind: str, at: int, body_hash: str, prev: str) -> str:
    """Returns the SHA-256 of ``{at, body_hash, fence: {n, session}, kind, prev, seq}`` in RFC 8785 form."""
    header = (
        f'{{"at":{at},"body_hash":"{body_hash}","fence":{{"n":{fence.n},"session":"{fence.session}"}},'
        f'"kind":"{kind}","prev":"{prev}","seq":{seq}}}'
    )
    return sha256(header.encode()).hexdigest()


def chain(tip: Tip, fence: Fence, at: int, drafts: Sequence[Draft]) -> list[Entry]:
    """Turns drafts into entries that continue a journal, one for each. ``at`` is as in ``Entry``."""
    entries: list[Entry] = []
    seq, prev = tip.seq, tip.hash
    for kind, body in drafts:
        seq += 1
        body_hash = sha256(body).hexdigest()
        digest = entry_hash(seq, fence, kind, at, body_hash, prev)
        entries.append(Entry(seq, fence, kind, at, body_hash, prev, digest, body))
        prev = digest
    return entries


def tip_of(task_id: str, entries: Sequence[Entry]) -> Tip:
    """Returns the tip after these entries, without verifying them."""
    if not entries:
        return genesis(task_id)
    last = entries[-1]
    return Tip(last.fence, last.seq, last.hash)


def check_link(tip: Tip, entry: Entry) -> Tip:
    """Checks that an entry follows from ``tip``.

    Returns:
        The tip after the entry.

    Raises:
        BrokenChain: position, predecessor, fence order, body or header does not fit.
    """
    if entry.seq != tip.seq + 1:
        raise BrokenChain(entry.seq, f"follows entry {tip.seq}: an entry is missing or repeated")
    if entry.prev != tip.hash:
        raise BrokenChain(entry.seq, "its prev hash does not match the previous entry")
    if entry.fence < tip.fence:
        raise BrokenChain(entry.seq, f"fence {entry.fence.n} after fence {tip.fence.n}: fences must not decrease")
    if entry.body is not None and sha256(entry.body).hexdigest() != entry.body_hash:
        raise BrokenChain(entry.seq, "the body does not match its hash")
    digest = entry_hash(entry.seq, entry.fence, entry.kind, entry.at, entry.body_hash, entry.prev)
    if digest != entry.hash:
        raise BrokenChain(entry.seq, "the header does not match its hash")
    return Tip(entry.fence, entry.seq, entry.hash)


def verify(task_id: str, entries: Iterable[Entry]) -> Tip:
    """Verifies a whole journal from its first entry and returns its tip.

    Raises:
        BrokenChain: at the first entry that does not follow.
    """
    tip = genesis(task_id)
    for entry in entries:
        tip = check_link(tip, entry)
    return tip


_BODY_MARK = b',"body":'
_LINE_MEMBERS = frozenset({"task", "seq", "fence", "kind", "at", "body_hash", "prev", "hash"})
_SAFE_TEXT = re.compile(r"[A-Za-z0-9._:-]*\Z")


REDACTION: Final = "redacted"
"""The member of a redacted export's ``dispatched`` entry, and of each of its lines. No store takes such a line."""
REDACTED_LINE = b'{"redacted":true,'


def to_line(task_id: str, entry: Entry, *, redacted: bool = False, public: str = "") -> bytes:
    """Returns an entry as one line of an export, without the newline.

    ``body`` is the last member and holds exactly the bytes that ``body_hash`` covers. It is absent if dropped.
    If clients know the task by another id, that is ``task``, and ``journal`` is the id that the hashes cover.
    """
    head = orjson.dumps(
        {
            **({"task": task_id} if public in ("", task_id) else {"task": public, "journal": task_id}),
            "seq": entry.seq,
            "fence": {"n": entry.fence.n, "session": entry.fence.session},
            "kind": entry.kind,
            "at": entry.at,
            "body_hash": entry.body_hash,
            "prev": entry.prev,
            "hash": entry.hash,
        }
    )
    head = REDACTED_LINE + head[1:] if redacted else head
    if entry.body is None:
        return head
    return head[:-1] + _BODY_MARK + entry.body + b"}"


def from_line(line: bytes) -> tuple[str, Entry]:
    """Parses one line of an export.

    Returns:
        The task id and the entry; its hashes are not checked here.

    Raises:
        BrokenChain: the line is not an entry (its ``seq`` is 0 where none could be read).
    """
    line = line.rstrip(b"\r\n")
    mark = line.find(_BODY_MARK)
    head, body = (line, None) if mark < 0 else (line[:mark] + b"}", line[mark + len(_BODY_MARK) : -1])
    try:
        if body is not None and not line.endswith(b"}"):
            raise ValueError("the line is cut off")
        if line.startswith(REDACTED_LINE):
            raise ValueError("it is redacted, and so only a test")
        fields = orjson.loads(head)
        if isinstance(fields, dict) and fields.keys() >= {"task", "journal"}:
            fields["task"] = fields.pop("journal")
        if not isinstance(fields, dict) or fields.keys() != _LINE_MEMBERS:
            # A renamed member, especially `body`, must not be mistaken for an omitted one.
            raise ValueError("its fields are not those of a journal entry")
        fence_fields = fields["fence"]
        if not isinstance(fence_fields, dict) or fence_fields.keys() != {"n", "session"}:
            raise ValueError("its fence is not {n, session}")
        fence = Fence(_check_integer(fence_fields["n"]), _check_safe_text(fence_fields["session"]))
        entry = Entry(
            _check_integer(fields["seq"]),
            fence,
            Kind(fields["kind"]),
            _check_integer(fields["at"]),
            _check_safe_text(fields["body_hash"]),
            _check_safe_text(fields["prev"]),
            _check_safe_text(fields["hash"]),
            body,
        )
        return _check_safe_text(fields["task"]), entry
    except (ValueError, KeyError, TypeError) as error:
        raise BrokenChain(0, f"not a journal line ({error})") from None


def _check_integer(value: object) -> int:
    if type(value) is not int or value < 0:
        raise ValueError(f"{value!r} is not a whole number")
    return value


def _check_safe_text(value: object) -> str:
    # Header strings go into a format string, so they must not contain characters that need JSON escapes.
    if type(value) is not str or _SAFE_TEXT.match(value) is None:
        raise ValueError(f"{value!r} is not a plain name")
    return value
