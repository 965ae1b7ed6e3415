"""Other processes learn of commits at once by datagram, and otherwise by polling."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from bridge.journal import Fence
from sidecar.store.sqlite import notify
from sidecar.store.sqlite.notify import NotifySocket
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import after, at, beginning, events

A = Fence(1, "aa")


@pytest.fixture
async def other(url: str, store: SqliteStore) -> AsyncIterator[SqliteStore]:
    other = await SqliteStore.open(url)
    yield other
    await other.close()


async def until(condition: Callable[[], object], within_s: float = 30) -> None:
    began = time.monotonic()
    while not condition():
        assert time.monotonic() - began < within_s
        await asyncio.sleep(0.001)


def record_notifications(store: SqliteStore) -> list[tuple[frozenset[str] | None, bool]]:
    heard: list[tuple[frozenset[str] | None, bool]] = []
    store.on_change(lambda tasks, urgent: heard.append((tasks, urgent)))
    return heard


@pytest.mark.parametrize("early", [False, True], ids=["while-waiting", "just-before"])
async def test_a_commit_wakes_its_follower_at_once_and_no_other_sidecar(
    url: str, store: SqliteStore, other: SqliteStore, monkeypatch: pytest.MonkeyPatch, early: bool
) -> None:
    monkeypatch.setattr(notify, "POLL_S", 60)
    bystander = await SqliteStore.open(url)
    try:
        fence = Fence(1, (await store.sessions.register("a")).session)
        await other.sessions.register("b")
        await bystander.sessions.register("c")
        followed, ignored = record_notifications(other), record_notifications(bystander)
        await store.voter.append_soon(first := beginning("t", fence))
        position = (await other.cached_entries("t", 0, 10, 1 << 20))[-1].seq
        second = at("t", after(first), fence, events(1))
        if early:
            await store.voter.append_soon(second)
        with other.watch("t", position):
            await store.voter.append_soon(beginning("another", fence))
            await store.voter.append_soon(second)
            await until(lambda: followed)
        await store.voter.append_soon(at("t", after(second), fence, events(1)))
        await store.inbox_put("t", "cancel", b"{}")  # reaches every sidecar, behind any earlier notice
        urgent = (frozenset({"t"}), True)
        await until(lambda: urgent in followed and ignored)
        assert (followed, ignored) == ([(frozenset({"t"}), False), urgent], [urgent])
    finally:
        await bystander.close()


async def test_without_datagrams_the_poll_reports_only_the_watched_tasks_that_moved(
    store: SqliteStore, other: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    polls = Mock(wraps=other.wake.request_poll)
    monkeypatch.setattr(other.wake, "request_poll", polls)
    await store.voter.append_soon(still := beginning("still", A))
    heard = record_notifications(other)
    with other.watch("t"), other.watch("still", after(still).seq):
        await until(lambda: polls.call_count > 1)  # the first poll also reads the positions
        await store.voter.append_soon(beginning("unwatched", A))
        await store.voter.append_soon(beginning("t", A))
        await until(lambda: heard)
        polls.reset_mock()
        await asyncio.sleep(0.1)  # timers fire in order, however late
        assert polls.called
    assert set(heard) == {(frozenset({"t"}), False)}


async def test_a_foreign_commit_is_seen_before_the_next_decision(store: SqliteStore, other: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first)
    one = at("t", after(first), A, events(1))
    await other.voter.append_soon(one)
    two = at("t", after(one), A, events(1))
    await store.voter.append_soon(two)
    assert [entry.seq for entry in await other.entries("t")] == [1, 2, 3, 4]


def test_an_address_never_leads_out_of_the_directory(tmp_path: Path) -> None:
    outside, box = NotifySocket(tmp_path / "outside"), NotifySocket(tmp_path / "wake")
    name = outside.address.removeprefix("beside:")
    box.send(f"beside:../outside/{name}", b"hello")
    assert outside.receive(100) is None
    outside.close()
    box.close()
