"""Change notifications between the processes that share a store.

A process that waits for a task's next entries asks the task's owner for one notice, and the owner sends a datagram
after its next commit to that task. Only urgent changes (a release, an inbox item) go to every process. Datagrams
may be lost and owners change, so while it waits (``watch``) a process also checks the positions of its tasks every
20 ms. An idle process does not poll.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import stat
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from sidecar.base.errors import StoreError
from sidecar.base.ports import OnChange
from sidecar.base.util import host
from sidecar.base.util.background import spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.store.changes import Changes

# -----------------------------------------------------------------------------------------------------------------
# The Unix datagram sockets for change notifications, kept in a directory next to the store.
#
# Every process that shares the store can reach that directory, even from another container, whereas abstract
# sockets (unix(7)) are limited to one network namespace. An abstract socket is the fallback if the file system
# does not support sockets; the address shows which kind is in use. Where there are none, the poll has to do.


_LOCAL_PREFIX = "beside:"


class NotifySocket:
    """One process's socket for sending and receiving notifications.

    Args:
        directory: the directory shared by all processes of a store; created if missing.

    Attributes:
        address: the address at which other processes reach this one.
    """

    def __init__(self, directory: Path) -> None:
        self._socket = host.unix_datagram_socket()
        self._directory: int | None = None
        self._prefix = ""
        self._name = secrets.token_hex(12)
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            self._directory = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            self._prefix = host.socket_directory(directory, self._directory)
            self._socket.bind(self._path(self._name))
            self.address = _LOCAL_PREFIX + self._name
        except OSError:
            self.address = f"dhp-sidecar-{self._name}"
            with suppress(OSError):
                self._socket.bind(host.abstract_address(self.address))
        self._sweep()

    def fileno(self) -> int:
        """The socket's descriptor, for an event loop."""
        return self._socket.fileno()

    def send(self, address: str, message: bytes) -> None:
        """Sends a datagram without blocking. It is dropped if the receiver is gone or its buffer is full."""
        name = address.removeprefix(_LOCAL_PREFIX)
        with suppress(OSError):
            if name == address:
                self._socket.sendto(message, host.abstract_address(address))
            elif name.isalnum():
                self._socket.sendto(message, self._path(name))

    def receive(self, bytes_max: int) -> bytes | None:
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
        if self._directory is None or not self._prefix:
            raise FileNotFoundError(name)
        return f"{self._prefix}/{name}"

    def _sweep(self) -> None:
        """Deletes the sockets of killed processes. A socket file that refuses connections is never used again."""
        if self._directory is None:
            return
        for name in os.listdir(self._directory):  # noqa: PTH208 - lists a descriptor, not a path
            with suppress(OSError), host.unix_datagram_socket() as probe:
                try:
                    probe.connect(self._path(name))
                except ConnectionRefusedError:
                    if stat.S_ISSOCK(os.stat(name, dir_fd=self._directory).st_mode):
                        os.unlink(name, dir_fd=self._directory)


# -----------------------------------------------------------------------------------------------------------------
# The notifier.


POLL_S = 0.02
DATAGRAM_BYTES_MAX = 8192
TASKS_MAX = 10_000
"""The size limit of each table of tasks. The poll covers a task that was evicted."""

_GREETING, _URGENT, _WAITING = "+", "!", "?"

Positions = Callable[[Collection[str]], Awaitable[Mapping[str, int]]]


