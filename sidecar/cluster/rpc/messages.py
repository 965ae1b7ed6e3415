"""The messages of the peer protocol and their wire encoding."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

from msgspec import Meta

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused, VoterView
from bridge.consensus.session import Renewal
from bridge.journal import Entry, Fence, Kind, Tip
from sidecar.base.records import (
    AppendMetadata,
    Caller,
    HandoffRow,
    KeyRow,
    ListQuery,
    SessionCard,
    SessionRow,
    TaskView,
    ViewPage,
)
from sidecar.cluster.transport.framing import (
    Codec,
    Digest,
    Packed,
    SafeText,
    Text,
    UInt63,
    array_of,
    list_of,
    one_of,
    optional,
    struct,
)

# -----------------------------------------------------------------------------------------------------------------
# Wire formats of the journal protocol: fences, entries, claims, appends and their replies.
#
# Structs are encoded as arrays, and a reader ignores extra fields at the end. So a later version may append some,
# if it reads this one's messages with defaults for them. Hashes are sent as 32 raw bytes. Field types and bounds
# are validated on decoding.


HASH: Codec[str] = Codec(Digest, bytes.fromhex, bytes.hex)
FENCE = struct(Fence, n=UInt63, session=SafeText)
TIP = struct(Tip, fence=FENCE, seq=UInt63, hash=HASH)


class EntryPacked(Packed):
    """Wire format of an ``Entry``: header and body. Unlike elsewhere, the fence is two fields."""

    seq: UInt63
    n: UInt63
    session: SafeText
    kind: Kind
    at: UInt63
    body_hash: Digest
    prev: Digest
    hash: Digest
    body: bytes | None

    def record(self) -> Entry:
        """Converts to an ``Entry``."""
        return Entry(
            self.seq,
            Fence(self.n, self.session),
            self.kind,
            self.at,
            self.body_hash.hex(),
            self.prev.hex(),
            self.hash.hex(),
            self.body,
        )


def pack_entry(entry: Entry) -> object:
    """Packs an entry for encoding."""
    seq, (n, session), kind, at, body_hash, prev, digest, body = entry
    return (seq, n, session, kind, at, bytes.fromhex(body_hash), bytes.fromhex(prev), bytes.fromhex(digest), body)


def _as_tuple(items: Codec[Any]) -> Codec[tuple[Any, ...]]:
    return Codec(items.shape, items.pack, lambda packed: tuple(items.unpack(packed)))


ENTRIES = list_of(Codec(EntryPacked, pack_entry, EntryPacked.record))
PREFIX = optional(_as_tuple(ENTRIES))
CLAIM = struct(Claim, task=SafeText, fence=FENCE, candidate=SafeText, seen=FENCE)
APPEND = struct(
    Append, task=SafeText, fence=FENCE, after_seq=UInt63, after_hash=HASH, entries=ENTRIES, committed=UInt63
)
"""Decoding does not verify the hash chain; the voter does, before it stores the entries."""
RENEWAL = struct(Renewal, member=Text, incarnation=UInt63, session=SafeText)

_GRANTED = struct(Granted, 1, tip=TIP, committed=UInt63)
_APPENDED = struct(Appended, 2, fence=FENCE, seq=UInt63, hash=HASH, committed=UInt63)
_REFUSED = struct(Refused, 3, reason=Refusal, promised=FENCE, tip=TIP, committed=UInt63)
CLAIM_ANSWER: Codec[Granted | Refused] = one_of({Granted: _GRANTED, Refused: _REFUSED})
APPEND_ANSWER: Codec[Appended | Refused] = one_of({Appended: _APPENDED, Refused: _REFUSED})

NOTHING: Codec[None] = Codec(None)
OPAQUE: Codec[bytes] = Codec(bytes)


# -----------------------------------------------------------------------------------------------------------------
# Wire formats for data other than journals: task views, message keys, session cards and listings.
#
# Fields are validated on decoding, so that a peer cannot send a row that the local store or front cannot
# handle.


Int64 = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
"""Milliseconds since 1970 as reported by an agent; may be negative."""


ROWS_MAX = 1000
"""Maximum number of handoff rows in one reply. The rest needs another request."""


def _not_sent(shape: Any, value: object) -> Codec[Any]:
    """Returns the codec of a field that is always written and read as ``value``."""
    return Codec(shape, lambda _: value, lambda _: value)


KEYS = list_of(struct(KeyRow, key_hash=SafeText, generation=UInt63, task_id=SafeText, intent=Text, answered=bool))
VIEW = struct(
    TaskView,
    task_id=SafeText,
    tenant=str,
    principal=str,
    context_id=str,
    state=SafeText,
    task_state=Text,
    status_at=Int64,
    listed=bool,
    finished=bytes | None,
)
METADATA = struct(AppendMetadata, view=optional(VIEW), view_seq=UInt63, keys=_as_tuple(KEYS))
"""Inbox ids are omitted, because they are local to the sender."""
CARD = struct(
    SessionCard,
    name=Text,
    session=SafeText,
    incarnation=UInt63,
    group=Text,
    role=SafeText,
    url=Text,
    peer_url=Text,
    ready=bool,
    draining=bool,
    capacity=Int64,
    idle=bool,
)
_VOTER_VIEW = struct(
    VoterView,
    promised=FENCE,
    tip=TIP,
    committed=UInt63,
    granted=_not_sent(FENCE.shape | None, None),  # a grant's expiry uses the peer's clock
    granted_until_ms=_not_sent(UInt63, 0),
    purged=bool,
)
ROW = struct(
    HandoffRow,
    task=SafeText,
    voter=_VOTER_VIEW,
    owner=SafeText,
    released=bool,
    terminal=bool,
    state=SafeText,
    task_state=Text,
    status_at=Int64,
)
_CURSOR = optional(array_of(status_at=Int64, task=SafeText))
_QUERY = array_of(
    tenant=str,
    principal=str,
    context_id=str | None,
    task_state=Text | None,
    status_after_ms=Int64 | None,
    page_size=UInt63,
    page_after=_CURSOR,
    body_max=UInt63 | None,
)


class TaskQuery(NamedTuple):
    """The arguments of ``Reads.list_tasks``."""

    query: ListQuery
    caller: Caller
    body_max: int | None = None


def _pack_query(request: TaskQuery) -> object:
    query, caller, body_max = request
    filters = query.context_id, query.task_state, query.status_after_ms
    return _QUERY.pack((caller.tenant, caller.principal, *filters, query.page_size, query.page_after, body_max))


def _unpack_query(packed: Packed) -> TaskQuery:
    tenant, principal, context_id, task_state, status_after_ms, size, after, body_max = _QUERY.unpack(packed)
    query = ListQuery(context_id, task_state, status_after_ms, max(1, min(size, 100)), after)
    return TaskQuery(query, Caller(tenant, principal), body_max)


QUERY = Codec(_QUERY.shape, _pack_query, _unpack_query)
PAGE: Codec[ViewPage] = array_of(views=list_of(VIEW), total=UInt63, next_after=_CURSOR)


# -----------------------------------------------------------------------------------------------------------------
# Wire format of the session list that voters send to non-voters.


SESSIONS_MAX = 10_000
SILENT_MS = 60_000
"""Sessions that have been silent for this long are left out of the list."""


class ReportedSession(NamedTuple):
    """A session as reported by another host.

    Attributes:
        card: the session's card.
        age_ms: time since that host last heard from it.
        released: it has released its lease.
        refused: its address refuses connections, and that counts as proof of its end.
    """

    card: SessionCard
    age_ms: int
    released: bool
    refused: bool = False


def sessions_to_report(rows: Sequence[SessionRow]) -> list[ReportedSession]:
    """Returns the list to send: at most ``SESSIONS_MAX`` sessions that were heard from recently."""
    recent = [row for row in rows if row.age_ms < SILENT_MS][:SESSIONS_MAX]
    return [ReportedSession(_card(row), row.age_ms, row.released, row.refused) for row in recent]


def _card(row: SessionRow) -> SessionCard:
    return SessionCard(
        row.name, row.session, row.boot, row.group, row.role, row.url, row.address, row.ready, row.draining,
        row.capacity,
    )  # fmt: skip


SESSION_REPORTS = list_of(
    struct(ReportedSession, card=CARD, age_ms=UInt63, released=bool, refused=bool), SESSIONS_MAX
)


# -----------------------------------------------------------------------------------------------------------------
# Wire formats with which two hosts compare their handoffs' commit positions, in bounded batches.


TaskPosition = tuple[str, int]
"""A task id and its known commit position."""


TaskStart = tuple[int, str, int]
"""A handoff's sequence number in one store, its task id and its commit position."""


