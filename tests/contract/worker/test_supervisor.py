"""What a supervisor's scan records, ends, starts and leaves alone (kinds 4, 5, 16 to 19, 24)."""

from __future__ import annotations

import json
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import event

from sidecar.config.paths import WORKER_FILE
from sidecar.store.sqlite.blocking import SqliteMonitor
from sidecar.store.sqlite.connection import connect
from sidecar.supervisor.command import main
from sidecar.supervisor.starter import WorkerLauncher
from sidecar.supervisor.watch import OrphanMonitor
from sidecar.worker import Store, claim, dispatch, recover, status

Json = dict[str, Any]
Look = Callable[[], list[Json]]


class Supervisor:
    """One life of a supervisor, whose looks are taken by a test."""

    def __init__(self, where: Path, name: str = "sup", *command: str) -> None:
        self.store, self.store_monitor = Store(where), SqliteMonitor(where / WORKER_FILE, name)
        self.starter = WorkerLauncher(command, 4 if command else 0)
        self.watch = OrphanMonitor(self.store, self.store_monitor, self.starter, name)

    def look(self) -> list[Json]:
        return [events for events in self.watch.poll() if events["event"] not in ("acts", "stands_by")]

    def twice(self) -> list[Json]:
        """An orphan is given the time of one look."""
        assert self.look() == []
        return self.look()

    def killed(self) -> None:
        """What its death leaves: locks that the kernel has freed."""
        for files in (self.store_monitor._files, self.store.voter._files):  # type: ignore[attr-defined]
            files.close()


@pytest.fixture
def supervisor(where: Path) -> Iterator[Supervisor]:
    supervisor = Supervisor(where)
    supervisor.look()
    yield supervisor
    supervisor.store_monitor.close()
    supervisor.store.close()


@pytest.fixture
def worker(where: Path) -> Store:
    return Store(where)


def die(store: Store) -> None:
    """The store's process is gone, as others see it."""
    store._closed.set()
    store.voter._files.close()  # type: ignore[attr-defined]


def kinds(where: Path) -> list[str]:
    with sqlite3.connect(where / WORKER_FILE) as file:
        return [kind for (kind,) in file.execute("SELECT kind FROM entries ORDER BY position")]


def test_a_death_is_written_down_once_and_the_next_worker_goes_on(
    where: Path, supervisor: Supervisor, worker: Store
) -> None:
    handoff = dispatch(worker, "count")
    work = claim(worker, handoff, "w1")
    work.checkpoint({"n": 1})
    assert supervisor.twice() == []
    die(worker)
    (events,) = supervisor.twice()
    assert (events["event"], events["handoff"], events["worker"], events["reason"]) == (
        "orphaned",
        handoff,
        "w1",
        "died",
    )
    assert [*supervisor.look(), *supervisor.look()] == []
    assert kinds(where)[-3:] == ["step", "claimed", "orphaned"]
    assert status(supervisor.store, handoff)["owner"] == "w1"
    with Store(where) as next_one, recover(next_one, handoff, "w2") as work:
        assert (work.last_checkpoint, work.attempt) == ({"n": 1}, 2)
        work.complete("done")
    assert supervisor.twice() == []


def test_nothing_is_reported_if_a_standby_claims_first(where: Path, supervisor: Supervisor, worker: Store) -> None:
    """Kinds 4 and 5: an orphan is one transaction's word, and never comes after an end."""
    handoff = dispatch(worker, "count")
    _work = claim(worker, handoff, "w1")
    die(worker)
    assert supervisor.look() == []
    with Store(where) as standby, claim(standby, handoff, "w2") as work:
        assert supervisor.twice() == []
        work.complete("done")
    assert supervisor.twice() == []
    assert kinds(where) == ["dispatched", "claimed", "bound", "claimed", "bound", "completed"]


def test_a_live_workers_release_is_reported_with_its_reason(supervisor: Supervisor, worker: Store) -> None:
    claim(worker, dispatch(worker, "count"), "w1").release("a deploy")
    (events,) = supervisor.twice()
    assert (events["event"], events["reason"], events["detail"]) == ("orphaned", "released", "a deploy")
    assert supervisor.twice() == []


