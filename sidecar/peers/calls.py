"""Client side of RPC on one connection: tracks each request until its reply, timeout or disconnect.

Requests are never retried here, because only the caller knows whether a retry is safe. Pending requests are
bounded in number and size. A timeout starts when the request's last byte is handed to the connection, so a large
journal on a slow link is not mistaken for a silent peer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from sidecar.errors import PeerUnavailable
from sidecar.peers import frames
from sidecar.peers.channel import Channel
from sidecar.peers.frames import MESSAGE_BYTES_MAX, PART_BYTES, PIECES_AHEAD, Answer, Failed, Message, Pushed
from sidecar.peers.kinds import Kind
from sidecar.peers.packing import Malformed
from sidecar.peers.sealing import Rejected, Rejection
from sidecar.sizes import QUEUE_CHARGE_MAX, SLOWEST_BYTES_PER_S

A = TypeVar("A")
B = TypeVar("B")

TIMEOUT_S = 2.0
UNANSWERED_MAX = 16384
UNANSWERED_BYTES_MAX = 48 << 20
"""Limit on the bytes of pending requests; half the server's limit, so that *busy* replies are rare.

The last request admitted may exceed it. Otherwise a very large request could never be sent on a busy link.
"""

BULKY_GROWTH_MAX, BULKY_GROWTH_S = 8, 30.0
"""Each timeout of a bulky request doubles the timeout of such requests, up to this factor and for this long.

