"""Suspected members refute, absent members rejoin, and departed members are left alone."""

from hypothesis import given, settings
from hypothesis import strategies as st

from bridge.gossip.effect import NameTaken, PersistBootCount
from bridge.gossip.member import Incarnation, State
from bridge.gossip.member_table import StateChange
from bridge.gossip.message import Kind, Message, build
from bridge.gossip.owners import OwnershipState
from bridge.journal import Fence
from tests.unit.bridge.gossip.circle import PERIOD, alone, ping, sends, settled
from tests.unit.bridge.gossip.records import accused, told


def test_an_accused_member_learns_of_it_and_refutes() -> None:
    me = alone()
    (ack,) = sends(me.receive(ping("a", accused=(("me", accused(3, 0, "x")),)), 0, 1))
    assert me.me.incarnation == Incarnation(3, 1)
    assert [row[:3] for row in ack.message["told"]] == [["me", 3, 1], ["a", 1, 0]] or ack.message["told"][0][
        2
    ] == 1
    assert me.health_score == 1
    # Refuted long ago: the sender of the stale rumour is corrected, and nothing else happens.
    me.tick(1_000, 1)
    (ack,) = sends(me.receive(ping("a", accused=(("me", accused(3, 0, "x")),)), 1_000, 1))
    assert (me.me.incarnation, ack.message["told"][0][2]) == (Incarnation(3, 1), 1)
    # Conversely, a suspected member is informed of the suspicion.
    me.receive(ping("b", accused=(("a", accused(1, 0, "b")),)), 1_100, 1)
    (ack,) = sends(me.receive(ping("a", statuses=()), 1_200, 1))
    assert ack.message["accused"][0] == ["a", 1, 0, "b"]


def test_a_boot_count_lost_from_disk_is_exceeded_and_stored() -> None:
    me = alone()
    effects = me.receive(ping("a", accused=(("me", accused(9, 4, "x")),)), 0, 1)
    assert PersistBootCount(9) in effects
    assert me.me.incarnation == Incarnation(9, 5)
    effects = me.receive(ping("a", statuses=(told("me", 9, 7, session="before"),)), 10, 1)
    assert NameTaken("before") in effects
    assert me.me.incarnation == Incarnation(9, 8)


def test_a_live_member_reported_as_departed_learns_of_it_and_refutes() -> None:
    me = alone()
    (ack,) = sends(me.receive(ping("a", statuses=(told("a"), me.me._replace(left=True))), 0, 1))
    assert me.me.incarnation == Incarnation(3, 1)
    assert ack.message["told"][0][:3] == ["me", 3, 1]
    left = told("a", 1, 5, left=True)
    me.receive(ping("b", statuses=(left,)), 10, 1)
    (ack,) = sends(me.receive(ping("a", statuses=(told("a", 1, 0),)), 20, 1))
    assert ["a", 1, 5] in [row[:3] for row in ack.message["told"]]


def test_an_own_status_shortened_by_an_earlier_version_is_no_conflict() -> None:
    me = alone()
    me.receive(ping("a", statuses=(me.me._replace(capacity=0, url=""),)), 0, 1)
    assert me.me.incarnation == Incarnation(3, 0)


def test_two_under_one_name_do_not_outbid_each_other_faster_than_once_a_period() -> None:
    me = alone()
    for number in range(50):
        word = me.me.incarnation.version + 1
        me.receive(ping("a", statuses=(told("me", 3, word, session="copy"),)), number * 10, 1)
    assert me.me.incarnation == Incarnation(3, 2)
    assert (
        me.receive(ping("me", statuses=(told("me", 3, 9, session="copy"),)), 600, 1) == []
    )  # its own name: no answer
    assert me.receive(ping("me", statuses=(told("me", 3, 9, session="copy"),)), 2_000, 1) == [NameTaken("copy")]


def test_the_version_overflows_into_the_boot_count() -> None:
    me = alone()
    effects = me.receive(ping("a", accused=(("me", accused(3, 2**53 - 1, "x")),)), 0, 1)
    assert me.me.incarnation == Incarnation(4, 0)
    assert PersistBootCount(4) in effects


def test_an_echo_of_its_own_status_is_no_conflict() -> None:
    me = alone()
    assert me.receive(ping("me", statuses=(me.me, told("me", 2, 99, session="earlier"))), 0, 1) == []
    assert me.me.incarnation == Incarnation(3, 0)


