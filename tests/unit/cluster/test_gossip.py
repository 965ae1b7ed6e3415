"""The gossip driver carries messages between the rules and the network, and its results are only hints."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from bridge.consensus.placement import MEMBERS
from bridge.errors import MalformedGossip
from bridge.gossip.member import Incarnation, MemberStatus, Role, State
from bridge.gossip.owners import OwnershipState
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis, tip_of
from bridge.jsontext import write
from sidecar.cluster import gossip
from sidecar.cluster.gossip import GossipAdapter, GossipDeps, GossipRunner, GossipTransport, OwnershipAnnouncer
from sidecar.cluster.leases import INCARNATION
from sidecar.errors import PeerUnavailable
from sidecar.records import SessionCard, SessionRow
from sidecar.telemetry.metrics import Metrics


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


async def test_members_hear_of_each_other_and_quietly_stay() -> None:
    world = World("a", "b", "c")
    await world.run(3_000)
    for driver in world.drivers.values():
        assert standing(driver) == dict.fromkeys("abc", State.ALIVE)
    world.asked.clear()
    await world.run(30_000)
    assert 0.8 < len(world.asked) / 3 / 30 < 1.6, (
        "a ping each second, whose answer rides on it; a comparison now and then"
    )


async def test_a_peer_without_gossip_is_not_suspected() -> None:
    world = World("a", "b")
    world.lines["b", "c"] = world.lines["a", "c"] = old = Line(world, "a", "c")
    old.old = True
    await world.run(40_000)
    assert ("a", "c") in world.asked
    for driver in world.drivers.values():
        assert standing(driver) == dict.fromkeys("ab", State.ALIVE)
        assert driver.rules.health_score == 0


async def test_a_refused_connection_is_detected_at_once_and_a_returning_member_revives() -> None:
    world = World("a", "b", "c")
    await world.run(3_000)
    heard: list[tuple[str, State | None]] = []
    world.drivers["a"].on_moved.append(lambda name, state: heard.append((name, state)))
    for (of, to), line in world.lines.items():
        if "c" in (of, to):
            line.connected, line.dial_refused = False, True
    gone = world.drivers.pop("c")
    await world.run(3_500)  # of two others each is asked at least every third second
    assert heard == [("c", State.SUSPECT)]
    await world.run(20_000)
    assert standing(world.drivers["a"])["c"] is State.DEAD
    world.drivers["c"] = gone
    for line in world.lines.values():
        line.connected, line.dial_refused = True, False
    await world.run(20_000)
    assert standing(world.drivers["a"]) == standing(world.drivers["b"]) == dict.fromkeys("abc", State.ALIVE)


async def test_impersonated_and_invalid_messages_are_rejected() -> None:
    (driver,) = World("a").drivers.values()
    with pytest.raises(PeerUnavailable, match="another member's name"):
        driver.on_message("b", write({"v": 1, "cluster": "", "kind": "tell", "from": "c", "to": "a"}))
    with pytest.raises(PeerUnavailable):
        driver.on_message("b", b"[]")
    with pytest.raises(MalformedGossip):
        driver.on_message("b", write({"v": 1, "cluster": "", "kind": "shout", "from": "b", "to": "a"}))
    assert standing(driver) == {"a": State.ALIVE}


async def test_a_member_without_a_link_gets_a_temporary_one() -> None:
    world = World("a")
    told = ["z", 1, 0, "zzzz", "gateway", "", "", "http://z.example:1", True, False, 1, False]
    tell = {"v": 1, "cluster": "", "kind": "tell", "from": "b", "to": "a", "told": [told]}
    world.drivers["a"].on_message("b", write(tell))
    await world.run(3_000)
    assert "http://z.example:1" in world.brought


async def test_the_next_boot_count_exceeds_the_one_that_peers_know() -> None:
    world = World("a")
    told = ["a", 40, 3, "aaaa-older", "voter", "g", "", "", True, False, 1, False]
    tell = {"v": 1, "cluster": "", "kind": "tell", "from": "b", "to": "a", "told": [told]}
    world.drivers["a"].on_message("b", write(tell))
    await world.run(1_000)
    assert world.store[INCARNATION] == "40"


def entries(task: str, fence: Fence, *kinds: Kind) -> list[Entry]:
    return chain(genesis(task), fence, 1, [Draft(kind, b"{}") for kind in kinds])


async def test_only_long_running_ownerships_are_announced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gossip, "AFTER_S", 0.01)
    told: list[tuple[str, int, OwnershipState]] = []
    owner = OwnershipAnnouncer(lambda task, fence, tenure: told.append((task, fence.n, tenure)))
    first = Fence(1, "s")
    for task, kinds in {
        "short": (Kind.DISPATCHED, Kind.CLAIMED, Kind.EVENT, Kind.COMPLETED),
        "passed on": (Kind.DISPATCHED, Kind.CLAIMED, Kind.ORPHANED),
        MEMBERS: (Kind.DISPATCHED, Kind.CLAIMED),
    }.items():
        owner.committed(task, first, entries(task, first, *kinds), len(kinds))
    long = entries("long", first, Kind.DISPATCHED, Kind.CLAIMED, Kind.EVENT, Kind.ORPHANED)
    owner.committed("long", first, long, 2)
    owner.committed("long", first, long, 3)
    await asyncio.sleep(0.05)
    assert told == [("long", 1, OwnershipState.OWNS)]
    owner.committed("long", first, long, 4)
    assert told[1:] == [("long", 1, OwnershipState.LET_GO)]
    again = Fence(2, "s")
    more = [
        *long,
        *chain(tip_of("long", long), again, 1, [Draft(Kind.CLAIMED, b"{}"), Draft(Kind.COMPLETED, b"{}")]),
    ]
    owner.committed("long", again, more, 5)
    await asyncio.sleep(0.05)
    owner.committed("long", again, more, 6)
    assert told[2:] == [("long", 2, OwnershipState.OWNS), ("long", 2, OwnershipState.ENDED)]
    assert not owner._seen, "a gateway passes on every task"


async def test_announcements_over_the_limit_are_withdrawn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gossip, "AFTER_S", 0.0)
    monkeypatch.setattr(gossip, "SEEN_MAX", 1)
    told: asyncio.Queue[tuple[str, OwnershipState]] = asyncio.Queue()
    owner, first = OwnershipAnnouncer(lambda task, _, tenure: told.put_nowait((task, tenure))), Fence(1, "s")
    owner.committed("old", first, entries("old", first, Kind.DISPATCHED, Kind.CLAIMED), 2)
    assert await told.get() == ("old", OwnershipState.OWNS)
    owner.committed("new", first, entries("new", first, Kind.DISPATCHED, Kind.CLAIMED), 2)
    assert [await told.get(), await told.get()] == [("old", OwnershipState.LET_GO), ("new", OwnershipState.OWNS)]


async def test_a_suspects_tasks_are_swept_when_its_lease_expires_and_not_before() -> None:
    world, looked = World("a"), asyncio.Event()
    lease = SimpleNamespace(ttl_ms=120, margin_ms=30)
    rows = [
        SessionRow("s1", "b", 1, "g", "", "", "", True, False, 0, 50, True, False, False, False),
        SessionRow("s0", "b", 0, "g", "", "", "", True, False, 0, 900, True, False, False, False),
    ]
    store = SimpleNamespace(request_sweep=looked.set, refresh_released=lambda _: None)
    card = SessionCard("a", "aaaa", 7, group="g", peer_url=url("a"), ready=True)
    config = SimpleNamespace(lease=lease, join="", gateway=False, peer_urls=[url("a"), url("b")])
    sessions = SimpleNamespace(all_sessions=lambda: rows, card=card)
    replication = SimpleNamespace(now_ms=lambda: world.now_ms)
    parts = (config, replication, SimpleNamespace(replicators={}), sessions, store, Metrics(strict=True))
    hints = GossipAdapter(cast("Any", GossipDeps(*cast("Any", parts))), list, cast("Any", None))
    begun = asyncio.get_running_loop().time()
    b = ["b", 1, 0, "s1", "voter", "g", "", url("b"), True, False, 300, False]
    tell = {"v": 1, "cluster": "", "kind": "tell", "from": "c", "to": "a"}
    hints.on_message("c", write({**tell, "told": [b], "accused": [["b", 1, 0, "c"]]}))
    assert {each["name"]: each["state"] for each in hints.status_report()["members"]} == {
        "a": "alive",
        "b": "suspect",
    }
    await asyncio.wait_for(looked.wait(), 30)
    assert asyncio.get_running_loop().time() - begun >= 0.1
    values = {gauge.name: gauge.value() for gauge in hints.gauges()}
    assert (values["gossip_alive"], values["gossip_suspect"], values["gossip_dead"]) == (1, 1, 0)
