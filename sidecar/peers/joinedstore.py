"""The read policy of a non-voter, whose local store holds no journals.

The local store holds only the incarnation number, the inbox and the group's cards. Tasks are read from a voter and
written to a majority. One voter's ignorance of a task is not enough to report it as *not found*.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import AbstractContextManager

from bridge.journal import Entry
from sidecar.peers.clusterstore import PIECE_BYTES, MemberReads
from sidecar.peers.shapes import Page
from sidecar.records import Caller, HandoffRow, KeyRow, ListQuery, TaskView
from sidecar.store.recent import cut


class NonVoterReads(MemberReads):
    """The read policy of a node without a vote, which reads from the voters."""

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Returns committed entries: from memory for a handoff owned here, otherwise from a voter."""
        hand = self._quorum.owned(task)
        if hand is not None and hand.committed > after:
            return cut(hand.log[after : min(hand.committed, after + limit)], bytes_max)
        found = await self._piece(task, after, limit, bytes_max or PIECE_BYTES)
        while bytes_max is None and found and len(found) < limit:
            more = await self._piece(task, found[-1].seq, limit - len(found), PIECE_BYTES)
            if not more:
                break
            found += more
        return found

    def watch(self, task: str = "", after: int = 0) -> AbstractContextManager[None]:
        """Subscribes at a voter to a task's entries after a position."""
        return self.tails.waiting(task, after)

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """Returns a handoff's row from a voter."""
        return await self.others.find(task, f"task {task}", lambda peer: peer.row(task))

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the dispatches recorded under a message key."""
        return await self.others.keys(key_hash, ())

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> Page:
        """Returns one page of a caller's tasks: from one voter, or merged from all if none has every task."""
        if self.others.scattered:
            return await self.others.list_tasks(query, caller, body_max, None)
        return await self.others.near.ask("the list", lambda peer: peer.list_tasks(query, caller, body_max))

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns an empty list, because only voters store handoffs."""
        return []

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs to sweep, as the voters report them. Suspended tasks are not fetched.

        Raises:
            StoreUnavailable: no voter replies.
        """
        if self.others.scattered:
            return self._work.rows(but_of, promised)
        return await self._work.at_one(but_of, promised)

    def look_elsewhere(self) -> None:
        """Triggers a sweep that queries the voters, after one of them has reported unowned work."""
        self._work.due()
        self.look()

    def told_of_work(self, told: Callable[[], bool], idle: Callable[[], bool]) -> None:
        """Sets the ``told`` and ``idle`` callbacks of ``WorkElsewhere``."""
        self._work.told, self._work.idle = told, idle

    async def _own_view(self, task: str) -> TaskView | None:  # noqa: ARG002 - the local store holds no views
        return None
