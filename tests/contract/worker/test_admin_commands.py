"""Operator commands on the handoffs of live worker processes."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sidecar.base.config.paths import WORKER_FILE
from sidecar.cli import main
from sidecar.worker import (
    Store,
    UnknownOutcome,
    claim,
    dispatch,
    status,
)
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
