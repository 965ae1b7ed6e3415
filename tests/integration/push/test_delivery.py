"""Push notifications deliver every event in order, across crashes."""

from __future__ import annotations

import re
from typing import Any

import pytest

from bridge.lifecycle.push import Outbox
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING, Play, chunk, status, stream, task
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.support.webhook import Receiver, receiving

Json = dict[str, Any]
LOCAL: Json = {"push__allow": "127.0.0.1"}


def push_configuration(url: str, **more: Any) -> Json:
    """The configuration of a send that has its events posted."""
    return {"configuration": {"returnImmediately": True, "taskPushNotificationConfig": {"url": url, **more}}}


async def send(stage: Stage, sidecar: SidecarProcess, text: str, url: str, **more: Any) -> str:
    answer = await stage.rpc(sidecar, "SendMessage", message(text) | push_configuration(url, **more))
    return str(answer["task"]["id"])


def in_order(receiver: Receiver, path: str = "/") -> list[str]:
    """Return what a receiver got, asserting that it is in order and that repeats have the same id."""
    posts = receiver.at(path)
    seqs = [post.seq for post in posts]
    assert seqs == sorted(set(seqs)), seqs
    return [post.says for post in posts]


@shares_processes
async def test_every_event_is_posted_in_order_with_both_proofs(shared: Shared) -> None:
    stage, _, sidecar = await shared.sdk_agent("long", "--push", **LOCAL)
    async with receiving() as receiver:
        proofs = {"token": "to-ken", "authentication": {"scheme": "Bearer", "credentials": "cre-dentials"}}
        task = await send(stage, sidecar, "steps=3 pace=0.01", receiver.url, **proofs)
        await wait_for(lambda: "completed" in [post.says for post in receiver.posts])
    assert in_order(receiver) == ["submitted", "working"] + ["working", "artifactUpdate"] * 3 + ["completed"]
    assert len({post.id for post in receiver.posts}) == len(receiver.posts)
    for post in receiver.posts:
        assert post.headers["X-A2A-Notification-Token"] == "to-ken"
        assert post.headers["Authorization"] == "Bearer cre-dentials"
        assert post.headers["Content-Type"] == "application/a2a+json"
    for file in stage.directory.rglob("*"):
        if file.is_file():
            content = file.read_bytes()
            assert b"to-ken" not in content, file
            assert b"cre-dentials" not in content, file
    await done(stage, task)  # what was posted is noted a moment later
    assert (await stage.kinds(task))[-1] == "pushed"
    await stage.verify()


async def done(stage: Stage, task: str) -> None:
    """It is over, and nothing is owed any more."""

    async def all_delivered() -> bool:
        handoff = await stage.handoff(task)
        return handoff.terminal is not None and not (handoff.push or Outbox()).pending_receivers

    await wait_for(all_delivered, 20, "every event was delivered")


async def owner_dies(stage: Stage, failpoint: str) -> tuple[Receiver, list[int]]:
    """Host and agent die there, and the next owner tells the rest: the receiver, and positions of all events."""
    agents = [stage.agent("long", "--push"), stage.agent("long", "--push")]
    a = stage.sidecar(agents[0], "a", failpoint, **LOCAL)
    stage.sidecar(agents[1], "b", **LOCAL)
    await stage.ready()
    async with receiving() as receiver:
        task = await send(stage, a, "steps=6 pace=0.05", receiver.url)
        await wait_for(lambda: not a.alive, 20)
        agents[0].kill()
        await wait_for(lambda: "completed" in [post.says for post in receiver.posts], 20)
        await done(stage, task)
    shown = [entry.seq for entry in await stage.journal(task) if entry.kind in ("event", "completed")]
    return receiver, shown


async def test_delivery_continues_when_an_owner_dies_between_a_post_and_its_mark(stage: Stage) -> None:
    receiver, shown = await owner_dies(stage, "push.after_post=kill:4")
    repeated = [post.id for post in receiver.posts]
    assert len(repeated) == len(set(repeated)) + 1
    assert repeated[3] == repeated[4], "the one that was not marked"
    del receiver.posts[4]
    events_in_order = in_order(receiver)
    assert events_in_order == ["submitted", "working"] + ["working", "artifactUpdate"] * 6 + ["completed"]
    assert [post.seq for post in receiver.posts] == shown, "no event is missing"
    await stage.verify()


