"""Other processes learn of commits at once by datagram, and otherwise by polling."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from bridge.journal import Fence
from sidecar.store.sqlite import notify
from sidecar.store.sqlite.notify import NotifySocket
from sidecar.store.sqlite.store import SqliteStore
from sidecar.util import host
from tests.contract.support.journals import after, at, beginning, events

A = Fence(1, "aa")
ROOT = Path(__file__).resolve().parents[3]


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


async def test_own_commits_cause_no_notification(store: SqliteStore) -> None:
    heard: list[frozenset[str] | None] = []
    first = beginning("t", A)
    await store.voter.append_soon(first)
    with store.watch("other"):
        await asyncio.sleep(0.06)
        store.on_change(lambda tasks, _: heard.append(tasks))
        tip = after(first)
        for _ in range(20):
            append = at("t", tip, A, events(1))
            await store.voter.append_soon(append)
            tip = after(append)
            await asyncio.sleep(0.005)
    assert heard == []


async def test_a_foreign_commit_is_seen_before_the_next_decision(store: SqliteStore, other: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first)
    one = at("t", after(first), A, events(1))
    await other.voter.append_soon(one)
    two = at("t", after(one), A, events(1))
    await store.voter.append_soon(two)
    assert [entry.seq for entry in await other.entries("t")] == [1, 2, 3, 4]


async def test_there_is_no_polling_without_watchers(store: SqliteStore) -> None:
    with store.watch():
        pass
    await asyncio.sleep(0.05)
    looks: list[int] = []
    store.wake.request_poll = lambda: looks.append(1)
    await asyncio.sleep(0.06)
    assert looks == []


async def test_processes_in_another_network_namespace_are_notified_at_once(url: str, store: SqliteStore) -> None:
    """As between containers that share nothing but the store's directory."""
    if subprocess.run(["unshare", "-n", "true"], capture_output=True, check=False).returncode:
        pytest.skip("network namespaces are not permitted here")
    heard: list[frozenset[str] | None] = []
    store.on_change(lambda tasks, _: heard.append(tasks))
    await store.sessions.register("a")
    # It tells; nobody here watches, so no poll can be what is heard.
    process = await asyncio.create_subprocess_exec(
        *("unshare", "-n", sys.executable, "-m", "tests.contract.support.notifying_writer", url), cwd=ROOT
    )
    assert await process.wait() == 0
    await until(lambda: frozenset({"t"}) in heard)


async def test_a_store_with_a_long_path_sends_notifications_too(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 120) / ("e" * 120)
    deep.mkdir(parents=True)
    a, b = NotifySocket(deep / "wake"), NotifySocket(deep / "wake")
    a.send(b.address, b"hello")
    assert b.receive(100) == b"hello"
    assert b.receive(100) is None
    assert {each.address.partition(":")[0] for each in (a, b)} == {"beside"}
    a.close()
    b.close()


@pytest.mark.skipif(host.PORTABLE, reason="abstract sockets need Linux")
def test_an_abstract_socket_is_used_where_no_socket_file_can_be_created(tmp_path: Path) -> None:
    (tmp_path / "wake").write_text("in the way")
    a, b = NotifySocket(tmp_path / "wake"), NotifySocket(tmp_path / "elsewhere")
    a.send(b.address, b"lost")
    b.send(a.address, b"hello")
    assert a.receive(100) == b"hello"
    assert b.receive(100) is None
    a.close()
    b.close()


def test_sockets_of_killed_processes_do_not_pile_up(tmp_path: Path) -> None:
    box = tmp_path / "wake"
    living = NotifySocket(box)
    program = "import os, sys; from pathlib import Path; from sidecar.store.sqlite.notify import NotifySocket; "
    program += "NotifySocket(Path(sys.argv[1])); os.kill(os.getpid(), 9)"
    for _ in range(3):
        subprocess.run([sys.executable, "-c", program, str(box)], cwd=ROOT, check=False)
        assert len(list(box.iterdir())) == 2
    late = NotifySocket(box)
    late.send(living.address, b"still here")
    assert living.receive(100) == b"still here"
    living.close()
    late.close()
    assert list(box.iterdir()) == []


def test_an_address_never_leads_out_of_the_directory(tmp_path: Path) -> None:
    outside, box = NotifySocket(tmp_path / "outside"), NotifySocket(tmp_path / "wake")
    name = outside.address.removeprefix("beside:")
    box.send(f"beside:../outside/{name}", b"hello")
    assert outside.receive(100) is None
    outside.close()
    box.close()
