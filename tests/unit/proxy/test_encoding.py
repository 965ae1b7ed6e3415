"""Decoding the bodies by which calls are matched and answers are judged."""

import gzip
import sys
import zlib

import brotli
import pytest

from sidecar.base.util.encoding import Decoder, decoded

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

BODY = b'{"sum": 5}'
PACKERS = [
    ("gzip", gzip.compress),
    ("X-GZIP", gzip.compress),
    ("deflate", zlib.compress),
    ("deflate", lambda body: zlib.compress(body, wbits=-15)),
    ("br", brotli.compress),
    ("zstd", zstd.compress),
]


@pytest.mark.parametrize(("encoding", "pack"), PACKERS)
def test_a_body_is_decoded_whole_or_byte_by_byte(encoding, pack):
    decoder = Decoder(encoding, 100)
    assert b"".join(decoder.decode(bytes([each])) for each in pack(BODY)) == BODY
    assert decoded(pack(BODY), encoding, 100) == BODY


@pytest.mark.parametrize(("encoding", "pack"), PACKERS)
def test_a_body_that_is_cut_or_too_large_is_not_decoded(encoding, pack):
    assert decoded(pack(BODY)[:-2], encoding, 100) is None
    assert decoded(pack(bytes(1 << 20)), encoding, 100) is None


def test_every_member_of_a_body_is_decoded():
    assert decoded(gzip.compress(BODY) * 2, "gzip", 100) == BODY * 2


@pytest.mark.parametrize("encoding", ["gzip", "br", "zstd", "compress"])
def test_a_body_in_another_encoding_is_not_decoded(encoding):
    assert decoded(BODY, encoding, 100) is None
