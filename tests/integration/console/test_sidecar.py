"""The console of running sidecars, with clients' tasks."""

from __future__ import annotations

import asyncio
import json
import shlex
import signal
import subprocess
import sys

import pytest

from bridge.lifecycle.work import task_of_work
from sidecar import worker
from sidecar.base.config import load
from sidecar.base.errors import OrderRefused
from sidecar.base.records import TaskOrder
from sidecar.ops.web.command import forward
from tests.integration.support import commands
from tests.integration.support.console import Visitor, words
from tests.integration.support.puppet import DROPPED, Upstream, command, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import wait_for
from tests.matrix import matrix


@pytest.fixture(params=matrix(["sqlite", "postgres"]))
async def hosts(stage, request):
    """Two puppets with their sidecars, their upstream, and a visitor of the second sidecar's console."""
    if request.param == "postgres":
        stage.store_url = request.getfixturevalue("postgres_url")
    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, name="first", record__requests=True) as first,
        puppet_behind_sidecar(stage, server.url, name="second") as second,
        Visitor(second[1].control) as visitor,
    ):
        await stage.ready()
        yield first, second, upstream, visitor


async def test_an_answer_that_is_sent_again_does_not_answer_a_later_review(stage):
    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url) as (agent, sidecar),
        Visitor(sidecar.control) as visitor,
    ):
        await stage.ready()
        seen = stage.send(sidecar, "pay")

        async def lose_payment(number):
            run = await agent.next_run()
            assert (await run.call("/shop/pay", {"do": ["drop", "drop"]})).status_code == 502
            run.crash()
            await visitor.shows("/reviews", "Did it happen? (POST shop/pay)")
            [review] = (await stage.web.get(f"{sidecar.control}/reviews")).json()["reviews"]
            assert review["number"] == number
            return review["advice"]["questions"][0]["choices"][1]["command"]

        first_no = await lose_payment(1)
        sent = (await visitor.submit("/reviews", outcome_0="not_done")).request
        second_no = await lose_payment(2)

        reloaded = await visitor.send(sent)
        assert (reloaded.status_code, "review 2 is open" in reloaded.text) == (409, True)
        repeated = await commands.command(*shlex.split(first_no)[1:])
        assert (repeated.status, "other_review" in repeated.out) == (1, True)
        for action, members, status in [
            ("resolve", {}, 409),
            ("accept", {}, 409),
            ("resolve", {"review": "2"}, 400),
        ]:
            order = {"task": seen.task_id, "action": action, "not_done": [shlex.split(first_no)[5]], **members}
            assert (await stage.web.post(f"{sidecar.control}/tasks", json=order)).status_code == status
        assert (await stage.handoff(seen.task_id)).state == "review"
        assert len(upstream.idempotency_keys()) == 2

        assert (await commands.command(*shlex.split(second_no)[1:])).status == 0
        await (await agent.next_run()).finish()


