"""The RPC client for one peer: dialling, calls in flight and the logging of outages."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import random
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any, NamedTuple, TypeVar

import aiohttp

from sidecar.base.errors import ErasurePending, PeerFull, PeerUnavailable, StoreFull
from sidecar.base.net.dns import FallbackResolver
from sidecar.base.ports import Observer
from sidecar.base.resources.limits import QUEUE_CHARGE_MAX, SLOWEST_BYTES_PER_S
from sidecar.base.util.background import backoff, wait_for_event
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
from sidecar.cluster.transport.framing import (
    MESSAGE_BYTES_MAX,
    PART_BYTES,
    PIECES_AHEAD,
    Answer,
    Failed,
    Malformed,
    Message,
    Pushed,
)
from sidecar.cluster.transport.handshake import WITHIN_S, HandshakeConfig, Peer, client_handshake, host_of
from sidecar.cluster.transport.tls import PeerTls

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Client side of RPC on one connection: tracks each request until its reply, timeout or disconnect.
#
# Requests are never retried here, because only the caller knows whether a retry is safe. Pending requests are
# bounded in number and size. A timeout starts when the request's last byte is handed to the connection, so a large
# journal on a slow link is not mistaken for a silent peer.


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

TIMEOUT_CHECK_S = 0.1


@dataclass(slots=True)
class _Pending:
    kind: RpcMethod[Any, Any]
    future: asyncio.Future[Any]
    size: int
    timeout_s: float
    deadline: float = float("inf")


class _Subscription:
    """State of one subscription: the pushed items not yet consumed, and how it ended."""

    def __init__(self) -> None:
        self.pieces: deque[Any] = deque()
        self.ended = False
        self.error: PeerUnavailable | None = None
        self.has_items = asyncio.Event()

    def end(self, error: PeerUnavailable | None) -> None:
        self.ended, self.error = True, error
        self.has_items.set()


class PendingCalls:
    """The pending requests and subscriptions of one connection.

    Args:
        channel: the connection.
        peer_label: the peer's name, for error messages.
        malformed: called with the error code of a reply that cannot be decoded.
    """

    def __init__(self, channel: Channel, peer_label: str, malformed: Callable[[str], None]) -> None:
        self._channel, self._peer_label, self._malformed = channel, peer_label, malformed
        self._loop = asyncio.get_running_loop()
        self._pending: dict[int, _Pending] = {}
        self._subscriptions: dict[int, tuple[RpcMethod[Any, Any], _Subscription]] = {}
        self._bytes = 0
        self._last_id = 0
        self._part_bytes = 0
        self._storing_until = 0.0
        self._timeout_growth = 1, 0.0
        self._timeout_timer: asyncio.TimerHandle | None = None
        self._closed_reason = ""

    @property
    def part_bytes(self) -> int:
        """Number of bytes received on this connection as parts of large messages."""
        return self._channel.part_bytes

    def request(self, kind: RpcMethod[A, B], payload: A, timeout_s: float = TIMEOUT_S) -> asyncio.Future[B]:
        """Queues a request and returns a future for the reply, which can fail only with ``PeerUnavailable``."""
        if self._closed_reason:
            return failed_future(PeerUnavailable(self._closed_reason))
        try:
            data = framing.encode_request(self._last_id + 1, kind.name, kind.request.pack(payload))
        except (ValueError, OverflowError) as error:  # a lone surrogate, or an integer out of range
            return failed_future(PeerUnavailable(f"{self._peer_label}: {kind.name} cannot be sent: {error}"))
        size = len(data)
        if size > MESSAGE_BYTES_MAX:
            return failed_future(
                PeerUnavailable(f"{self._peer_label}: {kind.name} of {size} bytes cannot be sent: too large")
            )
        if len(self._pending) >= UNANSWERED_MAX or self._bytes >= UNANSWERED_BYTES_MAX:
            return failed_future(PeerUnavailable(f"{self._peer_label} has too many unanswered requests"))
        self._last_id += 1
        if kind.bulky:
            timeout_s *= self._growth()
        pending = _Pending(kind, self._loop.create_future(), min(size, QUEUE_CHARGE_MAX), timeout_s)
        self._pending[self._last_id] = pending
        self._bytes += pending.size
        self._channel.send(data, urgent=kind.urgent, sent=lambda: self._sent(pending, size))
        if self._timeout_timer is None:
            self._part_bytes = self._channel.part_bytes
            self._timeout_timer = self._loop.call_later(TIMEOUT_CHECK_S, self._check_timeouts)
        return pending.future

    async def subscribe(self, kind: RpcMethod[A, B], payload: A) -> AsyncIterator[B]:
        """Yields the items that the peer pushes, until the peer ends the subscription.

        Raises:
            PeerUnavailable: the connection broke, or the peer cannot serve the subscription.
        """
        if self._closed_reason:
            raise PeerUnavailable(self._closed_reason)
        self._last_id += 1
        request_id, subscription = self._last_id, _Subscription()
        self._subscriptions[request_id] = kind, subscription
        self._channel.send(
            framing.encode_request(request_id, kind.name, kind.request.pack(payload)), urgent=kind.urgent
        )
        try:
            while True:
                while subscription.pieces:
                    piece = subscription.pieces.popleft()
                    self._channel.send(framing.credit(request_id), urgent=True)
                    yield piece
                if subscription.ended:
                    break
                subscription.has_items.clear()
                await subscription.has_items.wait()
            if subscription.error is not None:
                # Raise a copy: the stored error would reference this frame, creating a reference cycle.
                raise PeerUnavailable(subscription.error.message, subscription.error.hint)
        finally:
            if self._subscriptions.pop(request_id, None) is not None and not self._closed_reason:
                self._channel.send(framing.stop(request_id), urgent=True)

    def dispatch(self, messages: list[Message]) -> None:
        """Dispatches received messages to their requests and subscriptions.

        Raises:
            Rejected: a message is not one that a server may send.
        """
        for message in messages:
            match message:
                case Answer() | Failed() if message.id in self._pending:
                    self._on_reply(message)
                case Answer() | Failed():
                    self._on_end(message)
                case Pushed():
                    self._on_push(message)
                case _:
                    raise Rejected(Rejection.MALFORMED, f"unexpected {type(message).__name__} from the server")

    def end(self, cause: str) -> None:
        """Fails all pending requests and subscriptions after a disconnect. Their outcome is unknown."""
        self._closed_reason = f"{self._peer_label}: {cause}"
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
        for pending in self._pending.values():
            # One exception each: a shared one would keep the frames of all its raisers alive.
            fail(pending.future, PeerUnavailable(self._closed_reason))
        for _, subscription in self._subscriptions.values():
            subscription.end(PeerUnavailable(self._closed_reason))
        self._pending.clear()
        self._subscriptions.clear()

    def _growth(self) -> int:
        factor, until = self._timeout_growth
        return factor if self._loop.time() < until else 1

    def _sent(self, pending: _Pending, size: int) -> None:
        start = self._loop.time()
        if size > PART_BYTES:
            start = self._storing_until = max(start, self._storing_until) + size / SLOWEST_BYTES_PER_S
        elif not pending.kind.urgent:  # the peer stores these in order, behind any large one
            start = max(start, self._storing_until)
        pending.deadline = start + pending.timeout_s

    def _on_reply(self, message: Answer | Failed) -> None:
        pending = self._pending.pop(message.id)
        self._bytes -= pending.size
        if isinstance(message, Failed):
            fail(pending.future, self._peer_error(message))
            return
        try:
            answer = pending.kind.reply.read(message.body)
        except Malformed as error:
            self._malformed(error.code)
            fail(
                pending.future,
                PeerUnavailable(f"{self._peer_label}: invalid reply to {pending.kind.name}: {error}"),
            )
            return
        if not pending.future.done():
            pending.future.set_result(answer)

    def _on_end(self, message: Answer | Failed) -> None:
        known = self._subscriptions.pop(message.id, None)  # None if the subscriber has already stopped
        if known is not None:
            known[1].end(self._peer_error(message) if isinstance(message, Failed) else None)

    def _on_push(self, message: Pushed) -> None:
        known = self._subscriptions.get(message.id)
        if known is None:
            return
        kind, subscription = known
        if len(subscription.pieces) >= PIECES_AHEAD:
            raise Rejected(Rejection.MALFORMED, "the peer sent more stream items than were requested")
        try:
            subscription.pieces.append(kind.reply.read(message.body))
        except Malformed as error:
            self._malformed(error.code)
            self._subscriptions.pop(message.id)
            self._channel.send(framing.stop(message.id), urgent=True)
            subscription.end(PeerUnavailable(f"{self._peer_label}: invalid stream item of {kind.name}: {error}"))
        subscription.has_items.set()

    def _peer_error(self, message: Failed) -> PeerUnavailable:
        if message.code == ErasurePending.code:
            return _PeerErasurePending(f"{self._peer_label}: {message.text}")
        kind = PeerFull if message.code == StoreFull.code else PeerUnavailable
        return kind(f"{self._peer_label}: {message.code}: {message.text}")

    def _check_timeouts(self) -> None:
        self._timeout_timer = None
        now = self._loop.time()
        if received := self._channel.part_bytes - self._part_bytes:
            self._part_bytes += received
            for pending in self._pending.values():
                if pending.kind.bulky:  # its answer may be the large one, or queued behind it
                    pending.deadline += received / SLOWEST_BYTES_PER_S
        for request_id, pending in [each for each in self._pending.items() if each[1].deadline < now]:
            del self._pending[request_id]
            self._bytes -= pending.size
            if pending.kind.bulky:
                self._timeout_growth = min(2 * self._growth(), BULKY_GROWTH_MAX), now + BULKY_GROWTH_S
            message = f"{self._peer_label} does not answer {pending.kind.name} within {pending.timeout_s:g} s"
            fail(pending.future, PeerUnavailable(message))
        if self._pending:
            self._timeout_timer = self._loop.call_later(TIMEOUT_CHECK_S, self._check_timeouts)


def failed_future(error: PeerUnavailable) -> asyncio.Future[Any]:
    """Returns a future that has already failed with ``error``."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    fail(future, error)
    return future


