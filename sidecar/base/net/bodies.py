"""Reading of whole request bodies: within a size limit and the memory budget, and decoded if compressed."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Iterator, MutableMapping
from typing import Any

from bridge.a2a.protocol.faults import error_object
from sidecar.base.errors import RpcError
from sidecar.base.resources import memory
from sidecar.base.responses import AgentResponse

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

INFLATE_BYTES = 16 << 10
"""Compressed data is decoded in pieces of this size, each into at most ``PIECE_BYTES`` at a time."""
PIECE_BYTES = 256 << 10

_CODINGS = ("gzip", "x-gzip", "deflate")
_FRAMING = (b"content-encoding", b"content-length", b"transfer-encoding")


class BodyTooLarge(Exception):
    """The request's body is above the limit, as sent or once decoded; the rest of it was not read."""


class ClientGone(Exception):
    """The client closed the connection before it had sent its request."""


class BadEncoding(RpcError):
    """The request's body cannot be decoded.

    Attributes:
        status: 415 for an unsupported ``Content-Encoding``, 400 for damaged data.
    """

    def __init__(self, status: int, message: str) -> None:
        error = error_object("InvalidRequest", message)
        super().__init__(error["code"], message, error.get("data"))
        self.status = status
        self.response = AgentResponse(status, (("accept-encoding", "gzip, deflate"),))


async def read_body(scope: Scope, receive: Receive, bytes_max: int) -> bytes:
    """Reads and decodes the whole body, and reserves the memory for processing it as JSON.

    After decoding, the scope's headers describe the decoded body, so that the request can be passed on.

    Raises:
        BodyTooLarge: the Content-Length, the bytes received or the decoded bytes exceed ``bytes_max``.
        BadEncoding: the body is not gzip or deflate, or is damaged.
        ClientGone: the client disconnected before the end.
        Overloaded: the memory budget has no room.
    """
    declared, codings = 0, list[str]()
    for name, value in scope["headers"]:
        if name == b"content-length" and value.strip().isdigit():
            declared = int(value)
        elif name == b"content-encoding":
            listed = (each.strip() for each in value.decode("latin-1").lower().split(","))
            codings += [each for each in listed if each not in ("", "identity")]
    if declared > bytes_max:
        raise BodyTooLarge
    if codings and (len(codings) > 1 or codings[0] not in _CODINGS):
        text = f"Unsupported Content-Encoding {', '.join(codings)[:100]!r}: use gzip, deflate or none"
        raise BadEncoding(415, text)
    reservation = memory.current()
    reservation.large = declared > memory.SMALL_BYTES // memory.REQUEST_COPIES
    body = await _read_body(receive, bytes_max, reservation)
    if codings and body:
        body = await _decompress(body, codings[0], bytes_max, reservation)
        other_headers = [pair for pair in scope["headers"] if pair[0] not in _FRAMING]
        scope["headers"] = [*other_headers, (b"content-length", b"%d" % len(body))]
    await reservation.grow(memory.json_cost(body, memory.REQUEST_COPIES))
    return body


async def _read_body(receive: Receive, bytes_max: int, reservation: memory.Reservation) -> bytes:
    """Reads the body. It reserves memory as bytes arrive, so a stalled upload holds only as much as it sent."""
    body = bytearray()
    while (message := await receive())["type"] == "http.request":
        chunk: bytes = message.get("body", b"")
        if len(body) + len(chunk) > bytes_max:
            raise BodyTooLarge
        last = not message.get("more_body", False)
        if last and not body:
            return chunk
        body += chunk
        if last:
            await reservation.grow(2 * len(body))
            return bytes(body)
        await reservation.grow(len(body))
    raise ClientGone


async def _decompress(body: bytes, coding: str, bytes_max: int, reservation: memory.Reservation) -> bytes:
    """Decodes twice. The first pass only counts, so a decompression bomb takes no memory."""

    def measure() -> int:
        size = 0
        for piece in _inflate(body):
            if (size := size + len(piece)) > bytes_max:
                raise BodyTooLarge
        return size

    try:
        await reservation.grow(len(body) + 2 * await asyncio.to_thread(measure))
    except zlib.error as error:
        raise BadEncoding(400, f"The request body is not valid {coding}: {error}") from None
    return await asyncio.to_thread(b"".join, _inflate(body))


def _inflate(body: bytes) -> Iterator[bytes]:
    """Yields the content of gzip members, a zlib stream, or the bare deflate stream that some clients send."""
    is_zlib = body[0] & 0x0F == zlib.DEFLATED and int.from_bytes(body[:2]) % 31 == 0  # RFC 1950 §2.2
    window = zlib.MAX_WBITS | 32 if is_zlib or body.startswith(b"\x1f\x8b") else -zlib.MAX_WBITS
    decoder = zlib.decompressobj(window)
    for at in range(0, len(body), INFLATE_BYTES):
        data = body[at : at + INFLATE_BYTES]
        while data:
            if decoder.eof:
                decoder = zlib.decompressobj(window)
            yield decoder.decompress(data, PIECE_BYTES)
            data = decoder.unused_data if decoder.eof else decoder.unconsumed_tail
    yield decoder.flush()
    if not decoder.eof:
        raise zlib.error("it ends early")
