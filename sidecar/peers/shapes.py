"""Wire formats for data other than journals: task views, message keys, session cards and listings.

As in ``codec``, fields are validated on decoding, so that a peer cannot send a row that the local store or front
cannot handle.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from msgspec import Meta

from bridge.quorum import VoterView
from sidecar.peers.codec import FencePacked, TipPacked, tip_packed
from sidecar.peers.packing import Codec, Packed, Plain, Text, Whole
from sidecar.records import Caller, HandoffRow, KeyRow, ListQuery, Riders, SessionCard, TaskView

Moment = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
"""Milliseconds since 1970 as reported by an agent; may be negative."""


ROWS_MAX = 1000
"""Maximum number of handoff rows in one reply. The rest needs another request."""


class KeyPacked(Packed):
    """Wire format of a ``KeyRow``."""

    key_hash: Plain
    generation: Whole
    task_id: Plain
    intent: Text
    answered: bool

    def record(self) -> KeyRow:
        """Converts to a ``KeyRow``."""
        return KeyRow(self.key_hash, self.generation, self.task_id, self.intent, self.answered)


class ViewPacked(Packed):
    """Wire format of a ``TaskView``."""

    task_id: Plain
    tenant: str
    principal: str
    context_id: str
    state: Plain
    task_state: Text
    status_at: Moment
    listed: bool
    finished: bytes | None

    def record(self) -> TaskView:
        """Converts to a ``TaskView``."""
        return TaskView(
            self.task_id,
            self.tenant,
            self.principal,
            self.context_id,
            self.state,
            self.task_state,
            self.status_at,
            self.listed,
            self.finished,
        )


class RidersPacked(Packed):
    """Wire format of an append's metadata. Inbox ids are omitted, because they are local to the sender."""

    view: ViewPacked | None
    view_seq: Whole
    keys: list[KeyPacked]


class CardPacked(Packed):
    """Wire format of a ``SessionCard``."""

    name: Text
    session: Plain
    incarnation: Whole
    group: Text
    role: Plain
    url: Text
    peer_url: Text
    ready: bool
    draining: bool
    capacity: Moment
    idle: bool = False


class VoterViewPacked(Packed):
    """Wire format of a ``VoterView``: a voter's state for one handoff."""

    promised: FencePacked
    tip: TipPacked
    committed: Whole
    granted: FencePacked | None
    granted_until_ms: Whole
    purged: bool


class HandoffPacked(Packed):
    """Wire format of a ``HandoffRow``: a handoff's state without its journal."""

    task: Plain
    voter: VoterViewPacked
    owner: Plain
    released: bool
    terminal: bool
    state: Plain
    task_state: Text
    status_at: Moment

    def record(self) -> HandoffRow:
        """Converts to a ``HandoffRow``. The grant is dropped, because its expiry uses the peer's clock."""
        seen = self.voter
        tip, promised = seen.tip.record(), seen.promised.record()
        voter = VoterView(promised, tip, seen.committed, purged=seen.purged)
        return HandoffRow(
            self.task, voter, self.owner, self.released, self.terminal, self.state, self.task_state, self.status_at
        )


class CursorPacked(Packed):
    """Wire format of a pagination cursor."""

    status_at: Moment
    task: Plain


class QueryPacked(Packed):
    """Wire format of a listing query and its caller."""

    tenant: str
    principal: str
    context_id: str | None
    task_state: Text | None
    status_after_ms: Moment | None
    page_size: Whole
    page_after: CursorPacked | None
    body_max: Whole | None


class PagePacked(Packed):
    """Wire format of one page of a listing."""

    views: list[ViewPacked]
    total: Whole
    next_after: CursorPacked | None


class TaskQuery(NamedTuple):
    """The arguments of ``Reads.list_tasks``."""

    query: ListQuery
    caller: Caller
    body_max: int | None = None


Page = tuple[list[TaskView], int, tuple[int, str] | None]
"""The result of ``Reads.list_tasks``: views, total count and the next page's cursor."""


