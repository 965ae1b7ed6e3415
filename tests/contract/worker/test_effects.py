"""Effects and receipts, with a kill at every point, at services with and without idempotency keys."""

from __future__ import annotations

import json
import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import pytest

from bridge.consensus.quorum import Append, Claim, Refused
from bridge.journal import Draft, Fence, Kind, chain, tip_of
from bridge.jsontext import write
from bridge.lifecycle.work import task_of_work
from sidecar.base.records import TaskOrder
from sidecar.worker import (
    NOT_DONE,
    BadInput,
    BudgetExhausted,
    FileEffect,
    HttpEffect,
    NoReceipt,
    NotNow,
    SqlEffect,
    Store,
    TaskContext,
    UnknownOutcome,
    aio,
    claim,
    dispatch,
    export,
    status,
)
from sidecar.worker.handoffs.admin import carry_out
from tests.contract.worker.conftest import not_remote
from tests.contract.worker.support.memory import Killed, MemoryVoter, SharedState


class Service:
    """The other side.

    Attributes:
        done: keys of the payments that were made, in order.
    """

    def __init__(self, *, enforces: bool) -> None:
        self.enforces, self.done = enforces, list[str]()

    def pay(self, key: str) -> Any:
        if not (self.enforces and key in self.done):
            self.done.append(key)
        return {"paid": key}


def paying(voter: MemoryVoter, service: Service) -> Any:
    """A call that a process may die before and after."""

    def pay(key: str) -> Any:
        voter.pass_by()
        paid = service.pay(key)
        voter.pass_by()
        return paid

    return pay


def resolve(voter: MemoryVoter, handoff: str, phase: str, result: Any = None) -> None:
    """An operator's word about the effects in question."""
    task = task_of_work(handoff)
    entries = voter.read(task)
    in_review = json.loads(entries[-1].body or b"")["effects"]
    found = [{**each, "phase": phase, "result": result} for each in in_review]
    tip, fence = tip_of(task, entries), Fence(entries[-1].fence.n + 1, voter.session)
    more = chain(
        tip, fence, 0,
        [Draft(Kind.CLAIMED, b'{"owner":"ada"}'), Draft(Kind.RESOLVED, write({"by": "ada", "effects": found}))],
    )  # fmt: skip
    append = Append(task, fence, tip.seq, tip.hash, more, tip.seq)
    assert not isinstance(voter.claim(Claim(task, fence, voter.session, tip.fence), append), Refused)


def run(voter: MemoryVoter, service: Service) -> str:
    """One life of a worker; the handoff that it works on."""
    store = Store(voter)
    try:
        return live(store, voter, service)
    except Killed:
        store._closed.set()  # none of its threads lives on
        raise


def live(store: Store, voter: MemoryVoter, service: Service) -> str:
    handoff = dispatch(store, "pay")
    if status(store, handoff)["status"] == "completed":
        return handoff
    with claim(store, handoff, "w") as work:
        if work.last_checkpoint is None:
            paid = work.effect(
                "invoice", paying(voter, service), checkpoint=lambda paid: {"after": paid},
                reconcile=(lambda _: NOT_DONE) if service.enforces else None,
            )  # fmt: skip
            assert work.last_checkpoint == {"after": paid}
        work.complete(work.effect("invoice", paying(voter, service)))
    return handoff


@pytest.mark.parametrize("enforces", [True, False])
def test_with_a_kill_at_every_point_an_effect_happens_once(*, enforces: bool) -> None:
    points = 0
    while True:
        shelf, service = SharedState(), Service(enforces=enforces)
        first = MemoryVoter(shelf)
        first.lives = points
        try:
            run(first, service)
            break
        except Killed:
            points += 1
        second = MemoryVoter(shelf)
        try:
            handoff = run(second, service)
        except UnknownOutcome:
            assert not enforces, "a service that knows the key can be asked again"
            assert len(service.done) <= 1, "it was done again without anybody's word"
            handoff = dispatch(Store(second), "pay")
            with pytest.raises(NotNow, match="operator"):
                claim(Store(MemoryVoter(shelf)), handoff, "w")
            operator = MemoryVoter(shelf)
            resolve(operator, handoff, "done" if service.done else "not_done", {"paid": "by hand"})
            operator.die()
            run(MemoryVoter(shelf), service)
        assert len(service.done) == 1, f"killed at point {points - 1}"
        found = status(Store(MemoryVoter(shelf)), handoff)
        assert found["status"] == "completed"
    assert points == 12  # dispatch, claim, intent, call, receipt with its checkpoint, end: before and after each


def test_a_driver_with_the_servers_isolation_level_is_accepted() -> None:
    with closing(sqlite3.connect(":memory:")) as bank:
        calls = {"cursor": bank.cursor, "commit": bank.commit, "rollback": bank.rollback}
        effect = SqlEffect(SimpleNamespace(autocommit=False, isolation_level=None, **calls), lambda _: 5)
        assert effect("key") == effect.reconcile("key") == 5


def test_changes_in_a_database_and_their_receipt_are_one(work: TaskContext, tmp_path: Path) -> None:
    with pytest.raises(BadInput, match="autocommit"):
        SqlEffect(sqlite3.connect(tmp_path / "bank", isolation_level=None), lambda _: None)
    bank = sqlite3.connect(tmp_path / "bank")
    bank.execute("CREATE TABLE paid (usd INTEGER)")

    def pay(cursor: sqlite3.Cursor) -> Any:
        cursor.execute("INSERT INTO paid VALUES (5)")
        return {"rows": cursor.rowcount}

    def fail(cursor: sqlite3.Cursor) -> Any:
        pay(cursor)
        raise OSError

    with pytest.raises(OSError):
        work.effect("invoice", SqlEffect(bank, fail))
    effect = SqlEffect(bank, pay)
    assert work.effect("invoice", effect) == {"rows": 1}
    key = f"{work.handoff}/invoice"
    assert effect.reconcile(key) == effect(key) == {"rows": 1}
    assert effect.reconcile("another") is NOT_DONE
    assert bank.execute("SELECT count(*) FROM paid").fetchone() == (1,)
    bank.close()


