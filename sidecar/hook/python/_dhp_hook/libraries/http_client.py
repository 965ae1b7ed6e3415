"""Covers ``http.client``, and on top of it urllib, urllib3, requests, botocore and httplib2."""

from __future__ import annotations

import socket
import sys
from functools import partial

from .. import proxy, variables
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..network import connections, trust
from ..network.connections import HEAD_END, Server
from ..patching import Harmless, finish, wrap

if TYPE_CHECKING:
    from .. import interfaces
else:
    interfaces = Lazy("interfaces")

_CONNECTING = ("connect", "_new_conn")
_KNOWN = ("http.client", "urllib3.connection", "pip._vendor.urllib3.connection", "httplib2")
"""The modules whose ways to connect the proxy can stand in for."""
_HTTP_PROXY = 3  # as PySocks numbers it
_harmless = Harmless("calls of http.client may not be protected")


def patch(module: Any) -> None:
    """Covers ``http.client``."""
    wrap(module.HTTPConnection, "connect")(_connect)
    if hasattr(module, "HTTPSConnection"):
        wrap(module.HTTPSConnection, "connect")(_connect)

    @wrap(module.HTTPConnection, "endheaders")
    def endheaders(original: Function, connection: Any, message_body: Any = None, **kwargs: Any) -> Any:
        own = vars(connection)
        own["_dhp_head"] = [own.get("_dhp_body") if message_body is None else message_body]
        try:
            return original(connection, message_body, **kwargs)
        finally:
            own.pop("_dhp_head", None)

    @wrap(module.HTTPConnection, "send")
    def send(original: Function, connection: Any, data: Any) -> Any:
        if (pending := vars(connection).pop("_dhp_head", None)) and type(data) is bytes:
            data = _with_run(connection, data, pending[0])
        return original(connection, data)

    @wrap(module.HTTPConnection, "getresponse")
    def getresponse(original: Function, connection: Any) -> Any:
        response = original(connection)
        if vars(connection).pop("_dhp_is_to_proxy", False):
            connections.begin_round()
        return response


def patch_urllib3(module: Any) -> None:
    """Covers urllib3, which has its own ``connect`` and sends the body after the head."""
    if all(each.__module__ != "http.client" for each in module.HTTPConnection.__mro__):
        variables.show_sidecars_values()  # urllib3-future, below niquests, speaks HTTP itself
        return
    interfaces.require(module, "ConnectTimeoutError", "NewConnectionError")
    wrap(module.HTTPConnection, "connect")(_connect)
    wrap(module.HTTPSConnection, "connect")(_connect)

    @wrap(module.HTTPConnection, "request")
    def request(original: Function, connection: Any, *args: Any, **kwargs: Any) -> Any:
        connection._dhp_body = args[2] if len(args) > 2 else kwargs.get("body")
        try:
            return original(connection, *args, **kwargs)
        finally:
            connection._dhp_body = None


def patch_httplib2(module: Any) -> None:
    """Covers httplib2, on which Google's API client is built."""
    wrap(module.HTTPConnectionWithTimeout, "connect")(_connect)
    wrap(module.HTTPSConnectionWithTimeout, "connect")(_connect)


def _with_run(connection: Any, data: bytes, body: Any) -> bytes:
    """Connects if need be. Returns a request's first bytes, with the run's headers if they go to the proxy."""
    head, _, rest = data.partition(HEAD_END)
    lines = head.decode("latin-1").split("\r\n")
    if connection.sock is None and connection.auto_open:
        connection._dhp_lines = lines
        try:
            connection.connect()
        finally:
            del connection._dhp_lines
    with _harmless:
        is_route = proxy.is_at(connection.host, connection.port) and not connection._tunnel_host
        if is_route or (connection.sock is not None and connection.sock is vars(connection).get("_dhp_socket")):
            headers = [(name, value.strip()) for name, _, value in (each.partition(":") for each in lines[1:])]
            added = connections.added_headers(lines[0].split(" ")[1], body, headers)
            connection._dhp_is_to_proxy = True
            return (
                head + "".join(f"\r\n{name}: {value}" for name, value in added.items()).encode() + HEAD_END + rest
            )
    return data


