"""The gossip driver carries messages between the rules and the network, and its results are only hints."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, cast

import pytest

from bridge.errors import MalformedGossip
from bridge.gossip.member import Incarnation, MemberStatus, Role, State
from bridge.gossip.owners import OwnershipState
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis
from bridge.jsontext import write
from sidecar.base.errors import PeerUnavailable
from sidecar.base.telemetry.metrics import Metrics
from sidecar.cluster import gossip
from sidecar.cluster.gossip import GossipRunner, GossipTransport, OwnershipAnnouncer
from sidecar.cluster.leases import INCARNATION


class World:
    """Members in one loop, whose clock stands unless it is set."""

    def __init__(self, *names: str) -> None:
        self.now_ms = 1_000
        self.asked: list[tuple[str, str]] = []
        self.store: dict[str, str] = {INCARNATION: "7"}
        self.brought: list[str] = []
        self.drivers: dict[str, GossipRunner] = {}
        self.lines: dict[tuple[str, str], Line] = {}
        for name in names:
            self.join(name)

    def join(self, name: str, life: int = 7) -> GossipRunner:
        for other in self.drivers:
            self.lines[name, other], self.lines[other, name] = Line(self, name, other), Line(self, other, name)
        me = MemberStatus(
            name, Incarnation(life, 0), name * 4, Role.VOTER, "g", "", url(name), ready=True, capacity=1
        )
        mine: Callable[[], list[Any]] = lambda: [line for (of, _), line in self.lines.items() if of == name]  # noqa: E731
        ways = GossipTransport(mine, cast("Any", self), Metrics(strict=True))
        seeds = [url(other) for other in "abc"]
        self.drivers[name] = GossipRunner(lambda: me, seeds, ways, cast("Any", self), lambda: self.now_ms)
        return self.drivers[name]

    # Of visits and of a store.

    def send_to(self, to: str, send: object, refused: Callable[[], None]) -> None:
        self.brought.append(to)

    async def put_value(self, name: str, value: str) -> None:
        self.store[name] = value

    async def get_value(self, name: str) -> str | None:
        return self.store.get(name)

    async def run(self, ms: int) -> None:
        end = self.now_ms + ms
        while self.now_ms < end:
            due_ms = min(end, *(driver.rules.due_ms for driver in self.drivers.values()))
            self.now_ms = max(self.now_ms, due_ms)
            for driver in self.drivers.values():
                if self.now_ms >= driver.rules.due_ms:
                    driver._tick()
                    await driver._store_boot_count()
            for _ in range(6):
                await asyncio.sleep(0)


class Line:
    """From one member to another."""

    def __init__(self, world: World, of: str, to: str) -> None:
        self._world, self._of, self._to = world, of, to
        self.url, self.connected, self.dial_refused, self.old = url(to), True, False, False

    @property
    def member(self) -> str:
        return self._to if self.connected else ""

    def request(self, kind: object, payload: bytes) -> asyncio.Future[bytes]:
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._world.asked.append((self._of, self._to))
        if self.old:
            answer.set_exception(PeerUnavailable("unsupported: this sidecar does not gossip"))
        else:
            answer.set_result(self._world.drivers[self._to].on_message(self._of, payload))
        return answer


def url(name: str) -> str:
    return f"http://{name}.example:8473"


def standing(driver: GossipRunner) -> dict[str, State]:
    return {member.status.name: state for member, state in driver.members()}


async def test_impersonated_and_invalid_messages_are_rejected() -> None:
    (driver,) = World("a").drivers.values()
    with pytest.raises(PeerUnavailable, match="another member's name"):
        driver.on_message("b", write({"v": 1, "cluster": "", "kind": "tell", "from": "c", "to": "a"}))
    with pytest.raises(PeerUnavailable):
        driver.on_message("b", b"[]")
    with pytest.raises(MalformedGossip):
        driver.on_message("b", write({"v": 1, "cluster": "", "kind": "shout", "from": "b", "to": "a"}))
    assert standing(driver) == {"a": State.ALIVE}


def entries(task: str, fence: Fence, *kinds: Kind) -> list[Entry]:
    return chain(genesis(task), fence, 1, [Draft(kind, b"{}") for kind in kinds])


async def test_announcements_over_the_limit_are_withdrawn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gossip, "AFTER_S", 0.0)
    monkeypatch.setattr(gossip, "SEEN_MAX", 1)
    told: asyncio.Queue[tuple[str, OwnershipState]] = asyncio.Queue()
    owner, first = OwnershipAnnouncer(lambda task, _, tenure: told.put_nowait((task, tenure))), Fence(1, "s")
    owner.committed("old", first, entries("old", first, Kind.DISPATCHED, Kind.CLAIMED), 2)
    assert await told.get() == ("old", OwnershipState.OWNS)
    owner.committed("new", first, entries("new", first, Kind.DISPATCHED, Kind.CLAIMED), 2)
    assert [await told.get(), await told.get()] == [("old", OwnershipState.LET_GO), ("new", OwnershipState.OWNS)]
