"""A store that fills its disk keeps serving reads, can still delete, and recovers without help."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from bridge.journal import Fence
from sidecar.base.errors import StoreFull
from sidecar.worker import Store
from tests.contract.support.journals import beginning
from tests.integration.support.broken_disk import MIB, FullDisk, full_disk
from tests.integration.support.commands import command
from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING, Play, chunk, status, stream, task
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for


@pytest.fixture
def disk(stage: Stage, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[FullDisk]:
    with full_disk(tmp_path / "disk", getattr(request, "param", 24) * MIB) as disk:
        stage.store = disk.store
        yield disk


async def repeat(exchange: Exchange) -> None:
    """Answers "WORD COUNT" with so many chunks of 40 kB, which consist of the word."""
    word, count = exchange.rpc["params"]["message"]["parts"][0]["text"].split()
    own, text = str(uuid4()), word * (40_000 // len(word))
    chunks = [chunk(text, append=number > 0, taskId=own) for number in range(int(count))]
    await stream(task(WORKING, id=own), *chunks, status(COMPLETED, taskId=own))(exchange)


async def fill(stage: Stage, sidecar: SidecarProcess) -> tuple[list[Json], str]:
    """Sends tasks until one is refused. Returns the acknowledged ones, and the refusal."""
    tasks: list[Json] = []
    while "error" not in (answer := await stage.rpc(sidecar, "SendMessage", message("filling 8"))):
        tasks.append(answer["task"])
    assert answer["error"]["data"][0]["metadata"]["retryable"] == "true"
    return tasks, answer["error"]["message"]


async def gauge(stage: Stage, sidecar: SidecarProcess, name: str) -> float:
    lines = (await stage.web.get(f"{sidecar.control}/metrics")).text.splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"dhp_sidecar_store_{name} "))


def reaches(stage: Stage, sidecar: SidecarProcess, name: str, low: float, high: float):
    async def within() -> bool:
        return low <= await gauge(stage, sidecar, name) <= high

    return wait_for(within, what=f"store_{name} is between {low} and {high}")


def files_hold(store: Path, word: str) -> bool:
    return any(word.encode() * 2 in file.read_bytes() for file in (store, Path(f"{store}-wal")))


async def test_a_full_disk_loses_nothing_and_still_reads_erases_and_purges(stage: Stage, disk: FullDisk) -> None:
    async with RawAgent(Play(SendStreamingMessage=repeat)) as agent:
        first = stage.sidecar(agent.url, "a")
        await stage.ready()
        secret = (await stage.rpc(first, "SendMessage", message("classified 60")))["task"]  # above the reserve
        tasks, refusal = await fill(stage, first)
        assert "disk is full" in refusal
        assert len(tasks) > 15
        first.kill()
        disk.take_the_rest()

        assert (await command("verify", "--store", stage.store_url)).status == 0
        disk.take_the_rest()
        first.start()
        await wait_for(lambda: stage.reasons(first))
        await reaches(stage, first, "full", 1, 1)
        assert [await stage.task(first, each["id"]) for each in tasks] == tasks
        assert "error" in await stage.rpc(first, "SendMessage", message("more 1"))
        assert any("WARN" in line.upper() and "disk is full" in line for line in first.lines())

        disk.take_the_rest()
        assert files_hold(disk.store, "classified")
        port = first.control.rpartition(":")[2]
        erased = await command("erase", secret["id"], "--yes", "--store", stage.store_url, "--control-port", port)
        assert erased.status == 0, erased
        assert not files_hold(disk.store, "classified")
        await stage.ready(first)
        await stage.verify()
        first.kill()

        disk.take_the_rest()
        second = stage.sidecar(agent.url, "b", journal__retention_days=1e-7)
        await stage.ready(second)
        await reaches(stage, second, "bytes", 1, MIB)
        assert "task" in await stage.rpc(second, "SendMessage", message("more 1"))
    await stage.verify()


@pytest.mark.matrix
@pytest.mark.parametrize("disk", [64], indirect=True)
async def test_the_limit_refuses_new_work_only_and_the_wal_shrinks_after_a_long_read(
    stage: Stage, disk: FullDisk
) -> None:
    async with RawAgent(Play(SendStreamingMessage=repeat)) as agent:
        sidecar = stage.sidecar(agent.url, store__bytes_max=4 * MIB)
        await stage.ready()
        with closing(sqlite3.connect(stage.store, isolation_level=None)) as reader:
            reader.executescript("BEGIN; SELECT count(*) FROM entries")
            large = await stage.rpc(sidecar, "SendMessage", message("beyond 450"), 120)  # it began below the limit
            assert large["task"]["status"]["state"] == COMPLETED
            await reaches(stage, sidecar, "wal_bytes", 16 * MIB, 64 * MIB)
            assert any("WARN" in line.upper() and "write-ahead log" in line for line in sidecar.lines())
        await reaches(stage, sidecar, "wal_bytes", 0, MIB)
        await wait_for(lambda: Path(f"{stage.store}-reserve").stat().st_size <= 2 * MIB)

        _, refusal = await fill(stage, sidecar)
        assert "store.bytes_max" in refusal
        with Store(stage.store_url) as store, pytest.raises(StoreFull):
            await asyncio.to_thread(store.voter.dispatch, beginning("work", Fence(1, "aa")))
        assert not await stage.reasons(sidecar)

        port = sidecar.control.rpartition(":")[2]
        await command("erase", large["task"]["id"], "--yes", "--store", stage.store_url, "--control-port", port)
        await reaches(stage, sidecar, "bytes", 1, MIB)
        assert "task" in await stage.rpc(sidecar, "SendMessage", message("more 1"))
    await stage.verify()
