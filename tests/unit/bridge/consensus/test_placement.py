"""All hosts compute the same three voters, and none uses an old member list once a new one is in use."""

from itertools import combinations

import pytest

from bridge.consensus.placement import (
    MemberList,
    check_placement,
    choose_voters,
    hidden,
    usable,
)
from bridge.consensus.proposer import Stage
from bridge.consensus.quorum import Append, Refusal, Refused, VoterView
from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis
from bridge.jsontext import write
from tests.unit.bridge.support.quorum_world import World

SEVEN = tuple("abcdefg")
ONE = Fence(1, "s1")
HELD = MemberList(1, SEVEN)


def test_the_three_voters_do_not_depend_on_member_order() -> None:
    for number in range(50):
        task = f"t{number}"
        voters = choose_voters(task, SEVEN)
        assert len(set(voters)) == 3
        assert choose_voters(task, SEVEN[::-1]) == voters
    assert {voter for number in range(50) for voter in choose_voters(f"t{number}", SEVEN)} == set(SEVEN)
    assert sorted(choose_voters("t", ("a", "b"))) == ["a", "b"]


def test_a_new_list_is_used_once_every_old_majority_knows_it() -> None:
    for count in range(len(SEVEN) + 1):
        holders = SEVEN[:count]
        blind = any(sum(voter not in holders for voter in three) >= 2 for three in combinations(HELD.members, 3))
        assert usable(HELD, holders) is not blind
    assert not usable(MemberList(1, ("a",)), ())
    assert usable(MemberList(1, ("a",)), ("a",))


def dispatch(voters: object, version: object, fence: Fence = ONE) -> Entry:
    body = write({"voters": voters, "list": version})
    return chain(genesis("t"), fence, 1, [Draft(Kind.DISPATCHED, body)])[0]


def sent(*entries: Entry, fence: Fence = ONE, committed: int = 0) -> Append:
    return Append("t", fence, 0, genesis("t").hash, entries, committed)


RIGHT = [*choose_voters("t", SEVEN)]


@pytest.mark.parametrize(("voters", "version"), [(RIGHT, 2), (RIGHT, None), (RIGHT[::-1], 1), (["a"], 1)])
def test_a_dispatch_of_another_list_or_at_other_voters_is_refused(voters: object, version: object) -> None:
    view = VoterView.empty("t")
    wrong = dispatch(voters, version)
    assert check_placement(view, sent(wrong), HELD) == Refused(Refusal.MISPLACED, view.promised, view.tip, 0)
    assert check_placement(view, sent(wrong, committed=2), HELD) is None  # it is catching up
    assert check_placement(view, sent(wrong, fence=Fence(2, "s2")), HELD) is None  # adopted by a later owner


def test_two_dispatches_by_two_lists_end_in_one_journal() -> None:
    old, new = ("a", "b", "c"), ("a", "d", "e")
    world = World(old)
    for name in new:
        world.disks.setdefault(name, type(world.disks["a"])(name))
    first = world.stand(1, old)
    world.run()
    assert first.stage is Stage.OWNING
    world.now_ms += 1_000
    second = world.stand(2, old, new)  # knows of no journal: a repeat at a sidecar that places by the new list
    world.run()
    assert second.stage is Stage.OWNING
    assert second.log[:3] == first.log
    assert second.voters == old


@pytest.mark.parametrize("count", range(1, 8))
def test_a_committed_task_may_be_hidden_while_silent_members_form_a_majority(count: int) -> None:
    """Against every place that a journal may have and every majority that may have committed it."""
    members = SEVEN[:count]
    threes = [*combinations(members, min(3, count))]
    for size in range(count + 1):
        for said in combinations(members, size):
            silent = [
                holders
                for three in threes
                for holders in combinations(three, len(three) // 2 + 1)
                if not set(holders) & set(said)
            ]
            assert hidden([MemberList(1, members)], said) is bool(silent), (members, said)
