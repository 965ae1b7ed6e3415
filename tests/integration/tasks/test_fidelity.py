"""JSON values are preserved in both directions: live, from the journal and after a restart."""

from __future__ import annotations

import asyncio

from tests.integration.support.corpus import (
    VALUES,
    differing,
    same,
    shown,
    without_ids,
)
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    Play,
    status,
)
from tests.integration.support.stage import Recording, Stage, message, wait_for


async def test_an_agents_content_arrives_unchanged_live_later_and_after_a_restart(stage: Stage) -> None:
    events = shown()
    go_on = asyncio.Event()

    async def run(exchange: Exchange) -> None:
        await exchange.head()
        for event in events:
            await exchange.event(event)
        await go_on.wait()
        await exchange.event(status(COMPLETED))
        await exchange.end()

    async with RawAgent(Play(SendStreamingMessage=run)) as agent:
        sidecar, other = (stage.sidecar(agent.url, group="g") for _ in range(2))
        await stage.ready()
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await wait_for(lambda: len(seen.frames) == 3)
        for frame, event in zip(seen.frames, events, strict=True):
            assert same(without_ids(frame.event), without_ids(event)), frame.event
        snapshots: list[Recording] = [
            stage.stream(each, "SubscribeToTask", {"id": seen.task_id}) for each in (sidecar, other)
        ]
        await wait_for(lambda: all(each.frames for each in snapshots))
        running = await stage.task(sidecar, seen.task_id)
        assert same(snapshots[0].frames[0].event["task"], running)
        assert same(snapshots[1].frames[0].event["task"], running)
        assert same(running["metadata"], VALUES), differing(running["metadata"])
        assert same(running["artifacts"][0]["parts"][1]["data"], VALUES)
        assert same(running["artifacts"][0]["metadata"], VALUES)
        assert same(running["status"]["message"]["parts"][1]["data"], VALUES)
        assert same(running["history"][-1]["metadata"], VALUES)
        go_on.set()
        await seen.ended()
        done = await stage.task(sidecar, seen.task_id)
        sidecar.kill()
        await stage.restart(sidecar)
        for each in (sidecar, other):
            assert same(await stage.task(each, seen.task_id), done)
        assert same(done["artifacts"], running["artifacts"])
    await stage.verify()


async def test_an_escaped_nul_is_a_letter_like_any_other_in_ids_too(stage: Stage) -> None:
    """Ids are kept in columns and looked up there: none may end at its NUL (decision 0035)."""
    sidecar = stage.sidecar(stage.agent("long"))
    await stage.ready()
    ids = ("a", "a\0", "a\0b")
    sent = [await stage.rpc(sidecar, "SendMessage", message("steps=1", messageId=i, contextId=i)) for i in ids]
    for context, answer in zip(ids, sent, strict=True):
        (listed,) = (await stage.rpc(sidecar, "ListTasks", {"contextId": context}))["tasks"]
        assert (listed["id"], listed["contextId"]) == (answer["task"]["id"], context)
        assert (await stage.task(sidecar, listed["id"] + "\0"))["error"]["code"] == -32001
    await stage.verify()
