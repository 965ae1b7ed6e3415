"""Opens a client's connection through the proxy, which connects to the server with the client's own settings.

If the proxy cannot connect, the client tries itself, and so raises the error that it raises alone. The functions
are coroutines, so that blocking and asynchronous clients share them.
"""

from __future__ import annotations

import os
import posix
import socket
import sys
from contextlib import suppress

from .. import proxy, runs
from ..lazy import TYPE_CHECKING, Any, Lazy
from ..patching import Harmless, Refused, log_once
from . import trust

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from ..drawn import caches, fresh
    from ..uses import reports, sockets
    from ..work import background

    Exchange = Callable[[bytes], Awaitable[tuple[Any, bytes]]]
    """Connects to the proxy, sends a request, and returns the connection with the head of the answer."""
else:
    background = Lazy("work.background")
    caches = Lazy("drawn.caches")
    fresh = Lazy("drawn.fresh")
    reports = Lazy("uses.reports")
    sockets = Lazy("uses.sockets")

OWN_TLS, OWN_PROXY, OWN_CONNECTION = "client certificate, pin or TLS library", "SOCKS proxy", "resolver or sockets"
DIRECT, FAILED = "direct", "failed"
HEAD_END = b"\r\n\r\n"
WAIT_S = proxy.TIMEOUT_S
"""The limit for the proxy's own work. The client's time limit counts only for the connection to the server."""
BODY_BYTES_MAX = 16 << 20

_A2A_MARKS = ("/.well-known/agent", "message:s", "message/send", "message/stream")
_SOCKETS = ("socket", "gevent.", "eventlet.", "blockbuster.")
"""The modules whose sockets connect as Python's do."""


class TimedOut(Exception):
    """The server has not accepted the connection within the client's time limit."""


class Server:
    """A server that a client is about to connect to.

    Attributes:
        tls: how the client verifies it (``trust.of_context``), or None for plain HTTP.
        path: the path of the first request.
        via: the URL of the client's own proxy, or "".
        via_headers: the headers that the client sends to that proxy.
        obstacle: what the client has that keeps the proxy from connecting for it, or "".
    """

    def __init__(self, host: str, port: int, timeout: Any = None) -> None:
        self.host, self.port = host.strip("[]"), port
        self.timeout = float(timeout) if type(timeout) in (int, float) and 0 <= timeout < 1e9 else None
        self.tls: dict[str, Any] | None = None
        self.via, self.obstacle = "", "" if _has_real_sockets() else OWN_CONNECTION
        self._is_a2a, self.path = False, ""
        self.via_headers: list[tuple[str, str]] = []

    def verify_as(self, tls: dict[str, Any] | None) -> None:
        """Makes it an HTTPS server. With None, the client must speak TLS itself."""
        self.tls, self.obstacle = tls, self.obstacle or ("" if tls is not None else OWN_TLS)

    def reach_through(self, scheme: str, host: str, port: int, headers: Iterable[tuple[Any, Any]]) -> None:
        """Sets the client's own proxy."""
        if scheme not in ("http", "https"):
            self.obstacle = OWN_PROXY
        elif not proxy.is_at(host, port):
            self.via = proxy.origin(scheme, host, port)
            self.via_headers = [(text(name), text(value)) for name, value in headers]

    def note_request(self, target: Any, names: Iterable[Any], body: Any = None) -> None:
        """Takes the first request. If it asks for another protocol, the connection is left to the client."""
        headers, self.path = {text(each).lower() for each in names}, text(target)
        if "upgrade" in headers:
            self.obstacle = "protocol after HTTP, such as WebSocket"
        shown = text(target) + text(content_of(body)[:1024])
        self._is_a2a = "a2a-version" in headers or any(each in shown for each in _A2A_MARKS)

    def wait_s(self) -> float | None:
        """Returns how long to wait for the proxy's answer."""
        return None if self.timeout is None else self.timeout + WAIT_S

    def address(self) -> str:
        """Returns ``HOST:PORT`` in ASCII."""
        name = self.host if self.host.isascii() else self.host.encode("idna").decode()
        return f"[{name}]:{self.port}" if ":" in name else f"{name}:{self.port}"

    def request(self) -> bytes:
        """Returns the request that asks the proxy to connect."""
        run = runs.current()
        settings = {"tls": self.tls, "timeout": self.timeout, "run": run.token if run else "", "a2a": self._is_a2a}
        if self.via:
            settings["proxy"] = {"url": self.via, "headers": self.via_headers}
        address = self.address()
        return (
            f"CONNECT {address} HTTP/1.1\r\nHost: {address}\r\nProxy-Authorization: {proxy.AUTHORIZATION}\r\n"
            f"DHP-Connect: {proxy.encoded(settings)}\r\n\r\n"
        ).encode()


