"""JSON values are preserved in both directions: live, from the journal and after a restart."""

from __future__ import annotations

import asyncio
import json

from tests.integration.support.corpus import (
    LONE_SURROGATE,
    UNUSABLE,
    VALUES,
    agent_output,
    differing,
    full,
    places,
    same,
    shown,
    without_ids,
)
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    chunk,
    status,
    stream,
    task,
)
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import V1, Recording, Stage, message, wait_for


@shares_processes
async def test_a_clients_content_reaches_the_agent_unchanged(shared: Shared) -> None:
    turns = [
        stream(task(WORKING), status(INPUT_REQUIRED, "?")),
        stream(status(COMPLETED)),
    ]

    async def next_turn(exchange: Exchange) -> None:
        await turns.pop(0)(exchange)

    play = Play(SendStreamingMessage=next_turn)
    stage, _, sidecar = await shared.scripted(play)
    first = (await stage.rpc(sidecar, "SendMessage", full("first")))["task"]
    second = stage.stream(sidecar, "SendStreamingMessage", full("second", taskId=first["id"]))
    await second.ended()
    assert second.state == COMPLETED
    assert len(play.sent) == 2
    for sent in play.sent:
        assert same(sent["futureZero"], 0)
        for place, value in places(sent).items():
            assert same(value, VALUES), f"{place}: {differing(value)}"
    done = await stage.task(sidecar, first["id"])
    follow_up = next(each for each in done["history"] if each["parts"][0].get("text") == "second")
    assert same(follow_up["metadata"], VALUES), differing(follow_up["metadata"])
    assert same(follow_up["parts"][1]["data"], VALUES)
    await stage.verify()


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


@shares_processes
async def test_a_reply_without_a_task_arrives_unchanged(shared: Shared) -> None:
    stage, _, sidecar = await shared.scripted(
        Play(SendStreamingMessage=stream({"message": agent_output("reply")}))
    )
    seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
    await seen.ended()
    for reply in (seen.frames[0].event, await stage.rpc(sidecar, "SendMessage", message("go"))):
        assert same(without_ids(reply), {"message": agent_output("reply")})
    await stage.verify()


@shares_processes
async def test_unicode_line_separators_reach_the_stock_client(shared: Shared) -> None:
    """It splits at Unicode's line separators, which SSE and JSON do not; an SDK agent happens to escape them."""
    text = "one\u2028two\u2029three\x85four\x0bfive\x1csix"

    async def unescaped(exchange: Exchange) -> None:
        await exchange.head()
        for event in (task(WORKING), chunk(text, append=False), status(COMPLETED)):
            frame = {"jsonrpc": "2.0", "id": exchange.rpc["id"], "result": event}
            await exchange.chunk(f"data: {json.dumps(frame, ensure_ascii=False)}\n\n".encode())
        await exchange.end()

    stage, _, sidecar = await shared.scripted(Play(SendStreamingMessage=unescaped))
    seen = stage.send(sidecar, "go")
    await seen.ended()
    assert seen.completed
    assert seen.text == text
    await stage.verify()


@shares_processes
async def test_non_json_values_are_refused_or_repaired(
    shared: Shared,
) -> None:
    async def bad_answer(exchange: Exchange) -> None:
        value = UNUSABLE[int(exchange.rpc["params"]["message"]["parts"][0]["text"])]
        result = task(COMPLETED, metadata={"value": "@"})
        event = json.dumps({"jsonrpc": "2.0", "id": exchange.rpc["id"], "result": result})
        await exchange.head()
        await exchange.chunk(f"data: {event.replace(chr(34) + '@' + chr(34), value)}\n\n".encode())
        await exchange.end()

    play = Play(SendStreamingMessage=bad_answer)
    stage, _, sidecar = await shared.scripted(play)
    for value in UNUSABLE:
        for place in ("metadata", "message"):
            params = message("x", metadata="@") if place == "message" else message("x") | {"metadata": "@"}
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params})
            content = body.replace('"@"', value).encode()
            answer = await stage.web.post(f"{sidecar.url}/rpc", content=content, headers=V1)
            assert answer.status_code == 200
            assert answer.json()["error"]["code"] == -32700, value
            assert answer.json()["error"]["message"]
            bare = json.dumps(params).replace('"@"', value).encode()
            answer = await stage.web.post(f"{sidecar.url}/rest/message:send", content=bare, headers=V1)
            assert (answer.status_code, answer.json()["error"]["code"]) == (400, 400), value
            assert "JSON" in answer.json()["error"]["message"]
    assert play.asked == []
    assert await stage.task_ids() == []
    repaired = {
        "NaN": None,
        "Infinity": None,
        "-Infinity": None,
        '{"\\udc00": 1}': {"\ufffd": 1},
        '"\0"': "\0",
    }
    for number, value in enumerate(UNUSABLE):
        answered = await stage.rpc(sidecar, "SendMessage", message(str(number)))
        if value == LONE_SURROGATE:
            assert "\ufffd" in answered["task"]["metadata"]["value"]
        elif value in repaired:
            assert answered["task"]["metadata"] == {"value": repaired[value]}
        else:
            assert answered["error"]["code"] == -32006, value
            assert "JSON" in answered["error"]["message"]
    play.parts["SendStreamingMessage"] = stream(task(WORKING), status(COMPLETED))
    done = (await stage.rpc(sidecar, "SendMessage", message("x")))["task"]
    assert done["status"]["state"] == COMPLETED
    await stage.verify()
