"""Approvals are given once, by another party, and silence is a denial (kind 22: no self-approval)."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from sidecar.cli import main
from sidecar.worker import (
    ApprovalDenied,
    BadInput,
    NotNow,
    Store,
    approve,
    claim,
    deny,
    dispatch,
    status,
)
from tests.contract.worker.conftest import OpenStore, not_remote
from tests.contract.worker.support.memory import Killed


def answer_when_requested(store: Store, handoff: str, answer: Callable[[str], None]) -> None:
    """Answer as soon as there is a question."""
    while not (request := status(store, handoff)["request"]):
        time.sleep(0.01)
    answer(request)


def test_a_worker_waits_for_another_partys_approval(opened: OpenStore) -> None:
    store, office = opened(), opened()
    handoff = dispatch(store, "clean", budget={"max_attempts": 1})
    with claim(store, handoff, "w1") as work, ThreadPoolExecutor(1) as person:
        work.checkpoint({"n": 1})

        def approve_as_person(request: str) -> None:
            pending_status = status(office, handoff)
            assert (pending_status["reason"], pending_status["detail"]) == (
                "approval",
                "w1 asks: delete the table",
            )
            with pytest.raises(BadInput, match="is the requester"):
                approve(office, handoff, "w1", request)
            with pytest.raises(NotNow):
                claim(office, handoff, "w2")
            approve(office, handoff, "ada", request)

        answer = person.submit(answer_when_requested, office, handoff, approve_as_person)
        work.require_approval("delete the table", {"table": "t"}, wait_s=60)
        answer.result()
        assert (work.attempt, work.last_checkpoint) == (1, {"n": 1})
        work.require_approval("delete the table", {"table": "t"}, wait_s=0)  # not asked again

        answer = person.submit(
            answer_when_requested,
            office,
            handoff,
            lambda pending_status: deny(office, handoff, "eve", pending_status),
        )
        for _ in range(2):
            with pytest.raises(ApprovalDenied, match="eve"):
                work.require_approval("delete the table", {"table": "u"}, wait_s=60)
        answer.result()
        work.complete("one table")
    assert status(store, handoff)["result"] == "one table"


def test_the_dispatcher_lists_the_actions_that_need_approval(store: Store) -> None:
    with claim(store, dispatch(store, "clean", approvals=["write", "destructive"]), "w1") as work:
        work.require_approval("look", action_class="read", wait_s=0)
        assert work.fence == 1  # nobody was asked
        for action_class in ("destructive", None):
            with pytest.raises(ApprovalDenied, match="nobody"):
                work.require_approval("drop", [action_class], action_class=action_class, wait_s=0.05)
    with claim(store, dispatch(store, "clean", approvals=[]), "w1") as work:
        work.require_approval("drop", action_class="destructive", wait_s=0)
        with pytest.raises(BadInput, match="action_class"):
            work.require_approval("drop", action_class="")
    with claim(store, dispatch(store, "clean"), "w1") as work, pytest.raises(ApprovalDenied, match="nobody"):
        work.require_approval("look", action_class="read", wait_s=0.05)
    for wrong in ("destructive", [1], [""]):
        with pytest.raises(BadInput, match="approvals"):
            dispatch(store, "clean", approvals=wrong)  # type: ignore[arg-type]


def test_no_approval_is_requested_during_an_effect(store: Store) -> None:
    """To wait for the answer the handoff is set aside, and the effect's receipt could not be written."""
    with claim(store, dispatch(store, "pay"), "w1") as work:

        def pay(_: str) -> int:
            with pytest.raises(NotNow, match="'invoice'"):
                work.require_approval("pay", wait_s=60)
            return 5

        assert work.effect("invoice", pay) == 5
        assert work.effect("invoice", pay) == 5
        assert work.fence == 1  # nobody was asked
        work.complete(5)


def test_silence_is_a_no(store: Store) -> None:
    with claim(store, dispatch(store, "clean"), "w1") as work:
        with pytest.raises(ApprovalDenied, match="nobody"):
            work.require_approval("pay", wait_s=0.05)
        with pytest.raises(NotNow, match="has no pending approval request"):
            approve(store, work.handoff, "ada", "r")
        work.complete("not paid")


# Which answer to an approval request counts, however it arrives, and which worker continues.


Later = Callable[[], None]


@pytest.fixture
def later(monkeypatch: pytest.MonkeyPatch) -> Later:
    """Lets a day pass on the world's clock."""
    real = time.time_ns
    return lambda: monkeypatch.setattr(time, "time_ns", lambda: real() + 86_400 * 10**9)


def request_approval(store: Store, handoff: str, worker: str = "w1", table: str = "t") -> None:
    """A worker asks, and never gets to look for the answer."""

    def killed(*_: object) -> None:
        raise Killed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sidecar.worker.handoffs.context.wait", killed)
        with pytest.raises(Killed):
            claim(store, handoff, worker).require_approval("drop", {"table": table}, wait_s=3600)


@not_remote
def test_a_yes_counts_for_the_request_that_it_names_and_in_time(store: Store, later: Later) -> None:
    request_approval(store, handoff := dispatch(store, "clean"))
    before = status(store, handoff)
    assert before["asked"] == {"table": "t"}
    for decide in (approve, deny):
        with pytest.raises(NotNow, match="another request"):
            decide(store, handoff, "ada", "0" * 16)
    later()
    with pytest.raises(NotNow, match="expired"):
        approve(store, handoff, "ada", before["request"])
    assert status(store, handoff) == before


def test_an_approver_sees_the_request_and_answers_by_handoff_id(
    where: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    at = ["--store", f"sqlite:///{where}/handoffs.db"]
    with Store(where) as store:
        request_approval(store, handoff := dispatch(store, "clean"), table="users")
        assert main(["review", "list", *at]) == 0
        shown = capsys.readouterr().out
        assert '"table":"users"' in shown
        yes = shlex.split(shown.partition("you allow it:")[2].splitlines()[1])
        assert main(["review", "resolve", handoff, *yes[4:]]) == 0
        assert status(store, handoff)["status"] != "review"
