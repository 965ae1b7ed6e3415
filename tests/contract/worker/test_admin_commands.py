"""Operator commands on the handoffs of live worker processes."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from sidecar.cli import main
from sidecar.config.paths import WORKER_FILE
from sidecar.worker import (
    BudgetExhausted,
    NotNow,
    Store,
    UnknownHandoff,
    UnknownOutcome,
    claim,
    dispatch,
    export,
    last_checkpoint,
    status,
)
from tests.contract.support.readers import open_reader
from tests.contract.worker.support.counter import say

ROOT = Path(__file__).resolve().parents[3]


class Operator:
    """An operator at a workers' store."""

    def __init__(self, where: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.where, self._capsys = where, capsys

    def order(self, *words: str) -> tuple[int, list[Any]]:
        """Run a command: its exit status, and what it said as JSON."""
        self._capsys.readouterr()
        done = main([*words, "--json", "--store", f"sqlite:///{self.where / WORKER_FILE}"])
        return done, [json.loads(line) for line in self._capsys.readouterr().out.splitlines()]

    def text(self, *words: str) -> str:
        """Run a command, and return its text."""
        main([*words, "--store", f"sqlite:///{self.where / WORKER_FILE}"])
        return self._capsys.readouterr().out


@pytest.fixture
def desk(where: Path, capsys: pytest.CaptureFixture[str]) -> Operator:
    return Operator(where, capsys)


@pytest.fixture
def store(where: Path) -> Iterator[Store]:
    with Store(where) as store:
        yield store


def busy(where: Path, handoff: str) -> subprocess.Popen[str]:
    """Start a worker that claims a handoff and waits. When resumed, it writes and prints the outcome."""
    command = [sys.executable, "-m", "tests.contract.worker.test_admin_commands", str(where), handoff]
    worker = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert worker.stdout is not None
    assert worker.stdout.readline() == "claimed\n"
    return worker


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("words", "after"),
    [(("cancel",), "canceled"), (("fail", "--why=withdrawn"), "failed"), (("release",), "orphaned")],
)
def test_a_live_worker_is_stopped_by_its_fence(
    store: Store, desk: Operator, words: tuple[str, ...], after: str
) -> None:
    handoff = dispatch(store, "think", key=after)
    task = status(store, handoff)["task"]
    worker = busy(desk.where, handoff)
    try:
        assert desk.order(words[0], task[:8], *words[1:]) == (0, [{"task": task, "state": after}])
        output, _ = worker.communicate("go on\n", timeout=60)
        assert output == "fenced\n"
    finally:
        worker.kill()
        worker.communicate()
    found = status(store, handoff)
    assert (found["status"], found["reason"]) == (after, "" if after == "orphaned" else "operator")
    code, (response,) = desk.order(words[0], task, *words[1:])
    assert (code, response["changed"], response["code"]) == (
        1,
        False,
        "not_owned" if after == "orphaned" else "ended",
    )
    if after == "orphaned":
        with claim(store, handoff, "next") as work:
            work.complete("done")
    assert desk.order("dlq", "list") == (0, [])  # nothing was used up
    assert desk.order("verify") == (0, [desk.order("verify", task)[1][0]])


def test_an_answer_that_is_repeated_does_not_settle_a_later_review(store: Store, desk: Operator) -> None:
    handoff = dispatch(store, "pay", budget={"max_attempts": 9})
    no = ("review", "resolve", status(store, handoff)["task"], "--no")

    def lose_payment() -> None:
        with pytest.raises(KeyboardInterrupt), claim(store, handoff, "w1") as work:
            work.effect("pay", lambda _: (_ for _ in ()).throw(KeyboardInterrupt))
        with pytest.raises(UnknownOutcome), claim(store, handoff, "w2") as work:
            work.effect("pay", lambda _: "paid again")

    lose_payment()
    assert desk.order(*no)[0] == 0
    lose_payment()
    code, (response,) = desk.order(*no)
    assert (code, response["code"], status(store, handoff)["status"]) == (1, "other_review", "review")
    assert desk.order(*no, "--review", "2")[0] == 0


def test_an_effect_in_question_is_settled_and_not_done_again(store: Store, desk: Operator) -> None:
    handoff = dispatch(store, "pay")
    with pytest.raises(KeyboardInterrupt), claim(store, handoff, "w1") as work:
        work.effect("pay", lambda _: (_ for _ in ()).throw(KeyboardInterrupt))
    with pytest.raises(UnknownOutcome), claim(store, handoff, "w2") as work:
        work.effect("pay", lambda _: "paid again")
    task = status(store, handoff)["task"]
    _, (waiting,) = desk.order("review", "list")
    assert (waiting["task"], waiting["effects"]) == (task, [{"step": "pay", "key": f"{handoff}/pay"}])
    code, (response,) = desk.order("review", "resolve", task)
    assert (code, response["code"], status(store, handoff)["status"]) == (1, "unsettled", "review")
    assert desk.order("review", "resolve", task, "--done", "pay=17") == (0, [{"task": task, "state": "orphaned"}])
    with claim(store, handoff, "w3") as work:
        work.complete(work.effect("pay", lambda _: "paid again"))
    assert status(store, handoff)["result"] == 17
    assert desk.order("review", "list") == (0, [])


