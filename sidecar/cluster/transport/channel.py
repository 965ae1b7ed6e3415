"""An authenticated, ordered message channel between two sidecars, used by both ends of a connection.

Messages queued in one event loop iteration are batched into one frame. Queued bytes are counted so that senders
can apply backpressure. A connection ends with one of two exceptions: ``Broken`` (a transport failure) or
``Rejected`` (a refusal or a protocol violation). No frame is acted on before it is verified.
"""

from __future__ import annotations

import asyncio
import hmac
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from hashlib import sha256
from struct import Struct as Layout
from typing import Annotated

import aiohttp
from aiohttp import web
from msgspec import Meta, Struct
from msgspec.msgpack import Decoder, Encoder

from sidecar.base.ports import Observer
from sidecar.base.util.background import cancel_all
from sidecar.base.util.host import set_tcp_options
from sidecar.cluster.transport.framing import (
    FRAME_BYTES_MAX,
    Malformed,
    Message,
    Reassembler,
    SafeText,
    SendQueue,
    Text,
    UInt63,
    decode_or_raise,
)

# -----------------------------------------------------------------------------------------------------------------
# Authentication of peer connections: the handshake's proofs, and a MAC on every later frame.
#
# Each side sends a hello with a random nonce and proves knowledge of the cluster secret over both hellos, which
# prevents replays and version downgrades. Each direction has its own key, derived from the secret and both hellos.
# A frame carries a counter and an HMAC-SHA256 over counter and payload, so replayed, reordered, altered and
# truncated frames are rejected. Encryption is left to ``tls``.


VERSIONS = (1, 1)
"""The oldest and newest supported version of the peer protocol."""

NONCE_BYTES = 32
HELLO_BYTES_MAX = 16 << 10
LOST_IDS_MAX = 128
"""Maximum number of lost voters in a hello. Only the newest are sent, to keep it small."""

MAC_BYTES = 32
_COUNTER = Layout(">Q")
_HEAD = _COUNTER.size + MAC_BYTES


class Rejection(StrEnum):
    """Reasons for refusing or closing a connection. The values are stable: they are sent and label a metric."""

    VERSION = "version"  # no common protocol version
    CLUSTER = "cluster"  # the sidecars belong to different clusters
    ENCRYPTION = "encryption"  # only one side encrypts its store
    SECRET = "secret"  # noqa: S105 # the secrets differ
    LOOPBACK_ONLY = "loopback_only"  # without a secret, only loopback connections are allowed
    ITSELF = "itself"  # the sidecar dialled itself
    LOST = "lost"  # the voter of one side was declared lost (``bridge.consensus.forced_reconfiguration``)
    OLD_COPY = "old_copy"  # one side's store was rolled back in place
    CROWDED = "crowded"  # there are too many connections
    TLS = "tls"  # only one side uses TLS, or a certificate is not accepted
    LATE = "late"  # the handshake took too long
    MALFORMED = "malformed"  # the data violates the protocol
    ALTERED = "altered"  # a frame's MAC is wrong: modified in transit, or made with another key
    REPLAYED = "replayed"  # a frame arrived twice
    REORDERED = "reordered"  # a frame arrived out of order
    TRUNCATED = "truncated"  # a frame is shorter than its header
    TOO_LARGE = "too_large"  # a message exceeds the size limit
    OTHER = "other"  # an unknown code from a later version


