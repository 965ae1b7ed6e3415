"""Links to sidecars that are not configured here: non-voters, and hosts that joined the cluster later.

Each sidecar advertises its address in its lease renewals. These guest links carry input to the handoffs that a
guest owns; a guest's vote does not count until it is a member. From then on its link is kept like a configured
one, so adding a host requires no restart of the others.

A member keeps a link to every guest. Non-voters dial each other only on demand and close idle links, which avoids
a full mesh.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from bridge.voterset import Voters
from sidecar.peers.link import PeerLink
from sidecar.records import SessionRow

log = logging.getLogger(__name__)

LOOK_S = 0.25
GUESTS_MAX = 128
IDLE_S = 10.0
ARRIVES_S = 1.0


class Guests:
    """Manages one sidecar's links to guests.

    Args:
        configured: links to the voters; a guest's link is added when it becomes a member.
        rows: returns the live sessions.
        own: this sidecar's session.
        dial: creates a link to a URL.
        members: returns the ids of the voters.

    Attributes:
        links: the current guest links.
        wanted: addresses to dial although no known session advertises them.
        keeps: returns whether to keep a permanent link to a session; the others are dialled on demand.
    """

    def __init__(
        self,
        configured: list[PeerLink],
        rows: Callable[[], Iterable[SessionRow]],
        own: str,
        dial: Callable[[str], PeerLink],
        members: Callable[[], Voters] = tuple,
    ) -> None:
        self.links: list[PeerLink] = []
        self.wanted: set[str] = set()
        self._configured, self._rows, self._own, self._dial = configured, rows, own, dial
        self._members = members
        self.keeps: Callable[[SessionRow], bool] = _everybody
        self._needed: dict[str, float] = {}
        self._due = asyncio.Event()
        self._dialling: dict[str, asyncio.Task[None]] = {}
        self._kept: dict[PeerLink, asyncio.Task[None]] = {}

    async def run_forever(self) -> None:
        """Opens and closes guest links as sessions come and go, until cancelled."""
        try:
            while True:
                self._due.clear()
                self._look()
                with suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_S):
                        await self._due.wait()
        finally:
            for each in (*self._dialling.values(), *self._kept.values()):
                each.cancel()

    @property
    def lines(self) -> Sequence[PeerLink]:
        """All of this sidecar's links, configured and guest."""
        return (*self._configured, *self.links)

    def leading_to(self, session: str) -> PeerLink | None:
        """Returns the link to a session, or None if there is none or the session is this sidecar's."""
        return next((each for each in self.lines if each.leads_to(session)), None)

    def need(self, session: str) -> bool:
        """Dials a session on demand, if no link leads to it.

        Returns:
            Whether a link may be available shortly.
        """
        url = next((row.address for row in self._unled() if row.session == session), "")
        if not url or (url in self._dialling and url not in self._needed):
            return False
        now = time.monotonic()
        if url not in self._needed:
            self._needed[url] = now
            self._due.set()
        link = next((link for link in self.links if link.url == url), None)
        vain = link is not None and (link.connected or link.deserted)
        return not vain and now - self._needed[url] < ARRIVES_S

    def take_up(self) -> None:
        """Moves the links of guests that have become members to the configured links."""
        members = self._members()
        for link in [each for each in self.links if each.voter in members]:
            self.links.remove(link)
            self._kept[link] = self._dialling.pop(link.url)
            self._configured.append(link)
        own = [link.voter for link in self._configured if link not in self._kept and link.voter]
        for link in [each for each in self._kept if each.voter in own]:  # the same host under another address
            self._configured.remove(link)
            self._kept.pop(link).cancel()

    def _unled(self) -> list[SessionRow]:
        """Returns the live sessions that no configured link leads to."""
        addresses = {link.url for link in self._configured}
        sessions = {link.peer.identity.session for link in self._configured if link.peer is not None}
        known = (*sessions, self._own)
        return [
            row
            for row in self._rows()
            if row.session not in known and row.address and row.address not in addresses
        ]

    def _look(self) -> None:
        self.take_up()
        rows = self._unled()
        self._leave_idle({row.address for row in rows})
        kept = {row.address for row in rows if self.keeps(row)}
        kept |= self.wanted - {link.url for link in self._configured}
        for url in self._dialling.keys() - kept - self._needed.keys():
            self._dialling.pop(url).cancel()
        more = sorted(kept - self._dialling.keys())[: max(0, GUESTS_MAX - len(self._dialling))]
        for url in dict.fromkeys([*more, *(self._needed.keys() - self._dialling.keys())]):
            link = self._dial(url)
            self.links.append(link)
            self._dialling[url] = asyncio.get_running_loop().create_task(link.run_forever())
        self.links[:] = [link for link in self.links if link.url in self._dialling]

    def _leave_idle(self, living: set[str]) -> None:
        """Forgets on-demand links whose peer is gone or that have been idle for ``IDLE_S``."""
        since, asked = time.monotonic() - IDLE_S, {link.url: link.asked_at for link in self.links}
        self._needed = {
            url: begun
            for url, begun in self._needed.items()
            if url in living and max(begun, asked.get(url, begun)) > since
        }


def _everybody(row: SessionRow) -> bool:  # noqa: ARG001 - the default keeps every link
    return True
