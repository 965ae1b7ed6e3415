"""A client's own HTTP request, and the tap through which the agent's response to it reaches the client.

The sidecar parses both for the journal, and passes their bytes on. A frame leaves the tap only after its events
are committed. When the response breaks off, the client goes on from the journal at the tap's ``position``.
"""

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from bridge.jsontext import parse_stored, write
from bridge.sse import Frame
from sidecar.base.records import Json

RawHeaders = list[tuple[bytes, bytes]]

BACKLOG_BYTES_MAX = 16 << 20
"""A client that falls further behind the agent reads on from the journal."""
_WINDOW = 1 << zlib.MAX_WBITS
"""zlib looks no further back, so compressing a longer request would only take time."""


class ClientRequest(NamedTuple):
    """A client's HTTP request, without the end-to-end headers, which are kept with its task.

    Attributes:
        target: the path at the agent and the query, as they were sent.
        headers: those that describe this request alone, such as its host and its media types.
    """

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes

    def to_json(self, known: bytes) -> Json:
        """Returns the request as a JSON object, compressed against a text that it repeats. It may hold secrets."""
        packer = zlib.compressobj(6 if len(self.body) <= _WINDOW else 0, memLevel=4, zdict=known)
        head = write({"method": self.method, "target": self.target, "headers": self.headers})
        return {"zlib": b64encode(packer.compress(head + b"\n" + self.body) + packer.flush()).decode()}

    @classmethod
    def from_json(cls, value: Json, known: bytes) -> ClientRequest:
        """Parses the output of ``to_json``. Raises ``zlib.error`` if ``known`` is another text."""
        head, _, body = zlib.decompressobj(zdict=known).decompress(b64decode(value["zlib"])).partition(b"\n")
        return cls(**parse_stored(head), body=body)


class ResponseHead(NamedTuple):
    """The status and the end-to-end headers of the agent's response.

    Attributes:
        is_framed: the body is passed on frame by frame. Otherwise the client gets all of it or nothing.
        is_sse: the body consists of server-sent events.
    """

    status: int
    headers: RawHeaders
    is_framed: bool = False
    is_sse: bool = False


class ResponseSink(Protocol):
    """The response to the client."""

    def can_relay(self, head: ResponseHead) -> bool:
        """Returns whether the body of a response with this head fits what the client has been sent."""
        ...

    async def relay(self, head: ResponseHead, body: bytes, *, is_last: bool) -> None:
        """Writes a part of the agent's body, after the head if the response has not begun."""
        ...


class Commits(Protocol):
    """The journal on whose commits the frames wait."""

    committed: int

    @property
    def is_lost(self) -> bool: ...  # noqa: D102

    def wake_followers(self) -> None: ...  # noqa: D102


class _Held(NamedTuple):
    frame: Frame
    events: Sequence[Json]
    is_error: bool


