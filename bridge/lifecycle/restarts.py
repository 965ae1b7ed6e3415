"""Rules for an agent that its sidecar starts: when to restart it, and which tasks to blame for its crashes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from bridge.entries import OrphanedBody, parse_entry
from bridge.journal import Entry, Kind
from bridge.lifecycle.attempts import PLANNED

DELAY_FIRST_S: Final = 0.1
DELAY_MAX_S, KILLED_DELAY_MAX_S = 30.0, 2.0
STABLE_S, KILLED_STABLE_S = 10.0, 1.0
"""An agent that has served for this long is restarted at once. A kill says less about it than its own exit."""
FAILED_STARTS_MAX: Final = 7
SHARED_STRIKES_MAX: Final = 3
ALONE_MAX_S: Final = 10.0
"""How long a re-run keeps another waiting, unless one more lost run could end either task."""
IDLE_CRASHES_MAX, QUICK_CRASH_S = 3, 60.0


class Role(StrEnum):
    """What is known of an attached keeper's command. A container may run a shell or a job instead of the agent."""

    AGENT = "agent"
    """``exec`` was given it, or it has proved to be the agent."""
    UNKNOWN = "unknown"
    """It is the agent as soon as it serves a card."""
    ONE_OFF = "one-off"
    """Its input is open, as under ``compose run``. Tests serve cards too, so only a task makes it the agent."""


@dataclass(slots=True)
class IdleExits:
    """The recent exits of an attached command, whose engine or service manager has a restart policy of its own.

    Attributes:
        crashes: the quick crashes in a row while no task was running.
    """

    crashes: int = 0

    def ends_keeper(
        self, role: Role, status: int, served_s: float | None, *, killed: bool, had_task: bool
    ) -> bool:
        """Notes an exit. Returns whether to leave the next start to that policy, so that the exit is seen.

        Args:
            role: whether the keeper's command is known to be the agent.
            status: its exit status.
            served_s: how long it has served; None if it never did.
            killed: a signal from outside ended it.
            had_task: a task was at work.
        """
        if role is not Role.AGENT:
            return True
        if served_s is None or killed:
            return False
        self.crashes = 0 if had_task or served_s >= QUICK_CRASH_S else self.crashes + 1
        return not had_task and (status == 0 or self.crashes >= IDLE_CRASHES_MAX)


@dataclass(slots=True)
class Restarts:
    """The recent exits of one agent.

    Attributes:
        has_served: the agent has served its card at least once.
        streak: the exits since it last ran stably.
        failed_starts: the exits since it last served.
    """

    has_served: bool = False
    streak: int = 0
    failed_starts: int = 0

    def after_exit(self, served_s: float | None, *, killed: bool) -> float | None:
        """Notes an exit. Returns the seconds until the next start, or None if the agent cannot start.

        Args:
            served_s: how long this process has served; None if it never did.
            killed: a signal from outside ended it.
        """
        if served_s is None:
            self.failed_starts += 1
            if not (self.has_served or killed) or self.failed_starts >= FAILED_STARTS_MAX:
                return None
        else:
            self.has_served, self.failed_starts = True, 0
            if served_s >= (KILLED_STABLE_S if killed else STABLE_S):
                self.streak = 0
        self.streak += 1
        if self.streak == 1:
            return 0.0
        doublings = min(self.streak - 2, 16)
        return min(DELAY_FIRST_S * 2.0**doublings, KILLED_DELAY_MAX_S if killed else DELAY_MAX_S)


@dataclass(frozen=True, slots=True)
class Lifetime:
    """The time of one agent process, from the previous one's exit to its own, in milliseconds since 1970 UTC."""

    after: int
    until: int


def crashes_suffered(entries: Sequence[Entry], crashed: Sequence[Lifetime]) -> int:
    """Returns in how many of the crashed processes a task has lost a run.

    ``crashed`` are the agent processes that failed by themselves.
    """
    bound_at, lost_at = 0, set[int]()
    for entry in entries:
        if entry.kind is Kind.BOUND:
            bound_at = entry.at
        elif entry.kind is Kind.ORPHANED and entry.body is not None:
            body = parse_entry(entry, OrphanedBody)
            if not body.get("unsent") and body.get("reason") not in PLANNED:
                lost_at.add(bound_at)
    return sum(any(each.after < at <= each.until for at in lost_at) for each in crashed)


def must_run_alone(left: int, strikes: int) -> bool:
    """Returns whether a task's next run must have no other re-run beside it.

    All tasks share one process, so a task that ends it costs every other task an attempt. Once it runs alone, only
    the guilty task uses its attempts up. A kill for lack of memory looks like any other, except that it recurs.

    Args:
        left: the attempts that the task has left.
        strikes: the crashes that it has suffered or its ``Handoff.stalled`` runs, whichever are more.
    """
    return left <= 1 or strikes >= SHARED_STRIKES_MAX


@dataclass(frozen=True, slots=True)
class Rerun:
    """A re-run that waits for its turn, or has begun.

    Attributes:
        rank: its task's age, as the time of the dispatch and the id. The oldest goes first.
        is_alone: see ``must_run_alone``.
        is_at_risk: it is in its last attempt, or has suffered several crashes.
        at_s: the monotonic time at which it has begun, or was last seen waiting.
    """

    rank: tuple[int, str]
    is_alone: bool
    is_at_risk: bool
    at_s: float

    def yields_to(self, waiting: Rerun) -> bool:
        """Returns whether another waiting re-run must begin first."""
        return waiting.rank < self.rank and (self.is_alone or waiting.is_alone)

    def waits_for(self, running: Rerun, now_s: float) -> bool:
        """Returns whether a running re-run is in the way. One that has lasted is as good as a new task."""
        if running.is_alone and (self.is_at_risk or running.is_at_risk):
            return True
        return (self.is_alone or running.is_alone) and now_s - running.at_s < ALONE_MAX_S