def text(value: Any) -> str:
    """Returns the name or the value of a header as text."""
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


def is_for_proxy(host: str, port: int, via: tuple[str, int] | None = None) -> bool:
    """Whether a connection to a server is to go through the proxy. A test's own server is reached directly.

    Args:
        host: the server's host.
        port: the server's port.
        via: the address of the client's own proxy.
    """
    return proxy.records(host, port) and not (runs.IS_COMMAND and _is_own_server(*via or (host, port)))


def _is_own_server(host: str, port: int) -> bool:
    """Whether this process listens at an address. The sidecar knows about the command's other processes."""
    if host.strip("[]") not in ("localhost", "127.0.0.1", "::1", "0.0.0.0", ""):  # noqa: S104
        return False
    for descriptor in map(int, posix.listdir("/dev/fd")):
        try:
            if os.fstat(descriptor).st_mode & 0o170000 != 0o140000:
                continue
            # With these arguments, Python leaves the socket's blocking mode alone.
            found = proxy.Socket(
                socket.AF_INET, socket.SOCK_STREAM | getattr(socket, "SOCK_NONBLOCK", 0), 0, descriptor
            )
        except OSError:
            continue
        try:
            address = found.getsockname()
            is_there = address[1:2] == (port,) and address[0] in ("127.0.0.1", "::1", "0.0.0.0", "::")  # noqa: S104
            if is_there and found.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                return True
        except OSError:
            pass
        finally:
            found.detach()
    return False


def _has_real_sockets() -> bool:
    """Whether no mock, guard or SOCKS library has replaced the way in which Python connects."""
    # A test's guard may wrap `connect`. In an agent, that is more likely to be instrumentation.
    used = (
        socket.socket,
        socket.create_connection,
        socket.getaddrinfo,
        *[socket.socket.connect] * runs.IS_COMMAND,
    )
    return all(str(getattr(each, "__module__", "socket")).lstrip("_").startswith(_SOCKETS) for each in used)


def report_unrecorded(server: Server, reason: str = "") -> None:
    """Reports that a client connects to a recorded server by itself.

    Raises:
        OSError: no call may leave, or this one may not.
    """
    if proxy.OFFLINE:
        log_once(refusal := f"a call to {server.host} was refused, because no call leaves a test")
        raise ConnectionRefusedError(refusal)
    report_direct(server.host, server.port, server.path)
    reason = reason or f"the client has its own {server.obstacle}"
    log_once(
        f"calls to {server.host}:{server.port} are not protected, because {reason}; a re-run makes them again"
    )


def report_direct(host: str, port: int, path: str) -> None:
    """Tells the sidecar of a request that goes round the proxy. If that is a model's, its cost is unknown.

    Raises:
        Refused: the cost has a cap.
    """
    run, address = runs.current(), f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    token = run.token if run else runs.foreign_token()
    try:
        reports.send("direct", "url", address + path.partition("?")[0][:1000], token)
    except Refused as error:  # the path may be a secret
        raise Refused(f"dhp-sidecar refused the use of {address}: {str(error).rpartition(': ')[2]}") from None
    except OSError:  # the connection must work without the sidecar
        pass


async def request_tunnel(server: Server, exchange: Exchange, close: Callable[[Any], Any]) -> Any:
    """Returns a connection to the proxy that leads to the server, or ``DIRECT``, or ``FAILED``.

    Raises:
        TimedOut: the server has not answered.
        OSError: the client may not connect.
    """
    if server.obstacle:
        report_unrecorded(server)
        return DIRECT
    status = b""
    for is_last in (False, True):
        connection, head = await exchange(server.request())
        status = head[9:12]
        if status == b"200" and b"\r\ndhp-connected:" in head.lower():
            return connection
        await result_of(close(connection))
        if status != b"428" or is_last:
            break
        trust.upload(server.tls)
    if status == b"504":
        raise TimedOut
    if status in (b"400", b"502") and not proxy.OFFLINE:  # the first is for a host's name that it cannot parse
        return FAILED
    if status == b"421":
        return DIRECT
    raise ConnectionRefusedError(f"dhp-sidecar cannot connect to {server.host}: {text(status) or 'no answer'}")


