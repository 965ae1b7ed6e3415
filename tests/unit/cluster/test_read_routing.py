"""Routing of reads that the local store cannot serve: the order of replicas, and when a task is not found."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from bridge.consensus.placement import MemberList, choose_voters, hidden
from sidecar.base.errors import PeerUnavailable, StoreUnavailable
from sidecar.cluster.reads import routing as module
from sidecar.cluster.reads.routing import ActiveHandoffPoller, RemoteReads, ReplicaSelector

IDS = ("v1", "v2", "v3", "v4", "v5")
TASK = next(f"t{number}" for number in range(99) if "v1" not in choose_voters(f"t{number}", IDS))
KEEPERS = choose_voters(TASK, IDS)


class Voter:
    """A voter at the other end, as far as these parts look at it."""

    itself = False
    peer = None
    part_bytes = 0

    def __init__(self, voter: str) -> None:
        self.voter, self.url, self.connected = voter, voter, True
        self.has: Any = None
        self.silent = self.slow = False
        self.asked = self.looked_for = 0
        self.work: list[Any] = []

    def shorten_backoff(self) -> None:
        self.looked_for += 1

    async def tell(self) -> Any:
        self.asked += 1
        if self.silent:
            raise PeerUnavailable(f"{self.voter} is silent")
        if self.slow:
            await asyncio.sleep(60)
        return self.has

    async def at_work(self, but_of: object, promised: str, after: str) -> Any:
        await self.tell()
        return self.work


class Members:
    def __init__(self, version: int = 1, members: tuple[str, ...] = IDS) -> None:
        self.list = MemberList(version, members)

    def initial_voter_sets(self, task: str) -> list[tuple[str, ...]]:
        return [choose_voters(task, self.list.members)]

    def hides(self, said: list[str]) -> bool:
        return hidden([self.list], said)


def host(version: int = 1, members: tuple[str, ...] = IDS) -> tuple[RemoteReads, dict[str, Voter]]:
    """The first member's, and the others."""
    list_, voters = Members(version, members), {each: Voter(each) for each in members[1:]}
    links = cast("Any", [*voters.values()])
    replicas = ReplicaSelector(links, lambda: list_.list.members, lambda task: list_.initial_voter_sets(task)[0])
    return RemoteReads(replicas, cast("Any", list_), links, members[0], "a"), voters


async def find(others: RemoteReads) -> Any:
    return await others.find(TASK, "it", lambda peer: cast("Any", peer).tell())


async def test_a_failing_voter_is_demoted_and_a_slow_one_is_not_awaited() -> None:
    others, _ = host()
    first, second, third = [cast("Voter", each) for each in others.replicas.connected_links(TASK)]
    first.silent, second.slow, third.has = True, True, "it"
    assert await find(others) == "it"
    assert others.replicas.connected_links(TASK)[-1] is cast("Any", first)
    assert first.asked == second.asked == third.asked == 1


async def test_a_task_unknown_to_a_majority_of_its_voters_is_not_found() -> None:
    others, voters = host()
    assert await find(others) is None
    assert [voters[each].asked for each in KEEPERS] == [1, 1, 1]
    assert sum(each.asked for each in voters.values()) == 3, "nobody else can have it"
    voters[KEEPERS[0]].silent = True
    assert await find(others) is None
    voters[KEEPERS[1]].connected = False
    with pytest.raises(StoreUnavailable, match="2 of 3 voters do not answer"):
        await find(others)


async def test_a_reconnecting_voter_is_awaited_before_not_found() -> None:
    others, voters = host()
    back, lost = voters[KEEPERS[0]], voters[KEEPERS[1]]
    back.connected = lost.connected = False
    back.has = "it"
    asyncio.get_running_loop().call_later(0.1, setattr, back, "connected", True)
    assert await find(others) == "it"
    assert back.looked_for, "it did not wait for its turn to be dialled"


async def test_after_a_list_change_all_members_are_queried() -> None:
    others, voters = host(version=7)
    (stranger,) = [each for each in voters.values() if each.voter not in KEEPERS]
    stranger.has = "from before"
    voters[KEEPERS[0]].connected = False
    assert await find(others) == "from before"
    assert stranger in cast("Any", others.replicas.connected_links(TASK)), "it is remembered where that is"
    stranger.has = None
    assert await find(others) is None, "what one alone may have is not committed"
    voters[KEEPERS[1]].connected = False
    with pytest.raises(StoreUnavailable):
        await find(others)


def journal(seqs: int) -> list[Any]:
    return [SimpleNamespace(seq=seq) for seq in range(1, seqs + 1)]


