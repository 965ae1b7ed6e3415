"""The WAL is preallocated, bounded in size and intact after a crash."""

from __future__ import annotations

import resource
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from bridge.consensus.quorum import Append, Appended
from bridge.journal import Fence
from sidecar.base.util import host
from sidecar.base.util.host import stat_file
from sidecar.store.backends import backend_for
from sidecar.store.sqlite.connection import LOG_BYTES, PART_BYTES, file_identity
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, bodies, events, following

A = Fence(1, "aa")


def log_of(store: SqliteStore) -> Path:
    return store.path.with_name(f"{store.path.name}-wal")


async def written(store: SqliteStore, last: Append, count: int, body: bytes = b'{"n":1}') -> Append:
    """So many commits, one entry each."""
    for _ in range(count):
        last = following(last, A, events(1, body=body))
        assert isinstance(await store.voter.append_soon(last), Appended)
    return last


async def first_append(store: SqliteStore) -> Append:
    first = beginning("t", A)
    assert isinstance(await store.voter.append_soon(first), Appended)
    return first


async def test_the_log_does_not_grow_with_each_commit(store: SqliteStore) -> None:
    last, sizes = await written(store, await first_append(store), 2), []
    for _ in range(100):
        last = await written(store, last, 1)
        sizes.append(log_of(store).stat().st_size)
    grown = [size for size in sizes if size % PART_BYTES]
    assert len(grown) <= 4  # one goes beyond a part, and the next one writes the part after it
    assert len(set(sizes)) <= 8


async def test_it_grows_no_further_than_it_would_without(store: SqliteStore) -> None:
    body = b'{"text":"' + b"x" * 400_000 + b'"}'
    last, longest = await first_append(store), 0
    for _ in range(60):
        last = await written(store, last, 1, body)
        longest = max(longest, log_of(store).stat().st_size)
    # It is copied into the database by the commit that makes it full.
    assert longest < LOG_BYTES + len(body) + 2 * PART_BYTES


async def test_every_commit_survives_a_crash(store: SqliteStore, tmp_path: Path) -> None:
    last = await written(store, await first_append(store), 40)
    assert log_of(store).read_bytes().endswith(bytes(4096))  # there is something ahead
    left = tmp_path / "left"
    left.mkdir()
    for file in (store.path, log_of(store)):
        shutil.copy(file, left)
    found = await SqliteStore.open(f"sqlite:///{left / store.path.name}")
    try:
        entries = await found.voter.read("t")
        assert (len(entries), entries[-1].hash) == (42, last.entries[-1].hash)
        again = following(last, A, events(1, body=b'{"n":2}'))
        assert isinstance(await found.voter.append_soon(again), Appended)
        assert bodies(await found.voter.read("t", 42)) == [b'{"n":2}']
    finally:
        await found.close()


@contextmanager
def no_file_beyond(size: int) -> Iterator[None]:
    """No file can be made longer than this."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


async def test_commits_continue_when_there_is_only_just_room_for_them(store: SqliteStore) -> None:
    last = await first_append(store)
    full = log_of(store).stat().st_size + 40_000
    with no_file_beyond(full):
        last = await written(store, last, 4)
        assert log_of(store).stat().st_size == full
    assert len(await store.voter.read("t")) == 6
    await written(store, last, 1)
    assert log_of(store).stat().st_size % PART_BYTES == 0


def test_file_status_matches_the_systems(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "ä file"
    file.write_bytes(b"12345")
    link = tmp_path / "link"
    link.symlink_to(file)
    told = file.stat()
    for call in (host._statx, None, lambda *_: -1):  # another C library has none, an old sandbox refuses it
        monkeypatch.setattr(host, "_statx", call)
        assert stat_file(file) == stat_file(link) == (told.st_dev, told.st_ino, 5)
        assert file_identity(file) == (told.st_dev, told.st_ino)
        with pytest.raises(FileNotFoundError, match="nobody"):
            stat_file(tmp_path / "nobody")


async def test_sqlite_syncs_each_commit_before_it_is_acknowledged(tmp_path, monkeypatch) -> None:
    """A kill cannot show a missing sync, since the page cache outlives the process."""
    levels, connect = [], sqlite3.connect

    class Observed(sqlite3.Connection):
        def execute(self, statement, *parameters):
            if statement.startswith("BEGIN IMMEDIATE") and self.is_journal():
                levels.append(super().execute("PRAGMA synchronous").fetchone()[0])
            return super().execute(statement, *parameters)

        def is_journal(self):
            return super().execute("PRAGMA database_list").fetchone()[2].endswith("/journal.db")

    monkeypatch.setattr(sqlite3, "connect", partial(connect, factory=Observed))
    url, full = f"sqlite:///{tmp_path / 'journal.db'}", 2
    store = await backend_for(url).open(url)
    try:
        levels.clear()
        await written(store, await first_append(store), 3)
    finally:
        await store.close()
    assert {*levels} == {full}
