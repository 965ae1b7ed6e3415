"""Contracts and budgets hold over all owners (kinds 16 to 19, 21, 22 of the predecessor's faults)."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from sidecar.worker import (
    BadInput,
    BudgetExhausted,
    Fenced,
    ResultRejected,
    Store,
    TaskContext,
    claim,
    dispatch,
    status,
)
from tests.contract.worker.conftest import not_remote

WHOLE = {"type": "object", "properties": {"n": {"type": "integer"}}, "required": ["n"]}


class Time:
    """The clocks that a hold looks at, moved by hand."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.s = 1000.0
        monkeypatch.setattr("sidecar.worker.storage.journal.time", self)

    def monotonic(self) -> float:
        return self.s

    def time_ns(self) -> int:
        return 0


@pytest.fixture
def time(monkeypatch: pytest.MonkeyPatch) -> Time:
    return Time(monkeypatch)


def run_upkeep(store: Store, work: TaskContext) -> None:
    """What the thread beside the workers does twice a second."""
    hold = store.owned_handoff(status(store, work.handoff)["task"])
    assert hold is not None
    hold.upkeep()


def test_a_result_that_breaks_the_contract_may_be_mended_within_the_budget(store: Store) -> None:
    """Guarantee G3; kind 19: one bad result is no end; kind 17: the cap on attempts counts it."""
    handoff = dispatch(store, "count", {}, WHOLE, {"max_attempts": 2})
    with claim(store, handoff, "w1") as work:
        with pytest.raises(ResultRejected, match="n: 'x' is not of type 'integer'") as refused:
            work.complete({"n": "x"})
        assert not refused.value.final
        assert work.attempt == 2
        work.complete({"n": 1})
    assert status(store, handoff)["result"] == {"n": 1}

    handoff = dispatch(store, "count", {}, WHOLE, {"max_attempts": 1})
    with claim(store, handoff, "w1") as work:
        with pytest.raises(ResultRejected) as refused:
            work.complete({})
        assert refused.value.final
        with pytest.raises(BudgetExhausted):
            work.complete({"n": 1})
    found = status(store, handoff)
    assert (found["status"], found["reason"]) == ("failed", "max_attempts")


def test_a_contract_may_refer_to_any_place_in_it(store: Store) -> None:
    """As schemas out of an OpenAPI document do."""
    schemas = {"Whole": WHOLE, "Alias": {"$ref": "#/components/schemas/Whole"}}
    schema = {"$ref": "#/components/schemas/Alias", "components": {"schemas": schemas}}
    with claim(store, dispatch(store, "count", {}, schema), "w1") as work:
        with pytest.raises(ResultRejected, match="n: 'x' is not of type 'integer'"):
            work.complete({"n": "x"})
        work.complete({"n": 1})


def test_so_many_attempts_and_no_more(store: Store) -> None:
    """Kind 17: a cap of one runs once."""
    handoff = dispatch(store, "count", budget={"max_attempts": 1})
    claim(store, handoff, "w1").release()
    for _ in range(2):
        with pytest.raises(BudgetExhausted) as found:
            claim(store, handoff, "w2")
        assert found.value.cap == "max_attempts"
    assert status(store, handoff)["attempts"] == 1


@pytest.mark.parametrize(
    ("budget", "note", "reached"),
    [
        ({"max_steps": 3}, lambda work: work.note_step(), {"steps": 4}),
        ({"max_spend_usd": 0.3}, lambda work: work.note_spend(0.1), {"spend_usd": 0.4}),
    ],
)
def test_spend_accumulates_across_owners_and_ends_the_handoff(
    store: Store, budget: dict[str, float], note: Callable[[TaskContext], None], reached: dict[str, float]
) -> None:
    """Kind 17, guarantee G4: what breaks a cap is recorded, and the last thing that is accepted."""
    handoff = dispatch(store, "count", budget=budget)
    with claim(store, handoff, "w1") as work:
        note(work)
        note(work)
    with claim(store, handoff, "w2") as work:
        note(work)
        with pytest.raises(BudgetExhausted):
            note(work)
        for late in (lambda: work.complete(1), lambda: work.checkpoint({}), lambda: note(work)):
            with pytest.raises(BudgetExhausted):
                late()
    found: dict[str, Any] = {**status(store, handoff)}
    assert found["status"] == "failed"
    assert found["reason"] == next(iter(budget))
    assert {name: found[name] for name in reached} == reached


def test_working_time_accumulates_across_owners_but_not_between_them(store: Store, time: Time) -> None:
    """Kinds 17 and 21: a new owner does not reset working time, and the wall clock does not affect it."""
    handoff = dispatch(store, "count", budget={"max_wallclock_s": 100})
    with claim(store, handoff, "w1") as work:
        time.s += 60
        work.checkpoint({"n": 1})
    time.s += 10_000
    with claim(store, handoff, "w2") as work:
        time.s += 39
        work.checkpoint({"n": 2})
        time.s += 2
        with pytest.raises(BudgetExhausted):
            work.complete(1)
    assert status(store, handoff)["reason"] == "max_wallclock_s"


@not_remote
def test_working_time_is_noted_while_a_worker_is_silent(store: Store, time: Time) -> None:
    handoff = dispatch(store, "count", budget={"max_wallclock_s": 100})
    work = claim(store, handoff, "w1")
    time.s += 6
    run_upkeep(store, work)
    assert status(store, handoff)["worked_s"] == 6
    time.s += 95
    with pytest.raises(BudgetExhausted):
        run_upkeep(store, work)
    assert status(store, handoff)["status"] == "failed"


@not_remote
def test_silence_is_no_stall_unless_a_stall_timeout_is_set(store: Store, time: Time) -> None:
    """Kind 18: a worker that lives may think as long as it likes."""
    patient = claim(store, dispatch(store, "think"), "w1")
    busy = claim(store, dispatch(store, "crawl"), "w2", stall_s=30)
    time.s += 100_000
    busy.note_activity()
    for work in (patient, busy):
        run_upkeep(store, work)
        work.checkpoint({"n": 1})
    time.s += 31
    run_upkeep(store, busy)
    run_upkeep(store, patient)
    with pytest.raises(Fenced, match="stalled"):
        busy.checkpoint({"n": 2})
    patient.complete("thought")
    assert status(store, busy.handoff)["status"] == "orphaned"


def test_nothing_is_accepted_after_the_deadline(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    soon = datetime.now(UTC) + timedelta(hours=1)
    begun, untouched = (dispatch(store, "count", key=key, deadline=soon) for key in "ab")
    work = claim(store, begun, "w1")
    later = (soon + timedelta(seconds=1)).timestamp()
    monkeypatch.setattr("sidecar.worker.validation.time.time", lambda: later)
    with pytest.raises(BudgetExhausted, match="deadline"):
        work.complete(1)
    with pytest.raises(BudgetExhausted, match="deadline"):
        claim(store, untouched, "w1")
    assert [status(store, each)["status"] for each in (begun, untouched)] == ["failed", "expired"]
    assert dispatch(store, "count", key="a", deadline=soon) == begun
    with pytest.raises(BadInput, match="passed"):
        dispatch(store, "count", key="c", deadline=soon)
