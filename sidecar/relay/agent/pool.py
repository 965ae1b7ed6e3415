"""The pool of HTTP connections to the agent.

An agent may cancel a waiting task when the connection of its message closes, as Gemini CLI does. So a connection
that has carried a question *lingers*: no other request uses it, and the agent closes it. That needs a server that
announces its idle limit, as Node's does, since any other may serve only one connection at a time.
"""

from __future__ import annotations

import asyncio
import errno
import select
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, cast

import aiohttp
from aiohappyeyeballs import AddrInfoType
from aiohttp.client_proto import ResponseHandler
from aiohttp.client_reqrep import ConnectionKey
from aiohttp.connector import Connection
from aiohttp.tracing import Trace

from sidecar.base.util.background import fair_timeout
from sidecar.host.agent_side.namespace import Namespace

_LINGER_S = 120.0
"""Above the idle limits of Node (5 s) and Fastify (72 s)."""
_LINGERING_MAX = 512
_HELD_S = 1.0
"""A connection that was held for longer after its answer is too near the agent's idle limit to be used again."""
_OWN_SHORTAGES = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
_SHORTAGE_PAUSE_S = 0.1
_NO_TIMEOUT = aiohttp.ClientTimeout()


class Connector(aiohttp.TCPConnector):
    """Opens connections, and does not blame the agent for this process's own delays and shortages.

    Args:
        limit_s: returns how long the agent has to accept a connection, or None to wait until it does or refuses.
        namespace: returns the agent's network namespace, if that is not this process's.
        prepare: is given each socket before it connects, and may refuse that.
    """

    def __init__(
        self,
        limit_s: Callable[[], float | None],
        namespace: Callable[[], Namespace | None] = lambda: None,
        prepare: Callable[[socket.socket], None] = lambda _: None,
        **options: Any,
    ) -> None:
        super().__init__(socket_factory=self._new_socket, **options)
        self._limit_s, self._namespace, self._prepare = limit_s, namespace, prepare

    def _new_socket(self, address: AddrInfoType) -> socket.socket:
        with ExitStack() as on_failure:
            self._prepare(created := on_failure.enter_context(socket.socket(*address[:3])))
            on_failure.pop_all()
        return created

    async def _wrap_create_connection(
        self, *args: Any, addr_infos: list[AddrInfoType], req: aiohttp.ClientRequest, **options: Any
    ) -> tuple[asyncio.Transport, ResponseHandler]:
        """Connects from the agent's namespace, because a socket factory cannot wait for the keeper."""
        if (namespace := self._namespace()) is None:
            return await super()._wrap_create_connection(*args, addr_infos=addr_infos, req=req, **options)
        tls = {name: options[name] for name in ("ssl", "server_hostname")}
        try:
            connection = await namespace.connect_to_agent(addr_infos, self._prepare)
            return await self._loop.create_connection(*args, sock=connection, **tls)
        except ssl.CertificateError as error:
            raise aiohttp.ClientConnectorCertificateError(req.connection_key, error) from error
        except OSError as error:
            kind = (
                aiohttp.ClientConnectorSSLError
                if isinstance(error, ssl.SSLError)
                else aiohttp.ClientConnectorError
            )
            raise kind(req.connection_key, error) from error

    async def connect(
        self,
        req: aiohttp.ClientRequest,
        traces: list[Trace],
        timeout: aiohttp.ClientTimeout,  # noqa: ASYNC109
    ) -> Connection:
        """Returns a connection. A request's ``sock_connect`` replaces the limit, if there is one."""
        limit_s = self._limit_s()
        async with fair_timeout(limit_s and (timeout.sock_connect or limit_s)):
            while True:
                try:
                    return await super().connect(req, traces, _NO_TIMEOUT)
                except aiohttp.ClientConnectorError as error:
                    if error.errno not in _OWN_SHORTAGES and (limit_s or error.errno != errno.ETIMEDOUT):
                        raise
                await asyncio.sleep(_SHORTAGE_PAUSE_S)


class Pool(Connector):
    """A connection pool that reports its size.

    Attributes:
        agent_closes_idle: a response has announced that with ``Keep-Alive``.
    """

    def __init__(self, limit_s: Callable[[], float | None], **options: Any) -> None:
        super().__init__(limit_s, **options)
        self.agent_closes_idle = False
        self._lingering: dict[ResponseHandler, asyncio.TimerHandle] = {}

    @property
    def in_use(self) -> int:
        """The number of connections that are serving a request or being opened for one."""
        return len(self._acquired)

    @property
    def idle(self) -> int:
        """The number of connections that are waiting for a request."""
        return sum(map(len, self._conns.values()))

    def linger(self, protocol: ResponseHandler) -> None:
        """Keeps a connection open and unused once it is released."""
        if len(self._lingering) >= _LINGERING_MAX:
            self._end_lingering(next(iter(self._lingering)))
        self._lingering[protocol] = self._loop.call_later(_LINGER_S, self._end_lingering, protocol)

    def _end_lingering(self, protocol: ResponseHandler) -> None:
        self._lingering.pop(protocol).cancel()
        protocol.close()

    async def _get(self, key: ConnectionKey, traces: list[Trace]) -> Connection | None:
        """Skips what the agent has closed while this process was held up. A message sent there is in doubt."""
        while (connection := await super()._get(key, traces)) is not None and _has_unread_input(connection):
            connection.close()
        return connection

    def _release(self, key: ConnectionKey, protocol: ResponseHandler, *, should_close: bool = False) -> None:
        if protocol in self._lingering:
            self._release_acquired(key, protocol)
        else:
            super()._release(key, protocol, should_close=should_close)

    async def close(self, *, abort_ssl: bool = False) -> None:
        """Closes all connections, also those that linger."""
        for protocol in [*self._lingering]:
            self._end_lingering(protocol)
        await super().close(abort_ssl=abort_ssl)


def _has_unread_input(connection: Connection) -> bool:
    if connection.transport is None or (sock := connection.transport.get_extra_info("socket")) is None:
        return True
    poll = select.poll()
    poll.register(sock.fileno(), select.POLLIN)
    return bool(poll.poll(0))


class PooledResponse(aiohttp.ClientResponse):
    """A response that holds its connection until ``close``, if that may have to linger.

    Attributes:
        ends_in_question: set by its reader.
    """

    ends_in_question = False
    _pool: Pool | None = None
    _ended_at = float("-inf")

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        """Reads the head."""
        await super().start(connection)
        pool = cast("Pool", connection._connector)  # noqa: SLF001
        pool.agent_closes_idle |= "Keep-Alive" in self.headers
        if pool.agent_closes_idle:
            self._pool = pool
        else:
            self.content.on_eof(super()._response_eof)
        return self

    def _response_eof(self) -> None:
        """Replaces aiohttp's release of the connection, which comes before the last event has been read."""
        self._ended_at = time.monotonic()

    def close(self) -> None:
        """Lets the connection linger, returns it to the pool, or closes it."""
        if self._pool is not None and self.connection is not None and self.connection.protocol is not None:
            if self.ends_in_question:
                self._pool.linger(self.connection.protocol)
            elif time.monotonic() < self._ended_at + _HELD_S:
                self.release()
        super().close()
