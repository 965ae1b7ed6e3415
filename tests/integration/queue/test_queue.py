"""The durable queue on a shared store: ``--max-running`` with real sidecars, and agents that count their turns."""

import asyncio
import signal
import sqlite3
import uuid
from contextlib import closing

import pytest
import pytest_asyncio

from bridge.lifecycle.states import State
from tests.integration.support.busy_agent import (
    BusyAgent,
    all_complete,
    gauge,
    gauge_reaches,
    post,
    state_of,
    submit,
)
from tests.integration.support.console import Visitor
from tests.integration.support.puppet import command
from tests.integration.support.scripted import CANCELED, INPUT_REQUIRED, SUBMITTED, WORKING, status
from tests.integration.support.stage import V1, message, staged, wait_for

BRIEF = {"lease__ttl_ms": 1500, "lease__margin_ms": 100}
shares_sidecar = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with staged(tmp_path_factory.mktemp("queue")) as stage, BusyAgent() as agent:
        sidecar = stage.sidecar(agent.url, queue__running_max=1, queue__waiting_max=6)
        await stage.ready()
        yield stage, agent, sidecar
        await stage.verify()


@pytest_asyncio.fixture(loop_scope="module")
async def one_slot(shared):
    """A sidecar with one slot, in which the task "first" is at work."""
    stage, agent, sidecar = shared
    agent.turns, agent.turn_s, agent.tokens = [], None, set()
    await submit(stage, sidecar, "first")
    await agent.turn(1)
    yield shared
    await agent.finish_all()
    await gauge_reaches(stage, sidecar, "queue_length", 0)
    await gauge_reaches(stage, sidecar, "queue_slots_used", 0)
    assert agent.peak == 1


async def attempts(stage, task):
    return (await stage.handoff(task)).attempts


@shares_sidecar
async def test_a_waiting_task_is_read_listed_followed_and_canceled(one_slot):
    stage, agent, sidecar = one_slot
    doomed, followed = await submit(stage, sidecar, "doomed", "followed")
    streamed, subscribed = stage.send(sidecar, "streamed"), stage.subscribe(sidecar, followed)
    await asyncio.gather(streamed.reaches(SUBMITTED), subscribed.reaches(SUBMITTED))
    task = await stage.task(sidecar, doomed)
    assert (task["status"]["state"], task["history"][0]["parts"]) == (SUBMITTED, [{"text": "doomed"}])
    assert (await stage.rpc(sidecar, "ListTasks", {"status": SUBMITTED}))["totalSize"] == 3
    await gauge_reaches(stage, sidecar, "queue_length", 3)
    assert await gauge(stage, sidecar, "queue_oldest_age_seconds") > 0
    assert "waits in the queue" in await command(stage, "show", doomed)
    async with Visitor(sidecar.control) as visitor:
        await visitor.shows("", "3 tasks in the queue")
        assert doomed in await visitor.rows(state="queued")
    assert (await stage.rpc(sidecar, "CancelTask", {"id": doomed}))["status"]["state"] == CANCELED
    await agent.finish_all()
    await asyncio.gather(streamed.ended(), subscribed.ended())
    assert streamed.completed
    assert subscribed.completed
    assert agent.texts == ["first", "followed", "streamed"]
    assert [await attempts(stage, each) for each in (doomed, followed)] == [0, 1]
    assert await stage.metric(sidecar, "takeovers") == 0


@shares_sidecar
async def test_callers_take_turns(one_slot):
    stage, agent, sidecar = one_slot
    await submit(stage, sidecar, "a1", "a2", "a3", "a4", token="Bearer a")
    await submit(stage, sidecar, "b1", "b2", token="Bearer b")
    await agent.finish_all()
    await agent.turn(7)
    assert agent.texts[1:] in (["a1", "b1", "a2", "b2", "a3", "a4"], ["b1", "a1", "b2", "a2", "a3", "a4"])
    assert all(each.exchange.headers["authorization"] == f"Bearer {each.text[0]}" for each in agent.turns[1:])


