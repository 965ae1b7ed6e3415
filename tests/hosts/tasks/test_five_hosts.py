"""Five members and three voters per task: client requests at a host that is not one of the task's voters.

All tests share one cluster: two hosts whose agents write, one whose agent asks for input, and two gateways.
"""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from bridge.consensus.placement import choose_voters
from bridge.jsontext import write
from bridge.lifecycle.envelope import MessageKey, task_id
from sidecar.cluster.transport.channel import Identity
from sidecar.cluster.transport.handshake import HandshakeConfig
from tests.hosts.support.cluster import BRIEF, completed, verify
from tests.hosts.support.rpc_endpoint import link
from tests.integration.support.agents import free_port
from tests.integration.support.stage import V1, AgentProcess, SidecarProcess, Stage, staged, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.integration.tasks.test_followups import assert_question

pytestmark = pytest.mark.asyncio(loop_scope="module")
UNKNOWN = "00000000-0000-8000-8000-"
NOT_FOUND = -32001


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


async def test_requests_at_a_host_without_a_copy_reach_the_owner(five: Five) -> None:
    """The agent is at host c, which keeps none of these tasks; what follows comes to the other that does not."""
    stage = five.stage
    first = stage.send(five.c, "questions=2", messageId=five.kept_by("abd", "abe", "ade", "bde"))
    await assert_question(first, 1, 2)
    (other,) = [host for host in five.strangers(first.task_id) if host is not five.c]
    beside = stage.subscribe(other, first.task_id)
    second = stage.send(other, "one", taskId=first.task_id)
    await assert_question(second, 2, 2)
    third = stage.send(other, "two", taskId=first.task_id)
    await asyncio.gather(third.ended(), beside.ended())
    assert (third.text, beside.text) == ("2 answers, the last was two",) * 2
    last = stage.send(five.c, "questions=1", messageId=five.kept_by("abd", "abe", "ade", "bde"))
    await assert_question(last, 1, 1)
    (other,) = [host for host in five.strangers(last.task_id) if host is not five.c]
    canceled = await stage.rpc(other, "CancelTask", {"id": last.task_id})
    assert canceled.get("status", {}).get("state") == "TASK_STATE_CANCELED", canceled


async def test_a_repeated_message_finds_its_task_at_any_host(five: Five) -> None:
    """The first was answered: what is sent again under its id is another task, and the third time a third one."""
    stage, seen = five.stage, []
    same = five.kept_by("abc")
    for host in (five.a, five.d, five.e, five.b):
        seen.append(stage.send(host, "steps=1 pace=0", messageId=same))
        await seen[-1].ended()
        assert seen[-1].completed
        await asyncio.sleep(0.1)  # that it was answered is written down a moment later
    assert len({each.task_id for each in seen}) == 4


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


async def gossip(five: Five, host: SidecarProcess) -> dict[str, Any]:
    """What a host has heard of each, by name."""
    report = (await five.stage.web.get(f"{host.control}/cluster")).json()
    return {each["name"]: each for each in report["gossip"]["members"]}


async def has_gossip_state(five: Five, host: SidecarProcess, name: str, *states: str) -> bool:
    return (await gossip(five, host)).get(name, {}).get("state") in states


async def has_agents(five: Five, host: SidecarProcess, *names: str) -> bool:
    heard = await gossip(five, host)
    return {name for name, each in heard.items() if each["ready"] and each["capacity"]} == {*names}


async def test_gossip_reaches_every_host(five: Five) -> None:
    for host in five.hosts:
        for name in "abcde":
            await wait_for(
                partial(has_gossip_state, five, host, name, "alive"), what=f"{host.name} has heard of {name}"
            )
        await wait_for(partial(has_agents, five, host, *"abc"), what=f"{host.name} has heard who has an agent")
        heard = await gossip(five, host)
        assert {name: each["role"] for name, each in heard.items()} == dict.fromkeys("abcde", "voter")
        assert {each["group"] for each in heard.values()} == {"writers", "askers"}
        page = (await five.stage.web.get(f"{host.control}/metrics")).text
        assert "dhp_sidecar_gossip_alive 5.0" in page
        assert "dhp_sidecar_gossip_suspect 0.0" in page


