"""Without a kill, any traffic gives the agent and the upstream the same bytes through the proxy as directly.

Each seed makes a request and a scripted answer, and sends them both ways. ``TRANSPARENCY_SEEDS`` sets how many.
The exceptions, which docs/internals/replay.md lists too:

- the headers in ``ADDED`` and ``OWN``, and those that concern one connection (``HOP_BY_HOP``);
- the sizes of chunks;
- on a route, ``Host`` and the addresses that must lead back to the proxy (``test_addresses.py``), for which a
  gzip stream is recompressed: the bytes are equal here only because both sides use zlib's defaults;
- ids echoed in a replay, which takes a kill.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import os
import random
import ssl
import zlib
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field

import h11
import pytest
import pytest_asyncio

from sidecar.base.net.certs import write_files
from tests.integration.support.puppet import puppet_behind_sidecar
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import staged
from tests.matrix import matrix

pytestmark = pytest.mark.asyncio(loop_scope="module")

SEEDS = range(int(os.environ.get("TRANSPARENCY_SEEDS", "120")))
SEEDS_WITHOUT_A_RUN = 24
WAIT_S = 30
ADDED = {b"idempotency-key"}
OWN = {b"dhp-run", b"dhp-fresh"}
HOP_BY_HOP = {b"connection", b"keep-alive", b"transfer-encoding"}

REQUEST_HEADERS = [
    (b"Accept-Encoding", b"gzip, br;q=0.5"), (b"AUTHORIZATION", b"Bearer anything"), (b"x-Twice", b"1"),
    (b"X-twice", b"2"), (b"X-Latin", b"caf\xe9"), (b"X-Utf8", "日本".encode()), (b"X-Empty", b""),
    (b"Cookie", b"a=1"), (b"Cookie", b"b=2"), (b"If-None-Match", b'"v1"'), (b"X-Long", b"x" * 9000),
]  # fmt: skip
ANSWER_HEADERS = [
    (b"Set-Cookie", b"a=1; Path=/"), (b"set-cookie", b"b=2"), (b"ETag", b'"v1"'), (b"X-Latin", b"\xfcber"),
    (b"x-UTF8", "é".encode()), (b"X-Empty", b""), (b"Date", b"Sun, 06 Nov 1994 08:49:37 GMT"), (b"Server", b"a b"),
    (b"Retry-After", b"7"), (b"Keep-Alive", b"timeout=5"),
]  # fmt: skip


@dataclass
class Case:
    """A request, and the upstream's script. ``end`` is ``whole``, ``open``, ``cut`` or ``drop``."""

    method: bytes
    path: bytes
    headers: list
    body: bytes
    status: int
    answer_headers: list
    parts: list
    framing: str
    end: str
    stepwise: bool
    arrived: asyncio.Queue = field(default_factory=asyncio.Queue)
    received: tuple = ()


