"""An answer whose chunks arrive faster than the proxy passes them on."""

import asyncio
from unittest.mock import Mock

import h11
import pytest

from sidecar.recorder.proxy.messages import UpstreamFailed
from sidecar.recorder.proxy.outbound.upstream import _Link

END = b"0\r\n\r\n"


def chunks(text: bytes) -> bytes:
    return b"".join(b"1\r\n%c\r\n" % each for each in text)


async def answering(text: bytes) -> _Link:
    link = _Link((asyncio.StreamReader(), Mock(is_closing=lambda: False)))
    link.write(h11.Request(method="GET", target="/", headers=[("host", "model")]), h11.EndOfMessage())
    link.reader.feed_data(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n" + text)
    await link.read_head()
    return link


async def test_streams_with_a_backlog_take_turns() -> None:
    passed = bytearray()

    async def pass_on(link: _Link) -> None:
        async for chunk in link.body("model"):
            passed.extend(chunk)

    await asyncio.gather(*[pass_on(await answering(chunks(text) + END)) for text in (b"a" * 100, b"1" * 100)])
    assert len(passed) == 200
    assert b"a1" * 50 in passed


async def test_a_reset_after_the_end_loses_nothing() -> None:
    link = await answering(chunks(b"ab"))
    link.reader.feed_data(chunks(b"c") + END)
    link.reader.set_exception(ConnectionResetError())
    assert [each async for each in link.body("model")] == [b"a", b"b", b"c"]


async def test_a_reset_before_the_end_comes_after_the_chunks_that_preceded_it() -> None:
    link = await answering(chunks(b"a"))
    link.reader.feed_data(chunks(b"b"))
    link.reader.set_exception(ConnectionResetError())
    body = link.body("model")
    assert [await anext(body), await anext(body)] == [b"a", b"b"]
    with pytest.raises(UpstreamFailed) as failure:
        await anext(body)
    assert failure.value.was_reset
