"""Member states: suspect after one report, dead after two and a timeout, alive on refutation, then dropped."""

from hypothesis import given
from hypothesis import strategies as st

from bridge.gossip.member import Accusation, Incarnation, Role, State
from bridge.gossip.member_table import MemberTable, StateChange
from bridge.gossip.prng import SplitMix64
from bridge.gossip.timing import GossipTiming
from tests.unit.bridge.gossip.records import accused, told

LONG = 10**9


def roster(*names: str, members_max: int = 100) -> MemberTable:
    known = MemberTable(told("me"), GossipTiming(), members_max)
    for name in names:
        assert known.merge_status(told(name), 0, SplitMix64(1)) == (True, [StateChange(name, None, State.ALIVE)])
    return known


def accuse(known: MemberTable, name: str, *by: str, word: int = 0, now_ms: int = 0) -> list[StateChange]:
    news, moved = known.merge_accusation(name, accused(1, word, *by), now_ms)
    assert news
    return moved


def kill(known: MemberTable, name: str) -> None:
    accuse(known, name, "x", "y", "z")
    assert known.overdue(LONG) == [StateChange(name, State.SUSPECT, State.DEAD)]


def test_one_accuser_is_not_enough_and_two_are_after_a_while() -> None:
    known = roster("a", "b", "c", "d")
    assert accuse(known, "a", "b", now_ms=1_000) == [StateChange("a", State.ALIVE, State.SUSPECT)]
    assert known.overdue(LONG) == []
    assert accuse(known, "a", "c") == []
    wait = GossipTiming().suspicion_ms(5, 2)
    assert known.overdue(1_000 + wait - 1) == []
    assert known.overdue(1_000 + wait) == [StateChange("a", State.SUSPECT, State.DEAD)]
    assert known.dead.names() == ["a"]
    assert known.overdue(LONG) == []


def test_a_third_accuser_shortens_the_timeout() -> None:
    known = roster("a", "b", "c", "d")
    accuse(known, "a", "b", "c", "d")
    assert known.overdue(GossipTiming().suspicion_ms(5, 3) - 1) == []
    assert known.overdue(GossipTiming().suspicion_ms(5, 3)) != []


def test_a_lone_member_declares_a_death_by_itself() -> None:
    known = roster("a", "b")
    accuse(known, "a", "me")
    accuse(known, "b", "me")
    assert len(known.alive) == 0
    assert known.overdue(GossipTiming().suspicion_ms(3, 1) - 1) == []
    assert known.overdue(GossipTiming().suspicion_ms(3, 1)) == [
        StateChange("a", State.SUSPECT, State.DEAD),
        StateChange("b", State.SUSPECT, State.DEAD),
    ]


def test_only_its_own_newer_status_revives_a_member() -> None:
    known = roster("a", "b", "c")
    accuse(known, "a", "b")
    assert known.merge_status(told("a"), 0, SplitMix64(1)) == (False, [])
    assert known.merge_status(told("a", 1, 1), 0, SplitMix64(1)) == (
        True,
        [StateChange("a", State.SUSPECT, State.ALIVE)],
    )
    accuse(known, "a", "b", "c", word=1)
    known.overdue(LONG)
    assert known.merge_status(told("a", 1, 1), 0, SplitMix64(1)) == (False, [])
    # It restarted: its new life is above everything that was said of the old one.
    assert known.merge_status(told("a", 2, 0), 0, SplitMix64(1)) == (
        True,
        [StateChange("a", State.DEAD, State.ALIVE)],
    )
    assert known.dead.names() == []


def test_an_old_accusation_is_ignored() -> None:
    known = roster("a", "b")
    known.merge_status(told("a", 1, 5), 0, SplitMix64(1))
    assert known.merge_accusation("a", accused(1, 4, "b"), 0) == (True, [])  # known, and refuted
    assert known.state("a") is State.ALIVE
    assert known.merge_accusation("a", accused(1, 3, "b"), 0) == (False, [])
    assert known.merge_accusation("nobody", accused(1, 3, "b"), 0) == (False, [])


def test_a_departed_member_is_not_suspected_and_returns_with_a_new_boot_count() -> None:
    known = roster("a", "b")
    assert known.merge_status(told("a", 1, 1, left=True), 0, SplitMix64(1)) == (
        True,
        [StateChange("a", State.ALIVE, State.LEFT)],
    )
    assert accuse(known, "a", "b", word=9) == []
    assert known.overdue(LONG) == []
    assert known.merge_status(told("new", left=True), 0, SplitMix64(1)) == (False, [])
    assert known.merge_status(told("a", 2), 0, SplitMix64(1))[1] == [StateChange("a", State.LEFT, State.ALIVE)]


def test_a_direct_message_restarts_a_suspects_timeout() -> None:
    known = roster("a", "b", "c")
    accuse(known, "a", "b", "c")
    known.record_contact("a", 50_000)
    known.record_contact("b", 50_000)
    assert known.overdue(50_000 + GossipTiming().suspicion_ms(4, 2) - 1) == []
    # While this member stands still nobody's time runs.
    known.slept(7_000)
    assert known.overdue(57_000 + GossipTiming().suspicion_ms(4, 2) - 1) == []
    assert known.overdue(57_000 + GossipTiming().suspicion_ms(4, 2)) != []


