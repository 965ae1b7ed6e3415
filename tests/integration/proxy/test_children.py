"""Child tasks: a parent, acted out by the test with the official client, sends messages to real agents."""

import asyncio
import json
import signal
import uuid
from contextlib import asynccontextmanager

import httpx
import pytest
import pytest_asyncio
from a2a.client import ClientConfig, create_client
from a2a.types import GetTaskRequest, SendMessageRequest
from google.protobuf.json_format import MessageToDict, ParseDict

from bridge.lifecycle.recovery import ATTEMPTS_MAX
from sidecar.ops import inspect
from tests.integration.support.agent_card import NEW, OLD
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.scripted import FAILED, INPUT_REQUIRED
from tests.integration.support.stage import message, staged, wait_for

pytestmark = pytest.mark.asyncio(loop_scope="module")

HELD = "steps=4 pace=0 chunk=3 hold=3"
WHOLE = "[1][2][3][4]"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    """A parent with a route to each kind of child."""
    async with staged(tmp_path_factory.mktemp("children")) as stage, RawAgent(upstream := Upstream()) as silent:
        agents = {
            "new": stage.agent("long", "--offer", NEW),
            "old": stage.agent("long", "--offer", OLD),
            "asks": stage.agent("input"),
        }
        impatient = {"front__keep_alive_s": 0.2, "agent__absent_timeout_s": 0.5, "drain_s": 0.5}
        sidecar = stage.sidecar(agents["new"], record="unused=" + silent.url, record_port=0, **impatient)
        urls = {name: each.url for name, each in agents.items()} | {"sidecar": sidecar.url, "silent": silent.url}
        routes = ",".join(f"{name}={url}" for name, url in urls.items())
        async with puppet_behind_sidecar(stage, "", record=routes, children__depth_max=3) as (puppet, parent):
            await stage.ready()
            world = World(stage, parent, puppet, upstream)
            world.agents, world.child_sidecar = agents | {"sidecar": agents["new"]}, sidecar
            yield world
            await stage.verify()


@pytest.fixture
def world(shared):
    (shared.stage.directory / "go").unlink(missing_ok=True)
    shared.puppet.runs.clear()
    return shared


@asynccontextmanager
async def client_of(world, run, route, binding="JSONRPC", mode="streaming"):
    """The official client, which finds the child by the card on its route."""
    async with httpx.AsyncClient(headers={"dhp-run": run.headers["dhp-run"]}, timeout=60, trust_env=False) as web:
        config = ClientConfig(
            streaming=mode == "streaming", polling=mode == "polling", httpx_client=web,
            supported_protocol_bindings=[binding],
        )  # fmt: skip
        yield await create_client(f"{world.puppet.proxy}/{route}", config)


async def delegate(world, run, route, text, events, binding="JSONRPC", mode="streaming", **fields):  # noqa: PLR0917
    """Sends a message with fresh ids, collects its events, and returns the text of the child's artifact."""
    fields.setdefault("contextId", str(uuid.uuid4()))
    async with client_of(world, run, route, binding, mode) as client:
        async for event in client.send_message(ParseDict(message(text, **fields), SendMessageRequest())):
            events.append(MessageToDict(event))
        while mode == "polling" and events[-1]["task"]["status"]["state"] != "TASK_STATE_COMPLETED":
            await asyncio.sleep(0.1)
            events.append(
                {"task": MessageToDict(await client.get_task(GetTaskRequest(id=events[0]["task"]["id"])))}
            )
    assert {each["contextId"] for event in events for each in event.values()} == {fields["contextId"]}
    return text_of(events)


def text_of(events):
    parts = []
    for event in events:
        if "task" in event:
            parts = [part for each in event["task"].get("artifacts", ()) for part in each["parts"]]
        elif update := event.get("artifactUpdate"):
            parts = [*(parts if update.get("append") else ()), *update["artifact"]["parts"]]
    return "".join(each["text"] for each in parts)


def logged(world, route, text, event="exec"):
    return [each for each in world.agents[route].journal(event) if each["text"] == text]


async def is_followed(world, text):
    """Until then, a kill of the child's sidecar would make it run the message again."""
    return text in json.dumps(await world.stage.rpc(world.child_sidecar, "ListTasks", {"pageSize": 1}))


async def working_child(world, run, route, **options):
    """Begins a child that waits for ``stage.go``. Returns its message's text and the parent's call."""
    text, events = f"{HELD} {uuid.uuid4()}", []
    call = asyncio.ensure_future(delegate(world, run, route, text, events, **options))
    await wait_for(
        lambda: call.done() or (logged(world, route, text) and (events or options.get("mode") == "blocking"))
    )
    assert not call.done(), call.result()
    if route == "sidecar" and options.get("mode") != "blocking":
        await wait_for(lambda: is_followed(world, text))
    return text, call


async def hang_up(call):
    call.cancel()
    await asyncio.wait([call])


