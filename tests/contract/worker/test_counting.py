"""What a handoff has used is counted once: no call erases it, and none that is repeated doubles it."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from sidecar.worker import (
    ApprovalDenied,
    BudgetExhausted,
    Store,
    TaskContext,
    dispatch,
    resume,
    status,
)


def ask_in_vain(work: TaskContext) -> None:
    with pytest.raises(ApprovalDenied):
        work.require_approval("drop it", wait_s=0)


@pytest.mark.parametrize("call", [TaskContext.note_step, lambda work: work.note_spend(1), ask_in_vain])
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
