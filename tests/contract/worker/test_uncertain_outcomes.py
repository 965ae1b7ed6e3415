"""Invalid evidence and commits with unknown outcomes are reported to an operator, and nothing is restarted."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from bridge.journal import Kind
from bridge.lifecycle.work import task_of_work
from sidecar.errors import StoreCorrupt
from sidecar.worker import BudgetExhausted, Held, Store, StoreError, UnknownOutcome, claim, dispatch, status
from tests.contract.worker.support.memory import MemoryVoter, SharedState
from tests.contract.worker.test_admin_commands import Operator
from tests.contract.worker.test_files import change
from tests.contract.worker.test_supervisor import kinds


@pytest.fixture
def desk(where: Path, capsys: pytest.CaptureFixture[str]) -> Operator:
    return Operator(where, capsys)


def waits_untouched(desk: Operator, handoff: str, refusal: type[Exception] = StoreCorrupt) -> None:
    before, task = kinds(desk.where), task_of_work(handoff)
    with Store(desk.where) as store, pytest.raises(refusal):
        claim(store, handoff, "w2")
    assert [(each["task"], each["reason"]) for each in desk.order("review", "list")[1]] == [(task, "bad_evidence")]
    for text in (desk.text("review", "list"), desk.text("review", "show", task)):
        assert all(each in text for each in ("Yes, if", "restore --force", "may repeat", "No, if", "a new key"))
    assert desk.order("verify", task)[0] == 1
    assert desk.order("review", "resolve", task)[0] != 0
    assert kinds(desk.where) == before


@pytest.mark.parametrize(
    ("statement", "refusal"),
    [
        ("UPDATE entries SET body = replace(body, 'ada', 'eve') WHERE seq = 4", StoreCorrupt),
        ("UPDATE entries SET body = x'7b' WHERE seq = 1", StoreCorrupt),
        ("UPDATE entries SET body = NULL WHERE seq = 4", StoreCorrupt),
        ("UPDATE entries SET kind = 'nonsense' WHERE seq = 4", StoreCorrupt),
        ("DELETE FROM entries WHERE seq = 4", StoreCorrupt),
        ("DELETE FROM entries WHERE seq = 5", Held),
    ],
)
def test_a_changed_journal_waits_for_a_person(desk: Operator, statement: str, refusal: type[Exception]) -> None:
    with Store(desk.where) as store, claim(store, dispatch(store, "pay"), "w1") as work:
        work.checkpoint({"to": "ada"})
        assert desk.order("review", "list") == (0, [])
    change(desk.where, statement)
    waits_untouched(desk, work.handoff, refusal)


@pytest.mark.parametrize("mark", [{"step": "pay", "phase": "done", "result": 18}, {"phase": "perhaps"}])
def test_so_do_receipts_that_cannot_be_true(desk: Operator, mark: dict[str, Any]) -> None:
    with Store(desk.where) as store, claim(store, dispatch(store, "pay"), "w1") as work:
        work.effect("pay", lambda _: 17)
        work.hold.write(Kind.STEP, {"receipts": [mark]})
    waits_untouched(desk, work.handoff)


@pytest.mark.parametrize("fails", ["before", "after"])
def test_an_unacknowledged_receipt_is_stored_or_goes_to_review(shelf: SharedState, fails: str) -> None:
    voter = MemoryVoter(shelf)

    def pay(_: str) -> int:
        voter.fails = fails
        return 17

    with Store(voter) as first, Store(MemoryVoter(shelf)) as second:
        work = claim(first, dispatch(first, "pay"), "w1")
        work.checkpoint({"n": 1})
        with work.hold.lock:  # it dies before it can offer the entry again
            with pytest.raises(StoreError):
                work.effect("pay", pay)
            voter.die()
            other = claim(second, work.handoff, "w2")
        assert other.last_checkpoint == {"n": 1}
        if fails == "after":
            assert other.effect("pay", lambda _: "again") == 17
        else:
            with pytest.raises(UnknownOutcome):
                other.effect("pay", lambda _: "again")
            assert status(second, work.handoff)["status"] == "review"


@pytest.mark.parametrize(("command", "state"), [("review", "review"), ("dlq", "failed")])
def test_a_pending_append_and_changes_to_it_are_visible(desk: Operator, command: str, state: str) -> None:
    with Store(desk.where) as store, claim(store, dispatch(store, "pay", budget={"max_steps": 1}), "w1") as work:
        with pytest.raises(ZeroDivisionError):
            work.effect("pay", lambda _: 1 / 0)
        with pytest.raises((UnknownOutcome, BudgetExhausted)):
            work.effect("pay", str) if command == "review" else work.note_step(2)
    task = task_of_work(work.handoff)
    code, (shown,) = desk.order(command, "show", task[:8])
    assert (code, shown["task"], shown["state"], shown["wrong"]) == (0, task, state, None)
    assert [each["kind"] for each in shown["entries"]] == kinds(desk.where)
    assert desk.order(command, "show", "nothing")[0] == 4
    change(desk.where, "UPDATE entries SET body = replace(body, 'pay', 'buy') WHERE seq = 4")
    code, (shown,) = desk.order(command, "show", task)
    assert (code, "entry 4" in shown["wrong"]) == (1, True)
    assert [each["reason"] for each in desk.order(command, "list")[1]] == ["bad_evidence"]
    assert "No, if" in desk.text(command, "list")


def test_a_retry_past_the_deadline_is_offered_with_a_new_one(
    desk: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Store(desk.where) as store:
        handoff = dispatch(store, "pay", budget={"max_steps": 1}, deadline="2100-01-01T00:00:00Z")
        with claim(store, handoff, "w1") as work, pytest.raises(BudgetExhausted):
            work.note_step(2)
    monkeypatch.setattr("sidecar.ops.inspect.CommandOutput.is_for_a_person", True)
    for year, has_passed in ((2099, False), (2101, True)):
        clock = Mock(wraps=datetime, now=Mock(return_value=datetime(year, 1, 1, tzinfo=UTC)))
        monkeypatch.setattr("sidecar.ops.summary.datetime", clock)
        text = desk.text("show", task_of_work(handoff))
        assert ("dlq retry" in text, "--deadline" in text) == (True, has_passed)