@pytest.mark.parametrize("kind", ["push", "pushed"])
@pytest.mark.parametrize("moment", ["before_commit", "after_commit", "after_publish"])
@pytest.mark.sampled
async def test_an_owner_dies_while_recording_delivery_progress(stage: Stage, kind: str, moment: str) -> None:
    receiver, shown = await owner_dies(stage, f"{kind}.{moment}=kill{':3' * (kind == 'push')}")
    assert list(dict.fromkeys(post.seq for post in receiver.posts)) == shown, "in order, and no event is missing"
    assert len(receiver.posts) <= len(shown) + 1, "only the one that was not marked comes again"
    await stage.verify()


async def test_the_next_owner_delivers_the_end_of_a_finished_task(stage: Stage) -> None:
    a, b = (stage.sidecar(stage.agent("long", "--push"), name, **LOCAL) for name in "ab")
    await stage.ready()
    async with receiving() as receiver:
        receiver.status = 503
        task = await send(stage, a, "steps=1 pace=0", receiver.url)
        await wait_for(lambda: receiver.refused > 0)

        async def over() -> bool:
            return "completed" in await stage.kinds(task)

        await wait_for(over)
        assert receiver.posts == []
        a.kill()
        receiver.status = 200
        await wait_for(lambda: "completed" in [post.says for post in receiver.posts], 20)
        await done(stage, task)
    assert in_order(receiver) == ["submitted", "working", "working", "artifactUpdate", "completed"]
    owners = [entry.fence.n for entry in await stage.journal(task)]
    assert owners[-1] > owners[0]
    assert b.alive
    await stage.verify()


async def test_a_dead_receiver_is_given_up_and_tried_again_for_the_end(stage: Stage) -> None:
    agent = stage.agent("long", "--push")
    sidecar = stage.sidecar(agent, **LOCAL, push__patience_s=0.4, push__end_patience_s=0.4)
    await stage.ready()
    async with receiving() as dead, receiving() as alive:
        dead.status = 500
        task = await send(stage, sidecar, "steps=4 pace=0.01 hold=3", alive.url)
        config = {"taskId": task, "id": "dead", "url": dead.url}
        await stage.rpc(sidecar, "CreateTaskPushNotificationConfig", config)
        await wait_for(lambda: len(alive.posts) >= 6)
        stage.go()
        await wait_for(lambda: "completed" in [post.says for post in alive.posts])

        async def given_up() -> bool:
            return await stage.metric(sidecar, "push_given_up") > 0

        await wait_for(given_up, 20)
        await done(stage, task)
        requested = dead.refused
        assert 1 < requested < 8, "not for each event, and not for ever"
    assert in_order(alive) == ["submitted", "working"] + ["working", "artifactUpdate"] * 4 + ["completed"]
    content = [entry.body for entry in await stage.journal(task) if entry.kind in ("push", "pushed")]
    assert any(b'"lost":"HTTP status 500"' in (body or b"") for body in content)
    await stage.verify()


@shares_processes
async def test_a_slow_receiver_holds_neither_the_task_nor_others_up_and_is_deleted(shared: Shared) -> None:
    stage, _, sidecar = await shared.sdk_agent("long", "--push", **LOCAL)
    async with receiving() as slow, receiving() as quick:
        slow.delay_s = 600
        seen = stage.send(sidecar, "steps=5 pace=0.05 hold=2")
        await seen.at_least(1)
        for id_, receiver in (("slow", slow), ("quick", quick)):
            config = {"taskId": seen.task_id, "id": id_, "url": receiver.url}
            await stage.rpc(sidecar, "CreateTaskPushNotificationConfig", config)
        stage.go()
        await seen.ended()
        await wait_for(lambda: "completed" in [post.says for post in quick.posts])
        key = {"taskId": seen.task_id, "id": "slow"}
        assert await stage.rpc(sidecar, "DeleteTaskPushNotificationConfig", key) is None
        await done(stage, seen.task_id)
        assert slow.posts == []
        assert await stage.rpc(
            sidecar, "ListTaskPushNotificationConfigs", {"taskId": seen.task_id, "pageSize": 1}
        ) == {"configs": [{"id": "quick", "taskId": seen.task_id, "url": quick.url}]}


