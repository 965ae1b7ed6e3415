"""Reads that other hosts serve: the choice of a replica, task lists and counts of running work."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from bridge.consensus.placement import MEMBERS, VOTERS_PER_HANDOFF, choose_voters
from bridge.consensus.voterset import Voters, all_voters, has_majority
from bridge.journal import Entry
from bridge.lifecycle.states import FINAL
from sidecar.base.errors import PeerUnavailable, StoreUnavailable
from sidecar.base.records import Caller, HandoffRow, KeyRow, ListQuery, TaskView, ViewPage
from sidecar.base.util.background import spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.cluster.membership.pair import AnyMembers
from sidecar.cluster.rpc.messages import ROWS_MAX, TaskCount
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.store.sqlite.queries import count_tasks
from sidecar.store.sqlite.reads import Reads

# -----------------------------------------------------------------------------------------------------------------
# Sticky choice of the voter to read from, for handoffs that the local store does not hold.
#
# Voters learn of a commit at slightly different times, so alternating between them could make a task appear to go
# backwards. Each sidecar therefore keeps one random preference order and reads from the first of a handoff's
# voters in it. A voter that fails or is slow moves to the end.


T = TypeVar("T")

HOLDERS_MAX = 10_000
SLOW_S = 0.75
"""Delay before the next voter is tried too: above any global round trip, well below a client's 5 s timeout."""


class ReplicaSelector:
    """One sidecar's preference order of voters.

    Args:
        links: links to the configured peers.
        members: returns the ids of all voters.
        placed: returns the voters of a task; by default, all voters.
    """

    def __init__(
        self,
        links: Sequence[PeerLink],
        members: Callable[[], Voters],
        placed: Callable[[str], Collection[str]] | None = None,
    ) -> None:
        self._links, self._members = links, members
        self._placed = placed or (lambda _: members())
        # Random, to spread the readers over the voters.
        self._order: dict[PeerLink, float] = {}
        self._first, self._last = 0.0, 1.0
        self._holders = BoundedDict[str, str](HOLDERS_MAX)

    def link(self, task: str = "") -> PeerLink | None:
        """Returns the preferred voter of a task (without a task, of all voters), or None if none is connected."""
        reached = self.connected_links(task)
        return reached[0] if reached else None

    def connected_links(self, task: str = "") -> list[PeerLink]:
        """Returns the connected voters, in order of preference."""
        wanted: Collection[str | None] = self._members()
        if task:  # without removed members, whose copies go stale; a host without a list cannot tell
            holders = {*self._placed(task), self._holders.get(task)}
            wanted = holders.intersection(wanted or holders)
        return sorted((link for link in self._links if link.connected and link.voter in wanted), key=self._rank)

    def demote(self, link: PeerLink, to: PeerLink | None = None) -> None:
        """Moves a failed or lagging voter to the end of the order, and ``to``, if given, to the front."""
        self._last += 1
        self._order[link] = self._last
        if to is not None:
            self._first -= 1
            self._order[to] = self._first

    def remember_holder(self, task: str, link: PeerLink) -> None:
        """Remembers a voter that holds a handoff outside its current placement, after a member list change."""
        if link.voter not in self._placed(task):
            self._holders[task] = link.voter

    async def request(self, description: str, call: Callable[[PeerLink], Awaitable[T]], task: str = "") -> T:
        """Returns the preferred voter's reply, or another voter's if that one fails or is slow.

        Raises:
            StoreUnavailable: no voter replies.
        """
        reason, last = "none of its voters is reachable" if task else "no voter is reachable", ""
        tried: set[PeerLink] = set()
        pending: dict[asyncio.Future[T], PeerLink] = {}
        try:
            while (
                link := next((each for each in self.connected_links(task) if each not in tried), None)
            ) or pending:
                if link is not None:
                    tried.add(link)
                    pending[asyncio.ensure_future(call(link))] = link
                for answer in await _answers(pending):
                    link = pending.pop(answer)
                    try:
                        found = answer.result()
                    except PeerUnavailable as error:
                        last = f" ({error})"
                        self.demote(link)
                        continue
                    for slower in pending.values():
                        self.demote(slower, to=link)
                    return found
        finally:
            for answer in pending:
                answer.cancel()
        raise StoreUnavailable(f"{description} cannot be read: {reason}{last}", "ask again in a moment")

    def _rank(self, link: PeerLink) -> float:
        return self._order.setdefault(link, random.random())  # noqa: S311 - load spreading, not cryptography