def fail(future: asyncio.Future[Any], error: PeerUnavailable) -> None:
    """Fails a future with a copy of ``error``, unless it is already done."""
    if not future.done():
        # Use a copy: an exception that is raised in several places accumulates all their frames.
        future.set_exception(type(error)(error.message, error.hint))
        future.exception()  # suppresses asyncio's "exception was never retrieved" log line


# -----------------------------------------------------------------------------------------------------------------
# Logging of one link's state changes, each reported once.
#
# An immediate reconnect produces one log line. So does a peer's death, combining how the connection was lost with
# why redialling fails. A peer that has never been met gets a grace period, because the whole cluster may be
# starting. Each warning names the peer and what to do.


GRACE_S = 5.0
"""Grace period before logging that a peer that was never met is unreachable."""


class _PeerErasurePending(ErasurePending, PeerUnavailable):
    """A peer's ``ErasurePending``."""


class LinkFault(NamedTuple):
    """The reason why a link is down.

    Attributes:
        kind: machine-readable category; consecutive faults of one kind are logged once.
        problem: a phrase that starts with a verb and follows the peer's name.
        todo: the operator's remedy, or "" if none is needed.
    """

    kind: str
    problem: str
    todo: str = ""


SILENT, UNREACHABLE = "silent", "unreachable"
_DIALLED = "redialling until it answers"