async def test_bad_push_configs_are_refused_and_lists_are_paged(stage: Stage) -> None:
    agent = stage.agent("long", "--push")
    sidecar = stage.sidecar(agent, push__receivers_max=3)  # nothing private may be posted to
    await stage.ready()
    inside = "http://127.0.0.1:9/"
    refused = await stage.rpc(sidecar, "SendMessage", message("steps=1 pace=0") | push_configuration(inside))
    assert (refused["error"]["code"], refused["error"]["message"]) == (-32602, "Invalid push notification URL")
    assert agent.journal() == [], "its agent has heard nothing"
    seen = stage.send(sidecar, "steps=1 pace=0")
    await seen.ended()

    async def create(**config: str) -> Json:
        return await stage.rpc(sidecar, "CreateTaskPushNotificationConfig", {"taskId": seen.task_id, **config})

    public = "https://93.184.216.34/"
    for wrong in (
        {"url": inside},
        {"url": re.sub("localhost|127.0.0.1", "[::ffff:127.0.0.1]", inside)},
        {"url": public, "token": "a\r\nX: 1"},
    ):
        assert (await create(**wrong))["error"]["code"] == -32602
    for id_ in "abc":
        assert (await create(id=id_, url=public, token="to-ken"))["id"] == id_
    assert (await create(id="d", url=public))["error"]["code"] == -32602, "there may be three"
    assert (await create(id="c", url=public + "other"))["id"] == "c"
    found, token = [], ""
    while True:
        requested = {"taskId": seen.task_id, "pageSize": 2, "pageToken": token}
        page = await stage.rpc(sidecar, "ListTaskPushNotificationConfigs", requested)
        found += [each["id"] for each in page["configs"]]
        token = page.get("nextPageToken", "")
        assert "to-ken" not in str(page)
        if not token:
            break
    assert found == ["a", "b", "c"]


async def test_a_0_3_webhook_receives_the_task_after_each_event(stage: Stage) -> None:
    """Covers both ways to configure it. A 1.0 client on the same task gets the events instead."""
    places = [
        {"url": "http://agent.invalid/rpc", "protocolBinding": "JSONRPC", "protocolVersion": version}
        for version in ("1.0", "0.3")
    ]
    can = {"streaming": True, "pushNotifications": True}
    events = (task(WORKING), chunk("one"), chunk("two"), status(COMPLETED))
    play = Play(**{"message/stream": stream(*events, pause_s=1)})
    async with receiving() as receiver, RawAgent(play, supportedInterfaces=places, capabilities=can) as agent:
        sidecar = stage.sidecar(agent.url, **LOCAL)
        await stage.ready()

        async def call(method: str, params: Json) -> Json:
            body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            answer = await stage.web.post(sidecar.url + sidecar.rpc_path, json=body)
            found: Json = answer.json()["result"]
            return found

        content = {"kind": "message", "messageId": "m", "role": "user", "parts": [{"kind": "text", "text": "x"}]}
        inline = {"blocking": False, "pushNotificationConfig": {"url": f"{receiver.url}/inline"}}
        begun = await call("message/send", {"message": content, "configuration": inline})
        config = {"id": "later", "url": f"{receiver.url}/later", "token": "t"}
        set_ = await call(
            "tasks/pushNotificationConfig/set", {"taskId": begun["id"], "pushNotificationConfig": config}
        )
        assert "protocol" not in str(set_)
        newer = {"taskId": begun["id"], "id": "newer", "url": f"{receiver.url}/newer"}
        await stage.rpc(sidecar, "CreateTaskPushNotificationConfig", newer)
        await wait_for(lambda: "completed" in [post.says for post in receiver.at("/newer")], 20)
        await done(stage, begun["id"])
    events = [post.event for post in receiver.at("/inline")]
    assert [each["status"]["state"] for each in events] == ["working", "working", "working", "completed"]
    assert {(each["kind"], each["id"]) for each in events} == {("task", begun["id"])}
    texts = [
        "".join(part["text"] for artifact in each.get("artifacts", []) for part in artifact["parts"])
        for each in events
    ]
    assert texts == ["", "one", "onetwo", "onetwo"]
    assert receiver.at("/later")[-1].event == events[-1]
    assert receiver.at("/newer")[-1].says == "completed"
