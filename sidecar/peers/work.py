"""Discovery of active handoffs that other hosts store, for this sidecar's sweep.

It lets a sidecar take over a handoff whose voters have no agent. If every voter holds all handoffs, one is
queried. Otherwise the voters are polled round-robin, so the cost of a sweep does not grow with the cluster. Voters
that reported work are queried again at once, and all are queried when the set of live sessions changes. Each
voter's reply is cached until its next poll, so a handoff is not reported as new twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial

from bridge.placement import MEMBERS
from sidecar.errors import PeerUnavailable
from sidecar.peers.link import PeerLink
from sidecar.peers.near import Near
from sidecar.peers.shapes import ROWS_MAX
from sidecar.records import HandoffRow

LOOK_S = 0.5
"""Minimum polling interval while no work was found and the live sessions are unchanged."""

TOLD_S = 60.0
"""The same interval while the voters push notifications."""


class WorkElsewhere:
    """Polls the voters for active handoffs.

    Args:
        near: chooses the voters to query.
        news: called with the ids of newly found handoffs.

    Attributes:
        told: returns whether the voters push notifications (``Listening``).
        idle: returns whether this session owns nothing. If so, every poll also covers handoffs recorded as its
            own.
    """

    def __init__(self, near: Near, news: Callable[[frozenset[str]], None]) -> None:
        self.told: Callable[[], bool] = lambda: False
        self.idle: Callable[[], bool] = lambda: False
        self._near, self._news = near, news
        self._asked: object = None
        self._due = float("-inf")
        self._turns: list[str] = []
        self._told: dict[str, list[HandoffRow]] = {}
        self._asking: dict[str, asyncio.Task[None]] = {}

    async def at_one(self, but_of: Collection[str], promised: str) -> list[HandoffRow]:
        """Returns one voter's active handoffs, except those that ``but_of`` own (``Reads.handoffs_at_work``).

        Raises:
            StoreUnavailable: no voter replies.
        """
        but_of = self._others(but_of, promised)
        # With no voter connected, stay quiet: the regular polls already report the outage.
        if self._near.link() is not None and (self._looks(but_of, promised) or self._told):
            found = await self._near.ask("the list of active tasks", partial(_at_work, sorted(but_of), promised))
            self._told = {"": found} if found else {}
        return self._told.get("", [])

    def rows(self, but_of: Collection[str], promised: str) -> list[HandoffRow]:
        """Like ``at_one``, but merged from all voters' cached replies. Due polls start in the background."""
        but_of = self._others(but_of, promised)
        links = {link.voter: link for link in self._near.reached()}
        before = self._asked
        wanted = {voter for voter, rows in self._told.items() if rows}
        if self._looks(but_of, promised):
            self._turns = self._turns or sorted(links)
            wanted |= {*links} if before != self._asked else {self._turns.pop()} if self._turns else set()
        for voter in sorted(wanted & links.keys()):
            self._begin(links[voter], but_of, promised)
        for voter in self._told.keys() - links.keys():
            del self._told[voter]
        newest: dict[str, HandoffRow] = {}
        for row in (row for rows in self._told.values() for row in rows):
            known = newest.get(row.task)
            if known is None or known.voter.tip.seq < row.voter.tip.seq:
                newest[row.task] = row
        return [
            newest[task] for task in sorted(newest) if newest[task].owner not in but_of or newest[task].released
        ]

    def due(self) -> None:
        """Makes the next sweep query all voters."""
        self._asked = None

    def let_go(self, task: str) -> None:
        """Queries a handoff's voter out of turn, because gossip says that its owner has released it."""
        if isinstance(self._asked, tuple) and (link := self._near.link(task)) is not None:
            self._begin(link, *self._asked[:2])

    def close(self) -> None:
        """Cancels the pending polls."""
        for each in self._asking.values():
            each.cancel()

    def _others(self, but_of: Collection[str], own: str) -> Collection[str]:
        # Sweeps alternate between including and excluding this session. While it is idle, that must not look like
        # a change.
        return set(but_of) - {own} if self.idle() else but_of

    def _looks(self, but_of: Collection[str], promised: str) -> bool:
        asked, now = (frozenset(but_of), promised, self.idle()), asyncio.get_running_loop().time()
        if asked == self._asked and now < self._due:
            return False
        self._asked, self._due = asked, now + (TOLD_S if self.told() else LOOK_S)
        return True

    def _begin(self, link: PeerLink, but_of: Collection[str], promised: str) -> None:
        if link.voter not in self._asking:
            asking = asyncio.get_running_loop().create_task(self._ask(link, sorted(but_of), promised))
            self._asking[link.voter] = asking
            asking.add_done_callback(partial(self._answered, link.voter))

    def _answered(self, voter: str, _: object) -> None:
        del self._asking[voter]

    async def _ask(self, link: PeerLink, but_of: Sequence[str], promised: str) -> None:
        before = {row.task for row in self._told.get(link.voter, ())}
        try:
            rows = await _at_work(but_of, promised, link)
        except PeerUnavailable:
            return
        self._told[link.voter] = rows
        if more := frozenset(row.task for row in rows) - before:
            self._news(more)


async def _at_work(but_of: Sequence[str], promised: str, peer: PeerLink) -> list[HandoffRow]:
    rows: list[HandoffRow] = []
    while True:
        page = await peer.at_work(but_of, promised, rows[-1].task if rows else "")
        rows += page
        if len(page) < ROWS_MAX:
            return [row for row in rows if row.task != MEMBERS]
