"""Decodes bodies by their ``Content-Encoding``, so that they can be read. They pass through as they are."""

from __future__ import annotations

import sys
import zlib
from typing import Any


class Undecodable(Exception):
    """A body has an unknown encoding, is damaged, or is too large once it is decoded."""


class Decoder:
    """Decodes one body in chunks.

    Args:
        encoding: the value of ``Content-Encoding``, or "".
        bytes_max: the most that the decoded body may have.

    Attributes:
        is_identity: the body is not encoded.
    """

    def __init__(self, encoding: str, bytes_max: int) -> None:
        self._name, self._left = encoding.strip().lower().removeprefix("x-"), bytes_max
        self._stream: Any = None
        self.is_identity = self._name in ("", "identity")

    @property
    def ended(self) -> bool:
        """Whether the bytes so far are a whole encoded body."""
        if self._stream is None:
            return True
        return bool(self._stream.is_finished() if self._name == "br" else self._stream.eof)

    def decode(self, chunk: bytes) -> bytes:
        """Returns the content of the next chunk.

        Raises:
            Undecodable: see there.
        """
        content = bytearray()
        try:
            while chunk and not self.is_identity and len(content) <= self._left:
                if self.ended:  # a body may have several members or frames
                    self._stream = _decompressor(self._name, chunk)
                room = self._left - len(content) + 1
                if self._name == "br":
                    content += self._stream.process(chunk, output_buffer_limit=room)
                    break
                content += self._stream.decompress(chunk, room)
                chunk = self._stream.unused_data if self._stream.eof else b""
        except Exception as error:  # each library has an error of its own
            raise Undecodable(f"its content-encoding {self._name[:20]!r} cannot be decoded") from error
        decoded_chunk = chunk if self.is_identity else bytes(content)
        self._left -= len(decoded_chunk)
        if self._left < 0:
            raise Undecodable("it is larger than record.answer_bytes_max")
        return decoded_chunk


def _decompressor(name: str, start: bytes) -> Any:
    if name in ("gzip", "deflate"):
        has_header = name == "gzip" or start[0] & 0x0F == zlib.DEFLATED  # some servers send bare deflate
        return zlib.decompressobj(zlib.MAX_WBITS | 32 if has_header else -zlib.MAX_WBITS)
    if name == "br":
        import brotli  # noqa: PLC0415 - most sidecars never need it

        return brotli.Decompressor()
    if name != "zstd":
        raise LookupError(name)
    if sys.version_info >= (3, 14):
        from compression import zstd  # noqa: PLC0415
    else:
        from backports import zstd  # noqa: PLC0415
    return zstd.ZstdDecompressor()


def decoded(body: bytes, encoding: str, bytes_max: int) -> bytes | None:
    """Returns a whole body without its encoding, or None if that fails or exceeds ``bytes_max``."""
    decoder = Decoder(encoding, bytes_max)
    try:
        content = body if decoder.is_identity else decoder.decode(body)
    except Undecodable:
        return None
    return content if decoder.ended else None
