"""A fault in one iteration of a background loop is logged and counted, and the loop continues."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from bridge.consensus.quorum import VoterView
from bridge.journal import Fence
from sidecar.base.config import Config
from sidecar.base.errors import StoreUnavailable
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.environment import HostClock
from sidecar.runtime.ownership.owner import OwnerTable
from sidecar.runtime.recovery import scanner
from sidecar.runtime.recovery.scanner import RecoveryScanner
from sidecar.runtime.scheduling.scheduler import RunScheduler
from sidecar.runtime.sessions import OwnLease, PeerDirectory


class BusyOwner:
    working, silent_s, cancel_is_unanswered = True, 9.0, False

    def check(self, *_: object) -> None:
        pass


class World:
    """An environment, an owner registry and ports whose calls all fail and are counted."""

    def __init__(self) -> None:
        self.tried = 0
        self.counted: list[str] = []
        self.enough = asyncio.Event()
        self.config = SimpleNamespace(
            store=SimpleNamespace(remote=False),
            peer_urls=(),
            join="",
            program="p",
            lease=SimpleNamespace(ttl_ms=40, margin_ms=10),
            name="n",
            group="",
            observes=False,
            recording=False,
            offline=False,
            dead_after_s=1.0,
            takeover=Config().takeover,
            explicit=frozenset(),
            journal=Config().journal,
            agent=SimpleNamespace(probe_timeout_s=0.01, hang_limit_s=1, progress_limit_s=1, absent_timeout_s=4),
        )
        self.clock, self.sweep_requested = HostClock(), asyncio.Event()
        self.lease = OwnLease(self, "s")
        self.observer, self.link = self, SimpleNamespace(ready=True, probe=self.fail)
        self.store = SimpleNamespace(
            sessions=SimpleNamespace(renew=self.fail, list=self.fail), drop_stale_claims=lambda _: []
        )
        self.backlog = SimpleNamespace(slots=RunScheduler().slots)
        self.outboxes = SimpleNamespace(children=None)
        self.owners = OwnerTable(t=BusyOwner())

    def peers(self) -> PeerDirectory:
        peers = PeerDirectory(self, self.lease, self.store.sessions)
        peers.alive = self.alive
        return peers

    def alive(self, rows):
        return rows

    def scanner(self) -> RecoveryScanner:
        agent = LocalAgent(self, self.link)
        return RecoveryScanner(self, self.lease, self.peers(), agent, self.store, self.sweep_requested, None, self)

    def let_go(self) -> None:
        self.sweep_requested.set()

    def count(self, name: str) -> None:
        self.counted.append(name)

    async def fail(self, *_: object, **__: object) -> None:
        self.tried += 1
        if self.tried == 3:
            self.enough.set()
        raise OSError(24, "Too many open files")


async def test_a_reclaim_is_retried_until_it_is_settled(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may have ended: then no look would find it again, and the host that lacks the end would never get it."""
    monkeypatch.setattr(scanner, "SWEEP_S", 0.01)
    monkeypatch.setattr(scanner, "PAUSE_S", 0.01)
    tried: list[str] = []
    settled, given_up = asyncio.Event(), [["t"]]

    async def own(task: str, reason: str) -> None:
        tried.append(f"{task} {reason}")
        if len(tried) < 3:
            raise StoreUnavailable("no majority answers")
        settled.set()

    async def nothing(*_: object, **__: object) -> list[Any]:
        return []

    world: Any = World()
    world.own, world.owners, world.alive = own, OwnerTable(), lambda _: []
    world.store = SimpleNamespace(
        sessions=SimpleNamespace(list=nothing),
        inbox_waiting=nothing,
        handoffs_at_work=nothing,
        drop_stale_claims=lambda _: given_up.pop() if given_up else [],
    )
    running = asyncio.ensure_future(world.scanner().run_forever())
    async with asyncio.timeout(30):
        await settled.wait()
    await asyncio.sleep(0.1)
    running.cancel()
    assert tried == ["t fenced"] * 3


async def test_without_an_agent_orphans_are_left_to_others_unless_this_session_keeps_them_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    taken: list[str] = []

    def row(task: str, owner: str, promised: str, *, released: bool = False) -> Any:
        voter = VoterView.empty(task)._replace(promised=Fence(1, promised))
        return SimpleNamespace(task=task, owner=owner, released=released, state="running", voter=voter)

    async def rows(*_: object, **__: object) -> list[Any]:
        given_up = row("given up here", "s", "s", released=True)
        return [given_up, row("a dead one's", "dead", "dead"), row("promised here", "dead", "s")]

    async def nothing() -> list[Any]:
        return []

    async def recover(_: object, row: Any, *__: object, **___: object) -> None:
        taken.append(row.task)

    monkeypatch.setattr(RecoveryScanner, "_recover", recover)
    world: Any = World()
    world.link.ready, world.owners = False, OwnerTable()
    world.alive = lambda _: [SimpleNamespace(session="b", name="b", ready=True, draining=False, group="")]
    world.store = SimpleNamespace(
        sessions=SimpleNamespace(list=nothing),
        inbox_waiting=nothing,
        handoffs_at_work=rows,
        drop_stale_claims=lambda _: [],
    )
    supervised = world.scanner()
    await supervised.sweep()
    await asyncio.sleep(0)
    assert taken == ["promised here"]
    world.link.ready = True
    await supervised.sweep()
    await asyncio.sleep(0)
    assert sorted(taken[1:]) == ["a dead one's", "given up here", "promised here"]


async def test_an_own_task_whose_job_was_dropped_is_in_the_next_sweep():
    world = World()
    row = Mock(task="idle", owner="s", state="claimed", released=False)
    world.store.sessions.list = AsyncMock(return_value=[Mock(session="s", ready=False, boot=1)])
    world.store.inbox_waiting = AsyncMock(return_value=[])
    world.store.handoffs_at_work = AsyncMock(side_effect=lambda but_of, **_: [] if "s" in but_of else [row])
    sweeper = world.scanner()
    sweeper._job_runner.run = dropping = Mock(side_effect=lambda _, job: job.close())
    sweeper.scan_all()
    for sweeps in (1, 2):
        await sweeper.sweep()
        assert dropping.call_count == sweeps
