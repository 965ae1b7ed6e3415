"""The time until which a run is known to have lived. A change of a file after that time is not the run's.

It is the modification time of a file in the state directory, so it outlasts the sidecar and has the clock of the
files. That file is named ``alive`` while the time may still advance, and ``ended`` afterwards. A time that is too
early only causes a review, so every failure here is ignored.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

RECENT_S = 15.0
"""Longer than the pause between two polls of an agent, and than the time from a drain to the agent's end."""


class Pulse:
    """The sign of life for one directory.

    Args:
        place: that directory's place in the state directory.
    """

    def __init__(self, place: Path) -> None:
        self._alive, self._ended = place / "alive", place / "ended"

    def begin(self) -> None:
        """Notes that a run or a restore is at work from now on."""
        with suppress(OSError):
            self._alive.write_text(str(os.getpid()))

    def beat(self, at_ns: int = 0) -> None:
        """Notes that the run is still at work, or was at an earlier time, unless it has ended."""
        with suppress(OSError):
            if not at_ns:
                os.utime(self._alive)
            elif at_ns > self.last_ns():
                os.utime(self._alive, ns=(at_ns, at_ns))

    def end(self) -> None:
        """Keeps the time from advancing."""
        with suppress(OSError):
            self._alive.replace(self._ended)

    def last_ns(self) -> int:
        """Returns the time, in nanoseconds since 1970 UTC; 0 if there is none."""
        for each in (self._alive, self._ended):
            with suppress(OSError):
                return each.stat().st_mtime_ns
        return 0

    def is_of(self, sidecar: int) -> bool:
        """Returns whether the run is one of the sidecar with this process id."""
        for each in (self._alive, self._ended):
            with suppress(OSError):
                return each.read_text() == str(sidecar)
        return False


def recent_pulses(state: str, sidecar: int, at_ns: int = 0) -> list[Pulse]:
    """Returns the pulses that the parent of a sidecar's agent may advance for as long as that agent lives."""
    found = [Pulse(each.parent) for each in Path(state).glob("*/alive")] if state else []
    since_ns = (at_ns or time.time_ns()) - RECENT_S * 10**9
    return [each for each in found if each.last_ns() > since_ns and each.is_of(sidecar)]