class Rejected(Exception):
    """A connection was refused or closed by one of its ends.

    Args:
        code: the reason.
        detail: human-readable description.
        by_peer: the other side refused, not this one.

    Attributes:
        member: the other side's unauthenticated name, or "" if it gave none.
    """

    def __init__(self, code: Rejection, detail: str = "", *, by_peer: bool = False) -> None:
        super().__init__(f"{code}: {detail}" if detail else str(code))
        self.code, self.detail, self.by_peer = code, detail, by_peer
        self.member = ""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity that a sidecar presents in a handshake.

    Attributes:
        member: its name, which is stable across restarts.
        session: boot nonce of this process.
        incarnation: a number that grows with each restart.
        role: voter, standby or gateway.
        voter: id of its voter's store, or "" if it has no vote.
        cluster: its cluster id; "" until the cluster is formed.
        peer_url: the URL at which other sidecars reach it.
        lost: the voters that its member list declares lost.
        encrypts: its store's content is encrypted.
    """

    member: str
    session: str
    incarnation: int = 0
    role: str = "voter"
    voter: str = ""
    cluster: str = ""
    peer_url: str = ""
    lost: tuple[str, ...] = ()
    encrypts: bool = False


class Hello(Struct, frozen=True):
    """Each side's first message. It is a map and unknown fields are ignored, so later versions can add some."""

    oldest: UInt63
    newest: UInt63
    nonce: Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
    member: Text
    session: SafeText
    incarnation: UInt63
    role: SafeText
    voter: SafeText
    cluster: SafeText
    peer_url: Text
    lost: tuple[SafeText, ...]
    encrypts: bool

    @classmethod
    def of(cls, identity: Identity, nonce: bytes, versions: tuple[int, int] = VERSIONS) -> Hello:
        """Builds the hello for one connection."""
        return cls(
            *versions,
            nonce,
            identity.member,
            identity.session,
            identity.incarnation,
            identity.role,
            identity.voter,
            identity.cluster,
            identity.peer_url,
            identity.lost[-LOST_IDS_MAX:],
            identity.encrypts,
        )

    def identity(self) -> Identity:
        """Returns the sender's identity."""
        return Identity(
            self.member, self.session, self.incarnation, self.role, self.voter, self.cluster, self.peer_url,
            self.lost, self.encrypts,
        )  # fmt: skip


_hello_decoder = Decoder(Hello)


def hello_bytes(hello: Hello) -> bytes:
    """Encodes a hello. The proofs cover exactly these bytes."""
    return Encoder().encode(hello)


def read_hello(data: bytes) -> Hello:
    """Decodes a hello.

    Raises:
        Rejected: the data is too large or not a valid hello.
    """
    if len(data) > HELLO_BYTES_MAX:
        raise Rejected(Rejection.MALFORMED, f"a hello of {len(data)} bytes exceeds the size limit")
    try:
        return decode_or_raise(_hello_decoder, data)
    except Malformed as error:
        raise Rejected(Rejection.MALFORMED, error.detail) from None


def negotiate_version(own_hello: Hello, other: Hello) -> int:
    """Returns the newest protocol version that both sides support.

    Raises:
        Rejected: there is no common version, or the other side is in another cluster or is this sidecar.
    """
    version = min(own_hello.newest, other.newest)
    if version < max(own_hello.oldest, other.oldest):
        detail = f"versions {other.oldest} to {other.newest} there, {own_hello.oldest} to {own_hello.newest} here"
        raise Rejected(Rejection.VERSION, detail)
    if own_hello.cluster and other.cluster and own_hello.cluster != other.cluster:
        raise Rejected(Rejection.CLUSTER, f"{other.cluster[:8]} there, {own_hello.cluster[:8]} here")
    if own_hello.encrypts != other.encrypts:
        raise Rejected(Rejection.ENCRYPTION, "only one of the two sidecars encrypts its store")
    if own_hello.session == other.session:
        raise Rejected(Rejection.ITSELF, own_hello.member)
    return version


class _Macs:
    """Computes HMACs under one key by copying a pre-keyed state.

    ``hmac.digest`` releases the GIL even for short input, and a busy writer thread then holds it for a while,
    which would delay every replicated commit.
    """

    def __init__(self, key: bytes) -> None:
        self._keyed = hmac.new(key, digestmod=sha256)

    def compute(self, covered: bytes) -> bytes:
        mac = self._keyed.copy()
        mac.update(covered)
        return mac.digest()


