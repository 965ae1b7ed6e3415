"""Effects at the end of a handoff: no receipt is lost, and no unresolved effect is skipped."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest

from bridge.work import task_of_work
from sidecar.records import TaskOrder
from sidecar.worker import (
    BudgetExhausted,
    NotNow,
    Store,
    TaskContext,
    UnknownOutcome,
    claim,
    dispatch,
    export,
    status,
)
from sidecar.worker.admin import carry_out


@pytest.mark.parametrize("noticed", [False, True])
def test_a_receipt_is_kept_although_time_ran_out(
    store: Store, monkeypatch: pytest.MonkeyPatch, noticed: bool
) -> None:
    work = claim(store, dispatch(store, "do", deadline="2100-01-01T00:00:00Z"), "w")

    def pay(_: str) -> str:
        monkeypatch.setattr("sidecar.worker.validation.time.time", lambda: 4_102_444_801)
        if noticed:
            with work.hold.lock, suppress(BudgetExhausted):
                work.hold.look()
        return "receipt 17"

    with pytest.raises(BudgetExhausted):
        work.effect("pay", pay)
    assert status(store, work.handoff)["reason"] == "deadline"
    assert b"receipt 17" in export(store, work.handoff)


def test_nothing_but_the_receipt_is_accepted_after_a_cap(store: Store) -> None:
    work = claim(store, dispatch(store, "do", budget={"max_spend_usd": 1}), "w")

    def pay(_: str) -> str:
        for call in (work.note_spend, work.note_spend, work.checkpoint, work.complete):
            with pytest.raises(BudgetExhausted):
                call(2)
        with pytest.raises(BudgetExhausted):
            work.effect("more", pytest.fail)
        return "receipt 17"

    with pytest.raises(BudgetExhausted):
        work.effect("pay", pay)
    found = status(store, work.handoff)
    assert (found["status"], found["spend_usd"], found["checkpoints"]) == ("failed", 2, 0)
    assert b"receipt 17" in export(store, work.handoff)


def test_an_effect_that_fails_at_a_cap_leaves_a_dead_letter(store: Store) -> None:
    handoff = dispatch(store, "do", budget={"max_steps": 0})
    with pytest.raises(BudgetExhausted), claim(store, handoff, "w") as work:
        work.effect("pay", lambda _: work.note_step())
    assert status(store, handoff)["reason"] == "max_steps"


def test_an_effect_that_hangs_is_not_waited_for_for_ever(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    work = claim(store, dispatch(store, "do", budget={"max_steps": 0}), "w")

    def hangs(_: str) -> None:
        with pytest.raises(BudgetExhausted):
            work.note_step()
        monkeypatch.setattr("sidecar.worker.journal.RECEIPT_WAIT_S", 0)
        until = time.monotonic() + 30
        while status(store, work.handoff)["status"] != "failed":
            assert time.monotonic() < until
            time.sleep(0.01)

    with pytest.raises(BudgetExhausted):
        work.effect("pay", hangs)


def test_a_result_does_not_pass_over_what_an_earlier_attempt_began(store: Store) -> None:
    handoff = dispatch(store, "do")
    with pytest.raises(ZeroDivisionError), claim(store, handoff, "w1") as work:
        work.effect("pay", lambda _: 1 / 0)
    with pytest.raises(UnknownOutcome, match="pay"):
        claim(store, handoff, "w2").complete(1)
    carry_out(store, TaskOrder("resolve", task_of_work(handoff), "ada", not_done=("pay",)))
    claim(store, handoff, "w3").complete(1)


def test_a_result_waits_for_an_effect_and_not_for_one_that_its_worker_saw_fail(work: TaskContext) -> None:
    with pytest.raises(NotNow, match="is still running"):
        work.effect("pay", work.complete)
    work.complete("not paid")
