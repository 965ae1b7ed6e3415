"""Patches httpcore, so that httpx and httpx2 use the proxy and send the run's token. Mocks are unaffected."""

from __future__ import annotations

from .. import proxy
from ..interfaces import require
from ..lazy import Any, Function
from ..network import connections, trust
from ..network.connections import DIRECT, FAILED, HEAD_END, Server, result_of, text
from ..patching import Harmless, finish, wrap

_harmless = Harmless("calls of httpx may not be protected")


def patch(module: Any) -> None:
    """Covers ``httpcore`` or ``httpcore2``."""
    require(module, "ConnectError", "ConnectTimeout", "NetworkError", "Request", "TimeoutException")
    for prefix in ("", "Async"):
        require(getattr(module, f"{prefix}ConnectionPool"), "_network_backend", "create_connection")
        require(getattr(module, f"{prefix}HTTPConnection"), "_connect_failed", _connect=1)
        require(getattr(module, f"{prefix}HTTP11Connection"), "_network_stream", "_origin")

    def create_connection(original: Function, pool: Any, origin: Any) -> Any:
        connection = original(pool, origin)
        with _harmless:
            if origin.scheme in (b"http", b"https") and proxy.records(origin.host.decode(), origin.port):
                _Opener(module, pool, origin, connection)
        return connection

    def tagged(connection: Any, request: Any) -> Any:
        with _harmless:
            if _is_to_proxy(connection, request):
                headers = [(text(name), text(value)) for name, value in request.headers]
                added = connections.added_headers(text(request.url.target), request.stream, headers)
                return module.Request(
                    request.method, request.url, headers=[*request.headers, *added.items()],
                    content=request.stream, extensions=request.extensions,
                )  # fmt: skip
        return request

    @wrap(module.HTTP11Connection, "_send_request_headers")
    def send(original: Function, connection: Any, request: Any) -> Any:
        return original(connection, tagged(connection, request))

    @wrap(module.AsyncHTTP11Connection, "_send_request_headers")
    async def send_async(original: Function, connection: Any, request: Any) -> Any:
        return await original(connection, tagged(connection, request))

    wrap(module.HTTP11Connection, "_receive_response_headers", finish)(_receive)
    wrap(module.AsyncHTTP11Connection, "_receive_response_headers")(_receive)
    for name in ("ConnectionPool", "HTTPProxy", "SOCKSProxy"):
        for kind in (getattr(module, name), getattr(module, f"Async{name}")):
            if "create_connection" in vars(kind):
                wrap(kind, "create_connection")(create_connection)


def _is_to_proxy(connection: Any, request: Any) -> bool:
    origin, stream = connection._origin, connection._network_stream
    is_route = proxy.is_at(origin.host.decode(), origin.port) and request.method != b"CONNECT"
    return is_route or getattr(stream, "_dhp_recorded", False)


async def _receive(original: Function, connection: Any, request: Any) -> Any:
    head = await result_of(original(connection, request))
    with _harmless:
        if _is_to_proxy(connection, request):
            connections.begin_round()
    return head


