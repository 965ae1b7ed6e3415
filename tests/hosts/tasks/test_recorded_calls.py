"""Recordings are replicated with their task's journal."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from contextlib import closing

import pytest

from sidecar.cluster.replication.progress import FENCED_MS
from sidecar.testing.processes import wait_for
from tests.hosts.support.cluster import BRIEF, journal, lose_disk
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import Stage, free_port


def three_hosts(stage):
    ports = {name: free_port() for name in "abc"}
    peers = ",".join(f"http://127.0.0.1:{port}" for port in ports.values())
    return [
        {
            **BRIEF,
            "name": name,
            "peers": peers,
            "peer_port": port,
            "store": f"sqlite:///{stage.directory / name}.db",
        }
        for name, port in ports.items()
    ]


async def test_another_host_replays_the_calls_of_one_that_lost_its_disk(stage: Stage) -> None:
    a, b, c = three_hosts(stage)

    async def calls(run):
        answers = [await run.ask("plan", stream=True, headers={}), await run.call("/shop/pay", {}, headers={})]
        return [each.content for each in answers]

    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, **a) as (first, owner),
        puppet_behind_sidecar(stage, server.url, **b) as (second, _),
    ):
        stage.gateway(**c)
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await first.next_run()
        await seen.reaches(WORKING)
        recorded = await calls(run)
        owner.kill()
        lose_disk(stage, owner)
        assert await calls(await second.next_run()) == recorded
        assert len(upstream.calls) == 2


@pytest.mark.parametrize("path", ["/llm/chat/completions", "/shop/pay"])
async def test_a_voters_promise_to_a_rival_costs_no_open_call(stage: Stage, path) -> None:
    a, b, c = three_hosts(stage)

    async def calls(run):
        bodies = [{"model": "m", "do": ["hang"]}, *({"model": "m", "n": n} for n in range(5))]
        return [(await run.call(path, each)).raise_for_status().content for each in bodies]

    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, **a) as (puppet, owner),
    ):
        _, voter = stage.gateway(**b), stage.gateway(**c)
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await puppet.next_run()
        await seen.reaches(WORKING)
        first_entry, *_ = await wait_for(lambda: journal(stage, voter, seen.task_id))
        task = json.loads(first_entry.body)["task"]
        voter.kill()
        with closing(sqlite3.connect(stage.directory / "c.db")) as store, store:
            store.execute("UPDATE handoffs SET promised_n = 1, promised_session = 'ff' WHERE task = ?", [task])
        first = asyncio.create_task(calls(run))
        await wait_for(lambda: upstream.calls)
        await stage.restart(voter)

        await asyncio.sleep(4 * FENCED_MS / 1000)  # the time in which an idle owner would claim again
        assert await stage.metric(owner, "claimed_anew") == 0
        upstream.go.set()
        answers = await first
        assert await stage.metric(owner, "claimed_anew") == 1
        assert [*puppet.runs] == [run.id]

        run.crash()
        assert await calls(await puppet.next_run()) == answers
        assert len(upstream.calls) == len(answers)
