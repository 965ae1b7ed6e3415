"""The RPC server: the peer port, the dispatch of requests and the table of their handlers."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, TypeVar, cast

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from bridge.consensus.catchup import Bounds, chunk
from bridge.consensus.quorum import Appended, Refused
from bridge.errors import BridgeError
from bridge.journal import Entry
from sidecar.base.errors import SidecarError
from sidecar.base.net.acceptor import Acceptor
from sidecar.base.net.callers import can_read_store, find_caller
from sidecar.base.net.server import connections_max
from sidecar.base.ports import Observer
from sidecar.base.resources.limits import QUEUE_CHARGE_MAX
from sidecar.base.util.background import cancel_all, spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.client import PATH, reason, remedy
from sidecar.cluster.rpc.methods import RpcMethod
from sidecar.cluster.transport import framing
from sidecar.cluster.transport.channel import (
    CLOSE_WITHIN_S,
    SOCKET_BYTES_MAX,
    Broken,
    Channel,
    Rejected,
    Rejection,
    limit_unsent_bytes,
    refuse,
)
from sidecar.cluster.transport.framing import PIECES_AHEAD, Credit, Malformed, Message, Request, Stop
from sidecar.cluster.transport.handshake import WITHIN_S, HandshakeConfig, Peer, host_of, server_handshake
from sidecar.runtime.concurrency import BackgroundTasks

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# The handlers through which the peer port serves requests from other sidecars.
#
# Requests on one connection start in arrival order, so a handler must do any order-sensitive work before its first
# ``await``. The append handler never awaits, so that the appends of one frame reach the writer together and share
# a disk write. A ``SidecarError`` is returned to the peer by its code and means that the outcome is unknown.


A = TypeVar("A")
B = TypeVar("B")


class Handlers:
    """The handler of each method that a peer port serves. It is called with the peer and the decoded request.

    Args:
        append: queues an append before returning, and returns a future for the result.
    """

    def __init__(
        self, append: Callable[[Peer, methods.AppendRequest], asyncio.Future[Appended | Refused]]
    ) -> None:
        self.append = append
        self.calls: dict[str, tuple[RpcMethod[Any, Any], Callable[[Peer, Any], Awaitable[Any]]]] = {}
        self.streams: dict[str, tuple[RpcMethod[Any, Any], Callable[[Peer, Any], AsyncIterator[Any]]]] = {}

    def add_call(self, method: RpcMethod[A, B], handler: Callable[[Peer, A], Awaitable[B]]) -> None:
        """Serves a method that has one reply."""
        self.calls[method.name] = method, handler

    def add_stream(self, method: RpcMethod[A, B], handler: Callable[[Peer, A], AsyncIterator[B]]) -> None:
        """Serves a subscription. The iterator is closed when the subscriber stops."""
        self.streams[method.name] = method, handler


# -----------------------------------------------------------------------------------------------------------------
# Server side of RPC on one connection: dispatches requests to the handler and sends the replies.
#
# Adjacent appends in a frame are handed over together. Every other request runs in its own task, started in
# arrival order, so an append never overtakes its claim. Pending requests are bounded; above the limit a request
# fails as *busy* and has no effect. So a slow disk neither grows memory nor stops the connection from being read.


UNANSWERED_MAX = 32768
UNANSWERED_BYTES_MAX = 96 << 20
"""Limit on the bytes of pending requests. The last request admitted may exceed it."""

TASKS_MAX = 4096
"""Limit on pending requests other than appends, including subscriptions. Each costs a task."""

BULKY_MAX = 16
"""Limit on large replies being built concurrently for one connection."""

PIECE = Bounds(512, 256 << 10)


async def _in_chunks(tail: AsyncIterator[Sequence[Entry]]) -> AsyncIterator[Sequence[Entry]]:
    """Streams a tail in bounded chunks, so that other traffic can interleave."""
    async with aclosing(cast("Any", tail)):
        async for entries in tail:
            at = 0
            while at < len(entries):
                piece = chunk(entries, at, PIECE)
                at += len(piece)
                yield piece


class ServerConnection:
    """Serves the requests of one connection.

    Args:
        channel: the connection.
        peer: the authenticated client.
        handlers: serve the requests.
        observer: records metrics.
        fatal: called with an error that must stop the process.
        should_log: returns whether to log a refusal with this code; its state outlives the connection.
    """

    def __init__(
        self,
        channel: Channel,
        peer: Peer,
        handlers: Handlers,
        observer: Observer,
        fatal: Callable[[BaseException], None],
        should_log: Callable[[str], bool],
    ) -> None:
        self._channel, self._peer, self._handlers = channel, peer, handlers
        self._observer, self._fatal, self._should_log = observer, fatal, should_log
        self._loop = asyncio.get_running_loop()
        self._sizes: dict[int, int] = {}
        self._bytes = 0
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._credits: dict[int, asyncio.Semaphore] = {}
        self._bulky = asyncio.Semaphore(BULKY_MAX)
        self._closed = False

    def handle_frame(self, messages: list[Message]) -> None:
        """Starts the requests in one frame.

        Raises:
            Rejected: a message is not one that a client may send.
        """
        appends: list[tuple[int, methods.AppendRequest]] = []
        for message in messages:
            match message:
                case Request(id=request_id) if request_id in self._sizes:
                    raise Rejected(Rejection.MALFORMED, f"request id {request_id} is already in use")
                case Request(kind=methods.APPEND.name):
                    request = self._decode_request(message, methods.APPEND)
                    if request is not None:
                        appends.append((message.id, request))
                case Request():
                    self._submit_appends_soon(appends)
                    appends = []
                    self._start_request(message)
                case Credit() if (allowed := self._credits.get(message.id)) is not None:
                    allowed.release()
                case Stop() if (task := self._tasks.get(message.id)) is not None:
                    task.cancel()
                case Credit() | Stop():
                    pass  # its request has just finished
                case _:
                    raise Rejected(Rejection.MALFORMED, f"unexpected {type(message).__name__} from the client")
        self._submit_appends_soon(appends)

    async def close(self) -> None:
        """Cancels the running requests. Appends that were already handed over still complete."""
        self._closed = True
        await cancel_all(self._tasks.values())

    def _decode_request(self, request: Request, kind: RpcMethod[Any, Any]) -> Any:
        size = min(memoryview(request.body).nbytes, QUEUE_CHARGE_MAX)
        crowded = len(self._sizes) >= UNANSWERED_MAX or len(self._tasks) >= TASKS_MAX
        if crowded or self._bytes >= UNANSWERED_BYTES_MAX:
            self._observer.count("peers.busy")
            self._fail(request.id, "busy", "too many requests are pending on this peer")
            return None
        try:
            arguments = kind.request.read(request.body)
        except Malformed as error:
            self._reject_malformed(request.id, error.code, f"{request.kind}: {error.detail}")
            return None
        self._sizes[request.id] = size
        self._bytes += size
        return arguments

    def _submit_appends_soon(self, appends: list[tuple[int, methods.AppendRequest]]) -> None:
        if appends and len(self._tasks) > len(self._credits):  # let earlier requests run their first step
            self._loop.call_soon(self._submit_appends, appends)
        else:
            self._submit_appends(appends)

    def _submit_appends(self, appends: list[tuple[int, methods.AppendRequest]]) -> None:
        for request_id, request in appends:
            try:
                answered = self._handlers.append(self._peer, request)
            except BaseException as error:  # noqa: BLE001 - ``_reply_error`` classifies it
                self._reply_error(request_id, error)
            else:
                answered.add_done_callback(partial(self._on_append_done, request_id))

    def _on_append_done(self, request_id: int, answered: asyncio.Future[Any]) -> None:
        if answered.cancelled():
            self._reply_error(request_id, asyncio.CancelledError())
        elif (error := answered.exception()) is not None:
            self._reply_error(request_id, error)
        else:
            self._answer(request_id, methods.APPEND.reply.pack(answered.result()))

    def _start_request(self, request: Request) -> None:
        known = self._handlers.streams.get(request.kind) or self._handlers.calls.get(request.kind)
        if known is None:
            self._fail(request.id, "unsupported", f"unknown method {request.kind}")
            return
        kind, handler = known
        handle: Callable[[], Any] = partial(handler, self._peer, self._decode_request(request, kind))
        if request.id not in self._sizes:
            return
        if request.kind in self._handlers.streams:
            self._credits[request.id] = asyncio.Semaphore(PIECES_AHEAD)
            answering = self._push(request.id, kind, _in_chunks(handle()) if kind is methods.TAIL else handle())
        else:
            answering = self._call(request.id, kind, handle)
        self._tasks[request.id] = spawn(self._run(request.id, answering))

    async def _call(
        self, request_id: int, kind: RpcMethod[Any, Any], handle: Callable[[], Awaitable[Any]]
    ) -> None:
        if not kind.bulky:
            self._answer(request_id, kind.reply.pack(await handle()))
            return
        async with self._bulky:  # backpressure against a peer that does not read its replies
            await self._channel.wait_for_room()
            self._answer(request_id, kind.reply.pack(await handle()))

    async def _push(self, request_id: int, kind: RpcMethod[Any, Any], pieces: AsyncIterator[Any]) -> None:
        allowed = self._credits[request_id]
        async with aclosing(cast("Any", pieces)):
            async for piece in pieces:
                await allowed.acquire()
                await self._channel.wait_for_room()
                left = asyncio.Event()
                self._channel.send(
                    framing.encode_push(request_id, kind.reply.pack(piece)), urgent=True, sent=left.set
                )
                await left.wait()  # a long item uses the ordered lane, so the next could overtake it
        self._answer(request_id, None)

    async def _run(self, request_id: int, answering: Awaitable[None]) -> None:
        try:
            await answering
        except BaseException as error:  # noqa: BLE001 - ``_reply_error`` classifies it
            self._reply_error(request_id, error)
        finally:
            self._tasks.pop(request_id, None)
            self._credits.pop(request_id, None)

    def _reply_error(self, request_id: int, error: BaseException) -> None:
        if isinstance(error, SidecarError):
            self._fail(request_id, error.code, str(error))
        elif isinstance(error, BridgeError):  # the request held an invalid journal or invalid JSON
            self._reject_malformed(request_id, error.code, str(error))
        elif isinstance(error, asyncio.CancelledError):
            self._fail(request_id, "stopped", "the request was canceled")
        elif isinstance(error, Exception):
            log.error("a request from peer %s failed", self._peer.identity.member, exc_info=error)
            self._fail(request_id, "internal", type(error).__name__)
        else:
            self._fatal(error)

    def _answer(self, request_id: int, body: object) -> None:
        self._done(request_id)
        if not self._closed:
            self._channel.send(framing.answer(request_id, body), urgent=True)

    def _fail(self, request_id: int, code: str, text: str) -> None:
        self._done(request_id)
        if not self._closed:
            self._channel.send(framing.encode_failure(request_id, code, text), urgent=True)

    def _done(self, request_id: int) -> None:
        self._bytes -= self._sizes.pop(request_id, 0)

    def _reject_malformed(self, request_id: int, code: str, detail: str) -> None:
        self._observer.count("peers.malformed", code=code)
        if self._should_log(code):
            peer_name = self._peer.identity.member
            log.warning(
                "refused a request from peer %s at %s: %s: %s", peer_name, self._peer.address, code, detail
            )
        self._fail(request_id, code, detail)


# -----------------------------------------------------------------------------------------------------------------
# The peer port: accepts connections from other sidecars, authenticates them and serves their requests.
#
# Unauthenticated clients are limited in connections, bytes and time. Requests from browsers (with an ``Origin``
# header) are refused. Refusals are counted every time and logged once per address and reason.


_http_log = logging.getLogger(f"{__name__}.http")
"""Logger for aiohttp's server, filtered to drop errors about input that is not valid HTTP."""

