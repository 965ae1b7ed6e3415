"""Inspection commands on a cluster voter's store ignore uncommitted entries."""

from __future__ import annotations

import asyncio
import io
import sqlite3
from pathlib import Path

from bridge.consensus.tombstone import Tombstone
from bridge.journal import Draft, Kind, tip_of
from bridge.jsontext import write
from bridge.lifecycle.erasure import erasure_body
from sidecar.base.records import AppendMetadata
from sidecar.ops import inspect
from sidecar.ops.inspect import CommandOutput
from sidecar.ops.readonly import open_journals
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.peering import FakeLeases, grown, part
from tests.unit.ops.journals import FIRST, SECOND, killed_and_finished, row

TASK, LOG = killed_and_finished(voters=["v1", "v2", "v3"])


async def stored(path: Path, committed: int, append_metadata: AppendMetadata) -> None:
    store = await SqliteStore.open(path, alone=False)
    voter = store.local_voter(FakeLeases(), listed=False)
    await voter.append_soon(part(TASK, LOG, 0, FIRST, 0, 11))
    await voter.append_soon(part(TASK, LOG, 11, SECOND, committed), append_metadata)
    await store.close()


def checked(path: Path) -> tuple[int, str]:
    said = io.StringIO()
    with open_journals(path) as shelf:
        return inspect.verify_store(shelf, CommandOutput(said, io.BytesIO())), said.getvalue()


async def found(path: Path) -> tuple[int, str]:
    return await asyncio.to_thread(checked, path)


async def test_uncommitted_entries_are_neither_shown_nor_reported_missing(tmp_path: Path) -> None:
    path = tmp_path / "journal.db"
    await stored(path, 13, AppendMetadata(row(TASK, LOG), len(LOG)))
    code, said = await found(path)
    assert code == inspect.OK
    assert "running, 13 entries, fence 2" in said
    with sqlite3.connect(path) as connection:
        connection.execute("DELETE FROM entries WHERE seq = 13")
    connection.close()
    code, said = await found(path)
    assert code == inspect.PROBLEMS_FOUND
    assert "the store records entry 13" in said


async def test_a_copy_erased_before_it_received_the_order_verifies(tmp_path: Path) -> None:
    path = tmp_path / "journal.db"
    log = grown(TASK, LOG, SECOND, [Draft(Kind.RESOLVED, write(erasure_body("ada")))])
    store = await SqliteStore.open(path, alone=False)
    await store.local_voter(FakeLeases(), listed=False).append_soon(part(TASK, log, 0, SECOND, len(LOG)))
    assert await store.erase(Tombstone(TASK, tip_of(TASK, log))) == ()
    await store.close()
    code, said = await found(path)
    assert code == inspect.OK, said
    assert "does not say by whom" in said
