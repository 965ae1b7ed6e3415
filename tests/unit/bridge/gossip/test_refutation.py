"""Suspected members refute, absent members rejoin, and departed members are left alone."""

from bridge.gossip.member import Incarnation
from tests.unit.bridge.gossip.circle import alone, ping, sends
from tests.unit.bridge.gossip.records import told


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
