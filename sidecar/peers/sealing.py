"""Authentication of peer connections: the handshake's proofs, and a MAC on every later frame.

Each side sends a hello with a random nonce and proves knowledge of the cluster secret over both hellos, which
prevents replays and version downgrades. Each direction has its own key, derived from the secret and both hellos. A
frame carries a counter and an HMAC-SHA256 over counter and payload, so replayed, reordered, altered and truncated
frames are rejected. Payloads are not encrypted; that is left to TLS.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass
from enum import StrEnum
from hashlib import sha256
from struct import Struct as Layout
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.msgpack import Decoder, Encoder

from sidecar.peers.packing import Malformed, Plain, Text, Whole, decoded

VERSIONS = (1, 1)
"""The oldest and newest supported version of the peer protocol."""

NONCE_BYTES = 32
HELLO_BYTES_MAX = 16 << 10
LOST_TOLD = 128
"""Maximum number of lost voters in a hello. Only the newest are sent, to keep it small."""

MAC_BYTES = 32
_COUNTER = Layout(">Q")
_HEAD = _COUNTER.size + MAC_BYTES


class Rejection(StrEnum):
    """Reasons for refusing or closing a connection. The values are stable: they are sent and label a metric."""

    VERSION = "version"  # no common protocol version
    CLUSTER = "cluster"  # the sidecars belong to different clusters
    SECRET = "secret"  # noqa: S105 # the secrets differ
    LOOPBACK_ONLY = "loopback_only"  # without a secret, only loopback connections are allowed
    ITSELF = "itself"  # the sidecar dialled itself
    LOST = "lost"  # the voter of one side was declared lost (``bridge.forcing``)
    OLD_COPY = "old_copy"  # one side's store was rolled back in place
    CROWDED = "crowded"  # there are too many connections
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
        told: the other side refused, not this one.

    Attributes:
        member: the other side's unauthenticated name, or "" if it gave none.
    """

    def __init__(self, code: Rejection, detail: str = "", *, told: bool = False) -> None:
        super().__init__(f"{code}: {detail}" if detail else str(code))
        self.code, self.detail, self.told = code, detail, told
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
    """

    member: str
    session: str
    incarnation: int = 0
    role: str = "voter"
    voter: str = ""
    cluster: str = ""
    peer_url: str = ""
    lost: tuple[str, ...] = ()


class Hello(Struct, frozen=True):
    """Each side's first message. It is a map and unknown fields are ignored, so later versions can add some."""

    oldest: Whole
    newest: Whole
    nonce: Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
    member: Text
    session: Plain
    incarnation: Whole
    role: Plain
    voter: Plain
    cluster: Plain
    peer_url: Text
    lost: tuple[Plain, ...] = ()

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
            identity.lost[-LOST_TOLD:],
        )

    def identity(self) -> Identity:
        """Returns the sender's identity."""
        return Identity(
            self.member, self.session, self.incarnation, self.role, self.voter, self.cluster, self.peer_url,
            self.lost,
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
        raise Rejected(Rejection.MALFORMED, f"a hello of {len(data)} bytes")
    try:
        return decoded(_hello_decoder, data)
    except Malformed as error:
        raise Rejected(Rejection.MALFORMED, error.detail) from None


def agreed(mine: Hello, other: Hello) -> int:
    """Returns the newest protocol version that both sides support.

    Raises:
        Rejected: there is no common version, or the other side is in another cluster or is this sidecar.
    """
    version = min(mine.newest, other.newest)
    if version < max(mine.oldest, other.oldest):
        spoken = f"versions {other.oldest} to {other.newest} there, {mine.oldest} to {mine.newest} here"
        raise Rejected(Rejection.VERSION, spoken)
    if mine.cluster and other.cluster and mine.cluster != other.cluster:
        raise Rejected(Rejection.CLUSTER, f"{other.cluster[:8]} there, {mine.cluster[:8]} here")
    if mine.session == other.session:
        raise Rejected(Rejection.ITSELF, mine.member)
    return version


class _Macs:
    """Computes HMACs under one key by copying a pre-keyed state.

    ``hmac.digest`` releases the GIL even for short input, and a busy writer thread then holds it for a while,
    which would delay every replicated commit.
    """

    def __init__(self, key: bytes) -> None:
        self._begun = hmac.new(key, digestmod=sha256)

    def of(self, covered: bytes) -> bytes:
        mac = self._begun.copy()
        mac.update(covered)
        return mac.digest()


class Sealer:
    """Seals the frames of one direction of one connection."""

    def __init__(self, key: bytes) -> None:
        self._macs, self._counter = _Macs(key), 0

    def seal(self, payload: bytes) -> bytes:
        """Returns the next frame: MAC, counter and payload."""
        covered = _COUNTER.pack(self._counter) + payload
        self._counter += 1
        return self._macs.of(covered) + covered


class Opener:
    """Opens the frames of one direction of one connection, each once and in order."""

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
        if not hmac.compare_digest(frame[:MAC_BYTES], self._macs.of(covered)):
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
        self._said = sha256(len(client).to_bytes(4, "big") + client + server).digest()

    def proof(self, *, of_client: bool) -> bytes:
        """Returns the client's or the server's proof that it knows the secret."""
        return self._derived(b"proof of the client" if of_client else b"proof of the server")

    def check(self, proof: bytes, *, of_client: bool) -> None:
        """Verifies a proof.

        Raises:
            Rejected: the proof was made with another secret or over other hellos.
        """
        if not hmac.compare_digest(proof, self.proof(of_client=of_client)):
            raise Rejected(Rejection.SECRET)

    def seals(self, *, of_client: bool) -> tuple[Sealer, Opener]:
        """Returns one side's sealer for outgoing frames and opener for incoming frames."""
        client, server = self._derived(b"frames of the client"), self._derived(b"frames of the server")
        return (Sealer(client), Opener(server)) if of_client else (Sealer(server), Opener(client))

    def _derived(self, label: bytes) -> bytes:
        return hmac.digest(self._secret, b"dhp-peer " + label + b"\0" + self._said, sha256)
