"""The worker and supervisor processes of a worker storm, which run until they are killed.

    python -m sidecar.tools.chaos.workers.child worker|supervisor DIRECTORY NAME

A worker handles each job as the manual recommends: it claims, continues from the last checkpoint, pays
through effects and completes. It also writes progress notes for the checker.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from sidecar.base import failpoints
from sidecar.tools.chaos.workers.notes import (
    BANK,
    BEGUN,
    DOING,
    DONE,
    ENDED,
    JOBS,
    LOST,
    NOTES,
    STORE,
    LineAppender,
    paid,
)
from sidecar.tools.chaos.workers.plan import DOOMED, LATE, PAID
from sidecar.worker import (
    NOT_DONE,
    BadInput,
    BudgetExhausted,
    Ended,
    Fenced,
    Held,
    Store,
    TaskContext,
    claim,
    dispatch,
    status,
)
from sidecar.worker.supervisor import command

STEP_S: Final = 0.02
IDLE_S: Final = 0.02
PAYS_EVERY: Final = 3


class Worker:
    """A worker that runs jobs until it is killed.

    Args:
        directory: the storm's directory.
        name: the worker's id.
    """

    def __init__(self, directory: Path, name: str) -> None:
        self._store, self._name = Store(directory / STORE), name
        self._notes, self._jobs, self._bank = LineAppender(directory / NOTES), directory / JOBS, directory / BANK
        self._payments = LineAppender(self._bank)
        self._handoffs: dict[int, str] = {}
        self._finished_jobs: set[int] = set()

    def live(self) -> None:
        """Polls the job list forever and runs every job that it can claim."""
        while True:
            for job in json.loads(self._jobs.read_text("utf-8")):
                if job["number"] not in self._finished_jobs and self._try_job(job):
                    self._finished_jobs.add(job["number"])
                    self._notes.note(ENDED, job["number"])
            time.sleep(IDLE_S)

    def _try_job(self, job: dict[str, Any]) -> bool:
        """Dispatches a job and tries to run it. Returns whether the job needs no further work."""
        try:
            handoff = self._handoffs.get(job["number"]) or self._dispatch(job)
        except BadInput:
            if job["kind"] != LATE:
                raise
            return True  # the deadline passed before any worker dispatched it
        self._handoffs[job["number"]] = handoff
        if job["kind"] == LATE or (job["kind"] == DOOMED and status(self._store, handoff)["attempts"]):
            return True
        try:
            with claim(self._store, handoff, self._name) as work:
                self._work(work, job)
        except Held:
            return False
        except Fenced:
            self._notes.note(LOST, job["number"])
            return False
        except (Ended, BudgetExhausted, Failure):
            pass
        return True

    def _dispatch(self, job: dict[str, Any]) -> str:
        """Dispatches a job. Every worker does so, and identical dispatches yield one handoff."""
        budget = {"max_attempts": 1 if job["kind"] == DOOMED else 10_000}
        due = datetime.fromtimestamp(job["due"], UTC) if job["kind"] == LATE else None
        inputs = {"steps": job["steps"]}
        return dispatch(self._store, job["kind"], inputs, budget=budget, key=str(job["number"]), deadline=due)

    def _work(self, work: TaskContext, job: dict[str, Any]) -> None:
        number, receipts = job["number"], (work.last_checkpoint or {}).get("receipts", [])
        step = (work.last_checkpoint or {}).get("step", 0)
        self._notes.note(BEGUN, number, step)
        while step < job["steps"]:
            step += 1
            self._notes.note(DOING, number, step)
            time.sleep(random.uniform(0, 2 * STEP_S))
            if job["kind"] == DOOMED:
                raise Failure
            if job["kind"] == PAID and step % PAYS_EVERY == 0:
                self._pay(work, step, receipts)
            else:
                work.checkpoint({"step": step, "receipts": receipts})
            self._notes.note(DONE, number, step)
        work.complete({"steps": step, "receipts": receipts})

    def _pay(self, work: TaskContext, step: int, receipts: list[str]) -> None:
        def pay(key: str) -> str:
            receipt = f"{os.getpid()}-{time.monotonic_ns()}"
            self._payments.line(key, receipt)
            return receipt

        def state(receipt: str) -> dict[str, Any]:
            receipts.append(receipt)
            return {"step": step, "receipts": receipts}

        work.effect(f"pay-{step}", pay, reconcile=self._was_paid, checkpoint=state)

    def _was_paid(self, key: str) -> Any:
        return paid(self._bank).get(key, [NOT_DONE])[0]


class Failure(Exception):
    """The exception that a worker raises on purpose for a job that is planned to fail."""


def main(role: str, directory: Path, name: str) -> None:
    """Arms the failpoint, if any, and runs a worker or a supervisor."""
    failpoints.arm(os.environ)
    if role == "supervisor":
        sys.exit(command.main([str(directory / STORE), name, "--json"]))
    Worker(directory, name).live()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3])