class ResponseTap:
    """Carries the agent's response to one client.

    The link puts frames in, the task's owner releases them, and the client's handler writes them out.

    Attributes:
        request: the client's request. The owner drops a large one once it is sent.
        journal: set by the owner before the request is sent.
        is_open: the agent has the request, and its response stands in for the journal's events.
        position: the journal position up to which the client has the events.
        is_delivered: the client has the whole response.
        has_result: the response to a read is no error.
        tries: how often the request has been sent.
        has_event_ids: the agent's frames have ids of their own.
        has_unparsed: a frame looks like an event, and is not valid JSON.
    """

    def __init__(self, request: ClientRequest, sink: ResponseSink) -> None:
        self.request: ClientRequest | None = request
        self.journal: Commits | None = None
        self.is_open = self.has_event_ids = self.has_unparsed = self.has_result = False
        self.position = self.tries = 0
        self._sink, self._head = sink, ResponseHead(0, [])
        self._held: deque[_Held] = deque()
        self._released: deque[tuple[int, bytes]] = deque()
        self._backlog = self._released_to = 0
        self._has_ended = self._is_complete = self._is_closed = self.is_delivered = False

    # --- The link's side. ----------------------------------------------------------------------------------------

    def begin(self) -> bool:
        """Prepares for a response. Returns False if the client has had events of another, or of the journal."""
        if self._is_closed or self._released_to:
            return False
        self.forget()
        self.is_open, self.tries = True, self.tries + 1
        return True

    def on_head(self, head: ResponseHead) -> None:
        """Takes the response's head. That of an event stream is passed on at once."""
        if self.is_open and not self._sink.can_relay(head):
            self.close()
        self._head = head
        if head.is_framed and head.is_sse:
            self.on_frame(Frame([]))

    def on_sse(self) -> None:
        """Notes that the body consists of server-sent events, whatever its media type."""
        self._head = self._head._replace(is_sse=True)

    def on_frame(self, frame: Frame, events: Sequence[Json] = (), *, is_error: bool = False) -> None:
        """Takes the next bytes. An error is held back until it is certain that no re-run follows."""
        if not self.is_open:
            return
        self.has_event_ids = self.has_event_ids or (self._head.is_sse and bool(frame.id))
        if events or is_error or self._held or not self._head.is_framed:
            self._held.append(_Held(frame, events, is_error))
        else:
            self._queue(self._released_to, frame.raw)

    def on_body(self, body: bytes) -> None:
        """Takes the rest of a response that is read as a whole."""
        if self.is_open:
            self._held.append(_Held(Frame([body]), [{}], False))
        self.on_end()

    def on_end(self) -> None:
        """Notes that the agent has ended the response, or sent an error."""
        self._has_ended = self.is_open

    # --- The owner's side. ---------------------------------------------------------------------------------------

    def release(self, positions: Mapping[int, int], tip: int, *, has_all: bool, ends_turn: bool) -> None:
        """Lets the frames whose events have been written go to the client, once they are committed.

        Args:
            positions: by the ``id`` of each event that has just been written, the position of its last entry.
            tip: the journal's last position.
            has_all: no event is being held back.
            ends_turn: the journal has the end of the turn, so that the client needs nothing but this response.
        """
        is_whole = self._has_ended and has_all and not (self._head.is_framed and self._head.is_sse)
        self._is_complete = self.is_open and (ends_turn or (is_whole and not self.ends_in_error))
        while self.is_open and self._held:
            frame, events, is_error = self._held[0]
            at = positions.get(id(events[-1]), 0) if events and self._head.is_framed else 0
            is_written = self._head.is_framed and not is_error and (has_all or at or not events)
            if not (self._is_complete or is_written):
                break
            self._held.popleft()
            is_numbered = at and self._head.is_sse and not self.has_event_ids
            raw = b"".join((b"id: %d\n" % at, *frame.lines)) if is_numbered else frame.raw
            if events or not self._head.is_framed:
                self._released_to = max(self._released_to, at or tip)
            self._queue(self._released_to, raw)
        if self._is_complete:
            self._released_to = tip
            self._queue(tip, b"")
            self.stop()

    def stop(self) -> None:
        """Releases nothing more of this response. The client gets the journal's further events."""
        if self.is_open and self.journal is not None:
            self.journal.wake_followers()
        self.is_open = False

    def forget(self) -> None:
        """Like ``stop``, for the response of a lost run: its error is not the task's."""
        self.stop()
        self._held.clear()
        self._has_ended = False

    def close(self) -> None:
        """Like ``forget``, and no later response is relayed either."""
        self.forget()
        self._is_closed = True

    def _queue(self, position: int, raw: bytes) -> None:
        is_behind = self._backlog > BACKLOG_BYTES_MAX and not self._is_complete
        self._released.append((position, raw))
        self._backlog += len(raw)
        if is_behind:
            self.close()
        if self.journal is not None and position <= self.journal.committed:
            self.journal.wake_followers()

    # --- The client's side. --------------------------------------------------------------------------------------

    @property
    def is_complete(self) -> bool:
        """Whether the response is all that the client needs, though it may still wait for a commit."""
        return self._is_complete

    @property
    def is_busy(self) -> bool:
        """Whether the client must wait for the response instead of reading the journal."""
        return self.is_open or bool(self._released)

    @property
    def awaits_first_response(self) -> bool:
        """Whether the client may yet get the head of the agent's response, and nothing has been lost."""
        return self.tries == 1 and (self.is_busy or self._has_ended)

    @property
    def ends_in_error(self) -> bool:
        """Whether the response has an error that the client has not been sent."""
        return self._has_ended and any(held.is_error for held in self._held)

    async def flush(self) -> None:
        """Writes the frames that are committed. Those that never will be are dropped."""
        released, journal, pieces = self._released, self.journal, list[bytes]()
        fits = not released or self._sink.can_relay(self._head)  # a keep-alive may have begun the response
        while journal is not None and fits and released and released[0][0] <= journal.committed:
            self.position, raw = released.popleft()
            self._backlog -= len(raw)
            pieces.append(raw)
        if self.is_busy and (not fits or (journal is not None and journal.is_lost)):
            released.clear()
            self._is_complete = False
            self.forget()
        if pieces:
            self.is_delivered = self._is_complete and not released
            await self._sink.relay(self._head, b"".join(pieces), is_last=self.is_delivered)

    async def deliver_rest(self) -> bool:
        """Sends the held frames if the agent has ended its response. Returns whether the client has it all."""
        if self._has_ended and not self.is_delivered and self._sink.can_relay(self._head):
            self.is_delivered = True
            await self._sink.relay(self._head, b"".join(held.frame.raw for held in self._held), is_last=True)
        return self.is_delivered


class Relayed(NamedTuple):
    """A request to send in place of one that the sidecar would write, and the tap for its response, if any."""

    request: ClientRequest
    tap: ResponseTap | None = None
