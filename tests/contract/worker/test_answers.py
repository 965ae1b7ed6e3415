"""Which answer to an approval request counts, however it arrives, and which worker continues."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from sidecar.cli import main
from sidecar.ops.client import current_operator
from sidecar.worker import ApprovalDenied, Held, NotNow, Store, approve, claim, deny, dispatch, recover, status
from tests.contract.worker.conftest import OpenStore
from tests.contract.worker.memory import Killed
from tests.contract.worker.test_approval import when_asked
from tests.contract.worker.test_orders import Desk
from tests.contract.worker.test_supervisor import Supervisor, die

Later = Callable[[], None]


@pytest.fixture
def later(monkeypatch: pytest.MonkeyPatch) -> Later:
    """Lets a day pass on the world's clock."""
    real = time.time_ns
    return lambda: monkeypatch.setattr(time, "time_ns", lambda: real() + 86_400 * 10**9)


def ask(store: Store, handoff: str, worker: str = "w1", table: str = "t") -> None:
    """A worker asks, and never gets to look for the answer."""

    def killed(*_: object) -> None:
        raise Killed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sidecar.worker.context.wait", killed)
        with pytest.raises(Killed):
            claim(store, handoff, worker).require_approval("drop", {"table": table}, wait_s=3600)


def test_a_request_expires_without_the_worker_that_asked(opened: OpenStore, later: Later) -> None:
    first, store = opened(), opened()
    ask(first, handoff := dispatch(store, "clean"))
    first.close()
    later()
    with claim(store, handoff, "w2") as work, pytest.raises(ApprovalDenied, match="nobody"):
        work.require_approval("drop", {"table": "t"}, wait_s=3600)


def test_a_yes_counts_for_the_request_that_it_names_and_in_time(store: Store, later: Later) -> None:
    ask(store, handoff := dispatch(store, "clean"))
    before = status(store, handoff)
    assert before["asked"] == {"table": "t"}
    for say in (approve, deny):
        with pytest.raises(NotNow, match="another request"):
            say(store, handoff, "ada", "0" * 16)
    later()
    with pytest.raises(NotNow, match="expired"):
        approve(store, handoff, "ada", before["request"])
    assert status(store, handoff) == before


@pytest.mark.parametrize("code", ["own_request", "expired", "unsettled"])
def test_the_command_line_follows_the_same_rule(
    where: Path, capsys: pytest.CaptureFixture[str], later: Later, code: str
) -> None:
    desk = Desk(where, capsys)
    with Store(where) as store:
        ask(store, handoff := dispatch(store, "clean"), current_operator() if code == "own_request" else "w1")
    _, (seen,) = desk.order("review", "list")
    if code != "own_request":
        later()
    if code == "unsettled":  # the same action is asked for again, on another table
        with Store(where) as store:
            ask(store, handoff, table="u")
    done, (said,) = desk.order("review", "resolve", seen["task"], "--done", seen["effects"][0]["step"])
    assert (done, said.get("code")) == (1, code)
    assert len(desk.order("review", "list")[1]) == 1


def test_a_person_is_shown_what_is_asked_and_answers_by_the_handoff_id(
    where: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    at = ["--store", f"sqlite:///{where}/handoffs.db"]
    with Store(where) as store:
        ask(store, handoff := dispatch(store, "clean"), table="users")
        assert main(["review", "list", *at]) == 0
        shown = capsys.readouterr().out
        assert '"table":"users"' in shown
        yes = shlex.split(shown.partition("to allow it: ")[2].partition(";")[0])
        assert main(["review", "resolve", handoff, *yes, *at]) == 0
        assert status(store, handoff)["status"] != "review"


def test_a_supervisor_says_no_for_a_dead_worker(where: Path, later: Later) -> None:
    supervisor, worker = Supervisor(where), Store(where)
    ask(worker, handoff := dispatch(worker, "clean"))
    supervisor.look()
    die(worker)
    assert supervisor.twice() == []
    later()
    assert [(told["event"], told["handoff"]) for told in supervisor.look()] == [("orphaned", handoff)]
    with claim(supervisor.store, handoff, "w2") as work, pytest.raises(ApprovalDenied, match="nobody"):
        work.require_approval("drop", {"table": "t"}, wait_s=3600)
    supervisor.store_monitor.close()
    supervisor.store.close()


def test_a_standby_waits_for_as_long_as_it_was_told(opened: OpenStore) -> None:
    store = opened()
    ask(store, handoff := dispatch(store, "clean"))
    standby, began = opened(), time.monotonic()
    with pytest.raises(Held):
        recover(standby, handoff, "standby", wait_s=0.3)
    assert time.monotonic() - began >= 0.3


@pytest.mark.parametrize("apart", [False, True], ids=["in its process", "in another"])
def test_a_standby_leaves_an_answer_to_the_worker_that_asked(opened: OpenStore, apart: bool) -> None:
    store, office = opened(), opened()
    handoff = dispatch(store, "clean", budget={"max_attempts": 2})
    with ThreadPoolExecutor(2) as others:
        with claim(store, handoff, "w1") as work:
            standby = others.submit(recover, opened() if apart else store, handoff, "standby", wait_s=60)
            for n in range(5):
                others.submit(when_asked, office, handoff, lambda asked: approve(office, handoff, "ada", asked))
                work.require_approval("drop", n, wait_s=60)
        assert standby.result().attempt == 2


def test_a_worker_that_does_not_come_for_its_answer_is_not_waited_for(store: Store, later: Later) -> None:
    ask(store, handoff := dispatch(store, "clean"))
    approve(store, handoff, "ada", status(store, handoff)["request"])
    with pytest.raises(Held):
        claim(store, handoff, "w2")
    later()
    claim(store, handoff, "w2").require_approval("drop", {"table": "t"}, wait_s=0)
