"""Deferred appends share commits, awaited appends are not delayed, and order is preserved."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from bridge.consensus.quorum import Append, Appended
from sidecar.errors import StoreUnavailable
from sidecar.store import grouping
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import BODY, beginning, events, fence, following

MANY = 20


@pytest.fixture(autouse=True)
def long_pace(monkeypatch: pytest.MonkeyPatch) -> None:
    """Long enough that no machine takes it for a moment."""
    monkeypatch.setattr(grouping, "FLUSH_INTERVAL_S", 60.0)


async def first_append(store: SqliteStore) -> Append:
    append = beginning("t", fence(1, "s"))
    assert isinstance(await store.voter.append_soon(append), Appended)
    return append


async def test_an_unawaited_write_commits_with_the_next_awaited_one(store: SqliteStore) -> None:
    append, commits = await first_append(store), store.writer.commits
    answers = []
    for _ in range(MANY):
        append = following(append, fence(1, "s"), events(1))
        answers.append(store.voter.append_soon(append, may_wait=True))
        await asyncio.sleep(0)
    assert store.writer.commits == commits
    last = following(append, fence(1, "s"), events(1))
    assert isinstance(await store.voter.append_soon(last), Appended)
    assert all(isinstance(each.result(), Appended) for each in answers)
    assert store.writer.commits == commits + 1
    assert [entry.seq for entry in await store.entries("t")] == list(range(1, MANY + 4))


async def test_a_lone_one_is_not_delayed(store: SqliteStore, monkeypatch: pytest.MonkeyPatch) -> None:
    append = await first_append(store)
    monkeypatch.setattr(grouping, "FLUSH_INTERVAL_S", 0.0)  # the last commit was longer ago than that
    await asyncio.wait_for(store.voter.append_soon(following(append, fence(1, "s"), events(1)), may_wait=True), 30)


async def test_it_goes_when_its_time_has_come(store: SqliteStore, monkeypatch: pytest.MonkeyPatch) -> None:
    append = await first_append(store)
    monkeypatch.setattr(grouping, "FLUSH_INTERVAL_S", 0.05)
    await asyncio.wait_for(store.voter.append_soon(following(append, fence(1, "s"), events(1)), may_wait=True), 30)


async def test_many_bytes_do_not_wait(store: SqliteStore) -> None:
    append = await first_append(store)
    much = events(grouping.WAITING_BYTES_MAX // len(BODY))
    await asyncio.wait_for(store.voter.append_soon(following(append, fence(1, "s"), much), may_wait=True), 30)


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