class ChangeNotifier:
    """Sends and receives change notifications.

    Args:
        directory: the directory for the sockets of all the store's processes; created if missing.
        positions: reads the committed positions of tasks.

    Attributes:
        address: this process's socket address.
        request_poll: asks the writer to check for other processes' commits. It is set once the writer exists.
    """

    def __init__(self, directory: Path, positions: Positions) -> None:
        self.request_poll: Callable[[], None] = lambda: None
        self._positions = positions
        self._loop = asyncio.get_running_loop()
        self._listeners: list[OnChange] = []
        self._peers: set[str] = set()
        self._addresses: Mapping[str, str] = {}
        # As a follower: the awaited (task, position) pairs, and the session that last wrote to each task.
        self._watched: Counter[tuple[str, int]] = Counter()
        self._owners = BoundedDict[str, str](TASKS_MAX)
        self._poll: asyncio.Task[None] | None = None
        self._unchecked = False
        # As an owner: the addresses that wait for each task, and the positions that this process has committed.
        self._followers = BoundedDict[str, set[str]](TASKS_MAX)
        self._heads = BoundedDict[str, int](TASKS_MAX)
        self._mailbox = NotifySocket(directory)
        self.address = self._mailbox.address
        self._loop.add_reader(self._mailbox.fileno(), self._receive)

    def on_change(self, listener: OnChange) -> None:
        """Registers a callback that receives the ids of changed tasks."""
        self._listeners.append(listener)

    def written_by(self, task: str, session: str) -> None:
        """Records the session that wrote a task's newest known entry, which ``watch`` asks for notices."""
        self._owners[task] = session

    @contextmanager
    def watch(self, task: str = "", after: int = 0) -> Iterator[None]:
        """Has the listeners notified when another process commits entries of a task after a position."""
        if address := self._addresses.get(self._owners.get(task, "")):
            self._mailbox.send(address, f"{_WAITING}{after} {self.address} {task}".encode())
        self._watched[task, after] += 1
        self._unchecked = True
        self._poll = self._poll or spawn(self._poll_while_watched())
        try:
            yield
        finally:
            self._watched[task, after] -= 1
            if not self._watched[task, after]:
                del self._watched[task, after]

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Sets the addresses of the live sessions, and greets new ones so that they learn this address at once."""
        self._addresses = {session: at for session, at in addresses.items() if at and at != self.address}
        for address in set(self._addresses.values()) - self._peers:
            self._mailbox.send(address, (_GREETING + self.address).encode())
        self._peers = set(self._addresses.values())

    def on_commit(self, changes: Changes) -> None:
        """Notifies listeners and other processes after a local commit, or after one by another process is seen."""
        self._unchecked |= changes.foreign
        if changes.advanced:
            self.notify_listeners(frozenset(changes.advanced), urgent=changes.urgent)
        if not self._peers:
            return
        for task, change in changes.done:
            self._heads[task] = change.committed
        notices: dict[str, set[str]] = {}
        for task in changes.tasks:
            for address in self._followers.pop(task, ()):
                notices.setdefault(address, set()).add(task)
        if changes.urgent:
            notices = dict.fromkeys(self._peers, changes.tasks)
        for address, tasks in notices.items():
            self._notify(address, tasks, _URGENT if changes.urgent else "")

    def notify_listeners(self, tasks: frozenset[str] | None, *, urgent: bool = False) -> None:
        """Notifies the listeners of a change."""
        for listener in self._listeners:
            listener(tasks, urgent)

    def close(self) -> None:
        """Closes the socket and stops all notifications."""
        self._loop.remove_reader(self._mailbox.fileno())
        self._mailbox.close()
        self._peers, self._addresses = set(), {}
        if self._poll is not None:
            self._poll.cancel()

    def _notify(self, address: str, tasks: Iterable[str], mark: str = "") -> None:
        message = (mark + "\n".join(tasks)).encode()
        self._mailbox.send(address, message if len(message) <= DATAGRAM_BYTES_MAX else mark.encode())

    def _receive(self) -> None:
        changed: set[str] = set()
        unnamed = urgent = False
        while (message := self._mailbox.receive(DATAGRAM_BYTES_MAX)) is not None:
            text = message.decode("utf-8", "replace")
            if text.startswith(_GREETING):
                self._peers.add(text[1:])
            elif text.startswith(_WAITING):
                with suppress(ValueError):
                    after, address, task = text[1:].split(" ", 2)
                    self._follow(address, task, int(after))
            else:
                urgent |= text.startswith(_URGENT)
                text = text.removeprefix(_URGENT)
                unnamed |= not text
                changed.update(text.split("\n"))
        if changed:
            self.notify_listeners(None if unnamed else frozenset(changed), urgent=urgent)

    def _follow(self, address: str, task: str, after: int) -> None:
        if self._heads.get(task, 0) > after:  # committed while the request was on its way
            self._notify(address, [task])
        else:
            self._followers[task] = {address, *self._followers.get(task, ())}

    async def _poll_while_watched(self) -> None:
        try:
            await asyncio.sleep(POLL_S)
            while self._watched:
                self.request_poll()
                if self._unchecked:
                    await self._check_positions()
                await asyncio.sleep(POLL_S)
        finally:
            self._poll = None

    async def _check_positions(self) -> None:
        self._unchecked = False
        try:
            positions = await self._positions({task for task, _ in self._watched})
        except StoreError:
            self.notify_listeners(None)  # the followers' own reads report the failure
            return
        if moved := frozenset(task for task, after in self._watched if positions.get(task, 0) > after):
            self.notify_listeners(moved)
