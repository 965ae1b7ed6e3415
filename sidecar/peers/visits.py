"""Temporary links for sending a message to a peer to which no other link leads.

They avoid a full mesh: their number is bounded and they close when idle. A message waits briefly for its link and
is dropped if the link does not connect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from sidecar.peers.line import Line
from sidecar.peers.link import PeerLink

VISITS_MAX = 16
IDLE_S = 10.0
WAIT_S = 1.0

Dial = Callable[[str, Callable[[Line], None]], PeerLink]


class _Visit:
    def __init__(self, url: str, dial: Dial) -> None:
        self.changed = asyncio.Event()
        self.line = dial(url, lambda _: self.changed.set())
        self.dialling = asyncio.get_running_loop().create_task(self.line.run_forever())
        self.ends: asyncio.TimerHandle | None = None

    async def arrived(self) -> bool:
        """Waits up to ``WAIT_S`` for the link and returns whether it is connected."""
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                while not (self.line.connected or self.line.deserted):
                    self.changed.clear()
                    await self.changed.wait()
        return self.line.connected


class Visits:
    """One sidecar's pool of temporary links.

    Args:
        dial: creates a link from a URL and a callback for its state changes.
    """

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self._visits: dict[str, _Visit] = {}
        self._bringing: set[asyncio.Task[None]] = set()

    def __len__(self) -> int:
        return len(self._visits)

    def bring(self, url: str, send: Callable[[PeerLink], None], refused: Callable[[], None]) -> None:
        """Sends a message over a temporary link, in the background.

        Args:
            url: URL of a peer port.
            send: called with the connected link; not called if it does not connect in time.
            refused: called if the address refuses the connection.
        """
        if len(self._bringing) >= VISITS_MAX * 4:
            return
        task = asyncio.get_running_loop().create_task(self._bring(url, send, refused))
        self._bringing.add(task)
        task.add_done_callback(self._bringing.discard)

    def close(self) -> None:
        """Closes all temporary links and drops the waiting messages."""
        for task in self._bringing:
            task.cancel()
        for url in list(self._visits):
            self._end(url)

    async def _bring(self, url: str, send: Callable[[PeerLink], None], refused: Callable[[], None]) -> None:
        visit = self._visits.get(url)
        if visit is None:
            while len(self._visits) >= VISITS_MAX:
                self._end(next(iter(self._visits)))
            visit = self._visits[url] = _Visit(url, self._dial)
        if visit.ends is not None:
            visit.ends.cancel()
        visit.ends = asyncio.get_running_loop().call_later(IDLE_S, self._end, url)
        if await visit.arrived():
            send(visit.line)
        elif visit.line.deserted:
            refused()

    def _end(self, url: str) -> None:
        visit = self._visits.pop(url, None)
        if visit is not None:
            if visit.ends is not None:
                visit.ends.cancel()
            visit.dialling.cancel()
