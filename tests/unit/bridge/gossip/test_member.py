"""Merging member records is order-independent and monotonic."""

from hypothesis import given

from bridge.gossip.member import (
    Member,
    merge_members,
)
from tests.unit.bridge.gossip.records import members


@given(members, members, members)
def test_merging_is_commutative_associative_and_idempotent(one: Member, two: Member, three: Member) -> None:
    assert merge_members(one, two) == merge_members(two, one)
    assert merge_members(merge_members(one, two), three) == merge_members(one, merge_members(two, three))
    assert merge_members(one, one) == one
    assert merge_members(merge_members(one, two), one) == merge_members(one, two)
