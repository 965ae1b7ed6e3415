"""Batching a streamed answer loses no byte, delays no end, and gives the agent one chunk for each event."""

import asyncio
import random
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from bridge import sse
from sidecar.base.resources import pacing
from sidecar.recorder.proxy.envelope import Envelope
from sidecar.recorder.proxy.inbound.connection import Connection
from sidecar.recorder.proxy.messages import Response, UpstreamFailed
from sidecar.recorder.proxy.outbound import upstream
from tests.unit.proxy.test_upstream import END, answering

ENDS = {
    "whole": lambda reader: reader.feed_data(b"0\r\n\r\n"),
    "closed": lambda reader: reader.feed_eof(),
    "reset": lambda reader: reader.set_exception(ConnectionResetError()),
    "malformed": lambda reader: reader.feed_data(b"zz\r\n0\r\n\r\n"),
}


def chunked(*texts):
    return b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in texts)


@pytest.mark.parametrize("end", ENDS)
async def test_a_waiting_batch_is_delivered_at_any_end(monkeypatch, end):
    monkeypatch.setattr(pacing, "INTERVAL_S", 3600)
    link = await answering(chunked(b"a\n\n"))
    batches = link.batches("model", pacing.ReadPacer(1))
    assert await anext(batches) == b"a\n\n"
    waiting = asyncio.ensure_future(anext(batches))
    for token in b"bcd":
        await asyncio.sleep(0)
        link.reader.feed_data(chunked(b"%c\n\n" % token))
    ENDS[end](link.reader)
    assert await waiting == b"b\n\nc\n\nd\n\n"
    with nullcontext() if end == "whole" else pytest.raises(UpstreamFailed):
        assert not any([each async for each in batches])
    assert link.was_reset == (end == "reset")


async def test_chunks_that_no_blank_line_separates_stay_apart():
    sent = [b'{"n":1}', b'{"n":2}\n', b"data: 3\n\n", b"data: 4\n\n", b"data: 5\n", b"data: 6\n"]
    batches = (await answering(chunked(*sent) + END)).batches("model", pacing.ReadPacer())
    assert [frame.raw async for batch in batches for frame in sse.split(batch)] == sent


USUAL = [chunked(b"data: 1\n\n"), chunked(b"data: twenty\r\n\r\n"), chunked(chunked(b"inner\n\n") + b"\n\n")]
UNUSUAL = [chunked(b"half"), b"3;a=b\r\nx\n\n\r\n", b"3 \r\nx\n\n\r\n", b"3\r\nx\n\n..", b"0x3\r\nx\n\n\r\n", END]


async def outcome_of(reads):
    link, batches = await answering(reads[0]), []
    link.reader.read = AsyncMock(side_effect=[*reads[1:], b""])
    try:
        async for batch in link.batches("model", Mock(note_read=lambda *_: 0)):
            batches.append(batch)  # noqa: PERF401 - those before a failure count
    except UpstreamFailed as error:
        return batches, str(error)
    return batches, link.http.states, link.http.trailing_data


async def test_any_body_is_read_as_by_h11_alone(monkeypatch):
    draw = random.Random(0)
    for _ in range(400):
        reads = [b""]
        for chunk in [*draw.choices(USUAL * 10 + UNUSUAL, k=5), draw.choice([END, b""])]:
            cut = draw.choice([0, 0, len(chunk), 3, -2, draw.randint(0, len(chunk))])
            reads[-1] += chunk[:cut]
            reads += filter(None, [chunk[cut:]])
        with monkeypatch.context() as patch:
            patch.setattr(upstream, "_whole_events", lambda data: (b"", data))
            expected = await outcome_of(reads)
        assert await outcome_of(reads) == expected, reads


@pytest.mark.parametrize(
    ("version", "expected"), [(b"1.1", chunked(b"a\n\n", b"b\n\n", b"c") + END), (b"1.0", b"a\n\nb\n\nc")]
)
async def test_a_batch_is_framed_for_the_client(version, expected):
    async def body():
        yield b"a\n\nb\n\nc"

    reader, written = asyncio.StreamReader(), []
    reader.feed_data(b"POST / HTTP/%b\r\nhost: model\r\n\r\n" % version)
    writer = Mock(is_closing=lambda: False, write=written.append, drain=AsyncMock())
    connection = Connection(reader, writer, Mock())
    envelope = Envelope(await connection.read_head())
    envelope.is_batched = True
    await connection.stream(Response(200, [], body()), envelope)
    assert b"".join(written[1:]) == expected
