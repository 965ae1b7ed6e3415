"""The handshake between sidecars: hello, hello with proof, proof, then the first sealed frame.

The server proves itself first. An unauthenticated side receives only the handshake messages and a refusal code.
The handshake rejects hosts without the secret, incompatible versions and sidecars of another cluster.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import secrets
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from itertools import product

from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder

from bridge.consensus.forced_reconfiguration import refuses
from sidecar.base.errors import StoreError
from sidecar.base.ports import KeyValue
from sidecar.cluster.transport.channel import (
    NONCE_BYTES,
    VERSIONS,
    Channel,
    Hello,
    Identity,
    Rejected,
    Rejection,
    Socket,
    Transcript,
    hello_bytes,
    negotiate_version,
    read_hello,
    receive_binary,
    send,
)
from sidecar.cluster.transport.framing import Digest, Malformed, decode_or_raise
from sidecar.cluster.transport.tls import PLAINTEXT, PeerTls

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Detection of rolled-back stores, by remembering the newest incarnation of each peer's voter.
#
# A store records each new incarnation number durably before announcing it. A store that was rolled back in place
# (from a snapshot or backup) cannot detect that itself (``bridge.consensus.voterid``), but it reuses a number.
# Peers that remember the number refuse it, because it has lost promises and entries that it acknowledged. A
# rollback within one incarnation is not detected.


PREFIX = "life of "
RETRY_S = 1.0


class Incarnations:
    """Records the newest incarnation (start count) that this sidecar has seen of each voter.

    Args:
        key_value: the local store.
    """

    def __init__(self, key_value: KeyValue) -> None:
        self._key_value = key_value
        self._newest: dict[str, tuple[int, str]] = {}
        self._unsaved: set[str] = set()
        self._changed = asyncio.Event()

    async def load(self) -> None:
        """Loads the incarnations that earlier processes recorded.

        Raises:
            StoreError: the store cannot be read.
        """
        for voter in await self._key_value.value_names(PREFIX):
            incarnation, _, session = (await self._key_value.get_value(PREFIX + voter) or "").partition(" ")
            if incarnation.isdecimal():
                self._newest[voter] = int(incarnation), session

    def record(self, peer: Identity) -> None:
        """Records an authenticated peer's incarnation.

        Raises:
            Rejected: the peer's store was rolled back.
        """
        known = self._newest.get(peer.voter)
        incarnation = peer.incarnation, peer.session
        if not peer.voter or incarnation == known:
            return
        if known is not None and peer.incarnation <= known[0]:
            raise Rejected(
                Rejection.OLD_COPY, f"the store of {peer.member}, which was already seen with a later incarnation"
            )
        self._newest[peer.voter] = incarnation
        self._unsaved.add(peer.voter)
        self._changed.set()

    async def run_forever(self) -> None:
        """Persists new incarnations until cancelled: one small write for each start of a peer."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            for voter in sorted(self._unsaved):
                incarnation, session = self._newest[voter]
                try:
                    await self._key_value.put_value(PREFIX + voter, f"{incarnation} {session}")
                except StoreError as error:
                    log.debug("could not store the incarnation of voter %s yet: %s", voter, error)
                    self._changed.set()
                    await asyncio.sleep(RETRY_S)
                    continue
                if self._newest[voter] == (incarnation, session):
                    self._unsaved.discard(voter)
                else:
                    self._changed.set()


# -----------------------------------------------------------------------------------------------------------------
# The client and server sides of the handshake.


WITHIN_S = 5.0
"""Timeout for the whole handshake: four round trips on the slowest usable link."""

MEMBER_SHOWN = 64
EMPTY_FRAME = b"\x90"


class _Offer(Struct, frozen=True, omit_defaults=True):
    hello: bytes
    proof: Digest
    fallback_proofs: tuple[Digest, ...] = ()


class _Proof(Struct, frozen=True):
    proof: Digest


_offer, _proof = Decoder(_Offer), Decoder(_Proof)
_encode = Encoder().encode


@dataclass(frozen=True, slots=True)
class HandshakeConfig:
    """One end's inputs to a handshake.

    Attributes:
        identity: the identity that it presents.
        secret: the cluster secret; b"" among sidecars of one host.
        versions: the oldest and newest protocol version that it supports.
        incarnations: the newest known incarnation of each peer; None disables that check.
        stops: called with the name of a peer whose member list declares this side's voter lost.
        fallbacks: other secrets that a peer may prove instead, while the secret is being rotated.
        tls: the encryption under the handshake.
    """

    identity: Identity
    secret: bytes
    versions: tuple[int, int] = VERSIONS
    incarnations: Incarnations | None = None
    stops: Callable[[str], None] = lambda _member: None  # a sidecar without a voter cannot be declared lost
    fallbacks: tuple[bytes, ...] = ()
    tls: PeerTls = PLAINTEXT

    def transcripts(self, client: bytes, server: bytes) -> list[Transcript]:
        """Returns the transcript of two hellos under each secret, the preferred one first."""
        return [Transcript(each, client, server) for each in (self.secret, *self.fallbacks)]

    def check_lost(self, other: Hello) -> None:
        """Checks whether either side's member list declares the other's voter lost. Call after authentication.

        Raises:
            Rejected: one of the two voters is declared lost.
        """
        own = self.identity
        refused, is_own_lost = refuses(own.lost, other.lost, own.voter, other.voter)
        if is_own_lost:
            self.stops(other.member)
        if refused or is_own_lost:
            raise Rejected(Rejection.LOST, f"the store of {other.member if refused else own.member}")

    def record_incarnation(self, other: Hello) -> None:
        """Records an authenticated peer's incarnation.

        Raises:
            Rejected: the peer's store was already seen in a later incarnation.
        """
        if self.incarnations is not None:
            self.incarnations.record(other.identity())


