"""The proxy's HTTP client. It sends each request once and byte for byte, and follows no redirect.

It uses h11 directly, because HTTP clients add, reorder or re-encode headers.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

import h11

from sidecar.base.resources.pacing import DENSE_BYTES, ReadPacer, take_turn
from sidecar.base.util.background import cancel_and_wait, spawn
from sidecar.recorder.proxy.envelope import Envelope, Streams
from sidecar.recorder.proxy.messages import Request, Response, UpstreamFailed
from sidecar.recorder.proxy.outbound.dialer import READ_BYTES, Dialer, UserProxy
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.routes import Origin, Refusal, split_target

KEEP_ALIVE_S = 4.0
"""Below the 5 s after which uvicorn and Node close an idle connection, so that no request races that close."""
HEAD_BYTES_MAX = 256 << 10
BUSY_ANSWERS = 16
"""Streamed answers are read in batches while so many are busy. Unlike A2A events, their tokens cost no commit."""
SHORT_CHUNKS = 4
"""The first chunks of a body never wait for a turn, because an error's body is read with a time limit."""
_EVENT_ENDS = (b"\n\n", b"\n\r\n")
_LAST_CHUNK = b"0\r\n\r\n"
_CHUNK_HEAD = re.compile(rb"([0-9a-fA-F]{1,8})\r\n")

_Server = tuple[Origin, Trust, UserProxy | None]
"""An upstream, how it was verified, and the proxy through which it was reached."""


class _Link:
    """One HTTP/1.1 connection to a server."""

    def __init__(self, streams: Streams) -> None:
        self.reader, self.writer = streams
        self.http = h11.Connection(h11.CLIENT, HEAD_BYTES_MAX)
        self.expiry: asyncio.Task[None] | None = None
        self.used_at: float | None = None
        self.was_reset = False

    def write(self, *events: h11.Event) -> None:
        if self.writer.is_closing():
            raise ConnectionResetError("the server has closed the connection")
        parts = [part for each in events for part in self.http.send_with_data_passthrough(each) or () if part]
        self.writer.writelines(parts)

    async def upload(self, chunks: AsyncIterator[bytes]) -> None:
        """Writes a body while it arrives. A server may answer and stop reading at any time."""
        try:
            async for chunk in chunks:
                try:
                    self.write(h11.Data(chunk))
                    await self.writer.drain()
                except OSError:
                    return
            self.write(h11.EndOfMessage())
        except (OSError, Refusal):  # the agent has cut its request off
            self.writer.transport.abort()

    async def read_head(self) -> h11.Response | h11.InformationalResponse:
        while isinstance(event := await self._next_event(), h11.Response | h11.InformationalResponse):
            if isinstance(event, h11.Response) or event.status_code == HTTPStatus.SWITCHING_PROTOCOLS:
                return event
        raise ConnectionResetError("the server has closed the connection")

    async def body(self, name: str) -> AsyncIterator[bytes]:
        chunks = 0
        try:
            while isinstance(event := await self._next_event(), h11.Data):
                if (chunks := chunks + 1) > SHORT_CHUNKS:
                    await take_turn()
                yield bytes(event.data)
        except (OSError, h11.RemoteProtocolError) as error:
            raise self._cut_off(name, error) from None

    async def batches(self, name: str, pacer: ReadPacer) -> AsyncIterator[bytes]:
        """Like ``body``, but joins the events that have come, and waits for more while many streams are busy."""
        batch, wait_s = bytearray(), 0.0
        # Between two chunks h11 has no state, so whole ones can pass it by. After anything else it reads them all.
        _, for_h11 = _whole_events(self.http.trailing_data[0])
        try:
            while not isinstance(event := self.http.next_event(), h11.EndOfMessage):
                if isinstance(event, h11.Data):
                    batch += event.data
                    if event.chunk_end and not batch.endswith(_EVENT_ENDS):  # it could not be split here again
                        yield bytes(batch)
                        batch, wait_s = bytearray(), 0.0
                        await take_turn()
                    continue
                if batch:
                    yield bytes(batch)
                    wait_s = pacer.note_read(id(self), len(batch))
                    batch.clear()
                data = await self._read_for(wait_s) or await self._read()
                events, for_h11 = (b"", data) if for_h11 else _whole_events(data)
                batch += events
                if for_h11 or not data:
                    self.http.receive_data(for_h11)
                await take_turn()
        except (OSError, h11.RemoteProtocolError) as error:
            yield bytes(batch)
            raise self._cut_off(name, error) from None
        yield bytes(batch)

    def _cut_off(self, name: str, error: Exception) -> UpstreamFailed:
        text = f"the upstream {name} cut its answer off: {type(error).__name__}"
        return UpstreamFailed(text, sent=True, was_reset=self.was_reset)

    async def _read_for(self, wait_s: float) -> bytes:
        """Returns what arrives within a time, or until the body ends. The next read repeats a failure."""
        data = b""
        if wait_s:
            with suppress(OSError):  # which includes TimeoutError
                async with asyncio.timeout(wait_s):
                    while (
                        len(data) < DENSE_BYTES and not data.endswith(_LAST_CHUNK) and (more := await self._read())
                    ):
                        data += more
        return data

    async def _next_event(self) -> object:
        while (event := self.http.next_event()) is h11.NEED_DATA:
            self.http.receive_data(await self._read())
        return event

    async def _read(self) -> bytes:
        try:
            return await self.reader.read(READ_BYTES)
        except OSError as error:
            # The reader raises at once, although it may hold bytes that came before the failure.
            unread = self.reader._buffer  # type: ignore[attr-defined]  # noqa: SLF001 - no public way gives them
            if not unread:
                self.was_reset |= isinstance(error, ConnectionResetError)
                raise
            rest = bytes(unread)
            unread.clear()
            return rest


