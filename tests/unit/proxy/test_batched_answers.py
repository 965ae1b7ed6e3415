"""Batching a streamed answer loses no byte, delays no end, and gives the agent one chunk for each event."""

import asyncio
from contextlib import nullcontext

import h11
import pytest

from sidecar.proxy.inbound.connection import _events
from sidecar.proxy.messages import UpstreamFailed
from sidecar.proxy.outbound.upstream import _Link
from sidecar.resources import pacing

ENDS = {
    "whole": lambda reader: reader.feed_data(b"0\r\n\r\n"),
    "closed": lambda reader: reader.feed_eof(),
    "reset": lambda reader: reader.set_exception(ConnectionResetError()),
    "malformed": lambda reader: reader.feed_data(b"zz\r\n0\r\n\r\n"),
}


@pytest.mark.parametrize("end", ENDS)
async def test_a_waiting_batch_is_delivered_at_any_end(monkeypatch, end):
    monkeypatch.setattr(pacing, "INTERVAL_S", 3600)
    reader = asyncio.StreamReader()
    link = _Link((reader, None))
    link.http.send(h11.Request(method="POST", target="/", headers=[("host", "model")]))
    reader.feed_data(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
    await link.read_head()
    batches = link.batches("model", pacing.ReadPacer(1))
    assert await anext(batches) == b"a"
    waiting = asyncio.ensure_future(anext(batches))
    for token in b"bcd":
        await asyncio.sleep(0)
        reader.feed_data(b"1\r\n%c\r\n" % token)
    ENDS[end](reader)
    assert await waiting == b"bcd"
    with nullcontext() if end == "whole" else pytest.raises(UpstreamFailed):
        assert not any([each async for each in batches])
    assert link.was_reset == (end == "reset")


def test_a_batch_is_split_into_its_events():
    events = [b"event: a\ndata: 1\n\n", b"data: 2\r\n\r\n", b"data: hal"]
    assert [*_events(b"".join(events))] == events
