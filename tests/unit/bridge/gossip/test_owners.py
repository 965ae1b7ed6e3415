"""Owner records merge by fence, stay ended, are bounded, and do not reappear indefinitely once dropped."""

from typing import Any

import pytest
from hypothesis import given

from bridge.errors import MalformedGossip
from bridge.gossip.owners import (
    ENDED_MAX,
    WATERMARKS_MAX,
    OwnershipRecord,
    OwnershipState,
    OwnerView,
    Stamp,
    merge_ownership,
    owned_row,
    read_owned,
)
from bridge.journal import Fence
from bridge.jsontext import parse, write
from tests.unit.bridge.gossip.records import owned, ownerships


def view(me: str = "me", records_max: int = 4) -> OwnerView:
    return OwnerView(me, records_max)


def hear(seen: OwnerView, *records: OwnershipRecord, first_hand: bool = False) -> list[OwnershipRecord | None]:
    return [seen.merge(record, 1, first_hand=first_hand) for record in records]


def test_the_highest_fence_owns_and_an_end_stays_an_end() -> None:
    one, two = owned("t", 1, "a", 1), owned("t", 2, "b", 9)
    assert merge_ownership(one, two) == two
    ended = one._replace(stamp=Stamp(1, 2), state=OwnershipState.ENDED)
    assert merge_ownership(one, ended) == ended
    # A higher fence on top of an end is a seal.
    assert merge_ownership(ended, two) == two._replace(state=OwnershipState.ENDED)
    # What was let go is owned again under a higher fence only.
    free = one._replace(state=OwnershipState.LET_GO)
    assert merge_ownership(one, free).state is OwnershipState.LET_GO
    assert merge_ownership(free, two) == two


def test_an_update_is_forwarded_once() -> None:
    seen = view()
    first, end = owned("t", 1, "a", 1), owned("t", 1, "a", 2, OwnershipState.ENDED)
    assert hear(seen, first, first, end, first, end) == [first, None, end, None, None]
    assert seen.get("t") == end
    assert (len(seen), seen.active(), seen.get("other")) == (1, [], None)


def test_an_owner_numbers_its_announcements() -> None:
    seen = view()
    first = seen.announce("t", Fence(1, "s"), OwnershipState.OWNS, 7)
    assert first == OwnershipRecord("t", Fence(1, "s"), "me", Stamp(7, 1))
    assert seen.announce("t", Fence(1, "s"), OwnershipState.ENDED, 7) == OwnershipRecord(
        "t", Fence(1, "s"), "me", Stamp(7, 2), OwnershipState.ENDED
    )
    # Another has claimed it meanwhile: letting go under a lower fence changes nothing.
    hear(seen, owned("u", 5, "a", 1))
    assert seen.announce("u", Fence(4, "s"), OwnershipState.LET_GO, 7) == owned("u", 5, "a", 1)


def test_memory_is_bounded_and_ended_records_are_evicted_first() -> None:
    seen = view()
    hear(seen, owned("t1", 1, "a", 1), owned("t2", 1, "a", 2), owned("t3", 1, "a", 3), owned("t4", 1, "b", 1))
    hear(
        seen,
        owned("t2", 1, "a", 4, OwnershipState.ENDED),
        owned("t1", 1, "a", 5, OwnershipState.ENDED),
        owned("t5", 1, "b", 2),
    )
    assert [seen.get(task) is not None for task in ("t1", "t2", "t3", "t4", "t5")] == [
        True,
        False,
        True,
        True,
        True,
    ]
    hear(seen, owned("t6", 1, "b", 3))
    # Nothing is over any more: then the oldest of what others own.
    assert seen.announce("mine", Fence(1, "s"), OwnershipState.OWNS, 1)
    assert [record.task for record in seen.active()] == ["t4", "t5", "t6", "mine"]


def test_own_active_records_are_never_evicted() -> None:
    seen = view(records_max=2)
    for number in range(4):
        seen.announce(f"t{number}", Fence(1, "s"), OwnershipState.OWNS, 1)
    assert len(seen) == 4
    hear(seen, owned("x", 1, "a", 1))
    assert [record.task for record in seen.active()] == ["t0", "t1", "t2", "t3"]


def test_an_evicted_record_does_not_return() -> None:
    seen = view()
    records = [owned(f"t{number}", 1, "a", number, OwnershipState.ENDED) for number in range(1, 6)]
    hear(seen, *records)
    assert seen.get("t1") is None
    # The record of its end, and that of its life before which some member still has.
    assert hear(seen, records[0], owned("t1", 1, "a", 1)) == [None, None]
    # Another owner's, or this owner's later ones, are news.
    assert hear(seen, owned("t1", 2, "b", 1)) == [owned("t1", 2, "b", 1)]
    assert hear(seen, owned("t9", 1, "a", 9, OwnershipState.ENDED)) != [None]


