"""Fixtures that run each worker test on a third-party store, SQLite (or DHP_TEST_STORE) and a remote store."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from sidecar.base.config.paths import WORKER_FILE
from sidecar.worker import Store, TaskContext, Voter, claim, dispatch
from tests.contract.worker.support.memory import MemoryVoter, SharedState
from tests.contract.worker.support.remote import served, sidecars

OpenStore = Callable[[], Store]

DIRECT = ["memory", os.environ.get("DHP_TEST_STORE", "sqlite")]
not_remote = pytest.mark.parametrize("opened", DIRECT, indirect=True)
"""For a test that reaches into the store's or the context's insides."""


@pytest.fixture(scope="session")
def migrated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty store: copied, it need not be migrated again and again."""
    where = tmp_path_factory.mktemp("migrated")
    Store(where).close()
    return where / WORKER_FILE


@pytest.fixture
def where(tmp_path: Path, migrated: Path) -> Path:
    """A directory with an empty store."""
    (tmp_path / "handoffs").mkdir()
    shutil.copy(migrated, tmp_path / "handoffs")
    return tmp_path / "handoffs"


@pytest.fixture
def api_url(request: pytest.FixtureRequest, tmp_path: Path, migrated: Path) -> Iterator[str]:
    """The URL of a worker API with an empty store; with DHP_TEST_REMOTE, at real sidecars of that kind."""
    if kind := os.environ.get("DHP_TEST_REMOTE"):
        database = request.getfixturevalue("postgres_url") if kind == "postgres" else ""
        with sidecars(kind, tmp_path / "sidecars", database) as hosts:
            yield hosts[0].control
    else:
        with served(str(shutil.copy(migrated, tmp_path / "served.db"))) as url:
            yield url


@pytest.fixture(params=[*DIRECT, "remote"])
def opened(request: pytest.FixtureRequest) -> Iterator[OpenStore]:
    """Opens one shared store again and again, each time as another process would."""
    shelf, stores = SharedState(), list[Store]()
    fixture = {"sqlite": "where", "postgres": "postgres_url", "remote": "api_url"}.get(request.param)
    where = fixture and request.getfixturevalue(fixture)

    def another() -> Store:
        voter: Voter = MemoryVoter(shelf)
        stores.append(Store(voter if where is None else where))
        return stores[-1]

    yield another
    for store in stores:
        store.close()


@pytest.fixture
def store(opened: OpenStore) -> Store:
    return opened()


@pytest.fixture
def work(store: Store) -> Iterator[TaskContext]:
    with claim(store, dispatch(store, "do"), "w") as work:
        yield work


@pytest.fixture
def shelf() -> SharedState:
    return SharedState()


@pytest.fixture
def memory(shelf: SharedState) -> Iterator[tuple[Store, MemoryVoter]]:
    """A store whose disk can be made to fail."""
    voter = MemoryVoter(shelf)
    store = Store(voter)
    yield store, voter
    store.close()
