"""Batching a streamed answer loses no byte, delays no end, and gives the agent one chunk for each event."""

import asyncio
from contextlib import nullcontext

import pytest

from sidecar.proxy.inbound.connection import _events
from sidecar.proxy.messages import UpstreamFailed
from sidecar.resources import pacing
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
    assert [each async for batch in batches for each in _events(batch)] == sent


def test_a_batch_is_split_into_its_events():
    events = [b"event: a\ndata: 1\n\n", b"data: 2\r\n\r\n", b"data: hal"]
    assert [*_events(b"".join(events))] == events