class Sealer:
    """Adds a MAC and a counter to each outgoing frame of one connection."""

    def __init__(self, key: bytes) -> None:
        self._macs, self._counter = _Macs(key), 0

    def seal(self, payload: bytes) -> bytes:
        """Returns the next frame: MAC, counter and payload."""
        covered = _COUNTER.pack(self._counter) + payload
        self._counter += 1
        return self._macs.compute(covered) + covered


class Opener:
    """Verifies the incoming frames of one connection, accepting each only once and in order."""

    def __init__(self, key: bytes) -> None:
        self._macs, self._counter = _Macs(key), 0

    def open(self, frame: bytes) -> bytes:
        """Verifies the next frame and returns its payload.

        Raises:
            Rejected: the frame is invalid or out of sequence. Neither it nor any later frame may be used.
        """
        if len(frame) < _HEAD:
            raise Rejected(Rejection.TRUNCATED, f"{len(frame)} bytes")
        covered = frame[MAC_BYTES:]
        if not hmac.compare_digest(frame[:MAC_BYTES], self._macs.compute(covered)):
            raise Rejected(Rejection.ALTERED)
        (counter,) = _COUNTER.unpack_from(covered)
        if counter != self._counter:
            code = Rejection.REPLAYED if counter < self._counter else Rejection.REORDERED
            raise Rejected(code, f"frame {counter} instead of {self._counter}")
        self._counter += 1
        return covered[_COUNTER.size :]


class Transcript:
    """Derives a connection's proofs and frame keys from both hellos and the cluster secret.

    Args:
        secret: the cluster secret; b"" among sidecars of one host.
        client: the encoded hello of the side that dialled.
        server: the encoded hello of the side that accepted.
    """

    def __init__(self, secret: bytes, client: bytes, server: bytes) -> None:
        self._secret = secret
        self._digest = sha256(len(client).to_bytes(4, "big") + client + server).digest()

    def proof(self, *, of_client: bool) -> bytes:
        """Returns the client's or the server's proof that it knows the secret."""
        return self._derive(b"proof of the client" if of_client else b"proof of the server")

    def check(self, proof: bytes, *, of_client: bool) -> None:
        """Verifies the other side's proof that it knows the cluster secret.

        Raises:
            Rejected: the proof was made with another secret or over other hellos.
        """
        if not hmac.compare_digest(proof, self.proof(of_client=of_client)):
            raise Rejected(Rejection.SECRET)

    def seals(self, *, of_client: bool) -> tuple[Sealer, Opener]:
        """Returns one side's sealer for outgoing frames and opener for incoming frames."""
        client, server = self._derive(b"frames of the client"), self._derive(b"frames of the server")
        return (Sealer(client), Opener(server)) if of_client else (Sealer(server), Opener(client))

    def _derive(self, label: bytes) -> bytes:
        return hmac.digest(self._secret, b"dhp-peer " + label + b"\0" + self._digest, sha256)


