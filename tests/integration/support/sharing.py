"""Lets the tests of a module that break nothing use the same agent and sidecar.

Example::

    @shares_processes
    async def test_…(shared: Shared) -> None:
        stage, agent, sidecar = await shared.sdk_agent("long")     # or: await shared.scripted(play)
        seen = stage.send(sidecar, "steps=3")

Tests share a deployment if they ask for it with the same arguments. Each sees only its own part of
``stage.task_ids()``, ``stage.metric()``, ``agent.journal()`` and ``agent.requests``.

A test needs the ``stage`` fixture instead if it signals a process, lists tasks, leaves one running, or shows the
sidecar a trait of a scripted agent that it remembers, such as broken streaming or whether GetTask works.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.support.raw_agent import RawAgent, Script
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage

shares_processes = pytest.mark.asyncio(loop_scope="module")
KEEP = pytest.StashKey[bool]()


class SharedStage(Stage):
    """A stage that hides the tasks and counts of earlier tests."""

    async def begin_test(self) -> None:
        (self.directory / "go").unlink(missing_ok=True)
        self.web.cookies.clear()
        await self.ready()
        self._earlier_tasks = set(await super().task_ids())
        self._earlier_metrics = {
            each: (await self.web.get(f"{each.control}/metrics")).text
            for each in self.processes
            if isinstance(each, SidecarProcess)
        }
        for each in self.processes:
            if isinstance(each, AgentProcess):
                each.skip_journal()

    async def end_test(self) -> None:
        """Disconnects the test's clients."""
        while self._recordings:
            await self._recordings.pop().close()

    async def task_ids(self) -> list[str]:
        return [each for each in await super().task_ids() if each not in self._earlier_tasks]

    async def metric(self, sidecar: SidecarProcess, name: str) -> float:
        lines = self._earlier_metrics[sidecar].splitlines()
        earlier = (line.split()[-1] for line in lines if line.startswith(f"dhp_sidecar_{name}_total"))
        return await super().metric(sidecar, name) - sum(map(float, earlier))


class Shared:
    """The deployments of one module. Each has its own store, and starts when a test first asks for it."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._deployments: dict[str, tuple[SharedStage, Any, SidecarProcess]] = {}
        self._stack = AsyncExitStack()
        self.store_url = ""

    async def sdk_agent(self, *arguments: str, **options: object) -> tuple[Stage, AgentProcess, SidecarProcess]:
        """Returns an agent of ``Stage.agent`` behind a sidecar with these options."""
        if (key := repr((arguments, options))) not in self._deployments:
            stage = await self._new_stage()
            agent = stage.agent(*arguments)
            self._deployments[key] = stage, agent, stage.sidecar(agent, **options)
        await self._deployments[key][0].begin_test()
        return self._deployments[key]

    async def scripted(self, script: Script) -> tuple[Stage, RawAgent, SidecarProcess]:
        """Returns a ``RawAgent`` that now runs this script, behind a sidecar with the default options."""
        if (key := "scripted") not in self._deployments:
            agent = await self._stack.enter_async_context(RawAgent(script))
            stage = await self._new_stage()
            self._deployments[key] = stage, agent, stage.sidecar(agent.url)
        stage, agent, sidecar = self._deployments[key]
        agent.script = script
        agent.requests.clear()
        await stage.begin_test()
        return stage, agent, sidecar

    async def end_test(self) -> None:
        for stage, _, _ in self._deployments.values():
            await stage.end_test()

    async def close(self) -> None:
        """Ends all deployments, which prints their logs."""
        self._deployments.clear()
        await self._stack.aclose()

    async def _new_stage(self) -> SharedStage:
        stage = SharedStage(self._directories.mktemp("shared"), self.store_url)
        return await self._stack.enter_async_context(stage)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def deployments(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Shared]:
    yield (deployments := Shared(tmp_path_factory))
    await deployments.close()


@pytest_asyncio.fixture(loop_scope="module")
async def shared(deployments: Shared, request: pytest.FixtureRequest) -> AsyncIterator[Shared]:
    """Processes that outlive the test if it passes and the next test shares them.

    A failure therefore shows their logs and affects no other test. And no scripted agent stands still, as it would
    while a test runs in another event loop.
    """
    failed = request.session.testsfailed
    if os.environ.get("DHP_TEST_STORE") == "postgres":  # the database ends with the test
        deployments.store_url = request.getfixturevalue("postgres_url")
    yield deployments
    if request.node.stash.get(KEEP, False) and request.session.testsfailed == failed and not deployments.store_url:
        await deployments.end_test()
    else:
        await deployments.close()


def is_sharing(item: pytest.Item | None) -> bool:
    return "deployments" in getattr(item, "fixturenames", ())


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Moves the tests that share processes to the start of their module, so that they follow each other."""
    modules = {path: place for place, path in enumerate(dict.fromkeys(item.path for item in items))}
    if any(map(is_sharing, items)):
        items.sort(key=lambda item: (modules[item.path], not is_sharing(item)))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    item.stash[KEEP] = is_sharing(nextitem)
