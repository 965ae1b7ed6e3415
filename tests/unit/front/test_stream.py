"""SSE frames as parsers of every kind read them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from a2a.client.transports.http_helpers import parse_sse_stream

from sidecar.base.records import Frame
from sidecar.relay.front.errors import Failure
from sidecar.relay.front.keepalive import KEEP_ALIVE
from sidecar.relay.front.responses import BlockingResponse, EventStream


class Recorder:
    """Stands for the server's ``send``."""

    def __init__(self) -> None:
        self.messages: list[dict[str, Any]] = []

    async def __call__(self, message: Any) -> None:
        self.messages.append(dict(message))

    @property
    def bodies(self) -> list[bytes]:
        return [each["body"] for each in self.messages if each["type"] == "http.response.body"]

    @property
    def ended(self) -> bool:
        return bool(self.messages) and not self.messages[-1].get("more_body", False)


def eager_parser(text: str) -> list[dict[str, str]]:
    """A flawed parser: once it has seen an id, it dispatches at every blank line (theopenco/llmgateway#2334)."""
    events: list[dict[str, str]] = []
    fields: dict[str, str] = {}
    seen_id = False
    for line in text.removesuffix("\n").split("\n"):
        if not line:
            if fields or seen_id:
                events.append(fields)
            fields = {}
        elif not line.startswith(":"):
            name, _, value = line.partition(": ")
            fields[name] = value
            seen_id = seen_id or name == "id"
    return events


async def recorded(*, pulses: int) -> bytes:
    send = Recorder()
    stream = EventStream(send, before=b'{"id":1,"result":', after=b"}", keep_alive_s=0)
    for batch in (
        [Frame(1, b'{"task":{}}', False)],
        [Frame(5, b'{"statusUpdate":"\xc3\xa9"}', False), Frame(6, b'{"a":1}', False)],
        [Frame(9, b'{"b":2}', True)],
    ):
        for _ in range(pulses):
            await stream.pulse()
        await stream.frames(batch)
    await stream.close()
    return b"".join(send.bodies)


EXPECTED = [
    '{"id":1,"result":{"task":{}}}',
    '{"id":1,"result":{"statusUpdate":"é"}}',
    '{"id":1,"result":{"a":1}}',
    '{"id":1,"result":{"b":2}}',
]


async def test_keep_alives_are_no_events_to_any_parser() -> None:
    """Some parsers dispatch an empty event for a comment followed by a blank line."""
    raw = await recorded(pulses=3)
    assert raw.count(KEEP_ALIVE) == 9
    assert b"\n\n:" in raw
    assert KEEP_ALIVE + b"\n" not in raw
    events = eager_parser(raw.decode())
    assert [(event["id"], event["data"]) for event in events] == list(zip("1569", EXPECTED, strict=True))


async def test_split_at_every_byte_the_events_are_the_same() -> None:
    raw = await recorded(pulses=1)
    for at in range(1, len(raw)):

        async def halves(at: int = at) -> AsyncIterator[bytes]:
            yield raw[:at]
            yield raw[at:]

        response = httpx.Response(200, content=halves(), headers={"content-type": "text/event-stream"})
        assert [data async for _, data in parse_sse_stream(response)] == EXPECTED


@pytest.mark.parametrize("white", [b"\n", b"\r\n", b"\r"])
async def test_a_line_break_in_json_text_does_not_end_the_event(white: bytes) -> None:
    send = Recorder()
    stream = EventStream(send, before=b"", after=b"", keep_alive_s=1)
    await stream.frames([Frame(1, b'{"a":%b1}' % white, False)])
    assert send.bodies[0].split(b"\n")[1] == b'data: {"a":' + b" " * len(white) + b"1}"


@pytest.mark.parametrize(("status", "whole"), [(200, True), (404, False)])
async def test_an_error_after_the_head_is_put_in_the_body_or_aborts_it(status: int, whole: bool) -> None:
    """Under a 200 that is a lie, no client may take the error for a result."""
    send = Recorder()
    answer = BlockingResponse(send, keep_alive_s=0)
    await answer.pulse()
    assert await answer.fail(Failure(status, b'{"error":1}', complete=whole)) is whole
    await answer.pulse()
    assert send.messages[0]["status"] == 200
    assert send.bodies == [b" ", b'{"error":1}']
    assert send.ended is whole
