"""What a handoff has used is counted once: no call erases it, and none that is repeated doubles it."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from sidecar.worker import (
    ApprovalDenied,
    Store,
    TaskContext,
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