def test_an_intent_is_not_shown_as_a_receipt(
    store: Store, where: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(ZeroDivisionError), claim(store, dispatch(store, "do"), "w") as work:
        work.effect("pay", lambda _: 1 / 0)
    main(["show", status(store, work.handoff)["task"], "--store", f"sqlite:///{where / WORKER_FILE}"])
    shown = capsys.readouterr().out
    assert ("effect pay: intended" in shown, "receipt" in shown) == (True, False)


def test_a_person_approves_by_the_command_line(store: Store, desk: Operator) -> None:
    handoff = dispatch(store, "clean", approvals=["destructive"])
    task = status(store, handoff)["task"]
    with claim(store, handoff, "w1") as work, ThreadPoolExecutor(1) as waiting:
        pending = waiting.submit(work.require_approval, "drop it", action_class="destructive", wait_s=60)
        while not (waits := desk.order("review", "list")[1]):
            assert not pending.done()
        step = f"approval {status(store, handoff)['request']}: drop it"
        assert waits[0]["effects"][0]["step"] == step
        assert desk.order("review", "resolve", task, "--done", step)[0] == 0
        pending.result()
        work.complete("dropped")


def test_a_dead_letter_is_tried_again_once_or_discarded(store: Store, desk: Operator) -> None:
    handoffs = [dispatch(store, "loop", {"n": n}, budget={"max_attempts": 1}) for n in range(2)]
    for handoff in handoffs:
        claim(store, handoff, "w1").release()
        with pytest.raises(Exception, match="given up"):
            claim(store, handoff, "w2")
    one, other = (status(store, handoff)["task"] for handoff in handoffs)
    _, letters = desk.order("dlq", "list")
    assert {each["task"]: each["detail"] for each in letters} == dict.fromkeys(
        (one, other), "max_attempts is used up."
    )
    code, (response,) = desk.order("dlq", "retry", one)
    again = response["retried"]
    assert (code, response["task"]) == (0, one)
    code, (response,) = desk.order("dlq", "retry", one)
    assert (code, response["code"], again in response["detail"]) == (1, "settled", True)
    assert desk.order("dlq", "discard", other)[0] == 0
    assert desk.order("dlq", "list") == (0, [])
    _, (shown,) = desk.order("show", again)
    assert shown["state"] == "dispatched"
    assert desk.order("move", again, "elsewhere")[1][0]["code"] == "no_such_host"


def test_a_persons_data_is_erased_and_the_journal_holds(store: Store, desk: Operator) -> None:
    handoff = dispatch(store, "letter", {"to": "ada lovelace"})
    task = status(store, handoff)["task"]
    assert desk.order("erase", task, "--yes")[1][0]["code"] == "not_ended"
    with claim(store, handoff, "w1") as work:
        work.checkpoint({"said": "dear ada lovelace"})
        work.complete("ada lovelace has it")
    code, (response,) = desk.order("erase", task)
    assert (code, response["code"], response["changed"]) == (1, "not_sure", False)
    assert status(store, handoff)["status"] == "completed"
    assert desk.order("erase", task, "--yes") == (0, [{"task": task, "state": "erased"}])
    assert not [
        each.name for each in desk.where.glob("*.db*") if each.is_file() and b"lovelace" in each.read_bytes()
    ]
    code, (verdict,) = desk.order("verify")
    assert (code, verdict["state"], "was erased by" in verdict["note"]) == (0, "completed", True)
    with Store(desk.where) as another, pytest.raises(NotNow, match="purged"):
        dispatch(another, "letter", {"to": "ada lovelace"})


def test_erase_does_not_succeed_while_a_reader_holds_the_content(
    store: Store, desk: Operator, monkeypatch
) -> None:
    handoff = dispatch(store, "letter", {"to": "ada lovelace"})
    with claim(store, handoff, "w1") as work:
        work.complete({})
    task = status(store, handoff)["task"]
    if not (files := [*desk.where.glob("handoffs.db")]):
        pytest.skip("only SQLite has such readers")
    with open_reader(files[0]), monkeypatch.context() as patch:
        patch.setattr("sidecar.store.sqlite.retention.READERS_S", 0.05)
        for _ in range(2):
            code, (response,) = desk.order("erase", task, "--yes")
            assert (code, response["code"], response["changed"]) == (1, "erasure_pending", True)
    assert desk.order("erase", task, "--yes") == (0, [{"task": task, "state": "erased"}])
    assert not [each for each in desk.where.glob("*.db*") if each.is_file() and b"lovelace" in each.read_bytes()]


def test_an_erased_handoff_is_distinguished_from_an_unknown_one(store: Store, desk: Operator) -> None:
    handoff = dispatch(store, "letter", {"to": "ada lovelace"})
    with claim(store, handoff, "w1") as work:
        work.complete({"to": "ada lovelace"})
    task = status(store, handoff)["task"]  # this process remembers the journal from now on
    assert desk.order("erase", task, "--yes")[0] == 0
    for query in (status, last_checkpoint, export):
        with pytest.raises(UnknownHandoff, match="erased"):
            query(store, handoff)
    assert desk.order("erase", task, "--yes") == (0, [{"task": task, "state": "erased"}])
    for words in (("cancel", task), ("dlq", "discard", task), ("fail", task, "--why=late")):
        code, (response,) = desk.order(*words)
        assert (code, response["code"], response["changed"]) == (1, "ended", False)


def test_finished_handoffs_expire_but_dead_letters_stay(store: Store, desk: Operator) -> None:
    kept, done, erased, spent = (dispatch(store, "x", key=key) for key in ("kept", "done", "erased", "spent"))
    for each in (done, erased):
        with claim(store, each, "w1") as work:
            work.complete("secret")
    dead = dispatch(store, "loop", budget={"max_attempts": 1})
    for each in (dead, spent):
        claim(store, each, "w1").release()
    with pytest.raises(BudgetExhausted):
        claim(store, dead, "w2")
    task, letter = status(store, erased)["task"], status(store, dead)["task"]
    assert desk.order("erase", task, "--yes")[0] == 0
    assert desk.order("purge", "--older-than", "1") == (0, [{"purged": 0, "waiting": 0}])
    assert desk.order("purge", "--older-than", "1e-9") == (0, [{"purged": 2, "waiting": 1}])
    assert [status(store, each)["status"] for each in (kept, dead, spent)] == ["dispatched", "failed", "orphaned"]
    with pytest.raises(UnknownHandoff):
        status(store, done)
    with pytest.raises(NotNow, match="another key"):
        dispatch(store, "x", key="done")
    assert desk.order("show", task)[0] == 4
    assert desk.order("dlq", "discard", letter)[0] == 0
    assert desk.order("purge", "--older-than", "1e-9") == (0, [{"purged": 1, "waiting": 0}])
    assert desk.order("verify")[0] == 0


@pytest.mark.parametrize("response", ["x=1", "x=1=2"])
def test_a_step_may_have_an_equals_sign_in_its_name(store: Store, desk: Operator, response: str) -> None:
    handoff = dispatch(store, "pay")
    with pytest.raises(KeyboardInterrupt), claim(store, handoff, "w1") as work:
        work.effect("x=1", lambda _: (_ for _ in ()).throw(KeyboardInterrupt))
    with pytest.raises(UnknownOutcome), claim(store, handoff, "w2") as work:
        work.effect("x=1", lambda _: "again")
    task = status(store, handoff)["task"]
    assert desk.order("review", "resolve", task, "--done", response, "--done", "x=1=3") == (2, [])
    assert desk.order("review", "resolve", task, "--done", response)[0] == 0
    with claim(store, handoff, "w3") as work:
        assert work.effect("x=1", lambda _: "again") == (2 if response.endswith("2") else None)


@pytest.mark.parametrize("why", ["", "x" * 2001, "a\udcff"])
def test_a_reason_is_text_of_a_bounded_length(store: Store, desk: Operator, why: str) -> None:
    task = status(store, dispatch(store, "x"))["task"]
    assert desk.order("fail", task, "--why", why) == (2, [])
    assert desk.order("fail", task, "--why", "x" * 2000)[0] == 0


def test_an_expired_handoff_is_retried_with_a_new_deadline(
    store: Store, desk: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    handoff = dispatch(store, "late", deadline="2100-01-01T00:00:00Z")
    task = status(store, handoff)["task"]
    with monkeypatch.context() as later:
        later.setattr("sidecar.worker.validation.time.time", lambda: 4_102_444_801)
        with pytest.raises(BudgetExhausted, match="deadline"):
            claim(store, handoff, "w1")
        code, (response,) = desk.order("dlq", "retry", task)
        assert (code, response["code"], "--deadline" in response["hint"]) == (1, "no_retry", True)
        assert desk.order("dlq", "retry", task, "--deadline", "tomorrow") == (2, [])
        code, (response,) = desk.order("dlq", "retry", task, "--deadline", "2101-01-01T00:00:00Z")
        assert code == 0
    (begun,) = store.voter.read(response["retried"])
    assert json.loads(begun.body or b"")["intent"]["contract"]["deadline"] == "2101-01-01T00:00:00.000Z"


if __name__ == "__main__":
    from sidecar.worker import Fenced

    with Store(sys.argv[1]) as opened:
        owned = claim(opened, sys.argv[2], "busy")
        say("claimed")
        sys.stdin.readline()
        try:
            owned.checkpoint(1)
        except Fenced:
            say("fenced")
