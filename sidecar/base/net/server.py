"""HTTP servers: listening sockets, the uvicorn server and the limits on each client connection."""

from __future__ import annotations

import asyncio
import errno
import logging
import resource
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, cast

import httptools
import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle

from sidecar.base.errors import ConfigError, Overloaded
from sidecar.base.net import callers
from sidecar.base.net.acceptor import Acceptor, Encryption
from sidecar.base.net.bodies import Message, Receive, Scope, Send
from sidecar.base.net.tls import TlsFiles, asgi_extension, server_context
from sidecar.base.resources import memory
from sidecar.base.util.host import set_tcp_options

if TYPE_CHECKING:
    from uvicorn._types import ASGI3Application


# -----------------------------------------------------------------------------------------------------------------
# The HTTP/1.1 protocol of one client connection, with size limits and timeouts.
#
# It limits the size and duration of a request head, drops slow clients, and rejects malformed requests.
# It notifies running handlers of a disconnect, never writes an error into another response, and declines protocol
# upgrades without losing the request body.


HEAD_BYTES_MAX = 64 << 10
HEAD_WITHIN_S = 30.0
SLOWEST_BYTES_PER_S = 1 << 10
"""A client that sends a body or reads a response more slowly than this falls behind; see ``ClientLimits``."""
CONTENDED_BYTES_PER_S, CONTENDED_S = 64 << 10, 2.0
"""The rate and the timeout that apply instead while other clients wait for memory or for a connection."""
CHECK_EVERY_S = 0.5
SLICE = 16 << 10
WRITE_BYTES = 128 << 10
"""The most that is written at once, and the most unsent data that the kernel keeps for a connection."""
UNRESERVED_BYTES = 4 << 10
"""While the memory budget is exhausted, a request that has no reservation yet may buffer this much."""
FEW_CONNECTIONS = 32
TLS_CLOSE_S = 0.5


