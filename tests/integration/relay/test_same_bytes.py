"""Without a kill, client and agent exchange the bytes that they would exchange alone.

Each generated request goes to the agent twice: directly, and through a sidecar. ``without_additions`` and
``OF_THE_SIDECAR`` are the differences that docs/reference/agents.md lists.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import re
from dataclasses import dataclass
from urllib.parse import urlsplit
from uuid import uuid4

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.stage import Stage

OF_THE_SIDECAR = {"date", "dhp-unjournalled"}
TEXT = st.text(st.characters(codec="utf-8", exclude_categories=["Cc"]), min_size=1, max_size=20)
REQUEST_HEADERS = st.fixed_dictionaries(
    {"Content-Type": st.sampled_from(["application/json", "application/a2a+json; charset=utf-8"])},
    optional={
        "Host": st.just("localhost:8443"),
        "X-Forwarded-For": st.just("203.0.113.7"),
        "Accept": st.sampled_from(["*/*", "text/event-stream"]),
        "Accept-Encoding": st.just("gzip, deflate"),
        "Idempotency-Key": st.just("once"),
        "DPoP": st.just("proof"),
        "X-Payment": st.just("paid"),
        "Authorization": st.just("Bearer token"),
        "Cookie": st.just("a=1; b=2"),
        "A2A-Extensions": st.just("https://example.com/ext"),
    },
)
RESPONSE_HEADERS = st.lists(
    st.sampled_from([
        ("Set-Cookie", "a=1; Path=/"), ("Set-Cookie", "b=2"), ("X-Payment-Response", "receipt"), ("Server", "own"),
        ("Cache-Control", "no-store"), ("ETag", '"1"'), ("Retry-After", "3"), ("WWW-Authenticate", "DPoP"),
    ]),
    unique=True,
)  # fmt: skip


@dataclass
class Case:
    path: str
    headers: dict[str, str]
    body: bytes
    status: int
    response_headers: list[tuple[str, str]]
    chunks: list[bytes]
    is_chunked: bool


def encoded(draw, value) -> bytes:
    return json.dumps(value, indent=draw(st.sampled_from([None, 1])), ensure_ascii=draw(st.booleans())).encode()


def events(draw, *, older: bool, streams: bool) -> list[dict]:
    """One turn in the layout of A2A 1.0, or in that of 0.3 over JSON-RPC."""
    ids = {"taskId": str(uuid4()), "contextId": str(uuid4())}
    part = {"text": draw(TEXT), **({"kind": "text"} if older else {})}
    reply = {"messageId": str(uuid4()), "role": "agent" if older else "ROLE_AGENT", "parts": [part], "own": 1.50}
    end = draw(st.sampled_from(["completed", "failed", "input-required"]))

    def status(state):
        return {"state": state if older else "TASK_STATE_" + state.upper().replace("-", "_")}

    def event(member, kind, body):
        return {**body, "kind": kind} if older else {member: body}

    task = {"id": ids["taskId"], "contextId": ids["contextId"], "unknown": [None]}
    artifact = {"artifactId": "a", "parts": [part]}
    if draw(st.booleans()) and draw(st.booleans()):
        return [event("message", "message", reply)]
    if not streams:
        return [event("task", "task", {**task, "status": status(end), "artifacts": [artifact]})]
    pieces = [
        event("artifactUpdate", "artifact-update", {**ids, "artifact": artifact, "append": draw(st.booleans())})
        for _ in range(draw(st.integers(0, 3)))
    ]
    last = event("statusUpdate", "status-update", {**ids, "status": {**status(end), "message": reply}})
    return [*[event("task", "task", {**task, "status": status("submitted")})] * draw(st.booleans()), *pieces, last]


def frames(draw, results: list[bytes]) -> list[bytes]:
    end, named, numbered = draw(st.sampled_from([b"\n", b"\r\n"])), draw(st.booleans()), draw(st.booleans())
    found = []
    for number, result in enumerate(results):
        found += draw(st.sampled_from([[], [], [b": ping" + end * 2], [b'data: {"broken' + end * 2]]))
        lines = [*[b"event: update"] * named, *[b"id: own-%d" % number] * numbered]
        found.append(end.join([*lines, *(b"data: " + line for line in result.split(b"\n")), b"", b""]))
    return found + draw(st.sampled_from([[], [b"data: [DONE]" + end * 2]]))


@st.composite
def cases(draw) -> Case:
    is_rpc, streams = draw(st.booleans()), draw(st.booleans())
    older = is_rpc and draw(st.booleans())
    part = {"text": draw(TEXT), **({"kind": "text"} if older else {})}
    message = {"messageId": str(uuid4()), "role": "user" if older else "ROLE_USER", "parts": [part], "own": {}}
    params = {"message": message | ({"kind": "message"} if older else {}), "metadata": {"n": 1.0}}
    fault = draw(st.sampled_from([None] * 6 + ["no id", "cut", "batch", "version"]))
    if fault == "no id":
        del params["message"]["messageId"]
    headers, id_ = draw(REQUEST_HEADERS), draw(st.sampled_from([7, "x"]))
    if not older and draw(st.booleans()):
        headers["A2A-Version"] = "9.9" if fault == "version" else "1.0"
    path = draw(st.sampled_from(["/rpc" if is_rpc else "/rest", "/agents/other"]))
    if is_rpc:
        methods = ("message/send", "message/stream") if older else ("SendMessage", "SendStreamingMessage")
        params = {"params": params, "id": id_, "method": methods[streams], "jsonrpc": "2.0"}
    else:
        path += "/message:stream" if streams else "/message:send"
    body = encoded(draw, [params] if fault == "batch" else params)
    path += draw(st.sampled_from(["", "?key=a%20b&empty="]))

    def answer(member, value):
        return encoded(draw, {"jsonrpc": "2.0", "id": id_, member: value} if is_rpc else value)

    kind, status, media = draw(st.sampled_from(["result"] * 4 + ["error", "failure"])), 200, "application/json"
    if kind == "failure":
        status, media = draw(st.sampled_from([307, 400, 401, 402, 404, 422, 429, 500, 503])), "text/html"
        chunks = [draw(st.sampled_from([b"<p>no</p>", b'{"detail": "no"}']))]
    elif kind == "error" and is_rpc:
        chunks = [answer("error", {"code": draw(st.sampled_from([-32602, -32603, 1])), "message": "no"})]
    else:
        chunks = [answer("result", each) for each in events(draw, older=older, streams=streams)]
    if streams and status == 200:
        chunks, media = frames(draw, chunks), "text/event-stream; charset=utf-8"
    response_headers = [("Content-Type", media), *draw(RESPONSE_HEADERS)]
    body = body[:-9] if fault == "cut" else body
    return Case(path, headers, body, status, response_headers, chunks, draw(st.booleans()))


def call(url: str, case: Case):
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=20)
    try:
        connection.request("POST", case.path, case.body, {"Host": "localhost"} | case.headers)
        response = connection.getresponse()
        headers = [(name.lower(), value) for name, value in response.getheaders()]
        return response.status, sorted(each for each in headers if each[0] not in OF_THE_SIDECAR), response.read()
    finally:
        connection.close()


def without_additions(body: bytes) -> bytes:
    return re.sub(rb"(?m)^(id: \d+|: keep-alive)\n", b"", body)


async def test_generated_requests_and_responses_keep_their_bytes(stage: Stage) -> None:
    now, sent = [], set()

    async def script(exchange: Exchange) -> None:
        case = now[-1]
        if exchange.body != case.body:  # the sidecar's own read of the stored Task
            await exchange.answer(b"", 405)
            return
        framing = (
            ("Transfer-Encoding", "chunked") if case.is_chunked else ("Content-Length", sum(map(len, case.chunks)))
        )
        lines = [f"HTTP/1.1 {case.status} X", *(f"{k}: {v}" for k, v in [*case.response_headers, framing]), "", ""]
        await exchange.write("\r\n".join(lines).encode())
        for chunk in case.chunks:
            await (exchange.chunk if case.is_chunked else exchange.write)(chunk)
        await (exchange.end() if case.is_chunked else asyncio.sleep(0))
        exchange.whole = True

    async with RawAgent(script) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()

        @settings(
            max_examples=250,
            deadline=None,
            database=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(cases())
        def check(case: Case) -> None:
            now.append(case)
            sent.add(case.body)
            count = len(agent.requests)
            alone = call(agent.url, case)
            status, headers, body = call(sidecar.url, case)
            assert (status, headers, without_additions(body)) == alone
            direct, relayed = [each for each in agent.requests[count:] if each.body == case.body]
            assert (relayed.method, relayed.path, relayed.headers) == (direct.method, direct.path, direct.headers)
            assert not any("idempotency-key" in each.headers for each in agent.requests if each.body not in sent)

        await asyncio.to_thread(check)
    assert not [line for line in sidecar.lines() if "unexpected error" in line]
    await stage.verify()
