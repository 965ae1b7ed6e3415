"""Programs that are started for orphans: one for each, a few at a time, ever more seldom where it does not help.

What was started is a worker like any other: it claims the handoff itself, and goes on when this supervisor ends.
This file must not know what an orphan is. The failure it prevents: a program that cannot start, started a hundred
times a second.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

Json = dict[str, Any]

STARTED, NOT_STARTED, ENDED_BADLY = "started", "not_started", "ended_badly"
WAIT_S, WAIT_MAX_S = 1.0, 60.0
_STDERR: Final = 2
HANDOFF: Final = "{}"
"""In the command: where the handoff's id goes."""


class _Tries(NamedTuple):
    times: int
    next_at: float


class Starter:
    """Starts a command for handoffs.

    Args:
        command: its words; ``{}`` stands for the handoff's id, which is added at the end if it stands nowhere.
        most: how many may run at once; 0 starts nothing.
    """

    def __init__(self, command: Sequence[str], most: int) -> None:
        self._command = [*command] if any(HANDOFF in word for word in command) else [*command, HANDOFF]
        self._most = most
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._tries: dict[str, _Tries] = {}

    def start(self, handoff: str) -> Json | None:
        """Start it for a handoff; None where that has been done, or has to wait.

        Returns:
            What is to be told.
        """
        now, tries = time.monotonic(), self._tries.get(handoff, _Tries(0, 0.0))
        if handoff in self._running or len(self._running) >= self._most or now < tries.next_at:
            return None
        self._tries[handoff] = _Tries(tries.times + 1, now + min(WAIT_MAX_S, WAIT_S * 2**tries.times))
        words = [word.replace(HANDOFF, handoff) for word in self._command]
        try:
            # In a session of its own: Ctrl-C is for the supervisor. Standard output is the supervisor's report.
            process = subprocess.Popen(  # noqa: S603 - the operator's own command
                words, stdin=subprocess.DEVNULL, stdout=_STDERR, start_new_session=True
            )
        except OSError as error:
            return {"event": NOT_STARTED, "handoff": handoff, "detail": f"{words[0]}: {error.strerror}"}
        self._running[handoff] = process
        return {"event": STARTED, "handoff": handoff, "pid": process.pid}

    def forget(self, handoff: str) -> None:
        """Reset the back-off of a handoff whose last worker did not fail."""
        self._tries.pop(handoff, None)

    def ended(self) -> list[Json]:
        """What is to be told of those that have ended since the last time."""
        now, told = time.monotonic(), list[Json]()
        for handoff, process in [*self._running.items()]:
            status = process.poll()
            if status is None:
                continue
            del self._running[handoff]
            if status:
                detail = f"ended with {status}" if status > 0 else f"was ended by signal {-status}"
                told.append({"event": ENDED_BADLY, "handoff": handoff, "pid": process.pid, "detail": detail})
        # Whoever has had no trouble for a while begins anew.
        self._tries = {each: tries for each, tries in self._tries.items() if now < tries.next_at + WAIT_MAX_S}
        return told
