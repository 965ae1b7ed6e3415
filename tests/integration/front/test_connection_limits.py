"""Limits that apply before a request is parsed: header size, connections and file descriptors."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, MutableMapping
from contextlib import asynccontextmanager
from typing import Any

import pytest

from sidecar.base.net import server
from sidecar.base.net.bodies import read_body
from sidecar.relay.front.asgi import Receive, Send, respond


async def app(scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
    await respond(send, 200, b"%d" % len(await read_body(scope, receive, 1 << 24)))


@asynccontextmanager
async def listening(served: server.App = app, **limits: Any) -> AsyncIterator[int]:
    listener = server.bind("127.0.0.1", 0, "the test")
    http = server.server(served, limits=server.ClientLimits(**limits))
    running = asyncio.ensure_future(http.serve([listener]))
    try:
        yield listener.getsockname()[1]
    finally:
        http.should_exit = True
        await running


async def read_response(port: int, *chunks: bytes, wait_s: float = 5.0) -> bytes:
    """Everything that is answered until the server closes, or once whatever it takes was written."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    answer = b""
    try:
        async with asyncio.timeout(wait_s):
            for each in chunks:
                writer.write(each)
                await writer.drain()
            while more := await reader.read(1 << 16):
                answer += more
    except ConnectionError:
        return answer or b"cut"
    finally:
        writer.close()
    return answer


START = b"GET / HTTP/1.1\r\nhost: x\r\n"
ENDLESS = {
    "many headers": START + b"x-a: yyyyyyyyyyyyyyyyyyyyyyyyyyyyyy\r\n" * 3000,
    "one long header": START + b"x: " + b"y" * 100_000,
    "a long address": b"GET /" + b"y" * 100_000,
    "lines before a request": b"\r\n" * 50_000,
    "trailers": START.replace(b"GET", b"POST")
    + b"transfer-encoding: chunked\r\n\r\n1\r\nz\r\n0\r\n"
    + b"x-a: yyyyyyyyyyyyyyyyyyyyyyyyyyyyyy\r\n" * 3000,
}


@pytest.mark.parametrize("kind", ENDLESS)
async def test_a_head_has_a_bound(kind: str) -> None:
    async with listening() as port:
        answer = await read_response(port, ENDLESS[kind])
        assert answer in {b"cut", b""} or answer.startswith(b"HTTP/1.1 431 ")
        # Slowly, so that nothing more is under way when the connection closes: the answer is read.
        if kind != "trailers":
            short = ENDLESS[kind][: server.HEAD_BYTES_MAX + 1]
            assert (await read_response(port, short)).startswith(b"HTTP/1.1 431 ")


@pytest.mark.parametrize("begun", [b"", b"GET / HT", b"\r\n", START + b"\r\n" + b"GET / HT"])
async def test_a_head_that_never_ends_is_waited_for_only_so_long(
    begun: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "HEAD_WITHIN_S", 0.2)  # divided by 150
    async with listening() as port:
        assert b"HTTP/1.1 408 " in await read_response(port, begun)


POST = START.replace(b"GET", b"POST")


@pytest.mark.parametrize("begun", [b"content-length: 9\r\n\r\n", b"transfer-encoding: chunked\r\n\r\n5\r\nab"])
async def test_a_stalled_request_body_times_out(begun: bytes) -> None:
    async with listening(body_timeout_s=0.2) as port:
        assert b"HTTP/1.1 408 " in await read_response(port, POST + begun)


async def test_a_slow_body_that_keeps_the_least_rate_is_taken() -> None:
    async with listening(body_timeout_s=1.0) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(POST + b"content-length: 8000\r\nconnection: close\r\n\r\n")
        for _ in range(8):
            await asyncio.sleep(0.25)
            writer.write(b"z" * 1000)
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        writer.close()


async def test_a_body_that_trickles_is_refused_although_it_never_pauses_for_long() -> None:
    async with listening(body_timeout_s=0.6) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(POST + b"content-length: 1000\r\n\r\n")
        answer = asyncio.ensure_future(reader.read(100))
        while not (await asyncio.wait({answer}, timeout=0.13))[0]:
            writer.write(b"z")
        assert answer.exception() or answer.result().startswith(b"HTTP/1.1 408 ")
        writer.close()


@pytest.mark.parametrize("reads", [True, False])
async def test_a_reader_is_dropped_only_if_it_stops(reads: bool) -> None:
    size, dropped = 24 << 20, []

    async def large(scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
        await respond(send, 200, bytes(size))

    async with listening(large, reader_timeout_s=0.9, dropped=dropped.append) as port, asyncio.timeout(30):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(START + b"connection: close\r\n\r\n")
        for _ in range(16 if reads else 0):
            await reader.readexactly(1 << 20)
            await asyncio.sleep(0.1)
        while not (reads or dropped):
            await asyncio.sleep(0.05)
        rest = len(await reader.read())
        assert (rest > 8 << 20 and not dropped) if reads else (rest < size and dropped == ["stalled_reader"])
        writer.close()


async def test_invalid_http_is_not_written_into_a_response() -> None:
    """A client that is reading a stream would take the error for part of the stream."""
    go_on = asyncio.Event()

    async def slow(scope: MutableMapping[str, Any], receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"begun", "more_body": True})
        await go_on.wait()

    async with listening(served=slow) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(START + b"\r\n")
        answer = await reader.readuntil(b"begun\r\n")
        writer.write(b"\0 nonsense\r\n\r\n")
        assert b"400" not in answer + await reader.read()
        go_on.set()
        writer.close()
        assert (await read_response(port, b"\0 nonsense\r\n\r\n")).startswith(b"HTTP/1.1 400 ")


async def test_an_offer_to_speak_another_protocol_is_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """Java's client makes it with its first request on every connection."""
    offer = b"connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\nhttp2-settings: AAEAAEAA\r\n"
    async with listening() as port:
        for verb, body in ((b"GET", b""), (b"POST", b"{}")):
            request = START.replace(b"GET", verb) + offer + b"content-length: %d\r\n\r\n" % len(body) + body
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            for _ in range(2):
                writer.write(request)
                assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
                assert await reader.readexactly(1) == b"%d" % len(body)
            writer.close()
    assert not caplog.records


async def test_clients_above_the_limit_are_refused_until_idle_ones_have_been_closed() -> None:
    async with listening(connections_max=4) as port:
        idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(4)]
        refusal = await read_response(port)
        assert refusal.startswith(b"HTTP/1.1 503 ")
        assert b"retry-after: 1" in refusal
        async with asyncio.timeout(20):
            while not (await read_response(port, START + b"connection: close\r\n\r\n")).startswith(
                b"HTTP/1.1 200"
            ):
                await asyncio.sleep(0.1)
        for _, writer in idle:
            writer.close()
