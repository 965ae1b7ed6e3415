"""A store of each backend."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from sidecar.base.ports import Store
from sidecar.store.backends import backend_for

Opener = Callable[..., Awaitable[Store]]


@pytest.fixture(
    params=[
        "sqlite",
        "postgres",
        *(pytest.param(f"{each} encrypted", marks=pytest.mark.matrix) for each in ("sqlite", "postgres")),
    ]
)
def store_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The URL of a store without tasks, for each backend."""
    is_postgres = request.param.startswith("postgres")
    url = request.getfixturevalue("postgres_url") if is_postgres else f"sqlite:///{tmp_path / 'journal.db'}"
    if request.param.endswith("encrypted"):
        request.getfixturevalue("key_file")
        backend_for(url).encrypt(url)
    return url


@pytest.fixture
async def open_store(store_url: str) -> AsyncIterator[Opener]:
    """Opens the same store again and again, each time as another sidecar would."""
    stores: list[Store] = []

    async def another(**lease: int) -> Store:
        stores.append(await backend_for(store_url).open(store_url, **lease))
        return stores[-1]

    yield another
    for store in stores:
        await store.close()