async def test_an_operator_follows_a_kill_resolves_the_review_and_cancels_a_stuck_task(stage, hosts):
    (agent, owner), (standby_agent, standby), upstream, visitor = hosts
    seen = stage.send(owner, "pay the <b>bill</b>", messageId='m "1" ü', contextId="Talk")
    run = await agent.next_run()
    await run.ask("plan")
    paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
    await wait_for(upstream.idempotency_keys)
    await seen.reaches(WORKING)
    task = seen.task_id
    assert "pay the <b>bill</b>" in (row := (await visitor.rows())[task])
    assert "working first 1" in row
    owner.kill()
    assert (await paying).status_code == DROPPED

    await visitor.shows("/reviews", "Did it happen? (POST shop/pay)")
    assert 'POST shop/pay accept: */* content-type: application/json { "do": [ "hang" ] } Yes. It happened' in (
        await visitor.text("/reviews")
    )
    assert "waits for an operator" in (await visitor.rows(show="stuck"))[task]
    assert (await visitor.submit("/reviews", outcome_0="done", result_0="{paid")).status_code == 400
    assert (await visitor.submit("/reviews", outcome_0="done", result_0='"paid"')).status_code == 200
    run = await standby_agent.next_run()
    await run.ask("plan")
    assert (await run.call("/shop/pay", {"do": ["hang"]})).json() == "paid"
    await run.finish()
    await visitor.shows("", "completed rescued second 2")
    assert await visitor.summary() == {
        "rescued": 1, "model_calls": 1, "tokens": 10, "stuck": 0, "review": 0, "dead": 0,
    }  # fmt: skip
    assert "unknown spent unknown saved by replay" in await visitor.text()
    (lost, lost_text), (rescuing, rescuing_text) = await visitor.lanes(task)
    assert {"run", "claim", "recorded", "kill", "gap", "review"} <= {*lost}
    assert "first" in lost_text
    assert "replayed" in rescuing
    assert "2 calls replayed completed" in rescuing_text
    assert "verified The hash chain holds" in await visitor.text(f"/tasks/{task[:8]}")
    evidence = json.loads(await visitor.markup(f"/tasks/{task}/evidence.json"))
    assert evidence == json.loads(await command(stage, "evidence", task))
    listed = await visitor.text("/hosts")
    assert " ready " in listed
    assert " dead " in listed or " lease expired " in listed

    others = [stage.send(standby, text, contextId="batch") for text in ("one", "two")]
    for each in others:
        await each.reaches(WORKING)
    batch = {each.task_id for each in others}
    for query, expected in [
        (f" {task[:6].upper()}\n", {task}), (f"c{task}", {task}), ('m "1" ü', {task}),
        ("THE  <b>Bill", {task}), ("said", {task}), ("role", set()), ("tw", {others[1].task_id}),
        ("%", set()), ("\0'", set()),
    ]:  # fmt: skip
        assert {*await visitor.rows(q=query)} == expected, query
    assert {*await visitor.rows(attempts=2)} == {*await visitor.rows(show="errors")} == {task}
    assert not await visitor.rows(show="stuck", quiet=3600)
    assert {*await visitor.rows(show="stuck", quiet=0)} == {*await visitor.rows(state="Running")} == batch
    # ``dhp-sidecar console`` sends orders about clients' tasks to a sidecar.
    config = load({"control_port": standby.control.rpartition(":")[2]}, {})
    with pytest.raises(OrderRefused, match="has already ended"):
        await asyncio.to_thread(forward, config, TaskOrder("cancel", task, "ada"))
    failed = await asyncio.to_thread(forward, config, TaskOrder("fail", batch.pop(), "ada", "withdrawn"))
    assert "withdrawn" in (await visitor.rows(state="failed"))[failed["task"]]

    with worker.Store(stage.store_url) as store:
        work = task_of_work(worker.dispatch(store, "count"))
    preview = await visitor.text("/confirm", action="cancel")
    assert "Cancel 2 tasks?" in preview
    assert task not in preview
    results = words((await visitor.submit("/confirm", query={"action": "cancel"})).text)
    assert all(f"{each} done it is canceled" in results for each in (*batch, work))

    async with visitor.stream("GET", "/console", headers={"accept": "text/event-stream"}) as stream:
        lines = stream.aiter_lines()
        while not (await anext(lines)).startswith("data:"):
            pass
        standby.signal(signal.SIGTERM)
        async for _ in lines:  # a stream that is cut instead of ended raises
            pass
    await standby.exited()
    assert not [line for line in standby.lines() if "Traceback" in line]


def test_a_sidecar_starts_without_importing_the_console_or_the_cluster():
    is_unwanted = "'jinja' in m or '.ops.web.' in m or '.cluster.rpc' in m"
    code = f"import sys, sidecar.main; print([m for m in sys.modules if {is_unwanted}])"
    imported = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert imported == "['sidecar.ops.web.deps', 'sidecar.ops.web.mount']\n"