def _connect(original: Function, connection: Any) -> None:
    server = None
    if not vars(connection).get("_dhp_is_connecting"):  # HTTPS calls the method of its base class
        with _harmless:
            server = _server(connection)
    if server is None:
        _connect_alone(original, connection)
        return

    failures: list[BaseException] = []

    def connect_alone() -> Any:
        try:
            _connect_alone(original, connection)
        except OSError as error:
            failures.append(error)
            raise
        link, connection.sock = connection.sock, None
        return link

    urllib3 = _urllib3_of(connection)
    try:
        link, is_recorded = finish(
            connections.connect(
                server, partial(_exchange, server), lambda each: each and each.close(), connect_alone
            )
        )
    except connections.TimedOut:
        text = f"Connection to {connection.host} timed out. (connect timeout={connection.timeout})"
        raise urllib3.ConnectTimeoutError(connection, text) if urllib3 else socket.timeout("timed out") from None
    except OSError as error:
        if urllib3 is None or error in failures:
            raise
        raise urllib3.NewConnectionError(connection, f"Failed to establish a new connection: {error}") from error
    finally:
        failures.clear()
    connection.sock = link
    if is_recorded:
        connection._dhp_socket = link
        if urllib3:
            connection.is_verified = bool(server.tls and server.tls["verify"])
            connection._has_connected_to_proxy = bool(getattr(connection, "proxy", None))


async def _exchange(server: Server, request: bytes) -> tuple[socket.socket, bytes]:
    link, head = socket.create_connection((proxy.HOST, proxy.PORT), server.wait_s()), b""
    try:
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.sendall(request)
        while HEAD_END not in head and (more := link.recv(4096)):
            head += more
        link.settimeout(server.timeout)
    except BaseException:
        link.close()
        raise
    return link, head


def _connect_alone(original: Function, connection: Any) -> None:
    own = vars(connection)
    before, own["_dhp_is_connecting"] = own.get("_dhp_is_connecting"), True
    try:
        original(connection)
    finally:
        own["_dhp_is_connecting"] = before


def _urllib3_of(connection: Any) -> Any:
    """Returns the module of urllib3's connections if this is one of them, or None."""
    names = (each.__module__ for each in type(connection).__mro__)
    return next((sys.modules.get(each) for each in names if each.endswith("urllib3.connection")), None)


def _server(connection: Any) -> Server | None:
    """Returns the server that a connection leads to, or None if the proxy has nothing to do with it."""
    is_tls, lines = connection.default_port == 443, vars(connection).get("_dhp_lines")
    peer = host, port = connection.host, connection.port or connection.default_port
    target = lines[0].partition(" ")[2].rpartition(" ")[0] if lines else "/"
    if connection._tunnel_host:
        host, port = connection._tunnel_host, connection._tunnel_port or connection.default_port
    elif target.startswith("http://") and not is_tls and not proxy.is_at(*peer):
        host, named_port = proxy.split_authority(target[7:].partition("/")[0].rpartition("@")[2])
        port = named_port or 80
    if not connections.is_for_proxy(host, port, peer):
        return None
    timeout = connection.timeout
    server = Server(
        host, port, timeout if isinstance(timeout, (int, float, type(None))) else socket.getdefaulttimeout()
    )
    urllib3, info = _urllib3_of(connection), getattr(connection, "proxy_info", None)
    if connection._tunnel_host or peer != (host, port):
        scheme = getattr(getattr(connection, "proxy", None), "scheme", "http")
        server.reach_through(scheme, *peer, connection._tunnel_headers.items())
    elif info and info.isgood() and info.applies_to(host):  # httplib2
        scheme = "http" if info.proxy_type == _HTTP_PROXY else "socks"
        server.reach_through(scheme, info.proxy_host, info.proxy_port, (info.proxy_headers or {}).items())
        if info.proxy_user:
            server.via_headers.append(("Proxy-Authorization", proxy.basic(f"{info.proxy_user}:{info.proxy_pass}")))
    if is_tls:
        server.verify_as(
            trust.of_urllib3(connection, urllib3, host) if urllib3 else trust.of_context(connection._context)
        )
    # A program that connects before it has a request does so to inspect the certificate.
    connects_first = is_tls and not (lines or urllib3 or hasattr(connection, "proxy_info"))
    is_http = not lines or (target.startswith(("/", "http://", "https://")) and not lines[0].startswith("CONNECT"))
    if connects_first or not is_http or _has_custom_connect(connection, urllib3):
        server.obstacle = connections.OWN_CONNECTION
    server.note_request(target, (each.partition(":")[0] for each in lines or ()))
    return server


def _has_custom_connect(connection: Any, urllib3: Any) -> bool:
    """Whether the program has changed how a connection is made."""
    methods = [vars(kind)[name] for kind in type(connection).__mro__ for name in _CONNECTING if name in vars(kind)]
    if urllib3 and not urllib3.connection.create_connection.__module__.endswith("urllib3.util.connection"):
        return True
    return bool(
        any(getattr(each, "__module__", "") not in _KNOWN for each in methods)
        or connection.source_address
        or connection._create_connection is not socket.create_connection
    )
