"""Reads from other hosts' stores: one handoff, one message key, or a listing of all tasks.

A handoff has three voters, so in a larger cluster no store holds everything. A handoff is requested from its
voters in turn, without waiting for a slow one. Data that is spread over hosts is requested from all of them. A
result, including *not found*, counts only when enough voters have replied that nothing committed can be missing. A
read never ends before a position that this sidecar has already returned.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from bridge.journal import Entry
from bridge.placement import VOTERS_PER_HANDOFF
from bridge.voterset import Voters, everyone, has_majority
from sidecar.errors import PeerUnavailable, StoreUnavailable
from sidecar.peers.counting import TaskCount, count
from sidecar.peers.link import PeerLink
from sidecar.peers.near import Near
from sidecar.peers.pages import merged, merged_keys
from sidecar.peers.pair import AnyMembers
from sidecar.peers.shapes import Page
from sidecar.records import Caller, KeyRow, ListQuery
from sidecar.store.reads import Reads

T = TypeVar("T")

NEXT_S = 0.05
"""Delay before the next voter is queried in parallel."""

ALL_S = 0.1
"""Extra wait for slow peers once enough have replied."""

BACK_S = 1.5
"""How long to wait for missing peers to reconnect. A client waits five seconds in total."""

FIRST_LIST = 1
SHOWN_KEPT = 20_000


class Others:
    """Reads from the peers' stores.

    Args:
        near: chooses the voter to read from.
        members: the member list.
        links: links to the configured peers.
        own: id of this host's voter, or "" if it has none.
        name: this sidecar's name.
    """

    def __init__(self, near: Near, members: AnyMembers, links: Sequence[PeerLink], own: str, name: str) -> None:
        self.near, self._members, self._links, self._own, self._name = near, members, links, own, name
        self._shown: dict[str, int] = {}

    @property
    def scattered(self) -> bool:
        """Whether there are more members than voters per handoff, so that no store holds every task."""
        return len(self._members.list.members) > VOTERS_PER_HANDOFF

    def keepers(self, task: str) -> list[str]:
        """Returns the names of the sidecars that store a handoff, omitting those never met."""
        voters = everyone(self._members.placed(task))
        met = [(link.voter, link.peer.identity.member) for link in self._links if link.peer is not None]
        return [name for voter, name in (*met, (self._own, self._name)) if voter in voters]

    async def find(self, task: str, what: str, ask: Callable[[PeerLink], Awaitable[T]]) -> T | None:
        """Returns a peer's data about a handoff that the local store lacks, or None if it does not exist.

        Args:
            task: the handoff's task id.
            what: describes the data, for error messages.
            ask: queries one peer; a falsy result means that the peer has nothing.

        Raises:
            StoreUnavailable: too few voters reply to rule out that the handoff exists.
        """
        clock = asyncio.get_running_loop().time
        until = clock() + BACK_S
        while True:
            said, keepers = [*self._mine], self.near.reached(task)
            found = await self._first(task, keepers, ask, said, NEXT_S)
            if found is None and not self._told(task, said):
                asked = {*said, *(link.voter for link in keepers)}  # do not wait twice for a silent voter
                more = [link for link in self._links if link.connected and link.voter and link.voter not in asked]
                found = await self._first(task, more, ask, said, 0.0)
            if found is not None or self._told(task, said):
                return found
            if clock() >= until:
                break
            await self._back()
        possible = everyone(self._possible(task))
        silent = sum(voter not in said for voter in possible)
        told = f"{what} is not known here, and {silent} of {len(possible)} voters do not answer"
        raise StoreUnavailable(told, "ask again later")

    def shown(self, task: str, entries: Sequence[Entry]) -> None:
        """Records how far a journal has been read here, so that no later read ends earlier."""
        if entries and entries[-1].seq > self._shown.get(task, 0):
            if len(self._shown) >= SHOWN_KEPT:
                self._shown.clear()
            self._shown[task] = entries[-1].seq

    def has_shown(self, task: str, after: int) -> bool:
        """Returns whether entries beyond ``after`` were already read here, so a store ending there is stale."""
        return self._shown.get(task, 0) > after

    async def entries(
        self, task: str, what: str, after: int, ask: Callable[[PeerLink], Awaitable[list[Entry]]]
    ) -> list[Entry]:  # fmt: skip
        """Returns committed entries after a position, from the preferred voter or one that has more.

        Raises:
            StoreUnavailable: no voter replies, or none has the entries that were already read here.
        """
        found = await self.near.ask(what, ask, task)
        behind = self.has_shown(task, after)
        if not found and (behind or not after):
            found = await self.find(task, what, ask) or []
        if not found and behind:
            raise StoreUnavailable(
                f"{what}: the reachable replicas are behind data already returned", "ask again in a moment"
            )
        self.shown(task, found)
        return found

    async def every(
        self, what: str, ask: Callable[[PeerLink], Awaitable[T]], *, missing: int, of: Sequence[str] = ()
    ) -> dict[str, T]:
        """Queries all other members, or those in ``of``, and returns the replies by voter id.

        Up to ``missing`` slow or unreachable members are left out.

        Raises:
            StoreUnavailable: more than ``missing`` members do not reply.
        """
        if not self._members.list.members:
            raise StoreUnavailable(f"{what} cannot be read: the cluster has not formed", "ask again in a moment")
        members = [each for each in of or self._members.list.members if each != self._own]
        clock, answers = asyncio.get_running_loop().time, dict[str, T]()
        # The members in ``of`` have just replied, so there is no reconnect to wait for.
        until = clock() + (0.0 if of else BACK_S)
        while True:
            await self._collect(ask, members, answers, missing)
            silent = len(members) - len(answers)
            if silent <= missing:
                return answers
            if clock() >= until:
                total = len(self._members.list.members)
                raise StoreUnavailable(f"{what}: {silent} of {total} members do not answer", "ask again later")
            # A member may be reconnecting. Retry here so that the client does not have to.
            await self._back()

    async def _back(self) -> None:
        """Redials the disconnected peers and waits briefly."""
        self._dial()
        await asyncio.sleep(NEXT_S)

    def _dial(self) -> None:
        for link in self._links:
            if not link.connected:
                link.needed()

    def _reached(self, members: Sequence[str]) -> list[PeerLink]:
        return [link for link in self._links if link.connected and link.voter in members]

    async def _collect(
        self, ask: Callable[[PeerLink], Awaitable[T]], members: Sequence[str], answers: dict[str, T], missing: int
    ) -> None:
        """Queries once each connected member that has not replied, including any that reconnect meanwhile."""
        clock = asyncio.get_running_loop().time
        asked, waiting, until = dict[asyncio.Future[T], str](), set[asyncio.Future[T]](), clock() + BACK_S
        try:
            while True:
                enough = len(answers) + missing >= len(members)
                wants_more = not asked or (clock() < until and not enough)
                for link in self._reached(members) if wants_more else ():
                    if link.voter not in (*answers, *asked.values()):
                        asking = asyncio.ensure_future(ask(link))
                        waiting.add(asking)
                        asked[asking] = link.voter
                if not waiting:
                    break
                done, waiting = await asyncio.wait(
                    waiting, timeout=ALL_S if enough else NEXT_S, return_when=asyncio.FIRST_COMPLETED
                )
                for each in done:
                    with suppress(PeerUnavailable):
                        answers[asked[each]] = each.result()
                if enough and not done:
                    break
                if not done:
                    self._dial()
        finally:
            for each in waiting:
                each.cancel()

    async def keys(self, key_hash: str, own: Sequence[KeyRow]) -> list[KeyRow]:
        """Returns the dispatches under a message key. Each generation is a task with its own voters.

        A dispatch may be missed while members are down. That is safe, because its journal cannot be started twice.
        """
        missing = (len(self._members.list.members) - 1) // 2
        there = await self.every("the outcome of this message", lambda peer: peer.keys(key_hash), missing=missing)
        return merged_keys([own, *there.values()])

    async def list_tasks(
        self, query: ListQuery, caller: Caller, body_max: int | None, reads: Reads | None
    ) -> Page:
        """Returns one page of tasks, merged from all stores.

        Args:
            query: the filters.
            caller: the caller whose tasks are listed.
            body_max: see ``Reads.list_tasks``.
            reads: reads the local store; None on a non-voter.

        Raises:
            StoreUnavailable: so many members are down that a task could be known only to them.
        """
        missing = (VOTERS_PER_HANDOFF - 1) // 2
        pages = await self.every(
            "the list", lambda peer: peer.list_tasks(query, caller, body_max), missing=missing
        )
        if reads is not None:
            pages[self._own] = await reads.list_tasks(query, caller, body_max)
        page, whole = merged([*pages.values()], query)
        if whole:
            return page
        return page[0], max(page[1], await self._counted(query, caller, sorted(pages), reads)), page[2]

    async def _counted(self, query: ListQuery, caller: Caller, at: Sequence[str], reads: Reads | None) -> int:
        """Returns the total number of matching tasks. Each is counted by the first of its voters in ``at``."""
        members = self._members.list.members
        asked = TaskCount(query, caller, members, at)
        try:
            # Every participant must reply, because each counts a distinct share.
            counted = await self.every("the list", lambda peer: peer.count(asked), missing=0, of=at)
        except StoreUnavailable:  # older versions cannot count; the caller falls back to the page's total
            return 0
        if reads is not None:
            counted[self._own] = await count(reads, asked, self._own)
        return sum(counted.values())

    async def _first(
        self,
        task: str,
        links: Sequence[PeerLink],
        ask: Callable[[PeerLink], Awaitable[T]],
        said: list[str],
        next_s: float,
    ) -> T | None:
        left = [*links]
        asked: dict[asyncio.Future[T], PeerLink] = {}
        try:
            while left or asked:
                if left:
                    link = left.pop(0)
                    asked[asyncio.ensure_future(ask(link))] = link
                done, _ = await asyncio.wait(
                    asked, timeout=next_s if left else None, return_when=asyncio.FIRST_COMPLETED
                )
                for each in done:
                    link = asked.pop(each)
                    try:
                        found = each.result()
                    except PeerUnavailable:
                        self.near.leave(link)
                        continue
                    if found:
                        self.near.found(task, link)
                        return found
                    said.append(link.voter)
        finally:
            for each in asked:
                each.cancel()
        return None

    def _possible(self, task: str) -> Sequence[Voters]:
        held = self._members.list
        if not held.members:
            return [tuple(link.voter or link.url for link in self._links if not link.itself) + self._mine]
        return self._members.placed(task) if held.version <= FIRST_LIST else [held.members]

    @property
    def _mine(self) -> Voters:
        return (self._own,) if self._own else ()

    def _told(self, task: str, said: Sequence[str]) -> bool:
        # After a list change, a handoff may be where an earlier list placed it or where it was moved since.
        if self._members.list.version > FIRST_LIST:
            return not self._members.hides(said)
        return has_majority(self._possible(task), said)