@pytest.mark.matrix
async def test_false_gossip_costs_only_time(five: Five) -> None:
    """A member with the secret gossips false deaths and false owners to all the others."""
    stage = five.stage
    report = (await stage.web.get(f"{five.a.control}/cluster")).json()
    liar = HandshakeConfig(Identity("liar", "f" * 32, 1, "gateway", "", report["cluster"]), b"")
    first = stage.send(five.c, "questions=2", messageId=five.kept_by("abd", "abe", "ade", "bde"))
    await assert_question(first, 1, 2)
    running = stage.send(five.d, "steps=20 pace=0.1")
    await running.at_least(3)
    async with AsyncExitStack() as open_links:
        to = {}
        for host in five.hosts:
            peer_port = host._env["DHP_SIDECAR_PEER_PORT"]
            to[host.name] = await open_links.enter_async_context(link(f"http://127.0.0.1:{peer_port}", liar))
            lies = _lies(await gossip(five, host), host.name, [first.task_id, running.task_id])
            await to[host.name].gossip(write(lies))
        assert "liar" in await gossip(five, five.d), "what it says was taken in"
        (other,) = [host for host in five.strangers(first.task_id) if host is not five.c]
        second = stage.send(other, "one", taskId=first.task_id)
        await assert_question(second, 2, 2)
        third = stage.send(other, "two", taskId=first.task_id)
        await asyncio.gather(third.ended(), running.ended())
        for name, peer in to.items():
            await peer.gossip(write({**_FROM_LIAR, "to": name, "told": [_liar(word=1, left=True)]}))
    assert third.text == "2 answers, the last was two"
    as_if_nothing_had_happened(running, steps(20), whole(20))
    for host in five.hosts:
        for name in "abcde":  # a suspected host refutes the suspicion
            await wait_for(
                partial(has_gossip_state, five, host, name, "alive"), what=f"{host.name} takes {name} for living"
            )


_FROM_LIAR = {"v": 1, "cluster": "", "kind": "tell", "from": "liar"}


def _liar(*, word: int, left: bool) -> list[Any]:
    return ["liar", 1, word, "f" * 32, "gateway", "", "", "", False, False, 0, left]


def _lies(heard: dict[str, Any], to: str, tasks: list[str]) -> dict[str, Any]:
    heard = {name: each for name, each in heard.items() if name != "liar"}  # others have told of it already
    gone = [
        [name, each["life"], each["word"] + 7, each["session"], "voter", "", "", "", False, False, 0, True]
        for name, each in heard.items()
        if name != to
    ]
    accused = [[name, each["life"], each["word"] + 9, "a", "b", "e"] for name, each in heard.items()]
    owned = [[task, 1_000_000, "f" * 32, "e", 9**9, 1, "owns"] for task in tasks]
    told = [_liar(word=0, left=False), *gone]
    return {**_FROM_LIAR, "to": to, "told": told, "accused": accused, "owned": owned}


@pytest.mark.matrix
async def test_an_unreachable_task_is_not_reported_as_missing(five: Five) -> None:
    """Last: two hosts are lost. What one of the others may not have heard of is asked for again later."""
    stage = five.stage
    of_both = (f"{UNKNOWN}{number:012}" for number in count())
    unknown = [
        next(task for task in of_both if ("de" in five.keepers(task)) is lost) for lost in (True, False) * 3
    ]
    for host in five.hosts:
        assert (await stage.task(host, unknown[0]))["error"]["code"] == NOT_FOUND
    await verify(stage, five.hosts)
    for host in (five.d, five.e):
        host.kill()
    for name in "de":
        await wait_for(partial(has_gossip_state, five, five.a, name, "suspect", "dead"), what=f"{name} is missed")
    told = {each: (await stage.task(five.a, each))["error"]["code"] == NOT_FOUND for each in unknown}
    assert told == {each: "de" not in five.keepers(each) for each in unknown}
    lost = next(each for each, missing in told.items() if not missing)
    answer = await stage.web.get(f"{five.a.url}/a2a/rest/tasks/{lost}", headers=V1)
    assert (answer.status_code, "retry-after" in answer.headers) == (503, True)
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "ListTasks", "params": {}})
    listed = await stage.web.post(five.a.url + five.a.rpc_path, content=body, headers=V1)
    assert "2 of 5 members" in json.dumps(listed.json()["error"])
    whole_again = stage.send(five.a, "steps=1 pace=0", messageId=five.kept_by("abc"))
    await whole_again.ended()
    assert whole_again.completed
