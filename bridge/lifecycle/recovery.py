"""Recovery decisions for a handoff that no owner is running: reattach, resume, cancel, review, give up or wait.

The sweep is level-triggered: any sidecar may ask at any time and gets the same decision for the same facts. If two
act at once, their fences settle the race, so a stale decision is safe. The rules avoid repeating a run that is
still alive, resuming a task that is canceled or waits for its client, and letting a poison task kill one agent
after another.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from hashlib import sha256

from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import FINAL, State

STAGGER_MS = 200
ATTEMPTS_MAX = 5
DISPATCH_MAX_MS = 60_000
ABSENT_MAX_MS = 4_000


@dataclass(frozen=True, slots=True)
class Wait:
    """Do nothing now.

    Attributes:
        reason: stable code, for logs and for ``show``.
        ms: delay before deciding again; None if only a change of the facts can alter the decision.
    """

    reason: str
    ms: int | None = None


@dataclass(frozen=True, slots=True)
class Reattach:
    """Ask the bound agent for its task and follow it, journaling differences as events. Not a new attempt."""


@dataclass(frozen=True, slots=True)
class Resume:
    """Begin a new run.

    Attributes:
        cut: journal position of the checkpoint to resume from; 0 to begin at the beginning.
        run: number of the new run, from 1.
        excused: how many of the earlier runs do not count against the limit of attempts.
    """

    cut: int
    run: int
    excused: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class Enqueue:
    """Put a task that has never run into the queue; with ``home``, for the sidecar that has its conversation."""

    home: str = ""


@dataclass(frozen=True, slots=True)
class Cancel:
    """Carry out the client's cancellation."""


@dataclass(frozen=True, slots=True)
class Review:
    """Suspend the handoff until an operator reviews it."""

    reason: str


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """End the handoff as failed (``expired`` if no run ever began) and keep its whole journal."""

    reason: str


Decision = Wait | Reattach | Resume | Enqueue | Cancel | Review | DeadLetter


class BoundRun(StrEnum):
    """The known status of the run that the handoff was last bound to."""

    ALIVE = "alive"  # the agent confirmed that it has the run
    UNKNOWN = "unknown"  # this sidecar can reach the agent but has not asked yet
    GONE = "gone"  # the agent is dead, hung or unreachable from here, or has forgotten the run


@dataclass(frozen=True, slots=True)
class Situation:
    """The facts that this sidecar knows about a handoff beyond its journal.

    Attributes:
        claimable: this session owns the handoff, or leases and evidence allow a claim (``lease.may_claim``).
        mine: this sidecar was the last owner, in this or an earlier session.
        agent_ready: this sidecar's agent accepts new runs.
        draining: this sidecar is shutting down and starts no work.
        rank: this sidecar's place among the standbys with free capacity (``rank``), 0 first.
        orphaned_ms: how long this sidecar has seen the handoff as claimable.
        unacknowledged_ms: how long the client has waited for a response to the dispatch; 0 if it has one.
        absent_ms: how long this sidecar has seen no agent in the whole group; 0 while there is one.
        repeatable: another run may begin: the first message is known and reruns are allowed.
        unknown_effects: steps whose effect was intended, has no receipt, and cannot be looked up.
        has_slot: this sidecar's limit on running tasks lets it begin a run for the handoff.
    """

    claimable: bool
    mine: bool
    agent_ready: bool
    draining: bool = False
    bound_run: BoundRun = BoundRun.GONE
    rank: int = 0
    orphaned_ms: int = 0
    unacknowledged_ms: int = 0
    absent_ms: int = 0
    repeatable: bool = True
    unknown_effects: tuple[str, ...] = ()
    has_slot: bool = True


@dataclass(frozen=True, slots=True)
class Limits:
    """Recovery limits, set by the operator.

    Attributes:
        attempts_max: runs of one handoff across all owners, apart from those that ``bridge.lifecycle.attempts``
            excuses.
        stagger_ms: how long each standby waits for the one ranked before it.
        dispatch_max_ms: age after which a dispatch whose client got no response is no longer run.
        absent_max_ms: how long such a dispatch may wait while the group has no agent.
    """

    attempts_max: int = ATTEMPTS_MAX
    stagger_ms: int = STAGGER_MS
    dispatch_max_ms: int = DISPATCH_MAX_MS
    absent_max_ms: int = ABSENT_MAX_MS