async def _answers(pending: Mapping[asyncio.Future[T], PeerLink]) -> set[asyncio.Future[T]]:
    """Waits for a reply, or for ``SLOW_S`` in which no part of a large reply arrives."""
    while True:
        before = [link.part_bytes for link in pending.values()]
        done, _ = await asyncio.wait(pending, timeout=SLOW_S, return_when=asyncio.FIRST_COMPLETED)
        if done or before == [link.part_bytes for link in pending.values()]:
            return done


# -----------------------------------------------------------------------------------------------------------------
# Merging of task listings from several stores, none of which holds every task.
#
# A task appears in the listing of each of its voters, which may lag one another. The newest view of each task
# wins.


_FINAL_STATES = frozenset(map(str, FINAL))


def merge_pages(pages: Sequence[ViewPage], query: ListQuery) -> tuple[ViewPage, bool]:
    """Merges the pages that several stores returned for the same query.

    Returns:
        The page, and whether its total is exact, which it is only if the page holds every match.
    """
    newest: dict[str, TaskView] = {}
    for views, _, _ in pages:
        for view in views:
            newest[view.task_id] = newer_view(newest.get(view.task_id), view) or view
    all_views = sorted(newest.values(), key=lambda view: (view.status_at, view.task_id), reverse=True)
    page = all_views[: query.page_size]
    more = len(all_views) > len(page) or any(after is not None for _, _, after in pages)
    total = max([len(all_views), *(total for _, total, _ in pages)])
    cursor = (page[-1].status_at, page[-1].task_id) if more and page else None
    return (page, total, cursor), not more and query.page_after is None


def merge_keys(rows: Iterable[Sequence[KeyRow]]) -> list[KeyRow]:
    """Merges the dispatches under one message key, oldest first. A row marked as answered wins."""
    known: dict[int, KeyRow] = {}
    for row in (row for page in rows for row in page):
        if row.generation not in known or row.answered:
            known[row.generation] = row
    return [known[generation] for generation in sorted(known)]


def counts(task: str, members: Sequence[str], at: Collection[str], voter: str) -> bool:
    """Returns whether ``voter`` counts this task, being the first of the task's voters that is in ``at``."""
    return next((each for each in choose_voters(task, members) if each in at), "") == voter


def is_client_visible(view: TaskView) -> bool:
    """Returns whether a view holds a state that the client has seen or will see, not just the dispatch."""
    return view.listed or view.state in _FINAL_STATES


def newer_view(one: TaskView | None, other: TaskView | None) -> TaskView | None:
    """Returns the more advanced of two views of a task."""
    if one is None or other is None:
        return one or other
    return other if _age(one) < _age(other) else one


def _age(view: TaskView) -> tuple[bool, bool, int, bool]:
    return view.state in _FINAL_STATES, view.listed, view.status_at, view.finished is not None


# -----------------------------------------------------------------------------------------------------------------
# Discovery of active handoffs that other hosts store, for this sidecar's sweep.
#
# It lets a sidecar take over a handoff whose voters have no agent. If every voter holds all handoffs, one is
# queried. Otherwise the voters are polled round-robin, so the cost of a sweep does not grow with the cluster.
# Voters that reported work are queried again at once, and all are queried when the set of live sessions changes.
# Each voter's reply is cached until its next poll, so a handoff is not reported as new twice.


POLL_S = 0.5
"""Minimum polling interval while no work was found and the live sessions are unchanged."""

POLL_SUBSCRIBED_S = 60.0
"""Minimum polling interval while the voters push notifications."""


