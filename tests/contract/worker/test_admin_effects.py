"""How an operator's command affects a busy worker, its process and the next worker."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bridge.lifecycle.work import Work, task_of_work
from sidecar.base.errors import OrderRefused
from sidecar.base.records import TaskOrder
from sidecar.worker import (
    NOT_DONE,
    BudgetExhausted,
    Fenced,
    NotNow,
    Store,
    TaskContext,
    claim,
    dispatch,
    export,
    receive,
    status,
)
from sidecar.worker.handoffs.admin import carry_out
from tests.contract.worker.conftest import OpenStore


@pytest.fixture
def opened(where: Path) -> Iterator[OpenStore]:
    with Store(where) as workers, Store(where) as operators:
        yield [operators, workers].pop


def order(store: Store, action: str, handoff: str) -> dict[str, Any]:
    return carry_out(store, TaskOrder(action, task_of_work(handoff), "ada"))


@pytest.mark.parametrize("action", ["cancel", "fail", "release"])
def test_a_worker_that_always_writes_first_is_stopped(
    work: TaskContext, opened: OpenStore, monkeypatch: pytest.MonkeyPatch, action: str
) -> None:
    desk = opened()
    before_each_seizure(desk, monkeypatch, lambda: work.checkpoint(1))
    order(desk, action, work.handoff)
    with pytest.raises(Fenced):
        work.checkpoint(2)
    assert status(desk, work.handoff)["checkpoints"] == 1


def test_an_order_does_not_overwrite_an_end_that_came_first(
    work: TaskContext, opened: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    desk = opened()
    before_each_seizure(desk, monkeypatch, lambda: work.complete(1))
    with pytest.raises(OrderRefused):
        order(desk, "cancel", work.handoff)
    assert status(desk, work.handoff)["result"] == 1


def before_each_seizure(desk: Store, monkeypatch: pytest.MonkeyPatch, call: Callable[[], object]) -> None:
    voter: Any = desk.voter
    seize = voter.seize
    monkeypatch.setattr(voter, "seize", lambda *arguments: (call(), seize(*arguments))[1])


def test_a_fenced_process_reports_the_current_state(store: Store, work: TaskContext, opened: OpenStore) -> None:
    order(opened(), "cancel", work.handoff)
    assert status(store, work.handoff)["status"] == "canceled"


def test_a_process_that_was_fenced_may_claim_again(store: Store, work: TaskContext, opened: OpenStore) -> None:
    order(opened(), "release", work.handoff)
    assert claim(store, work.handoff, "next").attempt == 2


@pytest.mark.parametrize("actions", [["cancel"], ["cancel", "erase"]])
@pytest.mark.parametrize(
    "call",
    [
        TaskContext.heartbeat,
        lambda work: work.require_capability("network", "a"),
        lambda work: work.require_approval("look", action_class="read"),
    ],
)
def test_a_worker_that_was_fenced_is_allowed_nothing(
    store: Store, opened: OpenStore, actions: list[str], call: Callable[[TaskContext], None]
) -> None:
    work, desk = claim(store, dispatch(store, "do", capabilities={"network": ["a"]}, approvals=[]), "w"), opened()
    for action in actions:
        order(desk, action, work.handoff)
    with pytest.raises(Fenced):
        call(work)


def test_a_dead_letter_that_is_retried_does_no_effect_again(store: Store) -> None:
    handoff, paid, mailed = dispatch(store, "do", budget={"max_steps": 0}), list[str](), list[str]()
    first = handoff

    def fails(key: str) -> None:
        mailed.append(key)
        raise TimeoutError

    for _ in range(3):
        with claim(store, handoff, "w") as work:
            work.effect("pay", paid.append, checkpoint=lambda _: "paid")
            assert work.last_checkpoint == "paid"
            with pytest.raises(TimeoutError):
                work.effect("mail", fails, reconcile=lambda _: NOT_DONE)
            with pytest.raises(BudgetExhausted):
                work.note_step()
        task = order(store, "retry", handoff)["retried"]
        handoff = Work.fold(task, store.voter.read(task)).handoff.handoff_id
    assert (paid, mailed) == ([f"{first}/pay"], [f"{first}/mail"] * 3)


def test_an_erased_handoff_is_not_imported_again(store: Store, work: TaskContext) -> None:
    work.complete(1)
    exported = export(store, work.handoff)
    order(store, "erase", work.handoff)
    with pytest.raises(NotNow, match="erased"):
        receive(store, exported)


def test_an_operators_release_uses_no_attempt(store: Store, opened: OpenStore) -> None:
    desk, handoff = opened(), dispatch(store, "moved", {}, budget={"max_attempts": 1})
    for number in (1, 2, 3):
        work = claim(store, handoff, "w")
        assert work.attempt == number
        order(desk, "release", handoff)
        with pytest.raises(Fenced):
            work.checkpoint(1)
    claim(store, handoff, "w").release()
    with pytest.raises(BudgetExhausted):
        claim(store, handoff, "w")
