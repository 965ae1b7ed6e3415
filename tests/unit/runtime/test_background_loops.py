"""A fault in one iteration of a background loop is logged and counted, and the loop continues."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from bridge.consensus.quorum import VoterView
from bridge.journal import Fence
from sidecar.config import Config
from sidecar.errors import StoreUnavailable
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.environment import HostClock
from sidecar.runtime.ownership.lease import LeaseRenewer
from sidecar.runtime.ownership.owner import OwnerTable
from sidecar.runtime.recovery import scanner
from sidecar.runtime.recovery.scanner import RecoveryScanner
from sidecar.runtime.recovery.watchdog import AgentWatchdog
from sidecar.runtime.requests import bypass
from sidecar.runtime.requests.bypass import StoreHealthCheck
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


LOOPS: dict[str, Callable[[Any], Coroutine[Any, Any, None]]] = {
    "supervisor": lambda world: world.scanner().run_forever(),
    "membership": lambda world: LeaseRenewer(
        world, world.lease, world.peers(), world.link, RunScheduler(), world.store.sessions, None, world
    ).run_forever(),
    "hangs": lambda world: AgentWatchdog(world, LocalAgent(world, world.link), world.owners).run_forever(),
    "store": lambda world: StoreHealthCheck(world.fail).run_forever(),
}


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_loop_goes_on(loop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bypass, "PROBE_FAILING_S", 0.01)
    world = World()
    running = asyncio.ensure_future(LOOPS[loop](world))
    async with asyncio.timeout(30):
        await asyncio.wait(
            (running, asyncio.ensure_future(world.enough.wait())), return_when=asyncio.FIRST_COMPLETED
        )
    assert not running.done()
    assert world.counted or loop == "store"
    running.cancel()


async def test_owned_tasks_are_checked_again_soon_after_a_failed_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An own look comes every 5 s (for ever, here): one that failed must not have been the only one."""
    monkeypatch.setattr(scanner, "SWEEP_S", 0.01)
    monkeypatch.setattr(scanner, "SWEEP_OWN_S", 3600.0)
    looks: list[bool] = []
    failures = 3

    async def at_work(but_of: set[str], promised: str) -> list[Any]:
        looks.append("s" not in but_of)
        if sum(looks) in range(1, failures + 1) and looks[-1]:
            raise StoreUnavailable("failing")
        return []

    async def nothing() -> list[Any]:
        return []

    world: Any = World()
    session = SimpleNamespace(session="s", name="s", ready=True, draining=False, group="")
    world.alive = lambda _: [session]
    world.store = SimpleNamespace(
        sessions=SimpleNamespace(list=nothing),
        inbox_waiting=nothing,
        handoffs_at_work=at_work,
        drop_stale_claims=lambda _: [],
    )
    world.owners = OwnerTable()
    watching = world.scanner()
    monkeypatch.setattr(scanner, "SWEEP_RETRY_S", 0.0)
    watching._own_at -= 3601
    running = asyncio.ensure_future(watching.run_forever())
    async with asyncio.timeout(30):
        while not looks or looks[-1] or sum(looks) <= failures:
            await asyncio.sleep(0.01)
    running.cancel()
    assert sum(looks) == failures + 1
    assert world.counted == ["sweep_failures"] * failures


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