# (reason, remedy) for each code. The reason is worded to fit both the refusing and the refused side.
_EXPLANATIONS = {
    Rejection.SECRET: (
        "the two sidecars have different cluster secrets",
        (
            "give every sidecar of the cluster the same --cluster-secret-file, and restart the one whose secret "
            "differed"
        ),
    ),
    Rejection.VERSION: (
        "the two sidecars have no common version of the peer protocol",
        "run the same or consecutive releases on all hosts",
    ),
    Rejection.ENCRYPTION: (
        "only one of the two sidecars encrypts its store, so the other would keep copies in clear",
        "give every sidecar of the cluster --encrypt-content",
    ),
    Rejection.CLUSTER: (
        "the two sidecars belong to different clusters",
        "remove each sidecar's address from the other's --peers",
    ),
    Rejection.LOOPBACK_ONLY: (
        "without a cluster secret only sidecars on the same host can connect, and only those of one user",
        "give every sidecar of the cluster the same --cluster-secret-file",
    ),
    Rejection.LOST: (
        "a voter was declared lost, and its cluster has continued without it",
        "move that store aside, start its sidecar with an empty one, and add it as a member (cluster add)",
    ),
    Rejection.OLD_COPY: (
        "a store was rolled back to an older copy and has lost the promises that it made since",
        (
            "if it is still needed, stop its sidecar and run dhp-sidecar restore FILE --store FILE on it; or "
            "replace the file with a copy of itself (cp and mv), which makes it a new voter"
        ),
    ),
    Rejection.CROWDED: (
        "the peer port has too many open connections",
        "check what else connects to that peer port",
    ),
    Rejection.TLS: (
        "the two sidecars have no TLS connection",
        "give both --tls-cert-file and --tls-ca-file, with certificates that name the hosts as --peers does",
    ),
    Rejection.LATE: ("the handshake took too long", "check whether either host is short of CPU"),
}

