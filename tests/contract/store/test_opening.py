"""Which files a store opens or refuses, and concurrent creation by several processes."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from sidecar.base.errors import (
    StoreCorrupt,
)
from sidecar.store.sqlite.backend import SqliteBackend
from sidecar.store.sqlite.connection import BUSY_TIMEOUT_MS, path_of, writing_engine
from sidecar.store.sqlite.database import prepare
from sidecar.store.sqlite.schema import metadata
from sidecar.store.sqlite.store import SqliteStore
from sidecar.worker import Store as Worker
from sidecar.worker import dispatch, status

OPENER = """
import sys
from sidecar.worker import Store, claim, dispatch
with Store(sys.argv[1]) as store, claim(store, dispatch(store, "open", key=sys.argv[2]), "w") as work:
    work.complete(None)
"""


def test_twelve_workers_open_a_fresh_store_at_once_and_use_it(tmp_path: Path) -> None:
    """Kind 24 of the predecessor's faults. None of them has anything to say about it either."""
    command = [sys.executable, "-c", OPENER, str(tmp_path / "fresh")]
    openers = [subprocess.Popen([*command, str(number)], stderr=subprocess.PIPE) for number in range(12)]
    failures = [stderr.decode() for opener in openers if (stderr := opener.communicate(timeout=60)[1])]
    assert failures == []
    assert [opener.returncode for opener in openers] == [0] * 12


def test_one_process_opens_several_fresh_stores_at_once(tmp_path: Path) -> None:
    with ThreadPoolExecutor(6) as pool:
        assert len([*pool.map(prepare, (tmp_path / f"{number}.db" for number in range(6)))]) == 6


def test_a_new_store_has_every_table_and_index(tmp_path: Path) -> None:
    path = tmp_path / "journal.db"
    prepare(path)
    engine = writing_engine(path)
    with engine.connect() as connection:
        assert (
            compare_metadata(MigrationContext.configure(connection, opts={"version_table": "none"}), metadata)
            == []
        )
    engine.dispose()


def test_opening_waits_for_a_stopped_process_that_holds_the_store(tmp_path: Path) -> None:
    """Longer than SQLite waits by itself: a sidecar that is started again is not to end over it."""
    prepare(path := tmp_path / "journal.db")
    holder = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    holder.execute("BEGIN IMMEDIATE")
    lets_go = threading.Timer(BUSY_TIMEOUT_MS / 1000 + 0.3, holder.execute, ["ROLLBACK"])
    lets_go.start()
    prepare(path)
    lets_go.join()
    holder.close()


@pytest.mark.parametrize(
    "again", [prepare, SqliteBackend().open_inspector, lambda path: Worker(path.parent).close()]
)
def test_a_process_may_open_a_store_again_and_others_leave_it_its_log(
    tmp_path: Path, again: Callable[[Path], object]
) -> None:
    """POSIX locks are gone as soon as their process closes any descriptor of the file."""
    with Worker(tmp_path) as store:
        dispatch(store, "open", key="first")
        again(tmp_path / "handoffs.db")
        subprocess.run([sys.executable, "-c", OPENER, str(tmp_path), "other"], check=True, timeout=60)
        assert status(store, dispatch(store, "open", key="other"))["status"] == "completed"


async def test_a_damaged_database_is_refused(url: str) -> None:
    await (await SqliteStore.open(url)).close()
    path = path_of(url)
    data = path.read_bytes()
    path.write_bytes(data[:100] + b"\xff" * (len(data) - 100))
    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(url)