def test_ended_records_do_not_displace_active_ones() -> None:
    seen, living = OwnerView("me"), owned("long", 1, "a", 1)
    ended = [owned(f"t{number}", 1, "a", number + 2, OwnershipState.ENDED) for number in range(2 * ENDED_MAX)]
    hear(seen, living, *ended)
    assert (len(seen), seen.active()) == (ENDED_MAX + 1, [living])
    assert hear(seen, ended[0]._replace(state=OwnershipState.OWNS)) == [None]


def test_a_first_hand_ownership_record_is_always_accepted() -> None:
    seen = view()
    hear(seen, *(owned(f"t{number}", 1, "a", number, OwnershipState.ENDED) for number in range(2, 8)))
    old = owned("t1", 1, "a", 1)
    assert hear(seen, old) == [None]
    assert hear(seen, old._replace(state=OwnershipState.ENDED), first_hand=True) == [None]
    assert hear(seen, old, first_hand=True) == [old]


def test_an_owner_denies_a_handoff_that_it_does_not_own() -> None:
    seen = view()
    lost = owned("t", 3, "me", 8)
    (denied,) = hear(seen, lost)
    assert denied == lost._replace(stamp=Stamp(1, 1), state=OwnershipState.LET_GO)
    # Where the record is still believed, that is news, and at the owner it is settled.
    assert merge_ownership(lost, denied) == denied._replace(stamp=lost.stamp)
    assert hear(seen, lost, owned("u", 1, "me", 1, OwnershipState.ENDED)) == [
        lost._replace(state=OwnershipState.LET_GO),
        None,
    ]
    assert hear(seen, lost) == [None]


def test_a_member_that_is_forgotten_takes_its_records_along() -> None:
    seen = view()
    hear(seen, *(owned(f"t{number}", 1, "a", number, OwnershipState.ENDED) for number in range(1, 6)))
    hear(seen, owned("u", 1, "b", 1), owned("v", 1, "a", 9))
    seen.forget("a")
    assert [seen.get(task) is None for task in ("t4", "t5", "u", "v")] == [True, True, False, True]
    assert hear(seen, owned("t1", 1, "a", 1)) != [None]
    seen.forget("never heard of")
    assert len(seen) == 2


def test_watermarks_are_bounded_too() -> None:
    seen = view(records_max=1)
    for number in range(WATERMARKS_MAX + 3):
        hear(
            seen,
            owned("t", 1, f"n{number}", 1, OwnershipState.ENDED),
            owned("u", 1, f"n{number}", 2, OwnershipState.ENDED),
        )
    assert len(seen._watermark) == WATERMARKS_MAX
    assert "n0" not in seen._watermark


def test_only_active_ownerships_are_compared_between_members() -> None:
    one, two = view(), view("other")
    hear(one, owned("t", 1, "a", 1), owned("u", 1, "a", 2), owned("u", 1, "a", 3, OwnershipState.ENDED))
    hear(two, owned("t", 1, "a", 1))
    assert one.buckets.root == two.buckets.root != 0
    hear(two, owned("t", 1, "a", 4, OwnershipState.LET_GO))
    assert two.buckets.root == 0


def test_records_arrive_as_they_were_sent() -> None:
    record = owned("t", 4, "a", 5, OwnershipState.ENDED)
    assert read_owned(parse(write(owned_row(record)))) == record
    assert read_owned([*owned_row(record), "more"]) == record


@pytest.mark.parametrize("place", range(7))
@pytest.mark.parametrize("wrong", [None, -1, [], "", 2**53, "\n"])
def test_a_record_with_a_wrong_field_is_refused(place: int, wrong: Any) -> None:
    row = owned_row(owned("t", 4, "a", 5))
    row[place] = wrong
    with pytest.raises(MalformedGossip):
        read_owned(row)


@given(ownerships, ownerships, ownerships)
def test_merging_is_commutative_associative_and_idempotent(
    one: OwnershipRecord, two: OwnershipRecord, three: OwnershipRecord
) -> None:
    assert merge_ownership(one, two) == merge_ownership(two, one)
    assert merge_ownership(merge_ownership(one, two), three) == merge_ownership(one, merge_ownership(two, three))
    assert merge_ownership(one, one) == one
    assert merge_ownership(merge_ownership(one, two), one) == merge_ownership(one, two)


@given(ownerships, ownerships)
def test_no_record_goes_back(one: OwnershipRecord, two: OwnershipRecord) -> None:
    both = merge_ownership(one, two)
    assert both.fence == max(one.fence, two.fence)
    assert (both.state is OwnershipState.ENDED) == (OwnershipState.ENDED in (one.state, two.state))