_DETAILED = (
    Rejection.VERSION, Rejection.CLUSTER, Rejection.LOOPBACK_ONLY, Rejection.OLD_COPY, Rejection.LOST,
    Rejection.TLS,
)  # fmt: skip


def reason(rejection: Rejected) -> str:
    """Returns a human-readable reason for a refusal, with details that only one side may know."""
    text, _ = _EXPLANATIONS.get(rejection.code, ("", ""))
    if not text:
        return str(rejection)
    detail = rejection.detail if rejection.code in _DETAILED else ""
    if detail and rejection.by_peer:
        detail = f"the peer reports: {detail}"
    return f"{text} ({rejection.code}{': ' if detail else ''}{detail})"


def remedy(rejection: Rejected) -> str:
    """Returns the operator's remedy for a refusal, or "" if none is known."""
    return _EXPLANATIONS.get(rejection.code, ("", ""))[1]


class OutageLog:
    """Logs the outages of one link.

    Args:
        url: the peer's URL, as configured.
        now: the current time in seconds, on the clock that all later calls use.
    """

    def __init__(self, url: str, now: float) -> None:
        self._url = url
        self._since = now
        self._ever_connected = False
        self._disconnect_reason = ""
        self._last_logged = ""

    def log_connected(self, name: str, now: float, *, restarted: bool) -> None:
        """Logs a connection. ``restarted`` means that the peer has restarted since the last one."""
        restart_note = ": it has restarted" if restarted else ""
        if self._last_logged:
            again = "again " if self._ever_connected else ""
            self._log(
                logging.INFO, "up", f"connected to {name} {again}after {now - self._since:.1f} s{restart_note}"
            )
        elif self._disconnect_reason:
            self._log(
                logging.INFO, "up", f"{name} {self._disconnect_reason}, and reconnected at once{restart_note}"
            )
        else:
            self._log(logging.INFO, "up", f"connected to {name}")
        self._ever_connected, self._disconnect_reason, self._last_logged = True, "", ""

    def log_disconnected(self, name: str, fault: LinkFault, now: float) -> None:
        """Records a disconnect. Silence is logged now; other causes are logged with the next dial's result."""
        self._since = now
        if fault.kind == SILENT:
            self._last_logged = SILENT
            self._log(logging.WARNING, SILENT, f"{name} {fault.problem}; {_DIALLED}")
        else:
            self._disconnect_reason = fault.problem

    def log_dial_failure(self, name: str, fault: LinkFault, now: float, *, refused: bool = False) -> None:
        """Logs a failed dial unless it repeats the last one. A refusal gets no grace period."""
        if fault.kind == self._last_logged or (self._last_logged == SILENT and fault.kind == UNREACHABLE):
            return
        if not refused and not self._ever_connected and now - self._since < GRACE_S:
            return
        before = f"{self._disconnect_reason}, and " if self._disconnect_reason else ""
        self._last_logged, self._disconnect_reason = fault.kind, ""
        self._log(logging.WARNING, fault.kind, f"{name} {before}{fault.problem}; {fault.todo or _DIALLED}")

    def log_self_dial(self, now: float) -> None:
        """Logs once that the URL leads to this sidecar itself, which is not an error."""
        if self._last_logged != Rejection.ITSELF:
            self._log(logging.INFO, str(Rejection.ITSELF), f"{self._url} in --peers is this sidecar itself")
        self._last_logged, self._since = str(Rejection.ITSELF), now

    def _log(self, level: int, cause: str, text: str) -> None:
        log.log(level, "%s", text, extra={"peer": self._url, "why": cause})


