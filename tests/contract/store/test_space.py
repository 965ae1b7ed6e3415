"""Removal in pieces, shrinking, and checkpoints that exclude writers."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from sidecar import worker as dhp
from sidecar.store.sqlite import retention, wal
from sidecar.store.sqlite.connection import connect
from sidecar.store.sqlite.space import MIB
from sidecar.store.sqlite.store import SqliteStore


@pytest.mark.parametrize(
    ("version", "affected"),
    [
        ((3, 40, 1), True), ((3, 44, 5), True), ((3, 44, 6), False), ((3, 45, 0), True), ((3, 50, 6), True),
        ((3, 50, 7), False), ((3, 51, 2), True), ((3, 51, 3), False), ((3, 53, 0), False),
    ],
)  # fmt: skip
def test_the_releases_with_the_wal_reset_bug(version: tuple[int, int, int], affected: bool) -> None:
    assert wal.has_reset_bug(version) is affected


async def test_no_connection_writes_during_a_checkpoint(store: SqliteStore) -> None:
    await store.put_value("a", "b")
    refused = []

    def write_meanwhile(statement: str) -> None:
        try:
            other.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError:
            refused.append(statement)

    with closing(connect(store.path)) as own, closing(sqlite3.connect(store.path, timeout=0)) as other:
        assert own.execute("PRAGMA wal_autocheckpoint").fetchone() == (0,)
        own.set_trace_callback(write_meanwhile)
        assert wal.checkpoint(own, store.path)
        assert refused == ["PRAGMA wal_checkpoint(PASSIVE)"]
        other.execute("BEGIN IMMEDIATE")
        assert not wal.checkpoint(own, store.path)
        assert len(refused) == 1


def finished_work(where: Path) -> Path:
    """Returns a store with one finished handoff of 6 MB."""
    with dhp.Store(where) as store:
        handoff = dhp.dispatch(store, task_kind="large", inputs={}, output_schema={})
        with dhp.claim(store, handoff, worker_id="w") as work:
            for step in range(30):
                work.checkpoint({"step": step, "text": "x" * 200_000})
            work.complete({})
    assert (where / "handoffs.db").stat().st_size > 5 * MIB
    return where / "handoffs.db"


@pytest.mark.parametrize("auto_vacuum", ["INCREMENTAL", "NONE"])  # release 0.1 made stores without it
def test_the_file_shrinks_when_its_content_goes(tmp_path: Path, auto_vacuum: str) -> None:
    path = finished_work(tmp_path)
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"PRAGMA auto_vacuum={auto_vacuum}; VACUUM")
    with dhp.Store(path) as store:
        assert store.voter.purge(1 << 60) == (1, 0)
        assert path.stat().st_size + Path(f"{path}-wal").stat().st_size < MIB // 4


async def test_an_interrupted_deletion_is_finished_later(tmp_path: Path) -> None:
    path = finished_work(tmp_path)
    store = await SqliteStore.open(path)
    (task,) = await store.task_ids()

    def interrupted() -> retention.Steps:
        yield next(retention.purge_op(task))
        return True

    await retention.carry_out(store.writer, interrupted())
    assert path.stat().st_size > 5 * MIB
    assert await store.task_ids() == []
    await retention.carry_out(store.writer, retention.tidy_op())
    assert path.stat().st_size < MIB // 4
    await store.close()
