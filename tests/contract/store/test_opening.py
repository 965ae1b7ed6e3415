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

from sidecar.config import persistent_name
from sidecar.errors import (
    ConfigError,
    NetworkFilesystem,
    SchemaNewer,
    StoreCorrupt,
    StoreReadOnly,
    StoreUnavailable,
)
from sidecar.store.sqlite.backend import SqliteBackend
from sidecar.store.sqlite.connection import BUSY_TIMEOUT_MS, path_of, writing_engine
from sidecar.store.sqlite.database import check_filesystem, prepare
from sidecar.store.sqlite.schema import metadata
from sidecar.store.sqlite.store import SqliteStore
from sidecar.util.host import parse_mountinfo
from sidecar.worker import Store as Worker
from sidecar.worker import dispatch, status
from tests.contract.support.journals import beginning, fence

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


async def test_a_stores_contents_survive_a_reopen(url: str) -> None:
    store = await SqliteStore.open(url)
    await store.voter.append_soon(beginning("t", fence(1, "aa")))
    await store.close()
    store = await SqliteStore.open(url)
    assert len(await store.entries("t")) == 2
    await store.close()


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


async def test_auxiliary_files_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    path = tmp_path / "journal.db"
    persistent_name(path, 8470)
    store = await SqliteStore.open(path)
    session = await store.sessions.register("a")
    await store.voter.append_soon(beginning("t", fence(1, "aa")))
    modes = {each.name: oct(each.stat().st_mode & 0o077) for each in path.parent.rglob("*") if each.is_file()}
    await store.sessions.release(session)
    await store.close()
    assert {"journal.db", "journal.db-sessions", "journal.db-sessions-wal", "journal.db-8470.name"} <= set(modes)
    assert set(modes.values()) == {"0o0"}, modes


def test_an_unreadable_store_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def forbidden(self: Path) -> bool:
        raise PermissionError(13, "Permission denied", str(self))

    monkeypatch.setattr(Path, "exists", forbidden)
    with pytest.raises(StoreReadOnly) as found:
        SqliteBackend().open_inspector(tmp_path / "journal.db")
    assert "permission to read" in found.value.hint
    assert "by itself" not in found.value.hint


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


async def test_a_newer_schema_is_refused(url: str) -> None:
    await (await SqliteStore.open(url)).close()
    with sqlite3.connect(path_of(url)) as connection:
        connection.execute("UPDATE alembic_version SET version_num = 'from_the_future'")
    connection.close()
    with pytest.raises(SchemaNewer):
        await SqliteStore.open(url)
    with pytest.raises(SchemaNewer):
        SqliteBackend().open_inspector(url)


async def test_a_file_that_is_no_database_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "notes.txt"
    path.write_text("dear diary")
    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(path)
    assert path.read_text() == "dear diary"
    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(tmp_path)


async def test_another_programs_database_is_refused_and_left_as_it_is(tmp_path: Path) -> None:
    path = tmp_path / "other.db"
    with sqlite3.connect(path) as connection:
        connection.execute("CREATE TABLE recipes (name TEXT)")
    connection.close()
    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(path)
    with sqlite3.connect(path) as connection:
        assert connection.execute("SELECT name FROM sqlite_master").fetchall() == [("recipes",)]
    connection.close()


async def test_a_damaged_database_is_refused(url: str) -> None:
    await (await SqliteStore.open(url)).close()
    path = path_of(url)
    data = path.read_bytes()
    path.write_bytes(data[:100] + b"\xff" * (len(data) - 100))
    with pytest.raises(StoreCorrupt):
        await SqliteStore.open(url)


@pytest.mark.parametrize("kind", ["nfs4", "cifs", "9p", "fuse.sshfs"])
def test_a_network_file_system_is_refused(tmp_path: Path, kind: str) -> None:
    mounts = parse_mountinfo(
        "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n"
        f"40 22 0:50 / {tmp_path.resolve()} rw,relatime shared:2 - {kind} server:/export rw\n"
    )
    with pytest.raises(NetworkFilesystem):
        check_filesystem(tmp_path / "journal.db", mounts)
    check_filesystem(Path("/var/journal.db"), mounts)


@pytest.mark.parametrize("url", ["mysql://db/x", "sqlite:///", ":memory:"])
def test_only_a_file_is_a_store(url: str) -> None:
    with pytest.raises(ConfigError):
        path_of(url)


async def test_a_read_only_view_creates_nothing_and_reads_everything(url: str, tmp_path: Path) -> None:
    with pytest.raises(StoreUnavailable):
        SqliteBackend().open_inspector(url)
    assert list(tmp_path.iterdir()) == []
    store = await SqliteStore.open(url)
    first = beginning("t", fence(1, "aa"))
    await store.voter.append_soon(first)
    await store.close()
    reads = SqliteBackend().open_inspector(url)
    assert await reads.task_ids() == ["t"]
    assert await reads.entries("t") == first.entries
    await reads.close()