_http_log.addFilter(lambda record: not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError)))

CONNECTIONS_MAX = 512
"""Limit on peer connections: one for each other sidecar, plus broken ones that are not yet detected."""

UNAUTHENTICATED_MAX = 512
"""Limit on unauthenticated connections. A new one displaces an old one, so they cannot keep a peer out."""

LOGGED_MAX = 1024
CLOSE_ALL_WITHIN_S = 2.0


class PeerServer:
    """The server for connections from other sidecars.

    Args:
        handlers: serve the requests.
        handshake_config: returns this sidecar's handshake inputs; called for each connection.
        observer: records metrics.
        on_authenticated: called with each authenticated peer.
    """

    def __init__(
        self,
        handlers: Handlers,
        handshake_config: Callable[[], HandshakeConfig],
        observer: Observer,
        *,
        on_authenticated: Callable[[Peer], None] = lambda _peer: None,
    ) -> None:
        self._handlers, self._handshake_config, self._observer = handlers, handshake_config, observer
        self._on_authenticated = on_authenticated
        self._http = web.Server(
            self._answer, handler_cancellation=False, access_log=None, lingering_time=0, logger=_http_log
        )
        limit = min(UNAUTHENTICATED_MAX, connections_max() // 2)
        self._acceptor = Acceptor(
            self._http, handshake_config().tls.port, limit, 2 * WITHIN_S, self._on_dropped, authenticates=True
        )
        self._logged = BoundedDict[tuple[str, str], None](LOGGED_MAX)
        self._fatal: asyncio.Future[None] | None = None
        self._sockets: dict[web.WebSocketResponse, Peer | None] = {}
        self._closing = BackgroundTasks()

    @property
    def peers(self) -> list[Peer]:
        """The connected peers, one entry per connection."""
        return [peer for peer in self._sockets.values() if peer is not None]

    def disconnect(self, voters: Collection[str]) -> None:
        """Closes the connections of the sidecars that have these voter ids."""
        for ws in [ws for ws, peer in self._sockets.items() if peer and peer.identity.voter in voters]:
            self._closing.start(self._close_socket(ws))

    async def run_forever(self, listener: socket.socket) -> None:
        """Accepts connections until cancelled.

        Raises:
            InvariantViolation: a peer's request revealed a violation that must stop this process.
        """
        loop = asyncio.get_running_loop()
        self._fatal = loop.create_future()
        accepting = asyncio.ensure_future(self._acceptor.run_forever(listener))
        try:
            done, _ = await asyncio.wait([accepting, self._fatal], return_when=asyncio.FIRST_COMPLETED)
            done.pop().result()
        finally:
            await cancel_all([accepting])
            listener.close()
            await asyncio.gather(*(self._close_socket(ws) for ws in list(self._sockets)))
            await self._http.shutdown(CLOSE_ALL_WITHIN_S)

    def _on_dropped(self, code: str, address: str) -> None:
        self._log_rejection(Rejected(Rejection(code)), address)

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path != PATH:
            return web.Response(status=404)
        if "Origin" in request.headers:
            return web.Response(status=403)
        ws = web.WebSocketResponse(
            timeout=CLOSE_WITHIN_S, autoping=False, max_msg_size=SOCKET_BYTES_MAX, compress=False
        )
        try:
            wanted = ws.can_prepare(request).ok
        except UnicodeEncodeError:  # aiohttp fails to quote a header that is not valid text
            wanted = False
        if not wanted:
            return web.Response(status=400)
        if len(self.peers) >= CONNECTIONS_MAX:
            self._observer.count("peers.refused", side="dialled", code=str(Rejection.CROWDED))
            return web.Response(status=503)
        try:
            await ws.prepare(request)
        except (OSError, RuntimeError):  # the client disconnected before the upgrade
            return web.Response(status=400)
        self._sockets[ws] = None
        try:
            await self._serve(ws, request)
        finally:
            del self._sockets[ws]
        return ws

    async def _serve(self, ws: web.WebSocketResponse, request: web.BaseRequest) -> None:
        transport = request.transport
        peername = transport.get_extra_info("peername") if transport is not None else None
        address = host_of(peername)
        serving: ServerConnection | None = None
        try:
            if not self._handshake_config().secret:
                await _only_own_user(peername, ws.get_extra_info("sockname"))
            peer, channel = await server_handshake(ws, self._handshake_config(), address)
            self._acceptor.admit(peername)
            limit_unsent_bytes(ws.get_extra_info("socket"))
            self._sockets[ws] = peer
            should_log = partial(self._should_log, f"requests from {address}")
            serving = ServerConnection(channel, peer, self._handlers, self._observer, self._stop, should_log)
            self._on_authenticated(peer)
            await channel.run(serving.handle_frame, self._observer)
        except Rejected as rejection:
            self._log_rejection(rejection, address)
            await refuse(ws, rejection)
        except Broken as rejection:
            log.debug("the connection from %s ended: %s", address, rejection)
        finally:
            if serving is not None:
                await serving.close()
            await ws.close()

    def _should_log(self, address: str, code: str) -> bool:
        """Returns True once per address and code, so that a peer that keeps redialling cannot flood the log."""
        if (address, code) in self._logged:
            return False
        self._logged[address, code] = None
        return True

    def _log_rejection(self, rejection: Rejected, address: str) -> None:
        if rejection.code is Rejection.ITSELF:
            return
        self._observer.count("peers.refused", side="dialled", code=str(rejection.code))
        if not self._should_log(address, rejection.code):
            return
        peer_name = f", which calls itself {rejection.member}," if rejection.member else ""
        verb = "refuses this sidecar" if rejection.by_peer else "is refused at the peer port"
        todo = f"; {remedy(rejection)}" if remedy(rejection) else ""
        log.warning(
            "%s%s %s: %s%s",
            address,
            peer_name,
            verb,
            reason(rejection),
            todo,
            extra={"why": str(rejection.code), "address": address},
        )

    def _stop(self, error: BaseException) -> None:
        if self._fatal is not None and not self._fatal.done():
            self._fatal.set_exception(error)

    @staticmethod
    async def _close_socket(ws: web.WebSocketResponse) -> None:
        with suppress(OSError, RuntimeError, TimeoutError):
            async with asyncio.timeout(CLOSE_WITHIN_S):
                await ws.close(code=1001)


async def _only_own_user(client: Any, server: Any) -> None:
    if not can_read_store((await asyncio.to_thread(find_caller, client, server)).socket_uid):
        text = "no cluster secret is set, and the peer is not a process of this user at a loopback address"
        raise Rejected(Rejection.LOOPBACK_ONLY, text)
