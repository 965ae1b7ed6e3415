"""Streamable HTTP: the guards on the port, and the rules that tell a thinking client from a dead one.

A connection is an MCP session. Its client keeps an event stream open, so the stream's end signals a dead client.
Protocol 2026-07-28 has no sessions, so discovery offers only the versions that do, and clients fall back to them.
A client pinned to 2026-07-28, or without a stream, keeps its claims until it has been silent for the idle timeout.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import signal
import socket
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Final

from mcp import types
from mcp.server.streamable_http import MCP_SESSION_ID_HEADER
from mcp.server.streamable_http_manager import DEFAULT_SESSION_IDLE_TIMEOUT, StreamableHTTPSessionManager
from mcp.server.transport_security import TransportSecuritySettings
from mcp.types.version import HANDSHAKE_PROTOCOL_VERSIONS
from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from sidecar.base.net.hosts import only_known_hosts
from sidecar.base.net.server import server as http_server
from sidecar.base.net.tls import TlsFiles
from sidecar.base.util.host import set_tcp_options
from sidecar.worker.api.service import Service
from sidecar.worker.mcp.client_config import PATH, url_of
from sidecar.worker.mcp.connection import Connection
from sidecar.worker.mcp.server import Context, build
from sidecar.worker.validation import BYTES_MAX

log = logging.getLogger(__name__)

RECONNECT_S: Final = 2.0
"""How long a session keeps its claims after its stream ends. The SDKs reopen a broken stream after one second."""
UNREACHABLE_S: Final = 10
BODY_MAX: Final = 3 * BYTES_MAX
"""Room for the largest value, escaped as a JSON string."""
_ORIGINS: Final = TransportSecuritySettings(
    validate_host=False,  # ``only_known_hosts`` checks it, by the same rules as the sidecar's ports
    allowed_origins=[
        f"{scheme}://{host}{port}"
        for scheme in ("http", "https")
        for host in ("localhost", "127.0.0.1", "[::1]")
        for port in ("", ":*")
    ],
)


@dataclass
class _Session:
    connection: Connection
    open_requests: int = 0
    streams: bool = False
    timers: list[asyncio.TimerHandle] = field(default_factory=list)


class Sessions:
    """The connections of the clients of one HTTP server, tracked by watching their requests.

    Args:
        idle_s: how long a client without an event stream may be silent.

    Attributes:
        lifetime_s: a session is forgotten after this long without a request.
    """

    def __init__(self, service: Service, idle_s: float) -> None:
        self._service, self._idle_s = service, idle_s
        self.lifetime_s = idle_s + DEFAULT_SESSION_IDLE_TIMEOUT
        self._sessions: dict[str, _Session] = {}
        self._sessionless = Connection(service, shared_idle_s=idle_s)

    def connection_of(self, context: Context) -> Connection:
        """Returns the connection that a request belongs to."""
        assert context.request is not None
        connection: Connection = context.request.scope["dhp.connection"]
        return connection

    async def watch(self, app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        """Passes a request to the SDK's application, and follows its effect on the session."""
        name = Headers(scope=scope).get(MCP_SESSION_ID_HEADER, "")
        session = self._sessions.get(name)
        scope["dhp.connection"] = self._sessionless if session is None else session.connection

        async def observed(message: Message) -> None:
            if message["type"] == "http.response.start" and message["status"] == 200:
                await self._track_session(scope["method"], name, Headers(raw=message["headers"]))
            await send(message)

        self._count(name, +1)
        try:
            await app(scope, receive, observed)
        finally:
            self._count(name, -1)

    async def close(self) -> None:
        """Releases the claims of all clients."""
        for connection in (self._sessionless, *(each.connection for each in self._sessions.values())):
            await asyncio.to_thread(connection.release_all, "dhp-mcp was stopped", close=True)

    async def _track_session(self, method: str, name: str, response: Headers) -> None:
        session = self._sessions.get(name)
        if not name and (opened := response.get(MCP_SESSION_ID_HEADER)):
            self._sessions[opened] = _Session(Connection(self._service))
            self._count(opened, 0)
        elif session is not None and method == "GET":
            session.streams = True
        elif session is not None and method == "DELETE":
            self._count(name, 0)
            del self._sessions[name]
            await asyncio.to_thread(session.connection.release_all, "its MCP client disconnected", close=True)

    def _count(self, name: str, requests: int) -> None:
        """Counts a session's open requests, including its stream. Its timers run while there are none."""
        if (session := self._sessions.get(name)) is None:
            return
        session.open_requests += requests
        while session.timers:
            session.timers.pop().cancel()
        if not session.open_requests:
            later = asyncio.get_running_loop().call_later
            session.timers = [
                later(RECONNECT_S if session.streams else self._idle_s, self._release_abandoned, session),
                later(self.lifetime_s, self._sessions.pop, name, None),
            ]

    def _release_abandoned(self, session: _Session) -> None:
        session.streams = False  # if the client is alive after all, it may claim again without a stream
        threading.Thread(target=session.connection.release_all, args=("its MCP client is gone",)).start()


