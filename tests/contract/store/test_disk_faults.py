"""Disk faults give clear errors, leave no partial writes and need no restart."""

from __future__ import annotations

import asyncio
import os
import sqlite3
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy.exc import SQLAlchemyError

from bridge.consensus.quorum import Append, Appended, Claim, Refused
from bridge.journal import Entry, Fence, Kind, verify
from sidecar.base.errors import (
    StoreError,
    StoreFull,
    StoreReadOnly,
    StoreUnavailable,
)
from sidecar.base.records import Caller, ListQuery
from sidecar.store import grouping
from sidecar.store.sqlite import database, writer
from sidecar.store.sqlite.connection import connect, translate
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import after, at, beginning, events, following

A = Fence(1, "aa")


def driver_error(code: int) -> sqlite3.OperationalError:
    error = sqlite3.OperationalError("disk trouble")
    error.sqlite_errorcode = code
    return error


CALLS: dict[str, Callable[[SqliteStore], Awaitable[Any]]] = {
    "claim": lambda store: store.voter.claim(Claim("t", A, "aa")),
    "append": lambda store: store.voter.append_soon(beginning("t", A)),
    "read": lambda store: store.voter.read("t"),
    "entries": lambda store: store.entries("t"),
    "view": lambda store: store.view("t"),
    "handoff_row": lambda store: store.handoff_row("t"),
    "open_handoffs": lambda store: store.open_handoffs(),
    "list_tasks": lambda store: store.list_tasks(ListQuery(), Caller()),
    "keys": lambda store: store.keys("k"),
    "inbox_put": lambda store: store.inbox_put("t", "input", b"{}"),
    "inbox_take": lambda store: store.inbox_take("t"),
    "inbox_waiting": lambda store: store.inbox_waiting(),
    "task_ids": lambda store: store.task_ids(),
    "attempt": lambda store: store.check_writable(),
    "register": lambda store: store.sessions.register("a"),
    "sessions": lambda store: store.sessions.list(),
}


@pytest.mark.parametrize("call", CALLS)
async def test_no_librarys_error_escapes(store: SqliteStore, call: str) -> None:
    for path in (store.path, store.path.with_name("journal.db-sessions")):
        connection = sqlite3.connect(path, isolation_level=None)
        tables = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        for (table,) in tables:
            if table != "sqlite_sequence":
                connection.execute(f"DROP TABLE {table}")
        connection.close()
    with pytest.raises(StoreError) as caught:
        await CALLS[call](store)
    assert isinstance(caught.value.__cause__ or caught.value, (sqlite3.Error, SQLAlchemyError, StoreError))


class FailingCommit(sqlite3.Connection):
    """A connection whose commits fail while ``failure`` is set."""

    failure: int | None = None

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        if sql == "COMMIT" and FailingCommit.failure is not None:
            raise driver_error(FailingCommit.failure)
        return super().execute(sql, parameters)


@pytest.fixture
def failing(monkeypatch: pytest.MonkeyPatch) -> type[FailingCommit]:
    def connect_failing(path: Path, **named: Any) -> sqlite3.Connection:
        with monkeypatch.context() as patch:
            plain = sqlite3.connect
            patch.setattr(sqlite3, "connect", lambda *args, **named: plain(*args, **named, factory=FailingCommit))
            return connect(path, **named)

    monkeypatch.setattr(writer, "connect", connect_failing)
    FailingCommit.failure = None
    return FailingCommit


@pytest.mark.parametrize("code", [sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_READONLY])
async def test_a_failing_commit_fails_its_batch_and_nothing_of_it_is_written(
    failing: type[FailingCommit], url: str, code: int
) -> None:
    store = await SqliteStore.open(url)
    first = beginning("t", A)
    await store.voter.append_soon(first)
    failing.failure = code
    more = following(first, A, events(2))
    answers = await asyncio.gather(
        store.voter.append_soon(more), store.voter.append_soon(beginning("u", A)), return_exceptions=True
    )
    assert [type(answer) for answer in answers] == [type(translate(driver_error(code), ""))] * 2
    assert answers[0] is not answers[1]
    assert await store.entries("t") == first.entries
    assert await store.entries("u") == []
    failing.failure = None
    assert isinstance(await store.voter.append_soon(more), Appended)
    assert verify("t", await store.entries("t")) == after(more)
    await store.close()