@dataclass(frozen=True, slots=True)
class Peer:
    """The authenticated other end of a connection.

    Attributes:
        identity: the identity that it presented.
        version: the negotiated protocol version.
        address: its source address.
    """

    identity: Identity
    version: int
    address: str


async def client_handshake(ws: Socket, config: HandshakeConfig) -> tuple[Peer, Channel]:
    """Performs the client side of the handshake.

    Raises:
        Rejected: either side refused the other.
        Broken: the connection was lost.
    """
    async with _bounded():
        address = host_of(ws.get_extra_info("peername"))
        _only_loopback(config, address)
        own_hello = Hello.of(config.identity, secrets.token_bytes(NONCE_BYTES), config.versions)
        sent_hello = hello_bytes(own_hello)
        await send(ws, sent_hello)
        offer = decode_or_raise(_offer, await receive_binary(ws))
        other = read_hello(offer.hello)
        with _naming_peer(other):
            version = negotiate_version(own_hello, other)
            proofs = offer.proof, *offer.fallback_proofs
            transcript = _proven(config.transcripts(sent_hello, offer.hello), proofs, of_client=False)
            await send(ws, _encode(_Proof(transcript.proof(of_client=True))))
            config.check_lost(other)
            sealer, opener = transcript.seals(of_client=True)
            opener.open(await receive_binary(ws))
            config.record_incarnation(other)
        return Peer(other.identity(), version, address), Channel(ws, sealer, opener)


async def server_handshake(ws: Socket, config: HandshakeConfig, address: str) -> tuple[Peer, Channel]:
    """Performs the server side of the handshake with a client at ``address``.

    Raises:
        Rejected: either side refused the other.
        Broken: the connection was lost.
    """
    async with _bounded():
        _only_loopback(config, address)
        own_hello = Hello.of(config.identity, secrets.token_bytes(NONCE_BYTES), config.versions)
        received_hello = await receive_binary(ws)
        other = read_hello(received_hello)
        with _naming_peer(other):
            version = negotiate_version(own_hello, other)
            sent_hello = hello_bytes(own_hello)
            transcripts = config.transcripts(received_hello, sent_hello)
            proof, *fallback_proofs = (each.proof(of_client=False) for each in transcripts)
            await send(ws, _encode(_Offer(sent_hello, proof, tuple(fallback_proofs))))
            transcript = _proven(
                transcripts, [decode_or_raise(_proof, await receive_binary(ws)).proof], of_client=True
            )
            config.check_lost(other)
            config.record_incarnation(other)
            sealer, opener = transcript.seals(of_client=False)
            await send(ws, sealer.seal(EMPTY_FRAME))
        return Peer(other.identity(), version, address), Channel(ws, sealer, opener)


def _proven(transcripts: Sequence[Transcript], proofs: Sequence[bytes], *, of_client: bool) -> Transcript:
    """Returns the first transcript whose secret the other side has proven.

    Raises:
        Rejected: the two sides have no secret in common.
    """
    for transcript, proof in product(transcripts, proofs):
        with suppress(Rejected):
            transcript.check(proof, of_client=of_client)
            return transcript
    raise Rejected(Rejection.SECRET)


@asynccontextmanager
async def _bounded() -> AsyncIterator[None]:
    """Rejects a handshake that takes too long or has a malformed message."""
    try:
        async with asyncio.timeout(WITHIN_S):
            yield
    except TimeoutError:
        raise Rejected(Rejection.LATE) from None
    except Malformed as error:
        raise Rejected(Rejection.MALFORMED, error.detail) from None


@contextmanager
def _naming_peer(other: Hello) -> Iterator[None]:
    """Attaches the name that the other side gave to any ``Rejected`` raised in the block."""
    try:
        yield
    except Rejected as rejection:
        rejection.member = other.member[:MEMBER_SHOWN]
        raise


def host_of(peername: object) -> str:
    """Returns the host in a transport's ``peername``, or "" if there is none."""
    return str(peername[0]) if isinstance(peername, tuple) and peername else ""


def is_loopback(host: str) -> bool:
    """Returns whether ``host`` is a loopback IP address."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def _only_loopback(config: HandshakeConfig, address: str) -> None:
    if not config.secret and not is_loopback(address):
        raise Rejected(
            Rejection.LOOPBACK_ONLY,
            f"no cluster secret is set, and {address or 'the peer'} is not a loopback address",
        )
