"""Kills of the sidecar cost no task and make no second order, nor does a changed command."""

import asyncio
import json
import os
import signal
from pathlib import Path
from uuid import uuid4

import httpx
import pytest

from sidecar.testing.processes import free_port, wait_for
from sidecar.testing.stage import message
from tests.integration.launch.conftest import running
from tests.integration.support.puppet import command
from tests.integration.support.raw_agent import RawAgent

ORDER = f"script:{Path(__file__).with_name('ordering.py')}"
ALICE, BOB = {"Authorization": "Bearer alice"}, {"Authorization": "Bearer bob"}
COMPLETED = "TASK_STATE_COMPLETED"


def hooked(agent):
    return [word for word in agent if word != "-S"]


@pytest.fixture
def launch(launch, tmp_path):
    """The agent's notes are these tests' probe, and no effect."""
    return lambda command, *options: launch(command, "--record-repeatable", tmp_path / "notes.log", *options)


async def shop(exchange):
    await exchange.head(200, "application/json")
    await exchange.end()


async def kill(sidecar):
    family = sidecar.family()
    sidecar.kill()
    await wait_for(lambda: not running(family))


class Shop:
    """A launched agent that orders, its customers' blocking calls, and its payments."""

    def __init__(self, stage, sidecar, bank):
        self.stage, self.sidecar, self.payments, self.place = stage, sidecar, bank.requests, bank.url

    def order(self, headers=None, at=None, **fields):
        async def call():
            body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
            url = f"{(at or self.sidecar).url}/rpc"
            reply = await self.stage.web.post(url, json=body, headers={"A2A-Version": "1.0", **(headers or {})})
            task = reply.json()["result"]["task"]
            return task | {"journal": await self.journal_of(task["id"])}

        params = message(f"{ORDER} at:{self.place}", **fields)
        return asyncio.ensure_future(call())

    async def cut_off(self, *calls):
        """Kills the sidecar during these calls, and starts it again. Returns the orphans."""
        await self.sidecar.noted("ordering", len(calls))
        await kill(self.sidecar)
        for call in calls:
            with pytest.raises(httpx.TransportError):
                await call
        await self.stage.restart(self.sidecar)
        return [await self.journal_of(task) for task in await self.stage.task_ids()]

    async def journal_of(self, task):
        """The agent names the task of a blocking call only at its end, so an orphan is known by its journal."""
        return (await self.stage.handoff(task)).task_id

    async def has(self, task, kind):
        async def is_there():
            return kind in await self.stage.kinds(task)

        await wait_for(is_there, what=f"an entry {kind}")

    async def review(self):
        async def listed():
            return (await command(self.stage, "review", "list", "--json")).strip()

        return json.loads(await wait_for(listed))

    async def allow(self, task):
        await command(self.stage, "review", "resolve", task, "--control-port", self.sidecar.control_port)


@pytest.fixture
async def tea(stage, launch, agent):
    async with RawAgent(shop) as bank:
        sidecar = launch(hooked(agent))
        await stage.ready()
        yield Shop(stage, sidecar, bank)
        await stage.verify()


# --- A client's retry. -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("headers", "fields", "is_late"),
    [(ALICE, {}, False), (ALICE, {"messageId": "order-17"}, True), ({}, {"contextId": "table-4"}, True)],
    ids=["a new id", "the same id, late", "a context, late"],
)
async def test_an_orphan_absorbs_one_retry_of_its_sender(tea, headers, fields, is_late):
    [orphan] = await tea.cut_off(tea.order(headers, **fields))
    if is_late:
        tea.stage.go()
        await tea.has(orphan, "completed")
    retry = tea.order(headers, **fields)
    await tea.sidecar.noted("ordering", 2)
    tea.stage.go()
    task = await retry
    assert (task["journal"], task["status"]["state"], len(tea.payments)) == (orphan, COMPLETED, 1)
    assert ((await tea.order(headers, **fields))["journal"] != orphan, len(tea.payments)) == (True, 2)


async def test_a_retry_that_is_cut_off_too_is_absorbed_again(tea):
    async def is_absorbed():
        return any(b"sender-back" in entry.body for entry in await tea.stage.journal(orphan))

    [orphan] = await tea.cut_off(tea.order(ALICE))
    retry = tea.order(ALICE)
    await wait_for(is_absorbed)
    await tea.cut_off(retry)
    tea.stage.go()
    assert ((await tea.order(ALICE))["journal"], len(tea.payments)) == (orphan, 1)


