"""The spans that real sidecars export to a collector. ``-s`` prints the trace that the manual shows."""

import json
import signal
import socket
from contextlib import AsyncExitStack

import pytest

from tests.integration.support.collector import collecting
from tests.integration.support.puppet import Puppet, Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING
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
