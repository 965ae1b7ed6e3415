"""Peer authentication: proofs cover both hellos, and frames cannot be replayed, altered or reordered."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sidecar.cluster.transport.channel import (
    Hello,
    Identity,
    Opener,
    Rejected,
    Rejection,
    Sealer,
    Transcript,
    hello_bytes,
    negotiate_version,
)

NORTH = Identity("north", "a" * 32, 1, "voter", "v1", "c1", "http://n:8473")
SOUTH = Identity("south", "b" * 32, 2, "gateway", "", "c1", "http://s:8473")
KEY = b"k" * 32
SECRET = b"a secret of the cluster"


def hello(identity: Identity, nonce: bytes = b"n" * 32, versions: tuple[int, int] = (1, 1)) -> Hello:
    return Hello.of(identity, nonce, versions)


def pair() -> tuple[Sealer, Opener]:
    return Sealer(KEY), Opener(KEY)


def refused(opener: Opener, frame: bytes) -> Rejection:
    with pytest.raises(Rejected) as why:
        opener.open(frame)
    return why.value.code


def test_a_frame_is_accepted_once() -> None:
    sealer, opener = pair()
    frame = sealer.seal(b"one")
    opener.open(frame)
    assert refused(opener, frame) is Rejection.REPLAYED


def test_a_frame_is_not_accepted_out_of_order() -> None:
    sealer, opener = pair()
    first, second = sealer.seal(b"one"), sealer.seal(b"two")
    assert refused(opener, second) is Rejection.REORDERED
    assert opener.open(first) == b"one"  # a refusal changed nothing


@given(at=st.integers(0, 47), bit=st.integers(0, 7))
def test_any_changed_bit_is_noticed(at: int, bit: int) -> None:
    sealer, opener = pair()
    frame = bytearray(sealer.seal(b"payload!"))
    frame[at] ^= 1 << bit
    assert refused(opener, bytes(frame)) is Rejection.ALTERED


def test_a_frame_is_of_its_direction_and_of_its_connection() -> None:
    client, server = hello_bytes(hello(NORTH)), hello_bytes(hello(SOUTH))
    here = Transcript(SECRET, client, server)
    sealer, own_opener = here.seals(of_client=True)
    frame = sealer.seal(b"x")
    assert refused(own_opener, frame) is Rejection.ALTERED  # sent back to its sender
    later = Transcript(SECRET, client, hello_bytes(hello(SOUTH, b"m" * 32)))
    assert refused(later.seals(of_client=False)[1], frame) is Rejection.ALTERED
    assert here.seals(of_client=False)[1].open(frame) == b"x"


@pytest.mark.parametrize("of_client", [True, False])
def test_a_proof_is_of_the_secret_of_both_hellos_and_of_one_side(of_client: bool) -> None:
    client, server = hello_bytes(hello(NORTH)), hello_bytes(hello(SOUTH))
    proof = Transcript(SECRET, client, server).proof(of_client=of_client)
    Transcript(SECRET, client, server).check(proof, of_client=of_client)
    other_nonce = hello_bytes(hello(NORTH, b"m" * 32))
    others = [
        Transcript(b"", client, server),
        Transcript(SECRET + b" ", client, server),
        Transcript(SECRET, other_nonce, server),
        Transcript(SECRET, client, hello_bytes(hello(replace(SOUTH, member="east")))),
        Transcript(SECRET, server, client),
        Transcript(SECRET, client + server, b""),
    ]
    for other in others:
        with pytest.raises(Rejected, match="secret"):
            other.check(proof, of_client=of_client)
    with pytest.raises(Rejected, match="secret"):
        Transcript(SECRET, client, server).check(proof, of_client=not of_client)


@pytest.mark.parametrize(
    ("mine", "theirs", "spoken"),
    [((1, 1), (1, 1), 1), ((1, 2), (1, 1), 1), ((1, 3), (2, 4), 3), ((2, 2), (1, 2), 2)],
)
def test_the_newest_version_that_both_know_is_spoken(
    mine: tuple[int, int], theirs: tuple[int, int], spoken: int
) -> None:
    assert negotiate_version(hello(NORTH, versions=mine), hello(SOUTH, versions=theirs)) == spoken
