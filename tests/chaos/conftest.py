"""Fixtures of the tests that kill."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.integration.conftest import sidecars_load_one_public_ca
from tests.integration.support.stage import Stage, staged

__all__ = ["sidecars_load_one_public_ca"]


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[Stage]:
    """As in ``tests/integration``, but always on SQLite: these tests read and write the store's file."""
    async with staged(tmp_path) as stage:
        yield stage
