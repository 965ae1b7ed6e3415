"""An agent's status, headers and cookies reach its clients, and a client's query reaches the agent."""

from __future__ import annotations

import json
import time
from itertools import product

import grpc
import pytest
from a2a.types import a2a_pb2, a2a_pb2_grpc
from google.protobuf.json_format import ParseDict

from bridge.a2a.protocol.extension import URI
from sidecar.testing import free_port
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    INPUT_REQUIRED,
    NOT_FOUND,
    WORKING,
    Play,
    answer,
    folded,
    in_turn,
    status,
    stream,
    task,
)
from tests.integration.support.stage import V1, Stage, message, wait_for

INTERFACES = [
    {"url": f"http://agent.invalid{path}", "protocolBinding": binding, "protocolVersion": version}
    for (path, binding), version in product([("/rpc", "JSONRPC"), ("/rest", "HTTP+JSON")], ["1.0", "0.3"])
]
WAYS = [
    "SendMessage",
    "SendStreamingMessage",
    "message/send",
    "message/stream",
    "/message:send",
    "/message:stream",
]
DONE = stream(task(WORKING), status(COMPLETED))


def failing(code, body=b"slow down", content_type="text/plain", **headers):
    """Answer with an HTTP failure; a dict is the error of a JSON-RPC response."""

    async def script(exchange: Exchange) -> None:
        text = exchange.frame(error=body) if isinstance(body, dict) else body
        await exchange.head(code, content_type, Content_Length=str(len(text)), **headers)
        await exchange.write(text)
        exchange.whole = True

    return script


async def completes(exchange: Exchange) -> None:
    """Answers any request with a completed Task."""
    whole = task(COMPLETED)
    if exchange.method == "GET":
        await exchange.answer(json.dumps(whole["task"]).encode())
        return
    if exchange.rpc.get("method") == "GetTask":
        whole = whole["task"]
    elif "/" in exchange.rpc.get("method", ""):
        whole = whole["task"] | {"kind": "task", "status": {"state": "completed"}}
    await exchange.answer(exchange.frame(whole) if exchange.path == "/rpc" else json.dumps(whole).encode())


async def send(stage, at, way, params, query="", **headers):
    """One message, from a client without a cookie jar."""
    stage.web.cookies.clear()
    if way.startswith("/"):
        return await stage.web.post(f"{at.url}/rest{way}{query}", json=params, headers=V1 | headers, timeout=30)
    if "/" in way:
        params = {"message": params["message"] | {"role": "user", "parts": [{"kind": "text", "text": "go"}]}}
    body = {"jsonrpc": "2.0", "id": "mine", "method": way, "params": params}
    version = {} if "/" in way else V1
    return await stage.web.post(f"{at.url}/rpc{query}", json=body, headers=version | headers, timeout=30)


def on_disk(stage):
    return b"".join(path.read_bytes() for path in stage.directory.iterdir() if path.is_file())


async def test_a_failure_reaches_the_client_as_it_came_and_the_retry_works(stage: Stage) -> None:
    failures = [
        (429, b"slow down", "text/plain"),
        (503, b"<h1>later</h1>", "text/html"),
        (402, b'{"x402Version":1,"accepts":[]}', "application/json"),
        (400, b'{"error":{"message":"no","type":"invalid_request"}}', "application/json"),
        (413, b"", "text/plain"),
        (502, b"\xff\x00", "application/octet-stream"),
    ]
    async with RawAgent(completes, supportedInterfaces=INTERFACES) as agent:
        places = [stage.sidecar(agent.url), stage.gateway()]
        await stage.ready()
        for at, way, (code, body, kind) in product(places, WAYS, failures):
            refusal = failing(code, body, kind, Retry_After="30", Set_Cookie="s=hush-hush")
            agent.script = in_turn(refusal, completes)
            params = message("go")
            got = await send(stage, at, way, params)
            assert (got.status_code, got.content, got.headers["content-type"]) == (code, body, kind), way
            assert (got.headers["retry-after"], got.headers["set-cookie"]) == ("30", "s=hush-hush")
            if code == 429:  # with the extension, an answered message would be answered from the journal again
                again = await send(stage, places[0], way, params, **{"A2A-Extensions": URI})
                assert "completed" in again.text.lower(), way
    assert b"hush-hush" not in on_disk(stage)
    await stage.verify()