# -----------------------------------------------------------------------------------------------------------------
# A persistent client connection to one peer, redialled with backoff for ever.
#
# While the peer is down, requests are not queued: they fail at once with ``PeerUnavailable``, and each caller
# retries by its own rules.


PATH = "/dhp/peer"
REDIAL_S = (0.05, 2.0)
"""Initial and maximum redial backoff. Each pause is jittered to 50-100 %, so that hosts do not dial in step."""

URGENT_REDIAL_S = 0.25
"""Maximum redial backoff while requests are being made, so that a recovered peer is not reported as down."""

SELF_REDIAL_S = 60.0
"""Redial interval for an address that leads to this sidecar itself; it may lead to another host later."""

CONNECT_WITHIN_S = 2.0
STABLE_AFTER_S = 1.0
_HUNG_UP = "it closed the connection at once"


def _http_session() -> aiohttp.ClientSession:
    timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_WITHIN_S)
    connector = aiohttp.TCPConnector(ttl_dns_cache=1, resolver=FallbackResolver())
    return aiohttp.ClientSession(connector=connector, timeout=timeout, trust_env=False)


class RpcClient:
    """A connection to one peer that reconnects automatically.

    Args:
        url: URL of the peer's port.
        handshake_config: returns this sidecar's handshake inputs; called for each connection.
        observer: records metrics.
        timeout_s: reply timeout, counted from when the request was sent.
        on_change: called on connect, on disconnect, and when the peer's host starts refusing connections.

    Attributes:
        url: as given.
        peer: the peer of the last successful handshake; None before the first.
        problem: why the link is down; "" while it is connected.
        is_self: the URL leads to this sidecar.
        dial_refused: the last dial got "connection refused".
        refused: the last dial ended in a rejection by either side.
        encrypted: the last connection used TLS.
        from_host: this machine's address on the last connection; "" before the first.
        used_at: monotonic time of the last request; 0 before the first.
    """

    def __init__(
        self,
        url: str,
        handshake_config: Callable[[], HandshakeConfig],
        observer: Observer,
        *,
        timeout_s: float = TIMEOUT_S,
        on_change: Callable[[RpcClient], None] = lambda _link: None,
    ) -> None:
        self.url = url
        self.peer: Peer | None = None
        self.problem, self.remedy, self.from_host = "has not been dialled yet", "", ""
        self.is_self = self.dial_refused = self.refused = self.encrypted = False
        self._handshake_config, self._observer, self._on_change = handshake_config, observer, on_change
        self._timeout_s, self.used_at = timeout_s, 0.0
        self._voter = ""
        self._calls: PendingCalls | None = None
        self._redial_now = asyncio.Event()
        self._pausing_since = math.inf
        self._outage = OutageLog(url, time.monotonic())

    @property
    def connected(self) -> bool:
        """Whether requests can be sent now."""
        return self._calls is not None

    @property
    def part_bytes(self) -> int:
        """Bytes of large messages received on this connection. It grows while such a message is arriving."""
        return self._calls.part_bytes if self._calls is not None else 0

    @property
    def voter(self) -> str:
        """Id of the voter that requests are addressed to: the one set explicitly, or else the peer's."""
        return self._voter or (self.peer.identity.voter if self.peer is not None else "")

    @voter.setter
    def voter(self, voter: str) -> None:
        self._voter = voter

    @property
    def name(self) -> str:
        """The peer's name and URL, for messages."""
        return (
            f"peer {self.peer.identity.member} at {self.url}" if self.peer is not None else f"peer at {self.url}"
        )

    def redial_now(self) -> None:
        """Skips the current backoff and redials now."""
        self._redial_now.set()

    def shorten_backoff(self) -> None:
        """Cuts a long backoff short because a caller is waiting for this peer."""
        if time.monotonic() - self._pausing_since > URGENT_REDIAL_S and not (self.refused or self.is_self):
            self.redial_now()

    async def run_forever(self) -> None:
        """Keeps the connection up, redialling as needed, until cancelled."""
        failures = short_connections = 0
        async with _http_session() as session:
            while True:
                self._redial_now.clear()  # before the attempt, so that ``redial_now`` during it takes effect
                lasted_s = await self._attempt(session)
                # A stable connection resets the backoff: takeover may be waiting for a refused connection as
                # evidence. A flapping peer is dialled less and less often.
                short_connections = 0 if lasted_s is None or lasted_s > STABLE_AFTER_S else short_connections + 1
                failures = failures + 1 if lasted_s is None else short_connections
                self._pausing_since = time.monotonic()
                await wait_for_event(
                    self._redial_now, SELF_REDIAL_S if self.is_self else reconnect_delay_s(failures)
                )
                self._pausing_since = math.inf

    def request(self, kind: RpcMethod[A, B], payload: A, timeout_s: float | None = None) -> asyncio.Future[B]:
        """Queues a request to the peer before returning, and returns a future for the reply.

        Args:
            kind: the RPC method.
            payload: the request.
            timeout_s: overrides the link's timeout.

        Returns:
            A future for the reply. If it fails with ``PeerUnavailable``, the request's outcome is unknown.
        """
        if self._calls is None:
            self.shorten_backoff()
            return failed_future(PeerUnavailable(f"{self.name} {self.problem}"))
        self.used_at = time.monotonic()
        return self._calls.request(kind, payload, self._timeout_s if timeout_s is None else timeout_s)

    def subscribe(self, kind: RpcMethod[A, B], payload: A) -> AsyncIterator[B]:
        """Returns an iterator over the items that the peer pushes, until the peer ends the subscription.

        Raises:
            PeerUnavailable: there is no connection.
        """
        if self._calls is None:
            raise PeerUnavailable(f"{self.name} {self.problem}")
        return self._calls.subscribe(kind, payload)

    async def first_refusal(self) -> Rejection | None:
        """Tries one handshake, and returns why either side has refused it, if one has."""
        try:
            with suppress(Broken):
                async with _http_session() as session, await self._dial(session) as ws:
                    await client_handshake(ws, self._handshake_config())
        except Rejected as rejection:
            return rejection.code
        return None

    async def _attempt(self, session: aiohttp.ClientSession) -> float | None:
        """Runs one connection and returns how long it lasted, or None if it failed or was rejected."""
        loop = asyncio.get_running_loop()
        started_at = loop.time()
        try:
            await self._connection(session)
        except Rejected as rejection:
            self._on_rejected(rejection)
            return None
        except Broken as rejection:
            self._on_dial_failure(
                LinkFault(SILENT if rejection.silent else UNREACHABLE, f"cannot be reached: {rejection}")
            )
            return None
        return loop.time() - started_at

    async def _connection(self, session: aiohttp.ClientSession) -> None:
        ws = await self._dial(session)
        calls: PendingCalls | None = None
        try:
            limit_unsent_bytes(ws.get_extra_info("socket"))
            self.from_host = host_of(ws.get_extra_info("sockname"))
            self.encrypted = ws.get_extra_info("ssl_object") is not None
            before = self.peer
            self.peer, channel = await client_handshake(ws, self._handshake_config())
            calls = self._calls = PendingCalls(channel, self.name, self._count_malformed)
            self._on_connected(
                restarted=before is not None and before.identity.session != self.peer.identity.session
            )
            await channel.run(calls.dispatch, self._observer)
        except Rejected as rejection:
            await refuse(ws, rejection)
            raise
        except Broken as rejection:
            if calls is None:
                raise
            fault = LinkFault(SILENT if rejection.silent else "lost", f"was lost: {rejection}")
            self.problem = fault.problem
            self._outage.log_disconnected(self.name, fault, time.monotonic())
        finally:
            self._calls = None
            if calls is not None:
                calls.end("the connection was lost")
                self._on_change(self)
            await ws.close()

    async def _open_socket(self, session: aiohttp.ClientSession, tls: PeerTls) -> aiohttp.ClientWebSocketResponse:
        async def opened(url: str) -> aiohttp.ClientWebSocketResponse:
            return await session.ws_connect(
                url.rstrip("/") + PATH,
                max_msg_size=SOCKET_BYTES_MAX,
                autoping=False,
                timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_WITHIN_S),
                ssl=tls.context(self.url) or True,
            )

        *preferred, last = tls.urls(self.url)
        for url in preferred:
            with suppress(
                aiohttp.ClientConnectorSSLError
            ):  # the answer was not TLS; a bad certificate is not caught
                return await opened(url)
        return await opened(last)

    async def _dial(self, session: aiohttp.ClientSession) -> aiohttp.ClientWebSocketResponse:
        try:
            async with asyncio.timeout(WITHIN_S):
                return await self._open_socket(session, self._handshake_config().tls)
        except aiohttp.ClientConnectorCertificateError as error:
            self.dial_refused = False
            detail = getattr(error.certificate_error, "verify_message", error.certificate_error)
            raise Rejected(Rejection.TLS, f"its certificate is not accepted: {detail}") from None
        except aiohttp.ClientConnectorSSLError:
            self.dial_refused = False
            raise Rejected(Rejection.TLS, "it does not answer with TLS") from None
        except aiohttp.WSServerHandshakeError as error:
            if error.status == 503:
                raise Rejected(Rejection.CROWDED, by_peer=True) from None
            raise Broken(
                f"it answers with HTTP status {error.status}, so this is not a sidecar's peer port"
            ) from None
        except aiohttp.ClientConnectorError as error:
            was_refused, self.dial_refused = self.dial_refused, isinstance(error.os_error, ConnectionRefusedError)
            if self.dial_refused and not was_refused:
                self._on_change(self)
            hung_up = isinstance(error.os_error, ConnectionResetError)  # during the TLS handshake
            raise Broken(_HUNG_UP if hung_up else _describe_connect_error(error)) from None
        except TimeoutError:
            raise Broken("it does not answer in time", silent=True) from None
        except (aiohttp.ServerDisconnectedError, aiohttp.ClientOSError, ConnectionError):
            raise Broken(_HUNG_UP) from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise Broken(str(error) or type(error).__name__) from None

    def _on_connected(self, *, restarted: bool) -> None:
        self.problem, self.is_self, self.dial_refused, self.refused = "", False, False, False
        self._observer.count("peers.connected")
        plaintext = (
            " without TLS" if not self.encrypted and self._handshake_config().tls.port.context is not None else ""
        )
        self._outage.log_connected(self.name + plaintext, time.monotonic(), restarted=restarted)
        self._on_change(self)

    def _on_rejected(self, rejection: Rejected) -> None:
        self.is_self = rejection.code is Rejection.ITSELF
        if self.is_self:
            self.problem = "is this sidecar itself"
            self._outage.log_self_dial(time.monotonic())
            return
        self._observer.count("peers.refused", side="dialling", code=str(rejection.code))
        verb = "refuses this sidecar" if rejection.by_peer else "is refused"
        self._on_dial_failure(
            LinkFault(str(rejection.code), f"{verb}: {reason(rejection)}", remedy(rejection)), refused=True
        )

    def _on_dial_failure(self, fault: LinkFault, *, refused: bool = False) -> None:
        self.problem, self.remedy, self.refused = fault.problem, fault.todo if refused else "", refused
        self._outage.log_dial_failure(self.name, fault, time.monotonic(), refused=refused)

    def _count_malformed(self, code: str) -> None:
        self._observer.count("peers.malformed", code=code)


def _describe_connect_error(error: aiohttp.ClientConnectorError) -> str:
    """Describes a failed connection attempt without the library's internal details."""
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return f"the host name {error.host} cannot be resolved"
    if isinstance(error.os_error, ConnectionRefusedError):
        return f"connection refused, nothing listens on port {error.port} there"
    number = error.os_error.errno
    return os.strerror(number) if number else str(error.os_error)


def reconnect_delay_s(failures: int) -> float:
    """Returns the jittered backoff, in seconds, after this many consecutive failed dials."""
    longest = next(islice(backoff(*REDIAL_S), min(failures, 10), None))
    return longest * random.uniform(0.5, 1)  # noqa: S311 - jitter, not cryptography
