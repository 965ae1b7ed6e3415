"""Usage is counted exactly once: no call resets it, and retries do not double it."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

import pytest

from sidecar.base.errors import StoreError, UnknownHandoff, WorkError
from sidecar.worker import (
    ApprovalDenied,
    BudgetExhausted,
    Fenced,
    ResultRejected,
    Store,
    TaskContext,
    claim,
    dispatch,
    export,
    resume,
    status,
)
from tests.contract.worker.support.memory import MemoryVoter


def ask_in_vain(work: TaskContext) -> None:
    with pytest.raises(ApprovalDenied):
        work.require_approval("drop it", wait_s=0)


@pytest.mark.parametrize("call", [lambda work: work.note_step(), lambda work: work.note_spend(1), ask_in_vain])
def test_no_call_erases_working_time(store: Store, work: TaskContext, call: Callable[[TaskContext], None]) -> None:
    time.sleep(0.2)  # the work
    call(work)
    work.complete(1)
    assert status(store, work.handoff)["worked_s"] >= 0.19


def test_only_a_run_that_was_suspended_goes_on_without_an_attempt(store: Store) -> None:
    handoff = dispatch(store, "do", budget={"max_attempts": 2})
    for attempt in (1, 2):
        resume(store, handoff, "w").suspend()
        with resume(store, handoff, "w") as work:
            assert work.attempt == attempt
    with pytest.raises(BudgetExhausted, match="max_attempts"):
        resume(store, handoff, "w")


def rejected(work: TaskContext) -> None:
    with pytest.raises(ResultRejected):
        work.complete("no number")


CALLS: dict[str, Callable[[TaskContext], object]] = {
    "spend": lambda work: work.note_spend(5),
    "checkpoint": lambda work: work.checkpoint(1),
    "release": TaskContext.release,
    "suspend": TaskContext.suspend,
    "fail": lambda work: work.fail("no"),
    "a bad result": rejected,
}


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("call", CALLS)
def test_a_repeated_request_counts_once_whichever_process_settled_it(
    memory: tuple[Store, MemoryVoter], when: str, call: str
) -> None:
    store, voter = memory
    work = claim(store, dispatch(store, "do", {}, {"type": "integer"}, {"max_attempts": 2}), "w")
    voter.fails = when
    with pytest.raises(StoreError):
        CALLS[call](work)
    with work.hold.lock, suppress(WorkError, Fenced):
        work.hold.upkeep()
    settled = export(store, work.handoff)
    CALLS[call](work)
    assert export(store, work.handoff) == settled


def test_after_other_calls_a_spend_counts_once_and_a_checkpoint_is_the_last(
    memory: tuple[Store, MemoryVoter],
) -> None:
    store, voter = memory
    work = claim(store, dispatch(store, "do"), "w")
    for call in ("spend", "checkpoint"):
        voter.fails = "after"
        with pytest.raises(StoreError):
            CALLS[call](work)
        work.checkpoint(2)
        CALLS[call](work)
    work.note_spend(5)
    assert (status(store, work.handoff)["spend_usd"], work.last_checkpoint) == (10, 1)


def test_a_dispatcher_learns_that_its_handoff_was_purged(where):
    with Store(where) as dispatcher, Store(where) as worker:
        unwanted, wanted = (dispatch(dispatcher, "do", key=key) for key in "ab")
        for handoff in (unwanted, wanted):
            claim(worker, handoff, "w").complete(1)
        worker.voter.purge(2**62)
        with pytest.raises(UnknownHandoff):
            status(dispatcher, unwanted)
        with pytest.raises(UnknownHandoff):
            claim(dispatcher, wanted, "w")