A peer reads a large entry completely before it sends the first byte.
"""

LOOK_S = 0.1


@dataclass(slots=True)
class _Pending:
    kind: Kind[Any, Any]
    future: asyncio.Future[Any]
    size: int
    timeout_s: float
    due: float = float("inf")


class _Subscription:
    """State of one subscription: the pushed items not yet consumed, and how it ended."""

    def __init__(self) -> None:
        self.pieces: deque[Any] = deque()
        self.ended = False
        self.error: PeerUnavailable | None = None
        self.news = asyncio.Event()

    def end(self, error: PeerUnavailable | None) -> None:
        self.ended, self.error = True, error
        self.news.set()


class Calls:
    """The pending requests and subscriptions of one connection.

    Args:
        channel: the connection.
        who: the peer's name, for error messages.
        malformed: called with the error code of a reply that cannot be decoded.
    """

    def __init__(self, channel: Channel, who: str, malformed: Callable[[str], None]) -> None:
        self._channel, self._who, self._malformed = channel, who, malformed
        self._loop = asyncio.get_running_loop()
        self._pending: dict[int, _Pending] = {}
        self._subscriptions: dict[int, tuple[Kind[Any, Any], _Subscription]] = {}
        self._bytes = 0
        self._last_id = 0
        self._part_bytes = 0
        self._storing_until = 0.0
        self._grown = 1, 0.0
        self._looking: asyncio.TimerHandle | None = None
        self._over = ""

    @property
    def part_bytes(self) -> int:
        """See ``Channel.part_bytes``."""
        return self._channel.part_bytes

    def ask(self, kind: Kind[A, B], asked: A, timeout_s: float = TIMEOUT_S) -> asyncio.Future[B]:
        """Queues a request and returns a future for the reply, which can fail only with ``PeerUnavailable``."""
        if self._over:
            return failed(PeerUnavailable(self._over))
        try:
            data = frames.ask(self._last_id + 1, kind.name, kind.asked.pack(asked))
        except (ValueError, OverflowError) as error:  # a lone surrogate, or an integer out of range
            return failed(PeerUnavailable(f"{self._who}: {kind.name} cannot be sent: {error}"))
        size = len(data)
        if size > MESSAGE_BYTES_MAX:
            return failed(PeerUnavailable(f"{self._who}: {kind.name} of {size} bytes cannot be sent"))
        if len(self._pending) >= UNANSWERED_MAX or self._bytes >= UNANSWERED_BYTES_MAX:
            return failed(PeerUnavailable(f"{self._who} has too many unanswered requests"))
        self._last_id += 1
        if kind.bulky:
            timeout_s *= self._growth()
        pending = _Pending(kind, self._loop.create_future(), min(size, QUEUE_CHARGE_MAX), timeout_s)
        self._pending[self._last_id] = pending
        self._bytes += pending.size
        self._channel.send(data, urgent=kind.urgent, sent=lambda: self._sent(pending, size))
        if self._looking is None:
            self._part_bytes = self._channel.part_bytes
            self._looking = self._loop.call_later(LOOK_S, self._look)
        return pending.future

    async def subscribe(self, kind: Kind[A, B], asked: A) -> AsyncIterator[B]:
        """Yields the items that the peer pushes, until the peer ends the subscription.

        Raises:
            PeerUnavailable: the connection broke, or the peer cannot serve the subscription.
        """
        if self._over:
            raise PeerUnavailable(self._over)
        self._last_id += 1
        ask_id, subscription = self._last_id, _Subscription()
        self._subscriptions[ask_id] = kind, subscription
        self._channel.send(frames.ask(ask_id, kind.name, kind.asked.pack(asked)), urgent=kind.urgent)
        try:
            while True:
                while subscription.pieces:
                    piece = subscription.pieces.popleft()
                    self._channel.send(frames.credit(ask_id), urgent=True)
                    yield piece
                if subscription.ended:
                    break
                subscription.news.clear()
                await subscription.news.wait()
            if subscription.error is not None:
                # Raise a copy: the stored error would reference this frame, creating a reference cycle.
                raise PeerUnavailable(subscription.error.message, subscription.error.hint)
        finally:
            if self._subscriptions.pop(ask_id, None) is not None and not self._over:
                self._channel.send(frames.stop(ask_id), urgent=True)

    def take(self, messages: list[Message]) -> None:
        """Dispatches received messages to their requests and subscriptions.

        Raises:
            Rejected: a message is not one that a server may send.
        """
        for message in messages:
            match message:
                case Answer() | Failed() if message.id in self._pending:
                    self._answered(message)
                case Answer() | Failed():
                    self._ended(message)
                case Pushed():
                    self._pushed(message)
                case _:
                    raise Rejected(Rejection.MALFORMED, f"unexpected {type(message).__name__} from the server")

    def end(self, why: str) -> None:
        """Fails all pending requests and subscriptions after a disconnect. Their outcome is unknown."""
        self._over = f"{self._who}: {why}"
        if self._looking is not None:
            self._looking.cancel()
        for pending in self._pending.values():
            # One exception each: a shared one would keep the frames of all its raisers alive.
            fail(pending.future, PeerUnavailable(self._over))
        for _, subscription in self._subscriptions.values():
            subscription.end(PeerUnavailable(self._over))
        self._pending.clear()
        self._subscriptions.clear()

    def _growth(self) -> int:
        factor, until = self._grown
        return factor if self._loop.time() < until else 1

    def _sent(self, pending: _Pending, size: int) -> None:
        start = self._loop.time()
        if size > PART_BYTES:
            start = self._storing_until = max(start, self._storing_until) + size / SLOWEST_BYTES_PER_S
        elif not pending.kind.urgent:  # the peer stores these in order, behind any large one
            start = max(start, self._storing_until)
        pending.due = start + pending.timeout_s

    def _answered(self, message: Answer | Failed) -> None:
        pending = self._pending.pop(message.id)
        self._bytes -= pending.size
        if isinstance(message, Failed):
            fail(pending.future, self._told(message))
            return
        try:
            answer = pending.kind.answered.read(message.body)
        except Malformed as error:
            self._malformed(error.code)
            fail(pending.future, PeerUnavailable(f"{self._who}: invalid reply to {pending.kind.name}: {error}"))
            return
        if not pending.future.done():
            pending.future.set_result(answer)

    def _ended(self, message: Answer | Failed) -> None:
        known = self._subscriptions.pop(message.id, None)  # None if the subscriber has already stopped
        if known is not None:
            known[1].end(self._told(message) if isinstance(message, Failed) else None)

    def _pushed(self, message: Pushed) -> None:
        known = self._subscriptions.get(message.id)
        if known is None:
            return
        kind, subscription = known
        if len(subscription.pieces) >= PIECES_AHEAD:
            raise Rejected(Rejection.MALFORMED, "the peer sent more stream items than were requested")
        try:
            subscription.pieces.append(kind.answered.read(message.body))
        except Malformed as error:
            self._malformed(error.code)
            self._subscriptions.pop(message.id)
            self._channel.send(frames.stop(message.id), urgent=True)
            subscription.end(PeerUnavailable(f"{self._who}: invalid stream item of {kind.name}: {error}"))
        subscription.news.set()

    def _told(self, message: Failed) -> PeerUnavailable:
        return PeerUnavailable(f"{self._who}: {message.code}: {message.text}")

    def _look(self) -> None:
        self._looking = None
        now = self._loop.time()
        if received := self._channel.part_bytes - self._part_bytes:
            self._part_bytes += received
            for pending in self._pending.values():
                if pending.kind.bulky:  # its answer may be the large one, or queued behind it
                    pending.due += received / SLOWEST_BYTES_PER_S
        for ask_id, pending in [each for each in self._pending.items() if each[1].due < now]:
            del self._pending[ask_id]
            self._bytes -= pending.size
            if pending.kind.bulky:
                self._grown = min(2 * self._growth(), BULKY_GROWTH_MAX), now + BULKY_GROWTH_S
            told = f"{self._who} does not answer {pending.kind.name} within {pending.timeout_s:g} s"
            fail(pending.future, PeerUnavailable(told))
        if self._pending:
            self._looking = self._loop.call_later(LOOK_S, self._look)


def failed(error: PeerUnavailable) -> asyncio.Future[Any]:
    """Returns a future that has already failed with ``error``."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    fail(future, error)
    return future


def fail(future: asyncio.Future[Any], error: PeerUnavailable) -> None:
    """Fails a future with a copy of ``error``, unless it is already done."""
    if not future.done():
        # Use a copy: an exception that is raised in several places accumulates all their frames.
        future.set_exception(PeerUnavailable(error.message, error.hint))
        future.exception()  # suppresses asyncio's "exception was never retrieved" log line