class _Opener:
    """Replaces the ``_connect`` of one connection. With a proxy, that is the connection to the proxy."""

    def __init__(self, module: Any, pool: Any, origin: Any, connection: Any) -> None:
        self._module, self._pool, self._origin = module, pool, origin
        self._is_async = hasattr(connection, "aclose")
        self._via = getattr(connection, "_proxy_origin", None)
        self._via_headers = getattr(connection, "_proxy_headers", ())
        self._wait_s: float | None = None
        self._is_tunnel = self._via is not None and origin.scheme == b"https"
        self._inner = connection._connection if self._via is not None else connection
        if not hasattr(self._inner, "_connect"):  # SOCKS
            server = Server(origin.host.decode(), origin.port)
            server.obstacle = connections.OWN_PROXY
            self._refuse(connection, server)
        else:
            self._inner._connect = self._open if self._is_async else lambda each: finish(self._open(each))

    def _refuse(self, connection: Any, server: Server) -> None:
        try:
            connections.report_unrecorded(server)
        except OSError as error:
            refusal = self._module.ConnectError(error)

            def handle(_request: Any) -> None:
                connection._connect_failed = True
                raise refusal

            connection.handle_request = connection.handle_async_request = handle

    def _server(self, request: Any) -> Server | None:
        pool, origin, via, backend = self._pool, self._origin, self._via, self._pool._network_backend
        if pool._uds or not connections.is_for_proxy(
            origin.host.decode(), origin.port, via and (via.host.decode(), via.port)
        ):
            return None
        server = Server(origin.host.decode(), origin.port, request.extensions.get("timeout", {}).get("connect"))
        if origin.scheme == b"https":
            tls = trust.of_context(pool._ssl_context or self._module.default_ssl_context())
            server.verify_as(None if request.extensions.get("sni_hostname") else tls)
        if via is not None:
            server.reach_through(via.scheme.decode(), via.host.decode(), via.port, self._via_headers)
            if (
                via.scheme == b"https" and server.tls and not server.tls["verify"]
            ):  # httpx verifies its proxy anyway
                server.obstacle = connections.OWN_TLS
        is_own = "Mock" in type(backend).__name__ or not type(backend).__module__.startswith("httpcore")
        if pool._local_address or not pool._http1 or is_own:
            server.obstacle = connections.OWN_CONNECTION
        server.note_request(request.url.target, (name for name, _ in request.headers), request.stream)
        return server

    async def _open(self, request: Any) -> Any:
        stream = await self._connect(request)
        # Not earlier: after a failure, an HTTP/2 request that has waited for this connection tries again.
        del self._inner._connect
        return stream

    def _connect_alone(self, request: Any) -> Any:
        return type(self._inner)._connect(self._inner, request)

    async def _connect(self, request: Any) -> Any:
        server = None
        with _harmless:
            is_route = self._via and not self._is_tunnel and proxy.is_at(self._via.host.decode(), self._via.port)
            if not is_route:
                server = self._server(request)
        if server is None:
            return await result_of(self._connect_alone(request))
        self._wait_s = server.wait_s()
        try:
            if self._is_tunnel:
                return await self._open_tunnel(server, request)
            stream, _ = await connections.connect(
                server, self._exchange, self._close, lambda: self._connect_alone(request)
            )
        except connections.TimedOut:
            raise self._module.ConnectTimeout("" if self._is_async else "timed out") from None
        except OSError as error:
            raise self._module.ConnectError(error) from error
        return stream

    async def _open_tunnel(self, server: Server, request: Any) -> Any:
        """The client is about to send ``CONNECT`` on the stream that this returns, and then to start TLS."""
        answer = await connections.request_tunnel(server, self._exchange, self._close)
        if answer is not DIRECT and answer is not FAILED:
            return _Accepted(answer, is_async=self._is_async)
        if answer is DIRECT:
            return await result_of(self._connect_alone(request))

        async def confirming(step: Function, /, *args: Any, **kwargs: Any) -> Any:
            try:
                return await result_of(step(*args, **kwargs))
            except Exception:
                await connections.confirm_failure(server, self._exchange, self._close)
                raise

        stream, closer = await confirming(self._connect_alone, request), "aclose" if self._is_async else "close"

        async def close() -> None:  # the client's proxy has refused the tunnel
            delattr(stream, closer)
            await result_of(self._close(stream))
            await connections.confirm_failure(server, self._exchange, self._close)

        async def start_tls(*args: Any, **kwargs: Any) -> Any:
            del stream.start_tls
            vars(stream).pop(closer, None)
            own = await confirming(stream.start_tls, *args, **kwargs)
            try:
                again = await connections.request_tunnel(server, self._exchange, self._close)
            except (OSError, connections.TimedOut) as error:  # a timeout is journalled, so the client must see it
                await result_of(self._close(own))
                kind = self._module.ConnectError if isinstance(error, OSError) else self._module.ConnectTimeout
                raise kind(error) from error
            if again is DIRECT or again is FAILED:
                connections.note_unreachable(server)
                return own
            await result_of(self._close(own))
            return again

        setattr(stream, closer, close if self._is_async else lambda: finish(close()))
        stream.start_tls = start_tls if self._is_async else lambda *a, **k: finish(start_tls(*a, **k))
        return stream

    async def _exchange(self, request: bytes) -> tuple[Any, bytes]:
        module, head = self._module, b""
        stream = await result_of(self._pool._network_backend.connect_tcp(proxy.HOST, proxy.PORT, self._wait_s))
        try:
            await result_of(stream.write(request, self._wait_s))
            while HEAD_END not in head and (more := await result_of(stream.read(4096, self._wait_s))):
                head += more
        except BaseException as error:
            await result_of(self._close(stream))
            if isinstance(error, (module.NetworkError, module.TimeoutException)):
                raise module.ConnectError(error) from error
            raise
        stream._dhp_recorded = True
        return stream, head

    def _close(self, stream: Any) -> Any:
        return stream.aclose() if self._is_async else stream.close()


class _Accepted:
    """Stands for the client's own proxy, through which the sidecar has connected already."""

    def __init__(self, stream: Any, *, is_async: bool) -> None:
        self._stream, self._is_async = stream, is_async

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name) if name in ("close", "aclose", "get_extra_info") else None

    def _answer(self, value: object) -> Any:
        return result_of(value) if self._is_async else value

    def write(self, *_: Any, **__: Any) -> Any:
        return self._answer(None)

    def read(self, *_: Any, **__: Any) -> Any:
        return self._answer(b"HTTP/1.1 200 OK" + HEAD_END)

    def start_tls(self, *_: Any, **__: Any) -> Any:
        return self._answer(self._stream)
