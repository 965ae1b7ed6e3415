"""Views, lists, the orphan scan, message keys and the inbox are committed together with their entries."""

from __future__ import annotations

import sqlite3

import pytest

from bridge.consensus.quorum import Claim, Refused
from bridge.journal import Fence
from sidecar.base.errors import StoreCorrupt
from sidecar.base.records import KeyRow
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, events, following, view_of

A, B = Fence(1, "aa"), Fence(1, "bb")


async def test_a_refused_append_writes_no_row_and_no_key(store: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first, view_of("t"))
    await store.voter.claim(Claim("t", Fence(2, "bb"), "bb"))
    key = KeyRow("k", 0, "t", "i", False)
    late = await store.voter.append_soon(following(first, A, events(1)), view_of("t", state="completed"), [key])
    assert isinstance(late, Refused)
    assert await store.view("t") == view_of("t")
    assert await store.keys("k") == []


async def test_bodies_that_were_changed_in_the_file_are_read_as_they_are(store: SqliteStore) -> None:
    await store.voter.append_soon(beginning("t", A, events(1)))
    with sqlite3.connect(store.path) as connection:
        connection.execute("UPDATE entries SET body = x'ff00fe' WHERE seq = 3")
        connection.execute("UPDATE entries SET body = NULL WHERE seq = 2")
    connection.close()
    assert [entry.body for entry in await store.entries("t", 1)] == [None, b"\xff\x00\xfe"]
    with sqlite3.connect(store.path) as connection:
        connection.execute("UPDATE entries SET kind = 'unheard of' WHERE seq = 3")
    connection.close()
    with pytest.raises(StoreCorrupt):
        await store.entries("t")