BEHIND_MAX = 1000
"""Maximum number of handoffs in one request or reply."""


TASK_POSITIONS: Codec[list[TaskPosition]] = list_of(array_of(task=SafeText, committed=UInt63), BEHIND_MAX)
TASK_STARTS: Codec[list[TaskStart]] = list_of(array_of(number=UInt63, task=SafeText, committed=UInt63), BEHIND_MAX)
TASK_IDS: Codec[list[str]] = list_of(Codec(SafeText), BEHIND_MAX)


# -----------------------------------------------------------------------------------------------------------------
# Distributed count of the tasks in a listing that spans several stores, and the request's wire format.
#
# Each task is counted by exactly one of its voters.


class TaskCount(NamedTuple):
    """A request to count those of a caller's tasks for which the receiver is the first participating voter.

    Attributes:
        query: the filters.
        caller: the caller whose tasks are counted.
        members: ids of all voters on the requester's member list.
        voters: ids of the voters that take part in the count.
    """

    query: ListQuery
    caller: Caller
    members: Sequence[str]
    voters: Sequence[str]


def _unpack_count(packed: Packed) -> TaskCount:
    (query, caller, _), members, voters = _COUNT.unpack(packed)
    return TaskCount(query, caller, members, voters)


_COUNT = array_of(query=QUERY, members=list[SafeText], voters=list[SafeText])
COUNT: Codec[TaskCount] = Codec(
    _COUNT.shape,
    lambda count: _COUNT.pack((TaskQuery(count.query, count.caller), count.members, count.voters)),
    _unpack_count,
)