class ActiveHandoffPoller:
    """Polls the voters for active handoffs.

    Args:
        replicas: chooses the voters to query.
        on_new_tasks: called with the ids of newly found handoffs.

    Attributes:
        is_subscribed: returns whether the voters push notifications (``NotificationSubscriber``).
        idle: returns whether this session owns nothing. If so, every poll also covers handoffs recorded as its
            own.
    """

    def __init__(self, replicas: ReplicaSelector, on_new_tasks: Callable[[frozenset[str]], None]) -> None:
        self.is_subscribed: Callable[[], bool] = lambda: False
        self.idle: Callable[[], bool] = lambda: False
        self._replicas, self._on_new_tasks = replicas, on_new_tasks
        self._last_query: object = None
        self._next_poll_at = float("-inf")
        self._turns: list[str] = []
        self._rows_by_voter: dict[str, list[HandoffRow]] = {}
        self._requests: dict[str, asyncio.Task[None]] = {}

    async def poll_voter(self, but_of: Collection[str], promised: str) -> list[HandoffRow]:
        """Returns one voter's active handoffs, except those that ``but_of`` own (``Reads.handoffs_at_work``).

        Raises:
            StoreUnavailable: no voter replies.
        """
        but_of = self._excluded_sessions(but_of, promised)
        # With no voter connected, stay quiet: the regular polls already report the outage.
        if self._replicas.link() is not None and (self._should_poll(but_of, promised) or self._rows_by_voter):
            found = await self._replicas.request(
                "the list of active tasks", partial(all_at_work, sorted(but_of), promised)
            )
            self._rows_by_voter = {"": found} if found else {}
        return self._rows_by_voter.get("", [])

    def rows(self, but_of: Collection[str], promised: str) -> list[HandoffRow]:
        """Returns the active handoffs from all voters' cached replies, and starts due polls in the background."""
        but_of = self._excluded_sessions(but_of, promised)
        links = {link.voter: link for link in self._replicas.connected_links()}
        before = self._last_query
        wanted = {voter for voter, rows in self._rows_by_voter.items() if rows}
        if self._should_poll(but_of, promised):
            self._turns = self._turns or sorted(links)
            wanted |= {*links} if before != self._last_query else {self._turns.pop()} if self._turns else set()
        for voter in sorted(wanted & links.keys()):
            self._start_poll(links[voter], but_of, promised)
        for voter in self._rows_by_voter.keys() - links.keys():
            del self._rows_by_voter[voter]
        newest: dict[str, HandoffRow] = {}
        for row in (row for rows in self._rows_by_voter.values() for row in rows):
            known = newest.get(row.task)
            if known is None or known.voter.tip.seq < row.voter.tip.seq:
                newest[row.task] = row
        return [
            newest[task] for task in sorted(newest) if newest[task].owner not in but_of or newest[task].released
        ]

    def poll_soon(self) -> None:
        """Makes the next sweep query all voters."""
        self._last_query = None

    def let_go(self, task: str) -> None:
        """Queries a handoff's voter out of turn, because gossip says that its owner has released it."""
        if isinstance(self._last_query, tuple) and (link := self._replicas.link(task)) is not None:
            self._start_poll(link, *self._last_query[:2])

    def close(self) -> None:
        """Cancels the pending polls."""
        for each in self._requests.values():
            each.cancel()

    def _excluded_sessions(self, but_of: Collection[str], own: str) -> Collection[str]:
        # Sweeps alternate between including and excluding this session. While it is idle, that must not look like
        # a change.
        return set(but_of) - {own} if self.idle() else but_of

    def _should_poll(self, but_of: Collection[str], promised: str) -> bool:
        query, now = (frozenset(but_of), promised, self.idle()), asyncio.get_running_loop().time()
        if query == self._last_query and now < self._next_poll_at:
            return False
        self._last_query, self._next_poll_at = query, now + (POLL_SUBSCRIBED_S if self.is_subscribed() else POLL_S)
        return True

    def _start_poll(self, link: PeerLink, but_of: Collection[str], promised: str) -> None:
        if link.voter not in self._requests:
            voter = link.voter
            request = self._requests[voter] = spawn(self._poll(link, sorted(but_of), promised))
            request.add_done_callback(lambda _: self._requests.pop(voter))

    async def _poll(self, link: PeerLink, but_of: Sequence[str], promised: str) -> None:
        before = {row.task for row in self._rows_by_voter.get(link.voter, ())}
        try:
            rows = await all_at_work(but_of, promised, link)
        except PeerUnavailable:
            return
        self._rows_by_voter[link.voter] = rows
        if more := frozenset(row.task for row in rows) - before:
            self._on_new_tasks(more)


