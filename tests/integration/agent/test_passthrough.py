"""Requests that are not A2A are proxied to the agent and streamed in both directions."""

from __future__ import annotations

import asyncio

import orjson

from sidecar.relay.agent import ProxiedResponse
from tests.integration.support.agent_link import Linked
from tests.integration.support.raw_agent import Exchange


async def whole(passed: ProxiedResponse) -> bytes:
    try:
        return b"".join([chunk async for chunk in passed.body])
    finally:
        await passed.close()


async def mirror(exchange: Exchange) -> None:
    lines = [
        b"HTTP/1.1 418 Teapot",
        b"content-encoding: gzip",
        b"set-cookie: a=1",
        b"Set-Cookie: b=2",
        b"x-latin: \xe4",
        b"connection: x-hop",
        b"x-hop: 1",
        b"content-length: %d" % len(exchange.body),
    ]
    await exchange.write(b"\r\n".join([*lines, b"", b""]) + exchange.body)
    exchange.whole = True


async def test_method_path_headers_and_body_arrive_and_the_answer_comes_back_as_it_is() -> None:
    async with Linked(mirror) as (link, agent):
        headers = [(b"X-A", "ü".encode()), (b"connection", b"x-b"), (b"x-b", b"1"), (b"host", b"sidecar")]
        passed = await link.raw("PUT", "/a%2Fb/../c?x=%20&y", headers, b"\x00body")
        assert passed.status == 418
        assert await whole(passed) == b"\x00body"  # not decompressed, though the header says so
        assert passed.headers == [
            (b"content-encoding", b"gzip"),
            (b"set-cookie", b"a=1"),
            (b"Set-Cookie", b"b=2"),
            (b"x-latin", b"\xe4"),
            (b"content-length", b"5"),
        ]
        (seen,) = agent.requests
        assert (seen.method, seen.path, seen.body) == ("PUT", "/a%2Fb/../c?x=%20&y", b"\x00body")
        assert seen.headers["x-a"] == "ü".encode().decode("latin-1")
        assert seen.headers["host"] == "sidecar"
        assert not {"x-b", "user-agent", "accept", "accept-encoding", "content-type"} & seen.headers.keys()


async def test_an_answer_is_passed_on_while_it_is_written() -> None:
    go_on = asyncio.Event()

    async def script(exchange: Exchange) -> None:
        await exchange.head()
        await exchange.chunk(b"first")
        await go_on.wait()
        await exchange.chunk(b"second")
        await exchange.end()

    async with Linked(script) as (link, _):
        passed = await link.raw("GET", "/x", [])
        assert await anext(passed.body) == b"first"
        go_on.set()
        assert await anext(passed.body) == b"second"
        await passed.close()


async def test_responses_that_cannot_be_relayed() -> None:
    """A length without its body, a status that is none, a header that would end another one."""

    async def odd(exchange: Exchange) -> None:
        status = int(exchange.path[1:])
        await exchange.write(b"HTTP/1.1 %d X\r\ncontent-length: 5\r\nx-a: a\x01b\r\nx-b: c\r\n\r\n" % status)
        exchange.whole = True

    async with Linked(odd) as (link, _):
        for status in (204, 304):
            passed = await link.raw("GET", f"/{status}", [])
            assert (passed.status, passed.headers, await whole(passed)) == (status, [(b"x-b", b"c")], b"")
        passed = await link.raw("GET", "/999", [])
        assert passed.status == 502
        assert "999" in orjson.loads(await whole(passed))["detail"]
