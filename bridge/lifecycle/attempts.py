"""Accounting of the runs that count against a handoff's limit of attempts.

The limit exists to stop a task that keeps killing its agents, so a run counts from the moment it begins. It stops
counting if it is interrupted for a reason that is not the task's fault: an operator moves it, its sidecar is shut
down or dies before the run has reached the agent, or it waits for its client. If that same run turns out to go on,
it counts again.

A run that is lost with its sidecar's lease stops counting when that same process claims the task again: the
sidecar was only slow or cut off.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from bridge.calls.stored.ledger import CallPhase
from bridge.journal import Entry, Kind
from bridge.lifecycle import answered
from bridge.lifecycle.queue import QUEUED

OPERATOR: Final = "operator"

PLANNED: Final = frozenset({"drain", OPERATOR, QUEUED})
"""Reasons of ``orphaned`` entries that give up a healthy run on purpose."""

STOPPING: Final = answered.encode(answered.Stopping())


class AttemptPhase(StrEnum):
    """The state of the newest run, according to the journal."""

    LOST = "lost"  # it has failed, or its owner has; also before the first run
    LIVE = "live"
    INTERRUPTED = "interrupted"  # through no fault of the task
    SOUGHT = "sought"  # interrupted, and an owner is now asking an agent whether it still has the run


class ExemptRuns(NamedTuple):
    """The count of runs that are exempt from the limit of attempts.

    Attributes:
        excused: number of exempt runs; includes the newest run while it is interrupted or sought.
        phase: state of the newest run.
        taken_from: the session from which a claim has taken the newest run, or "".
        unproven: the sessions that have lost earlier runs in this way. Those runs still count.
    """

    excused: int = 0
    phase: AttemptPhase = AttemptPhase.LOST
    taken_from: str = ""
    unproven: tuple[str, ...] = ()

    def after(self, kind: Kind, body: dict[str, Any], *, running: bool) -> ExemptRuns:
        """Returns the count of exempt runs after one more entry.

        ``running`` says whether the handoff was in the state ``running`` before the entry.
        """
        if kind is Kind.BOUND:
            return self._bound(body)
        if kind is Kind.SUSPENDED:
            return self._with_phase(AttemptPhase.INTERRUPTED)
        if kind is Kind.ORPHANED and body.get("unsent") is True:
            return self._with_phase(AttemptPhase.LOST)  # no agent got this run, so it is not an attempt at all
        if _is_planned(kind, body, running=running):
            return self if self.phase is AttemptPhase.LOST else self._with_phase(AttemptPhase.INTERRUPTED)
        if kind in (Kind.CLAIMED, Kind.ORPHANED) and self.phase is not AttemptPhase.INTERRUPTED:
            return self._with_phase(AttemptPhase.LOST)
        return self

    def claimed(self, session: str, *, taken_from: str) -> ExemptRuns:
        """Returns the count after a session's claim. ``taken_from`` has owned the run that was at work, if any."""
        unproven = tuple(each for each in self.unproven if each != session)
        excused = self.excused + len(self.unproven) - len(unproven)
        taken_from = taken_from if self.phase is AttemptPhase.LIVE else self.taken_from
        return ExemptRuns(excused, self.phase, taken_from, unproven)

    def unsent(self) -> ExemptRuns:
        """Returns the count once the newest run's sidecar is lost before an agent has got that run."""
        return self._with_phase(AttemptPhase.INTERRUPTED)

    def went_on(self) -> ExemptRuns:
        """Returns the count of exempt runs once an interrupted run is found again and produces output."""
        return self._with_phase(AttemptPhase.LIVE)

    def _bound(self, body: dict[str, Any]) -> ExemptRuns:
        if body.get("fresh") is True:
            unproven = (*self.unproven, self.taken_from) if self.taken_from else self.unproven
            return ExemptRuns(self.excused, AttemptPhase.LIVE, "", unproven)
        # A worker's binding names no agent task: it resumes the run itself, so there is nothing to look for.
        sought = self.phase in _EXEMPT_PHASES and body.get("task")
        return self._with_phase(AttemptPhase.SOUGHT if sought else AttemptPhase.LIVE)._replace(taken_from="")

    def _with_phase(self, phase: AttemptPhase) -> ExemptRuns:
        excused = self.excused + (phase in _EXEMPT_PHASES) - (self.phase in _EXEMPT_PHASES)
        return self._replace(excused=excused, phase=phase)


_EXEMPT_PHASES: Final = (AttemptPhase.INTERRUPTED, AttemptPhase.SOUGHT)


@dataclass(slots=True)
class _Distance:
    now: int = 0
    best: int = 0

    def step(self) -> bool:
        """Returns whether this step goes beyond all earlier runs."""
        self.now += 1
        is_further, self.best = self.now > self.best, max(self.now, self.best)
        return is_further


@dataclass(slots=True)
class Headway:
    """Finds the last run that got further than all before it: by a call, an event, a checkpoint or a message.

    A run that only differs from the others, as by a time in a prompt, has got no further.

    Attributes:
        charged_before: the number of charged runs before that run.
    """

    charged_before: int = 0
    _calls: _Distance = field(default_factory=_Distance)
    _events: _Distance = field(default_factory=_Distance)
    _has_rewound: bool = False
    _checkpoint: str = ""

    def apply(self, entry: Entry, body: dict[str, Any], charged: int) -> None:
        """Applies the next entry, after which ``charged`` runs count."""
        if self._is_progress(entry, body):
            self.charged_before = max(0, charged - 1)

    def _is_progress(self, entry: Entry, body: dict[str, Any]) -> bool:
        match entry.kind:
            case Kind.EVENT:
                return self._events.step()
            case Kind.CALL:
                is_outcome = body.get("phase") in (CallPhase.ANSWER, CallPhase.REPLAYED) and "again" not in body
                return is_outcome and self._calls.step()
            case Kind.STEP if entry.body_hash != self._checkpoint:
                self._checkpoint, self._calls = entry.body_hash, _Distance()  # later runs begin here
                return True
            case Kind.BOUND if body.get("fresh"):  # repeated events are not journalled, unlike replayed calls
                self._calls.now, self._events.now, self._has_rewound = 0, self._events.best, False
            case Kind.REWOUND if not self._has_rewound:
                self._events.now, self._has_rewound = 0, True
            case _:
                pass
        return entry.kind in (Kind.INPUT, Kind.RESOLVED)


def _is_planned(kind: Kind, body: dict[str, Any], *, running: bool) -> bool:
    reason = body.get("reason")
    if kind is Kind.ORPHANED:
        return isinstance(reason, str) and reason in PLANNED
    if kind is Kind.CLAIMED:  # an operator takes a handoff from its worker by claiming it
        return running and reason == OPERATOR
    return kind is Kind.ANSWERED and isinstance(answered.decode(body), answered.Stopping)
