"""Merging member records is order-independent and monotonic."""

from itertools import permutations
from typing import Any

import pytest
from hypothesis import given

from bridge.errors import MalformedGossip
from bridge.gossip.member import (
    MOVES,
    Member,
    MemberEvent,
    MemberStatus,
    Role,
    State,
    accused_row,
    implied_event,
    merge_accusations,
    merge_members,
    newer,
    read_accused,
    read_status,
    status_row,
)
from bridge.jsontext import parse, write
from tests.unit.bridge.gossip.records import accusations, accused, members, told, words

FULL = told(
    "n", 3, 4, role=Role.VOTER, group="writers", url="https://a", ready=True, draining=True, capacity=7, left=True
)


def test_a_status_is_superseded_only_by_a_newer_one_from_the_member() -> None:
    member = Member(told("m", 1, 4), accused(1, 4, "a"))
    assert implied_event(member) is MemberEvent.ACCUSED
    assert implied_event(merge_members(member, Member(told("m", 1, 4, capacity=9)))) is MemberEvent.ACCUSED
    assert implied_event(merge_members(member, Member(told("m", 1, 5)))) is MemberEvent.REFUTED
    # A restart refutes everything that was said of the life before, whatever was counted in it.
    assert implied_event(merge_members(member, Member(told("m", 2, 0)))) is MemberEvent.REFUTED
    assert implied_event(merge_members(member, Member(told("m", 1, 5, left=True)))) is MemberEvent.LEFT


def test_a_member_that_left_is_not_suspected() -> None:
    assert implied_event(Member(told("m", 1, 5, left=True), accused(1, 7, "a"))) is MemberEvent.LEFT
    assert MemberEvent.ACCUSED not in MOVES[State.LEFT]


def test_only_a_dead_or_departed_member_can_revive_itself() -> None:
    for state in (State.DEAD, State.LEFT):
        assert [news for news, after in MOVES[state].items() if after is State.ALIVE] == [MemberEvent.REFUTED]
    assert [state for state in State if MOVES[state].get(MemberEvent.OVERDUE) is State.DEAD] == [State.SUSPECT]


def test_accusations_of_one_incarnation_add_up_and_stay_bounded() -> None:
    one, two, three, four = (accused(1, 0, name) for name in "dcba")
    for order in permutations((one, two, three, four)):
        both = None
        for each in order:
            both = merge_accusations(both, each)
        assert both == accused(1, 0, "a", "b", "c")
    assert merge_accusations(accused(1, 0, "a", "b"), accused(1, 1, "z")) == accused(1, 1, "z")


def test_conflicting_statuses_of_one_incarnation_merge_alike_everywhere() -> None:
    original, copy = told("m", 1, 0, session="s1"), told("m", 1, 0, session="s2")
    assert newer(original, copy) == newer(copy, original)


def test_statuses_and_accusations_round_trip() -> None:
    for word in (FULL, told("m")):
        assert read_status(parse(write(status_row(word)))) == word
    # A newer release puts more behind what is known.
    assert read_status([*status_row(FULL), "more", {}]) == FULL
    assert read_accused(parse(write(accused_row("m", accused(1, 2, "a", "b"))))) == ("m", accused(1, 2, "a", "b"))
    assert read_accused(["m", 1, 2, "b", "a", "b"]) == ("m", accused(1, 2, "a", "b"))


@pytest.mark.parametrize("place", range(len(status_row(FULL))))
@pytest.mark.parametrize("wrong", [None, -1, [], {}, 1.5, "\n"])
def test_a_status_with_a_wrong_field_is_refused(place: int, wrong: Any) -> None:
    row = status_row(FULL)
    row[place] = wrong
    with pytest.raises(MalformedGossip):
        read_status(row)


@pytest.mark.parametrize("row", [None, {}, [], ["m", 1, 2], ["m", 1, 2, *"abcd"], ["", 1, 2, "a"], ["m", 1, 2, 3]])
def test_an_accusation_without_accusers_or_with_too_many_is_refused(row: Any) -> None:
    with pytest.raises(MalformedGossip):
        read_accused(row)


@given(members, members, members)
def test_merging_is_commutative_associative_and_idempotent(one: Member, two: Member, three: Member) -> None:
    assert merge_members(one, two) == merge_members(two, one)
    assert merge_members(merge_members(one, two), three) == merge_members(one, merge_members(two, three))
    assert merge_members(one, one) == one
    assert merge_members(merge_members(one, two), one) == merge_members(one, two)


@given(members, members)
def test_no_incarnation_goes_back(one: Member, two: Member) -> None:
    both = merge_members(one, two)
    assert both.status.incarnation == max(one.status.incarnation, two.status.incarnation)
    assert merge_accusations(both.accused, one.accused) == both.accused


@given(words, accusations)
def test_a_status_newer_than_an_accusation_clears_the_suspicion(word: MemberStatus, accusation: Any) -> None:
    if accusation is not None:
        again = word._replace(
            incarnation=accusation.incarnation._replace(version=accusation.incarnation.version + 1)
        )
        assert not merge_members(Member(word, accusation), Member(again)).suspected or again < word
