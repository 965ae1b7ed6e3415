"""Waits: decides when a re-run ends a sleep or a timer, which an earlier run may have served.

The hook reports events, numbered in their order. ``[SITE, LENGTH_MS, WALL_MS]`` begins a wait. ``[NUMBER]`` says
that the wait with this number has run its length, and ``[-NUMBER]`` that it was cancelled. Events travel with the
run's next call, so the position of their ``values`` entry tells which steps came before them. The entry's
``waits`` has them as ``[NAME, SITE, LENGTH_MS, WALL_MS]`` and ``[NAME, IS_SERVED]``.

1. A served wait ends once the re-run has repeated all that came before its end: steps, outcomes and other waits.
2. A cancelled wait keeps its length.
3. A wait that the kill has cut keeps its length during the replay. Afterwards it lasts only for its rest.
4. No wait ends early after work that has really run again, since the agent may be waiting for that work.
5. A replay may be slower than the first run. So a timer is held past its length, until the re-run has repeated
   all that came before its end. If the replay stalls, it may be waiting for that timer, or may have left out a
   step. Then no timer is held for that step any more.

The hook adds what only it can know: it ends a wait only while the run's threads and event loop are idle.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from operator import itemgetter
from typing import Any, Final

from bridge.calls.stored.ledger import CallPhase
from bridge.entries import begins_run
from bridge.journal import Kind
from bridge.jsontext import Json
from bridge.step_kinds import COMMANDS
from bridge.steps.actions import Progress

QUIET_MS: Final = 1_000
"""How long an idle re-run gets to begin a recorded wait, or to ask for its next step."""
STALLED_ASKS: Final = 50
"""A replay has stalled if the hook has asked this often without any progress. That takes over 2 s."""


@dataclass(eq=False, slots=True)
class Wait:
    """A recorded wait.

    Attributes:
        began_at, ended_at: the positions of the entries with its events. The second is 0 unless it was served.
        began_nth, ended_nth: the numbers of those events among all recorded ones.
    """

    name: str
    site: str
    length_ms: int
    began_ms: int
    began_at: int
    began_nth: int
    ended_at: int = 0
    ended_nth: int = 0
    is_cancelled: bool = False

    @property
    def due_ms(self) -> int:
        """The wall-clock time at which it has run its length."""
        return self.began_ms + self.length_ms


class WaitOrder:
    """Places the ``values`` entries with waits among the steps.

    A re-run journals the waits that no earlier run has, such as those of a run without a hook. Such an entry
    belongs before the step that was replayed next, although that step is older.
    """

    def __init__(self) -> None:
        self._moved: dict[int, int] = {}  # the entries' new positions
        self._unfollowed: list[int] = []  # the entries that no step has followed yet
        self._outcomes: dict[int, int] = {}  # the outcomes' positions, by call
        self._reached = 0  # the position of the newest outcome that the run has had, or of its newest intent

    def apply(self, position: int, kind: Kind, body: Mapping[str, Any]) -> None:
        """Applies the journal's next entry."""
        phase = body["phase"] if kind is Kind.CALL else None
        if begins_run(kind, body):
            self._unfollowed, self._reached = [], 0
        elif phase == CallPhase.VALUES and "waits" in body:
            self._unfollowed.append(position)
        elif phase == CallPhase.INTENT:
            self._unfollowed, self._reached = [], position
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED):
            self._outcomes[body["call"]] = position
        elif phase == CallPhase.REPLAYED:
            # Parallel steps overlap, and a wait must stay after everything that the run has had before it.
            earliest = max(body["call"], self._reached + 1)
            self._moved |= {at: min(at, earliest) for at in self._unfollowed}
            self._unfollowed = []
            self._reached = max(self._reached, self._outcomes.get(body["call"], 0))

    def reordered(self, entries: Iterable[tuple[int, list[Any]]]) -> list[tuple[int, list[Any]]]:
        """Returns pairs of a position and ``waits``, moved to their new positions and sorted by those."""
        return sorted(((self._moved.get(at, at), waits) for at, waits in entries), key=itemgetter(0))


