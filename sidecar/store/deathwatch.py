"""Detection of process death through file locks, so that a takeover does not wait for a timer.

A session holds a file lock for as long as its process lives. One thread per watched session blocks in flock(2),
and the listeners are called as soon as the kernel frees the lock. The threads are daemons, so they never delay
exit.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress

from sidecar.ports import OnDeath

"""Called in the event loop when a session's lock was freed."""


class DeathWatch:
    """Watches the locks of other sessions.

    Args:
        wait: blocks until no process holds a session's lock. Raises OSError if that cannot be determined.
    """

    def __init__(self, wait: Callable[[str], None]) -> None:
        self._wait = wait
        self._loop = asyncio.get_running_loop()
        self._watched: set[str] = set()
        self._listeners: list[OnDeath] = []

    def on_death(self, listener: OnDeath) -> None:
        """Adds a listener."""
        self._listeners.append(listener)

    def watch(self, sessions: Iterable[str]) -> None:
        """Starts a watcher thread for each of these sessions that does not have one."""
        for session in sessions:
            if session not in self._watched:
                self._watched.add(session)
                name = f"death-of-{session[:8]}"
                threading.Thread(target=self._watch, args=(session,), name=name, daemon=True).start()

    def _watch(self, session: str) -> None:
        freed = False
        with suppress(OSError):
            self._wait(session)
            freed = True
        with suppress(RuntimeError):  # the loop is closed, so there are no listeners
            self._loop.call_soon_threadsafe(self._over, session, freed)

    def _over(self, session: str, freed: bool) -> None:
        self._watched.discard(session)  # the next ``watch`` adds it again if it still counts as alive
        for listener in self._listeners if freed else ():
            listener()
