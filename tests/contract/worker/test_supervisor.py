"""What a supervisor's scan records, ends, starts and leaves alone (kinds 4, 5, 16 to 19, 24)."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from sidecar.base.config.paths import WORKER_FILE
from sidecar.store.sqlite.blocking import SqliteMonitor
from sidecar.worker import Store, claim, dispatch, recover, status
from sidecar.worker.supervisor.starter import WorkerLauncher
from sidecar.worker.supervisor.watch import OrphanMonitor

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
