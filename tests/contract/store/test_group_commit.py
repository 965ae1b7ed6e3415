"""Deferred appends share commits, awaited appends are not delayed, and order is preserved."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from bridge.consensus.quorum import Append, Appended
from sidecar.base.errors import StoreUnavailable
from sidecar.store import grouping
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, events, fence, following


@pytest.fixture(autouse=True)
def long_pace(monkeypatch: pytest.MonkeyPatch) -> None:
    """Long enough that no machine takes it for a moment."""
    monkeypatch.setattr(grouping, "FLUSH_INTERVAL_S", 60.0)


async def first_append(store: SqliteStore) -> Append:
    append = beginning("t", fence(1, "s"))
    assert isinstance(await store.voter.append_soon(append), Appended)
    return append


async def test_closing_commits_pending_writes(url: str) -> None:
    store = await SqliteStore.open(url)
    append = await first_append(store)
    waiting = store.voter.append_soon(following(append, fence(1, "s"), events(1)), may_wait=True)
    await store.close()
    await asyncio.sleep(0)
    assert isinstance(waiting.result(), Appended)
    store = await SqliteStore.open(url)
    assert len(await store.entries("t")) == 3
    await store.close()


def test_an_interrupted_commit_fails_the_threads_that_shared_it_and_no_later_ones() -> None:
    batches: list[list[str]] = []

    def commit(batch: list[str]) -> list[grouping.Outcome]:
        batches.append(batch)
        if "interrupted" in batch:
            raise KeyboardInterrupt
        return [grouping.Outcome(each.upper()) for each in batch]

    group = grouping.GroupCommit(commit)
    with ThreadPoolExecutor(2) as threads, group.committing:
        answers = []
        for operation in ("interrupted", "shared"):
            answers.append(threads.submit(group.run, operation))
            while group._next is None or operation not in group._next.operations:
                time.sleep(0.001)
    assert [type(each.exception()) for each in answers] == [KeyboardInterrupt, StoreUnavailable]
    assert group.run("later") == "LATER"
    assert batches == [["interrupted", "shared"], ["later"]]
