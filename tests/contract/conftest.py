"""One store per test, and every implementation of a voter."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from sidecar.base.ports import Voter
from sidecar.store.backends import backend_for
from sidecar.store.sqlite.store import SqliteStore
from sidecar.store.sqlite.voter import LocalVoter
from tests.contract.support.cluster import Cluster
from tests.contract.support.memory_voter import MemoryVoter
from tests.contract.support.peering import FakeLeases


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path / 'journal.db'}"


@pytest.fixture
async def store(url: str) -> AsyncIterator[SqliteStore]:
    store = await SqliteStore.open(url)
    yield store
    await store.close()


@pytest.fixture
def alive() -> set[str]:
    """Sessions that stand in a claim's way."""
    return set()


@pytest.fixture(params=["memory", "sqlite", "postgres"])
async def voter(request: pytest.FixtureRequest, url: str, alive: set[str]) -> AsyncIterator[Voter]:
    def blocks(holder: str, _: str) -> bool:
        return holder in alive

    if request.param == "memory":
        yield MemoryVoter(blocks)
        return
    if request.param == "postgres":
        url = request.getfixturevalue("postgres_url")
        store = await backend_for(url).open(url)
        store.voter._blocks = alive.__contains__
    else:
        store = await SqliteStore.open(url, holder_blocks=blocks)
    yield store.voter
    await store.close()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    """Three hosts with a voter each."""
    cluster = await Cluster.open(tmp_path)
    yield cluster
    await cluster.close()


@pytest.fixture
def said() -> FakeLeases:
    """What a host among several has heard of sessions."""
    return FakeLeases()


@pytest.fixture
async def peer_store(url: str) -> AsyncIterator[SqliteStore]:
    """The store of a host among several."""
    store = await SqliteStore.open(url, alone=False)
    yield store
    await store.close()


@pytest.fixture
def local_voter(peer_store: SqliteStore, said: FakeLeases) -> LocalVoter:
    """Its voter, where nothing is placed by a list."""
    return peer_store.local_voter(said, listed=False)


@pytest.fixture(autouse=True)
def default_log_level():
    """Undoes the silencing by a ``dhp-conform`` run that an earlier test made in this process."""
    logging.getLogger("sidecar").setLevel(logging.NOTSET)