@pytest.mark.parametrize("dies", [True, False])
def test_a_handoff_without_attempts_left_becomes_a_dead_letter_unclaimed(
    supervisor: Supervisor, worker: Store, dies: bool
) -> None:
    """Kinds 17 and 19."""
    handoff = dispatch(worker, "count", budget={"max_attempts": 1})
    work = claim(worker, handoff, "w1")
    if dies:
        die(worker)
    else:
        work.release()
    (events,) = supervisor.twice()
    assert (events["event"], events["reason"]) == ("dead_letter", "max_attempts")
    found = status(supervisor.store, handoff)
    assert (found["status"], found["reason"], found["owner"]) == ("failed", "max_attempts", "w1")
    assert supervisor.twice() == []


def soon() -> datetime:
    return datetime.now(UTC) + timedelta(seconds=0.2)


def test_a_deadline_ends_an_unowned_handoff(where: Path, worker: Store) -> None:
    late = [dispatch(worker, "count", key=str(n), deadline=soon()) for n in range(3)]
    never = dispatch(worker, "count", deadline=datetime.now(UTC) + timedelta(hours=1))
    claim(worker, late[1], "w1").release()
    suspended = claim(worker, late[2], "w1")
    suspended.suspend()  # it may go on elsewhere, and come back with its result
    supervisor = Supervisor(where)
    events: list[Json] = []
    while len([each for each in events if each["event"] == "dead_letter"]) < 2:
        events += supervisor.look()
    assert {each["handoff"]: each["reason"] for each in events if each["event"] == "dead_letter"} == {
        late[0]: "deadline", late[1]: "deadline",
    }  # fmt: skip
    found = [status(worker, each)["status"] for each in (*late, never)]
    assert found == ["expired", "failed", "suspended", "dispatched"]


def test_one_supervisor_acts_and_the_next_takes_over_at_its_death(where: Path, worker: Store) -> None:
    """Kind 24: the same id twice gives no two that act."""
    first, second = Supervisor(where), Supervisor(where)
    assert [each["event"] for each in first.watch.poll()] == ["acts"]
    assert [each["event"] for each in second.watch.poll()] == ["stands_by"]
    _work = claim(worker, dispatch(worker, "count"), "w1")
    die(worker)
    assert second.twice() == []
    first.killed()
    assert [each["event"] for each in second.watch.poll()] == ["acts"]
    assert [each["event"] for each in second.look()] == ["orphaned"]


def test_running_handoffs_add_no_cost_to_a_scan(where: Path, supervisor: Supervisor, worker: Store) -> None:
    """Ten thousand running handoffs are gone through when a process has died, and at no other time."""
    settled: list[str] = []
    engine = supervisor.store_monitor._readers._engine
    event.listen(engine, "before_cursor_execute", lambda *events: settled.append(events[2]))
    work = claim(worker, dispatch(worker, "count"), "w1")
    assert supervisor.twice() == []
    with closing(connect(where / WORKER_FILE, readonly=True)) as file:
        plans = {
            row[3]
            for statement in {*settled}
            for row in file.execute(f"EXPLAIN QUERY PLAN {statement}", [1] * statement.count("?"))
        }
    scans = [step for step in plans if step.startswith("SCAN") and "handoffs_orphaned" not in step]
    assert [step for step in scans if not step.startswith("SCAN CONSTANT")] == [], plans
    assert any("handoffs_orphaned" in step for step in plans)
    work.complete("done")


def test_a_broken_journal_is_reported_and_the_others_are_still_supervised(
    where: Path, supervisor: Supervisor, worker: Store
) -> None:
    """Kind 16."""
    broken, whole = dispatch(worker, "count", key="1"), dispatch(worker, "count", key="2")
    for handoff in (broken, whole):
        claim(worker, handoff, "w1").release("first")
    with sqlite3.connect(where / WORKER_FILE) as file:
        file.execute(
            "UPDATE entries SET body = CAST(replace(CAST(body AS TEXT), 'w1', 'w9') AS BLOB) WHERE handoff = 1"
        )
    events = supervisor.twice()
    assert sorted((each["event"], each.get("handoff", "")) for each in events) == [
        ("orphaned", whole), ("unreadable", ""),
    ]  # fmt: skip
    assert supervisor.twice() == []