async def test_another_customer_gets_a_tea_of_his_own(tea):
    [orphan] = await tea.cut_off(tea.order(ALICE, messageId="order-17"))
    tea.stage.go()
    assert (await tea.order(BOB, messageId="order-17"))["journal"] != orphan
    assert ((await tea.order(ALICE, messageId="order-17"))["journal"], len(tea.payments)) == (orphan, 2)


async def test_a_task_whose_id_was_streamed_absorbs_nothing(tea):
    seen = tea.stage.send(tea.sidecar, f"{ORDER} at:{tea.place}", contextId="table-4")
    await tea.sidecar.noted("ordering")
    await wait_for(lambda: seen.frames)
    [orphan] = await tea.cut_off()
    tea.stage.go()
    await tea.has(orphan, "completed")
    assert ((await tea.order(contextId="table-4"))["journal"] != orphan, len(tea.payments)) == (True, 2)


@pytest.mark.parametrize("is_recorded", [True, False], ids=["a payment", "a line in a file"])
async def test_an_anonymous_orphan_waits_for_a_review_after_an_equal_message(tea, is_recorded):
    ledger = tea.stage.directory / "ledger.txt"
    tea.place = tea.place if is_recorded else ledger

    def paid():
        return len(tea.payments if is_recorded else ledger.read_text().split())

    [orphan] = await tea.cut_off(tea.order(messageId="order-17"))
    retry = tea.order(messageId="order-17")
    await tea.sidecar.noted("ordering", 3)
    tea.stage.go()
    task, review = await retry, await tea.review()
    assert (task["journal"] != orphan, task["status"]["state"]) == (True, COMPLETED)
    assert (review["task"], review["reason"], paid()) == (orphan, "unconfirmed", 1)
    await tea.allow(orphan)
    await tea.has(orphan, "completed")
    assert paid() == 2


async def test_an_anonymous_message_waits_for_a_review_if_the_orphan_has_paid(tea):
    [orphan] = await tea.cut_off(tea.order())
    tea.stage.go()
    await tea.has(orphan, "completed")
    other = tea.order()
    review = await tea.review()
    assert ((await tea.stage.handoff(orphan)).public in review["detail"], len(tea.payments)) == (True, 1)
    await tea.allow(review["task"])
    assert ((await other)["status"]["state"], len(tea.payments)) == (COMPLETED, 2)


async def test_a_retry_with_other_metadata_neither_joins_nor_pays_again(tea):
    [orphan] = await tea.cut_off(tea.order(ALICE, metadata={"sentAt": 1}))
    tea.stage.go()
    await tea.has(orphan, "completed")
    retry = tea.order(ALICE, metadata={"sentAt": 2})
    review = await tea.review()
    assert ((await tea.stage.handoff(orphan)).public in review["detail"], len(tea.payments)) == (True, 1)
    await tea.allow(review["task"])
    assert (await retry)["journal"] != orphan


async def test_a_random_message_id_still_finds_an_anonymous_orphan(tea):
    [orphan] = await tea.cut_off(tea.order(messageId=(same := str(uuid4()))))
    tea.stage.go()
    assert (await tea.order(messageId=same))["journal"] == orphan
    assert ((await tea.order())["status"]["state"], len(tea.payments)) == (COMPLETED, 2)


async def test_a_standby_absorbs_the_retry_but_not_while_the_sender_waits(stage, launch, agent):
    async with RawAgent(shop) as bank:
        first, second = (launch([*hooked(agent), "--port", free_port()], "--group", "both") for _ in range(2))
        await stage.ready()
        tea = Shop(stage, first, bank)
        lost = tea.order(ALICE)
        await first.noted("ordering")
        [orphan] = await stage.task_ids()
        await kill(first)
        await asyncio.gather(lost, return_exceptions=True)
        await first.noted("ordering", 2)
        await stage.restart(first)
        calls = [tea.order(ALICE, first), tea.order(ALICE, second)]
        await first.noted("ordering", 3)
        stage.go()
        assert sorted(task["journal"] == orphan for task in await asyncio.gather(*calls)) == [False, True]
        assert len(bank.requests) == 2
    await stage.verify()


# --- Attempts and their order. -----------------------------------------------------------------------------------