def content(rng):
    size = rng.choice([0, 1, 300, 70_000, 800_000])
    return rng.choice(
        [rng.randbytes(size), json.dumps({"text": "é http " * (size // 8)}, ensure_ascii=False).encode()]
    )


def request_of(rng, seed):
    prompt = {"model": "m", "messages": [{"role": "user", "content": f"{seed} é" * rng.choice([1, 100_000])}]}
    call = {"jsonrpc": "2.0", "id": seed, "method": "tools/call", "params": {"name": "pay"}}
    return rng.choice([
        (b"POST", b"/chat/completions", json.dumps(prompt).encode()),
        (b"POST", b"/mcp", json.dumps(call).encode()),
        (rng.choice([b"POST", b"PUT", b"PATCH", b"DELETE"]), b"/a%2Fb/c:d;e?x=%20+&x", content(rng)),
        (rng.choice([b"GET", b"GET", b"HEAD", b"OPTIONS"]), b"/items//%C3%A9?", b""),
    ])  # fmt: skip


def events_of(rng, seed):
    choices = [{"index": index, "finish_reason": "stop"} for index in range(2)]
    events = [{"choices": [{"delta": {"content": "anything é"}}]}, *({"choices": [each]} for each in choices)]
    events = rng.choice([events, [{"jsonrpc": "2.0", "id": seed, "result": {"content": []}}]])
    ends = rng.choice([[], [b"data: [DONE]\n\n"], [b"data: [DONE]\n\n", b": still here\n\n"]])
    return [*(b"data: %b\n\n" % json.dumps(each).encode() for each in events), *ends]


def case_of(seed):
    rng = random.Random(seed)
    method, path, body = request_of(rng, seed)
    headers = rng.sample(REQUEST_HEADERS, rng.randrange(len(REQUEST_HEADERS)))
    if body and rng.random() < 0.2:
        headers, body = [*headers, (b"Content-Encoding", b"gzip")], gzip.compress(body, mtime=0)
    if method not in (b"GET", b"HEAD", b"OPTIONS"):
        length = (b"Content-LENGTH", b"%d" % len(body))
        headers += [
            (b"Content-Type", b"application/json"),
            rng.choice([length, (b"Transfer-Encoding", b"chunked")]),
        ]
    rng.shuffle(headers)
    status = rng.choice([200] * 8 + [201, 204, 304, 400, 429, 503, 599])
    answer = rng.sample(ANSWER_HEADERS, rng.randrange(len(ANSWER_HEADERS)))
    if streams := rng.random() < 0.5:
        kind, parts, framing = b"text/event-stream", events_of(rng, seed), rng.choice(["chunked", "close"])
    else:
        kind = rng.choice([b"application/json", b"text/plain", b"application/octet-stream"])
        parts, framing = [content(rng)], rng.choice(["length", "length", "chunked", "close"])
    end = rng.choice(
        ["whole"] * 4 + ["open" if streams else "whole", "whole" if framing == "close" else "cut", "drop"]
    )
    if rng.random() < 0.3:
        packer, answer = zlib.compressobj(wbits=31), [*answer, (b"Content-Encoding", b"gzip")]
        parts = [packer.compress(each) + packer.flush(zlib.Z_SYNC_FLUSH) for each in parts]
        parts += [packer.flush()] if end == "whole" else []
    length = b"%d" % (sum(map(len, parts)) + (end == "cut"))
    framed = {"length": (b"content-Length", length), "chunked": (b"Transfer-Encoding", b"chunked")}
    answer += [(b"Content-Type", kind), framed.get(framing, (b"Connection", b"close"))]
    rng.shuffle(answer)
    if method == b"HEAD" or status in (204, 304):
        parts, framing, end = [], "none", "whole"
    return Case(method, path, headers, body, status, answer, parts, framing, end, streams)


@asynccontextmanager
async def closed(writer):
    try:
        yield
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def next_event(http, reader):
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(await reader.read(1 << 20))
    return event


class Scripted:
    """An upstream that plays the current case. It sends an event of a stream after the last one has arrived."""

    case: Case

    async def __call__(self, reader, writer):
        with suppress(OSError, h11.RemoteProtocolError):
            async with closed(writer):
                while await self._answer(reader, writer):
                    pass

    async def _answer(self, reader, writer):
        http, body = h11.Connection(h11.SERVER), b""
        if not isinstance(head := await next_event(http, reader), h11.Request):
            return False
        while isinstance(event := await next_event(http, reader), h11.Data):
            body += event.data
        case, sent, seen = self.case, 0, 0
        case.received = (head.method, head.target, head.headers.raw_items(), body)
        if case.end == "drop":
            return False
        lines = b"".join(b"%b: %b\r\n" % each for each in case.answer_headers)
        writer.write(b"HTTP/1.1 %d So be it\r\n%b\r\n" % (case.status, lines))
        parts = [*filter(None, case.parts)]
        for part in parts:
            writer.write(b"%x\r\n%b\r\n" % (len(part), part) if case.framing == "chunked" else part)
            sent += len(part)
            is_gzip_trailer = part is parts[-1] and case.end == "whole" and part[:2] == b"\x03\x00"
            while case.stepwise and seen < sent and not is_gzip_trailer:
                seen += await case.arrived.get()
        if case.end == "open":
            await reader.read()
        elif case.end == "whole" and case.framing == "chunked":
            writer.write(b"0\r\n\r\n")
        await writer.drain()
        return case.end == "whole" and (b"Connection", b"close") not in case.answer_headers


async def call(case, streams, host, prefix, extra):
    """Returns what the agent gets: the head, the body, and how the answer ends."""
    (reader, writer), http, head, body = streams, h11.Connection(h11.CLIENT), None, b""
    request = h11.Request(
        method=case.method, target=prefix + case.path, headers=[(b"HOST", host), *case.headers, *extra]
    )
    async with closed(writer):
        writer.write(b"".join(map(http.send, (request, h11.Data(case.body), h11.EndOfMessage()))))
        try:
            answer = await next_event(http, reader)
            head = (answer.status_code, answer.reason, without(answer.headers.raw_items(), HOP_BY_HOP))
            while isinstance(event := await next_event(http, reader), h11.Data):
                body += event.data
                case.arrived.put_nowait(len(event.data))
                if case.end == "open" and len(body) >= sum(map(len, case.parts)):
                    return head, body, "open"
        except h11.RemoteProtocolError:
            return head, body, "cut"
        return head, body, "whole"


def without(headers, names):
    return [each for each in headers if each[0].lower() not in names]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    directory, scripted = tmp_path_factory.mktemp("transparency"), Scripted()
    write_files(directory, ["localhost"])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "localhost.pem", directory / "localhost.key")
    async with AsyncExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("SSL_CERT_FILE", str(directory / "ca.pem"))
        servers = [await asyncio.start_server(scripted, "127.0.0.1", 0, ssl=each) for each in (None, tls)]
        scripted.ports = [stack.enter_context(closing(each)).sockets[0].getsockname()[1] for each in servers]
        stage = await stack.enter_async_context(staged(directory))
        hosts = {"record__hosts": "localhost", "record__directory": directory / "record"}
        upstream = f"http://localhost:{scripted.ports[0]}"
        puppet, sidecar = await stack.enter_async_context(puppet_behind_sidecar(stage, upstream, **hosts))
        await stage.ready()
        trust = ssl.create_default_context(cafile=directory / "ca.pem")
        trust.load_verify_locations(cadata=(await puppet.web.get(f"{puppet.proxy}/ca.pem")).text)
        yield stage, sidecar, puppet, scripted, trust


@pytest.mark.parametrize("seed", matrix(SEEDS, ci=SEEDS[::3]))
async def test_any_traffic_without_a_kill_gives_the_same_bytes_as_directly(world, seed):
    stage, sidecar, puppet, scripted, trust = world
    way = ("route", "http proxy", "https proxy")[seed % 3]
    port = scripted.ports[way == "https proxy"]
    host, tls, run, own = b"localhost:%d" % port, trust if way == "https proxy" else None, None, []
    if seed >= SEEDS_WITHOUT_A_RUN:
        seen = stage.send(sidecar, f"task {seed}")
        run = await puppet.next_run()
        await seen.reaches(WORKING)
        own = [(b"DHP-Run", run.headers["dhp-run"].encode())]
    async with asyncio.timeout(WAIT_S):
        direct = scripted.case = case_of(seed)
        expected = await call(direct, await asyncio.open_connection("localhost", port, ssl=tls), host, b"", [])
        case = scripted.case = case_of(seed)
        reader, writer = await asyncio.open_connection("127.0.0.1", puppet.port)
        if tls:
            writer.write(b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n\r\n" % (host, host))
            await reader.readuntil(b"\r\n\r\n")
            await writer.start_tls(tls, server_hostname="localhost")
        prefix = {"route": b"/shop", "http proxy": b"http://" + host, "https proxy": b""}[way]
        got = await call(case, (reader, writer), b"127.0.0.1" if way == "route" else host, prefix, own)
    if run:
        with suppress(ConnectionError):  # an effect without an answer has put its task in review
            await run.finish()
    assert got == expected
    method, target, headers, body = case.received
    assert (method, target, without(headers, ADDED | HOP_BY_HOP), body) == (
        *direct.received[:2], without(direct.received[2], OWN | HOP_BY_HOP), direct.received[3],
    )  # fmt: skip
