"""HTTP responses to operations, for any binding: immediate, blocking or streamed.

The table of operations determines the kind of response, and the binding's ``ResponseFormat`` its encoding. A
client's disconnect ends only its response, never its task.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from math import inf
from typing import NamedTuple

from bridge.a2a.protocol.dialect import Operation
from bridge.a2a.protocol.extension import URI
from bridge.a2a.protocol.faults import A2AFault, error_details
from sidecar.base.errors import RpcError
from sidecar.base.exchange import ResponseTap
from sidecar.base.net.bodies import BodyTooLarge, ClientGone, read_body
from sidecar.base.ports import Observer
from sidecar.base.records import NOT_JOURNALLED, AcceptedMessage, Frame
from sidecar.base.telemetry.requests import request_notes
from sidecar.relay import legacy
from sidecar.relay.front.asgi import JSON, Headers, Receive, Scope, Send, respond
from sidecar.relay.front.errors import Failure, is_final_error, too_large
from sidecar.relay.front.keepalive import KeptAliveResponse, Outcome, ResponseTracker
from sidecar.relay.front.operations import FORWARDED, Call, Operations
from sidecar.relay.front.request import extension_echo, keep_alive
from sidecar.relay.front.settings import FrontSettings


class EventStream(KeptAliveResponse):
    """Writes one response as server-sent events.

    - A keep-alive is a comment line between events, *without* a blank line after it. Once an ``id:`` has been
      seen, a blank line makes some parsers dispatch an empty event.
    - The response starts with its first frame or keep-alive, so that an earlier error still gets its own status.
    - The headers tell proxies not to buffer or cache the stream.

    Args:
        send, keep_alive_s, headers: see the base class.
        before: the bytes before an event in its data line.
        after: the bytes after it.
        framed: an error is sent as an ordinary frame, even if it is the first, as A2A 0.3 requires.
    """

    def __init__(
        self,
        send: Send,
        *,
        before: bytes,
        after: bytes,
        keep_alive_s: float,
        headers: Iterable[tuple[bytes, bytes]] = (),
        framed: bool = False,
    ) -> None:
        super().__init__(send, keep_alive_s, (b"content-type", b"text/event-stream"), headers)
        self._before = b"\ndata: " + _one_line(before)  # it may hold the client's request id
        self._after = after + b"\n\n"
        self._framed = framed

    async def frames(self, batch: Sequence[Frame]) -> None:
        """Writes a batch in one chunk, with one SSE event per frame."""
        before, after = self._before, self._after
        if not self._is_sse:  # the agent has begun the response with lines of JSON
            before, after = before.removeprefix(b"\ndata: "), after[:-1]
            await self._write(b"".join([before + _one_line(event) + after for _, event, *_ in batch]))
            return
        if batch[0].seq == NOT_JOURNALLED:  # unjournalled events get no id, since a client cannot resume from them
            await self._write(b"".join([before[1:] + _one_line(event) + after for _, event, *_ in batch]))
            return
        await self._write(
            b"".join([b"id: %d%b%b%b" % (seq, before, _one_line(event), after) for seq, event, *_ in batch])
        )

    async def close(self) -> None:
        """Ends the response."""
        async with self._writing:
            if not self._ended:
                await self._start()
                await self._end(b"")

    async def fail(self, failure: Failure) -> bool:
        """Ends the response with an error: as the whole response if nothing was sent, else as a last frame.

        An error is not a journalled event, so its frame has no id. Returns True: it is always well-formed.
        """
        async with self._writing:
            if self._ended:
                pass
            elif not self._is_sse:
                await self._end(_one_line(failure.body) + b"\n")
            elif self._framed and (self._started or failure.status == 200):
                await self._start()
                await self._end(b"data: " + _one_line(failure.body) + b"\n\n")
            elif self._started:
                await self._end(b"event: error\ndata: " + _one_line(failure.body) + b"\n\n")
            else:
                self._ended = True
                await respond(self._send, *failure.response(self._headers))
        return True

    async def _end(self, chunk: bytes) -> None:
        self._ended = True
        await self._send({"type": "http.response.body", "body": chunk})


def _one_line(event: bytes) -> bytes:
    """Returns equivalent JSON text without any character that a reader may take for a line break.

    CR and LF are white space in JSON; in an SSE frame they would end the data. The separators of Unicode are
    escaped: SSE does not end lines there, but httpx's ``aiter_lines`` does, and the SDK's client reads with it.
    """
    if b"\n" in event or b"\r" in event:
        event = event.translate(_BREAKS_TO_SPACE)
    if not event.isascii():
        for raw, escaped in _SEPARATORS:
            event = event.replace(raw, escaped)
    return event


_BREAKS_TO_SPACE = bytes.maketrans(b"\r\n", b"  ")
_SEPARATORS = ((b"\xe2\x80\xa8", b"\\u2028"), (b"\xe2\x80\xa9", b"\\u2029"), (b"\xc2\x85", b"\\u0085"))


class BlockingResponse(KeptAliveResponse):
    """One JSON response that is kept alive with leading white space. Errors are ``application/json``.

    Stock clients time out after five silent seconds. JSON allows leading white space, so sending spaces lets a
    blocking call outlast long work or a takeover. The first space commits the status 200; ``fail`` makes sure that
    a later error is not mistaken for a result.
    """

    async def finish(self, body: bytes) -> None:
        """Writes the value and ends the response."""
        async with self._writing:
            if self._ended:
                return
            self._ended = True
            if self._started:
                await self._send({"type": "http.response.body", "body": body})
            else:
                await respond(self._send, 200, body, (self._media, *self._headers))

    async def fail(self, failure: Failure) -> bool:
        """Writes an error and ends the response.

        If the status 200 has been sent and the body alone does not mark an error, the response is left unfinished.
        No client can then take it for a result, and the error is still readable in it (decision 0005).

        Returns:
            Whether the client received a well-formed error.
        """
        async with self._writing:
            if self._ended:
                return True
            self._ended = True
            if not self._started:
                await respond(self._send, *failure.response(self._headers))
                return True
            whole = failure.complete
            await self._send({"type": "http.response.body", "body": failure.body, "more_body": not whole})
            return whole


# -----------------------------------------------------------------------------------------------------------------
# The responder.


DRAINED = RpcError(
    -32603,
    "The sidecar is shutting down and the outcome is unknown: send the same messageId again to another sidecar",
    error_details("Internal", {"code": "draining", "retryable": "true"}),
)


STALE = (b"dhp-stale", b"?1")
UNJOURNALLED = (b"dhp-unjournalled", b"?1")
"""The header values are RFC 9651 booleans."""

Converter = Callable[[bytes], Awaitable[bytes]]


class ResponseFormat(NamedTuple):
    """The encoding of one request's answers in its binding.

    Attributes:
        before: the bytes before a result or a stream event.
        after: the bytes after it.
        media: the content type of a result.
        failure: encodes an error.
        empty_result: the result of an operation that returns nothing.
        convert: converts a result or event to another A2A version; None for 1.0.
        framed: an error is sent as a stream frame, even if it is the first.
    """

    before: bytes
    after: bytes
    media: tuple[bytes, bytes]
    failure: Callable[[Exception], Failure]
    empty_result: bytes
    convert: Converter | None = None
    framed: bool = False

    def enclose(self, result: bytes) -> bytes:
        """Returns the body of a response with this result."""
        return b"%b%b%b" % (self.before, result, self.after)

    async def converted(self, value: bytes) -> bytes:
        """Returns a result or an event in the client's A2A version. A result that a tap has delivered is empty."""
        return value if self.convert is None or not value else await self.convert(value)

    async def frames(self, batch: list[Frame]) -> list[Frame]:
        """Returns a stream's frames in the client's A2A version."""
        return [each._replace(event=await self.converted(legacy.event_of(each))) for each in batch]


