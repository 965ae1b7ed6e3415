"""Session liveness is kept in a separate file that never waits for appends."""

from __future__ import annotations

import asyncio
import sqlite3
import time

import pytest

from bridge.consensus.lease import Evidence
from bridge.consensus.quorum import Claim, Refused
from bridge.journal import Fence
from sidecar.base.records import RenewalResult
from sidecar.store.sqlite import connection
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning
from tests.contract.support.sessions import session_row


async def test_a_session_of_another_boot_of_the_host_is_dead(store: SqliteStore) -> None:
    session = await store.sessions.register("a")
    with sqlite3.connect(store.path.with_name("journal.db-sessions")) as connection:
        connection.execute("UPDATE sessions SET host_boot = 'before'")
    connection.close()
    assert await store.sessions.renew(session) is RenewalResult.FENCED
    row = await session_row(store.sessions, session.session)
    assert row is not None
    assert not row.this_boot
    assert row.evidence is Evidence.LOCK_FREED


async def test_an_owner_that_hangs_keeps_its_handoffs_for_one_lease(url: str) -> None:
    store = await SqliteStore.open(url, ttl_ms=200, margin_ms=50)
    began, holder = time.monotonic(), await store.sessions.register("b")
    await store.voter.append_soon(beginning("t", Fence(1, holder.session)))
    mine = await store.sessions.register("a")
    claim = Claim("t", Fence(2, mine.session), mine.session)
    while isinstance(await store.voter.claim(claim), Refused):
        assert time.monotonic() - began < 30
        await asyncio.sleep(0.01)
    assert time.monotonic() - began > 0.15
    await store.close()


@pytest.mark.parametrize("which", ["renew", "list"])
async def test_sessions_do_not_wait_behind_a_writer_that_hangs(
    url: str, which: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "BUSY_TIMEOUT_MS", 600_000)  # a wait for the writer would outlast the test
    store = await SqliteStore.open(url)
    session = await store.sessions.register("a")
    stuck = sqlite3.connect(store.path, isolation_level=None)
    stuck.execute("BEGIN IMMEDIATE")
    try:
        async with asyncio.timeout(30):
            if which == "renew":
                assert await store.sessions.renew(session) is RenewalResult.RENEWED
            else:
                assert len(await store.sessions.list()) == 1
            assert await store.open_handoffs() == []
    finally:
        stuck.close()
        await store.close()
