import copy
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bridge.errors import BridgeError, BrokenChain, IllegalTransition
from bridge.journal import TERMINAL, Draft, Entry, Fence, Kind, chain
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import FINAL, TRANSITIONS, State
from tests.unit.bridge.support.journals import TASK, body_for, journal, walks

K = Kind
STARTED = (K.DISPATCHED, K.CLAIMED, (K.BOUND, {"fresh": True}))


def next_entry(handoff: Handoff, kind: Kind, fence: Fence | None = None, body: bytes | None = None) -> Entry:
    text = write(body_for(kind)) if body is None else body
    return chain(handoff.tip, fence or handoff.fence, 2_000, [Draft(kind, text)])[0]


def refuses(handoff: Handoff, entry: Entry, fault: type[BridgeError], **how: Any) -> None:
    before = copy.deepcopy(handoff)
    with pytest.raises(fault):
        handoff.apply(entry, **how)
    assert handoff == before


def test_a_final_state_is_never_left() -> None:
    for state in FINAL:
        assert TRANSITIONS[state] == dict.fromkeys(
            (K.CLAIMED, K.VOTERS, K.ANSWERED, K.RESOLVED, K.PUSH, K.PUSHED), state
        )


@settings(deadline=None)
@given(walks())
def test_any_walk_of_the_table_folds_to_the_tables_state(walk: Any) -> None:
    state, _, entries = walk
    handoff = Handoff.absent(TASK)
    for entry in entries:
        handoff.apply(entry, trusted=True)
    assert handoff == Handoff.fold(TASK, entries)
    assert handoff.state is state
    steps = [entry.seq for entry in entries if entry.kind is K.STEP]
    assert handoff.cut == (steps[-1] if steps else 0)
    assert (handoff.terminal is not None) == (state in FINAL)
    assert len(handoff.inputs) == sum(entry.kind is K.INPUT for entry in entries)


@settings(deadline=None)
@given(walks(min_size=1), st.data())
def test_a_newer_fence_begins_with_its_claim(walk: Any, data: st.DataObject) -> None:
    state, fence, entries = walk
    handoff = Handoff.fold(TASK, entries)
    kind = data.draw(st.sampled_from([kind for kind in TRANSITIONS[state] if kind is not K.CLAIMED]))
    for other in (Fence(fence.n + 1, "s"), Fence(fence.n, fence.session + "x")):
        refuses(handoff, next_entry(handoff, kind, other), IllegalTransition)
        refuses(handoff, next_entry(handoff, kind, other), IllegalTransition, trusted=True)


def test_two_sessions_never_share_one_n() -> None:
    handoff = Handoff.fold(TASK, journal(*STARTED))
    refuses(handoff, next_entry(handoff, K.CLAIMED, Fence(1, "s2")), IllegalTransition)
    refuses(handoff, next_entry(handoff, K.CLAIMED), IllegalTransition)
    handoff.apply(next_entry(handoff, K.CLAIMED, Fence(2, "s2")))
    assert handoff.fence == Fence(2, "s2")


@pytest.mark.parametrize("trusted", [True, False])
@pytest.mark.parametrize(
    "wrong", [{"seq": 9}, {"prev": "0" * 64}, {"fence": Fence(0, "")}], ids=["seq", "prev", "fence"]
)
def test_position_predecessor_and_fence_are_checked_even_where_hashes_are_trusted(
    trusted: bool, wrong: dict[str, Any]
) -> None:
    handoff = Handoff.fold(TASK, journal(*STARTED))
    refuses(handoff, next_entry(handoff, K.EVENT)._replace(**wrong), BrokenChain, trusted=trusted)


def test_only_new_runs_count_as_attempts() -> None:
    handoff = Handoff.fold(
        TASK,
        journal(*STARTED, K.BOUND, (K.BOUND, {"fresh": False}), K.ORPHANED, K.CLAIMED, (K.BOUND, {"fresh": True})),
    )
    assert handoff.attempts == 2


def test_a_run_that_reached_no_agent_is_no_attempt() -> None:
    unsent = (K.ORPHANED, {"reason": "agent_gone", "unsent": True})
    handoff = Handoff.fold(TASK, journal(*STARTED, K.ORPHANED, K.CLAIMED, STARTED[-1], unsent))
    assert handoff.attempts == 1
    nothing_begun = Handoff.fold(TASK, journal(K.DISPATCHED, K.CLAIMED, unsent))
    assert nothing_begun.attempts == 0


def test_a_review_waits_for_its_resolution_across_claims() -> None:
    entries = journal(*STARTED, K.REVIEW, K.CLAIMED, K.RESOLVED)
    assert Handoff.fold(TASK, entries[:4]).review == body_for(K.REVIEW)
    assert Handoff.fold(TASK, entries[:5]).state is State.REVIEW
    after = Handoff.fold(TASK, entries)
    assert (after.state, after.review) == (State.ORPHANED, None)


def test_the_first_terminal_is_final_and_a_later_claim_only_seals_it() -> None:
    entries = journal(*STARTED, K.COMPLETED, (K.ANSWERED, {"messageId": "m1"}), K.CLAIMED)
    handoff = Handoff.fold(TASK, entries)
    assert (handoff.state, handoff.terminal) == (State.COMPLETED, K.COMPLETED)
    assert handoff.answered == {"m1": True}
    assert handoff.fence.n == 2
    for kind in TERMINAL:
        refuses(handoff, next_entry(handoff, kind), IllegalTransition)


@pytest.mark.parametrize(("link", "is_apart"), [({}, False), ({"task": "t"}, True), ({"test": True}, False)])
def test_a_fork_has_its_own_context_unless_it_is_a_tests(link: dict[str, Any], is_apart: bool) -> None:
    handoff = Handoff.absent(TASK)
    handoff.dispatched = {"fork": link}
    assert handoff.has_own_context is is_apart