@shares_sidecar
async def test_children_take_turns_with_callers(one_slot):
    stage, agent, sidecar = one_slot
    (parent,) = (await stage.rpc(sidecar, "ListTasks", {"pageSize": 1}))["tasks"]
    for call in (1, 2, 3):
        params = message(f"c{call}") | {"configuration": {"returnImmediately": True}}
        body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
        headers = V1 | {"dhp-parent": f"task={parent['id']}&call={call}&depth=1"}
        assert (await stage.web.post(sidecar.url + sidecar.rpc_path, json=body, headers=headers)).is_success
    await submit(stage, sidecar, "a1", "a2")
    await agent.finish_all()
    await agent.turn(6)
    assert agent.texts[1:] in (["c1", "a1", "c2", "a2", "c3"], ["a1", "c1", "a2", "c2", "c3"])


@shares_sidecar
async def test_a_question_frees_the_slot_and_its_answer_goes_first(one_slot):
    stage, agent, sidecar = one_slot
    asking, *_ = await submit(stage, sidecar, "asking", "second", "third")
    await agent.turns[0].end()
    await (await agent.turn(2)).end(INPUT_REQUIRED)
    await agent.turn(3)
    answered = stage.send(sidecar, "answer", taskId=asking)
    await gauge_reaches(stage, sidecar, "queue_resuming", 1)
    await agent.finish_all()
    await answered.ended()
    await agent.turn(5)
    assert agent.texts == ["first", "asking", "second", "answer", "third"]
    assert answered.completed


@shares_sidecar
async def test_beyond_the_bound_only_a_repeat_is_accepted(one_slot):
    stage, agent, sidecar = one_slot
    repeated = {"messageId": str(uuid.uuid4())}
    seen = stage.send(sidecar, "repeated", **repeated)
    await seen.reaches(SUBMITTED)
    answers = await asyncio.gather(*(post(stage, sidecar, "burst") for _ in range(9)))
    assert sum(each.is_success for each in answers) <= 5

    async def is_full():  # a burst may be refused early, because a count sees some of its tasks twice
        answers.append(await post(stage, sidecar, "retry"))
        return sum(each.is_success for each in answers) >= 5

    await wait_for(is_full)
    answers.append(await post(stage, sidecar, "one too many"))
    refused = [each for each in answers if each.status_code == 429]
    assert len(answers) - len(refused) == 5
    assert all(each.headers["retry-after"] and "queue_full" in each.text for each in refused)
    again = stage.send(sidecar, "repeated", **repeated)
    await again.reaches(SUBMITTED)
    assert again.task_id == seen.task_id
    await agent.finish_all()
    await all_complete(
        stage, sidecar, [each.json()["result"]["task"]["id"] for each in answers if each.is_success]
    )
    assert len(agent.turns) == 7


@shares_sidecar
async def test_a_caller_whom_the_agent_refuses_gets_no_place(one_slot):
    stage, agent, sidecar = one_slot
    agent.tokens = {"Bearer good"}
    assert (await post(stage, sidecar, "stranger", "Bearer bad")).status_code == 401
    agent.tokens = set()
    assert (await stage.rpc(sidecar, "ListTasks", {"status": SUBMITTED}))["tasks"] == []


@pytest.fixture(params=["sqlite", "postgres"])
def on_store(request, stage):
    if request.param == "postgres":
        stage.store_url = request.getfixturevalue("postgres_url")
    return stage


@pytest.mark.sampled
async def test_the_queue_survives_a_kill_and_the_restarted_sidecar_counts_the_living_runs(on_store):
    stage = on_store
    async with BusyAgent() as agent:
        sidecar = stage.sidecar(agent.url, queue__running_max=2, agent__progress_limit_s=1800)
        await stage.ready()
        tasks = await submit(stage, sidecar, *"abcdef")
        await agent.turn(2)
        await wait_for(lambda: has_events(stage, tasks[:2]))
        sidecar.kill()
        await stage.restart(sidecar)
        await wait_for(lambda: all(len(each.streams) == 2 for each in agent.turns))
        await agent.turns[0].end()
        await agent.turn(3)
        await agent.finish_all()
        await all_complete(stage, sidecar, tasks)
        assert (sorted(agent.texts), agent.peak) == ([*"abcdef"], 2)
    await stage.verify()


async def has_events(stage, tasks):
    return all([(await stage.handoff(each)).accepted for each in tasks])


