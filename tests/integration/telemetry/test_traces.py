"""The spans that real sidecars export to a collector. ``-s`` prints the trace that the manual shows."""

import asyncio
import json
import signal
import socket
from contextlib import AsyncExitStack

import pytest

from sidecar.testing.processes import free_port
from tests.hosts.support.cluster import LEASE, cluster
from tests.integration.support.collector import collecting
from tests.integration.support.puppet import Puppet, Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, INPUT_REQUIRED, WORKING
from tests.integration.support.stage import RAW_PATH, message, wait_for
from tests.matrix import matrix

TRACE, CLIENT_SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
TRACEPARENT = f"00-{TRACE}-{CLIENT_SPAN}-01"


@pytest.fixture
def collector(monkeypatch):
    with collecting() as collector:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.http)
        monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "50")
        yield collector


@pytest.fixture
async def puppet(stage):
    """One script behind three addresses (``urls``), so that it gets the runs of any sidecar."""
    async with AsyncExitStack() as stack:
        puppet = Puppet(stage.web)
        puppet.urls = [(await stack.enter_async_context(RawAgent(puppet))).url for _ in range(3)]
        yield puppet


def parent_of(run):
    """Returns the trace id and the parent of the spans that the agent makes for a run."""
    return tuple(run.headers["traceparent"].split("-")[1:3])


def logged(sidecar, text):
    return [json.loads(line) for line in sidecar.lines() if text in line]


async def test_a_task_that_is_killed_twice_is_one_trace(stage, collector, puppet):
    owners = {name: stage.sidecar(url, name) for name, url in zip("abc", puppet.urls, strict=True)}
    gateway = stage.gateway("gateway")
    gateway.rpc_path = RAW_PATH
    await stage.ready()
    headers = {"traceparent": TRACEPARENT, "tracestate": "vendor=1", "authorization": "Bearer top-secret"}
    seen = stage.stream(gateway, "SendStreamingMessage", message("top-secret", messageId="m1"), **headers)
    runs, names = [await puppet.next_run()], []
    await seen.reaches(WORKING)
    task = {"a2a.task.id": seen.task_id}
    for kills in range(3):
        claims = [each for each in await stage.journal(seen.task_id) if each.kind == "claimed"]
        names.append(json.loads(claims[-1].body)["owner"])
        if kills < 2:
            owners[names[-1]].kill()
            runs.append(await puppet.next_run())
            await collector.found("attempt", task, kills + 1)
    await runs[-1].finish()
    await seen.ended()

    [whole] = await collector.found("task", task)
    [request] = await collector.found("SendStreamingMessage", task)
    attempts = await collector.found("attempt", task, 3)
    tree = collector.tree(TRACE, CLIENT_SPAN)
    assert tree == [(0, request), (0, whole), *((1, each) for each in attempts)]
    assert len(collector.spans) == 5
    assert [parent_of(run) for run in runs] == [(TRACE, each.id) for each in attempts]
    assert {run.headers["tracestate"] for run in runs} == {"vendor=1"}
    assert [each.attributes["dhp.owner"] for each in attempts] == names
    assert [each.reporter for each in attempts] == [*names[1:], names[2]]
    outcomes = [(each.attributes["dhp.attempt"], each.attributes["dhp.outcome"], each.failed) for each in attempts]
    assert outcomes == [(1, "lost", True), (2, "lost", True), (3, "completed", False)]
    common = {"a2a.task.state": COMPLETED, "a2a.message.id": "m1"}
    assert whole.has(common | {"dhp.attempts": 3})
    assert request.has(common | {"a2a.method.name": "SendStreamingMessage", "a2a.protocol.version": "1.0"})
    assert request.attributes["gen_ai.conversation.id"] == whole.attributes["gen_ai.conversation.id"]
    assert (request.reporter, request.resource["service.name"]) == ("gateway", "dhp-sidecar")
    assert "top-secret" not in repr(collector.spans)
    assert {each["trace_id"] for each in logged(owners[names[2]], "claimed under fence")} == {TRACE}
    ended = await wait_for(lambda: logged(owners[names[2]], "completed after 3 runs"))
    assert (ended[0]["trace_id"], ended[0]["span_id"]) == (TRACE, whole.id)
    for depth, span in tree:
        shown = {name: value for name, value in span.attributes.items() if name.startswith(("dhp.", "error."))}
        print("  " * depth, span.name, span.reporter, shown)  # noqa: T201


async def test_without_a_traceparent_the_task_is_the_root_on_every_host(stage, collector, puppet, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.grpc)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-api-key=k1")
    monkeypatch.setenv("OTEL_SERVICE_NAME", "writer")
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "region=west")
    a, _, _ = cluster(stage, puppet.urls, **LEASE)
    await stage.ready()
    seen = stage.send(a, "work")
    first = await puppet.next_run()
    await seen.reaches(WORKING)
    a.kill()  # with the request's span
    second = await puppet.next_run()
    await second.finish()

    [whole] = await collector.found("task", {"a2a.task.id": seen.task_id})
    attempts = await collector.found("attempt", {}, 2)
    assert collector.tree(whole.trace, "") == [(0, whole), (1, attempts[0]), (1, attempts[1])]
    assert [parent_of(first), parent_of(second)] == [(whole.trace, each.id) for each in attempts]
    assert (whole.resource["service.name"], whole.resource["region"]) == ("writer", "west")
    assert collector.headers["x-api-key"] == "k1"