def test_a_file_appears_whole(work: TaskContext, tmp_path: Path) -> None:
    effect = FileEffect(tmp_path / "report.txt", "all of it")
    assert effect.reconcile("") is NOT_DONE
    receipt = work.effect("report", effect)
    assert effect.reconcile("") == receipt
    assert [each.name for each in tmp_path.glob("*report*")] == ["report.txt"]
    assert (tmp_path / "report.txt").read_text() == "all of it"
    with pytest.raises(OSError):
        FileEffect(tmp_path / "none" / "report.txt", b"")("")


class Bank(BaseHTTPRequestHandler):
    keys: ClassVar[list[str | None]] = []

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.keys.append(self.headers["Idempotency-Key"])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body if len(self.keys) > 1 else b"no JSON")

    def log_message(self, *_: object) -> None: ...


def test_a_request_carries_its_key(work: TaskContext) -> None:
    Bank.keys.clear()
    server = HTTPServer(("127.0.0.1", 0), Bank)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    effect = HttpEffect(f"http://127.0.0.1:{server.server_port}/pay", {"usd": 5})
    assert work.effect("one", effect, key="k1") == {"status": 200, "body": "no JSON"}
    assert work.effect("two", effect, key="k2") == {"status": 200, "body": {"usd": 5}}
    assert Bank.keys == ["k1", "k2"]
    assert effect.reconcile("k1") is NOT_DONE
    server.shutdown()
    server.server_close()
    with pytest.raises(BadInput):
        HttpEffect("file:///etc/passwd")


# Effects at the end of a handoff: no receipt is lost, and no unresolved effect is skipped.


@pytest.mark.parametrize("noticed", [False, True])
@not_remote
def test_a_receipt_is_kept_although_time_ran_out(
    store: Store, monkeypatch: pytest.MonkeyPatch, noticed: bool
) -> None:
    work = claim(store, dispatch(store, "do", deadline="2100-01-01T00:00:00Z"), "w")

    def pay(_: str) -> str:
        monkeypatch.setattr("sidecar.worker.validation.time.time", lambda: 4_102_444_801)
        if noticed:
            with work.hold.lock, suppress(BudgetExhausted):
                work.hold.upkeep()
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
        monkeypatch.setattr("sidecar.worker.storage.journal.RECEIPT_WAIT_S", 0)
        until = time.monotonic() + 30
        while status(store, work.handoff)["status"] != "failed":
            assert time.monotonic() < until
            time.sleep(0.01)

    with pytest.raises(BudgetExhausted):
        work.effect("pay", hangs)


@not_remote
def test_completing_does_not_skip_an_earlier_attempts_open_effect(store: Store) -> None:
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


# Effects without a receipt: which never start, which are in doubt, and how they are resolved.


def no_key() -> Any: ...


async def later(key: str) -> Any:
    return key


UNCALLABLE: dict[str, dict[str, Any]] = {
    "nothing to call": {"call": None},
    "a call without a key": {"call": no_key},
    "a coroutine function": {"call": later},
    "a reconcile that is none": {"reconcile": 5},
    "a checkpoint that is none": {"checkpoint": 5},
    "a checkpoint without a result": {"checkpoint": no_key},
    "a checkpoint to be awaited": {"checkpoint": later},
}


@pytest.mark.parametrize("wrong", UNCALLABLE.values(), ids=UNCALLABLE)
async def test_an_uncallable_effect_is_refused_before_its_intent_is_recorded(
    work: TaskContext, wrong: dict[str, Any]
) -> None:
    called: list[str] = []
    with pytest.raises(BadInput):
        work.effect("pay", **{"call": called.append, **wrong})
    if wrong != {"call": later}:
        with pytest.raises(BadInput):
            await aio.AsyncTaskContext(work).effect("pay", **{"call": called.append, **wrong})
    assert called == []
    assert work.effect("pay", lambda _: 5) == 5


def test_a_non_json_result_has_no_receipt_until_an_operator_resolves_it(work: TaskContext) -> None:
    with pytest.raises(NoReceipt, match="may have happened") as found:
        work.effect("pay", lambda _: object())
    assert "reconcile=" in found.value.hint
    assert work.effect("pay", lambda _: 6, reconcile=lambda key: [key]) == [found.value.key]


def test_a_failed_checkpoint_keeps_the_receipt(work: TaskContext) -> None:
    paid: list[str] = []

    def pay(key: str) -> int:
        paid.append(key)
        return len(paid)

    wrong: list[tuple[type[Exception], Callable[[Any], Any]]] = [
        (ZeroDivisionError, lambda paid: paid / 0), (BadInput, lambda _: object()), (BadInput, lambda _: None)
    ]  # fmt: skip
    for error, state in wrong:
        with pytest.raises(error):
            work.effect("pay", pay, checkpoint=state)
        assert work.last_checkpoint is None
    for _ in range(2):
        assert work.effect("pay", pay, checkpoint=lambda paid: {"paid": paid}) == 1
    assert work.last_checkpoint == {"paid": 1}
    assert len(paid) == 1
