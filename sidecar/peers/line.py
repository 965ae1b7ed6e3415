"""A persistent client connection to one peer, redialled with backoff for ever.

While the peer is down, requests are not queued: they fail at once with ``PeerUnavailable``, and each caller
retries by its own rules.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import ssl
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import TypeVar

import aiohttp

from sidecar.errors import PeerUnavailable
from sidecar.names import RememberingResolver
from sidecar.peers.calls import TIMEOUT_S, Calls, failed
from sidecar.peers.channel import CLOSE_WITHIN_S, SOCKET_BYTES_MAX, Broken, brisk, refuse
from sidecar.peers.handshake import WITHIN_S, Peer, Side, dialled, host_of
from sidecar.peers.kinds import Kind
from sidecar.peers.outage import AWAY, SILENT, Fault, Outage, reason, remedy
from sidecar.peers.sealing import Rejected, Rejection
from sidecar.ports import Observer

A = TypeVar("A")
B = TypeVar("B")

PATH = "/dhp/peer"
DIAL_AGAIN_S = (0.05, 2.0)
"""Initial and maximum redial backoff. Each pause is jittered to 50-100 %, so that hosts do not dial in step."""

WANTED_AGAIN_S = 0.25
"""Maximum redial backoff while requests are being made, so that a recovered peer is not reported as down."""

ITSELF_AGAIN_S = 60.0
"""Redial interval for an address that leads to this sidecar itself; it may lead to another host later."""

CONNECT_WITHIN_S = 2.0
LASTED_S = 1.0


class Line:
    """A connection to one peer that reconnects automatically.

    Args:
        url: URL of the peer's port.
        side: returns this sidecar's handshake inputs; called for each connection.
        observer: records metrics.
        timeout_s: reply timeout, counted from when the request was sent.
        ssl_context: TLS settings for an https URL.
        on_change: called on connect, on disconnect, and when the peer's host starts refusing connections.

    Attributes:
        url: as given.
        peer: the peer of the last successful handshake; None before the first.
        problem: why the link is down; "" while it is connected.
        itself: the URL leads to this sidecar.
        deserted: the last dial got "connection refused".
        refused: the last dial ended in a rejection by either side.
        from_host: this machine's address on the last connection; "" before the first.
        asked_at: monotonic time of the last request; 0 before the first.
    """

    def __init__(
        self,
        url: str,
        side: Callable[[], Side],
        observer: Observer,
        *,
        timeout_s: float = TIMEOUT_S,
        ssl_context: ssl.SSLContext | None = None,
        on_change: Callable[[Line], None] | None = None,
    ) -> None:
        self.url = url
        self.peer: Peer | None = None
        self.problem, self.from_host = "has not been dialled yet", ""
        self.itself = self.deserted = self.refused = False
        self._side, self._observer, self._ssl, self._on_change = side, observer, ssl_context, on_change
        self._timeout_s, self.asked_at = timeout_s, 0.0
        self._voter = ""
        self._calls: Calls | None = None
        self._hurry = asyncio.Event()
        self._pausing_since = math.inf
        self._outage = Outage(url, time.monotonic())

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

    def hurry(self) -> None:
        """Skips the current backoff and redials now."""
        self._hurry.set()

    def needed(self) -> None:
        """Cuts a long backoff short because a caller is waiting for this peer."""
        if time.monotonic() - self._pausing_since > WANTED_AGAIN_S and not (self.refused or self.itself):
            self.hurry()

    async def run_forever(self) -> None:
        """Keeps the connection up, redialling as needed, until cancelled."""
        failures = brief = 0
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_WITHIN_S)
        connector = aiohttp.TCPConnector(ttl_dns_cache=1, resolver=RememberingResolver())
        async with aiohttp.ClientSession(connector=connector, timeout=timeout, trust_env=False) as session:
            while True:
                self._hurry.clear()  # before the attempt, so that a hurry() during it triggers a redial
                lasted_s = await self._attempt(session)
                # A stable connection resets the backoff: takeover may be waiting for a refused connection as
                # evidence. A flapping peer is dialled less and less often.
                brief = 0 if lasted_s is None or lasted_s > LASTED_S else brief + 1
                failures = failures + 1 if lasted_s is None else brief
                self._pausing_since = time.monotonic()
                with suppress(TimeoutError):
                    async with asyncio.timeout(ITSELF_AGAIN_S if self.itself else pause(failures)):
                        await self._hurry.wait()
                self._pausing_since = math.inf

    def ask(self, kind: Kind[A, B], asked: A, timeout_s: float | None = None) -> asyncio.Future[B]:
        """Queues a request before returning.

        Args:
            kind: the RPC method.
            asked: the request.
            timeout_s: overrides the link's timeout.

        Returns:
            A future for the reply. If it fails with ``PeerUnavailable``, the request's outcome is unknown.
        """
        if self._calls is None:
            self.needed()
            return failed(PeerUnavailable(f"{self.name} {self.problem}"))
        self.asked_at = time.monotonic()
        return self._calls.ask(kind, asked, self._timeout_s if timeout_s is None else timeout_s)

    def subscribe(self, kind: Kind[A, B], asked: A) -> AsyncIterator[B]:
        """Returns an iterator over the items that the peer pushes, until the peer ends the subscription.

        Raises:
            PeerUnavailable: there is no connection.
        """
        if self._calls is None:
            raise PeerUnavailable(f"{self.name} {self.problem}")
        return self._calls.subscribe(kind, asked)

    async def _attempt(self, session: aiohttp.ClientSession) -> float | None:
        """Runs one connection and returns how long it lasted, or None if it failed or was rejected."""
        loop = asyncio.get_running_loop()
        begun = loop.time()
        try:
            await self._connection(session)
        except Rejected as why:
            self._refused(why)
            return None
        except Broken as why:
            self._down(Fault(SILENT if why.silent else AWAY, f"cannot be reached: {why}"))
            return None
        return loop.time() - begun

    async def _connection(self, session: aiohttp.ClientSession) -> None:
        ws = await self._dialled(session)
        calls: Calls | None = None
        try:
            brisk(ws.get_extra_info("socket"))
            self.from_host = host_of(ws.get_extra_info("sockname"))
            before = self.peer
            self.peer, channel = await dialled(ws, self._side())
            calls = self._calls = Calls(channel, self.name, self._malformed)
            self._up(anew=before is not None and before.identity.session != self.peer.identity.session)
            await channel.run(calls.take, self._observer)
        except Rejected as why:
            await refuse(ws, why)
            raise
        except Broken as why:
            if calls is None:
                raise
            fault = Fault(SILENT if why.silent else "lost", f"was lost: {why}")
            self.problem = fault.problem
            self._outage.lost(self.name, fault, time.monotonic())
        finally:
            self._calls = None
            if calls is not None:
                calls.end("the connection was lost")
                self._changed()
            await ws.close()

    async def _dialled(self, session: aiohttp.ClientSession) -> aiohttp.ClientWebSocketResponse:
        try:
            async with asyncio.timeout(WITHIN_S):
                return await session.ws_connect(
                    self.url.rstrip("/") + PATH,
                    max_msg_size=SOCKET_BYTES_MAX,
                    autoping=False,
                    timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_WITHIN_S),
                    ssl=self._ssl or True,
                )
        except aiohttp.WSServerHandshakeError as error:
            if error.status == 503:
                raise Rejected(Rejection.CROWDED, told=True) from None
            raise Broken(
                f"it answers with HTTP status {error.status}, so this is not a sidecar's peer port"
            ) from None
        except aiohttp.ClientConnectorError as error:
            deserted, self.deserted = self.deserted, isinstance(error.os_error, ConnectionRefusedError)
            if self.deserted and not deserted:
                self._changed()
            raise Broken(_unconnected(error)) from None
        except TimeoutError:
            raise Broken("it does not answer in time", silent=True) from None
        except (aiohttp.ServerDisconnectedError, ConnectionError):
            raise Broken("it closed the connection at once") from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise Broken(str(error) or type(error).__name__) from None

    def _up(self, *, anew: bool) -> None:
        self.problem, self.itself, self.deserted, self.refused = "", False, False, False
        self._observer.count("peers.connected")
        self._outage.up(self.name, time.monotonic(), anew=anew)
        self._changed()

    def _refused(self, why: Rejected) -> None:
        self.itself = why.code is Rejection.ITSELF
        if self.itself:
            self.problem = "is this sidecar itself"
            self._outage.itself(time.monotonic())
            return
        self._observer.count("peers.refused", side="dialling", code=str(why.code))
        by = "refuses this sidecar" if why.told else "is refused"
        self._down(Fault(str(why.code), f"{by}: {reason(why)}", remedy(why)), refused=True)

    def _down(self, fault: Fault, *, refused: bool = False) -> None:
        self.problem, self.refused = fault.problem, refused
        self._outage.down(self.name, fault, time.monotonic(), refused=refused)

    def _changed(self) -> None:
        if self._on_change is not None:
            self._on_change(self)

    def _malformed(self, code: str) -> None:
        self._observer.count("peers.malformed", code=code)


def _unconnected(error: aiohttp.ClientConnectorError) -> str:
    """Describes a failed connection attempt without the library's internal details."""
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return f"the host name {error.host} cannot be resolved"
    if isinstance(error.os_error, ConnectionRefusedError):
        return f"connection refused, nothing listens on port {error.port} there"
    number = error.os_error.errno
    return os.strerror(number) if number else str(error.os_error)


def pause(failures: int) -> float:
    """Returns the jittered backoff, in seconds, after this many consecutive failed dials."""
    first, longest = DIAL_AGAIN_S
    longest = min(longest, first * (1 << min(failures, 10)))
    return longest * random.uniform(0.5, 1)  # noqa: S311 - jitter, not cryptography
