"""The processes of a worker storm: killed as planned and restarted at once.

There are enough open jobs for all workers but one, which acts as a standby. Only processes started by the storm
are ever killed.
"""

from __future__ import annotations

import json
import signal
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

from sidecar.testing.nursery import ForkServer
from sidecar.testing.processes import Process
from sidecar.tools.chaos.workers import plan as planned
from sidecar.tools.chaos.workers.notes import BEGUN, ENDED, JOBS, NOTES, STORE, Note, Tail
from sidecar.tools.chaos.workers.plan import Job, Kill, Plan

CHILD_MODULE: Final = "sidecar.tools.chaos.workers.child"
IMPORTED: Final = (CHILD_MODULE, "sidecar.store.sqlite.backend", "sidecar.worker.supervisor.watch", "jsonschema")
DUE_S: Final = 3.0
POLL_S: Final = 0.01
SETTLE_TIMEOUT_S: Final = 60.0
"""The time within which all handoffs must end after the last kill."""

WORKER, SUPERVISOR = "worker", "supervisor"
SELF_KILL = "kills itself"


class Death(NamedTuple):
    """The record of one killed process.

    Attributes:
        at: the time in seconds, on the same clock as the notes.
        pid, role: the process's id and role.
        with_supervisor: whether the active supervisor was killed at the same moment.
        point: the failpoint at which the process killed itself, or "".
    """

    at: float
    pid: int
    role: str
    with_supervisor: bool
    point: str


class _ProcessSlot(Process):
    """A worker or supervisor.

    Attributes:
        point: the failpoint of the last start, or "".
        killed: whether the storm has killed it since then.
    """

    def __init__(self, role: str, number: int, directory: Path) -> None:
        self.role, name = role, f"{role}-{number}"
        super().__init__(name, [sys.executable, "-m", CHILD_MODULE, role, str(directory), name], {}, directory, "")

    def start(self, failpoints: str = "") -> None:
        self.point, self.killed = failpoints, False
        self._log_began = self.log.stat().st_size if self.log.exists() else 0
        super().start(failpoints)

    def log_output(self) -> str:
        """Returns the log output since the last start."""
        with self.log.open("rb") as log:
            log.seek(self._log_began)
            return log.read().decode("utf-8", "replace")


class World:
    """The workers, supervisors and jobs of one storm.

    Args:
        plan: the storm's parameters.
        directory: an empty directory.

    Attributes:
        jobs: the issued jobs, by number.
        deaths: the killed processes, in order.
        problems: descriptions of unexpected process exits.
    """

    def __init__(self, plan: Plan, directory: Path) -> None:
        self.jobs: dict[int, Job] = {}
        self.deaths: list[Death] = []
        self.problems: list[str] = []
        self._plan, self._directory = plan, directory
        self._planned_jobs, self._open = plan.jobs(), dict[int, dict[str, Any]]()
        self._notes = Tail(directory / NOTES)
        self._at_work: dict[int, int] = {}
        self._points: dict[str, str] = {}
        self._write()
        self._nursery = ForkServer(IMPORTED)
        _ProcessSlot.popen = staticmethod(self._nursery.popen)
        counts = {WORKER: plan.workers, SUPERVISOR: plan.supervisors}
        self._slots = [_ProcessSlot(role, n, directory) for role, count in counts.items() for n in range(count)]

    def inject_kills(self, on_progress: Callable[[str], None]) -> None:
        """Kills processes as planned, then waits for all handoffs to end.

        Args:
            on_progress: called with a line about the kills and the jobs so far.
        """
        for kill in self._plan.deaths():
            self._supervise(time.monotonic() + kill.after, more=True)
            on_progress(f"{len(self.deaths)} of {self._plan.kills} killed, {len(self.jobs)} handoffs")
            if len(self.deaths) >= self._plan.kills:
                break
            self._strike(kill)
        self._points.clear()
        until = time.monotonic() + SETTLE_TIMEOUT_S
        while time.monotonic() < until and (self._open or self._has_open_handoffs()):
            self._supervise(time.monotonic() + 0.1, more=False)

    def close(self) -> None:
        """Kills all remaining processes."""
        self._nursery.close()

    def _supervise(self, until: float, *, more: bool) -> None:
        while True:
            for note in self._notes.notes():
                self._on_note(note)
            if more:
                self._issue_jobs()
            for slot in self._slots:
                if not slot.alive:
                    self._restart(slot)
            if time.monotonic() >= until:
                return
            time.sleep(POLL_S)

    def _on_note(self, note: Note) -> None:
        if note.event == BEGUN:
            self._at_work[note.pid] = note.job
        elif note.event == ENDED:
            self._at_work.pop(note.pid, None)
            if self._open.pop(note.job, None) is not None:
                self._write()

    def _issue_jobs(self) -> None:
        """Issues jobs until every worker but one has an open job, not counting jobs planned to expire or fail."""
        before = len(self._open)
        while sum(job["kind"] in (planned.STEPS, planned.PAID) for job in self._open.values()) < max(
            1, self._plan.workers - 1
        ):
            job = next(self._planned_jobs)
            self.jobs[job.number] = job
            self._open[job.number] = {**job._asdict(), "due": time.time() + DUE_S}
        if len(self._open) != before:
            self._write()

    def _write(self) -> None:
        new = self._directory / f"{JOBS}.new"
        new.write_text(json.dumps([*self._open.values()]), "utf-8")
        new.replace(self._directory / JOBS)

    def _restart(self, slot: _ProcessSlot) -> None:
        if not slot.killed:
            if slot.point and SELF_KILL in slot.log_output():
                self.deaths.append(
                    Death(time.monotonic(), slot.pid, slot.role, with_supervisor=False, point=slot.point)
                )
            else:
                self.problems.append(f"{slot.name} ended by itself: {slot.log_output()[-800:]}")
        slot.start(self._points.pop(slot.name, ""))

    def _strike(self, kill: Kill) -> None:
        victims = [*self._victims(kill)]
        supervisor_killed = any(slot.role == SUPERVISOR for slot in victims)
        at = time.monotonic()
        for slot in victims:
            slot.killed = True
            slot.signal(signal.SIGKILL)
            self.deaths.append(Death(at, slot.pid, slot.role, supervisor_killed, ""))
        if victims and kill.point:
            self._points[victims[0].name] = kill.point

    def _victims(self, kill: Kill) -> Iterator[_ProcessSlot]:
        alive = [slot for slot in self._slots if slot.alive]
        workers = [slot for slot in alive if slot.role == WORKER]
        busy = [slot for slot in workers if slot.pid in self._at_work] or workers
        if kill.target in (planned.WORKERS, planned.ALL):
            yield from workers
        elif kill.target in (planned.WORKER, planned.BOTH) and busy:
            yield busy[kill.pick % len(busy)]
        supervisors = [slot for slot in alive if slot.role == SUPERVISOR]
        if kill.target == planned.ALL:
            yield from supervisors
        elif kill.target in (planned.SUPERVISOR, planned.BOTH) and supervisors:
            yield next((slot for slot in supervisors if '"acts"' in slot.log_output()), supervisors[0])

    def _has_open_handoffs(self) -> bool:
        with closing(sqlite3.connect(f"file:{self._directory / STORE / 'handoffs.db'}?mode=ro", uri=True)) as file:
            return bool(file.execute("SELECT 1 FROM handoffs WHERE terminal_seq = 0 LIMIT 1").fetchone())
