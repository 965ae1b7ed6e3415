"""An authenticated, ordered message channel between two sidecars, used by both ends of a connection.

Messages queued in one event loop iteration are batched into one frame. Queued bytes are counted so that senders
can apply backpressure. A connection ends with one of two exceptions: ``Broken`` (a transport failure) or
``Rejected`` (a refusal or a protocol violation). No frame is acted on before it is verified.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

import aiohttp
from aiohttp import web

from sidecar.peers.frames import FRAME_BYTES_MAX, Inbox, Message, Outbox
from sidecar.peers.packing import Malformed
from sidecar.peers.sealing import MAC_BYTES, Opener, Rejected, Rejection, Sealer
from sidecar.ports import Observer

REFUSED = 4000
"""WebSocket close code of a refusal; its reason begins with the ``Rejection``."""

SOCKET_BYTES_MAX = FRAME_BYTES_MAX + MAC_BYTES + 8
TICK_S = 1.0
PING_AFTER, GIVE_UP_AFTER = 3, 6
"""Consecutive ticks without input after a send: first ping the peer, then give up.

Ticks are counted instead of elapsed time, so a process that was paused sees only one tick and reads its pending
input before it judges the peer. Lower values redial a silent link sooner, but redial an overloaded host more often
for nothing.
"""

PING_IDLE_AFTER = 15
"""Ticks without traffic in either direction before a ping. High, so that idle links cost almost nothing."""

CLOSE_WITHIN_S = 0.5
NOT_SENT_BYTES = 128 << 10
"""Limit on unsent bytes in the kernel. An urgent message waits behind at most this much plus one frame."""

ROOM_BYTES = 4 << 20
_ENDED = (aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSING, aiohttp.WSMsgType.CLOSED)

Socket = aiohttp.ClientWebSocketResponse | web.WebSocketResponse


class Broken(Exception):
    """The connection was lost.

    Args:
        why: human-readable reason.
        silent: the peer stopped responding and may not have noticed the loss.
    """

    def __init__(self, why: str, *, silent: bool = False) -> None:
        super().__init__(why)
        self.silent = silent


class Channel:
    """An authenticated connection.

    Args:
        ws: the WebSocket.
        sealer: authenticates outgoing frames.
        opener: verifies incoming frames.
    """

    def __init__(self, ws: Socket, sealer: Sealer, opener: Opener) -> None:
        self._ws, self._sealer, self._opener = ws, sealer, opener
        self._outbox, self._inbox = Outbox(), Inbox()
        self._wake, self._moved = asyncio.Event(), asyncio.Event()
        self._heard = self._unanswered = False
        self._observer: Observer | None = None

    @property
    def bytes_queued(self) -> int:
        """Number of bytes waiting to be sent."""
        return self._outbox.bytes_queued

    @property
    def part_bytes(self) -> int:
        """Number of bytes received so far as parts of large messages."""
        return self._inbox.part_bytes

    def send(self, data: bytes, *, urgent: bool = False, sent: Callable[[], None] | None = None) -> None:
        """Queue a message; see ``Outbox.put``."""
        self._outbox.put(data, urgent=urgent, sent=sent)
        self._wake.set()

    async def room(self) -> None:
        """Waits until at most ``ROOM_BYTES`` are queued."""
        while self.bytes_queued > ROOM_BYTES:
            self._moved.clear()
            await self._moved.wait()

    async def run(self, take: Callable[[list[Message]], None], observer: Observer | None = None) -> None:
        """Sends and receives messages until the connection ends.

        Args:
            take: called with the messages of each received frame.
            observer: counts sealed frames and bytes in both directions.

        Raises:
            Broken: the connection was lost.
            Rejected: one side refused what the other sent.
        """
        self._observer = observer
        parts = [asyncio.create_task(each) for each in (self._read(take), self._write(), self._watch())]
        try:
            await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            for part in parts:
                if part.done():
                    part.result()
        finally:
            for part in parts:
                part.cancel()
            await asyncio.gather(*parts, return_exceptions=True)

    async def _read(self, take: Callable[[list[Message]], None]) -> None:
        while True:
            frame = await received(self._ws, self._note)
            self._carried(frame, "received")
            payload = self._opener.open(frame)
            try:
                messages = self._inbox.messages(payload)
            except Malformed as error:
                code = Rejection.TOO_LARGE if error.code == "too_large" else Rejection.MALFORMED
                raise Rejected(code, error.detail) from None
            take(messages)

    def _note(self) -> None:
        self._heard, self._unanswered = True, False

    def _carried(self, frame: bytes, direction: str) -> None:
        if self._observer is not None:
            self._observer.count("peers.frames", direction=direction)
            self._observer.count("peers.bytes", len(frame), direction=direction)

    async def _watch(self) -> None:
        silent = idle = 0
        while silent < GIVE_UP_AFTER:
            await asyncio.sleep(TICK_S)
            if self._heard:
                silent = idle = 0
            elif self._unanswered:
                silent += 1
            else:
                idle += 1
            self._heard = False
            if silent == PING_AFTER or idle == PING_IDLE_AFTER:
                await self._ping()
        raise Broken(f"nothing was received from it for {GIVE_UP_AFTER * TICK_S:.0f} s", silent=True)

    async def _ping(self) -> None:
        self._unanswered = True
        with suppress(TimeoutError, OSError, RuntimeError, aiohttp.ClientError):
            async with asyncio.timeout(TICK_S):  # the ping may block behind unsent data
                await self._ws.ping()

    async def _write(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            while (frame := self._outbox.frame()) is not None:
                payload, whole = frame
                sealed = self._sealer.seal(payload)
                self._unanswered = True
                await send(self._ws, sealed)
                self._carried(sealed, "sent")
                for each in whole:
                    if each.sent is not None:
                        each.sent()
                self._moved.set()


async def received(ws: Socket, note: Callable[[], None] | None = None) -> bytes:
    """Returns the next binary message, answering pings in the meantime.

    Args:
        ws: the WebSocket.
        note: called for every received message, including pings and pongs.

    Raises:
        Broken: the connection was lost.
        Rejected: the peer refused the connection or violated the protocol.
    """
    while True:
        try:
            message = await ws.receive()
            if note is not None:
                note()
            if message.type is aiohttp.WSMsgType.PING:
                await ws.pong(message.data)
            elif message.type is not aiohttp.WSMsgType.PONG:
                return _binary(message)
        except (OSError, RuntimeError, aiohttp.ClientError) as fault:
            raise Broken(_gone(fault)) from None


def _binary(message: aiohttp.WSMessage) -> bytes:
    if message.type is aiohttp.WSMsgType.BINARY:
        data: bytes = message.data
        return data
    if message.type is aiohttp.WSMsgType.CLOSE and message.data == REFUSED:
        code, _, detail = str(message.extra or "").partition(": ")
        raise Rejected(_rejection(code), detail, told=True)
    if message.type is aiohttp.WSMsgType.CLOSE:
        away = message.data == aiohttp.WSCloseCode.GOING_AWAY
        raise Broken("it was stopped" if away else "it closed the connection")
    if message.type in _ENDED:
        raise Broken("the connection was cut")
    error = message.data if message.type is aiohttp.WSMsgType.ERROR else None
    if isinstance(error, aiohttp.WebSocketError):
        large = error.code == aiohttp.WSCloseCode.MESSAGE_TOO_BIG
        raise Rejected(Rejection.TOO_LARGE if large else Rejection.MALFORMED, str(error))
    if error is not None:
        raise Broken(str(error) or type(error).__name__)
    raise Rejected(Rejection.MALFORMED, f"unexpected message of type {message.type.name}")


def _gone(fault: Exception) -> str:
    """Describes a connection failure without the library's internal wording."""
    cut = isinstance(fault, ConnectionError)
    return "the connection was cut" if cut else str(fault) or type(fault).__name__


async def send(ws: Socket, data: bytes) -> None:
    """Send one binary message.

    Raises:
        Broken: the connection is gone.
    """
    try:
        await ws.send_bytes(data)
    except (OSError, RuntimeError, aiohttp.ClientError) as error:
        raise Broken(_gone(error)) from None


async def refuse(ws: Socket, why: Rejected) -> None:
    """Closes a connection with a refusal reason, ignoring transport errors."""
    with suppress(OSError, RuntimeError, aiohttp.ClientError):
        await ws.close(code=REFUSED, message=str(why).encode()[:120].decode(errors="ignore").encode())


def brisk(transport_socket: socket.socket | None) -> None:
    """Limits the kernel's unsent bytes (``TCP_NOTSENT_LOWAT``), so that urgent messages leave promptly."""
    option = getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if transport_socket is not None and option is not None:
        with suppress(OSError, AttributeError):
            transport_socket.setsockopt(socket.IPPROTO_TCP, option, NOT_SENT_BYTES)


def _rejection(code: str) -> Rejection:
    try:
        return Rejection(code)
    except ValueError:
        return Rejection.OTHER
