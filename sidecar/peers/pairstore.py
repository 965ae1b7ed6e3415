"""The read policy of one host of a pair.

Each host stores the complete journals of the tasks that the other host dispatched, and serves those locally. Of
the tasks that it dispatched itself it stores only the first entries, which prevent a duplicate dispatch and are
never served. Those tasks are read from the owning session's memory or from the other host.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractContextManager
from typing import TypeVar

from bridge.journal import Entry
from sidecar.errors import PeerUnavailable, StoreUnavailable
from sidecar.peers.clusterstore import PIECE_BYTES, MemberReads, Swept
from sidecar.peers.hand import Hand
from sidecar.peers.link import PeerLink
from sidecar.peers.others import Others
from sidecar.peers.pair import AnyMembers
from sidecar.peers.quorum import QuorumVoter
from sidecar.peers.shapes import Page
from sidecar.peers.tails import Tails
from sidecar.records import Caller, HandoffRow, KeyRow, ListQuery, TaskView
from sidecar.store import elsewhere
from sidecar.store.recent import cut
from sidecar.store.store import SqliteStore

T = TypeVar("T")

ASKED_S = 0.3
"""How long a sweep for orphans waits for the other host; far shorter than a lease."""


class PairReads(MemberReads):
    """The read policy of one host of a pair.

    It takes the arguments of ``MemberReads`` and ``links``: the link to the other host, by voter id, once met.
    """

    def __init__(
        self, local: SqliteStore, quorum: QuorumVoter, members: AnyMembers, others: Others, swept: Swept,
        *, links: Mapping[str, PeerLink],
    ) -> None:  # fmt: skip
        super().__init__(local, quorum, members, others, swept)
        self._links, self._tails = links, Tails(links, self._news)

    def close(self) -> None:
        """See ``MemberReads.close``."""
        self._tails.close()
        super().close()

    def watch(self, task: str = "", after: int = 0) -> AbstractContextManager[None]:
        """Watches a task locally if this host stores it, otherwise through a subscription at the other host."""
        return super().watch(task, after) if task in self._here else self._tails.watch(task, after)

    def keepers(self, task: str, *, all_too: bool = False) -> Collection[str]:  # noqa: ARG002
        """Returns no names: in a pair, only one host stores a task's complete journal."""
        return ()

    # --- one handoff ------------------------------------------------------------------------------------------

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Returns committed entries from the local owner's memory, the local store or the other host."""
        hand = self._driven(task)
        if hand is not None:
            return cut(hand.log[after : min(hand.committed, after + limit)], bytes_max)
        if await self._kept_here(task):
            return await self._reads.entries(task, after, limit, bytes_max)
        size = bytes_max or PIECE_BYTES
        return await self._there(f"task {task}", lambda peer: peer.entries(task, after, limit, size)) or []

    async def view(self, task: str) -> TaskView | None:
        """Returns the task's view from the local owner's memory, the local store or the other host."""
        hand = self._driven(task)
        if hand is not None and hand.baggage.view is not None:
            return hand.baggage.view
        if await self._kept_here(task):
            return await self._reads.view(task)
        found = await self._there(f"task {task}", lambda peer: peer.view(task))
        if found is None and (row := await self.handoff_row(task)) is not None and not row.voter.purged:
            text = (
                f"task {task}: the host that stores it does not have it yet, or restarted with a different store "
                "file"
            )
            raise StoreUnavailable(text, "ask again in a few seconds")
        return found

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """Returns the row from the task's only voter or, if that has none, the local row of its dispatch."""
        own = await self._reads.handoff_row(task)
        if own is not None and own.voter.committed:
            return own
        return await self._there(f"task {task}", lambda peer: peer.row(task)) or own

    async def check_reachable(self, task: str) -> None:
        """Raises StoreUnavailable if the other host is the task's only voter and does not reply."""
        await self.handoff_row(task)

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches under a message key. Both hosts record each; only its voter marks it answered."""
        rows: dict[int, KeyRow] = {}
        own = await self._reads.keys(key_hash)
        try:
            there = await self._there("the outcome of this message", lambda peer: peer.keys(key_hash)) or []
        except StoreUnavailable:
            if not own:
                raise
            there = []
        for row in (*own, *there):
            if row.generation not in rows or row.answered:
                rows[row.generation] = row
        return [rows[generation] for generation in sorted(rows)]

    def _driven(self, task: str) -> Hand | None:
        """Returns the local owner's replicator, or None once it has given the task up and may be out of date."""
        hand = self._quorum.owned(task)
        return None if hand is None or hand.standing.given_up else hand

    async def _kept_here(self, task: str) -> bool:
        """Returns whether this host is the task's voter. Only the voter's store has committed entries."""
        if task in self._here:
            return True
        row = await self._reads.handoff_row(task)
        if row is None or not row.voter.committed:
            return False
        self._keeps(task)
        return True

    # --- many handoffs ----------------------------------------------------------------------------------------

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns the unfinished handoffs of which this host is the voter."""
        return [row for row in await super().open_handoffs() if row.voter.committed]

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs to sweep, from the local store and, if it replies in time, the other host's.

        A task that was dispatched here and is stored there is marked, so that later sweeps skip its local row. A
        stalled host is not waited for: the tasks that it owned are in the local store, and the sweep exists to
        find them.
        """
        found: list[HandoffRow] = []
        begun: list[HandoffRow] = []
        for row in await super().handoffs_at_work(but_of, promised):
            (found if row.voter.committed else begun).append(row)
        peer = next(iter(self._links.values()), None)
        if peer is None or not peer.connected:
            return found
        try:
            async with asyncio.timeout(ASKED_S):
                there = await asyncio.gather(*(self._taken_there(peer, row) for row in begun))
                found += await peer.at_work(sorted(but_of), promised)
        except (PeerUnavailable, TimeoutError):
            return found
        kept = [row.task for row, taken in zip(begun, there, strict=True) if taken]
        if kept:
            await elsewhere.mark(self._local.writer, kept)
        return [*found, *(row for row, taken in zip(begun, there, strict=True) if not taken)]

    async def _taken_there(self, peer: PeerLink, row: HandoffRow) -> bool:
        hand = self._quorum.owned(row.task)
        return (hand is not None and hand.committed > 0) or await peer.row(row.task) is not None

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> Page:
        """Returns one page of tasks, merged from both stores.

        Raises:
            StoreUnavailable: the other host, which stores the tasks dispatched here, does not reply.
        """
        views, total, more = await self._reads.list_tasks(query, caller, body_max)
        there = await self._there(
            "the list of tasks started on this host", lambda peer: peer.list_tasks(query, caller, body_max)
        )
        if there is None:
            return views, total, more
        both = sorted((*views, *there[0]), key=lambda view: (view.status_at, view.task_id), reverse=True)
        page = both[: query.page_size]
        rest = len(both) > len(page) or more is not None or there[2] is not None
        return page, total + there[1], (page[-1].status_at, page[-1].task_id) if rest and page else None

    async def _there(self, what: str, ask: Callable[[PeerLink], Awaitable[T]]) -> T | None:
        """Returns the other host's reply to a request.

        Raises:
            StoreUnavailable: the other host does not reply.
        """
        try:
            for peer in list(self._links.values()):
                return await ask(peer)
        except PeerUnavailable as error:
            raise StoreUnavailable(f"{what} is stored on the other host, which does not answer", _LATER) from error
        raise StoreUnavailable(f"{what} is stored on the other host, which has not been contacted yet", _LATER)


_LATER = "ask again later"
