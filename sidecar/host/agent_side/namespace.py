"""The network namespace of an agent in another container, as its sidecar uses it.

A socket stays in the namespace in which it was created. So the keeper creates sockets and passes them over, and
the sidecar binds or connects them. No byte of a connection goes through the keeper.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from weakref import WeakSet

from aiohappyeyeballs import AddrInfoType, start_connection

from sidecar.base.net.acceptor import readable
from sidecar.base.util.host import set_tcp_options
from sidecar.base.util.unix_sockets import BACKLOG

NEXT_ADDRESS_S = 0.25  # RFC 8305, 5
_COPY_BYTES = 64 << 10
_BIND_ADDRESS_NO_PORT = 24  # see ip(7)


class Namespace:
    """Makes sockets in the agent's namespace.

    Args:
        requests: leads to the keeper's ``network.send_sockets``.

    Attributes:
        sources: for each port at which the agent serves its networks, the address from which to call it.
    """

    def __init__(self, requests: socket.socket) -> None:
        requests.setblocking(False)
        self._requests, self._asking, self._unanswered = requests, asyncio.Lock(), 0
        self._sockets = WeakSet[socket.socket]()
        self.sources: dict[int, str] = {}

    async def new_socket(self, family: int) -> socket.socket:
        """Returns a TCP socket. Raises ``OSError``, which is a refusal if the keeper is gone."""
        async with self._asking:
            try:
                self._requests.send(bytes([family]))
            except OSError:
                raise _refusal() from None
            self._unanswered += 1
            while self._unanswered > 1:  # their callers were cancelled
                with suppress(OSError):
                    (await self._receive()).close()
            self._sockets.add(created := await self._receive())
            return created

    async def _receive(self) -> socket.socket:
        await readable(self._requests)
        self._unanswered -= 1
        answer, descriptors = b"", list[int]()
        with suppress(OSError):
            answer, descriptors, _, _ = socket.recv_fds(self._requests, 1, 1)
        if not descriptors:  # the kernel drops one for which this process has no room
            raise OSError(answer[0] or errno.EMFILE, "no socket can be made") if answer else _refusal()
        with ExitStack() as received:
            for descriptor in descriptors:
                received.callback(os.close, descriptor)
            created = socket.socket(fileno=os.dup(descriptors[0]))  # unlike the original, no child inherits it
        created.setblocking(False)
        return created

    async def connect(
        self, addresses: Sequence[AddrInfoType], prepare: Callable[[socket.socket], None] = lambda _: None
    ) -> socket.socket:
        """Returns a connection to the first address that accepts one. Raises ``OSError``."""
        unused: dict[AddrInfoType, socket.socket] = {}
        try:
            for address in dict.fromkeys(addresses):
                unused[address] = await self.new_socket(address[0])
                prepare(unused[address])
            return await start_connection(
                [*unused], happy_eyeballs_delay=NEXT_ADDRESS_S, socket_factory=unused.pop
            )
        finally:
            for created in unused.values():
                created.close()

    async def connect_to_agent(
        self, addresses: Sequence[AddrInfoType], prepare: Callable[[socket.socket], None] = lambda _: None
    ) -> socket.socket:
        """Like ``connect``, for a client's request. An agent that trusts loopback must not take it for its own."""

        def bind(created: socket.socket) -> None:
            prepare(created)
            if source:
                created.setsockopt(socket.IPPROTO_IP, _BIND_ADDRESS_NO_PORT, 1)
                created.bind((source, 0))

        host, port = addresses[0][4][:2]
        if source := self.sources.get(port, "") if ip_address(host).is_loopback else "":
            addresses = [tcp_address("127.0.0.1", port)]
        return await self.connect(addresses, bind)

    async def listen(self, port: int) -> socket.socket:
        """Returns a listener at a port of the agent's loopback. Raises ``OSError``."""
        with ExitStack() as on_failure:
            listener = on_failure.enter_context(await self.new_socket(socket.AF_INET))
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(("127.0.0.1", port))
            listener.listen(BACKLOG)
            on_failure.pop_all()
        return listener

    def close(self) -> None:
        """Notes that the keeper is gone.

        An engine takes a dead container's interfaces away, and resets no connection. Keep-alives now fail those.
        """
        with suppress(OSError):
            self._requests.shutdown(socket.SHUT_RDWR)
        for created in self._sockets:
            with suppress(OSError):
                created.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                set_tcp_options(created, TCP_KEEPIDLE=1, TCP_KEEPINTVL=1, TCP_USER_TIMEOUT=2000)

    def __del__(self) -> None:
        """Closes the descriptor only now, because a caller may still be waiting for it after ``close``."""
        self._requests.close()


def tcp_address(host: str, port: int) -> AddrInfoType:
    """Returns an IP address and a port in the form of ``getaddrinfo``."""
    return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]


async def forward_forever(
    listener: socket.socket, connect: Callable[[socket.socket], Awaitable[socket.socket]]
) -> None:
    """Joins each of a listener's clients to the connection that ``connect`` makes for it, until cancelled."""

    async def join(client: socket.socket) -> None:
        with client, suppress(OSError), await connect(client) as server:
            await asyncio.gather(_copy(client, server), _copy(server, client))

    with listener:
        listener.setblocking(False)
        async with asyncio.TaskGroup() as clients:
            while True:
                try:
                    clients.create_task(join((await asyncio.get_running_loop().sock_accept(listener))[0]))
                except OSError:  # usually no free descriptor
                    await asyncio.sleep(NEXT_ADDRESS_S)


async def _copy(source: socket.socket, target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        set_tcp_options(target, TCP_NODELAY=1)
    with suppress(OSError):
        while data := await loop.sock_recv(source, _COPY_BYTES):
            await loop.sock_sendall(target, data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def _refusal() -> OSError:
    return ConnectionRefusedError(errno.ECONNREFUSED, "the agent's keeper is gone")
