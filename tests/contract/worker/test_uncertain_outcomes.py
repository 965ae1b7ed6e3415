"""Invalid evidence and commits with unknown outcomes are reported to an operator, and nothing is restarted."""

from __future__ import annotations

from pathlib import Path

import pytest

from bridge.lifecycle.work import task_of_work
from sidecar.base.errors import StoreCorrupt
from sidecar.worker import Held, Store, StoreError, UnknownOutcome, claim, dispatch, status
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
