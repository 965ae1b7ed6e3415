"""File locks between the processes of a host: the write lock, session locks and the detection of deaths."""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import mmap
import os
import struct
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum
from pathlib import Path

from sidecar.base.ports import OnDeath
from sidecar.base.util import host
from sidecar.base.util.files import on_failure, opened

# -----------------------------------------------------------------------------------------------------------------
# A fair (ticket) lock that processes take before they ask SQLite for its write lock.
#
# SQLite's busy handler sleeps and retries, so the process that has just committed usually wins again and others
# starve for seconds. Here a process draws a ticket by locking the next byte of a file next to the database, and
# proceeds when all earlier bytes are free. The kernel frees these locks when a process dies.
#
# The lock provides fairness only; SQLite's own lock provides safety. So if the queue does not move for
# ``STALL_TIMEOUT_S`` (a paused process keeps its bytes), waiters proceed anyway and ignore those tickets from then
# on.
#
# Waiters sleep on a counter at the start of the file that each release increments; on Linux it is a futex. A short
# timeout covers a holder that died. Without contention the lock costs three system calls on the file and one wake.
#
# Measured on two shared cores with saturating processes, 8 s per run: with SQLite's lock alone, the longest wait
# for a commit was 0.9 to 1.2 s with two processes and 1.9 to 2.1 s with eight. With this lock it was 0.16 s and
# 0.2 to 0.3 s, at about the same throughput. The interpreter's switch interval matters: next to a busy event loop,
# the writer thread holds the lock four times as long at the default 5 ms as at 0.5 ms.


STALL_TIMEOUT_S = 0.4
RECHECK_S = 0.01

_SIZE = 4096
_TICKETS_AT = 1 << 32  # tickets lie far beyond the end of the file; byte-range locks need no data
_COUNTERS = struct.Struct("=IIQ")  # release count (the futex), padding, last ticket drawn


class TicketLock:
    """One process's handle on a store's ticket lock. Use it from one thread.

    Args:
        path: the lock file that all processes of the store share; created if missing.

    Raises:
        OSError: the file cannot be created or locked.
    """

    def __init__(self, path: Path) -> None:
        self._floor = 0
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        with on_failure(lambda: os.close(self._file)):
            host.allocate(self._file, _SIZE)  # touching a hole on a full file system would raise SIGBUS
            self._shared = mmap.mmap(self._file, _SIZE)
        self._futex = ctypes.c_uint32.from_buffer(self._shared)
        self._tickets = host.RangeLocks(self._file)

    def __enter__(self) -> None:
        """Waits for the lock, or until the queue has not moved for ``STALL_TIMEOUT_S``."""
        _, _, last = _COUNTERS.unpack_from(self._shared)
        ticket = last + 1
        while not self._lock(ticket, 1):
            ticket += 1
        struct.pack_into("=Q", self._shared, 8, ticket)
        seen, moved = self._futex.value, time.monotonic()
        while ticket > self._floor and not self._lock(self._floor, ticket - self._floor):
            handed_over, now = self._futex.value, time.monotonic()
            if handed_over != seen:
                seen, moved = handed_over, now
                continue  # the queue has moved since the attempt; retry before sleeping
            if now - moved > STALL_TIMEOUT_S:
                self._floor = ticket
                break
            host.wait_for_change(self._futex, seen, RECHECK_S)

    def __exit__(self, *_: object) -> None:
        """Releases the lock and wakes the waiters."""
        self._tickets.unlock_all()
        self._futex.value += 1
        host.wake_all(self._futex)

    def close(self) -> None:
        """Closes the file, which frees any lock still held."""
        self._tickets.unlock_all()
        del self._futex
        self._shared.close()
        os.close(self._file)

    def _lock(self, start: int, length: int) -> bool:
        return self._tickets.try_lock(_TICKETS_AT + start, length)


# -----------------------------------------------------------------------------------------------------------------
# One lock file per session. The kernel frees the lock when the process dies, for any reason.
#
# This lets other processes on the host take over without waiting for the lease to expire. Only an acquirable lock
# proves that its holder is dead; a missing or unreadable file proves nothing.


class LockState(Enum):
    """The state of a session's lock file."""

    HELD = "held"  # or the state cannot be determined
    FREE = "free"  # its process is gone
    MISSING = "missing"  # released or removed; not evidence of death by itself


class SessionLocks:
    """The lock files of one store."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._own_locks: dict[str, int] = {}

    def create(self) -> None:
        """Creates the directory."""
        self._directory.mkdir(mode=0o700, exist_ok=True)

    def hold(self, session: str) -> None:
        """Creates and locks a new session's file.

        Raises:
            OSError: it cannot be created.
        """
        file = self._file(session)
        locked = file.with_suffix(".new")  # lock first, then rename: the file is never visible unlocked
        descriptor = os.open(locked, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        with on_failure(lambda: os.close(descriptor)):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            locked.replace(file)
        former = self._own_locks.pop(session, None)
        self._own_locks[session] = descriptor
        if former is not None:
            os.close(former)

    def keep(self, session: str) -> None:
        """Recreates one of this process's lock files if it was removed or replaced.

        Raises:
            OSError: the file is gone and cannot be recreated.
        """
        descriptor = self._own_locks.get(session)
        if descriptor is None:
            return
        with suppress(FileNotFoundError):
            if os.path.samestat(self._file(session).stat(), os.fstat(descriptor)):
                return
        self.create()
        self.hold(session)

    def state_of(self, session: str) -> LockState:
        """Returns the state of a session's lock file."""
        if session in self._own_locks:
            return LockState.HELD
        try:
            with opened(self._file(session), os.O_RDONLY | os.O_CLOEXEC) as descriptor:
                # A shared lock, so that two concurrent checks do not mistake each other for the holder.
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except FileNotFoundError:
            return LockState.MISSING
        except OSError:  # it is locked, or this process is out of descriptors, for example
            return LockState.HELD
        return LockState.FREE

    def wait(self, session: str) -> None:
        """Blocks until no process holds a session's lock.

        Raises:
            OSError: the file is missing or cannot be locked.
        """
        with opened(self._file(session), os.O_RDONLY | os.O_CLOEXEC) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_SH)

    def let_go(self, session: str) -> None:
        """Deletes the lock file of one of this process's sessions and frees the lock."""
        descriptor = self._own_locks.pop(session, None)
        if descriptor is not None:
            self.remove(session)
            os.close(descriptor)

    def remove(self, session: str) -> None:
        """Deletes the lock file of an ended session."""
        with suppress(OSError):
            self._file(session).unlink()

    def close(self) -> None:
        """Frees all of this process's locks. The files stay, as they would after a crash."""
        for descriptor in self._own_locks.values():
            os.close(descriptor)
        self._own_locks.clear()

    def _file(self, session: str) -> Path:
        return self._directory / f"{session}.lock"


# -----------------------------------------------------------------------------------------------------------------
# Detection of process death through file locks, so that a takeover does not wait for a timer.
#
# A session holds a file lock for as long as its process lives. One thread per watched session blocks in flock(2),
# and the listeners are called as soon as the kernel frees the lock. The threads are daemons, so they never delay
# exit.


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
        """Registers a callback for when a watched session's process dies."""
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
            self._loop.call_soon_threadsafe(self._on_wait_done, session, freed)

    def _on_wait_done(self, session: str, freed: bool) -> None:
        self._watched.discard(session)  # the next ``watch`` adds it again if it still counts as alive
        for listener in self._listeners if freed else ():
            listener()
