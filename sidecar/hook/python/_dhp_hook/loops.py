"""Waits in the way that the calling code does: in a task of asyncio, on any loop, or of trio. Other code blocks.

The coroutines here serve blocking code too: with ``is_async=False`` they never wait, and
``patching.finish`` runs them.
"""

import posix
import sys
from _socket import IPPROTO_TCP, MSG_PEEK, TCP_NODELAY
from contextlib import suppress

from . import proxy, runs, system
from .lazy import Any

_READ_BYTES, _IDLE_MAX = 1 << 16, 4
_idle: "dict[tuple[int, str], list[Connection]]" = {}
"""By process and path, because a forked child must not use its parent's."""


def _library() -> Any:
    """Returns ``asyncio`` or ``trio`` if one of its tasks is calling, or else None."""
    with suppress(KeyError, RuntimeError):
        if sys.modules["asyncio"].current_task() is not None:
            return sys.modules["asyncio"]
    with suppress(KeyError, RuntimeError):
        sys.modules["trio"].lowlevel.current_task()
        return sys.modules["trio"]
    return None


async def pause(seconds: float, *, is_async: bool) -> None:
    """Sleeps."""
    if is_async and (library := _library()):
        await library.sleep(seconds)
    else:
        system.sleep(seconds)


async def _ready(library: Any, descriptor: int, *, writes: bool) -> None:
    """Waits until a socket can be read or written."""
    if library.__name__ == "trio":
        await (library.lowlevel.wait_writable if writes else library.lowlevel.wait_readable)(descriptor)
        return
    loop, ready = library.get_running_loop(), library.Event()
    (loop.add_writer if writes else loop.add_reader)(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        (loop.remove_writer if writes else loop.remove_reader)(descriptor)


class Connection:
    """A connection to the sidecar. Its next user may have another event loop, or none.

    Each operation sets the socket's mode first, because a loop that has watched the socket may have changed it.

    Attributes:
        is_async: its present user awaits it.

    Raises:
        OSError: the sidecar does not listen.
    """

    def __init__(self, *, is_async: bool) -> None:
        self.is_async, self._socket = is_async, proxy.Socket()
        self._unsent, self._received = bytearray(), bytearray()
        try:
            self._socket.settimeout(None)
            with runs.inside_store():
                self._socket.connect((proxy.HOST, proxy.PORT or 0))
            self._socket.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
        except BaseException:
            self._socket.close()
            raise

    @staticmethod
    def idle(path: str, *, is_async: bool) -> "Connection | None":
        """Returns a connection that ``keep`` has kept, if there is one."""
        with suppress(LookupError):
            while (connection := _idle[posix.getpid(), path].pop())._is_hung_up():
                connection.close()  # the agent has outlived that sidecar
            connection.is_async = is_async
            return connection
        return None

    def keep(self, path: str) -> None:
        """Keeps it for the next request to one of the proxy's paths, or closes it."""
        idle = _idle.setdefault((posix.getpid(), path), [])
        is_kept = len(idle) < _IDLE_MAX and self._socket.fileno() >= 0 and not self._unsent
        idle.append(self) if is_kept else self.close()

    def _is_hung_up(self) -> bool:
        self._socket.setblocking(False)
        try:
            return not self._socket.recv(1, MSG_PEEK)
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    def write(self, data: bytes) -> None:
        """Sends data. If that would block an event loop, the next ``read`` or ``close`` sends the rest."""
        self._unsent += data
        self._send(blocks=not self.is_async)

    async def read(self, end: bytes = b"") -> bytes:
        """Returns the data up to and with ``end``. Without that, it returns all that the sidecar sends."""
        library, searched = _library() if self.is_async else None, 0
        while self._unsent:
            if library:
                await _ready(library, self._socket.fileno(), writes=True)
            self._send(blocks=not library)
        while not end or (at := self._received.find(end, searched)) < 0:
            searched = max(0, len(self._received) - len(end))
            if library:
                await _ready(library, self._socket.fileno(), writes=False)
            self._socket.setblocking(True)
            if not (more := self._socket.recv(_READ_BYTES)):
                at = len(self._received)
                break
            self._received += more
        data = bytes(self._received[: at + len(end)])
        del self._received[: len(data)]
        return data

    def close(self) -> None:
        """Closes it. The last frame of a cancelled call tells the sidecar its outcome, so that is sent first."""
        try:
            with suppress(OSError):
                self._send(blocks=True)
        finally:
            self._socket.close()

    def _send(self, *, blocks: bool) -> None:
        self._socket.setblocking(blocks)
        with suppress(BlockingIOError):
            while self._unsent:
                del self._unsent[: self._socket.send(self._unsent)]
