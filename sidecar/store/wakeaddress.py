"""The Unix datagram sockets for change notifications, kept in a directory next to the store.

Every process that shares the store can reach that directory, even from another container, whereas abstract sockets
(unix(7)) are limited to one network namespace. An abstract socket is the fallback if the file system does not
support sockets; the address shows which kind is in use.

Socket paths are limited to 107 bytes, so the directory is opened once and addressed through ``/proc/self/fd``.
"""

from __future__ import annotations

import os
import secrets
import socket
import stat
from contextlib import suppress
from pathlib import Path

_BESIDE = "beside:"


class Mailbox:
    """One process's socket for sending and receiving notifications.

    Args:
        directory: the directory shared by all processes of a store; created if missing.

    Attributes:
        address: the address at which other processes reach this one.
    """

    def __init__(self, directory: Path) -> None:
        self._socket = _datagrams()
        self._directory: int | None = None
        self._name = secrets.token_hex(12)
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            self._directory = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            self._socket.bind(self._path(self._name))
            self.address = _BESIDE + self._name
        except OSError:
            self.address = f"dhp-sidecar-{self._name}"
            self._socket.bind(f"\0{self.address}")
        self._sweep()

    def fileno(self) -> int:
        """The socket's descriptor, for an event loop."""
        return self._socket.fileno()

    def send(self, address: str, message: bytes) -> None:
        """Sends a datagram without blocking. It is dropped if the receiver is gone or its buffer is full."""
        name = address.removeprefix(_BESIDE)
        with suppress(OSError):
            if name == address:
                self._socket.sendto(message, f"\0{address}")
            elif name.isalnum():
                self._socket.sendto(message, self._path(name))

    def take(self, bytes_max: int) -> bytes | None:
        """Returns the next message, or None if there is none."""
        try:
            return self._socket.recv(bytes_max + 1)
        except OSError:
            return None

    def close(self) -> None:
        """Closes the socket and deletes its file."""
        if self._directory is not None:
            with suppress(OSError):
                os.unlink(self._name, dir_fd=self._directory)
            os.close(self._directory)
            self._directory = None
        self._socket.close()

    def _path(self, name: str) -> str:
        if self._directory is None:
            raise FileNotFoundError(name)
        return f"/proc/self/fd/{self._directory}/{name}"

    def _sweep(self) -> None:
        """Deletes the sockets of killed processes. A socket file that refuses connections is never used again."""
        if self._directory is None:
            return
        for name in os.listdir(self._directory):  # noqa: PTH208 - lists a descriptor, not a path
            with suppress(OSError), _datagrams() as asking:
                try:
                    asking.connect(self._path(name))
                except ConnectionRefusedError:
                    if stat.S_ISSOCK(os.stat(name, dir_fd=self._directory).st_mode):
                        os.unlink(name, dir_fd=self._directory)


def _datagrams() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
