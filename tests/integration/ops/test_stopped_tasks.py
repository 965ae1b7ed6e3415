"""A review reaches the task's client, and a review or a dead letter reaches the operators."""

import json
from contextlib import asynccontextmanager

import pytest

from bridge.a2a.protocol.extension import REVIEW
from bridge.a2a.reconciliation.notices import GOES_ON_TEXT, WAITS_TEXT
from bridge.lifecycle.work import task_of_work
from sidecar import worker
from sidecar.testing.processes import free_port
from tests.integration.support.busy_agent import gauge, gauge_reaches
from tests.integration.support.console import dead_letter
from tests.integration.support.old_sdk import OldClient
from tests.integration.support.puppet import Puppet, Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.scripted import CANCELED, WORKING
from tests.integration.support.stage import wait_for
from tests.integration.support.webhook import receiving
from tests.matrix import matrix

WAITS, GOES_ON = {"waiting": True, "message": WAITS_TEXT}, {"waiting": False, "message": GOES_ON_TEXT}
OVER = {"waiting": False}
SECRET = "/services/T0/B0/the-chats-secret"
BINDINGS = ("JSONRPC", "HTTP+JSON", "GRPC")


@asynccontextmanager
async def world_of(stage, bindings=BINDINGS[:1], **options):
    places = [
        {"url": "agent.invalid:1" if each == "GRPC" else f"http://agent.invalid/{path}", "protocolBinding": each}
        | {"protocolVersion": version}
        for version in ("1.0", "0.3")
        for each, path in zip(bindings, ("rpc", "rest", ""), strict=False)
    ]
    card = {"supportedInterfaces": places, "capabilities": {"streaming": True, "pushNotifications": True}}
    card |= {"defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"]}
    older = [{"url": each["url"], "transport": each["protocolBinding"]} for each in places[: len(bindings)]]
    card |= {"url": places[0]["url"], "protocolVersion": "0.3.0", "additionalInterfaces": older}
    async with RawAgent(Upstream()) as shop, RawAgent(puppet := Puppet(stage.web), lists=True, **card) as agent:
        recorded = {"record": f"shop={shop.url}", "record_port": puppet.port, "push__allow": "127.0.0.1"}
        sidecar = stage.sidecar(agent.url, grpc_port=free_port(), **recorded, **options)
        await stage.ready()
        yield World(stage, sidecar, puppet, shop)


async def lose_a_payment(world, task, run, path="/shop/pay"):
    await run.call(path, {"do": ["drop"]})
    run.crash()
    return (await world.reaches(task, "review")).review["effects"][0]["step"]


def notices(events):
    """Returns the notices that these events, of any version and binding, bring in turn."""
    bodies = (each.get("statusUpdate") or each.get("task") or each for each in events)
    found = [each["metadata"][REVIEW] for each in bodies if REVIEW in (each.get("metadata") or ())]
    return [each for at, each in enumerate(found) if not at or each != found[at - 1]]


@pytest.mark.parametrize("everywhere", matrix([False, True]))
async def test_clients_learn_that_a_task_waits_and_that_it_goes_on(stage, everywhere):
    bindings = BINDINGS if everywhere else BINDINGS[:1]
    async with receiving() as hook, world_of(stage, bindings) as world:
        sidecar, (task, run) = world.sidecar, await world.begin()
        other = stage.gateway(grpc_port=free_port()) if everywhere else sidecar
        other.rpc_path = sidecar.rpc_path
        await stage.ready()
        await stage.rpc(sidecar, "CreateTaskPushNotificationConfig", {"taskId": task, "url": f"{hook.url}/new"})
        params = {"taskId": task, "pushNotificationConfig": {"id": "old", "url": f"{hook.url}/old"}}
        body = {"jsonrpc": "2.0", "id": 1, "method": "tasks/pushNotificationConfig/set", "params": params}
        assert "result" in (await stage.web.post(sidecar.url + sidecar.rpc_path, json=body)).json()
        streams = [stage.subscribe(other, task, binding=each) for each in bindings]
        old = [OldClient(stage.directory, other.url, each, "subscribe", task) for each in bindings if everywhere]
        for each in streams:
            await each.reaches(WORKING)
        for each in old:
            await each.at_least(1)

        async def read():
            [listed] = (await stage.rpc(other, "ListTasks", {"status": WORKING}))["tasks"]
            return notices([await stage.task(sidecar, task), await stage.task(other, task), listed])

        step = await lose_a_payment(world, task, run)
        await wait_for(lambda: hook.at("/new") and hook.at("/old"))
        if everywhere:
            sidecar.kill()
            await stage.restart(sidecar)
        streams.append(stage.subscribe(other, task))
        await streams[-1].reaches(WORKING)
        assert await read() == [WAITS]
        await world.order(task, "resolve", done={step: 17})
        run = await world.puppet.next_run()
        assert await read() == [GOES_ON]
        assert "operator" not in run.streams[-1].body.decode()
        await run.call("/shop/pay", {"do": ["drop"]})
        await run.finish()

        for each in streams:
            await each.ended()
            assert notices(frame.event for frame in each.frames) == [WAITS, GOES_ON, OVER]
            assert each.said == [WAITS_TEXT, "said"]
        for each in old:
            assert notices(await each.ended()) == [WAITS, GOES_ON, OVER]
        for path in ("/new", "/old"):
            await wait_for(lambda path=path: OVER in notices(post.event for post in hook.at(path)))
            assert notices(post.event for post in hook.at(path)) == [WAITS, GOES_ON, OVER]
        assert "operator" not in json.dumps(await stage.task(other, task))
    await stage.verify()


