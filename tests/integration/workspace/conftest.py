"""A file server, and the steps with which tests act out an agent that has a workspace."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from bridge.journal import Kind
from tests.integration.support.puppet import Upstream, command, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import wait_for


class FileServer(Upstream):
    """Also a tool that appends to the file that a request names."""

    directory: Path

    async def __call__(self, exchange) -> None:
        if exchange.body and (name := exchange.rpc.get("append")):
            append(self.directory / name, "tool")
        await super().__call__(exchange)


@pytest.fixture
async def upstream():
    async with RawAgent(script := FileServer()) as server:
        script.url = server.url
        yield script


@asynccontextmanager
async def host(stage, upstream, name="a", path="files", **options):
    """Yields a puppet, its sidecar and its directory."""
    home, stage.ready_s = stage.directory / name, 90  # a process with failpoints starts cold
    directory = upstream.directory = home / "files"
    directory.mkdir(parents=True)
    given = {"workspace": home / path, "workspace__state_directory": home / "state", **options}
    async with puppet_behind_sidecar(stage, upstream.url, **given) as (puppet, sidecar):
        await stage.ready(sidecar)
        yield puppet, sidecar, directory


def append(path: Path, line: str) -> None:
    with path.open("a") as file:
        file.write(f"{line}\n")


def lines(directory: Path) -> dict[str, list[str]]:
    files = (each for each in directory.rglob("*") if each.is_file())
    return {str(each.relative_to(directory)): each.read_text().split() for each in files}


async def begin(stage, puppet, sidecar, text="work", **fields):
    seen = stage.send(sidecar, text, **fields)
    run = await puppet.next_run()
    await wait_for(lambda: seen.task_id)
    return seen, run


async def rerun(puppet, run):
    run.crash()
    return await puppet.next_run()


async def review_of(stage, task: str, count=1) -> str:
    """Waits for a task's review, and returns its reason for doubting the files."""

    async def reviews():
        found = [json.loads(each.body) for each in await stage.journal(task) if each.kind is Kind.REVIEW]
        return found[count - 1 :]

    [review] = await wait_for(reviews)
    assert review["reason"] == "workspace"
    return review["effects"][0]["call"]


async def resolve(stage, sidecar, task: str, decision: str) -> None:
    port = sidecar.control.rpartition(":")[2]
    number = str(sum(entry.kind is Kind.REVIEW for entry in await stage.journal(task)))
    await command(
        stage, "review", "resolve", task, "--review", number, decision, "workspace", "--control-port", port
    )


async def finish(seen, run, *state) -> None:
    await run.finish(*state)
    await seen.ended()