async def test_no_read_ends_before_an_earlier_read_at_this_host() -> None:
    others, _ = host()
    first, second, third = [cast("Voter", each) for each in others.replicas.connected_links(TASK)]

    async def read(after: int) -> list[int]:
        async def ask(peer: Any) -> Any:
            return [each for each in await peer.tell() or [] if each.seq > after]

        return [each.seq for each in await others.entries(TASK, "it", after, ask)]

    first.has, second.has, third.has = journal(3), journal(9), journal(9)
    assert await read(0) == [1, 2, 3]
    assert await read(3) == []
    assert second.asked + third.asked == 0, "nobody has seen more of it"
    others.record_position(TASK, cast("Any", journal(7)))
    assert await read(0) == [1, 2, 3]
    assert await read(3) == [4, 5, 6, 7, 8, 9], "its next piece comes from who has one"
    second.connected = False
    third.silent = True
    assert await read(0) == [1, 2, 3]
    with pytest.raises(StoreUnavailable):
        await read(3)
    first.has = journal(9)
    assert await read(3) == [4, 5, 6, 7, 8, 9]


async def test_read_positions_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "READ_POSITIONS_MAX", 3)
    others, _ = host()
    for number in range(10):
        others.record_position(f"t{number}", cast("Any", journal(5)))
        others.record_position(f"t{number}", cast("Any", journal(2)))
    assert 1 <= len(others._read_positions) <= 3
    assert set(others._read_positions.values()) == {5}


async def test_an_idle_subscribed_sidecar_does_not_poll_for_work() -> None:
    others, voters = host()
    work = ActiveHandoffPoller(others.replicas, lambda _: None)
    work.is_subscribed = lambda: True
    asked = []
    for idle in (False, True):
        work.idle = lambda idle=idle: idle  # type: ignore[misc]
        before = sum(each.asked for each in voters.values())
        for but_of in ({"s1", "me"}, {"s1"}) * 3:  # the supervisor looks at its own now and then
            assert await work.poll_voter(but_of, "me") == []
        asked.append(sum(each.asked for each in voters.values()) - before)
    assert asked == [6, 1]
    work.poll_soon()
    await work.poll_voter({"s1", "me"}, "me")
    assert sum(each.asked for each in voters.values()) == 8
    work.idle = lambda: False
    await work.poll_voter({"s1"}, "me")
    assert sum(each.asked for each in voters.values()) == 9, "it may own something since"


async def test_a_reconnecting_voter_is_awaited_and_an_absent_one_only_briefly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    others, voters = host(members=IDS[:3])
    for each in voters.values():
        each.connected, each.has = False, "it"
    back = voters["v2"]
    asyncio.get_running_loop().call_later(0.1, setattr, back, "connected", True)
    assert await others.every("it", lambda peer: cast("Any", peer).tell(), missing=1) == {"v2": "it"}
    assert back.looked_for, "it did not wait for its turn to be dialled"
    back.connected = False
    monkeypatch.setattr(module, "BACK_S", 0.1)
    with pytest.raises(StoreUnavailable, match="2 of 3 members do not answer"):
        await others.every("it", lambda peer: cast("Any", peer).tell(), missing=1)


async def test_only_a_voter_lost_during_a_request_is_queried_again() -> None:
    others, voters = host(members=IDS[:3])
    back, lost = voters["v2"], voters["v3"]
    back.connected, back.has, lost.silent = False, "it", True
    asyncio.get_running_loop().call_later(0.1, setattr, back, "connected", True)
    assert await others.every("it", lambda peer: cast("Any", peer).tell(), missing=1) == {"v2": "it"}
    asked = lost.asked
    assert asked > 1
    lost.silent, lost.has = False, "too"
    assert await others.every("it", lambda peer: cast("Any", peer).tell(), missing=0) == {"v2": "it", "v3": "too"}
    assert (back.asked, lost.asked) == (2, asked + 1)


async def test_a_host_cut_off_from_all_voters_does_not_blame_the_last_one() -> None:
    others, voters = host()
    for each in voters.values():
        each.silent = True
    with pytest.raises(StoreUnavailable, match=r"none of its voters is reachable \(v\d is silent\)"):
        await others.replicas.request("it", lambda peer: cast("Any", peer).tell(), TASK)
    assert all(voters[each].asked for each in KEEPERS)


async def test_a_silent_voter_is_not_waited_for_twice_in_one_round(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each wait is two seconds, of the five that a stock client has."""
    monkeypatch.setattr(module, "BACK_S", 0.0)
    others, voters = host(members=IDS[:3])
    voters["v2"].silent, voters["v3"].connected = True, False
    with pytest.raises(StoreUnavailable, match="2 of 3 voters do not answer"):
        await find(others)
    assert voters["v2"].asked == 1


# A member recovers while a read waits for another one that stays down.


async def test_it_is_asked_without_waiting_for_the_one_that_hangs() -> None:
    others, voters = host(members=IDS[:3])
    hanging, back = voters["v2"], voters["v3"]
    hanging.slow, back.connected, back.has = True, False, "it"
    asyncio.get_running_loop().call_later(0.1, setattr, back, "connected", True)
    async with asyncio.timeout(30):
        said = await others.every("it", lambda peer: Voter.tell(cast("Any", peer)), missing=1)
    assert said == {"v3": "it"}
    assert (hanging.asked, back.asked) == (1, 1)
    assert back.looked_for