def _with_checks(app: ASGIApp, tokens: Sequence[str], hosts: Sequence[str]) -> ASGIApp:
    """Wraps an application with the checks of the Host header, the token and the path."""

    async def checked(scope: Scope, receive: Receive, send: Send) -> None:
        scheme, _, presented = Headers(scope=scope).get("authorization", "").partition(" ")
        known = any(hmac.compare_digest(presented.strip().encode(), each.encode()) for each in tokens)
        if tokens and not (known and scheme.lower() == "bearer"):
            answer: ASGIApp = _problem(401, "send the server's token as 'Authorization: Bearer …'")
        elif scope["path"].rstrip("/") != PATH:
            answer = _problem(404, f"the MCP endpoint is {PATH}")
        else:
            answer = app
        await answer(scope, receive, send)

    @cache  # one entry for each address of this machine
    def at(address: str) -> ASGIApp:
        return only_known_hosts(checked, [*hosts, address, socket.gethostname()])

    return lambda scope, receive, send: at(scope["server"][0])(scope, receive, send)


def _problem(status: int, detail: str) -> JSONResponse:
    headers = {"www-authenticate": "Bearer"} if status == 401 else None
    return JSONResponse({"status": status, "detail": detail}, status, headers, "application/problem+json")


def _detect_lost_hosts(listener: socket.socket) -> None:
    """Makes the kernel close the stream of a client whose host has vanished. Accepted sockets inherit this."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    set_tcp_options(listener, TCP_KEEPIDLE=2, TCP_KEEPINTVL=2, TCP_USER_TIMEOUT=UNREACHABLE_S * 1000)


async def serve_http(
    service: Service,
    listener: socket.socket,
    *,
    tokens: Sequence[str],
    hosts: Sequence[str],
    tls: TlsFiles,
    idle_s: float,
) -> None:
    """Serves any number of clients until SIGTERM or SIGINT.

    Args:
        service: the worker service.
        listener: the bound socket.
        tokens: every request must present one of them, unless there are none.
        hosts: the names accepted in the Host header, besides loopback names and this machine's own.
        tls: the certificate and key, if any.
        idle_s: see ``Sessions``.
    """
    sessions = Sessions(service, idle_s)
    server = build(sessions.connection_of)

    async def discover(_context: Context, _params: object) -> types.DiscoverResult:
        versions = [*HANDSHAKE_PROTOCOL_VERSIONS]
        return types.DiscoverResult(supported_versions=versions, capabilities=server.get_capabilities())

    server.add_request_handler("server/discover", types.RequestParams, discover)
    manager = StreamableHTTPSessionManager(
        server,
        json_response=True,  # clients limit an event to 1 MiB, and a checkpoint may be larger
        security_settings=_ORIGINS,
        session_idle_timeout=sessions.lifetime_s,
        max_request_body_size=BODY_MAX,
    )
    web = http_server(
        _with_checks(partial(sessions.watch, manager.handle_request), tokens, hosts), tls if tls.cert else None
    )
    _detect_lost_hosts(listener)
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with asyncio.TaskGroup() as group, manager.run():  # the manager exits first, which ends the streams
        group.create_task(web.serve([listener]))
        host, port = listener.getsockname()[:2]
        log.info("serving %s", url_of(host, port, tls=bool(tls.cert)))
        await stop.wait()
        web.should_exit = True
        await sessions.close()
