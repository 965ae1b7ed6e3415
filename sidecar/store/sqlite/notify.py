"""Change notifications between the processes that share a store.

After a commit, a process sends the others a datagram with the ids of the changed tasks. Datagrams may be lost, so
while a local caller is watching (``watch``) the process also polls every 20 ms. An idle process does not poll. The
sockets are in ``NotifySocket``.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from sidecar.ports import OnChange
from sidecar.store.changes import Changes

# -----------------------------------------------------------------------------------------------------------------
# The Unix datagram sockets for change notifications, kept in a directory next to the store.
#
# Every process that shares the store can reach that directory, even from another container, whereas abstract
# sockets (unix(7)) are limited to one network namespace. An abstract socket is the fallback if the file system
# does not support sockets; the address shows which kind is in use.
#
# Socket paths are limited to 107 bytes, so the directory is opened once and addressed through ``/proc/self/fd``.


_BESIDE = "beside:"


class NotifySocket:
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
            with suppress(OSError), _datagrams() as probe:
                try:
                    probe.connect(self._path(name))
                except ConnectionRefusedError:
                    if stat.S_ISSOCK(os.stat(name, dir_fd=self._directory).st_mode):
                        os.unlink(name, dir_fd=self._directory)


def _datagrams() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)


# -----------------------------------------------------------------------------------------------------------------
# The notifier.


POLL_S = 0.02
TELL_EVERY_S = 0.005
DATAGRAM_BYTES_MAX = 8192
_GREETING, _URGENT = "+", "!"


class ChangeNotifier:
    """Sends and receives change notifications.

    Args:
        directory: the directory for the sockets of all the store's processes; created if missing.

    Attributes:
        address: this process's socket address.
        look: asks the writer to check for other processes' commits. It is set once the writer exists.
    """

    def __init__(self, directory: Path) -> None:
        self.look: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._listeners: list[OnChange] = []
        self._watchers = 0
        self._poll: asyncio.TimerHandle | None = None
        self._peers: tuple[str, ...] = ()
        self._untold: dict[str, None] = {}
        self._urgent = False
        self._told_at = 0.0
        self._later: asyncio.TimerHandle | None = None
        self._mailbox = NotifySocket(directory)
        self.address = self._mailbox.address
        self._loop.add_reader(self._mailbox.fileno(), self._receive)

    def on_change(self, listener: OnChange) -> None:
        """Registers a callback that receives the ids of changed tasks."""
        self._listeners.append(listener)

    @contextmanager
    def watch(self) -> Iterator[None]:
        """Polls for other processes' commits during the block, in case a datagram is lost."""
        self._watchers += 1
        if self._poll is None:
            self._poll = self._loop.call_later(POLL_S, self._tick)
        try:
            yield
        finally:
            self._watchers -= 1

    def set_peers(self, addresses: Iterable[str]) -> None:
        """Sets the processes to notify, and greets new ones so that they learn this address at once."""
        wanted = tuple(sorted({address for address in addresses if address and address != self.address}))
        for address in wanted:
            if address not in self._peers:
                self._mailbox.send(address, (_GREETING + self.address).encode())
        self._peers = wanted

    def committed(self, changes: Changes) -> None:
        """Notifies listeners and other processes after a local commit, or after one by another process is seen."""
        if changes.foreign or changes.moved:
            moved = None if changes.foreign else frozenset(changes.moved)
            self._tell_listeners(moved, bool(changes.moved) and changes.urgent)
        if self._peers and changes.tasks:
            self._untold.update(dict.fromkeys(changes.tasks))
            self._urgent |= changes.urgent
            wait = self._told_at + TELL_EVERY_S - time.monotonic()
            if wait <= 0 or changes.urgent:
                self._tell_peers()
            elif self._later is None:
                self._later = self._loop.call_later(wait, self._tell_peers)

    def told(self, tasks: frozenset[str], *, urgent: bool = False) -> None:
        """Notifies listeners of a change that was reported from outside this store, such as by a peer."""
        self._tell_listeners(tasks, urgent)

    def close(self) -> None:
        """Closes the socket and stops all notifications."""
        self._loop.remove_reader(self._mailbox.fileno())
        self._mailbox.close()
        self._peers = ()
        for timer in (self._poll, self._later):
            if timer is not None:
                timer.cancel()

    def _tell_peers(self) -> None:
        if self._later is not None:
            self._later.cancel()
            self._later = None
        mark = _URGENT if self._urgent else ""
        message = (mark + "\n".join(self._untold)).encode()
        if len(message) > DATAGRAM_BYTES_MAX:
            message = mark.encode()
        self._urgent = False
        self._untold.clear()
        self._told_at = time.monotonic()
        for address in self._peers:
            self._mailbox.send(address, message)

    def _receive(self) -> None:
        changed: set[str] = set()
        received = urgent = False
        while (message := self._mailbox.take(DATAGRAM_BYTES_MAX)) is not None:
            text = message.decode("utf-8", "replace")
            if text.startswith(_GREETING):
                self._peers = tuple(sorted({*self._peers, text[1:]}))
                continue
            urgent |= text.startswith(_URGENT)
            text = text.removeprefix(_URGENT)
            if text:
                changed.update(text.split("\n"))
            else:
                received = True
        if received:
            self._tell_listeners(None, urgent)
        elif changed:
            self._tell_listeners(frozenset(changed), urgent)

    def _tick(self) -> None:
        self._poll = None
        if self._watchers:
            self.look()
            self._poll = self._loop.call_later(POLL_S, self._tick)

    def _tell_listeners(self, tasks: frozenset[str] | None, urgent: bool) -> None:
        for listener in self._listeners:
            listener(tasks, urgent)