async def test_requests_turns_and_failures(stage, collector, puppet):
    sidecar = stage.sidecar(puppet.urls[0], "a")
    await stage.ready()
    seen = stage.stream(sidecar, "SendStreamingMessage", message("work"), traceparent="nonsense")
    run = await puppet.next_run()
    await run.finish(INPUT_REQUIRED)
    await seen.ended()
    task = {"a2a.task.id": seen.task_id}
    answer = stage.stream(
        sidecar, "SendStreamingMessage", message("x", taskId=seen.task_id), traceparent=TRACEPARENT
    )
    await (await puppet.next_run()).finish("TASK_STATE_FAILED")
    await answer.ended()

    [whole] = await collector.found("task", task | {"error.type": "failed"})
    first, second = await collector.found("SendStreamingMessage", task, 2)
    suspended, failing = await collector.found("attempt", task | {"dhp.attempt": 1}, 2)
    assert [(whole.trace, whole.id)] * 3 == [(each.trace, each.parent) for each in (first, suspended, failing)]
    assert suspended.has({"a2a.task.state": INPUT_REQUIRED, "dhp.outcome": "suspended"})
    assert (suspended.failed, failing.failed, parent_of(run)) == (False, True, (whole.trace, failing.id))
    assert (second.trace, second.parent) == (TRACE, CLIENT_SPAN)
    assert [link.trace_id.hex() for link in failing.raw.links] == [TRACE]

    await stage.rpc(sidecar, "GetTask", {"id": "x" * 1000})
    await collector.found("GetTask", {"error.type": "TASK_NOT_FOUND", "a2a.task.id": "x" * 256})
    await stage.rpc(sidecar, "SendMessage", {"message": 7})
    await collector.found("SendMessage", {"error.type": "INVALID_PARAMS"})

    seen = stage.stream(sidecar, "SendStreamingMessage", message("work"), traceparent=TRACEPARENT[:-1] + "0")
    run = await puppet.next_run()
    await run.finish()
    await seen.ended()
    assert (parent_of(run)[0], run.headers["traceparent"][-2:]) == (TRACE, "00")
    sidecar.signal(signal.SIGTERM)
    assert await sidecar.exited() == 0
    assert not [each for each in collector.spans if each.has({"a2a.task.id": seen.task_id})]


async def test_a_dead_agent_fails_its_attempt_and_a_planned_restart_does_not(stage, collector):
    agent = stage.agent("long")
    sidecar = stage.sidecar(agent, drain_s=0.2)
    await stage.ready()
    seen = stage.send(sidecar, "steps=3 pace=0 hold=2")
    await seen.at_least(1)
    sidecar.signal(signal.SIGTERM)
    await sidecar.exited()
    await stage.restart(sidecar)
    await collector.found("attempt", {"dhp.outcome": "stopped"})
    await wait_for(lambda: stage.metric(sidecar, "takeovers"))
    agent.kill()
    await collector.found("attempt", {"error.type": "agent_gone"})
    stage.go()
    await stage.restart(agent)

    await collector.found("task", {"dhp.outcome": "completed"})
    attempts = await collector.found("attempt", {}, 3)
    outcomes = [(each.attributes["dhp.attempt"], each.attributes["dhp.outcome"], each.failed) for each in attempts]
    assert outcomes[:2] == [(1, "stopped", False), (1, "orphaned", True)]
    assert outcomes[-1] == (2, "completed", False)


async def test_every_binding_has_a_server_span_and_a_stop_exports_the_rest(stage, collector, monkeypatch):
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "600000")
    sidecar = stage.sidecar(
        stage.agent(
            "long", "--offer", "JSONRPC 1.0,JSONRPC 0.3,HTTP+JSON 1.0", "--grpc", f"127.0.0.1:{free_port()}"
        ),
        grpc_port=free_port(),
    )
    await stage.ready()
    sent = [stage.send(sidecar, "steps=1 pace=0", binding=each) for each in ("JSONRPC", "HTTP+JSON", "GRPC")]
    await asyncio.gather(*(each.ended() for each in sent))
    old = {"jsonrpc": "2.0", "id": 1, "method": "tasks/get", "params": {"id": sent[0].task_id}}
    await stage.web.post(sidecar.url + sidecar.rpc_path, json=old)
    sidecar.signal(signal.SIGTERM)

    for each in sent:
        [span] = await collector.found("SendStreamingMessage", {"a2a.task.id": each.task_id})
        assert span.has({"a2a.task.state": COMPLETED, "server.address": "127.0.0.1"})
        assert (span.raw.kind, bool(span.attributes["gen_ai.agent.name"])) == (span.raw.SPAN_KIND_SERVER, True)
    await collector.found("GetTask", {"a2a.protocol.version": "0.3", "a2a.task.state": COMPLETED})


