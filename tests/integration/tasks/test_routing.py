"""A gateway has the owner dispatch each new task, and one message is one task whichever of the two dies."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Sequence

import pytest

from bridge.jsontext import parse
from sidecar.testing.stage import Stage as Theatre
from tests.hosts.support.cluster import cluster
from tests.integration.support.agents import free_port
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING, Play, answer, chunk, status, stream, task
from tests.integration.support.stage import RAW_PATH, SidecarProcess, Stage, message, wait_for
from tests.integration.support.tls import Certificates

DONE = Play(
    SendStreamingMessage=stream(task(WORKING), chunk("x", append=False), status(COMPLETED)),
    GetTask=answer(task(COMPLETED)["task"]),
)
BRIEF = {"lease__ttl_ms": 1500, "lease__margin_ms": 100}


def deploy(
    stage: Stage, layout: str, agents: Sequence[RawAgent], points: dict[str, str] | None = None
) -> list[SidecarProcess]:
    """Starts a sidecar for each agent and then a gateway, named a, b, c."""
    urls = [*(each.url for each in agents), None]
    if layout == "peers":
        started = cluster(stage, urls, points, **BRIEF)
    else:
        started = [
            stage.sidecar(url or "", name, (points or {}).get(name, ""), gateway=not url, **BRIEF)
            for url, name in zip(urls, "abc", strict=False)
        ]
    started[-1].rpc_path = RAW_PATH
    return started


async def claims(stage: Stage, layout: str, task_id: str) -> list[str]:
    """The owners of a completed task in turn, and "orphaned" where one released it."""
    store = Theatre(stage.directory, f"sqlite:///{stage.directory}/c.db") if layout == "peers" else stage
    entries = await store.journal(task_id)
    return [
        parse(each.body)["owner"] if each.kind == "claimed" else "orphaned"
        for each in entries
        if each.kind in ("claimed", "orphaned")
    ]


async def spread(stage: Stage, gateway: SidecarProcess, agents: Sequence[RawAgent]) -> None:
    """Waits until the gateway has routed a task to each agent."""

    async def reached() -> bool:
        await stage.rpc(gateway, "SendMessage", message("warm-up"))
        return all(each.messages for each in agents)

    await wait_for(reached)


@pytest.mark.parametrize("layout", ["shared", "peers", "postgres"])
@pytest.mark.sampled
async def test_tasks_follow_their_conversation_then_the_load_and_are_claimed_once(
    stage: Stage, layout: str, request: pytest.FixtureRequest
) -> None:
    if layout == "postgres":
        stage.store_url = request.getfixturevalue("postgres_url")
    async with RawAgent(DONE) as one, RawAgent(DONE) as two:
        a, _, gateway = deploy(stage, layout, (one, two))
        await stage.ready()
        await spread(stage, gateway, (one, two))
        turns = [(await stage.rpc(gateway, "SendMessage", message("hi", contextId="c")))["task"] for _ in range(4)]
        owners = [await claims(stage, layout, each["id"]) for each in turns]
        assert owners in ([["a"]] * 4, [["b"]] * 4)

        one.script = stream(task(WORKING), end=False)
        busy = [stage.stream(a, "SendStreamingMessage", message("direct")) for _ in range(4)]
        await wait_for(lambda: all(each.frames for each in busy))

        async def avoids_the_busy_agent() -> bool:  # it learns of the load with the owner's next reply or renewal
            before = len(one.messages)
            for _ in range(4):
                await stage.rpc(
                    gateway, "SendMessage", message("hi") | {"configuration": {"returnImmediately": True}}
                )
            return len(one.messages) == before

        await wait_for(avoids_the_busy_agent)
        assert 'way="released"' not in (await stage.web.get(f"{gateway.control}/metrics")).text


@pytest.mark.parametrize("point", ["route.before_send", "route.after_reply"])
async def test_a_message_repeated_after_its_gateway_died_is_one_task(stage: Stage, point: str) -> None:
    async with RawAgent(DONE) as agent:
        a, gateway = deploy(stage, "shared", (agent,), {"b": f"{point}=kill"})
        await stage.ready()
        said = message("once")
        await stage.stream(gateway, "SendStreamingMessage", said).answered()
        await gateway.exited()
        done = (await stage.rpc(a, "SendMessage", said))["task"]
        assert (await stage.task_ids(), len(agent.messages)) == ([done["id"]], 1)
        assert await claims(stage, "shared", done["id"]) == ["a"]


async def test_a_stopped_owner_does_not_run_a_task_that_went_elsewhere(stage: Stage) -> None:
    async with RawAgent(DONE) as one, RawAgent(DONE) as two:
        a, _, gateway = deploy(stage, "shared", (one, two))
        await stage.ready()
        await spread(stage, gateway, (one, two))
        before = len(await stage.task_ids())
        stage.stop_between_commits(a)
        sent = [stage.stream(gateway, "SendStreamingMessage", message("late", messageId=str(n))) for n in range(4)]
        await asyncio.gather(*(each.ended() for each in sent))
        a.signal(signal.SIGCONT)  # it now reads the gateway's requests
        await stage.rpc(a, "SendMessage", message("after them"))
        assert all(each.completed for each in sent)
        assert len(await stage.task_ids()) == len(one.messages) + len(two.messages) == before + 5


async def test_the_owner_is_reached_beside_its_balancer_with_tls_and_gets_the_headers(stage: Stage) -> None:
    certificates = Certificates(stage.directory / "certificates")
    await certificates.trusted_by(stage)
    async with RawAgent(DONE) as agent:
        balancer = {"public_url": f"https://localhost:{free_port()}", "agent__keep_credentials": False}
        stage.sidecar(agent.url, "a", **certificates.options, **balancer)
        gateway = stage.gateway("g", **certificates.options, agent__keep_credentials=False)
        gateway.rpc_path = RAW_PATH
        await stage.ready()
        body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": message("hi")}
        headers = {"A2A-Version": "1.0", "X-Trace": "seen"}
        done = (await stage.web.post(gateway.url + RAW_PATH, json=body, headers=headers)).json()["result"]["task"]
        assert await claims(stage, "shared", done["id"]) == ["a"]
        assert agent.messages[0].headers["x-trace"] == "seen"
