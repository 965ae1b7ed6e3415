"""The steps of docs/reference/upgrades.md, from each release to this checkout, while clients keep working.

``DHP_UPGRADE_CLIENTS=40`` raises the load, and adds a cluster with gateways.
"""

import asyncio
import itertools
import os
import signal
from collections import Counter

import pytest
from a2a.client import ClientConfig, create_client
from a2a.types import SendMessageRequest
from google.protobuf.json_format import MessageToDict, ParseDict

from sidecar import __version__
from sidecar.testing.processes import free_port
from tests.hosts.support.cluster import cluster, verify
from tests.hosts.support.release import run_from
from tests.integration.support.scripted import COMPLETED, SUBMITTED, WORKING
from tests.integration.support.stage import Recording, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.matrix import matrix

CLIENTS = int(os.environ.get("DHP_UPGRADE_CLIENTS", "6"))
LEASE = {"lease__ttl_ms": 10_000}  # a handover does not wait for it, and a busy machine must not lose it
WORK = "steps=6 pace=0.05"


class Load:
    """Clients that never retry, behind a load balancer that takes turns among its sidecars."""

    def __init__(self, stage, sidecars):
        self.stage, self.pool = stage, [*sidecars]
        self.finished, self.stopping = [], False
        self._sent, self._turns = Counter(), itertools.count()

    def choose(self):
        sidecar = self.pool[next(self._turns) % len(self.pool)]
        self._sent[sidecar] += 1
        return sidecar

    async def withdraw(self, sidecar):
        """Sends a sidecar no further request, and waits until the earlier ones have arrived."""
        self.pool.remove(sidecar)
        sent = self._sent.pop(sidecar, 0)

        async def arrived():
            return await self.stage.metric(sidecar, "front_requests") >= sent

        await wait_for(arrived)

    async def progress(self):
        """Waits until as many further tasks have finished as there are clients."""
        goal = len(self.finished) + CLIENTS
        await wait_for(lambda: len(self.finished) >= goal)

    async def client(self, number):
        while not self.stopping:
            task_id = await (self._stream() if number % 2 else self._block())
            assert text_of(await self.result(task_id)) == whole(6)
            self.finished.append(task_id)

    async def result(self, task_id):
        """Polls a task until it is no longer at work. Other hosts learn of its end a moment after its owner."""

        async def ended():
            task = await self.stage.task(self.choose(), task_id)
            return task.get("status", {}).get("state") not in (SUBMITTED, WORKING) and task

        async with asyncio.timeout(60):  # not wait_for, which would retry after a failed connection
            while not (task := await ended()):
                await asyncio.sleep(0.05)
        return task

    async def _stream(self):
        async def events():  # on the stage's connections: a new HTTP client costs more CPU than the task
            client = await create_client(self.choose().url, ClientConfig(httpx_client=self.stage.web))
            async for event in client.send_message(ParseDict(message(WORK), SendMessageRequest())):
                yield None, MessageToDict(event)

        seen = Recording(events())
        await seen.ended()
        as_if_nothing_had_happened(seen, steps(6), whole(6))
        return seen.task_id

    async def _block(self):
        answer = await self.stage.rpc(self.choose(), "SendMessage", message(WORK))
        assert text_of(answer.get("task", answer)) == whole(6)
        return answer["task"]["id"]


def text_of(task):
    assert task.get("status", {}).get("state") == COMPLETED, task
    return "".join(part["text"] for part in task["artifacts"][0]["parts"])


def one_store_with_gateways(stage):
    gateways = [stage.gateway(name, **LEASE) for name in "gh"]
    return gateways, [stage.sidecar(stage.agent("long"), name, **LEASE) for name in "ab"]


def three_hosts(stage):
    return [], cluster(stage, [stage.agent("long") for _ in range(3)], **LEASE)


def three_hosts_with_gateways(stage):
    _, hosts = three_hosts(stage)
    joined = {"join": hosts[0]._env["DHP_SIDECAR_PEERS"], **LEASE}
    stores = {name: f"sqlite:///{stage.directory / name}.db" for name in "gh"}
    return [stage.gateway(name, store=url, peer_port=free_port(), **joined) for name, url in stores.items()], hosts


ON_DEMAND = [three_hosts_with_gateways] if "DHP_UPGRADE_CLIENTS" in os.environ else []


@pytest.mark.parametrize(
    "deployment", matrix([one_store_with_gateways, three_hosts, *ON_DEMAND], ci=[one_store_with_gateways])
)
async def test_sidecars_are_replaced_one_by_one_without_a_client_error(
    stage, release_0_6, monkeypatch, deployment
):
    await replace_one_by_one(stage, monkeypatch, deployment, release_0_6)


@pytest.mark.matrix
async def test_sidecars_are_replaced_on_postgres(stage, release_0_6, monkeypatch, postgres_url):
    stage.store_url = postgres_url
    await replace_one_by_one(stage, monkeypatch, one_store_with_gateways, release_0_6)


async def replace_one_by_one(stage, monkeypatch, deployment, release):
    stage.web.timeout, stage.ready_s = 30, 60
    old = set("abcgh")
    run_from(release, old, monkeypatch)
    gateways, owners = deployment(stage)
    await stage.ready()
    load = Load(stage, gateways or owners)
    outlasting = message("steps=6 pace=0.01 hold=3") | {"configuration": {"returnImmediately": True}}
    long_task = (await stage.rpc(load.choose(), "SendMessage", outlasting))["task"]["id"]

    async with asyncio.TaskGroup() as clients:
        for number in range(CLIENTS):
            clients.create_task(load.client(number))
        for sidecar in (*gateways, *owners):
            await load.progress()
            assert not await is_new(stage, sidecar)
            if balanced := sidecar in load.pool:
                await load.withdraw(sidecar)
            sidecar.signal(signal.SIGTERM)
            assert await sidecar.exited() == 0
            old.remove(sidecar.name)
            await stage.restart(sidecar)
            await stage.ready()
            assert await is_new(stage, sidecar)
            if balanced:
                load.pool.append(sidecar)
        await load.progress()
        load.stopping = True

    stage.go()
    assert text_of(await load.result(long_task)) == whole(6)
    await (stage.verify() if deployment is one_store_with_gateways else verify(stage, owners))


async def is_new(stage, sidecar):
    return (await stage.web.get(f"{sidecar.control}/healthz")).json()["version"] == __version__