def riders_packed(riders: Riders) -> object:
    """Packs an append's metadata for encoding."""
    view = None if riders.view is None else view_packed(riders.view)
    return (view, riders.view_seq, [key_packed(key) for key in riders.keys])


def riders_of(packed: RidersPacked) -> Riders:
    """Converts decoded metadata to ``Riders``."""
    view = None if packed.view is None else packed.view.record()
    return Riders(view, packed.view_seq, tuple([key.record() for key in packed.keys]))


def key_packed(key: KeyRow) -> object:
    """Packs a message key's row for encoding."""
    return (key.key_hash, key.generation, key.task_id, key.intent, key.answered)


def view_packed(view: TaskView) -> object:
    """Packs a task view for encoding."""
    return (
        view.task_id,
        view.tenant,
        view.principal,
        view.context_id,
        view.state,
        view.task_state,
        view.status_at,
        view.listed,
        view.finished,
    )


def card_packed(card: SessionCard) -> object:
    """Packs a session card for encoding."""
    return (
        card.name,
        card.session,
        card.incarnation,
        card.group,
        card.role,
        card.url,
        card.peer_url,
        card.ready,
        card.draining,
        card.capacity,
        card.idle,
    )


def card_of(packed: CardPacked) -> SessionCard:
    """Converts a decoded card to a ``SessionCard``."""
    return SessionCard(
        packed.name,
        packed.session,
        packed.incarnation,
        packed.group,
        packed.role,
        packed.url,
        packed.peer_url,
        packed.ready,
        packed.draining,
        packed.capacity,
        packed.idle,
    )


def _row_packed(row: HandoffRow | None) -> object:
    if row is None:
        return None
    seen = row.voter
    voter = (seen.promised, tip_packed(seen.tip), seen.committed, None, 0, seen.purged)
    return (row.task, voter, row.owner, row.released, row.terminal, row.state, row.task_state, row.status_at)


def _query_packed(asked: TaskQuery) -> object:
    query, caller, body_max = asked
    return (
        caller.tenant,
        caller.principal,
        query.context_id,
        query.task_state,
        query.status_after_ms,
        query.page_size,
        query.page_after,
        body_max,
    )


def _query(packed: QueryPacked) -> TaskQuery:
    query = ListQuery(
        packed.context_id,
        packed.task_state,
        packed.status_after_ms,
        max(1, min(packed.page_size, 100)),
        _cursor(packed.page_after),
    )
    return TaskQuery(query, Caller(packed.tenant, packed.principal), packed.body_max)


def _page(packed: PagePacked) -> Page:
    return [view.record() for view in packed.views], packed.total, _cursor(packed.next_after)


def _cursor(packed: CursorPacked | None) -> tuple[int, str] | None:
    return None if packed is None else (packed.status_at, packed.task)


ROW: Codec[HandoffRow | None] = Codec(
    HandoffPacked | None, _row_packed, lambda packed: None if packed is None else packed.record()
)
ROWS: Codec[list[HandoffRow]] = Codec(
    Annotated[list[HandoffPacked], Meta(max_length=ROWS_MAX)],
    lambda rows: [_row_packed(row) for row in rows],
    lambda packed: [row.record() for row in packed],
)
VIEW: Codec[TaskView | None] = Codec(
    ViewPacked | None,
    lambda view: None if view is None else view_packed(view),
    lambda packed: None if packed is None else packed.record(),
)
KEYS: Codec[list[KeyRow]] = Codec(
    list[KeyPacked],
    lambda keys: [key_packed(key) for key in keys],
    lambda packed: [key.record() for key in packed],
)
QUERY: Codec[TaskQuery] = Codec(QueryPacked, _query_packed, _query)
PAGE: Codec[Page] = Codec(
    PagePacked, lambda page: ([view_packed(view) for view in page[0]], page[1], page[2]), _page
)
