"""An idle task is stored on several hosts and reported by only one."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.hosts.support.cluster import cluster, pair, verify
from tests.integration.ops.test_idle_tasks import LIMIT_S, idle_tasks_logged, shows
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.matrix import matrix


@pytest.mark.parametrize(
    ("hosts_of", "count", "keep"), matrix([(cluster, 3, 3), (pair, 2, 1)]), ids=["three", "two"]
)
async def test_one_host_reports_a_task_that_its_client_abandoned(
    stage: Stage, hosts_of: Callable[..., list[SidecarProcess]], count: int, keep: int
) -> None:
    hosts = hosts_of(stage, [stage.agent("input") for _ in range(count)], front__idle_limit_s=LIMIT_S)
    await stage.ready()
    forgotten = [(await stage.rpc(host, "SendMessage", message("questions=1")))["task"]["id"] for host in hosts]

    async def counted() -> bool:
        kept = [[await shows(stage, host, n) for n in range(count + 1)].index(True) for host in hosts]
        return sum(kept) == keep * count

    await wait_for(counted, 15, "every host that keeps one has found it")
    await wait_for(lambda: sorted(task for host in hosts for task in idle_tasks_logged(host)) == sorted(forgotten))
    await verify(stage, hosts)
