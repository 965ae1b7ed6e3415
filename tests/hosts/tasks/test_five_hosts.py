"""Five members and three voters per task: client requests at a host that is not one of the task's voters.

All tests share one cluster: two hosts whose agents write, one whose agent asks for input, and two gateways.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from bridge.consensus.placement import choose_voters
from bridge.lifecycle.envelope import MessageKey, task_id
from tests.hosts.support.cluster import BRIEF, completed
from tests.integration.support.agents import free_port
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, staged, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

pytestmark = pytest.mark.asyncio(loop_scope="module")


class Five:
    """The cluster: hosts a to e, and whose voter is which."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.writers, self.asker = [stage.agent("long") for _ in range(2)], stage.agent("input")
        ports = [free_port() for _ in range(5)]
        own: dict[str, Any] = {**BRIEF, "peers": ",".join(f"http://127.0.0.1:{port}" for port in ports)}
        self.hosts: list[SidecarProcess] = []
        agents: list[AgentProcess | str] = [*self.writers, self.asker, "", ""]
        for name, port, agent in zip("abcde", ports, agents, strict=True):
            given = {**own, "store": f"sqlite:///{stage.directory / name}.db", "peer_port": port}
            given |= {"group": "askers" if agent is self.asker else "writers", "gateway": not agent}
            self.hosts.append(stage.sidecar(agent, name, **given))
        self.a, self.b, self.c, self.d, self.e = self.hosts
        self._voters: dict[str, str] = {}

    async def begin(self) -> None:
        await self.stage.ready()
        report = (await self.stage.web.get(f"{self.a.control}/cluster")).json()
        self._voters = {each["name"]: each["voter"] for each in report["members"]}
        assert len(self._voters) == 5

    def keepers(self, task: str) -> str:
        """Names of its three voters, in order."""
        ids = choose_voters(task, [*self._voters.values()])
        return "".join(sorted(name for name, voter in self._voters.items() if voter in ids))

    def strangers(self, task: str) -> list[SidecarProcess]:
        """The two hosts that are no voters of it."""
        return [host for host in self.hosts if host.name not in self.keepers(task)]

    def kept_by(self, *names: str) -> str:
        """A messageId whose task these hosts' voters keep."""
        while True:
            found = str(uuid.uuid4())
            if self.keepers(task_id(MessageKey("", "anonymous", None, found), 0)) in names:
                return found


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def five(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Five]:
    directory: Path = tmp_path_factory.mktemp("five")
    async with staged(directory) as stage:
        cluster = Five(stage)
        await cluster.begin()
        yield cluster


async def test_a_task_is_read_and_followed_at_a_host_without_a_copy(five: Five) -> None:
    stage = five.stage
    seen = stage.send(five.a, "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    away = five.strangers(seen.task_id)
    beside = [stage.subscribe(host, seen.task_id) for host in away]
    for each in beside:
        await each.at_least(2)
    stage.go()
    await asyncio.gather(*(each.ended() for each in (seen, *beside)))
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    assert [each.completed for each in beside] == [True, True]
    for host in five.hosts:
        await wait_for(partial(completed, stage, host, seen.task_id), what=f"{host.name} shows it")
    shown = [await stage.task(host, seen.task_id) for host in five.hosts]
    assert shown == [shown[0]] * 5


async def test_the_list_is_whole_at_every_host(five: Five) -> None:
    stage = five.stage
    context = str(uuid.uuid4())
    sent = [stage.send(host, "steps=1 pace=0", contextId=context) for host in (five.a, five.b, five.d, five.e) * 2]
    await asyncio.gather(*(each.ended() for each in sent))
    ids = {each.task_id for each in sent}
    assert len({five.keepers(each) for each in ids}) > 1

    async def listed(host: SidecarProcess, **query: object) -> Any:
        return await stage.rpc(host, "ListTasks", {"contextId": context, **query})

    for host in five.hosts:
        answer = await listed(host)
        assert ({task["id"] for task in answer["tasks"]}, answer["totalSize"]) == (ids, 8), host.name
        pages: list[list[str]] = []
        token = ""
        while token or not pages:
            answer = await listed(host, pageSize=3, **({"pageToken": token} if token else {}))
            token = answer["nextPageToken"]
            pages.append([task["id"] for task in answer["tasks"]])
            assert answer["totalSize"] == 8
        assert [len(page) for page in pages] == [3, 3, 2]
        assert {each for page in pages for each in page} == ids


async def test_a_task_is_resumed_though_none_of_its_voters_has_an_agent(five: Five) -> None:
    stage = five.stage
    (stage.directory / "go").unlink(missing_ok=True)
    before = [len(agent.journal()) for agent in five.writers]
    seen = stage.send(five.d, "steps=12 pace=0.01 hold=6", messageId=five.kept_by("cde"))
    await seen.at_least(5)
    (dead,) = [agent for agent, runs in zip(five.writers, before, strict=True) if len(agent.journal()) > runs]
    dead.kill()
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    await stage.restart(dead)
