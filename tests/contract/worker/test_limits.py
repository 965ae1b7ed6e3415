"""Contracts and budgets hold over all owners (kinds 16 to 19, 21, 22 of the predecessor's faults)."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from sidecar.worker import (
    BadInput,
    BudgetExhausted,
    ResultRejected,
    Store,
    TaskContext,
    claim,
    dispatch,
    status,
)

WHOLE = {"type": "object", "properties": {"n": {"type": "integer"}}, "required": ["n"]}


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