@dataclass(frozen=True, slots=True)
class ClientLimits:
    """The limits on the clients of one server.

    Attributes:
        connections_max: open connections; 0 for as many as the file descriptors and the memory budget allow.
        body_timeout_s: how far a request body may fall behind ``SLOWEST_BYTES_PER_S``; also its longest pause.
        reader_timeout_s: the same for reading a response.
        dropped: called with the reason for each connection that is closed because of a limit.
    """

    connections_max: int = 0
    body_timeout_s: float = 30.0
    reader_timeout_s: float = 30.0
    dropped: Callable[[str], None] = lambda _reason: None

    @property
    def connections(self) -> int:
        """The limit on connections that applies."""
        return min(self.connections_max or memory.budget.limit // CONNECTION_BYTES, connections_max())


DEFAULT_LIMITS = ClientLimits()


class BoundedHttp(HttpToolsProtocol):
    """HTTP/1.1 with limits on the size and duration of request heads, and on the pace of bodies and readers.

    The size limit counts the bytes since the last complete head or body chunk, so it also bounds trailers and
    chunk extensions.
    """

    accepted: ClassVar[int] = 0
    """How many connections the servers of this process have accepted."""
    used_at = float("-inf")
    """When a response last ended, on the event loop's clock."""
    _head_bytes = 0
    _in_body = False
    _head_started = False
    _head_timer: asyncio.TimerHandle | None = None
    _body_bytes = 0
    _moved_bytes = 0
    """The bytes that the client has sent or read since the last ``check``."""
    _unsent_bytes = 0
    _behind_s = 0.0
    _tls: dict[Any, Any] | None = None
    _served: RequestResponseCycle | None = None
    """The request being answered. With pipelining it differs from ``cycle``, the last request received."""

    def __init__(
        self, *args: Any, limits: ClientLimits = DEFAULT_LIMITS, connections_max: int = sys.maxsize, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self._limits, self._connections_max = limits, connections_max
        self._connection = callers.Connection()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Accepts a connection, or responds with 503 if there are too many."""
        super().connection_made(transport)
        BoundedHttp.accepted += 1
        if (encrypted := transport.get_extra_info("ssl_object")) is not None:
            self._tls = asgi_extension(encrypted)
        if len(self.connections) > self._connections_max:
            self._drop("limit", 503, "Too many connections")
            return
        self._await_head()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancels the timer and notifies the running handlers."""
        self._forget_head()
        self._notify_disconnect()
        self.pipeline.clear()
        super().connection_lost(exc)

    def shutdown(self) -> None:
        """Closes the connection, after its current response if there is one."""
        super().shutdown()
        if self._tls is not None:
            self._abort_once_closed()

    def _abort_once_closed(self) -> None:
        """Does not wait for the client's end of TLS, which an idle client sends only when it next reads."""
        if self in self.connections:
            closed = self.transport.is_closing()
            self.loop.call_later(TLS_CLOSE_S, self.transport.abort if closed else self._abort_once_closed)

    def data_received(self, data: bytes) -> None:
        """Parses received data in slices, and enforces the limits."""
        if self._head_bytes + len(data) > UNRESERVED_BYTES and self._is_unreserved and memory.budget.exhausted:
            self._drop("memory", 503, "Memory budget in use")
        for at in range(0, len(data), SLICE):
            if self.transport.is_closing():
                return
            piece = data[at : at + SLICE]
            self._head_bytes += len(piece)
            self._unset_keepalive_if_required()
            self._feed(piece)
            if self._head_bytes > HEAD_BYTES_MAX:
                self._refuse(431, "Request head too large")
                return
        if not self._in_body and self._head_timer is None and (self._head_started or self._idle):
            self._await_head()

    def resume_writing(self) -> None:
        """Notes that the client has read what was buffered."""
        self._moved_bytes += WRITE_BYTES
        super().resume_writing()

    def check(self, elapsed_s: float, *, contended: bool, crowded: bool) -> None:
        """Drops the connection if its client has fallen too far behind.

        Args:
            elapsed_s: the time since the last call.
            contended: other work waits for memory.
            crowded: the server is near its limit on connections, so idle ones are closed too.
        """
        unsent = self.transport.get_write_buffer_size() or (WRITE_BYTES if self.flow.write_paused else 0)
        moved = self._moved_bytes + max(0, self._unsent_bytes - unsent)
        self._moved_bytes, self._unsent_bytes = 0, unsent
        full_duplex = self._is_responding and self.cycle.response_started
        sending = self._in_body and not (self.flow.read_paused or full_duplex)
        if not (unsent or sending or (crowded and not self._is_responding)):
            self._behind_s = 0.0
            return
        pressed = crowded or (contended and bool(unsent or self._body_bytes > memory.FREE_BYTES))
        rate = CONTENDED_BYTES_PER_S if pressed else SLOWEST_BYTES_PER_S
        self._behind_s = max(0.0, self._behind_s + elapsed_s - moved / rate)
        timeout_s = self._limits.reader_timeout_s if unsent else self._limits.body_timeout_s
        if self._behind_s <= (min(timeout_s, CONTENDED_S) if pressed else timeout_s):
            return
        if unsent:
            self._limits.dropped("stalled_reader")
            self.transport.abort()  # ``close`` would wait for the buffer to be read
        elif not (sending or self._head_started):
            self.transport.close()
        elif self._behind_s > timeout_s:
            self._drop("slow_body", 408, "Request body incomplete")
        else:
            self._drop("limit" if crowded else "memory", 503, "Request too slow for a busy server")

    def _feed(self, data: bytes) -> None:
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade as offer:
            self._decline(data[offer.args[0] :])
        except httptools.HttpParserError:
            self._refuse(400, "Invalid HTTP request received")

    def _decline(self, rest: bytes) -> None:
        """Parses a request head again without its ``Upgrade`` header (RFC 9110 §7.8).

        The parser treats the bytes after an upgrade request as the new protocol, so the body would be lost. Java's
        client requests an upgrade (h2c) in the first request of every connection.
        """
        if self.parser.get_method() == b"CONNECT":
            self._refuse(400, "Not a proxy")
            return
        other_headers = [b"%b: %b" % pair for pair in self.headers if pair[0] != b"upgrade"]
        head = b"\r\n".join([b"%b %b HTTP/1.1" % (self.parser.get_method(), self.url), *other_headers, b"", b""])
        self.parser = httptools.HttpRequestParser(self)
        self.parser.set_dangerous_leniencies(lenient_data_after_close=True)  # as in uvicorn's own parser
        self._feed(head + rest)

    def on_message_begin(self) -> None:
        """Records that the first bytes of a request head have arrived."""
        self._head_started = True
        super().on_message_begin()
        cast("Scope", self.scope)[callers.SCOPE_KEY] = self._connection
        if self._tls is not None:
            self.scope["extensions"] = {"tls": self._tls}

    def on_headers_complete(self) -> None:
        """Stops the head timer and starts handling the request."""
        if self.parser.should_upgrade():
            return  # ``_decline`` parses the head again without the upgrade
        self._head_bytes, self._head_started, self._in_body, self._behind_s = 0, False, True, 0.0
        self._forget_head()
        super().on_headers_complete()

    def on_body(self, body: bytes) -> None:
        """Resets the size count and forwards a chunk of the body."""
        self._head_bytes = 0
        self._body_bytes += len(body)
        self._moved_bytes += len(body)
        super().on_body(body)

    def on_message_complete(self) -> None:
        """Records the end of a request."""
        if self.parser.should_upgrade():
            return
        self._in_body, self._body_bytes = False, 0
        super().on_message_complete()

    def on_response_complete(self) -> None:
        """Frees the part of a refused request's body that its handler has not read."""
        if self._served is not None:
            self._served.body.clear()
        self.used_at = self.loop.time()
        super().on_response_complete()

    @property
    def is_busy(self) -> bool:
        """Whether a request is under way."""
        return self._is_responding or self._head_started

    @property
    def _is_unreserved(self) -> bool:
        """Whether no reservation covers the data received now, and such data could add up to much."""
        if self._body_bytes > memory.FREE_BYTES or (self._in_body and self.cycle.response_started):
            return False
        return bool(self.pipeline) or len(self.connections) > FEW_CONNECTIONS

    @property
    def _idle(self) -> bool:
        """Whether no response is in progress and no keep-alive timer is running."""
        return self.timeout_keep_alive_task is None and not self._is_responding

    @property
    def _is_responding(self) -> bool:
        cycle: RequestResponseCycle | None = self.cycle  # uvicorn's annotation omits None
        return cycle is not None and not cycle.response_complete

    @property
    def _answerable(self) -> bool:
        """Whether a response written now would belong to the latest request, with no other response due first."""
        if self._in_body:
            return not self.pipeline and not self.cycle.response_started
        return not self._is_responding

    def _await_head(self) -> None:
        self._head_timer = self.loop.call_later(HEAD_WITHIN_S, self._head_is_late)

    def _forget_head(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _head_is_late(self) -> None:
        self._head_timer = None
        if self._is_responding:  # a pipelining client may send its next head as slowly as it reads
            self._await_head()
        else:
            self._drop("slow_head", 408, "Request head incomplete")

    def _drop(self, reason: str, status: int, text: str) -> None:
        if not self.transport.is_closing():
            self._limits.dropped(reason)
            self._refuse(status, text)

    def _refuse(self, status: int, text: str) -> None:
        """Closes the connection, with an error response unless another response is in progress."""
        self._forget_head()
        if self._answerable:
            body = text.encode()
            head = f"HTTP/1.1 {status} {text}\r\ncontent-type: text/plain\r\ncontent-length: {len(body)}"
            head += "\r\nretry-after: 1" if status == 503 else ""
            self.transport.write(head.encode() + b"\r\nconnection: close\r\n\r\n" + body)
        self.transport.close()
        self._notify_disconnect()  # notify the handler now: writing to a closed connection raises

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: ASGI3Application) -> None:
        self._served = cycle
        super()._start_asgi_task(cycle, app)

    def _notify_disconnect(self) -> None:
        for cycle in (self._served, self.cycle):
            if cycle is not None and not cycle.response_complete:
                cycle.disconnected = True
                cycle.message_event.set()


# -----------------------------------------------------------------------------------------------------------------
# Listening sockets, the connection limit, and HTTP servers that install no signal handlers.
#
# Ports are bound before the session is registered. Otherwise a second sidecar that cannot even listen would fence
# the one that holds the port. The limits on each single connection are in ``BoundedHttp``.


BACKLOG = 2048
CLOSE_WITHIN_S = 2
REUSE_S = 1.0
"""A client that has just had a response may be sending its next request on the same connection."""
_CLOSE = (b"connection", b"close")
CONNECTION_BYTES = 32 << 10
"""About the memory of an open stream. The default limit on connections is the budget divided by it."""
MACOS_OPEN_MAX = 10_240
DESCRIPTORS_MAX = 1 << 20
DESCRIPTORS_RESERVED = 64
"""File descriptors reserved for the store, the control listener and the logs."""
_CLOSED = "the handler is closed"
"""The text of uvloop's error for a write to a closed connection, raised before it reports the disconnect."""
_ADDRESS_UNAVAILABLE = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)

App = Callable[[Scope, Receive, Send], Awaitable[None]]


def bind(host: str, port: int, purpose: str) -> socket.socket:
    """Returns a bound, listening socket.

    Args:
        host: an address or a host name.
        port: 0 picks a free port.
        purpose: the listener's name, for the error message.

    Raises:
        ConfigError: the address cannot be bound.
    """
    raise_descriptor_limit()
    bare = host.strip("[]")
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(bare, port, type=socket.SOCK_STREAM)[0]
        listener = socket.socket(family, kind, protocol)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            set_tcp_options(listener, TCP_NOTSENT_LOWAT=WRITE_BYTES)  # inherited
            listener.bind(address)
            listener.listen(BACKLOG)
        except OSError:
            listener.close()
            raise
    except OSError as error:
        raise ConfigError(
            f"{purpose} cannot listen on {host}:{port}: {error.strerror or error}",
            _hint(error),
        ) from error
    listener.setblocking(False)
    return listener


def _hint(error: OSError) -> str:
    if isinstance(error, socket.gaierror) or error.errno in _ADDRESS_UNAVAILABLE:
        return "set --host to an address of this machine"
    if error.errno in (errno.EACCES, errno.EPERM):
        return "use a port above 1023, or grant permission to bind this one"
    return "stop the process that uses the port, or choose another port"


def raise_descriptor_limit() -> int:
    """Raises the file descriptor limit as far as allowed, and returns the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    ceiling = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    # macOS starts at 256, and allows less than its hard limit.
    for wanted in (ceiling, min(ceiling, MACOS_OPEN_MAX)):
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                soft = wanted
    return DESCRIPTORS_MAX if soft == resource.RLIM_INFINITY else soft


def connections_max() -> int:
    """Returns the connection limit for each of the two servers. Each client may also need an agent connection."""
    return max(16, (raise_descriptor_limit() - DESCRIPTORS_RESERVED) // 3)


class Server(uvicorn.Server):
    """An HTTP server whose process handles signals elsewhere.

    With TLS it accepts connections itself, because uvicorn neither counts nor limits unfinished handshakes.

    Attributes:
        is_leaving: once it is true, each response closes its connection. A load balancer that has dropped this
            server sends only new connections elsewhere.
    """

    def __init__(
        self, config: uvicorn.Config, tls: ssl.SSLContext | None = None, connections_max: int = sys.maxsize
    ) -> None:
        super().__init__(config)
        self._tls, self._connections_max = tls, connections_max
        self._encrypted: list[socket.socket] = []
        self.is_leaving: Callable[[], bool] = bool

    def in_use(self, idle_s: float) -> int:
        """Returns the number of connections that serve a request, or have done so within ``idle_s``."""
        since = asyncio.get_running_loop().time() - idle_s
        return sum(each.is_busy or each.used_at >= since for each in self._connections)

    def close_idle(self) -> None:
        """Closes the connections that wait for a request."""
        for each in self._connections:
            if not each.is_busy:
                each.transport.close()

    async def on_tick(self, counter: int) -> bool:
        """Updates the headers of all responses, ten times a second. Returns whether to exit."""
        should_exit = await super().on_tick(counter)
        if self.is_leaving() and _CLOSE not in self.server_state.default_headers:
            self.server_state.default_headers.append(_CLOSE)
        return should_exit

    @property
    def _connections(self) -> list[BoundedHttp]:
        return cast("list[BoundedHttp]", [*self.server_state.connections])

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Starts the server on listening sockets."""
        if self._tls is not None:
            self._encrypted, sockets = sockets or [], []
        await super().startup(sockets)

    async def main_loop(self) -> None:
        """Serves until the server is told to exit."""
        async with asyncio.TaskGroup() as group:
            helpers = [group.create_task(self._accept(each)) for each in self._encrypted]
            helpers.append(group.create_task(self._check_forever()))
            await super().main_loop()
            for each in helpers:
                each.cancel()

    async def _accept(self, listener: socket.socket) -> None:
        create: Callable[..., asyncio.Protocol] = self.config.http_protocol_class
        protocol = partial(create, self.config, self.server_state, self.lifespan.state)
        limit = min(BACKLOG, max(1, self._connections_max // 2))
        await Acceptor(protocol, Encryption(self._tls), limit, HEAD_WITHIN_S).run_forever(listener)

    async def _check_forever(self) -> None:
        """Checks the pace of every client. Time in which the event loop was blocked counts against none."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            connections = self._connections
            room = FEW_CONNECTIONS if memory.budget.exhausted else 0.9 * self._connections_max
            contended = memory.budget.contended
            for each in connections:
                each.check(CHECK_EVERY_S, contended=contended, crowded=len(connections) > room)

    @contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        """Installs no signal handlers, unlike uvicorn's default: the sidecar handles signals itself."""
        yield


def with_flow_control(app: App) -> App:
    """Wraps an ASGI application: each request gets a memory reservation, and its response is written in pieces.

    A client's disconnect during a write raises no error, and an uncaught ``Overloaded`` becomes status 503.
    """

    async def served(scope: Scope, receive: Receive, send: Send) -> None:
        gone = cut_off = False

        async def in_pieces(body: bytes, *, more: bool) -> None:
            nonlocal cut_off
            reservation.release(keep=2 * len(body))  # the handler may still hold the text that it encoded
            cut_off = True  # if this is cancelled, nothing may follow half an event
            for at in range(0, len(body), WRITE_BYTES):
                piece, last = body[at : at + WRITE_BYTES], at + WRITE_BYTES >= len(body)
                await send({"type": "http.response.body", "body": piece, "more_body": more or not last})
            cut_off = False

        async def write(message: Message) -> None:
            nonlocal gone
            if gone or cut_off:
                return
            try:
                if len(body := message.get("body", b"")) > WRITE_BYTES:
                    await in_pieces(body, more=message.get("more_body", False))
                else:
                    await send(message)
            except RuntimeError as fault:
                if _CLOSED not in str(fault):
                    raise
                gone = True

        with memory.Reservation() as reservation:
            try:
                await app(scope, receive, write)
            except Overloaded as error:
                headers = [(b"content-type", b"text/plain"), (b"retry-after", b"1")]
                await write({"type": "http.response.start", "status": 503, "headers": headers})
                await write({"type": "http.response.body", "body": str(error).encode()})
        while gone and (await receive())["type"] != "http.disconnect":
            pass

    return served


def _unforeseen(record: logging.LogRecord) -> bool:
    """Filters out uvicorn's error about responses that the sidecar aborts on purpose (decision 0005)."""
    return record.msg != "ASGI callable returned without completing response."


def server(app: App, tls: TlsFiles | None = None, limits: ClientLimits = DEFAULT_LIMITS) -> Server:
    """Creates a server for an ASGI application, with TLS if there are files. It is given its socket to run."""
    logging.getLogger("uvicorn.error").addFilter(_unforeseen)
    protocol = partial(BoundedHttp, limits=limits, connections_max=limits.connections)
    return Server(
        uvicorn.Config(
            with_flow_control(app),
            http=cast("type[BoundedHttp]", protocol),
            ws="none",
            lifespan="off",
            access_log=False,
            log_config=None,
            server_header=False,
            proxy_headers=False,  # the client's address is never used
            timeout_keep_alive=75,
            timeout_graceful_shutdown=CLOSE_WITHIN_S,
        ),
        server_context(tls) if tls else None,
        limits.connections,
    )
