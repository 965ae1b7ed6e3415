"""The directory of ``--attach``, through which keepers and their sidecar know of each other.

| in it | means |
|---|---|
| a ``flock`` on the directory | a keeper has the agent's place, and is attached or waits for a sidecar |
| a record lock on it | a keeper runs its command unprotected, so a server's address proves nothing |
| ``agents/`` | a sidecar has run here. It holds a file for each command that has proved to be the agent |
| ``failure`` | why the last agent has ended, if it has failed |
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from sidecar.base.util import host
from sidecar.base.util.files import opened

SOCKET, LIBRARY = "keeper.sock", "attach.so"
_AGENTS, _FAILURE = "agents", "failure"
_FLAGS = os.O_RDONLY | os.O_DIRECTORY
_RECORD_LOCK = struct.Struct("hhqqi4x")  # Linux's ``struct flock``


class AttachDirectory:
    """The directory that a sidecar shares with a keeper. The sidecar writes to it; the keeper reads and locks it.

    Args:
        descriptor: the open directory, through which a keeper holds its locks; -1 in a sidecar.
    """

    def __init__(self, path: Path, descriptor: int = -1) -> None:
        self.path, self.descriptor = path, descriptor

    @classmethod
    def open(cls, path: Path) -> AttachDirectory:
        """Returns the directory for a keeper. Raises ``OSError``."""
        return cls(path, os.open(path, _FLAGS))

    # --- the keeper's side ------------------------------------------------------------------------------------

    def take_place(self) -> bool:
        """Takes the agent's place, unless another keeper has it."""
        return _try_lock(self.descriptor, fcntl.LOCK_EX)

    def leave_place(self) -> None:
        """Lets another keeper take it."""
        fcntl.flock(self.descriptor, fcntl.LOCK_UN)

    def note_unprotected(self, *, is_running: bool) -> None:
        """Says whether this keeper runs its command unprotected."""
        _record_lock(self.descriptor, is_query=False, kind=fcntl.F_RDLCK if is_running else fcntl.F_UNLCK)

    def connect(self) -> socket.socket:
        """Returns a connection to the sidecar. Raises ``OSError``."""
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.connect(f"{host.socket_directory(self.path, self.descriptor)}/{SOCKET}")
        except OSError:
            connection.close()
            raise
        return connection

    def is_new(self) -> bool:
        """Returns whether the first sidecar has yet to start."""
        return not os.access(self.path / _AGENTS, os.F_OK)

    def is_agent(self, command: Sequence[str]) -> bool:
        """Returns whether a command has proved to be the agent."""
        return os.access(self._file_of(command), os.F_OK)

    def knows_agent(self) -> bool:
        """Returns whether any command has."""
        with suppress(OSError):
            return any((self.path / _AGENTS).iterdir())
        return False

    # --- the sidecar's side. A note that cannot be written costs at most a restart or a vaguer message ----------

    def note_sidecar(self) -> None:
        """Ends ``is_new``."""
        with suppress(OSError):
            (self.path / _AGENTS).mkdir(exist_ok=True)

    def note_agent(self, command: Sequence[str], *, is_agent: bool) -> None:
        """Sets ``is_agent`` for a command."""
        with suppress(OSError):
            self._file_of(command).touch() if is_agent else self._file_of(command).unlink()

    def note_failure(self, reason: str) -> None:
        """Sets ``last_failure``."""
        with suppress(OSError):
            (self.path / _FAILURE).unlink(missing_ok=True)
            if reason:
                with (self.path / _FAILURE).open("x") as file:  # follows no link
                    file.write(reason)

    def last_failure(self) -> str:
        """Returns why the last agent has failed, or ""."""
        with suppress(OSError, UnicodeError):
            return (self.path / _FAILURE).read_text()
        return ""

    def has_keeper(self) -> bool:
        """Returns whether a keeper has the agent's place."""
        with suppress(FileNotFoundError), opened(self.path, _FLAGS) as descriptor:
            return not _try_lock(descriptor, fcntl.LOCK_SH)
        return False

    def has_unprotected(self) -> bool:
        """Returns whether a keeper runs its command unprotected."""
        with suppress(FileNotFoundError), opened(self.path, _FLAGS) as descriptor:
            return _record_lock(descriptor, is_query=True, kind=fcntl.F_WRLCK) != fcntl.F_UNLCK
        return False

    def _file_of(self, command: Sequence[str]) -> Path:
        return self.path / _AGENTS / sha256(json.dumps([*command]).encode()).hexdigest()


def _try_lock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _record_lock(descriptor: int, *, is_query: bool, kind: int) -> int:
    """Sets a lock on the whole file, or returns the kind of one that would prevent that. Linux only."""
    if sys.platform == "linux":
        with suppress(OSError):
            request = fcntl.F_OFD_GETLK if is_query else fcntl.F_OFD_SETLK
            return int(
                _RECORD_LOCK.unpack(fcntl.fcntl(descriptor, request, _RECORD_LOCK.pack(kind, 0, 0, 0, 0)))[0]
            )
    return fcntl.F_UNLCK
