from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bridge.journal import Kind
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import (
    BoundRun,
    Cancel,
    DeadLetter,
    Limits,
    Reattach,
    Resume,
    Review,
    Situation,
    Wait,
    binds_with_claim,
    decide,
    own_share_first,
)
from bridge.lifecycle.states import FINAL, State
from tests.unit.bridge.support.journals import TASK, journal, walks

K = Kind
FRESH = (K.BOUND, {"fresh": True})
STARTED = (K.DISPATCHED, K.CLAIMED, FRESH)
NORTH = Situation(claimable=True, mine=True, agent_ready=True)
SOUTH = Situation(claimable=True, mine=False, agent_ready=True)


def handoff(*kinds: Any) -> Handoff:
    return Handoff.fold(TASK, journal(*kinds))


def but(seen: Situation, **changes: Any) -> Situation:
    names = Situation.__dataclass_fields__
    return Situation(**({name: getattr(seen, name) for name in names} | changes))


def test_neither_the_first_run_nor_the_last_is_bound_with_its_claim() -> None:
    limits = Limits(attempts_max=4)
    assert [run for run in range(1, 5) if binds_with_claim(Resume(0, run), limits)] == [2, 3]
    assert not binds_with_claim(Reattach(), limits)


def test_a_live_run_is_not_run_twice() -> None:
    lost = handoff(*STARTED, K.STEP, K.ORPHANED)
    for known in (BoundRun.ALIVE, BoundRun.UNKNOWN):
        assert decide(lost, but(NORTH, bound_run=known)) == Reattach()
        assert decide(lost, but(SOUTH, bound_run=known, rank=3, agent_ready=False)) == Reattach()
    assert decide(lost, NORTH) == Resume(4, 2)


@pytest.mark.parametrize("state", [[], [K.ORPHANED], [K.SUSPENDED], [K.REVIEW]], ids=str)
def test_a_cancel_is_carried_out_not_resumed(state: list[Kind]) -> None:
    pending_cancels = handoff(*STARTED, *state, K.CANCEL)
    assert decide(pending_cancels, but(NORTH, agent_ready=False)) == Cancel()
    assert decide(pending_cancels, but(NORTH, bound_run=BoundRun.ALIVE)) == Cancel()
    assert decide(pending_cancels, but(SOUTH, rank=1)) == Wait("not_first", 200)


def test_a_review_waits_for_its_operator() -> None:
    assert decide(handoff(*STARTED, K.REVIEW), NORTH) == Wait("review")
    assert decide(handoff(*STARTED, K.REVIEW, K.RESOLVED), NORTH) == Resume(0, 2)


def test_a_task_that_kills_its_agents_becomes_a_dead_letter() -> None:
    crashes = [K.ORPHANED, K.CLAIMED, FRESH] * 4
    assert decide(handoff(*STARTED, *crashes[:-1]), NORTH) == Resume(0, 5)
    assert decide(handoff(*STARTED, *crashes), but(NORTH, agent_ready=False)) == DeadLetter("attempts")
    assert decide(handoff(*STARTED, *crashes), but(NORTH, bound_run=BoundRun.ALIVE)) != DeadLetter("attempts")
    assert decide(handoff(*STARTED), NORTH, Limits(attempts_max=1)) == DeadLetter("attempts")
    lost = but(NORTH, repeatable=False)
    assert decide(handoff(*STARTED), lost) == DeadLetter("not_repeatable")
    assert isinstance(decide(handoff(*STARTED), but(lost, bound_run=BoundRun.ALIVE)), Reattach)


def test_an_unacknowledged_dispatch_does_not_run_hours_later() -> None:
    late = but(NORTH, unacknowledged_ms=60_001)
    assert decide(handoff(K.DISPATCHED), late) == DeadLetter("unacknowledged")
    assert decide(handoff(K.DISPATCHED), but(NORTH, unacknowledged_ms=60_000)) == Resume(0, 1)
    assert decide(handoff(*STARTED, K.ORPHANED), late) == Resume(0, 2)


def test_an_awaited_message_is_not_left_where_no_sidecar_has_an_agent() -> None:
    alone = but(NORTH, agent_ready=False, unacknowledged_ms=4_001, absent_ms=4_001)
    never_ran = handoff(K.DISPATCHED)
    assert decide(never_ran, alone) == DeadLetter("no_agent")
    assert decide(never_ran, alone, Limits(absent_max_ms=5_000)) == Wait("no_agent")
    for changed in ({"absent_ms": 4_000}, {"absent_ms": 0}, {"unacknowledged_ms": 0}):
        assert decide(never_ran, but(alone, **changed)) == Wait("no_agent")
    assert decide(handoff(*STARTED, K.ORPHANED), alone) == Wait("no_agent")


def test_an_effect_of_unknown_outcome_goes_to_a_person() -> None:
    assert decide(handoff(*STARTED, K.ORPHANED), but(NORTH, unknown_effects=("pay",))) == Review("unknown_effect")


@settings(deadline=None)
@given(walks(), st.sampled_from(BoundRun), st.integers(0, 3), st.booleans())
def test_a_decision_is_one_that_the_handoff_allows(walk: Any, known: BoundRun, place: int, ready: bool) -> None:
    state, _, entries = walk
    folded = Handoff.fold(TASK, entries)
    decision = decide(folded, but(SOUTH, bound_run=known, rank=place, agent_ready=ready))
    if state in FINAL or state is State.ABSENT:
        assert decision == Wait(state.value)
    if isinstance(decision, Resume):
        assert not folded.cancel_pending
        assert (decision.cut, decision.run) == (folded.cut, folded.attempts + 1)
    if folded.cancel_pending:
        assert isinstance(decision, Cancel | Wait)


def test_two_standbys_work_towards_each_other_and_leave_nothing_out() -> None:
    tasks = [f"t{n}" for n in range(100)]
    first, second = (own_share_first(tasks, ["a", "b"], name) for name in "ab")
    assert sorted(first) == sorted(tasks)
    assert first == second[::-1]
    assert own_share_first(tasks, ["a", "b"], "gateway") == tasks
