"""Which voter is asked for a handoff of which the own file keeps no copy: the same one, for as long as it answers.

Voters hear of a commit at slightly different moments. Who asks now this one and now that one sees a task go
backwards; who stays with one does not. So there is one order of preference for everything, drawn by chance, and
of the voters that a handoff has the first in it is asked. The failure this prevents: a task that goes backwards,
and a sidecar that goes on asking a voter which does not answer.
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
"""Then the next voter is asked too: longer than a trip round the world, and twice is far from a client's 5 s."""


class Near:
    """One sidecar's choice.

    Args:
        links: to the configured peers.
        members: who has a vote.
        placed: which of them a handoff has; everybody where this is not given.
    """

    def __init__(
        self,
        links: Sequence[PeerLink],
        members: Callable[[], Voters],
        placed: Callable[[str], Collection[str]] | None = None,
    ) -> None:
        self._links, self._members = links, members
        self._placed = placed or (lambda _: members())
        # Drawn, so that those who ask spread over those who answer.
        self._order: dict[PeerLink, float] = {}
        self._first, self._last = 0.0, 1.0
        self._elsewhere: dict[str, str] = {}

    def link(self, task: str = "") -> PeerLink | None:
        """The voter to ask, of a handoff or of any; None while none is reached."""
        reached = self.reached(task)
        return reached[0] if reached else None

    def reached(self, task: str = "") -> list[PeerLink]:
        """The voters that can be asked, the preferred one first."""
        wanted: Collection[str] = self._members()
        if task:
            wanted = [*self._placed(task), *filter(None, [self._elsewhere.get(task)])]
        return sorted((link for link in self._links if link.connected and link.voter in wanted), key=self._place)

    def leave(self, link: PeerLink, to: PeerLink | None = None) -> None:
        """It does not answer, or knows less than others: another one is asked from now on."""
        self._last += 1
        self._order[link] = self._last
        if to is not None:
            self._first -= 1
            self._order[to] = self._first

    def found(self, task: str, link: PeerLink) -> None:
        """A handoff is kept where it would not be placed now: the member list has changed since it began."""
        if link.voter not in self._placed(task):
            self._elsewhere[task] = link.voter
            if len(self._elsewhere) > ELSEWHERE_KEPT:
                del self._elsewhere[next(iter(self._elsewhere))]

    async def ask(self, what: str, ask: Callable[[PeerLink], Awaitable[T]], task: str = "") -> T:
        """The answer of the voter that is asked, or of another one where that is silent or slow.

        Raises:
            StoreUnavailable: nobody answers.
        """
        why, last = "no voter of it is reached" if task else "no voter is reached", ""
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
        return self._order.setdefault(link, random.random())  # noqa: S311 - spreads, hides nothing


async def _answers(asked: Mapping[asyncio.Future[T], PeerLink]) -> set[asyncio.Future[T]]:
    """Wait for an answer, or until another voter should be asked: not while a large answer keeps arriving."""
    while True:
        before = [link.part_bytes for link in asked.values()]
        done, _ = await asyncio.wait(asked, timeout=SLOW_S, return_when=asyncio.FIRST_COMPLETED)
        if done or before == [link.part_bytes for link in asked.values()]:
            return done
