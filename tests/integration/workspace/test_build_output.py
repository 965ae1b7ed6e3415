"""A task stays protected when git-ignored files take its workspace above the size limit."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from bridge.a2a.protocol.extension import DISPLACED_FILES, IGNORED_FILES, UNSAVED_FILES
from tests.integration.support.puppet import command
from tests.integration.support.stage import wait_for
from tests.integration.workspace.conftest import append, begin, finish, host, rerun, review_of

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="needs git")

LIMIT = 1 << 20
SMALL = {"workspace__bytes_max": LIMIT}


def repository(files: Path) -> None:
    subprocess.run(["git", "init", "-q", "--template="], cwd=files, check=True)
    (files / ".gitignore").write_text("out/\nlocal.json\n")
    append(files / "local.json", "first")


def build(path: Path, size: int = 2 * LIMIT) -> int:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(os.urandom(size))
    return path.stat().st_ino


async def left_out(stage, sidecar, seen) -> list[str]:
    metadata = (await stage.task(sidecar, seen.task_id))["metadata"]
    assert not metadata.keys() & {UNSAVED_FILES, DISPLACED_FILES}
    return metadata[IGNORED_FILES]["paths"]


async def test_a_restore_leaves_the_output_in_place_and_undoes_everything_else(stage, upstream):
    async with host(stage, upstream, **SMALL) as (puppet, sidecar, files):
        repository(files)
        build(files / "out/old", 10)
        seen, run = await begin(stage, puppet, sidecar)
        (files / "out/old").unlink()
        inodes = {path: build(files / path) for path in ("out/big", "new/out/big")}
        append(files / "new/main", "agent")
        append(files / "local.json", "agent")
        await run.ask("one")

        run = await rerun(puppet, run)
        assert {str(each.relative_to(files)): each.stat().st_ino for each in files.glob("**/out/*")} == inodes
        assert (files / "local.json").read_text() == "first\n"
        assert not (files / "new/main").exists()
        append(files / "new/main", "agent")
        append(files / "local.json", "agent")
        await run.ask("one")
        await run.ask("two")
        await finish(seen, run)
        assert (seen.completed, len(upstream.calls)) == (True, 2)
        assert await left_out(stage, sidecar, seen) == ["new/out", "out"]
        assert "too large to save: new/out, out" in await command(stage, "show", seen.task_id)
        assert sum("workspace.bytes_max: new/out, out" in each for each in sidecar.lines()) == 1
        await stage.verify()


@pytest.mark.matrix
async def test_a_replayed_tool_whose_output_is_missing_causes_a_review(stage, upstream):
    async with host(stage, upstream, **SMALL) as (puppet, sidecar, files):
        repository(files)
        seen, run = await begin(stage, puppet, sidecar)
        slow = asyncio.ensure_future(run.call("/shop/build", body := {"do": ["hang"]}))
        await wait_for(lambda: upstream.calls)
        build(files / "out/big")
        upstream.go.set()
        await slow
        run = await rerun(puppet, run)
        assert (await run.call("/shop/build", body)).is_success
        run = await rerun(puppet, run)
        shutil.rmtree(files / "out")
        await run.call("/shop/build", body)
        assert (await review_of(stage, seen.task_id)).endswith("not saved: out, out/big")
