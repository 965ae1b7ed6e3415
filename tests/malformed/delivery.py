"""Sends requests whole, split, chunked, pipelined or aborted, and parses the HTTP responses.

It detects a server that hangs or sends an unsolicited response.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import httptools

ANSWERED_S = 30.0
LISTENED_S = 0.2
"""A stream that goes on is left after this much silence."""
WAYS = ("whole",) * 5 + ("torn", "torn", "chunked", "pipelined", "given up", "reset", "bad chunks")
_LENGTH = re.compile(rb"content-length: *\d+\r\n", re.IGNORECASE)


@dataclass
class Answer:
    """One response.

    Attributes:
        status: of HTTP.
        kind: its content type.
        body: as far as it was read.
        whole: it has ended.
    """

    status: int = 0
    kind: str = ""
    body: bytearray = field(default_factory=bytearray)
    whole: bool = False


class _Reading:
    """Collects responses (callbacks of ``httptools``)."""

    def __init__(self) -> None:
        self.answers: list[Answer] = []
        self.parser = httptools.HttpResponseParser(self)

    def on_message_begin(self) -> None:
        self.answers.append(Answer())

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"content-type":
            self.answers[-1].kind = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.answers[-1].status = self.parser.get_status_code()

    def on_body(self, body: bytes) -> None:
        self.answers[-1].body += body

    def on_message_complete(self) -> None:
        if self.answers[-1].status < 200:
            self.answers.pop()
        else:
            self.answers[-1].whole = True


async def deliver(port: int, requests: list[bytes], way: str, dice: Random) -> list[Answer] | None:
    """Send requests over a connection of their own.

    Returns:
        What was answered; None where nothing was waited for.

    Raises:
        TimeoutError: something was due and did not come.
    """
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 24)
    try:
        with suppress(ConnectionError, RuntimeError):  # closed by the other side while this one still writes
            await _write(writer, b"".join(requests), way, dice)
            if way in ("given up", "reset"):
                await asyncio.sleep(dice.choice((0, 0, 0.01, 0.1)))
                if way == "reset":
                    writer.transport.abort()
                return None
        return await _read(reader, len(requests), head_only=requests[0].startswith(b"HEAD "))
    finally:
        writer.close()


async def _write(writer: asyncio.StreamWriter, data: bytes, way: str, dice: Random) -> None:
    if way in ("given up", "reset"):
        data = data[: dice.randrange(1, len(data) + 1)]
    elif way in ("chunked", "bad chunks"):
        data = chunked(data, dice, bad=way == "bad chunks")
    cuts = sorted(dice.randrange(len(data)) for _ in range(dice.randrange(1, 8))) if way == "torn" else []
    for begin, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
        writer.write(data[begin:end])
        await writer.drain()
        if cuts:
            await asyncio.sleep(dice.choice((0, 0.001, 0.01)))


def chunked(request: bytes, dice: Random, *, bad: bool) -> bytes:
    """The same request with its body in chunks, one of which may be none."""
    head, _, body = request.partition(b"\r\n\r\n")
    chunks = []
    while body:
        size = dice.choice((1, 2, 7, 100, 5000))
        chunks.append(b"%x%b\r\n%b\r\n" % (len(body[:size]), dice.choice((b"", b";a=b")), body[:size]))
        body = body[size:]
        if len(chunks) > 200:
            size, body = len(body), b""
    chunks.append(b"0\r\n" + dice.choice((b"", b"X-Trailer: 1\r\n")) + b"\r\n")
    if bad:
        wrong = (
            b"zz\r\n",
            b"-1\r\n\r\n",
            b"fffffffffffffffff\r\n",
            b"5\r\nx\r\nzzzz",  # too short, and what follows cannot make a chunk of it
            b"\r\n",
            b"1\nx\n",
            b"0x1\r\nx\r\n",
        )
        chunks.insert(dice.randrange(len(chunks)), dice.choice(wrong))
    return _LENGTH.sub(b"", head + b"\r\n") + b"Transfer-Encoding: chunked\r\n\r\n" + b"".join(chunks)


async def _read(reader: asyncio.StreamReader, due: int, *, head_only: bool) -> list[Answer] | None:
    reading = _Reading()
    async with asyncio.timeout(ANSWERED_S):
        while len(reading.answers) < due or not reading.answers[-1].whole:
            last = reading.answers[-1] if reading.answers else Answer()
            if head_only and last.status:
                break
            endless = last.kind.startswith("text/event-stream") and last.body
            try:
                data = await asyncio.wait_for(reader.read(1 << 16), LISTENED_S if endless else None)
            except TimeoutError:
                if endless:
                    break
                raise
            except ConnectionError:  # an answer is lost with what was still being sent when it was given
                return reading.answers or None
            if not data:
                break
            try:
                reading.parser.feed_data(data)
            except httptools.HttpParserError:
                break  # what follows a last answer before the connection closes
    return reading.answers