@pytest.mark.sampled
async def test_sidecars_share_the_queue_of_a_gateway_and_of_a_dead_sidecar(on_store):
    stage = on_store
    async with BusyAgent() as one, BusyAgent() as two:
        options = {"queue__running_max": 2, "queue__waiting_max": 12, "lease__ttl_ms": 1500}
        a, b = (stage.sidecar(each.url, **options) for each in (one, two))
        gateway = stage.gateway()
        gateway.rpc_path = a.rpc_path
        await stage.ready()
        tasks = await submit(stage, a, *map(str, range(10)))
        await asyncio.gather(one.turn(2), two.turn(2))
        while (answer := await post(stage, gateway, "more")).status_code == 200:
            tasks.append(answer.json()["result"]["task"]["id"])
        assert (answer.status_code, answer.headers["retry-after"]) == (429, "1")
        a.kill()
        await gauge_reaches(stage, b, "queue_resuming", 2)
        await two.finish_all()
        await all_complete(stage, b, tasks)
        assert sorted(two.texts[2:4]) == sorted(one.texts)
        assert (len(two.turns), one.peak, two.peak) == (len(tasks), 2, 2)
    await stage.verify()


class Stubborn(BusyAgent):
    """Answers every cancel, and goes on."""

    async def _answer(self, exchange):
        if exchange.rpc["method"] != "CancelTask":
            return await super()._answer(exchange)
        return await exchange.answer(exchange.frame(self.turns[0].task))


async def test_a_run_that_outlives_its_cancel_keeps_its_slot_across_a_restart(stage):
    async with Stubborn() as agent:
        sidecar = stage.sidecar(agent.url, queue__running_max=1)
        await stage.ready()
        first, second = await submit(stage, sidecar, "stubborn", "next")
        await wait_for(lambda: has_events(stage, [first]))
        await stage.rpc(sidecar, "CancelTask", {"id": first})

        def is_stored():
            with closing(sqlite3.connect(stage.store)) as store:
                return store.execute("SELECT 1 FROM meta WHERE name LIKE 'given-up runs%'").fetchone()

        await wait_for(is_stored)
        sidecar.kill()
        await stage.restart(sidecar)
        await gauge_reaches(stage, sidecar, "queue_slots_used", 1)
        await agent.finish_all()
        await all_complete(stage, sidecar, [second])
        assert agent.peak == 1


async def test_a_superseded_run_holds_its_slot_until_it_ends_while_its_successor_waits_for_one(stage):
    async with BusyAgent() as old_agent, BusyAgent() as new_agent:
        old = stage.sidecar(old_agent.url, "old", queue__running_max=1, **BRIEF)
        await stage.ready()
        tasks = await submit(stage, old, "moved")
        moved = await old_agent.turn(1)
        # The queue is shared, so a sidecar that started earlier could have taken the first task.
        new = stage.sidecar(new_agent.url, "new", queue__running_max=1, **BRIEF)
        await stage.ready()
        tasks += await submit(stage, new, "busy")
        await new_agent.turn(1)

        async def report(state):
            event = status(state, state, taskId=moved.task["id"], contextId="c")
            moved.task["status"] = event["statusUpdate"]["status"]
            await moved.exchange.event(event)

        async def journal_has(**fields):
            handoff = await stage.handoff(tasks[0])
            return all(getattr(handoff, name) == value for name, value in fields.items())

        await report(INPUT_REQUIRED)
        await wait_for(lambda: journal_has(state=State.SUSPENDED))
        stage.stop_between_commits(old)
        try:
            # An answer makes a sidecar claim the task, even without a free slot.
            sending = asyncio.create_task(post(stage, new, "yes", taskId=tasks[0]))
            await wait_for(lambda: journal_has(owner="new"))
            await report(WORKING)
        finally:
            old.signal(signal.SIGCONT)
        await wait_for(lambda: stage.metric(old, "writes_refused"))
        waiting = await submit(stage, old, "next")
        assert await state_of(stage, old, waiting[0]) == SUBMITTED
        await old_agent.finish_all()
        await all_complete(stage, old, waiting)
        await new_agent.finish_all()
        await all_complete(stage, new, tasks)
        await sending
        assert (old_agent.texts, old_agent.peak) == (["moved", "next"], 1)


async def test_the_first_message_after_readiness_is_not_queued(stage):
    async with BusyAgent(turn_s=0) as agent:
        sidecar = stage.sidecar(agent.url, queue__running_max=1)
        await stage.ready()
        await all_complete(stage, sidecar, await submit(stage, sidecar, "first"))
        assert await stage.metric(sidecar, "queue_added") == 0