# -----------------------------------------------------------------------------------------------------------------
# The channel and its WebSocket helpers.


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
        cause: human-readable reason.
        silent: the peer stopped responding and may not have noticed the loss.
    """

    def __init__(self, cause: str, *, silent: bool = False) -> None:
        super().__init__(cause)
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
        self._outbox, self._inbox = SendQueue(), Reassembler()
        self._wake, self._drained = asyncio.Event(), asyncio.Event()
        self._received = self._unanswered = False
        self._observer: Observer | None = None

    @property
    def part_bytes(self) -> int:
        """Number of bytes received so far as parts of large messages."""
        return self._inbox.part_bytes

    def send(self, data: bytes, *, urgent: bool = False, sent: Callable[[], None] | None = None) -> None:
        """Queues a message for sending on this connection (``SendQueue.put``)."""
        self._outbox.put(data, urgent=urgent, sent=sent)
        self._wake.set()

    async def wait_for_room(self) -> None:
        """Waits until at most ``ROOM_BYTES`` are queued."""
        while self._outbox.bytes_queued > ROOM_BYTES:
            self._drained.clear()
            await self._drained.wait()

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
        parts = [asyncio.ensure_future(each) for each in (self._read(take), self._write(), self._watch())]
        try:
            await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            for part in parts:
                if part.done():
                    part.result()
        finally:
            await cancel_all(parts)

    async def _read(self, take: Callable[[list[Message]], None]) -> None:
        while True:
            frame = await receive_binary(self._ws, self._record_activity)
            self._count_frame(frame, "received")
            payload = self._opener.open(frame)
            try:
                messages = self._inbox.messages(payload)
            except Malformed as error:
                code = Rejection.TOO_LARGE if error.code == "too_large" else Rejection.MALFORMED
                raise Rejected(code, error.detail) from None
            take(messages)

    def _record_activity(self) -> None:
        self._received, self._unanswered = True, False

    def _count_frame(self, frame: bytes, direction: str) -> None:
        if self._observer is not None:
            self._observer.count("peers.frames", direction=direction)
            self._observer.count("peers.bytes", len(frame), direction=direction)

    async def _watch(self) -> None:
        silent = idle = 0
        while silent < GIVE_UP_AFTER:
            await asyncio.sleep(TICK_S)
            if self._received:
                silent = idle = 0
            elif self._unanswered:
                silent += 1
            else:
                idle += 1
            self._received = False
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
                self._count_frame(sealed, "sent")
                for each in whole:
                    if each.sent is not None:
                        each.sent()
                self._drained.set()


async def receive_binary(ws: Socket, note: Callable[[], None] | None = None) -> bytes:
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
            raise Broken(_describe_failure(fault)) from None


def _binary(message: aiohttp.WSMessage) -> bytes:
    if message.type is aiohttp.WSMsgType.BINARY:
        data: bytes = message.data
        return data
    if message.type is aiohttp.WSMsgType.CLOSE and message.data == REFUSED:
        code, _, detail = str(message.extra or "").partition(": ")
        raise Rejected(_rejection(code), detail, by_peer=True)
    if message.type is aiohttp.WSMsgType.CLOSE:
        going_away = message.data == aiohttp.WSCloseCode.GOING_AWAY
        raise Broken("it was stopped" if going_away else "it closed the connection")
    if message.type in _ENDED:
        raise Broken("the connection was cut")
    error = message.data if message.type is aiohttp.WSMsgType.ERROR else None
    if isinstance(error, aiohttp.WebSocketError):
        large = error.code == aiohttp.WSCloseCode.MESSAGE_TOO_BIG
        raise Rejected(Rejection.TOO_LARGE if large else Rejection.MALFORMED, str(error))
    if error is not None:
        raise Broken(str(error) or type(error).__name__)
    raise Rejected(Rejection.MALFORMED, f"unexpected message of type {message.type.name}")


def _describe_failure(fault: Exception) -> str:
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
        raise Broken(_describe_failure(error)) from None


async def refuse(ws: Socket, rejection: Rejected) -> None:
    """Closes a connection with a refusal reason, ignoring transport errors."""
    with suppress(OSError, RuntimeError, aiohttp.ClientError):
        await ws.close(code=REFUSED, message=str(rejection).encode()[:120].decode(errors="ignore").encode())


def limit_unsent_bytes(transport_socket: socket.socket | None) -> None:
    """Limits the kernel's unsent bytes (``TCP_NOTSENT_LOWAT``), so that urgent messages leave promptly."""
    if transport_socket is not None:
        with suppress(OSError, AttributeError):
            set_tcp_options(transport_socket, TCP_NOTSENT_LOWAT=NOT_SENT_BYTES)


def _rejection(code: str) -> Rejection:
    try:
        return Rejection(code)
    except ValueError:
        return Rejection.OTHER
