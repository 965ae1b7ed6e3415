"""The asynchronous interface to sessions: which sidecars use the store, and the evidence that one has died.

It reports facts (ages, locks, newer boots, releases), which ``bridge.lease`` interprets. Renewals have their own
thread and database, so a busy journal cannot make a healthy owner look dead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar

from sidecar.ports import OnDeath
from sidecar.records import RenewalResult, Session, SessionRow
from sidecar.store.deathwatch import DeathWatch
from sidecar.store.sessionfile import SessionFile
from sidecar.store.wake import Wake

T = TypeVar("T")


class Sessions:
    """The sessions of a store, for use from the event loop.

    Args:
        files: the blocking implementation.
        wake: receives the addresses of the live sessions after every renewal.
    """

    def __init__(self, files: SessionFile, wake: Wake) -> None:
        self._files = files
        self._wake = wake
        # A dedicated thread, so that a renewal never queues behind other blocking work.
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="store-sessions")
        self._deaths = DeathWatch(files.wait_for_death)
        self._mine: set[str] = set()

    async def register(self, name: str, *, group: str = "", role: str = "", url: str = "") -> Session:
        """See ``SessionFile.register``."""
        address = self._wake.address
        session = await self._run(self._files.register, name, group=group, role=role, url=url, address=address)
        self._mine.add(session.session)
        await self.list()
        return session

    async def renew(
        self, session: Session, *, ready: bool = True, draining: bool = False, capacity: int = 0,
        group: str | None = None,
    ) -> RenewalResult:  # fmt: skip
        """See ``SessionFile.renew``."""
        renewal = await self._run(
            self._files.renew, session.session, ready=ready, draining=draining, capacity=capacity, group=group
        )
        await self.list()
        return renewal

    async def list(self) -> list[SessionRow]:
        """Returns all sessions, including ended ones, and updates the wake-up peers and death watchers."""
        rows = await self._run(self._files.rows)
        living = [row for row in rows if row.evidence is None]
        self._wake.set_peers(row.address for row in living)
        self._deaths.watch(row.session for row in living if row.session not in self._mine)
        return rows

    def on_death(self, listener: OnDeath) -> None:
        """Adds a listener that is called when another session's process dies."""
        self._deaths.on_death(listener)

    async def row(self, session: str) -> SessionRow | None:
        """Returns one session, or None if it is unknown."""
        rows = await self._run(self._files.rows, session)
        return rows[0] if rows else None

    async def release(self, session: Session) -> None:
        """See ``SessionFile.release``."""
        await self._run(self._files.release, session.session)

    async def close(self) -> None:
        """Frees the locks of all this process's sessions and stops the thread."""
        await self._run(self._files.close)
        self._thread.shutdown()

    async def _run(self, work: Callable[..., T], /, *values: object, **named: object) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, partial(work, *values, **named))
