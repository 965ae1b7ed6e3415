"""Fixtures of the tests that kill."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from sidecar.testing.nursery import ForkServer
from tests.integration.support.processes import ROOT, Process
from tests.integration.support.stage import Stage, staged

IMPORTED = (
    "sidecar.main",
    "tests.integration.support.agents",
    "uvicorn",
    "starlette.applications",
    "uvicorn.lifespan.on",
)


@pytest.fixture(scope="session")
def nursery() -> Iterator[ForkServer]:
    nursery = ForkServer(IMPORTED, cwd=ROOT)
    yield nursery
    nursery.close()


@pytest.fixture
def quick(nursery: ForkServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Processes of a stage start within a tenth of a second."""
    monkeypatch.setattr(Process, "popen", staticmethod(nursery.popen))


@pytest.fixture
async def stage(quick: None, tmp_path: Path) -> AsyncIterator[Stage]:
    """As in ``tests/integration``, with quick processes."""
    async with staged(tmp_path) as stage:
        yield stage
