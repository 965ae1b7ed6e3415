"""Covers lm15, the HTTP client with which DSPy calls its models, where its connections open and write."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace
from functools import partial

from .. import proxy as sidecar
from ..interfaces import require
from ..lazy import Any, Function
from ..network import connections, trust
from ..network.connections import HEAD_END, Server, result_of
from ..patching import Harmless, finish, wrap


def _server(transport: Any, url: Any, via: Any, timeout: float) -> Server | None:
    """Returns the server to which the proxy is to connect, if any."""
    with Harmless("calls of DSPy may not be protected"):
        if connections.is_for_proxy(url.host, url.port, via and (via.host, via.port)):
            server = Server(url.host, url.port, timeout)
            if url.is_tls:
                server.verify_as(trust.of_context(transport._tls_half()._ctx))
            if via is not None:
                headers = [("Proxy-Authorization", via.basic_auth)] if via.basic_auth else []
                server.reach_through("http", via.host, via.port, headers)
            server.note_request(url.target, ())
            return server
    return None


async def _exchange(make: Function, wait_s: float | None, request: bytes) -> tuple[Any, bytes]:
    connection, head = socket.create_connection((sidecar.HOST, sidecar.PORT), wait_s), b""
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(request)
        while HEAD_END not in head and (more := connection.recv(4096)):
            head += more
    except BaseException:
        connection.close()
        raise
    return make(connection), head


async def _exchange_async(make: Function, wait_s: float | None, request: bytes) -> tuple[Any, bytes]:
    reader, writer = await asyncio.open_connection(sidecar.HOST, sidecar.PORT)
    try:
        writer.write(request)
        return make(reader, writer), await asyncio.wait_for(reader.readuntil(HEAD_END), wait_s)
    except BaseException:
        writer.close()
        raise


def patch(module: Any) -> None:
    """Covers the module of the blocking or the asynchronous transport."""
    is_async = hasattr(module, "StdlibAsyncTransport")
    kind = module.StdlibAsyncTransport if is_async else module.StdlibTransport
    tunnel = type("Tunnel", (module._AsyncConnection if is_async else module._SyncConnection,), {})
    run_blocking = None if is_async else finish
    require(module, "ConnectError", "ConnectTimeout")
    require(kind, _tls_half=0)

    @wrap(module, "route_origin")
    def pool_key(original: Function, parsed: Any, proxy: Any) -> Any:
        """A tunnel leads to one server, where a connection to the client's own proxy may serve several."""
        return original(parsed, proxy) if proxy is None else (*original(parsed, proxy), *parsed.origin())

    @wrap(kind, "_open", run_blocking)
    async def connect(
        original: Function, transport: Any, parsed: Any, *, proxy: Any, origin: Any, connect_timeout: float
    ) -> Any:
        alone = partial(original, transport, parsed, proxy=proxy, origin=origin, connect_timeout=connect_timeout)
        if (server := _server(transport, parsed, proxy, connect_timeout)) is None:
            return await result_of(alone())
        exchange = partial(_exchange_async if is_async else _exchange, partial(tunnel, origin), server.wait_s())
        try:
            return (await connections.connect(server, exchange, lambda each: each.close(), alone))[0]
        except connections.TimedOut:
            raise module.ConnectTimeout(f"timed out connecting to {server.address()}") from None
        except (OSError, EOFError) as error:
            raise module.ConnectError(f"failed to connect to {server.address()}: {error}") from error

    @wrap(kind, "_send_request", run_blocking)
    async def send(original: Function, transport: Any, conn: Any, request: Any, parsed: Any, **kwargs: Any) -> Any:
        if type(conn) is tunnel or sidecar.is_at(parsed.host, parsed.port):
            added = connections.added_headers(parsed.target, request.body, request.headers)
            request = replace(request, headers=[*request.headers, *added.items()])
        return await result_of(original(transport, conn, request, parsed, **kwargs))

    @wrap(kind, "_read_head", run_blocking)
    async def read_head(original: Function, *args: Any, **kwargs: Any) -> Any:
        head = await result_of(original(*args, **kwargs))
        connections.begin_round()
        return head