async def test_a_grpc_client_gets_the_matching_status_and_the_headers(stage: Stage) -> None:
    interfaces = [*INTERFACES, {"url": "agent.invalid:1", "protocolBinding": "GRPC", "protocolVersion": "1.0"}]
    play, port = Play(), free_port()
    async with RawAgent(play, supportedInterfaces=interfaces) as agent:
        stage.sidecar(agent.url, grpc_port=port)
        await stage.ready()
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            stub = a2a_pb2_grpc.A2AServiceStub(channel)
            request = ParseDict(message("go"), a2a_pb2.SendMessageRequest())
            for code, name in ((429, "RESOURCE_EXHAUSTED"), (503, "UNAVAILABLE"), (400, "INVALID_ARGUMENT")):
                play.parts["SendStreamingMessage"] = failing(code, Retry_After="30")
                for call in (lambda: stub.SendMessage(request), lambda: stub.SendStreamingMessage(request).read()):
                    with pytest.raises(grpc.aio.AioRpcError) as caught:
                        await call()
                    assert (caught.value.code().name, caught.value.trailing_metadata()["retry-after"]) == (
                        name,
                        "30",
                    )
            play.parts["SendStreamingMessage"] = DONE
            assert (await stub.SendMessage(request)).task.status.state == a2a_pb2.TASK_STATE_COMPLETED


async def test_a_refused_answer_can_be_sent_again(stage: Stage) -> None:
    """Its error code is that of a forgotten task, which would begin a re-run."""
    busy = failing(429, NOT_FOUND, "application/json", Retry_After="3")
    play = Play(SendStreamingMessage=in_turn(stream(task(WORKING), status(INPUT_REQUIRED, "?")), busy, DONE))
    async with RawAgent(play) as agent:
        _, gateway = stage.sidecar(agent.url), stage.gateway()
        await stage.ready()
        asked = (await send(stage, gateway, "SendMessage", message("go"))).json()["result"]["task"]
        reply = message("yes", taskId=asked["id"])
        got = await send(stage, gateway, "SendMessage", reply, **{"A2A-Extensions": URI})
        assert (got.status_code, got.headers["retry-after"]) == (429, "3")
        got = await send(stage, gateway, "SendMessage", reply, **{"A2A-Extensions": URI})
        assert got.json()["result"]["task"]["status"]["state"] == COMPLETED
        assert len(play.sent) == 3


@pytest.mark.parametrize("streaming", [False, True])
async def test_a_busy_agent_is_retried_after_its_retry_after(stage: Stage, streaming: bool) -> None:
    asked_at = []
    answers = in_turn(
        failing(429, NOT_FOUND, "application/json", Retry_After="1"), failing(503), answer(task(COMPLETED)["task"])
    )

    async def get(exchange: Exchange) -> None:
        asked_at.append(time.monotonic())
        await answers(exchange)

    play = Play(SendStreamingMessage=stream(task(WORKING)), GetTask=get)
    async with RawAgent(play, streaming=streaming) as agent:
        at = stage.sidecar(agent.url)
        await stage.ready()
        assert (await stage.outcome(at, message("go")))["status"]["state"] == COMPLETED
    assert sum(method.startswith("Send") for method in play.asked) == 1
    assert asked_at[1] - asked_at[0] >= 1


async def test_a_rerun_that_a_busy_agent_refuses_uses_no_attempt(stage: Stage) -> None:
    play = Play(
        SendStreamingMessage=in_turn(stream(task(WORKING)), failing(429), failing(503), failing(429), DONE)
    )
    async with RawAgent(play) as agent:
        at = stage.sidecar(agent.url, takeover__attempts_max=2)
        await stage.ready()
        assert (await stage.outcome(at, message("go")))["status"]["state"] == COMPLETED
    assert play.asked.count("SendStreamingMessage") == 5
    await stage.verify()


