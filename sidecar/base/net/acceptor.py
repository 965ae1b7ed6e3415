"""Accepts connections on a listening socket, and bounds those that have not finished their handshake.

At the limit, a new connection displaces the oldest one of the address that has the most. Refusing the new one
instead would let anyone close the port with idle connections.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

log = logging.getLogger(__name__)

RETRY_S = 0.1
ACCEPTS_AT_ONCE = 16
GRACE_S = 0.5
"""For this long, a connection is not displaced by one from its own address: a handshake needs some time."""
_TLS_HANDSHAKE = b"\x16"
"""The first byte of every TLS connection, and of no HTTP request."""


class Encryption(NamedTuple):
    """How a listener treats TLS.

    Attributes:
        context: the listener's context; None if it has no TLS.
        optional: it also accepts plaintext.
    """

    context: ssl.SSLContext | None = None
    optional: bool = False


class _Pending(NamedTuple):
    connection: socket.socket
    since: float
    deadline: asyncio.TimerHandle


class Acceptor:
    """The accept loop of one listener. A connection is *pending* until its handshake is finished.

    Args:
        protocol: creates a connection's protocol.
        encryption: whether connections use TLS.
        within_s: a connection that is pending for this long is closed.
        dropped: called with the reason ("crowded" or "tls") and the address of a connection that is closed early.
        authenticates: the protocol has a handshake of its own, after which it calls ``admit``.
    """

    def __init__(
        self,
        protocol: Callable[[], asyncio.Protocol],
        encryption: Encryption,
        pending_max: int,
        within_s: float,
        dropped: Callable[[str, str], None] = lambda _reason, _address: None,
        *,
        authenticates: bool = False,
    ) -> None:
        self._protocol, self._encryption, self._dropped = protocol, encryption, dropped
        self._pending_max, self._within_s, self._authenticates = pending_max, within_s, authenticates
        self._pending: dict[str, dict[int, _Pending]] = {}  # by address and port, oldest first
        self._count = 0

    async def run_forever(self, listener: socket.socket) -> None:
        """Accepts connections until cancelled."""
        async with asyncio.TaskGroup() as handshakes:
            while True:
                await readable(listener)
                try:
                    for _ in range(ACCEPTS_AT_ONCE):
                        connection, address = listener.accept()
                        if self._track(connection, *address[:2]):
                            handshakes.create_task(self._start_connection(connection, address[:2]))
                        else:
                            connection.close()
                except (BlockingIOError, ConnectionError):
                    pass  # no client is waiting, or it has left
                except OSError as error:  # usually no free file descriptor
                    log.debug("could not accept a connection: %s", error)
                    await asyncio.sleep(RETRY_S)

    def admit(self, peername: Any) -> None:
        """Exempts a connection from the limit and the deadline. Its transport gives the ``peername``."""
        host, port = peername[:2] if peername else ("", 0)
        if (pending := self._pending.get(host, {}).pop(port, None)) is not None:
            pending.deadline.cancel()
            self._count -= 1
            if not self._pending[host]:
                del self._pending[host]

    def _track(self, connection: socket.socket, host: str, port: int) -> bool:
        """Makes a new connection pending. Returns False if there is no room for it."""
        loop = asyncio.get_running_loop()
        self.admit((host, port))  # forgets an earlier connection from the same port
        if self._count >= self._pending_max:
            busiest = max(self._pending, key=lambda each: len(self._pending[each]))
            its_port, oldest = next(iter(self._pending[busiest].items()))
            if oldest.connection.fileno() >= 0:  # otherwise it has ended by itself
                self._dropped("crowded", busiest)
                if host == busiest and loop.time() - oldest.since < GRACE_S:
                    return False
            self._close(busiest, its_port)
        deadline = loop.call_later(self._within_s, self._close, host, port)
        self._pending.setdefault(host, {})[port] = _Pending(connection, loop.time(), deadline)
        self._count += 1
        return True

    def _close(self, host: str, port: int) -> None:
        with suppress(OSError):  # the socket's reader sees its end, and closes it
            self._pending[host][port].connection.shutdown(socket.SHUT_RDWR)
        self.admit((host, port))

    async def _start_connection(self, connection: socket.socket, source: tuple[str, int]) -> None:
        context, optional = self._encryption
        try:
            connection.setblocking(False)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await readable(connection)
            first = connection.recv(1, socket.MSG_PEEK)
            encrypted = first == _TLS_HANDSHAKE
            if encrypted or optional or context is None:
                loop = asyncio.get_running_loop()
                await loop.connect_accepted_socket(self._protocol, connection, ssl=context if encrypted else None)
                if not self._authenticates:
                    self.admit(source)
                return
            if first:
                self._dropped("tls", source[0])
        except (OSError, RuntimeError) as error:  # uvloop raises the latter for a connection that is closing
            log.debug("the handshake with %s failed: %s", source[0], error)
            if isinstance(error, ssl.SSLError):
                self._dropped("tls", source[0])
        except asyncio.CancelledError:
            connection.close()
            raise
        self.admit(source)
        connection.close()


async def readable(listener: socket.socket) -> None:
    """Waits until a socket has a connection to accept, or data to read."""
    loop, ready, descriptor = asyncio.get_running_loop(), asyncio.Event(), listener.fileno()
    loop.add_reader(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)
