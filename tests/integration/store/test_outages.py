"""During a store outage clients get errors, and afterwards nothing is missing."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.integration.support.broken_disk import DISKS, Disk
from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    WORKING,
    Play,
    chunk,
    status,
    task,
)
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.matrix import matrix


@pytest.fixture(params=matrix(DISKS))
def disk(request: pytest.FixtureRequest, stage: Stage, tmp_path: Path) -> Iterator[Disk]:
    """Where the stage's store is."""
    with DISKS[request.param](tmp_path / "disk") as disk:
        stage.store = disk.store
        yield disk


class Counting:
    """An agent that counts until it is told to end.

    Attributes:
        counted: numbers sent in each run, by the message's text.
    """

    def __init__(self) -> None:
        self.counted: dict[str, int] = {}
        self.end = asyncio.Event()
        self.play = Play(SendStreamingMessage=self.run)

    async def run(self, exchange: Exchange) -> None:
        name = exchange.rpc["params"]["message"]["parts"][0]["text"]
        await exchange.head()
        await exchange.event(task(WORKING))
        self.counted[name] = 0
        while not self.end.is_set():
            await exchange.event(chunk(f"{self.counted[name]} ", append=self.counted[name] > 0))
            self.counted[name] += 1
            await asyncio.sleep(0.02)
        await exchange.event(status(COMPLETED))
        await exchange.end()

    def text(self, name: str) -> str:
        return "".join(f"{number} " for number in range(self.counted[name]))


def complaint(error: object) -> str:
    """The text of a JSON-RPC error that says that the journal cannot be written."""
    assert isinstance(error, dict), error
    assert error["code"] == -32603
    text: str = error["message"]
    assert "writ" in text, text  # writing to FILE: …; cannot be written: …
    return text


async def test_clients_get_errors_during_an_outage_and_no_events_are_lost(stage: Stage, disk: Disk) -> None:
    agent_side = Counting()
    async with RawAgent(agent_side.play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        streamed = stage.stream(sidecar, "SendStreamingMessage", message("streamed"))
        other = stage.stream(sidecar, "SendStreamingMessage", message("other"))
        await wait_for(lambda: streamed.text.count(" ") > 5 and other.text.count(" ") > 5)
        running = await stage.task_ids()
        disk.fail()
        again = message("while the disk fails")
        refused = await stage.rpc(sidecar, "SendMessage", again)
        complaint(refused["error"])
        reads = await asyncio.gather(stage.task(sidecar, streamed.task_id), stage.rpc(sidecar, "ListTasks", {}))
        await wait_for(lambda: streamed.done and other.done)
        complaint(other.rpc_error)
        complaint(streamed.rpc_error)
        assert reads[0]["status"]["state"] == WORKING
        assert sorted(task["id"] for task in reads[1]["tasks"]) == sorted(running)
        read = "".join(part["text"] for part in reads[0]["artifacts"][0]["parts"])
        assert read == streamed.text  # neither less than was shown nor anything that is not durable
        reasons = await wait_for(lambda: stage.reasons(sidecar))
        assert "cannot be" in "; ".join(reasons)
        shown = streamed.text
        assert await stage.task_ids() == running
        await stage.verify()

        disk.mend()
        await stage.ready(sidecar)
        caught_up = stage.stream(sidecar, "SubscribeToTask", {"id": streamed.task_id})
        await wait_for(lambda: caught_up.text.count(" ") > shown.count(" "))
        agent_side.end.set()
        await caught_up.ended()
        assert caught_up.text == agent_side.text("streamed")
        texts = []
        for task_id in running:
            done = await wait_for(partial(finished, stage, sidecar, task_id))
            texts.append("".join(part["text"] for part in done["artifacts"][0]["parts"]))
        assert sorted(texts) == sorted([agent_side.text("streamed"), agent_side.text("other")])
        sent = await stage.outcome(sidecar, again)
        assert sent["status"]["state"] == COMPLETED
        assert len(agent_side.play.sent) == 3
    await stage.verify()


async def finished(stage: Stage, sidecar: SidecarProcess, task_id: str) -> Json | None:
    found = await stage.task(sidecar, task_id)
    return found if found["status"]["state"] == COMPLETED else None


@pytest.mark.matrix
async def test_an_outage_longer_than_a_lease_moves_no_run(stage: Stage, disk: Disk) -> None:
    """Leases of 1 s (the product's 3 s, divided by 3). Nobody could renew, so nobody's silence proves anything."""
    agent_side = Counting()
    async with RawAgent(agent_side.play) as agent:
        owner, standby = (stage.sidecar(agent.url, group="g", lease__ttl_ms=1000) for _ in range(2))
        await stage.ready()
        seen = stage.stream(owner, "SendStreamingMessage", message("streamed"))
        await wait_for(lambda: seen.text.count(" ") > 5)
        disk.fail()
        await asyncio.sleep(2)
        shown = seen.text
        disk.mend()
        await stage.ready(owner, standby)
        await wait_for(lambda: len(seen.text) > len(shown))
        agent_side.end.set()
        await seen.ended()
        assert seen.text == agent_side.text("streamed")
        assert seen.replaced == 0
        assert {entry.fence.n for entry in await stage.journal(seen.task_id)} == {1}
        assert agent_side.play.commands == ["SendStreamingMessage"]
    await stage.verify()
