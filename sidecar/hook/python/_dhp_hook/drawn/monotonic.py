"""Replays the readings of monotonic clocks, each with its true age.

A reading is recorded with its clock's distance from the wall clock, so another process or host can place it on its
own clock. Libraries keep the real clock, except those that wait; see ``Draws.note_librarys_reading``.
"""

from __future__ import annotations

from .. import runs
from ..lazy import Any
from ..runs import shift
from . import askers, draws

STEP_S = 2.0**-20
"""Readings and distances are multiples of this, so that a re-run computes exactly the same durations."""
SAME_CLOCK_S = 0.05
"""Two distances that differ by less are those of one clock."""
LOWEST_S = 3600.0
"""Programs write 0 for "long ago". So no reading is given lower than this, or than it was."""
SPIN_S = 30.0
"""A line that reads an old time for this long may be waiting for a moment that another task has set.

Until then it may be the time budget of work that is slower than in the first run, such as a program's start.
"""
_CACHES = "cachetools"
"""It reads the clock on behalf of its caller."""


def _rounded(seconds: float) -> float:
    return seconds - seconds % STEP_S


class Clock:
    """The monotonic clock as the agent's own code sees it in one run.

    Attributes:
        lag: how far the last reading was behind the real clock.
        replayed_at: how many calls the run had made when it was last given a recorded reading, or -1.
    """

    def __init__(self, drawn: draws.Draws) -> None:
        self._drawn, self._distance = drawn, _rounded(runs.ORIGINALS[1]() / 1e9 - runs.monotonic())
        self._shift: float | None = None
        self._last, self.lag, self.replayed_at = float("-inf"), -sum(shift), -1
        self._spinning: dict[object, float] = {}  # by line, since when it has had no recorded reading
        self._present = float("-inf")  # the last reading that was given as it was taken

    def _placed(self, recorded: list[float]) -> float:
        value, distance = recorded
        return value if abs(distance - self._distance) < SAME_CLOCK_S else value + (distance - self._distance)

    def of_library(self, frame: Any, taken: float) -> float:
        """Returns the reading that a library gets."""
        key, value = self._drawn.of_library(frame, "tick", new := [taken, self._distance])
        if value is new:
            self._drawn.note_librarys_reading(frame, key, new, is_wall=False)
        return self._placed(value)

    def of_agent(self, frame: Any, taken: float) -> float:
        """Returns the reading that the agent's own code gets. It never goes backwards."""
        drawn = self._drawn
        key = "" if drawn.is_repeated(frame) else drawn.own_key(frame, "tick", is_clock=True)
        found = drawn.earlier(key) if key else None
        if found and self._placed(found[1]) < self._present - SAME_CLOCK_S:
            # The clock cannot go back to the recording, so a skipped wait would seem to take no time.
            found = None
            drawn.keep_waits()
        value = self._placed(found[1]) if found else _rounded(taken) if key else taken
        if self._shift is None:
            # After a reboot an old moment may lie before the clock's zero. Then the agent's clock goes on from
            # the earlier process's.
            if found and value + sum(shift) < min(found[1][0], LOWEST_S) - SAME_CLOCK_S:
                shift[:] = [found[1][0] - value]
            self._shift = sum(shift)
        if found:
            self.replayed_at, self._spinning = drawn.calls, {}
        elif self.lag > SAME_CLOCK_S - self._shift and self._may_stay_behind(frame, taken):
            value -= _rounded(self.lag + self._shift)
        else:
            self._present = taken
        if key and not found:
            drawn.note_tick(frame, key, [value + self._shift, self._distance - self._shift])
        self._last = max(self._last, value + self._shift)
        self.lag = taken - self._last if found or value < taken - SAME_CLOCK_S else -self._shift
        return self._last

    def _may_stay_behind(self, frame: Any, taken: float) -> bool:
        """Whether a reading without a recording goes on from the last one, since recorded ones may follow."""
        since = self._spinning.setdefault((id(frame.f_code), frame.f_lasti), taken)
        return taken - since < SPIN_S and self._drawn.is_behind()


def read(run: runs.Run | None, frame: Any, taken: float, *, is_loops: bool) -> float:
    """Returns the reading that the code in a frame gets: an earlier run's, or the one that was just taken."""
    frame, origin, _ = askers.of(frame)
    while origin is askers.LIBRARY and str(frame.f_globals.get("__name__")).startswith(_CACHES):
        frame, origin, _ = askers.of(frame.f_back)
    # A library asks an event loop for the time in order to set that loop's timers.
    if origin is not askers.AGENT and (origin is not askers.LIBRARY or is_loops):
        return taken
    # A limiter in middleware compares its reading with those of other requests.
    if run is None or runs.unread.get() or (drawn := draws.of(run)) is None:
        return taken + sum(shift) if origin is askers.AGENT else taken
    clock: Clock = drawn.clock or Clock(drawn)
    drawn.clock = clock
    return clock.of_agent(frame, taken) if origin is askers.AGENT else clock.of_library(frame, taken)
