"""One connection from the agent: HTTP/1.1 messages through h11, and the switch to a tunnel after ``CONNECT``."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from http.client import responses
from typing import cast

import h11

from bridge import sse
from sidecar.base.net.server import HEAD_BYTES_MAX, SLOWEST_BYTES_PER_S, ClientLimits
from sidecar.base.system.sockets import Ends
from sidecar.base.util.background import fair_timeout
from sidecar.recorder.proxy.envelope import Envelope, Streams
from sidecar.recorder.proxy.messages import Headers, Response
from sidecar.recorder.proxy.routes import Refusal

IDLE_S = 120.0
"""The longest wait for a request's head. It exceeds the clients' idle limits, so that they close first."""
LINGER_S = 2.0
POLL_S = 0.01
READ_BYTES = 1 << 20
PEEK_BYTES = 32 << 10


class Connection:
    """The server's side of one connection. Every method raises ``OSError`` if the connection is lost.

    Attributes:
        before_copy: is awaited before a tunnel passes on bytes of the client. An ``OSError`` closes the tunnel.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, limits: ClientLimits) -> None:
        self._reader, self._writer, self._limits = reader, writer, limits
        self._http = h11.Connection(h11.SERVER, HEAD_BYTES_MAX)
        self._method = b""
        self.before_copy: Callable[[], Awaitable[None]] | None = None

    @property
    def ends(self) -> Ends:
        """The client's address and the proxy's."""
        client, proxy = (self._writer.get_extra_info(each) or ("", 0) for each in ("peername", "sockname"))
        return (client[0], client[1]), (proxy[0], proxy[1])

    def close_if_idle(self) -> None:
        """Closes the connection, unless a request has begun to arrive."""
        if self._http.their_state is not h11.IDLE or self._http.trailing_data[0] or self._writer.is_closing():
            return
        with suppress(OSError), self._writer.get_extra_info("socket").dup() as duplicate:
            if duplicate.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                return
        if not self._reader._buffer:  # type: ignore[attr-defined]  # noqa: SLF001 - no public way tells this
            self._writer.close()

    def close_unanswered(self) -> None:
        """Closes without waiting for the client's end of TLS, which Java's client sends only after ours of TCP."""
        if (own := self._writer.get_extra_info("socket")) is not None and not self._writer.is_closing():
            with suppress(OSError), own.dup() as duplicate:
                self._writer.close()
                duplicate.shutdown(socket.SHUT_RD)  # the transport then sends its buffer, and closes

    def reset(self) -> None:
        """Ends the connection with a TCP reset."""
        with suppress(OSError):
            linger = struct.pack("ii", 1, 0)
            self._writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        self._transport.abort()

    async def read_head(self) -> h11.Request | None:
        """Returns the head of the next request, or None if no other request follows.

        Raises:
            Refusal: the request is malformed.
        """
        if self._http.states == {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
            self._http.start_next_cycle()
        if self._http.our_state is not h11.IDLE:
            return None
        self._method = b""
        async with asyncio.timeout(IDLE_S):
            head = await self._next_event()
        if not isinstance(head, h11.Request):
            return None
        self._method = head.method
        return head

    async def body(self, *, paced: bool = False) -> AsyncIterator[bytes]:
        """Yields the body of the current request.

        Args:
            paced: a client that sends too slowly gets a ``TimeoutError``.

        Raises:
            Refusal: it is malformed.
        """
        loop, left_s = asyncio.get_running_loop(), self._limits.body_timeout_s
        while True:
            if self._http.they_are_waiting_for_100_continue:
                await self._send(h11.InformationalResponse(status_code=100, headers=[], reason="Continue"))
            async with fair_timeout(left_s if paced else None) as limit:
                event = await self._next_event()
            if not isinstance(event, h11.Data):
                return
            left_s = (limit.when() or 0) - loop.time() + len(event.data) / SLOWEST_BYTES_PER_S
            left_s = min(left_s, self._limits.body_timeout_s)
            yield event.data

    async def skip_body(self) -> None:
        """Reads to the end of a request whose body means nothing."""
        async for _ in self.body(paced=True):
            pass

    async def on_hang_up(self, notify: Callable[[], None]) -> None:
        """Calls ``notify`` if the agent closes the connection. Run it while a request is being answered."""
        with suppress(OSError):
            while pipelined := await self._reader.read(READ_BYTES):
                self._http.receive_data(pipelined)
                if len(self._http.trailing_data[0]) > READ_BYTES:
                    return
        self._writer.close()  # a write could still succeed, and the answer would count as delivered
        notify()

    @property
    def may_respond(self) -> bool:
        """Whether the current request's response has not begun."""
        return self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE)

    async def stream(self, response: Response, envelope: Envelope) -> None:
        """Writes a response chunk by chunk. If its body raises, the response stays unfinished."""
        await self._send(envelope.response_head(response))
        if envelope.switched is not None:
            server, first_bytes = envelope.switched
            await self._write(first_bytes)
            await self.splice(server)
            return
        async for chunk in response.body:
            if chunk and self._method != b"HEAD" and response.status not in (204, 304):
                framed = self._http.send(h11.Data(chunk))
                is_chunked = len(framed) > len(chunk)
                if envelope.is_batched and is_chunked:  # some clients take each chunk for one event
                    events = [frame.raw for frame in sse.split(chunk)]
                    framed = b"".join([b"%x\r\n%b\r\n" % (len(event), event) for event in events])
                await self._write(framed)
        # An agent that has all the bytes of a content-length may have hung up already, and needs no more.
        if last_chunk := self._http.send(h11.EndOfMessage()):
            await self._write(last_chunk)

    async def finish(self, status: int, headers: Headers, body: bytes) -> None:
        """Writes the connection's last response."""
        head = _head(status, [*headers, ("content-length", str(len(body))), ("connection", "close")])
        await self._send(head, h11.Data(b"" if self._method == b"HEAD" else body), h11.EndOfMessage())
        await self.linger()

    async def linger(self) -> None:
        """Drops the unread rest of a request. Closing would reset the connection, and lose the response."""
        if self._http.their_state in (h11.SEND_BODY, h11.ERROR):
            async with asyncio.timeout(LINGER_S):
                while await self._reader.read(READ_BYTES):
                    pass

    # --- tunnels ----------------------------------------------------------------------------------------------

    async def accept_tunnel(self, headers: Headers = ()) -> None:
        """Accepts a ``CONNECT``, and leaves the client's first bytes in the socket for ``peek``."""
        self._transport.pause_reading()
        await self._send(_head(200, headers))

    async def hand_over(self) -> Streams:
        """Accepts a request, and returns the connection for another protocol. The client must wait for that."""
        await self._send(_head(200, []))
        return self._reader, self._writer

    async def peek(self, is_enough: Callable[[bytes], bool]) -> bytes:
        """Returns the first bytes in a tunnel, without reading them."""
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        async with asyncio.timeout(IDLE_S):
            with self._writer.get_extra_info("socket").dup() as duplicate:
                loop.add_reader(duplicate.fileno(), readable.set)
                try:
                    await readable.wait()
                finally:
                    loop.remove_reader(duplicate.fileno())
                # The socket stays readable, so the rest of a first message in several packets must be polled for.
                while seen := bytes(duplicate.recv(PEEK_BYTES, socket.MSG_PEEK)):
                    if is_enough(seen):
                        break
                    await asyncio.sleep(POLL_S)
                return seen

    async def intercept(self, tls: ssl.SSLContext | None) -> None:
        """Takes the server's place in the tunnel."""
        self._http = h11.Connection(h11.SERVER, HEAD_BYTES_MAX)
        if tls is None:
            self._transport.resume_reading()
        else:
            await self._writer.start_tls(tls)

    async def splice(self, server: Streams) -> None:
        """Copies bytes to and from a server until both sides have finished."""
        reader, writer = server
        self._transport.resume_reading()
        writer.write(self._http.trailing_data[0])
        await asyncio.gather(_copy(self._reader, writer, self.before_copy), _copy(reader, self._writer))

    @property
    def _transport(self) -> asyncio.Transport:
        return cast("asyncio.Transport", self._writer.transport)

    # --- bytes ------------------------------------------------------------------------------------------------

    async def _next_event(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(READ_BYTES))
        except h11.RemoteProtocolError as error:  # its text may quote a credential
            text = "the request is not valid HTTP/1.1, or its head is too large; the proxy's scheme is http"
            raise Refusal(error.error_status_hint, "proxy_bad_request", text) from None
        return event

    async def _send(self, *events: h11.Event) -> None:
        await self._write(b"".join([self._http.send(event) or b"" for event in events]))

    async def _write(self, data: bytes) -> None:
        if self._writer.is_closing():
            raise ConnectionResetError("the agent has closed the connection")
        self._writer.write(data)
        try:
            await self._writer.drain()
        except OSError as error:  # a TLS error is no ConnectionError
            raise ConnectionResetError("the agent has closed the connection") from error


def _head(status: int, headers: Headers) -> h11.Response:
    encoded = [(name.encode("latin-1"), value.encode("latin-1", "replace")) for name, value in headers]
    return h11.Response(status_code=status, headers=encoded, reason=responses.get(status, ""))


async def _copy(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, before: Callable[[], Awaitable[None]] | None = None
) -> None:
    """Copies one direction of a tunnel, and passes on its end."""
    try:
        while chunk := await reader.read(READ_BYTES):
            if before is not None:
                await before()
            if writer.is_closing():
                break
            writer.write(chunk)
            await writer.drain()
        if not writer.is_closing() and writer.can_write_eof():
            writer.write_eof()
        else:  # TLS cannot close one direction only
            writer.close()
    except OSError:
        writer.close()