async def test_an_operation_that_cannot_be_stored_fails_alone(store: SqliteStore) -> None:
    bad = beginning("bad", A)
    huge = bad.entries[0]._replace(at=1 << 70)
    odd = bad.entries[0]._replace(body_hash="not hex")
    good, other = beginning("good", A), beginning("other", A)
    answers = await asyncio.gather(
        store.voter.append_soon(good),
        store.voter.append_soon(Append("bad", A, 0, bad.after_hash, [huge], 0)),
        store.voter.append_soon(
            Append("worse", A, 0, beginning("worse", A).after_hash, _relinked("worse", odd), 0)
        ),
        store.voter.append_soon(following(good, Fence(0, "x"), events(1))),
        store.voter.append_soon(other),
        return_exceptions=True,
    )
    assert [type(answer) for answer in answers] == [Appended, StoreError, ValueError, Refused, Appended]
    assert await store.entries("good") == good.entries
    assert await store.entries("other") == other.entries
    assert await store.entries("bad") == []


def _relinked(task: str, entry: Entry) -> list[Entry]:
    return [entry._replace(prev=beginning(task, A).after_hash)]


async def test_nothing_is_acknowledged_into_a_file_that_was_taken_away(store: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first)
    away = store.path.with_name("away.db")
    store.path.rename(away)
    more = following(first, A, events(1))
    with pytest.raises(StoreUnavailable):
        await store.voter.append_soon(more)
    assert not store.path.exists()
    away.rename(store.path)
    assert isinstance(await store.voter.append_soon(more), Appended)
    assert verify("t", await store.entries("t")) == after(more)


async def test_a_queue_that_is_full_refuses_and_forgets_nothing(
    store: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grouping, "QUEUED_BYTES_MAX", 10_000)
    first = beginning("t", A)
    appends, tip = [first], after(first)
    for _ in range(20):
        appends.append(at("t", tip, A, events(5)))
        tip = after(appends[-1])
    answers = await asyncio.gather(*(store.voter.append_soon(each) for each in appends), return_exceptions=True)
    taken = [answer for answer in answers if isinstance(answer, Appended)]
    refused = [answer for answer in answers if isinstance(answer, StoreUnavailable)]
    assert len(taken) + len(refused) == 21
    assert taken
    assert refused
    assert (await store.entries("t"))[-1].seq == taken[-1].seq
    assert isinstance(await store.voter.append_soon(appends[len(taken)]), Appended)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 6 MiB."""
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    place = tmp_path / "disk"
    place.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=6m", "tmpfs", str(place)], capture_output=True, check=False
    )
    if mounted.returncode:
        pytest.skip(f"mounting is not permitted: {mounted.stderr.decode().strip()}")
    yield place
    subprocess.run(["umount", "-l", str(place)], check=False)


async def test_a_full_disk_is_reported_at_once_and_writes_resume_when_there_is_room(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reached: list[str] = []
    monkeypatch.setattr(writer, "reach", reached.append)
    store = await SqliteStore.open(small_disk / "journal.db")
    filler = small_disk / "filler"
    filler.write_bytes(b"\0" * (4 << 20))
    first = beginning("t", A)
    await store.voter.append_soon(first)
    acknowledged, failure, more = after(first), None, first
    while failure is None:
        more = at("t", acknowledged, A, events(20, Kind.EVENT, b'{"x":"' + b"y" * 5000 + b'"}'))
        reached.clear()
        try:
            assert isinstance(await store.voter.append_soon(more), Appended)
            acknowledged = after(more)
        except StoreError as error:
            failure = error
    assert isinstance(failure, StoreFull)  # a writer that waited would be reported as stuck
    assert 1 <= reached.count("store.before_begin") <= 2  # one retry, after making room
    assert verify("t", await store.entries("t", 0, 100_000)) == acknowledged
    with pytest.raises(StoreFull):
        await store.voter.append_soon(more)
    filler.unlink()
    assert isinstance(await store.voter.append_soon(more), Appended)
    assert verify("t", await store.entries("t", 0, 100_000)) == after(more)
    await store.close()


async def test_a_store_on_a_read_only_file_system_is_refused_until_it_is_writable(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = small_disk / "journal.db"
    await (await SqliteStore.open(path)).close()
    subprocess.run(["mount", "-o", "remount,ro", str(small_disk)], check=True)
    monkeypatch.setattr(database, "OPEN_WAIT_S", 600)  # retrying, as for a busy file, would outlast the test
    with pytest.raises(StoreReadOnly):
        await SqliteStore.open(path)
    subprocess.run(["mount", "-o", "remount,rw", str(small_disk)], check=True)
    store = await SqliteStore.open(path)
    assert isinstance(await store.voter.append_soon(beginning("t", A)), Appended)
    await store.close()
