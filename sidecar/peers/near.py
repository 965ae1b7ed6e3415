"""Sticky choice of the voter to read from, for handoffs that the local store does not hold.

Voters learn of a commit at slightly different times, so alternating between them could make a task appear to go
backwards. Each sidecar therefore keeps one random preference order and reads from the first of a handoff's voters
in it. A voter that fails or is slow moves to the end.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import TypeVar

from bridge.voterset import Voters
from sidecar.errors import PeerUnavailable, StoreUnavailable
from sidecar.peers.link import PeerLink

T = TypeVar("T")

ELSEWHERE_KEPT = 10_000
SLOW_S = 0.75
"""Delay before the next voter is tried too: above any global round trip, well below a client's 5 s timeout."""


class Near:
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
        self._elsewhere: dict[str, str] = {}

    def link(self, task: str = "") -> PeerLink | None:
        """Returns the preferred voter of a task (without a task, of all voters), or None if none is connected."""
        reached = self.reached(task)
        return reached[0] if reached else None

    def reached(self, task: str = "") -> list[PeerLink]:
        """Returns the connected voters, in order of preference."""
        wanted: Collection[str] = self._members()
        if task:
            wanted = [*self._placed(task), *filter(None, [self._elsewhere.get(task)])]
        return sorted((link for link in self._links if link.connected and link.voter in wanted), key=self._place)

    def leave(self, link: PeerLink, to: PeerLink | None = None) -> None:
        """Moves a failed or lagging voter to the end of the order, and ``to``, if given, to the front."""
        self._last += 1
        self._order[link] = self._last
        if to is not None:
            self._first -= 1
            self._order[to] = self._first

    def found(self, task: str, link: PeerLink) -> None:
        """Remembers a voter that holds a handoff outside its current placement, after a member list change."""
        if link.voter not in self._placed(task):
            self._elsewhere[task] = link.voter
            if len(self._elsewhere) > ELSEWHERE_KEPT:
                del self._elsewhere[next(iter(self._elsewhere))]

    async def ask(self, what: str, ask: Callable[[PeerLink], Awaitable[T]], task: str = "") -> T:
        """Returns the preferred voter's reply, or another voter's if that one fails or is slow.

        Raises:
            StoreUnavailable: no voter replies.
        """
        why, last = "none of its voters is reachable" if task else "no voter is reachable", ""
        tried: set[PeerLink] = set()
        asked: dict[asyncio.Future[T], PeerLink] = {}
        try:
            while (link := next((each for each in self.reached(task) if each not in tried), None)) or asked:
                if link is not None:
                    tried.add(link)
                    asked[asyncio.ensure_future(ask(link))] = link
                for answer in await _answers(asked):
                    link = asked.pop(answer)
                    try:
                        found = answer.result()
                    except PeerUnavailable as error:
                        last = f" ({error})"
                        self.leave(link)
                        continue
                    for slower in asked.values():
                        self.leave(slower, to=link)
                    return found
        finally:
            for answer in asked:
                answer.cancel()
        raise StoreUnavailable(f"{what} cannot be read: {why}{last}", "ask again in a moment")

    def _place(self, link: PeerLink) -> float:
        return self._order.setdefault(link, random.random())  # noqa: S311 - load spreading, not cryptography


async def _answers(asked: Mapping[asyncio.Future[T], PeerLink]) -> set[asyncio.Future[T]]:
    """Waits for a reply, or for ``SLOW_S`` in which no part of a large reply arrives."""
    while True:
        before = [link.part_bytes for link in asked.values()]
        done, _ = await asyncio.wait(asked, timeout=SLOW_S, return_when=asyncio.FIRST_COMPLETED)
        if done or before == [link.part_bytes for link in asked.values()]:
            return done