def marks(operations: Operations, observer: Observer) -> Headers:
    """Returns the header that marks an answer as stale or unjournalled, as of this call."""
    if not operations.is_journalled:
        return [UNJOURNALLED]
    if not operations.stale:
        return []
    observer.count("front.stale")
    return [STALE]


class Responder:
    """Writes the responses to parsed requests.

    Args:
        response_tracker: tracks the front's long-running responses.
    """

    def __init__(
        self,
        operations: Operations,
        response_tracker: ResponseTracker,
        settings: FrontSettings,
        observer: Observer,
    ) -> None:
        self._operations = operations
        self._response_tracker = response_tracker
        self._keep_alive_s, self._bytes_max = settings.keep_alive_s, settings.request_bytes_max
        self._observer = observer

    async def read_request(
        self, scope: Scope, receive: Receive, send: Send, encode: Callable[[Exception], bytes]
    ) -> bytes | None:
        """Returns a request's body; None if its client has left, or was sent the error that it is too large."""
        try:
            return await read_body(scope, receive, self._bytes_max)
        except BodyTooLarge:
            await respond(send, 413, encode(too_large(self._bytes_max)), (JSON, (b"connection", b"close")))
        except ClientGone:
            pass
        return None

    async def respond(
        self, operation: Operation, call: Call, wire_format: ResponseFormat, receive: Receive, send: Send
    ) -> None:
        """Runs an operation and writes its response.

        Raises:
            Exception: only before the response has started; pass it to ``refuse``.
        """
        call, journal = await self._operations.locate(operation, call)
        if call.pass_on is not None and self._operations.is_agents(operation, call, journal):
            await call.pass_on()
            return
        operations = await self._operations.for_request(operation, call, journal)
        tap = None
        if operations.is_journalled and call.request is not None and operation.name in FORWARDED:
            tap = ResponseTap(call.request, BlockingResponse(send, inf))
            if await self._operations.forward(operation, call, journal, tap) and await tap.deliver_rest():
                return
        try:
            if (unary := operations.unary.get(operation.name)) is not None:
                body = wire_format.enclose(
                    await wire_format.converted(await unary(call)) or wire_format.empty_result
                )
                headers = (wire_format.media, *extension_echo(call), *marks(operations, self._observer))
                await respond(send, 200, body, headers)
                return
            with call.quota.stream() if operation.streaming else nullcontext():
                await self._respond_kept_alive(operations, operation, call, wire_format, receive, send)
        except (A2AFault, RpcError):
            if tap is None or tap.has_result or not await tap.deliver_rest():  # the same as for an unknown id
                raise

    def count_request(self, method: str, *, is_operation: bool = True) -> None:
        """Counts a request under its operation's name, or under a word for one that names none."""
        self._observer.count("front.requests", method=method)
        if is_operation:
            request_notes().on_method(method)

    async def refuse(self, error: Exception, wire_format: ResponseFormat, send: Send) -> None:
        """Writes an error response, unless the error is that the client has left."""
        if not isinstance(error, ClientGone):
            await respond(send, *self._failure(error, wire_format).response())

    async def _respond_kept_alive(
        self,
        operations: Operations,
        operation: Operation,
        call: Call,
        wire_format: ResponseFormat,
        receive: Receive,
        send: Send,
    ) -> None:
        """Writes a stream or a blocking response, for as long as its client stays."""
        keep_alive_s, applied = keep_alive(call, self._keep_alive_s)
        headers = call.response_headers.add(*extension_echo(call), *applied, *marks(operations, self._observer))
        response: EventStream | BlockingResponse
        if operation.streaming:
            response = EventStream(
                send,
                before=wire_format.before,
                after=wire_format.after,
                keep_alive_s=keep_alive_s,
                headers=headers,
                framed=wire_format.framed,
            )
        else:
            response = BlockingResponse(send, keep_alive_s, wire_format.media, headers)
        call = _with_tap(call, response, is_quiet=not applied) if operation.kind == "send" else call

        async def work() -> None:
            sent: AcceptedMessage | None = None
            try:
                if operation.kind == "send":
                    sent = await operations.send(call, unary=not operation.streaming)
                if isinstance(response, EventStream):
                    async for batch in operations.events(sent, call):
                        await response.frames(
                            batch if wire_format.convert is None else await wire_format.frames(batch)
                        )
                    await response.close()
                else:
                    value = await wire_format.converted(await operations.result(sent, call))
                    value = wire_format.enclose(value)
                    await response.finish(value)
            except Exception as error:  # noqa: BLE001 - a client is always answered
                if not (await response.fail(self._failure(error, wire_format)) and is_final_error(error)):
                    return
            if sent is not None:
                operations.answered(sent)

        try:
            outcome = await self._response_tracker.run_watched(work(), receive, response.pulse)
        finally:
            if call.tap is not None:
                call.tap.close()
        if outcome is Outcome.DRAINED:
            await response.fail(wire_format.failure(DRAINED))
        if operation.streaming:
            self._observer.count("front.streams", outcome=outcome.value)
        else:
            self._observer.count("front.answers", outcome=outcome.value)

    def _failure(self, error: Exception, wire_format: ResponseFormat) -> Failure:
        self._observer.count("front.errors", kind=type(error).__name__)
        request_notes().on_error(error)
        return wire_format.failure(error)


def _with_tap(call: Call, response: KeptAliveResponse, *, is_quiet: bool) -> Call:
    """Returns a send with the tap for the agent's response. ``is_quiet``: no keep-alive precedes its head."""
    if call.request is None:
        return call
    tap = ResponseTap(call.request, response)
    if URI in call.extensions:  # its events get the task's owner
        tap.close()
    elif is_quiet:
        response.is_quiet = lambda: tap.awaits_first_response
    return replace(call, request=None, tap=tap)  # the owner drops a large request once it is sent