async def all_at_work(but_of: Sequence[str], promised: str, peer: PeerLink) -> list[HandoffRow]:
    """Returns a peer's active handoffs, from as many pages as they take."""
    rows: list[HandoffRow] = []
    while True:
        page = await peer.at_work(but_of, promised, rows[-1].task if rows else "")
        rows += page
        if len(page) < ROWS_MAX:
            return [row for row in rows if row.task != MEMBERS]


async def count(reads: Reads, request: TaskCount, voter: str) -> int:
    """Returns the number of matching tasks that ``voter`` is responsible for counting."""
    query, caller, members, at = request
    return await count_tasks(reads, query, caller, lambda task: counts(task, members, at, voter))


# -----------------------------------------------------------------------------------------------------------------
# Reads from other hosts' stores: one handoff, one message key, or a listing of all tasks.
#
# A handoff has three voters, so in a larger cluster no store holds everything. A handoff is requested from its
# voters in turn, without waiting for a slow one. Data that is spread over hosts is requested from all of them. A
# result, including *not found*, counts only when enough voters have replied that nothing committed can be missing.
# A read never ends before a position that this sidecar has already returned.


NEXT_S = 0.05
"""Delay before the next voter is queried in parallel."""

ALL_S = 0.1
"""Extra wait for slow peers once enough have replied."""

BACK_S = 1.5
"""How long to wait for missing peers to reconnect. A client waits five seconds in total."""

FIRST_LIST = 1
READ_POSITIONS_MAX = 20_000