@pytest.mark.parametrize("passes_state", [True, False])
async def test_recorded_calls_find_their_runs_in_a_shared_trace(stage, collector, passes_state):
    async def begin():
        seen = stage.stream(sidecar, "SendStreamingMessage", message("work"), traceparent=TRACEPARENT)
        run = await agent.next_run()
        await seen.reaches(WORKING)
        return seen.task_id, run

    async def request_input(run):
        headers = {"traceparent": f"00-{parent_of(run)[0]}-{'3' * 16}-01"}
        state = {"tracestate": run.headers["tracestate"]} if passes_state else {}
        return (await run.ask("plan", headers=headers | state)).content

    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url) as (agent, sidecar),
    ):
        await stage.ready()
        _, other = await begin()
        other_answer = await request_input(other)
        task, first = await begin()
        answer = await request_input(first)
        first.crash()
        second = await agent.next_run()
        assert await request_input(second) == answer != other_answer
        assert len(upstream.calls) == 2
        await second.finish()

        await collector.found("task", {"a2a.task.id": task, "dhp.calls.sent": 1, "dhp.calls.replayed": 1})
        attempts = await collector.found("attempt", {"a2a.task.id": task}, 2)
        for run, attempt in zip((first, second), attempts, strict=True):
            linked = [(link.trace_id.hex(), link.span_id.hex()) for link in attempt.raw.links]
            assert [parent_of(run)] == ([(TRACE, attempt.id)] if passes_state else linked)


async def test_a_task_that_a_sidecar_without_tracing_accepted_joins_its_clients_trace(
    stage, collector, puppet, monkeypatch
):
    owner = stage.sidecar(puppet.urls[0], "a")
    monkeypatch.delenv("OTEL_EXPORTER_OTLP_ENDPOINT")
    gateway = stage.gateway("gateway")
    gateway.rpc_path = RAW_PATH
    await stage.ready()
    stage.stream(gateway, "SendStreamingMessage", message("work"), traceparent=TRACEPARENT)
    await (await puppet.next_run()).finish()
    [whole] = await collector.found("task", {})
    assert (whole.trace, whole.parent, whole.reporter) == (TRACE, CLIENT_SPAN, owner.name)


@pytest.mark.parametrize(
    ("protocol", "listens"),
    matrix(
        [("http/protobuf", True), ("http/protobuf", False), ("grpc", True)],
        ci=[("http/protobuf", True), ("grpc", True)],
    ),
)
async def test_a_dead_collector_delays_neither_tasks_nor_the_stop(stage, puppet, monkeypatch, protocol, listens):
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        if listens:
            silent.listen()
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{silent.getsockname()[1]}")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "600")  # far beyond the deadlines below
        monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", "2")
        monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")
        sidecar = stage.sidecar(puppet.urls[0])
        await stage.ready()
        for _ in range(5):
            seen = stage.stream(sidecar, "SendStreamingMessage", message("work"))
            await (await puppet.next_run()).finish()
            await seen.ended()
        sidecar.signal(signal.SIGTERM)
        assert await sidecar.exited() == 0
    assert len(logged(sidecar, "tasks are not affected")) == 1


async def test_a_tree_of_tasks_is_one_trace_also_after_a_rerun(stage, collector):
    """The agent calls its own sidecar: the root has three children at once, and each of those has one."""
    port = free_port()
    async with puppet_behind_sidecar(stage, "", port=port, record=f"own=http://127.0.0.1:{port}") as (puppet, at):
        await stage.ready()

        async def send(run, text):
            params = message(text) | {"configuration": {"returnImmediately": True}}
            body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
            headers = {"a2a-version": "1.0"} | {name: run.headers[name] for name in ("dhp-run", "traceparent")}
            return (await run.call("/own" + RAW_PATH, body, headers=headers)).json()["result"]["task"]["id"]

        async def delegate(run, text):
            return await send(run, text), await puppet.next_run()

        seen = stage.stream(at, "SendStreamingMessage", message("root"), traceparent=TRACEPARENT)
        root = await puppet.next_run()
        await seen.reaches(WORKING)
        children = [await delegate(root, "first")]
        root.crash()
        root = await puppet.next_run()
        assert await send(root, "first") == children[0][0]
        children += [await delegate(root, text) for text in ("second", "third")]
        leaves = [await delegate(run, "leaf") for _, run in children]
        for _, run in (*leaves, *children, (None, root)):
            await run.finish()
        await collector.found("task", {}, 7)
        await collector.found("attempt", {}, 8)

    spans = collector.tree(TRACE, CLIENT_SPAN)
    tree = [(depth, each.attributes["a2a.task.id"]) for depth, each in spans if each.name == "task"]
    pairs = zip(children, leaves, strict=True)
    below = [row for (child, _), (leaf, _) in pairs for row in ((2, child), (4, leaf))]
    assert tree == [(0, seen.task_id), *below]