@pytest.mark.parametrize("failpoint", matrix(["review.after_commit", "notify.before_post", "notify.after_post"]))
async def test_the_chat_is_told_of_each_review_over_a_kill_and_an_outage(stage, failpoint):
    async with (
        receiving() as chat,
        world_of(stage, notify=chat.url + SECRET, failpoints=f"{failpoint}=kill") as world,
    ):
        sidecar, (task, run) = world.sidecar, await world.begin()
        step = await lose_a_payment(world, task, run)
        await sidecar.exited()
        chat.status, chat.posts = 503, []
        await stage.restart(sidecar)
        assert await gauge(stage, sidecar, "reviews_open") == 1
        assert await gauge(stage, sidecar, "reviews_oldest_age_seconds") > 0
        await wait_for(lambda: chat.refused)
        chat.status = 200
        await wait_for(lambda: chat.posts)
        assert chat.posts[0].event["text"].endswith(f" {sidecar.control}/console/tasks/{task}")
        assert chat.posts[0].headers["Content-Type"] == "application/json"
        assert any(f"task {task}: still needs review" in each for each in sidecar.lines())

        await world.order(task, "resolve", not_done=[step])
        run = await world.puppet.next_run()
        await run.call("/shop/pay", {"do": ["drop", "drop"]})
        run.crash()
        await wait_for(lambda: len(chat.posts) == 2)
        assert chat.posts[0].seq < chat.posts[1].seq
        await world.order(task, "cancel")
        ended = await stage.task(sidecar, task)
        assert (ended["status"]["state"], ended["metadata"][REVIEW]) == (CANCELED, OVER)
        await gauge_reaches(stage, sidecar, "reviews_open", 0)
    assert not [
        path for path in stage.directory.rglob("*") if path.is_file() and b"chats-sec" in path.read_bytes()
    ]
    await stage.verify()


@pytest.mark.matrix
async def test_sidecars_on_one_database_post_once_and_stand_in_for_each_other(stage, postgres_url):
    stage.store_url = postgres_url
    async with receiving() as chat, RawAgent(Puppet(stage.web)) as agent:
        options = {"notify": chat.url, "console_url": "ops.example:443/console", "lease__ttl_ms": 3000}
        stage.sidecar(agent.url)
        await stage.ready()
        sidecars = [stage.sidecar(agent.url, **options) for _ in range(2)]
        await stage.ready()
        with worker.Store(postgres_url) as store:
            tasks = [task_of_work(dead_letter(store, kind)) for kind in "abc"]

            async def poster():
                counts = [await stage.metric(each, "notify_delivered") for each in sidecars]
                return sum(counts) == 3 and sidecars[counts.index(3)]

            (await wait_for(poster)).kill()
            tasks.append(task_of_work(dead_letter(store, "d")))
        await wait_for(lambda: any(tasks[3] in each.id for each in chat.posts))
        assert len(chat.posts) <= 5  # the kill may precede the note of the third
        links = {each.event["text"].rpartition(" ")[2] for each in chat.posts}
        assert links == {f"https://ops.example:443/console/tasks/{each}" for each in tasks}
        page = await stage.web.get(
            f"{next(s for s in sidecars if s.alive).control}/readyz", headers={"host": "ops.example"}
        )
        assert page.status_code != 421


async def test_no_sidecar_posts_during_the_chats_retry_after(stage):
    async with receiving() as chat, RawAgent(Puppet(stage.web)) as agent:
        chat.status, chat.retry_after = 429, "5"
        for _ in range(2):
            stage.sidecar(agent.url, notify=chat.url)
        await stage.ready()
        with worker.Store(stage.store_url) as store:
            for kind in "ab":
                dead_letter(store, kind)
        await wait_for(lambda: chat.refused)
        chat.status = 200
        await wait_for(lambda: len(chat.posts) == 2, 60)
        assert chat.times[1] - chat.times[0] > 4.99