def test_a_healed_partition_is_noticed_though_all_across_were_dead() -> None:
    circle = settled("a", "b", "c", "d", "e")
    sides = {name: name in "ab" for name in "abcde"}
    circle.passes = lambda sender, send: bool(send.to) and sides[sender] == sides[send.to]
    circle.members["a"].announce("t1", Fence(1, "a1"), OwnershipState.OWNS)
    circle.members["e"].announce("t2", Fence(1, "e1"), OwnershipState.OWNS)
    circle.run(120 * PERIOD)
    assert circle.members["a"].members.state("e") is circle.members["e"].members.state("a") is State.DEAD
    circle.seen.clear()
    circle.passes = lambda sender, send: bool(send.to)  # not even seeds are greeted
    circle.run(12 * PERIOD)
    assert all(set(circle.states(name).values()) == {State.ALIVE} for name in "abcde")
    assert not [
        effect for _, effect in circle.seen if isinstance(effect, StateChange) and effect.after is State.DEAD
    ]
    for member in circle.members.values():
        assert [record is not None for record in map(member.owners.get, ("t1", "t2"))] == [True, True]


def test_a_restart_supersedes_all_records_of_the_previous_boot() -> None:
    circle = settled("a", "b", "c")
    circle.down["c"] = None
    circle.run(40 * PERIOD)
    assert set(circle.states("c").values()) == {State.DEAD}
    del circle.down["c"]
    circle.add(told("c", 2))
    circle.run(2 * PERIOD)
    assert set(circle.states("c").values()) == {State.ALIVE}


def test_only_status_changes_are_broadcast() -> None:
    circle = settled("a", "b", "c")
    me = circle.members["a"]
    me.set_status(me.me)
    assert me.me.incarnation == Incarnation(1, 0)
    me.set_status(
        told("other name", 7, 7, session="other", peer_url=me.me.peer_url, ready=True, capacity=5, left=True)
    )
    assert (me.me.name, me.me.incarnation, me.me.session, me.me.left) == ("a", Incarnation(1, 1), "a1", False)
    circle.run(PERIOD)
    for name in "bc":
        member = circle.members[name].members.get("a")
        assert member is not None
        assert (member.status.ready, member.status.capacity) == (True, 5)
    assert circle.seen == []


def test_capacity_changes_are_sent_soon_and_exhaustion_at_once() -> None:
    me = alone()
    facts = me.me._replace(capacity=5)
    me.set_status(facts)
    assert me.me.capacity == 5
    for capacity in (4, 3, 2, 3, 2):
        me.set_status(facts._replace(capacity=capacity))
        assert me.me.capacity == 5
    for second in range(11):
        me.tick(second * PERIOD, 1)
    assert (me.me.capacity, me.me.incarnation.version) == (2, 2)
    me.set_status(facts._replace(capacity=0))
    assert (me.me.capacity, me.me.incarnation.version) == (0, 3)
    me.set_status(facts._replace(capacity=0, draining=True))
    assert (me.me.draining, me.me.incarnation.version) == (True, 4)


def test_a_leaving_member_announces_it_and_is_not_probed() -> None:
    circle = settled("a", "b", "c", "d")
    me = circle.members["d"]
    me.leave()
    assert not me.is_idle
    circle.run(5 * PERIOD)
    assert me.is_idle
    assert set(circle.states("d").values()) == {State.LEFT}
    circle.sent.clear()
    circle.run(20 * PERIOD)
    assert not [send for name, send in circle.sent if name == "d" or send.to == "d"]
    # It still answers who asks, refutes nothing and fights for nothing.
    news = {"statuses": (told("x"), told("d", 9, session="next")), "accused": (("d", accused(5, 0, "x")),)}
    value = ping("x", **news) | {"to": "d"}
    assert [send.message["kind"] for send in sends(me.receive(value, circle.now_ms, 1))] == ["ack"]
    assert (
        sends(me.receive(build(Message(Kind.SYNC, "x", "d", members=(1,), owners=(1,))), circle.now_ms, 1)) == []
    )
    assert me.me.incarnation == Incarnation(1, 1)
    circle.run(5 * PERIOD)
    assert me.is_idle


@settings(max_examples=8, deadline=None)
@given(st.lists(st.tuples(st.integers(1, 20), st.integers(0, 4)), max_size=8))
def test_one_accuser_never_makes_a_responsive_member_dead(
    said: list[tuple[int, int]],
) -> None:
    circle = settled("a", "b", "c", "d")
    for periods, word in said:
        circle.run(periods * PERIOD)
        for name in "bc":
            value = ping("a", statuses=(), accused=(("d", accused(1, word, "a")),)) | {"to": name}
            circle.carry_out(name, circle.members[name].receive(value, circle.now_ms, circle.draw()))
    circle.run(40 * PERIOD)
    assert not [
        effect for _, effect in circle.seen if isinstance(effect, StateChange) and effect.after is State.DEAD
    ]
    assert set(circle.states("d").values()) == {State.ALIVE}
