"""Snapshots in a store: their size, and retention, ``erase``, ``backup``, ``verify`` and the budgets."""

from __future__ import annotations

import subprocess
from pathlib import Path
from random import Random

import pytest

from sidecar.testing.postgres import find_binaries, query
from tests.contract.store.test_shared_bodies import sql
from tests.integration.support import commands
from tests.integration.support.puppet import command
from tests.integration.workspace.conftest import begin, finish, host


@pytest.fixture(params=["sqlite", "postgres"])
def stage(stage, request):
    if request.param == "postgres":
        stage.store_url = request.getfixturevalue("postgres_url")
    return stage


def fill(directory: Path, count: int, size: int) -> dict[str, bytes]:
    for number in range(count):
        (directory / f"file{number:04}").write_bytes(Random(number).randbytes(size))
    return contents(directory)


def contents(directory: Path) -> dict[str, bytes]:
    return {each.name: each.read_bytes() for each in directory.iterdir()}


def shared_bytes(stage) -> int:
    return sql(stage.store_url, "SELECT coalesce(sum(length(body)), 0) FROM shared_bodies")[0][0]


async def files_of(stage, task: str, name: str) -> dict[str, bytes]:
    await command(stage, "files", task, str(stage.directory / name))
    return contents(stage.directory / name)


@pytest.mark.sampled
async def test_tasks_share_their_files_until_the_last_is_erased_and_verify_reads_them(stage, upstream):
    async def erase(task: str) -> None:
        await command(stage, "erase", task, "--yes", "--control-port", sidecar.control.rpartition(":")[2])

    async with host(stage, upstream) as (puppet, sidecar, files):
        fill(files, 1000, 4000)
        first, run = await begin(stage, puppet, sidecar)
        await finish(first, run)
        size = shared_bytes(stage)
        (files / "file0500").write_text("edited")
        second, run = await begin(stage, puppet, sidecar)
        await finish(second, run)
        assert 4_000_000 < size < shared_bytes(stage) < 1.1 * size

        await erase(first.task_id)
        assert await files_of(stage, second.task_id, "copy") == contents(files)
        await stage.verify()
        sql(stage.store_url, "UPDATE shared_bodies SET body = substr(body, 2)")
        done = await commands.command("verify", "--store", stage.store_url)
        assert (done.status, second.task_id[:8] in done.out) == (1, True)


@pytest.mark.sampled
async def test_a_running_task_gets_its_files_from_a_backup(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        saved, backup = fill(files, 20, 100_000), str(stage.directory / "backup")
        seen, run = await begin(stage, puppet, sidecar)
        await run.ask("one")
        if stage.store_url.startswith("sqlite"):
            await command(stage, "backup", backup)
            sidecar.kill()
            await command(stage, "restore", "--force", backup)
        else:
            tools = find_binaries()
            subprocess.run([tools / "pg_dump", "--schema=dhp", "-Fc", "-f", backup, stage.store_url], check=True)
            sidecar.kill()
            query(stage.store_url, "DROP SCHEMA dhp CASCADE")
            subprocess.run([tools / "pg_restore", "-d", stage.store_url, backup], check=True)
        await seen.close()
        for each in files.iterdir():
            each.unlink()
        puppet.runs.clear()
        await stage.restart(sidecar)
        await (await puppet.next_run()).ask("one")
        assert (contents(files), len(upstream.calls)) == (saved, 1)
        await stage.verify()