class RemoteReads:
    """Reads from the peers' stores.

    Args:
        replicas: chooses the voter to read from.
        members: the member list.
        links: links to the configured peers.
        own: id of this host's voter, or "" if it has none.
        name: this sidecar's name.
    """

    def __init__(
        self, replicas: ReplicaSelector, members: AnyMembers, links: Sequence[PeerLink], own: str, name: str
    ) -> None:
        self.replicas, self._members, self._links = replicas, members, links
        self._own_voter, self._name = own, name
        self._read_positions = BoundedDict[str, int](READ_POSITIONS_MAX)

    @property
    def is_sharded(self) -> bool:
        """Whether there are more members than voters per handoff, so that no store holds every task."""
        return len(self._members.list.members) > VOTERS_PER_HANDOFF

    def replica_names(self, task: str) -> list[str]:
        """Returns the names of the sidecars that store a handoff, omitting those never met."""
        voters = all_voters(self._members.initial_voter_sets(task))
        known_members = [(link.voter, link.peer.identity.member) for link in self._links if link.peer is not None]
        return [name for voter, name in (*known_members, (self._own_voter, self._name)) if voter in voters]

    async def find(self, task: str, description: str, call: Callable[[PeerLink], Awaitable[T]]) -> T | None:
        """Returns a peer's data about a handoff that the local store lacks, or None if it does not exist.

        Args:
            task: the handoff's task id.
            description: describes the data, for error messages.
            call: queries one peer; a falsy result means that the peer has nothing.

        Raises:
            StoreUnavailable: too few voters reply to rule out that the handoff exists.
        """
        clock = asyncio.get_running_loop().time
        until = clock() + BACK_S
        while True:
            replied, holders = [*self._own_voters], self.replicas.connected_links(task)
            found = await self._first(task, holders, call, replied, NEXT_S)
            if found is None and not self._has_majority(task, replied):
                queried = {*replied, *(link.voter for link in holders)}  # do not wait twice for a silent voter
                more = [
                    link for link in self._links if link.connected and link.voter and link.voter not in queried
                ]
                found = await self._first(task, more, call, replied, 0.0)
            if found is not None or self._has_majority(task, replied):
                return found
            if clock() >= until:
                break
            await self._redial()
        possible = all_voters(self._possible(task))
        silent = sum(voter not in replied for voter in possible)
        message = f"{description} is not known here, and {silent} of {len(possible)} voters do not answer"
        raise StoreUnavailable(message, "ask again later")

    async def rows(self, task: str) -> list[HandoffRow]:
        """Returns the peers' rows of a handoff, once a majority of its voters has replied. Raises as ``find``."""
        rows, replied = list[HandoffRow](), [*self._own_voters]

        async def query_peer(peer: PeerLink) -> bool:
            row = await peer.row(task)
            rows.extend(filter(None, [row]))
            replied.append(peer.voter)
            return row is not None and self._has_majority(task, replied)

        await self.find(task, f"task {task}", query_peer)
        return rows

    def record_position(self, task: str, entries: Sequence[Entry]) -> None:
        """Records how far a journal has been read here, so that no later read ends earlier."""
        if entries and entries[-1].seq > self._read_positions.get(task, 0):
            self._read_positions[task] = entries[-1].seq

    def has_shown(self, task: str, after: int) -> bool:
        """Returns whether entries beyond ``after`` were already read here, so a store ending there is stale."""
        return self._read_positions.get(task, 0) > after

    async def entries(
        self, task: str, description: str, after: int, call: Callable[[PeerLink], Awaitable[list[Entry]]]
    ) -> list[Entry]:  # fmt: skip
        """Returns committed entries after a position, from the preferred voter or one that has more.

        Raises:
            StoreUnavailable: no voter replies, or none has the entries that were already read here.
        """
        found = await self.replicas.request(description, call, task)
        behind = self.has_shown(task, after)
        if not found and (behind or not after):
            found = await self.find(task, description, call) or []
        if not found and behind:
            raise StoreUnavailable(
                f"{description}: the reachable replicas are behind data already returned", "ask again in a moment"
            )
        self.record_position(task, found)
        return found

    async def every(
        self,
        description: str,
        call: Callable[[PeerLink], Awaitable[T]],
        *,
        missing: int,
        voters: Sequence[str] = (),
    ) -> dict[str, T]:
        """Queries all other members, or those in ``voters``, and returns the replies by voter id.

        Up to ``missing`` slow or unreachable members are left out.

        Raises:
            StoreUnavailable: more than ``missing`` members do not reply.
        """
        if not self._members.list.members:
            raise StoreUnavailable(
                f"{description} cannot be read: the cluster has not formed", "ask again in a moment"
            )
        members = [each for each in voters or self._members.list.members if each != self._own_voter]
        clock, answers = asyncio.get_running_loop().time, dict[str, T]()
        # The members in ``of`` have just replied, so there is no reconnect to wait for.
        until = clock() + (0.0 if voters else BACK_S)
        while True:
            await self._collect(call, members, answers, missing)
            silent = len(members) - len(answers)
            if silent <= missing:
                return answers
            if clock() >= until:
                total = len(self._members.list.members)
                raise StoreUnavailable(
                    f"{description}: {silent} of {total} members do not answer", "ask again later"
                )
            # A member may be reconnecting. Retry here so that the client does not have to.
            await self._redial()

    async def _redial(self) -> None:
        """Redials the disconnected peers and waits briefly."""
        self._dial()
        await asyncio.sleep(NEXT_S)

    def _dial(self) -> None:
        for link in self._links:
            if not link.connected:
                link.shorten_backoff()

    def _connected_links(self, members: Sequence[str]) -> list[PeerLink]:
        return [link for link in self._links if link.connected and link.voter in members]

    async def _collect(
        self, call: Callable[[PeerLink], Awaitable[T]], members: Sequence[str], answers: dict[str, T], missing: int
    ) -> None:
        """Queries once each connected member that has not replied, including any that reconnect meanwhile."""
        clock = asyncio.get_running_loop().time
        pending, waiting, until = dict[asyncio.Future[T], str](), set[asyncio.Future[T]](), clock() + BACK_S
        try:
            while True:
                enough = len(answers) + missing >= len(members)
                wants_more = not pending or (clock() < until and not enough)
                for link in self._connected_links(members) if wants_more else ():
                    if link.voter not in (*answers, *pending.values()):
                        request = asyncio.ensure_future(call(link))
                        waiting.add(request)
                        pending[request] = link.voter
                if not waiting:
                    break
                done, waiting = await asyncio.wait(
                    waiting, timeout=ALL_S if enough else NEXT_S, return_when=asyncio.FIRST_COMPLETED
                )
                for each in done:
                    with suppress(PeerUnavailable):
                        answers[pending[each]] = each.result()
                if enough and not done:
                    break
                if not done:
                    self._dial()
        finally:
            for each in waiting:
                each.cancel()

    async def keys(self, key_hash: str, own: Sequence[KeyRow], *, certain: bool = False) -> list[KeyRow]:
        """Returns the dispatches under a message key. Each generation is a task with its own voters.

        A dispatch may be missed while members are down. That is safe, because its journal cannot be started twice.
        With ``certain``, too few members may be down to hide a committed one.
        """
        members = len(self._members.list.members)
        if not (members or certain):  # as in ``find``, a cluster that has not formed has no tasks
            return [*own]
        missing = ((min(members, VOTERS_PER_HANDOFF) if certain else members) - 1) // 2
        replies = await self.every("this task or message", lambda peer: peer.keys(key_hash), missing=missing)
        return merge_keys([own, *replies.values()])

    async def list_tasks(
        self, query: ListQuery, caller: Caller, body_max: int | None, reads: Reads | None
    ) -> ViewPage:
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
            pages[self._own_voter] = await reads.list_tasks(query, caller, body_max)
        page, whole = merge_pages([*pages.values()], query)
        if whole:
            return page
        return page[0], max(page[1], await self._count_tasks(query, caller, sorted(pages), reads)), page[2]

    async def _count_tasks(self, query: ListQuery, caller: Caller, at: Sequence[str], reads: Reads | None) -> int:
        """Returns the total number of matching tasks. Each is counted by the first of its voters in ``at``."""
        members = self._members.list.members
        request = TaskCount(query, caller, members, at)
        try:
            # Every participant must reply, because each counts a distinct share.
            counted = await self.every("the list", lambda peer: peer.count(request), missing=0, voters=at)
        except StoreUnavailable:  # the caller falls back to the page's total
            return 0
        if reads is not None:
            counted[self._own_voter] = await count(reads, request, self._own_voter)
        return sum(counted.values())

    async def _first(
        self,
        task: str,
        links: Sequence[PeerLink],
        call: Callable[[PeerLink], Awaitable[T]],
        replied: list[str],
        next_s: float,
    ) -> T | None:
        left = [*links]
        pending: dict[asyncio.Future[T], PeerLink] = {}
        try:
            while left or pending:
                if left:
                    link = left.pop(0)
                    pending[asyncio.ensure_future(call(link))] = link
                done, _ = await asyncio.wait(
                    pending, timeout=next_s if left else None, return_when=asyncio.FIRST_COMPLETED
                )
                for each in done:
                    link = pending.pop(each)
                    try:
                        found = each.result()
                    except PeerUnavailable:
                        self.replicas.demote(link)
                        continue
                    if found:
                        self.replicas.remember_holder(task, link)
                        return found
                    replied.append(link.voter)
        finally:
            for each in pending:
                each.cancel()
        return None

    def _possible(self, task: str) -> Sequence[Voters]:
        member_list = self._members.list
        if not member_list.members:
            return [tuple(link.voter or link.url for link in self._links if not link.is_self) + self._own_voters]
        return (
            self._members.initial_voter_sets(task) if member_list.version <= FIRST_LIST else [member_list.members]
        )

    @property
    def _own_voters(self) -> Voters:
        return (self._own_voter,) if self._own_voter else ()

    def _has_majority(self, task: str, replied: Sequence[str]) -> bool:
        # After a list change, a handoff may be where an earlier list placed it or where it was moved since.
        if self._members.list.version > FIRST_LIST:
            return not self._members.hides(replied)
        return has_majority(self._possible(task), replied)
