"""A fourth host joins and leaves while clients work through a gateway, as when a StatefulSet is scaled."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from functools import partial
from typing import Any

import pytest

from bridge.consensus.placement import MEMBERS, choose_voters
from tests.hosts.membership.test_join import joined_gateway
from tests.hosts.membership.test_logs import address
from tests.hosts.support.cluster import another, cluster, completed, journal, order, pair, verify, voters
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

PATIENT: dict[str, Any] = {"lease__ttl_ms": 20_000}
"""No host dies here, so no lease should expire, however busy the machine is."""

EXPIRING: dict[str, Any] = {**PATIENT, "journal__retention_days": 1 / 86_400}
DEADLINE_S = 60
QUICK, HELD = "steps=4 pace=0.01", "steps=4 pace=0.01 hold=2"


def _query(stage: Stage, host: SidecarProcess, sql: str) -> set[str]:
    with closing(sqlite3.connect(f"file:{stage.directory / host.name}.db?mode=ro", uri=True)) as store:
        return {task for (task,) in store.execute(sql)} - {MEMBERS}


def _only_dispatched(stage: Stage, host: SidecarProcess) -> set[str]:
    """Returns the tasks of which a host stores entries without knowing any to be committed."""
    return _query(stage, host, "SELECT task FROM handoffs WHERE tip_seq AND NOT committed")


async def _report(stage: Stage, host: SidecarProcess) -> Any:
    return (await stage.web.get(f"{host.control}/cluster")).json()


async def _change(stage: Stage, hosts: list[SidecarProcess], action: str, what: str) -> None:
    answer = await order(stage, hosts[0], action, what)
    assert "list" in answer, answer

    async def is_done() -> bool:
        seen = [await _report(stage, each) for each in hosts]
        return all(each["well"] and each["list"] == answer["list"] for each in seen)

    await wait_for(is_done, DEADLINE_S, f"{action} {what} is done")


async def _four(stage: Stage, **options: Any) -> tuple[list[SidecarProcess], SidecarProcess]:
    """Returns three members and a host that is yet to be added, and a gateway."""
    hosts = cluster(stage, [stage.agent("long") for _ in range(3)], **options)
    gateway = joined_gateway(stage, hosts, **options)
    await stage.ready()
    return [*hosts, another(stage, stage.agent("long"), "d", hosts, **options)], gateway


async def _add(stage: Stage, hosts: list[SidecarProcess]) -> None:
    await wait_for(partial(stage.reasons, hosts[3]), DEADLINE_S, "the new host is up")
    await _change(stage, hosts, "add", address(hosts[3]))
    await stage.ready()


@pytest.mark.matrix
async def test_scaling_up_and_down_under_load_leaves_every_task_whole_on_three_voters(stage: Stage) -> None:
    hosts, gateway = await _four(stage, **PATIENT)
    *staying, d = hosts
    sent, stop = [], asyncio.Event()

    async def client() -> None:
        while not stop.is_set():
            sent.append(seen := stage.send(gateway, "steps=4 pace=0.1"))
            await seen.ended()

    async def is_moved(task: str) -> bool:
        named = [set(await voters(stage, each, task)) for each in staying]
        return named == [members] * 3

    async def is_whole(task: str) -> bool:
        copies = [await journal(stage, each, task) for each in staying]
        return copies[0] == copies[1] == copies[2] and await completed(stage, staying[0], task)

    members = {each["voter"] for each in (await _report(stage, staying[0]))["members"] if each["member"]}
    async with asyncio.TaskGroup() as group:
        group.create_task(client())
        await _add(stage, hosts)
        # The host that will leave owns these. Three in four also have it as a voter, in the place of another host.
        held = [stage.send(d, HELD) for _ in range(10)]
        await asyncio.gather(*(each.at_least(1) for each in held))
        await _change(stage, staying, "remove", "d")
        for each in held:
            await wait_for(partial(is_moved, each.task_id), DEADLINE_S, "the running task has its new voters")
        stop.set()
    stage.go()
    for each in (*sent, *held):
        await each.ended()
        as_if_nothing_had_happened(each, steps(4), whole(4))
        await wait_for(partial(is_moved, each.task_id), DEADLINE_S, "the task has its new voters")
        await wait_for(partial(is_whole, each.task_id), DEADLINE_S, "all three voters have the task's end")
    await verify(stage, staying)


@pytest.mark.matrix
async def test_a_host_that_stores_only_a_dispatch_serves_the_task_and_does_not_claim_it(stage: Stage) -> None:
    hosts, gateway = await _four(stage, **PATIENT)
    await _add(stage, hosts)
    *old, d = hosts
    ids, left_out = {each["name"]: each["voter"] for each in (await _report(stage, d))["members"]}, []
    while not left_out:
        await (seen := stage.send(d, QUICK)).ended()
        task = seen.task_id
        left_out = [each for each in old if ids[each.name] not in choose_voters(task, [*ids.values()])]
    (host,) = left_out
    await wait_for(lambda: task in _only_dispatched(stage, host), DEADLINE_S, "the dispatch is stored")
    await wait_for(partial(completed, stage, gateway, task))
    await wait_for(partial(completed, stage, host, task))
    d.kill()
    await stage.restart(d)  # its new session ends the owner's lease
    swept = partial(_query, stage, host, "SELECT task FROM handoffs WHERE waits = 0")
    await wait_for(lambda: task not in swept(), DEADLINE_S, "sweeps skip the dispatch")
    assert [each.kind for each in await journal(stage, d, task)].count("claimed") == 1


@pytest.mark.matrix
async def test_retention_keeps_a_conversation_whose_open_task_is_on_other_hosts(stage: Stage) -> None:
    async def begin(context: str, *, ends: bool = True) -> str:
        task = (await stage.rpc(hosts[0], "SendMessage", message("go", contextId=context)))["task"]["id"]
        if ends:
            await stage.rpc(hosts[0], "SendMessage", message("yes", taskId=task))
        return task

    def copies(task: str) -> int:
        named = f"SELECT task FROM keys WHERE intent LIKE 'named % {task}'"
        stored = f"SELECT task FROM handoffs WHERE terminal_seq > 0 AND NOT purged AND task IN ({named})"
        return sum(len(_query(stage, each, stored)) for each in hosts)

    hosts = cluster(stage, [stage.agent("input")] * 4, **EXPIRING)
    await stage.ready()
    await begin("c", ends=False)
    kept, unrelated = [await begin("c") for _ in range(6)], [await begin("d") for _ in range(6)]
    await wait_for(lambda: not any(map(copies, unrelated)), DEADLINE_S, "the other conversation is gone")
    assert [copies(each) for each in kept] == [3] * 6


async def test_retention_deletes_the_dispatch_at_a_host_that_is_no_voter(stage: Stage) -> None:
    """Such a host is one of the old list after a change or, as here, the accepting host of a pair."""
    a, b = pair(stage, [stage.agent("long"), stage.agent("long")], **EXPIRING)
    await stage.ready()
    await (seen := stage.send(a, HELD)).at_least(1)
    stage.store = stage.directory / "b.db"
    assert _only_dispatched(stage, a) == {(await stage.handoff(seen.task_id)).task_id}
    stage.go()
    await seen.ended()
    stored = "SELECT task FROM handoffs WHERE id IN (SELECT position >> 32 FROM entries)"
    await wait_for(lambda: not _query(stage, a, stored) | _query(stage, b, stored), DEADLINE_S, "no entry is left")
