"""Starting of worker processes for orphans, with a concurrency limit and exponential back-off per handoff.

A started process is an ordinary worker: it claims the handoff itself and outlives the supervisor.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sidecar.base.records import Json
from sidecar.base.util.background import backoff

STARTED, NOT_STARTED, ENDED_BADLY = "started", "not_started", "ended_badly"
WAIT_S, WAIT_MAX_S = 1.0, 60.0
_STDERR: Final = 2
HANDOFF: Final = "{}"
"""The placeholder for the handoff id in the command."""


class _LaunchAttempts(NamedTuple):
    pauses: Iterator[float]
    next_at: float


class WorkerLauncher:
    """Starts a command for handoffs.

    Args:
        command: the argument list. ``{}`` is replaced by the handoff id; without it, the id is appended.
        maximum: the maximum number of concurrent processes; 0 starts none.
    """

    def __init__(self, command: Sequence[str], maximum: int) -> None:
        self._command = [*command] if any(HANDOFF in argument for argument in command) else [*command, HANDOFF]
        self._running_max = maximum
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._tries: dict[str, _LaunchAttempts] = {}

    def start(self, handoff: str) -> Json | None:
        """Starts the command for a handoff.

        Returns:
            The event to report, or None if it is already running or must wait for a free slot or its back-off.
        """
        now, tries = time.monotonic(), self._tries.get(handoff, _LaunchAttempts(backoff(WAIT_S, WAIT_MAX_S), 0.0))
        if handoff in self._running or len(self._running) >= self._running_max or now < tries.next_at:
            return None
        self._tries[handoff] = tries._replace(next_at=now + next(tries.pauses))
        arguments = [argument.replace(HANDOFF, handoff) for argument in self._command]
        try:
            # A new session keeps Ctrl-C away from the child. Standard output is reserved for the supervisor's
            # report.
            process = subprocess.Popen(  # noqa: S603 - the operator's own command
                arguments, stdin=subprocess.DEVNULL, stdout=_STDERR, start_new_session=True
            )
        except OSError as error:
            return {"event": NOT_STARTED, "handoff": handoff, "detail": f"{arguments[0]}: {error.strerror}"}
        self._running[handoff] = process
        return {"event": STARTED, "handoff": handoff, "pid": process.pid}

    def forget(self, handoff: str) -> None:
        """Resets the back-off of a handoff whose last worker did not fail."""
        self._tries.pop(handoff, None)

    def reap(self) -> list[Json]:
        """Reaps the worker processes that have exited and returns an event for each failed process."""
        now, events = time.monotonic(), list[Json]()
        for handoff, process in [*self._running.items()]:
            status = process.poll()
            if status is None:
                continue
            del self._running[handoff]
            if status:
                detail = f"ended with {status}" if status > 0 else f"was ended by signal {-status}"
                events.append({"event": ENDED_BADLY, "handoff": handoff, "pid": process.pid, "detail": detail})
        # Reset the back-off of handoffs that have not needed a start for a while.
        self._tries = {each: tries for each, tries in self._tries.items() if now < tries.next_at + WAIT_MAX_S}
        return events
