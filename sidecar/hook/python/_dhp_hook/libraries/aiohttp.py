"""Covers aiohttp's client where its connections open and write. Its request objects stay as they are."""

from __future__ import annotations

import socket
from contextlib import closing, nullcontext

from .. import proxy, runs
from ..interfaces import require
from ..lazy import Any, Function
from ..network import connections, trust
from ..network.connections import HEAD_END, Server
from ..network.servers import before_output, run_of_async
from ..patching import Harmless, wrap
from ..work.foreign import request_of

_CONNECTING = ("_create_direct_connection", "_create_proxy_connection", "_wrap_create_connection", "_resolve_host")
_harmless = Harmless("calls of aiohttp may not be protected")


def patch_connector(module: Any) -> None:
    """Covers ``aiohttp.connector``."""
    import asyncio

    require(module, "ClientConnectorError", "ResponseHandler")
    require(module.TCPConnector, "_factory", "_loop")

    @wrap(module.TCPConnector, "_create_connection")
    async def create(original: Function, connector: Any, req: Any, traces: Any, timeout: Any) -> Any:
        server, loop = None, connector._loop
        with _harmless:
            server = _server(connector, req, timeout)
        if server is None:
            return await original(connector, req, traces, timeout)

        async def exchange(request: bytes) -> tuple[socket.socket, bytes]:
            link, head = socket.socket(), b""
            try:
                link.setblocking(False)
                await loop.sock_connect(link, (proxy.HOST, proxy.PORT))
                await loop.sock_sendall(link, request)
                while HEAD_END not in head and (more := await loop.sock_recv(link, 4096)):
                    head += more
            except BaseException:
                link.close()
                raise
            return link, head

        try:
            link, is_recorded = await connections.connect(
                server, exchange, lambda each: each.close(), lambda: original(connector, req, traces, timeout)
            )
        except connections.TimedOut:
            raise asyncio.TimeoutError from None
        except OSError as error:
            if isinstance(error, asyncio.TimeoutError) or type(error).__module__.startswith("aiohttp"):
                raise
            raise module.ClientConnectorError(req.connection_key, error) from error
        if is_recorded:
            _, link = await loop.create_connection(connector._factory, sock=link)
            link._dhp_recorded = True
        return link

    @wrap(module.BaseConnector, "connect")
    async def connect(original: Function, connector: Any, req: Any, *args: Any, **kwargs: Any) -> Any:
        connection = await original(connector, req, *args, **kwargs)
        with _harmless:
            if getattr(connection.protocol, "_dhp_recorded", False) is True or _is_route(req):
                headers = [(str(name), str(value)) for name, value in req.headers.items()]
                connection.protocol._dhp_added = connections.added_headers(req.url.raw_path_qs, req.body, headers)
                connection.protocol._dhp_is_to_proxy = True
        return connection

    wrap(module.ResponseHandler, "read")(_read_head)


async def _read_head(original: Function, protocol: Any) -> Any:
    message = await original(protocol)
    if getattr(protocol, "_dhp_is_to_proxy", False):
        connections.begin_round()
    return message


def patch_writer(module: Any) -> None:
    """Covers ``aiohttp.http_writer``."""
    require(module.StreamWriter, "_protocol")

    @wrap(module.StreamWriter, "write_headers")
    async def write_headers(original: Function, writer: Any, status_line: str, headers: Any) -> Any:
        if added := getattr(writer._protocol, "__dict__", {}).pop("_dhp_added", None):
            headers = headers.copy()
            headers.update(added)
        return await original(writer, status_line, headers)


def _is_route(request: Any) -> bool:
    """Whether a request is sent to the proxy's own address."""
    url = request.proxy if request.proxy is not None and not request.is_ssl() else request.url
    return proxy.is_at(url.raw_host, url.port)


def _server(connector: Any, request: Any, timeout: Any) -> Server | None:
    """Returns the server that a request needs a connection to, or None if the proxy has nothing to do with it."""
    host, port, via = request.url.raw_host, request.url.port, request.proxy
    if _is_route(request):
        return None
    if not connections.is_for_proxy(host, port, via and (via.raw_host, via.port)):
        return None
    server = Server(host, port, timeout.sock_connect or None)
    if request.is_ssl():
        is_pinned = connector._get_fingerprint(request) or getattr(request, "server_hostname", None)
        server.verify_as(None if is_pinned else trust.of_context(connector._get_ssl_context(request)))
    if via is not None:
        headers = [*(request.proxy_headers or {}).items()]
        if auth := getattr(request, "proxy_auth", None):
            headers.append(("Proxy-Authorization", auth.encode()))
        elif via.user:
            headers.append(("Proxy-Authorization", proxy.basic(f"{via.user}:{via.password or ''}")))
        server.reach_through(via.scheme, via.raw_host, via.port, headers)
    parts = [getattr(connector, name) for name in _CONNECTING] + [type(connector._resolver)]
    is_stock = all(str(getattr(each, "__module__", "")).startswith("aiohttp.") for each in parts)
    has_name_servers = getattr(connector._resolver, "_manager", True) is None
    if getattr(connector, "_local_addr_infos", None) or has_name_servers or not is_stock:
        server.obstacle = connections.OWN_CONNECTION
    server.note_request(request.url.raw_path, request.headers, request.body)
    return server


def patch_server(module: Any) -> None:
    """Covers aiohttp's server."""

    @wrap(module.Application, "_handle")
    async def handle(original: Function, app: Any, request: Any) -> Any:
        peer = request.transport and request.transport.get_extra_info("peername")
        foreign = request_of(request.headers.get, request.path_qs, peer)
        with (
            runs.using(await run_of_async(request.headers), (), foreign),
            closing(foreign) if foreign else nullcontext(),
        ):
            return await original(app, request)


def patch_response(module: Any) -> None:
    """Covers the responses of aiohttp's server."""
    require(module.Response, "body")

    @wrap(module.StreamResponse, "write")
    async def write(original: Function, response: Any, data: Any) -> Any:
        before_output(runs.current(), data)
        return await original(response, data)

    @wrap(module.Response, "write_eof")
    async def write_eof(original: Function, response: Any, *args: Any, **kwargs: Any) -> Any:
        before_output(runs.current(), response.body)
        return await original(response, *args, **kwargs)