class Waits:
    """The recorded waits of one process, and those of the run that repeats it.

    Args:
        run: the run's number.
        entries: the position and the ``waits`` of each of the earlier runs' entries.

    Attributes:
        longest_ms: the length of the longest recorded wait, or 0 if there is none.
    """

    def __init__(self, run: int, entries: Iterable[tuple[int, list[Any]]] = ()) -> None:
        recorded: dict[str, Wait] = {}
        events = ((position, event) for position, each in entries for event in each)
        for nth, (position, (name, *members)) in enumerate(events, 1):
            if members[1:]:
                site, length_ms, began_ms = members
                recorded.setdefault(name, Wait(name, site, length_ms, began_ms, position, nth))
            elif (wait := recorded.get(name)) is not None and not wait.ended_at:
                wait.is_cancelled = not members[0]
                wait.ended_at, wait.ended_nth = (0, 0) if wait.is_cancelled else (position, nth)
        self._unused: dict[str, list[Wait]] = {}  # by site, oldest first
        for wait in recorded.values():
            self._unused.setdefault(wait.site, []).append(wait)
        self.longest_ms = max((each.length_ms for each in recorded.values()), default=0)
        self._run, self._last_number = run, 0
        self._taken: dict[str, Wait] = {}  # by the numbers of this run's waits
        self._strays: set[str] = set()  # waits without a recording, at a site that has some
        self._absent: set[str] = set()  # the sites of recorded waits that this run has failed to begin
        self._last_ended: Wait | None = None
        self._reached_ms = 0  # the wall-clock time of the newest event that this run has repeated
        self._quiet: tuple[object, int] = (None, 0)  # the run's state, and since when it has had it
        self._stall: tuple[Progress | None, int] = (None, 0)  # the run's progress, and the asks since it changed
        self._stalled_at: float | None = None  # ``Progress.due_at`` at the last stall

    def note(self, events: Mapping[str, Any], asked_at: int) -> list[list[Any]]:
        """Takes a report's events, which it may have had before. Returns those that the journal lacks."""
        new: list[list[Any]] = []
        for number, event in sorted((int(key), each) for key, each in events.items() if _is_event(key, each)):
            if number > self._last_number:
                self._last_number = number
                new += self._begin(str(number), event, asked_at) if event[1:] else self._end(event[0])
        return new

    def _begin(self, number: str, event: list[Any], asked_at: int) -> list[list[Any]]:
        site, length_ms, _ = event
        if (wait := self._match(self._unused.get(site, []), length_ms, asked_at)) is None:
            self._strays.update([number] if site in self._unused else ())
            return [[f"{self._run}.{number}", *event]]
        self._unused[site].remove(wait)
        self._taken[number], self._reached_ms = wait, max(self._reached_ms, wait.began_ms)
        return []

    def _match(self, unused: list[Wait], length_ms: int, asked_at: int) -> Wait | None:
        """Returns the recording of a new wait.

        A re-run leaves some out, such as the pause before a library's retry, and the beats during a call. So a
        wait from before a repeated step matches only if it goes on from the last one, or has outlasted that step.
        """
        following = self._last_ended.ended_nth + 1 if self._last_ended else 0
        ahead: list[Wait] = []
        for each in unused:
            if each.began_nth == following and each.length_ms == length_ms:
                return each
            if each.began_at > asked_at:
                if ahead and each.began_at > ahead[0].began_at:
                    break
                ahead.append(each)
        lasting = (each for each in unused if each.ended_at > asked_at)
        # Parallel branches may begin theirs in another order, and a library's jitter is not replayed.
        return next(
            (each for each in ahead if each.length_ms == length_ms), ahead[0] if ahead else next(lasting, None)
        )

    def _end(self, signed: int) -> list[list[Any]]:
        number, is_served = str(abs(signed)), signed > 0
        self._strays.discard(number)
        if (wait := self._taken.pop(number, None)) is None:
            return [[f"{self._run}.{number}", is_served]]
        if is_served:
            self._reached_ms = max(self._reached_ms, wait.due_ms)
            self._last_ended = wait if wait.ended_at else None
        is_known = wait.ended_at or (wait.is_cancelled and not is_served)
        return [] if is_known else [[wait.name, is_served]]

    def held(self, pending: Collection[str], progress: Progress) -> list[str]:
        """Returns the numbers of the pending waits that must not end yet."""
        self._stall = progress, self._stall[1] + 1 if progress == self._stall[0] else 1
        is_stalled = self._stall[1] > STALLED_ASKS
        if is_stalled and progress.due_at:  # 0 names no step
            self._stalled_at = progress.due_at
        if progress.has_sent or is_stalled or progress.due_at == self._stalled_at:
            return []
        taken = {number: self._taken[number] for number in pending if number in self._taken}
        first = min((each.ended_nth or inf for each in taken.values()), default=inf)
        return [
            number
            for number, each in taken.items()
            if (each.ended_at or inf) > progress.due_at or (each.ended_nth or inf) > first
        ]

    def rests(self, pending: Collection[str], progress: Progress, wall_ms: int, *, is_idle: bool) -> Json | None:
        """Returns how many milliseconds some pending waits still last, by number. None: all keep their length.

        With ``is_idle``, the hook has found the run idle since the last answer.
        """
        taken = {number: self._taken[number] for number in pending if number in self._taken}
        waits = {number: each for number, each in taken.items() if not each.is_cancelled}
        missing = None if progress.has_sent else self._first_missing(progress.asked_at)
        if progress.has_redone or not (waits or missing):
            return None
        if not waits:
            return {}
        if (state := (self._last_number, progress)) != self._quiet[0] or not is_idle:
            self._quiet = state, wall_ms
        is_quiet = wall_ms - self._quiet[1] >= QUIET_MS
        has_strays = not self._strays.isdisjoint(pending)
        served = [number for number, each in waits.items() if each.ended_at and not progress.has_sent]
        if served:
            number = min(served, key=lambda each: waits[each].ended_nth)
            # A command's outcome reaches the agent late, through another process.
            raced_command = progress.given_target == COMMANDS and progress.given_ms > waits[number].began_ms
            if waits[number].ended_at > progress.due_at or has_strays or (raced_command and not is_quiet):
                return {}
            if missing is None or missing.began_nth > waits[number].ended_nth:
                return {number: 0}
        elif progress.due_at < inf:
            return {}
        if missing is not None:  # it may belong to a loop that only the process's first task starts
            self._absent.update([missing.site] if is_quiet else ())
            return {}
        first = min(waits.values(), key=lambda each: each.due_ms)
        now_ms = max(self._reached_ms, progress.asked_ms)
        # The outage counts only if the run does nothing else. Otherwise the wait may be the time-out of that work.
        if not (progress.has_sent or has_strays or taken != waits or progress.unseen_at > first.began_at):
            if progress.given_ms > first.began_ms and not is_quiet:
                return {}
            now_ms = max(now_ms, min(wall_ms, first.due_ms))  # the later waits keep their distance
        return {number: max(0, each.due_ms - now_ms) for number, each in waits.items()}

    def _first_missing(self, asked_at: int) -> Wait | None:
        """Returns the oldest recorded wait that the run has yet to begin."""
        sites = (waits for site, waits in self._unused.items() if site not in self._absent)
        firsts = (next((each for each in waits if each.began_at > asked_at), None) for waits in sites)
        return min(filter(None, firsts), key=lambda each: each.began_nth, default=None)


def _is_event(key: str, event: object) -> bool:
    kinds = [*map(type, event)] if isinstance(event, list) else None
    return key.isascii() and key.isdigit() and len(key) < 16 and kinds in ([int], [str, int, int])