class Replicas:
    """A polled agent behind a load balancer: only a task's own cookie leads to the replica that has it."""

    def __init__(self) -> None:
        self.states: dict[str, str] = {}
        self.then = COMPLETED
        self.polls = 0

    async def __call__(self, exchange: Exchange) -> None:
        method, params = exchange.rpc["method"], exchange.rpc["params"]
        name, headers = params.get("id") or params["message"].get("taskId"), {}
        if name is None:
            assert "replica" not in exchange.headers.get("cookie", "")
            name = f"t{len(self.states)}"
            headers = {"Set_Cookie": f"replica=hush-{name}; Path=/", "A2A_Extensions": "urn:x", "X_Trace": name}
        elif f"replica=hush-{name}" not in exchange.headers.get("cookie", ""):
            await exchange.answer(exchange.frame(error=NOT_FOUND))
            return
        self.polls += method == "GetTask"
        if self.states.get(name) != "TASK_STATE_CANCELED":  # a poll may cross the cancel
            states = {"SendMessage": WORKING, "GetTask": self.then, "CancelTask": "TASK_STATE_CANCELED"}
            self.states[name] = states[method]
        state = self.states[name]
        found = task(state, id=name)
        text = exchange.frame(found if method == "SendMessage" else found["task"])
        await failing(200, text, "application/json", **headers)(exchange)


async def test_cookie_and_query_outlive_the_sidecar(stage: Stage) -> None:
    replicas = Replicas()
    replicas.then = WORKING
    async with RawAgent(replicas, streaming=False) as agent:
        at = stage.sidecar(agent.url)
        await stage.ready()
        params, query = message("go") | {"configuration": {"returnImmediately": True}}, "?key=hush%2Bkey&a"
        public = (await send(stage, at, "SendMessage", params, query, Cookie="own=1")).json()["result"]["task"][
            "id"
        ]
        at.kill()
        stage.web.cookies.clear()
        replicas.polls = 0
        await stage.restart(at)
        await wait_for(lambda: replicas.polls > 1)
        assert {each.headers.get("cookie") for each in agent.requests[-2:]} == {"own=1; replica=hush-t0"}
        owner = {**V1, "Cookie": "own=1"}
        async with stage.web.stream(
            "GET", f"{at.url}/rest/tasks/{public}:subscribe{query}", headers=owner
        ) as watching:
            assert (watching.status_code, watching.headers.get("set-cookie")) == (200, None)
        canceled = await send(stage, at, "CancelTask", {"id": public}, query, Cookie="own=1")
        assert canceled.json()["result"]["status"]["state"] == "TASK_STATE_CANCELED"
        assert replicas.states == {"t0": "TASK_STATE_CANCELED"}
        assert all(each.path.endswith(query) for each in agent.requests if "cookie" in each.headers)
        assert not any("dhp-query" in each.headers for each in agent.requests)
    assert b"hush" not in on_disk(stage)


async def test_a_later_message_gets_the_cookie_only_with_the_same_credentials(stage: Stage) -> None:
    cookies = []

    async def agent_script(exchange: Exchange) -> None:
        cookies.append(exchange.headers.get("cookie"))
        if exchange.headers["authorization"] != "Bearer ada":
            await failing(403)(exchange)
            return
        whole = folded([status(INPUT_REQUIRED if len(cookies) == 1 else COMPLETED, "?")])
        await failing(200, exchange.frame(whole), "application/json", Set_Cookie="session=ada")(exchange)

    async with RawAgent(Play(SendStreamingMessage=agent_script)) as agent:
        at = stage.sidecar(agent.url)
        await stage.ready()
        first = await send(stage, at, "SendMessage", message("go"), Authorization="Bearer ada")
        public = first.json()["result"]["task"]["id"]
        other = await send(stage, at, "SendMessage", message("me", taskId=public), Authorization="Bearer bob")
        assert (other.status_code, other.headers.get("set-cookie")) == (403, None)
        last = await send(stage, at, "SendMessage", message("yes", taskId=public), Authorization="Bearer ada")
        assert (last.json()["result"]["task"]["status"]["state"], last.headers["set-cookie"]) == (
            COMPLETED,
            "session=ada",
        )
    assert cookies == [None, None, "session=ada"]