@pytest.mark.parametrize(("has_hook", "point"), [(True, "claim.after_commit"), (False, "request.before_send")])
async def test_kills_before_the_runs_reach_the_agent_cost_no_attempt(stage, launch, agent, has_hook, point):
    async with RawAgent(shop) as model:
        sidecar = launch(hooked(agent) if has_hook else agent)
        await stage.ready()
        first = stage.send(sidecar, f"hold {model.url}/v1/chat/completions")
        await wait_for(lambda: first.text)
        await kill(sidecar)
        for _ in range(5):
            sidecar.start(f"{point}=kill")
            assert await sidecar.exited() == -signal.SIGKILL
        await stage.restart(sidecar)
        again = stage.subscribe(sidecar, first.task_id)
        await sidecar.noted("run", 2)
        await wait_for(lambda: again.text)
        stage.go()
        await again.ended()
        assert (again.completed, len(model.requests)) == (True, 1)
    shown = json.loads(await command(stage, "show", first.task_id, "--json"))
    assert shown["protection"]["verdict"] == ("protected" if has_hook else "not_observed")
    await stage.verify()


async def test_after_three_kills_at_one_point_the_tasks_go_on_oldest_first(stage, launch, agent):
    sidecar, streams = launch(agent), []
    await stage.ready()
    for number in range(20):  # more than one sweep examines
        streams.append(stage.send(sidecar, f"hold {number}"))
        await wait_for(lambda: streams[-1].text)
    for start in (1, 2):
        os.kill((await sidecar.noted("run", 20 * start))["pid"], signal.SIGKILL)
    pid = (await sidecar.noted("run", 60))["pid"]
    (importing := stage.directory / "importing").touch()
    os.kill(pid, signal.SIGKILL)
    await sidecar.noted("start", 4)
    await wait_for(lambda: len(sidecar.logged("its agent")) >= 60)
    stage.go()
    importing.unlink()
    for seen in streams:
        await seen.ended(60)
    assert all(seen.completed for seen in streams)
    order = [int(note["text"].split()[1]) for note in sidecar.notes("run")[60:]]
    assert order[2:] == sorted(order[2:])  # the first may begin before a sweep has met all of them


# --- A changed command. ------------------------------------------------------------------------------------------


async def restart_with(stage, launch, sidecar, command, *options):
    """Kills a sidecar, and starts another command on its port."""
    await kill(sidecar)
    successor = launch(command, "--port", sidecar.port, *options)
    successor.url = sidecar.url
    await stage.ready()
    return successor


@pytest.mark.parametrize("options", [(), ("--max-running", 1)], ids=["no limit", "a limit"])
async def test_one_more_argument_continues_the_running_and_the_queued_task(stage, launch, agent, options):
    sidecar = launch(agent, "--max-running", 1)
    await stage.ready()
    begun = stage.send(sidecar, "hold")
    await wait_for(lambda: begun.text)
    queued = stage.send(sidecar, "hold on")
    await wait_for(lambda: queued.frames)
    successor = await restart_with(stage, launch, sidecar, [*agent, "--deaf"], *options)
    streams = [stage.subscribe(successor, seen.task_id) for seen in (begun, queued)]
    await wait_for(lambda: all(seen.frames for seen in streams))
    stage.go()
    for seen in streams:
        await seen.ended()
    assert [seen.text for seen in streams] == ["light: hold", "light: hold on"]
    await stage.verify()


async def test_a_task_from_the_start_of_a_renamed_agent_is_not_stranded(stage, launch, agent, tmp_path):
    script = f'until [ -s {tmp_path}/name ]; do sleep 0.05; done; exec "$@" --name "$(cat {tmp_path}/name)"'
    (tmp_path / "name").write_text("old")
    sidecar = launch(command := ["sh", "-c", script, "sh", *agent])
    await stage.ready()
    await stage.send(sidecar, "before").ended()
    await kill(sidecar)
    (tmp_path / "name").unlink()
    successor = launch(command, "--port", sidecar.port)
    successor.url = sidecar.url
    await wait_for(lambda: successor.logged("started the agent"))
    seen = stage.send(successor, "early")
    await wait_for(lambda: seen.frames)
    (tmp_path / "name").write_text("new")
    await seen.ended()
    assert seen.text == "new: early"


async def test_an_adopted_task_asks_before_it_pays_at_another_shop(stage, launch, agent):
    async with RawAgent(shop) as a, RawAgent(shop) as b:
        sidecar = launch(["env", f"SHOP={a.url}/a", *hooked(agent)])
        await stage.ready()
        seen = stage.send(sidecar, ORDER)
        await sidecar.noted("ordering")
        await wait_for(lambda: seen.frames)
        successor = await restart_with(stage, launch, sidecar, ["env", f"SHOP={b.url}/b", *hooked(agent)])
        stage.go()
        review = await (tea := Shop(stage, successor, b)).review()
        assert (review["reason"], a.requests, b.requests) == ("unconfirmed", [], [])
        await tea.allow(seen.task_id)
        await tea.has(seen.task_id, "completed")
        assert (len(a.requests), len(b.requests)) == (0, 1)
    await stage.verify()
