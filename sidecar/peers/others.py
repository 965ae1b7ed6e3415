"""What the files of other hosts hold, for whoever keeps no copy: of one handoff, of one message, of all tasks.

A handoff has three voters, and a cluster may have more members: none of them holds everything. One handoff is
asked for at its voters, one after the other, the next one also where an answer takes long. What is at several
places is asked for everywhere, and counts once so many have answered that nothing which is committed can be
missing: what no majority of the possible voters has heard of was never committed.

This file must not know what is asked. The failures it prevents: *not found*, said by those that answer, for what
is known to those that do not; and a task that goes backwards, because the voter that showed most of it is away.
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
"""Whoever has not answered by then is not waited for alone."""

ALL_S = 0.1
"""How much longer those that answer slowly are waited for, once enough have."""

BACK_S = 1.5
"""How long those that are missing may take to be back; a client with it waits for five seconds in all."""

FIRST_LIST = 1
SHOWN_KEPT = 20_000


class Others:
    """One sidecar's.

    Args:
        near: which voter is asked.
        members: which voters there are.
        links: to the configured peers.
        own: id of this host's voter, "" where it has none.
        name: of this sidecar.
    """

    def __init__(self, near: Near, members: AnyMembers, links: Sequence[PeerLink], own: str, name: str) -> None:
        self.near, self._members, self._links, self._own, self._name = near, members, links, own, name
        self._shown: dict[str, int] = {}

    @property
    def scattered(self) -> bool:
        """No file of the cluster holds everything, because there are more members than voters of a handoff."""
        return len(self._members.list.members) > VOTERS_PER_HANDOFF

    def keepers(self, task: str) -> list[str]:
        """Names of the sidecars whose files have a handoff, as far as they were ever met."""
        voters = everyone(self._members.placed(task))
        met = [(link.voter, link.peer.identity.member) for link in self._links if link.peer is not None]
        return [name for voter, name in (*met, (self._own, self._name)) if voter in voters]

    async def find(self, task: str, what: str, ask: Callable[[PeerLink], Awaitable[T]]) -> T | None:
        """What a peer knows of a handoff that the own file knows nothing of.

        Args:
            task: which handoff.
            what: for people.
            ask: asks one of them; anything false means that it knows nothing.

        Raises:
            StoreUnavailable: too few answer to tell.
        """
        clock = asyncio.get_running_loop().time
        until = clock() + BACK_S
        while True:
            said, keepers = [*self._mine], self.near.reached(task)
            found = await self._first(task, keepers, ask, said, NEXT_S)
            if found is None and not self._told(task, said):
                asked = {*said, *(link.voter for link in keepers)}  # a silent one is not waited for twice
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
        """Remember how far a journal was read here; no later read ends before that."""
        if entries and entries[-1].seq > self._shown.get(task, 0):
            if len(self._shown) >= SHOWN_KEPT:
                self._shown.clear()
            self._shown[task] = entries[-1].seq

    def has_shown(self, task: str, after: int) -> bool:
        """Whether more than this was read here: a file that ends there is behind what its reader knows."""
        return self._shown.get(task, 0) > after

    async def entries(
        self, task: str, what: str, after: int, ask: Callable[[PeerLink], Awaitable[list[Entry]]]
    ) -> list[Entry]:  # fmt: skip
        """Committed entries of a journal after a position, from the voter that is asked or one that has more.

        Raises:
            StoreUnavailable: nobody answers, or nobody has as much as was shown here.
        """
        found = await self.near.ask(what, ask, task)
        behind = self.has_shown(task, after)
        if not found and (behind or not after):
            found = await self.find(task, what, ask) or []
        if not found and behind:
            raise StoreUnavailable(f"{what}: who answers is behind what was shown of it", "ask again in a moment")
        self.shown(task, found)
        return found

    async def every(
        self, what: str, ask: Callable[[PeerLink], Awaitable[T]], *, missing: int, of: Sequence[str] = ()
    ) -> dict[str, T]:
        """What each member says, or each of these; whoever takes long is left out where so many may be missing.

        Raises:
            StoreUnavailable: more do not answer.
        """
        if not self._members.list.members:
            raise StoreUnavailable(f"{what} cannot be read: the cluster has not formed", "ask again in a moment")
        members = [each for each in of or self._members.list.members if each != self._own]
        clock, answers = asyncio.get_running_loop().time, dict[str, T]()
        # Those that are named have answered a moment ago.
        until = clock() + (0.0 if of else BACK_S)
        while True:
            await self._collect(ask, members, answers, missing)
            silent = len(members) - len(answers)
            if silent <= missing:
                return answers
            if clock() >= until:
                total = len(self._members.list.members)
                raise StoreUnavailable(f"{what}: {silent} of {total} members do not answer", "ask again later")
            # One is on its way back, or was lost while it was asked: no client should have to ask again for that.
            await self._back()

    async def _back(self) -> None:
        """Give those that are missing a moment, and have them dialled."""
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
        """Ask those that have not answered yet, once each: who is reached, and who is back while others hang."""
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
        """Dispatches under a message key: each generation is a task, which has voters of its own.

        Where some members are silent one may be left out: its journal refuses to begin again.
        """
        missing = (len(self._members.list.members) - 1) // 2
        there = await self.every("what became of this message", lambda peer: peer.keys(key_hash), missing=missing)
        return merged_keys([own, *there.values()])

    async def list_tasks(
        self, query: ListQuery, caller: Caller, body_max: int | None, reads: Reads | None
    ) -> Page:
        """One page out of all files.

        Args:
            query: filters.
            caller: whose.
            body_max: see ``Reads.list_tasks``.
            reads: of the own file, where that is a voter's.

        Raises:
            StoreUnavailable: so many are silent that a task may be known to them alone.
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
        """How many match in all: each is counted by the first of its voters that answers."""
        members = self._members.list.members
        asked = TaskCount(query, caller, members, at)
        try:
            # Nobody counts for another one: what a slow one had to count would be missing.
            counted = await self.every("the list", lambda peer: peer.count(asked), missing=0, of=at)
        except StoreUnavailable:  # those of an earlier version do not count: the page stands for itself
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
        # What began by an earlier list is where that one placed it, or where it was moved to since.
        if self._members.list.version > FIRST_LIST:
            return not self._members.hides(said)
        return has_majority(self._possible(task), said)
