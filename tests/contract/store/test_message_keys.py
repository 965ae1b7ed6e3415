"""Message keys, including many messages with the same id."""

from __future__ import annotations

from bridge.journal import Fence
from sidecar.base.records import KeyRow
from sidecar.store.sqlite.reads import KEYS_MAX
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning

A = Fence(1, "aa")


async def test_a_client_that_has_one_id_for_all_messages_has_its_last_ones_read(store: SqliteStore) -> None:
    rows = [KeyRow("k", generation, f"t{generation}", "i", True) for generation in range(KEYS_MAX + 9)]
    await store.voter.append_soon(beginning("t", A), keys=rows)
    assert await store.keys("k") == rows[9:]