_DEFAULT_LIMITS = Limits()


def decide(handoff: Handoff, seen: Situation, limits: Limits = _DEFAULT_LIMITS) -> Decision:
    """Returns the action that this sidecar should take on a handoff now."""
    waiting = _nothing_to_do(handoff, seen)
    if waiting is not None:
        return waiting
    # A sidecar that can reach the live run skips the stagger, because the other standbys would repeat the run.
    reachable = handoff.bound is not None and seen.bound_run is not BoundRun.GONE
    delay = 0 if seen.mine or reachable else seen.rank * limits.stagger_ms - seen.orphaned_ms
    if delay > 0:
        return Wait("not_first", delay)
    if handoff.cancel_pending:
        return Cancel()
    if reachable:
        return Reattach()
    if handoff.attempts == 0 and seen.unacknowledged_ms > limits.dispatch_max_ms:
        return DeadLetter("unacknowledged")
    if not seen.repeatable:
        return DeadLetter("not_repeatable")
    if handoff.charged >= limits.attempts_max:
        return DeadLetter("attempts")
    if seen.unknown_effects:
        return Review("unknown_effect")
    return _new_run(handoff, seen, limits)


def _new_run(handoff: Handoff, seen: Situation, limits: Limits) -> Decision:
    if not seen.agent_ready:
        # The client is still waiting and can resend, so an early error is better than a timeout.
        waited_ms = min(seen.unacknowledged_ms, seen.absent_ms) if handoff.attempts == 0 else 0
        return DeadLetter("no_agent") if waited_ms > limits.absent_max_ms else Wait("no_agent")
    if not seen.has_slot:
        # An interrupted task stays an orphan, which goes before the queue at any sidecar.
        return Wait("no_slot") if handoff.attempts or handoff.state is State.QUEUED else Enqueue()
    return Resume(handoff.cut, handoff.attempts + 1, handoff.tally.excused)


def _nothing_to_do(handoff: Handoff, seen: Situation) -> Wait | None:
    if handoff.state is State.ABSENT or handoff.state in FINAL:
        return Wait(handoff.state.value)
    if seen.draining:
        return Wait("draining")
    if not seen.claimable:
        return Wait("held")
    # A cancel needs neither the client's answer nor the operator's.
    if handoff.cancel_pending:
        return None
    if handoff.state is State.REVIEW:
        return Wait("review")
    if handoff.state is State.SUSPENDED and not handoff.due:
        return Wait("suspended")
    return None


def binds_with_claim(decision: Decision, limits: Limits = _DEFAULT_LIMITS, *, queued: bool = False) -> bool:
    """Returns whether the new run's ``bound`` entry may be committed together with the claim.

    If the claim's outcome stays unknown, the journal may then count a run that never began. So this is not allowed
    for a task's first run, which may be its only one, or for its last permitted run. A task that was
    ``queued`` is shown to its client and never expires, so its first run is like any other.
    """
    first = 1 if queued else 2
    return isinstance(decision, Resume) and first <= decision.run < limits.attempts_max + decision.excused


def rank(standbys: Sequence[str], task_id: str) -> list[str]:
    """Orders standbys by rendezvous hash (Thaler and Ravishankar, 1998); the first should claim first.

    Sidecars that know the same names compute the same order, each task has its own, and a name that comes or goes
    moves only the tasks that were its own.

    Args:
        standbys: names of sidecars of the agent's group with free capacity, in any order.
        task_id: the journal's id.
    """
    return sorted(standbys, key=lambda name: (sha256(f"{task_id}\0{name}".encode()).digest(), name))


def own_share_first(tasks: Sequence[str], standbys: Sequence[str], name: str) -> list[str]:
    """Orders orphans for one standby: its own share first, then the other standbys' shares in reverse.

    Taking over all handoffs of a dead host takes longer than the stagger, so standbys that used the same order
    would contend for each handoff.
    """
    if name not in standbys:
        return [*tasks]
    place = {task: rank(standbys, task).index(name) for task in tasks}
    own = sorted(task for task in tasks if not place[task])
    others = [task for task in tasks if place[task]]
    return own + sorted(others, key=lambda task: (-place[task], task), reverse=True)
