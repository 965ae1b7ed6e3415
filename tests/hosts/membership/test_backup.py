"""A cluster is restored by the steps of docs/reference/backup.md, with nothing acknowledged lost."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from bridge.journal import Kind
from tests.hosts.support.cluster import cluster, completed, journal, lose_disk, pair, verify
from tests.integration.support.commands import Done, follow, steps
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import whole

BACKUP, RESTORE = steps("reference/backup.md", "Restore a cluster")


def store_of(stage: Stage, host: SidecarProcess) -> Path:
    return stage.directory / f"{host.name}.db"


async def on(stage: Stage, host: SidecarProcess, line: str) -> Done:
    (home := stage.directory / f"home-{host.name}").mkdir(exist_ok=True)
    return await follow([line], home, DHP_SIDECAR_STORE=f"sqlite:///{store_of(stage, host)}")


async def finish(stage: Stage, host: SidecarProcess) -> str:
    """Runs a task. A cluster that has just started may ask for a retry."""
    params = message("steps=2 pace=0")

    async def accepted() -> str | None:
        return (await stage.rpc(host, "SendMessage", params)).get("task", {}).get("id")

    return await wait_for(accepted)


async def all_have(stage: Stage, hosts: Sequence[SidecarProcess], *tasks: str) -> None:
    for host in hosts:
        for task in tasks:
            await wait_for(partial(completed, stage, host, task))


def lose(stage: Stage, *hosts: SidecarProcess) -> None:
    for host in hosts:
        host.kill()
    for host in hosts:
        lose_disk(stage, host)


@pytest.mark.matrix
async def test_backups_of_different_moments_continue_from_the_newest_copies(stage: Stage) -> None:
    agent = stage.agent("steady")
    hosts = a, b, c = cluster(stage, [agent, None, None])
    await stage.ready()
    early = await finish(stage, a)
    running = stage.send(a, "steps=8 pace=0 hold=5")
    await wait_for(lambda: running.text == whole(4))
    canceled = stage.send(a, "steps=8 pace=0 hold=5")
    await wait_for(lambda: canceled.text == whole(4))
    await asyncio.gather(on(stage, a, BACKUP), on(stage, b, BACKUP))
    await stage.rpc(a, "CancelTask", {"id": canceled.task_id})
    late = await finish(stage, a)

    async def stored_at_c() -> bool:
        return Kind.COMPLETED in [entry.kind for entry in await journal(stage, c, late)]

    await wait_for(stored_at_c)
    await on(stage, c, BACKUP)  # only this one has the cancel and the last task
    lose(stage, *hosts)
    agent.kill()

    await asyncio.gather(*(on(stage, host, RESTORE) for host in hosts))
    stage.go()
    for process in (agent, a, b):
        process.start()

    async def waits_for_c() -> bool:
        return any("was restored" in each and "waiting for" in each for each in await stage.reasons(a))

    await wait_for(waits_for_c)  # a majority of the old copies must not go on alone
    c.start()
    await stage.ready()
    await all_have(stage, hosts, early, late, running.task_id, await finish(stage, a))
    (artifact,) = (await stage.task(b, running.task_id))["artifacts"]
    assert "".join(part["text"] for part in artifact["parts"]) == whole(8)
    assert (await stage.task(a, canceled.task_id))["status"]["state"] == "TASK_STATE_CANCELED"
    assert (await journal(stage, a, running.task_id))[-1].fence.n > 10**12
    assert (await stage.rpc(b, "ListTasks", {}))["totalSize"] == 5

    # One host loses its disk again, and has only another host's old backup.
    own = await on(stage, c, "dhp-sidecar restore --check host.backup")
    lose(stage, c)
    missed = await finish(stage, a)
    voter = re.search(r"of voter (\w+)", own.out)[1]
    await on(
        stage, c, f"{RESTORE.partition('#')[0].replace('host.backup', '../home-a/host.backup')} --voter {voter}"
    )
    await stage.restart(c)
    b.kill()
    await all_have(stage, [c], missed, running.task_id, await finish(stage, a))
    await verify(stage, hosts)


async def test_a_pair_is_restored_from_both_backups(stage: Stage) -> None:
    agent = stage.agent("steady")
    hosts = a, _ = pair(stage, [agent, None])
    await stage.ready()
    running = stage.send(a, "steps=8 pace=0 hold=5")
    await wait_for(lambda: running.text == whole(4))
    await asyncio.gather(*(on(stage, host, BACKUP) for host in hosts))
    lose(stage, *hosts)
    agent.kill()
    await asyncio.gather(*(on(stage, host, RESTORE) for host in hosts))
    stage.go()
    for process in (agent, *hosts):
        process.start()
    await stage.ready()
    await all_have(stage, hosts, running.task_id)
    await verify(stage, hosts)