def test_a_worker_is_started_for_an_orphan(where: Path, worker: Store) -> None:
    program = (
        "import sys; from sidecar.worker import *\n"
        "with Store(sys.argv[1]) as store, claim(store, sys.argv[2], 'w2') as work: work.complete(work.attempt)"
    )
    supervisor = Supervisor(where, "sup", sys.executable, "-c", program, str(where))
    handoff = dispatch(worker, "count")
    claim(worker, handoff, "w1").release()
    orphaned, started = supervisor.twice()
    assert (orphaned["event"], started["event"], started["handoff"]) == ("orphaned", "started", handoff)
    assert supervisor.starter._running[handoff].wait(60) == 0
    assert status(worker, handoff)["result"] == 2


def test_a_command_that_does_not_help_is_tried_ever_more_seldom(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    monkeypatch.setattr("sidecar.supervisor.starter.time.monotonic", lambda: now[0])
    starter, tries = WorkerLauncher(["/no/such/program"], 4), list[float]()
    while now[0] < 400:
        if events := starter.start("ab"):
            assert (events["event"], events["detail"]) == (
                "not_started",
                "/no/such/program: No such file or directory",
            )
            tries.append(now[0] - 100)
        starter.reap()
        now[0] += 0.5
    assert tries == [0, 1, 3, 7, 15, 31, 63, 123, 183, 243]


@pytest.fixture
def no_signals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ctrl-C stays the test run's."""
    monkeypatch.setattr("sidecar.supervisor.command.signal.signal", lambda *_: None)


@pytest.mark.usefixtures("no_signals")
def test_the_command_prints_json_and_text(where: Path, worker: Store, capsys: pytest.CaptureFixture[str]) -> None:
    handoff = dispatch(worker, "count", budget={"max_attempts": 1})
    claim(worker, handoff, "w1").release()
    assert main([str(where), "sup", "1.2", "--json"]) == 0
    events = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [each["event"] for each in events] == ["watches", "acts", "dead_letter"]
    assert (events[2]["handoff"], events[2]["reason"]) == (handoff, "max_attempts")
    claim(worker, dispatch(worker, "count"), "w1").release("a deploy")
    assert main([str(where), "sup", "1.2"]) == 0
    assert "orphaned" in (output := capsys.readouterr().out)
    assert "count  released  a deploy" in output


@pytest.mark.parametrize(
    ("wrong", "status"),
    [
        ((), 2), (("{}",), 2), (("{}", ""), 2), (("{}", "sup", "0"), 2), (("{}", "sup", "nan"), 2),
        (("{}", "sup", "1", "--start", "'"), 2), (("{}", "sup", "1", "--start", ""), 2),
        (("{}", "sup", "1", "--at-once", "0"), 2), (("{}", "sup", "1", "more"), 2), (("", "sup", "1"), 2),
        (("mysql://x", "sup", "1"), 2), (("{}\udcff", "sup", "1"), 2), (("{}" + "x" * 400, "sup", "1"), 2),
        (("{}", "a\udcff", "1"), 2), ((__file__, "sup", "1"), 3),
    ],
)  # fmt: skip
@pytest.mark.usefixtures("no_signals")
def test_invalid_arguments_change_nothing(
    tmp_path: Path, wrong: tuple[str, ...], status: int, capsys: pytest.CaptureFixture[str]
) -> None:
    root = tmp_path / "nowhere"
    assert main([each.replace("{}", str(root)) for each in wrong]) == status
    output = capsys.readouterr()
    assert output.out == ""
    assert output.err.startswith("dhp-supervisor: ")
    assert not root.exists()