def test_every_member_is_probed_once_per_round() -> None:
    known = roster("a", "b", "c", "d")
    accuse(known, "b", "a")
    kill(known, "d")
    draws = SplitMix64(3)
    turns = [known.next_turn(draws) for _ in range(30)]
    rounds = [{*turns[start : start + 3]} for start in range(3, 30, 3)]
    assert all(each == {"a", "b", "c"} for each in rounds)
    assert len({tuple(turns[start : start + 3]) for start in range(0, 30, 3)}) > 2
    known.probe_next("c")
    assert known.next_turn(draws) == "c"
    assert roster().next_turn(draws) is None


def test_the_longest_departed_member_is_evicted_only_when_the_table_is_full() -> None:
    known = roster("a", "b", "c", members_max=4)
    assert known.merge_status(told("d"), 0, SplitMix64(1)) == (False, [])
    known.merge_status(told("b", 1, 1, left=True), 0, SplitMix64(1))
    kill(known, "a")
    assert known.merge_status(told("d"), 0, SplitMix64(1)) == (
        True,
        [StateChange("b", State.LEFT, None), StateChange("d", None, State.ALIVE)],
    )
    assert known.merge_status(told("e"), 0, SplitMix64(1))[1][0] == StateChange("a", State.DEAD, None)
    assert (known.get("a"), known.state("a"), known.dead.names()) == (None, None, [])
    assert [(member.status.name, state) for member, state in known.all()] == [
        (name, State.ALIVE) for name in ("c", "d", "e", "me")
    ]


def test_equal_live_members_give_equal_digests() -> None:
    one, other = roster("a", "b", "c"), roster("c", "a")
    assert one.buckets.root != other.buckets.root
    kill(one, "b")
    assert one.buckets.root == other.buckets.root
    accuse(one, "a", "c")
    assert one.buckets.root != other.buckets.root
    accuse(other, "a", "x")
    assert one.buckets.root == other.buckets.root
    one.set_own_status(told("me", 1, 1))
    assert one.buckets.root != other.buckets.root
    assert len(one) == len(other) == 3


def test_a_departed_member_reports_itself_as_left() -> None:
    known = roster("a")
    known.set_own_status(told("me", 1, 1, left=True))
    assert known.state("me") is State.LEFT


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 60_000)), max_size=30))
def test_no_live_member_is_declared_dead_by_one_accuser(said: list[tuple[int, int]]) -> None:
    """Whatever one accuser says, as often as it likes: while others live, its word alone kills nobody."""
    known = roster("a", "b", "liar")
    now = 0
    for word, later in said:
        now += later
        known.merge_accusation("a", Accusation(Incarnation(1, word), ("liar",)), now)
        assert known.overdue(now) == []
    assert known.state("a") in (State.ALIVE, State.SUSPECT)
    assert known.overdue(LONG) == []


def test_a_non_voter_probes_only_voters() -> None:
    known = MemberTable(told("me", role=Role.STANDBY), GossipTiming())
    for name, role in (("a", Role.VOTER), ("b", Role.VOTER), ("c", Role.STANDBY), ("d", Role.GATEWAY)):
        known.merge_status(told(name, role=role), 0, SplitMix64(1))
    assert sorted(known.contacts.names()) == ["a", "b"]
    assert {known.next_turn(SplitMix64(drawn)) for drawn in range(20)} == {"a", "b"}
    accuse(known, "a", "b")
    assert known.contacts.names() == ["b"]
    assert {known.next_turn(SplitMix64(drawn)) for drawn in range(20)} == {"a", "b"}, "also if it is suspected"
    assert known.prober_count("a") == 4
    accuse(known, "c", "b")
    assert known.prober_count("c") == 1
    assert known.overdue(LONG) == [StateChange("c", State.SUSPECT, State.DEAD)], "nobody else could accuse it"
    known.merge_status(told("d", 2, role=Role.VOTER), 0, SplitMix64(1))
    assert sorted(known.contacts.names()) == ["b", "d"], "it came back with a vote"


def test_non_voters_take_turns_with_the_voters() -> None:
    """However many there are, a voter is asked by all of them together once in a period."""
    standby = MemberTable(told("me", role=Role.STANDBY), GossipTiming())
    assert standby.probe_spacing == 1
    for at in range(3):
        standby.merge_status(told(f"v{at}", role=Role.VOTER), 0, SplitMix64(1))
    assert standby.probe_spacing == 1
    for at in range(6):
        standby.merge_status(told(f"s{at}", role=Role.STANDBY), 0, SplitMix64(1))
    assert standby.probe_spacing == 3
    voter = MemberTable(told("me", role=Role.VOTER), GossipTiming())
    for at in range(9):
        voter.merge_status(told(f"s{at}", role=Role.STANDBY), 0, SplitMix64(1))
    assert voter.probe_spacing == 1