@pytest.mark.parametrize("binding", ["JSONRPC", "HTTP+JSON"])
@pytest.mark.parametrize(
    ("route", "mode"),
    [("sidecar", "streaming"), ("sidecar", "blocking"), ("sidecar", "polling"), ("new", "streaming"),
     ("new", "polling"), ("old", "streaming")],
)  # fmt: skip
@pytest.mark.sampled
async def test_a_rerun_reattaches_to_a_working_child_and_then_replays_its_result(world, route, binding, mode):
    task, run = await world.begin()
    text, call = await working_child(world, run, route, binding=binding, mode=mode)
    await hang_up(call)
    run, events = await world.again(run), []
    call = asyncio.ensure_future(delegate(world, run, route, text, events, binding, mode))
    await wait_for(lambda: mode != "streaming" or call.done() or "[2]" in json.dumps(events))
    world.stage.go()
    assert await call == WHOLE
    run = await world.again(run)
    assert await delegate(world, run, route, text, [], binding, mode) == WHOLE
    [execution] = logged(world, route, text)
    [child] = (await world.finish(task, run)).child_tasks()
    assert child["state"] == "completed"
    if route == "sidecar":
        assert f"child: {child['task']} completed" in await world.printed(inspect.show, task)
        assert f"parent: {task}" in await world.printed(inspect.show, child["task"])
        for page, link in ((task, child["task"]), (child["task"], task)):
            assert (
                f'/tasks/{link}"'
                in (await world.stage.web.get(f"{world.sidecar.control}/console/tasks/{page}")).text
            )
    else:
        assert child["task"] == execution["task"]


@pytest.mark.parametrize(
    ("binding", "mode", "number"),
    [("JSONRPC", "streaming", signal.SIGKILL), ("JSONRPC", "polling", signal.SIGKILL),
     ("HTTP+JSON", "streaming", signal.SIGTERM), ("JSONRPC", "blocking", signal.SIGTERM)],
)  # fmt: skip
async def test_the_parent_does_not_notice_that_its_childs_sidecar_restarts(world, binding, mode, number):
    task, run = await world.begin()
    text, call = await working_child(world, run, "sidecar", binding=binding, mode=mode)
    world.child_sidecar.signal(number)
    await wait_for(lambda: not world.child_sidecar.alive)
    await world.stage.restart(world.child_sidecar)
    world.stage.go()
    assert await call == WHOLE
    assert len(logged(world, "sidecar", text)) == 1
    await world.finish(task, run)


async def test_an_answer_reaches_the_child_that_asked_an_earlier_run(world):
    async def ask(run):
        await delegate(world, run, "asks", text, events := [], contextId=(context := str(uuid.uuid4())))
        await run.finish(INPUT_REQUIRED)
        return {"taskId": events[0]["task"]["id"], "contextId": context}

    text = str(uuid.uuid4())
    task, run = await world.begin()
    first = await ask(run)
    await world.reaches(task, "suspended")
    world.puppet.runs.clear()
    world.stage.stream(world.sidecar, "SendStreamingMessage", message("blue", taskId=task))
    second = await ask(run := await world.puppet.next_run())
    assert await world.puppet.next_run() is run
    await delegate(world, run, "asks", "blue", events := [], **second)
    assert events[-1]["statusUpdate"]["status"]["state"] == "TASK_STATE_COMPLETED"
    assert [each["context"] for each in logged(world, "asks", text)] == [first["contextId"]]
    await world.finish(task, run)


async def test_a_plain_child_whose_id_is_not_known_is_an_unknown_effect(world):
    def send(run):
        params = message("pay") | {"configuration": {}}
        return run.call(
            "/silent/a2a", {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params, "do": ["drop"]}
        )

    task, run = await world.begin()
    await send(run)
    assert (await send(await world.again(run))).json()["error"]["code"] == "in_review"
    [effect] = (await world.reaches(task, "review")).review["effects"]
    await world.order(task, "resolve", done={effect["step"]: "paid"})
    run = await world.puppet.next_run()
    assert (await send(run)).json()["result"]["message"]["parts"] == [{"text": "paid"}]
    assert [each.method for each in world.upstream.calls].count("POST") == 1
    await world.finish(task, run)


@pytest.mark.parametrize(
    ("route", "binding", "mode", "ending"),
    [("sidecar", "JSONRPC", "blocking", "cancel"), ("sidecar", "HTTP+JSON", "blocking", "fail"),
     ("new", "JSONRPC", "blocking", "cancel"), ("new", "HTTP+JSON", "blocking", "cancel"),
     ("new", "HTTP+JSON", "polling", "agent"), ("old", "JSONRPC", "streaming", "cancel"),
     ("old", "HTTP+JSON", "streaming", "agent"), ("sidecar", "JSONRPC", "streaming", "dead letter")],
)  # fmt: skip
async def test_a_parent_that_is_canceled_or_fails_cancels_its_child(world, route, binding, mode, ending):
    task, run = await world.begin()
    text, call = await working_child(world, run, route, binding=binding, mode=mode)
    await hang_up(call)
    if ending == "dead letter":
        for _ in range(ATTEMPTS_MAX - 1):
            run = await world.again(run)
        run.crash()
    else:
        await (run.finish(FAILED) if ending == "agent" else world.order(task, ending, why="a test"))
    [execution] = logged(world, route, text)
    await wait_for(lambda: execution["task"] in [each["task"] for each in world.agents[route].journal("cancel")])


async def test_a_cancel_reaches_the_child_although_both_sidecars_die_in_between(world):
    task, run = await world.begin()
    text, call = await working_child(world, run, "sidecar", mode="blocking")
    await hang_up(call)
    world.child_sidecar.kill()
    await world.order(task, "cancel")
    await world.reaches(task, "canceled")
    world.sidecar.kill()
    world.sidecar.start()
    world.child_sidecar.start()
    await world.stage.ready()
    [execution] = logged(world, "sidecar", text)
    await wait_for(lambda: execution["task"] in [each["task"] for each in world.agents["new"].journal("cancel")])
