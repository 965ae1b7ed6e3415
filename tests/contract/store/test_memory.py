"""A store's memory use depends on running tasks, not on its history."""

from __future__ import annotations

from bridge.consensus.quorum import Appended
from bridge.journal import Fence, Kind
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, events, following

A = Fence(1, "aa")


async def test_a_writer_caches_no_finished_handoff(store: SqliteStore) -> None:
    for task in ("a", "b", "c"):
        first = beginning(task, A)
        await store.voter.append_soon(first)
        await store.voter.append_soon(following(first, A, events(1, Kind.COMPLETED, b"{}")))
    running = beginning("running", A)
    await store.voter.append_soon(running)
    assert isinstance(await store.voter.append_soon(following(running, A, events(1))), Appended)
    assert [*store.writer._transactions._rows._states] == ["running"]
