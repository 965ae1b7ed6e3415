"""Store files that are removed, replaced or silenced while processes use them."""

from __future__ import annotations

import resource
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bridge.consensus.lease import Evidence
from bridge.consensus.quorum import Appended, Claim, Refused
from bridge.journal import Fence
from sidecar.base.errors import StoreError
from sidecar.base.records import RenewalResult, Session
from sidecar.store.sqlite.sessions import SessionFile
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, view_of
from tests.contract.support.sessions import session_row

A = Fence(1, "aa")


def lock_of(store: SqliteStore, session: Session) -> Path:
    return store.path.with_name("journal.db-locks") / f"{session.session}.lock"


async def evidence(store: SqliteStore, session: Session) -> Evidence | None:
    row = await session_row(store.sessions, session.session)
    assert row is not None
    return row.evidence


@pytest.fixture
async def other(store: SqliteStore) -> AsyncIterator[SessionFile]:
    files = SessionFile(store.path)
    yield files
    files.close()


async def test_a_removed_lock_file_is_no_evidence_against_a_renewing_session(
    store: SqliteStore, other: SessionFile
) -> None:
    session = other.register("b")
    lock_of(store, session).unlink()
    assert await evidence(store, session) is None
    assert other.renew(session.session) is RenewalResult.RENEWED
    assert lock_of(store, session).exists()
    assert await evidence(store, session) is None
    other.close()
    assert await evidence(store, session) is Evidence.LOCK_FREED


@contextmanager
def no_descriptors() -> Iterator[None]:
    """No file can be opened."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def test_running_out_of_descriptors_declares_no_session_dead(store: SqliteStore, other: SessionFile) -> None:
    mine, session = await store.sessions.register("a"), other.register("b")
    await store.voter.append_soon(beginning("t", Fence(1, session.session)))
    await store.sessions.list()
    with no_descriptors():
        assert await evidence(store, session) is None
        refused = await store.voter.claim(Claim("t", Fence(2, mine.session), mine.session))
        renewed = await store.sessions.renew(mine)
        with pytest.raises(StoreError):
            await store.sessions.register("c")
    assert isinstance(refused, Refused)
    assert renewed is RenewalResult.RENEWED


async def test_readers_see_a_file_that_replaced_the_one_they_had_open(store: SqliteStore, tmp_path: Path) -> None:
    await store.voter.append_soon(beginning("old", A), view_of("old"))
    copy = tmp_path / "copy.db"
    connection = sqlite3.connect(store.path)
    connection.execute("VACUUM INTO ?", (str(copy),))
    connection.close()
    await store.voter.append_soon(beginning("later", A), view_of("later"))
    assert await store.view("later") is not None
    for suffix in ("-wal", "-shm"):
        store.path.with_name(f"journal.db{suffix}").unlink()
    copy.replace(store.path)
    assert await store.view("later") is None
    assert isinstance(await store.voter.append_soon(beginning("new", A), view_of("new")), Appended)
    assert await store.view("new") is not None
    assert await store.view("old") is not None


async def test_nothing_is_acknowledged_once_the_log_was_removed_and_nothing_acknowledged_is_lost(
    store: SqliteStore, tmp_path: Path
) -> None:
    """Kind 15."""
    await store.voter.append_soon(beginning("one", A), view_of("one"))
    for suffix in ("-wal", "-shm"):
        store.path.with_name(f"journal.db{suffix}").unlink()
    for _ in range(2):
        with pytest.raises(StoreError, match="was removed"):
            await store.voter.append_soon(beginning("two", A), view_of("two"))
        with pytest.raises(StoreError, match="was removed"):
            await store.check_writable()
    # What a process that starts now would find, were this one killed: the database alone.
    left = tmp_path / "left.db"
    left.write_bytes(store.path.read_bytes())
    connection = sqlite3.connect(left)
    assert connection.execute("SELECT task FROM tasks").fetchall() == [("one",)]
    connection.close()