async def connect(
    server: Server, exchange: Exchange, close: Callable[[Any], Any], connect_alone: Callable[[], Any]
) -> tuple[Any, bool]:
    """Returns a connection, and whether it leads through the proxy. It raises the client's own errors too.

    Args:
        server: where it shall lead.
        exchange: see ``Exchange``.
        close: closes a connection of either kind.
        connect_alone: makes the client's own connection.
    """
    request = runs.current_request()

    async def try_alone(owner: runs.Run | None) -> Any:
        try:
            with runs.using(owner, (), request):
                return await result_of(connect_alone())
        except Exception:
            await confirm_failure(server, exchange, close)
            raise

    answer = await request_tunnel(server, exchange, close)
    if answer is FAILED:  # the server may have started just now
        before = sockets.is_probing.set(True)
        try:
            await result_of(close(await try_alone(None)))  # no run uses this connection
        finally:
            with suppress(ValueError):  # see ``runs.using``
                sockets.is_probing.reset(before)
        answer = await request_tunnel(server, exchange, close)
    if answer is DIRECT:
        return await result_of(connect_alone()), False
    if answer is not FAILED:
        return answer, True
    own = await try_alone(runs.current())
    note_unreachable(server)
    return own, False


async def confirm_failure(server: Server, exchange: Exchange, close: Callable[[Any], Any]) -> None:
    """Reports that the client cannot connect either. Only then may a re-run be given that failure."""
    if (current := runs.current()) is not None:
        with suppress(Exception):  # the client's own error follows, and a re-run tries again
            url = f"{'http' if server.tls is None else 'https'}://{server.address()}"
            connection, _ = await exchange(proxy.request(f"/.dhp/unreachable?url={url}", current.token))
            await result_of(close(connection))


def note_unreachable(server: Server) -> None:
    """Reports that the client has reached a server that the proxy could not."""
    report_unrecorded(server, "the sidecar cannot connect to it as the client does")


async def result_of(value: Any) -> Any:
    """Returns the result of a call that may be a coroutine's."""
    return await value if type(value) is sys.modules["types"].CoroutineType else value


def begin_round() -> None:
    """Calls ``reports.begin_round``. An adapter calls this when it has read the head of the proxy's answer."""
    with Harmless("an unrecorded use may be missing from its round"):
        reports.begin_round()
        if runs.has_served():
            caches.evict(runs.current())


def added_headers(target: str, body: Any, supplied: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Returns the headers to add to a call that goes to the proxy."""
    added = {}
    begin_round()
    if (run := runs.of_call()) is not None:
        if run.rerun and not content_of(body):
            caches.note_read(run, target)
        with Harmless("a call may not be recognized in a re-run"):
            headers = {name.lower(): value for name, value in supplied}
            if "dhp-run" not in headers:
                added["DHP-Run"] = run.token + "?"  # in case the next line fails
                added["DHP-Run"] = background.token_of(run)
            # A token that the agent sets wins.
            if headers.get("dhp-run", run.token) == run.token and "dhp-fresh" not in headers:  # noqa: SIM102
                if value := fresh.header(run, target, content_of(body), str(headers)):
                    added["DHP-Fresh"] = value
    elif (token := runs.foreign_token()) and not any(name.lower() == "dhp-run" for name, _ in supplied):
        added["DHP-Run"] = token
    return added


def content_of(body: Any) -> bytes:
    """Returns as much of a body as can be read without consuming it."""
    if isinstance(body, (bytes, bytearray, memoryview)):
        return bytes(body[:BODY_BYTES_MAX])
    if isinstance(body, str):
        return body.encode(errors="replace")
    if isinstance(body, (list, tuple)):
        return b"\0".join(map(content_of, body))
    if type(body).__name__ in ("BytesIO", "StringIO"):
        return content_of(body.getvalue())
    if type(body).__module__.startswith(("httpx", "httpcore", "aiohttp.")):
        names = ("_stream", "_content", "_value", "_parts", "fields", "value", "filename", "file")
        return content_of([getattr(body, name) for name in names if hasattr(body, name)])
    return b""