class UpstreamClient:
    """Calls upstreams for one connection of the agent.

    It keeps a connection open between calls only as long as the agent does. A client that opens a new one for each
    call must not meet a server that is closing an old one.

    Attributes:
        on_closed: set if the agent's connection stands for one connection to one server. It is called when the
            server closes that, so that the client connects again, and fails there if the server is gone.
    """

    def __init__(self, pacer: ReadPacer | None = None) -> None:
        self._pacer = pacer or ReadPacer()
        self._idle: dict[_Link, _Server] = {}
        self.on_closed: Callable[[], None] | None = None

    async def connect(self, dialer: Dialer, origin: Origin) -> None:
        """Opens the connection for the first call. The caller applies the client's time limit.

        Raises:
            UpstreamFailed: there is none.
        """
        link = _Link(await dialer.open(origin, origin.authority, within_s=None))
        self._keep((origin, dialer.trust, dialer.proxy_for(origin)), link)

    def certificate(self) -> bytes:
        """Returns the certificate, as DER, of the server that ``connect`` has reached over TLS, or nothing."""
        sessions = (each.writer.get_extra_info("ssl_object") for each in self._idle)
        return next((each.getpeercert(binary_form=True) or b"" for each in sessions if each), b"")

    def close(self) -> None:
        """Closes the idle connections."""
        for each in self._idle:
            each.writer.transport.abort()
            assert each.expiry is not None
            each.expiry.cancel()
        self._idle.clear()

    @asynccontextmanager
    async def send(self, request: Request, envelope: Envelope, dialer: Dialer) -> AsyncIterator[Response]:
        """Sends a request, and yields the answer as soon as its head has arrived (``messages.Send``).

        Raises:
            UpstreamFailed: there is no answer. The text never holds the URL, which may hold a key.
        """
        origin, target = split_target(request.url, "")
        headers = [*envelope.for_upstream(origin, request)]
        if proxy := dialer.forwarder(origin):
            target, headers = origin.url + target, [*headers, *proxy.request_headers()]
        head = h11.Request(method=request.method, target=target, headers=headers)
        server, uploading = (origin, dialer.trust, dialer.proxy_for(origin)), None
        link = await self._take_idle(server, is_effect=request.effect)
        link = link or _Link(await dialer.open(origin, request.target))
        try:
            try:
                if envelope.upload is None:
                    link.write(head, h11.Data(request.body), h11.EndOfMessage())
                else:
                    link.write(head)
                    uploading = spawn(link.upload(envelope.upload()))
                answer = await link.read_head()
            except (OSError, h11.RemoteProtocolError) as error:
                text = f"the upstream {request.target} gave no answer: {type(error).__name__}"
                raise UpstreamFailed(text, sent=True, was_reset=link.was_reset) from None
            if answer.status_code == HTTPStatus.SWITCHING_PROTOCOLS:
                envelope.switched = (link.reader, link.writer), link.http.trailing_data[0]
            envelope.closes = self.on_closed is not None and _is_last(answer)
            envelope.is_batched = request.method == "POST" and _streams_events(answer)
            body = link.batches(request.target, self._pacer) if envelope.is_batched else link.body(request.target)
            yield Response(answer.status_code, envelope.answered(answer), body)
        finally:
            self._release(server, link)
            await cancel_and_wait(uploading)

    def _release(self, server: _Server, link: _Link) -> None:
        """Keeps a connection for the next call if its exchange is complete, and closes it otherwise."""
        done = link.http.states == {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}
        if link.http.our_state is h11.SWITCHED_PROTOCOL:
            link.writer.close()
        elif not done or link.http.trailing_data[0] or link.writer.transport.get_write_buffer_size():
            link.writer.transport.abort()
        else:
            link.http.start_next_cycle()
            link.used_at = time.monotonic()
            self._keep(server, link)

    def _keep(self, server: _Server, link: _Link) -> None:
        self._idle[link], link.expiry = server, spawn(self._expire(link))

    async def _expire(self, link: _Link) -> None:
        """Closes an idle connection after a while, or as soon as its server closes it or writes to it."""
        with suppress(OSError):
            async with asyncio.timeout(None if self.on_closed else KEEP_ALIVE_S):
                await link.reader.read(1)
        link.writer.transport.abort()
        if self._idle.pop(link, None) and self.on_closed:
            self.on_closed()

    async def _take_idle(self, server: _Server, *, is_effect: bool) -> _Link | None:
        """Returns a connection that the request may use. An effect needs one that has not been used."""
        while link := next((each for each in reversed(self._idle) if self._idle[each] == server), None):
            del self._idle[link]
            assert link.expiry is not None
            link.expiry.cancel()
            await asyncio.wait([link.expiry])  # the stream allows one reader at a time
            is_usable = link.used_at is None or (not is_effect and time.monotonic() - link.used_at < KEEP_ALIVE_S)
            if is_usable and not (link.reader.at_eof() or link.writer.is_closing()):
                return link
            link.writer.transport.abort()
        if self.on_closed:  # some servers serve one connection at a time
            self.close()
        return None


def _whole_events(data: bytes) -> tuple[bytes, bytes]:
    """Returns the content of the leading HTTP chunks that are whole and end an event, and the bytes after them."""
    events, at = [], 0
    while head := _CHUNK_HEAD.match(data, at):
        end = head.end() + int(head[1], 16)
        event = data[head.end() : end]
        if not (event.endswith(_EVENT_ENDS) and data.startswith(b"\r\n", end)):
            break
        events.append(event)
        at = end + 2
    return b"".join(events), data[at:]


def _is_last(answer: h11.Response | h11.InformationalResponse) -> bool:
    """Whether the server closes the connection after an answer."""
    options = b",".join(value for name, value in answer.headers if name == b"connection")
    return answer.http_version < b"1.1" or b"close" in options.lower()


def _streams_events(answer: h11.Response | h11.InformationalResponse) -> bool:
    """Whether an answer is a plain stream of server-sent events, whose chunks can be joined and split again."""
    headers = dict(answer.headers)
    is_plain = b"transfer-encoding" in headers and b"content-encoding" not in headers
    return (
        answer.status_code == HTTPStatus.OK
        and is_plain
        and b"text/event-stream" in headers.get(b"content-type", b"")
    )
