"""One lock file per session. The kernel frees the lock when the process dies, for any reason.

This lets other processes on the host take over without waiting for the lease to expire. Only an acquirable lock
proves that its holder is dead; a missing or unreadable file proves nothing.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from enum import Enum
from pathlib import Path


class Hold(Enum):
    """The state of a session's lock file."""

    HELD = "held"  # or the state cannot be determined
    FREE = "free"  # its process is gone
    MISSING = "missing"  # released or removed; not evidence of death by itself


class SessionLocks:
    """The lock files of one store.

    Args:
        directory: the directory that holds them.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._mine: dict[str, int] = {}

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
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            locked.replace(file)
        except BaseException:
            os.close(descriptor)
            raise
        former = self._mine.pop(session, None)
        self._mine[session] = descriptor
        if former is not None:
            os.close(former)

    def keep(self, session: str) -> None:
        """Recreates one of this process's lock files if it was removed or replaced.

        Raises:
            OSError: the file is gone and cannot be recreated.
        """
        descriptor = self._mine.get(session)
        if descriptor is None:
            return
        with suppress(FileNotFoundError):
            if os.path.samestat(self._file(session).stat(), os.fstat(descriptor)):
                return
        self.create()
        self.hold(session)

    def look(self, session: str) -> Hold:
        """Returns the state of a session's lock file."""
        if session in self._mine:
            return Hold.HELD
        try:
            descriptor = os.open(self._file(session), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return Hold.MISSING
        except OSError:  # for example, out of descriptors
            return Hold.HELD
        try:
            # A shared lock, so that two concurrent checks do not mistake each other for the holder.
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            return Hold.HELD
        finally:
            os.close(descriptor)
        return Hold.FREE

    def wait(self, session: str) -> None:
        """Blocks until no process holds a session's lock.

        Raises:
            OSError: the file is missing or cannot be locked.
        """
        descriptor = os.open(self._file(session), os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH)
        finally:
            os.close(descriptor)

    def let_go(self, session: str) -> None:
        """Deletes the lock file of one of this process's sessions and frees the lock."""
        descriptor = self._mine.pop(session, None)
        if descriptor is not None:
            self.remove(session)
            os.close(descriptor)

    def remove(self, session: str) -> None:
        """Deletes the lock file of an ended session."""
        with suppress(OSError):
            self._file(session).unlink()

    def close(self) -> None:
        """Frees all of this process's locks. The files stay, as they would after a crash."""
        for descriptor in self._mine.values():
            os.close(descriptor)
        self._mine.clear()

    def _file(self, session: str) -> Path:
        return self._directory / f"{session}.lock"
