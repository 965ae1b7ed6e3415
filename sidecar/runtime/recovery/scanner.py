"""The sweep loop that finds orphans and takes them over.

It is level-triggered: each sweep examines all open handoffs and acts on those without a live owner, and the next
sweep retries any failure. Events such as a new orphan or a recovered agent trigger a sweep, and a timer covers
lost wake-ups. ``bridge.lifecycle.recovery`` makes the decisions; this module gathers the facts and carries them
out.
"""

from __future__ import annotations

import asyncio
import logging
import shlex
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from bridge.a2a.protocol.dialect import FAILED, context_id_of
from bridge.calls.services.children import depth_of
from bridge.consensus.lease import Evidence
from bridge.entries import OrphanedBody, parse_entry
from bridge.journal import Entry, Kind, Tip
from bridge.jsontext import parse_stored
from bridge.lifecycle import answered
from bridge.lifecycle.coverage import UNRECORDED
from bridge.lifecycle.groups import agent_name
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.queue import DEQUEUED, lane_of
from bridge.lifecycle.recovery import (
    BoundRun,
    Decision,
    Enqueue,
    Limits,
    Reattach,
    Resume,
    Situation,
    Wait,
    binds_with_claim,
    decide,
    own_share_first,
    rank,
)
from bridge.lifecycle.states import FINAL, State
from bridge.lifecycle.summary import WORKING
from bridge.lifecycle.work import is_worker_journal
from sidecar.base.errors import SidecarError, StoreError
from sidecar.base.ports import Inbox, JournalStore, KeyValue, TaskCatalog, WorkScan
from sidecar.base.records import Caller, HandoffRow, SessionRow
from sidecar.base.resources import memory
from sidecar.base.telemetry.context import PLAIN, LogThrottle
from sidecar.base.util.background import cancel_all, spawn, wait_for_event
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.agent_state.cards import Predecessors
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.refused_runs import load_refusal
from sidecar.runtime.agent_state.runs import token_of_run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals import notices
from sidecar.runtime.ownership.claim import Claimer, LoadedHandoff
from sidecar.runtime.ownership.inbox import InboxConsumer
from sidecar.runtime.ownership.owner import Owner
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.ownership.retries import loss_of_sender
from sidecar.runtime.recovery.crashes import CrashGuard
from sidecar.runtime.recovery.reclaim import (
    LEARN_AFTER_MS,
    change_voters,
    claim_to_notify,
    has_uncommitted_entries,
    reclaim_after_promise,
    release_unrunnable,
)
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Tracking of how long each orphan has been claimable, which staggers the claims of ranked standbys.
#
# The timer restarts when an ``orphaned`` entry is known to be committed. Otherwise standbys that saw the entry
# long before its commit would all claim at once.


class OrphanTracker:
    """The time at which each current orphan was first seen."""

    def __init__(self) -> None:
        self._since: dict[tuple[str, bool], float] = {}

    def waited_ms(self, row: HandoffRow, now: float) -> int:
        """Returns how long a handoff has been seen as an orphan, restarting when its release is committed.

        ``now`` is the monotonic time in seconds.
        """
        return int(
            (now - self._since.setdefault((row.task, row.released and has_uncommitted_entries(row)), now)) * 1000
        )

    def keep(self, tasks: Collection[str]) -> None:
        """Forgets every task not in ``tasks``."""
        self._since = {seen: since for seen, since in self._since.items() if seen[0] in tasks}


# -----------------------------------------------------------------------------------------------------------------
# Background recovery jobs: at most one per task, with bounded concurrency and a pause after a failure.
#
# Jobs are not queued. The scanner submits them again at each sweep, and the runner decides which ones start. A
# task whose voters are unreachable does not block the others, and its repeated failures are not each logged.


AT_ONCE = 16
PAUSE_S = 0.5
FAILED_MAX = 1000

Job = Coroutine[Any, Any, None]


@dataclass(slots=True)
class _FailedJob:
    not_before: float = 0.0
    failure_log: LogThrottle = field(default_factory=LogThrottle)


class KeyedJobRunner:
    """Runs the recovery jobs of one sidecar.

    Args:
        fence_of: returns the fence under which a task is owned here, or 0.
        failed: called when a job has failed and needs a retry.
        room: called when a slot becomes free after all were taken.
    """

    def __init__(
        self, env: Environment, fence_of: Callable[[str], int], failed: Callable[[], None],
        room: Callable[[], None],
    ) -> None:  # fmt: skip
        self._env = env
        self._fence_of, self._on_failure, self._on_room = fence_of, failed, room
        self._running: dict[str, asyncio.Task[None]] = {}
        self._failed = BoundedDict[str, _FailedJob](FAILED_MAX)
        self._closed = False

    def run(self, task: str, coroutine: Job) -> None:
        """Starts the job, or drops it if the task has one already, has just failed, or no slot is free."""
        failed = self._failed.get(task)
        pauses = failed is not None and self._env.clock.monotonic() < failed.not_before
        if self._closed or pauses or task in self._running or len(self._running) >= AT_ONCE:
            coroutine.close()
            return
        job = self._running[task] = spawn(self._run_job(task, coroutine))
        job.add_done_callback(lambda _: coroutine.close())  # in case it is cancelled before its first step

    async def close(self) -> None:
        """Cancels all jobs and starts no more, so that none meets a closed store."""
        self._closed = True
        await cancel_all(self._running.values())

    def is_running(self, task: str) -> bool:
        """Returns whether a job for the task is running."""
        return task in self._running

    async def _run_job(self, task: str, coroutine: Job) -> None:
        done = False
        try:
            await coroutine
            done = True
        except SidecarError as error:
            if self._fails(task).failed(str(error), self._env.clock.monotonic()) is not None:
                template = "task %s: recovery failed; retrying until it succeeds: %s"
                reason = str(error).removeprefix(f"task {task}: ").replace(f"task {task}", "it")
                log.warning(template, task, reason, extra=self._extra(task))
        except Exception:
            self._fails(task)
            log.exception("task %s: recovery failed", task, extra=self._extra(task))
        finally:
            full = len(self._running) >= AT_ONCE
            del self._running[task]
            if done:
                self._failed.pop(task, None)
                if full:
                    self._on_room()

    def _fails(self, task: str) -> LogThrottle:
        failed = self._failed[task] = self._failed.get(task) or _FailedJob()
        failed.not_before = self._env.clock.monotonic() + PAUSE_S
        self._env.observer.count("recovery_failures")
        self._on_failure()
        return failed.failure_log

    def _extra(self, task: str) -> dict[str, object]:
        return {"task": task, "fence": self._fence_of(task)}


# -----------------------------------------------------------------------------------------------------------------
# The facts beyond the journal that ``bridge.lifecycle.recovery`` needs to decide about a handoff.


START_AWAITED_S = 30
PRIORITY_LEASES = 2
"""How long a returned owner goes first. Restarted voters refuse all claims for one lease, its own too."""


class SituationBuilder:
    """Builds the ``Situation`` for a recovery decision."""

    def __init__(
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: JournalStore, limits: Limits
    ) -> None:
        self._env, self._lease, self._agent, self._store = env, lease, agent, store
        self._limits = limits
        self._absent_since: float | None = None
        self._available_since: dict[str, float] = {}

    def note_available(self, names: Collection[str]) -> None:
        """Records the sidecars that could claim a task. A lapse of this one's lease restarts their time."""
        now = self._env.clock.monotonic()
        earlier = {} if self._lease.lapsed else self._available_since
        self._available_since = {name: earlier.get(name, now) for name in names}

    def note_agents(self, *, ready: bool) -> None:
        """Records whether any sidecar of the group has a ready agent."""
        if ready:
            self._absent_since = None
        elif self._absent_since is None:
            self._absent_since = self._env.clock.monotonic()

    def build(
        self, handoff: Handoff, entries: Sequence[Entry], standbys: list[str], orphaned_ms: int
    ) -> Situation:
        """Returns the situation of a claimable handoff, as seen by this sidecar.

        ``standbys`` names the sidecars that could run it. ``orphaned_ms`` is how long this sidecar has seen it
        without a live owner.
        """
        owned_here = handoff.owner == self._lease.name
        order, given_up, waited_ms = rank(standbys, handoff.task_id), _needs_new_run(entries), orphaned_ms
        if keepers := self._store.replica_names(handoff.task_id):  # they see the orphan first, so they rank first
            order.sort(key=lambda name: name not in keepers)
        if not owned_here and handoff.owner in order and not given_up:
            # The previous owner is back and its run may have survived: give it time to claim first.
            order = [handoff.owner, *(each for each in order if each != handoff.owner)]
            now = self._env.clock.monotonic()
            chance_s = min(orphaned_ms / 1000, now - self._available_since.get(handoff.owner, now))
            waited_ms = max(0, int((chance_s - PRIORITY_LEASES * self._env.config.dead_after_s) * 1000))
        if (chosen := _intended_owner(entries)) in order and chosen != self._lease.name:
            # The chosen sidecar goes first. If it does not claim, any other may, including the last owner.
            order, owned_here = [chosen, *(each for each in order if each != chosen)], False
            waited_ms = max(0, orphaned_ms - int(self._env.config.dead_after_s * 1000))
        elif chosen == self._lease.name:
            order = [chosen]
        absent_s = 0.0 if self._absent_since is None else self._env.clock.monotonic() - self._absent_since
        # The agent's start-up code may raise a further question, which belongs in the same review.
        is_starting = self._env.is_supervised and not self._agent.link.ready and absent_s < START_AWAITED_S
        doubts = handoff.unsettled_calls or (UNRECORDED,) * bool(self._env.review_of_unrecorded(handoff))
        return Situation(
            claimable=True,
            mine=owned_here,
            agent_ready=self._agent.link.ready,
            draining=self._lease.draining,
            bound_run=self._bound_run(handoff, entries),
            rank=order.index(self._lease.name) if self._lease.name in order else len(order),
            orphaned_ms=waited_ms,
            unacknowledged_ms=self._unacknowledged_ms(handoff, entries, orphaned_ms),
            absent_ms=int(absent_s * 1000),
            repeatable=self._env.may_repeat(handoff),
            unknown_effects=() if is_starting else doubts,
        )

    def _bound_run(self, handoff: Handoff, entries: Sequence[Entry]) -> BoundRun:
        # After an ``orphaned`` entry the run is gone, regardless of later claims. Without one, the run may have
        # outlived its sidecar.
        bound = handoff.bound
        is_local = bound is not None and bound["endpoint"] == self._agent.endpoint
        reachable = is_local and (handoff.binding.task or handoff.can_be_listed)
        if _needs_new_run(entries) or not reachable or not self._agent.link.ready:
            return BoundRun.GONE
        if token_of_run(handoff.task_id, handoff.attempts) in self._agent.refused_runs:
            return BoundRun.GONE
        # A supervised agent's run ends with its sidecar, although the agent's store may still call it working.
        last = next(each for each in reversed(entries) if each.kind is Kind.BOUND)
        is_kept = self._agent.runs_end_with_sidecar or (self._env.is_supervised and handoff.coverage.is_kept)
        died = is_kept and last.fence.session != self._lease.session
        return BoundRun.GONE if died else BoundRun.UNKNOWN

    def _unacknowledged_ms(self, handoff: Handoff, entries: Sequence[Entry], orphaned_ms: int) -> int:
        if handoff.answered or any(entry.kind is Kind.EVENT for entry in entries):
            return 0
        accepted = handoff.dispatched.get("accepted") or {}
        other_boot = accepted.get("boot") != self._env.clock.boot
        other_store = accepted.get("host", self._store.voter_id) != self._store.voter_id
        if other_store or (other_boot and self._env.config.store.remote):
            return orphaned_ms  # another host's clock is not comparable, so use the time without an owner
        if other_boot:
            # The host has rebooted since, so the client saw its connection break long ago.
            return self._limits.dispatch_max_ms + 1
        return max(0, int(self._env.clock.monotonic() * 1000) - int(accepted["ms"]))


def _intended_owner(entries: Sequence[Entry]) -> str:
    """Returns the sidecar that the task was orphaned for, or "" if there is none or it was claimed since."""
    for entry in reversed(entries):
        if entry.kind is Kind.CLAIMED:
            return ""
        if entry.kind is Kind.ORPHANED and entry.body is not None:
            return str(parse_entry(entry, OrphanedBody).get("to") or "")
    return ""


def _context_of(handoff: Handoff, entries: Sequence[Entry]) -> str:
    """Returns the context that clients see, which is in their first event; see also ``Handoff.context``."""
    first = next((each.body for each in entries if each.kind is Kind.EVENT), None)
    return (first and context_id_of(parse_stored(first)["event"])) or handoff.context


def _needs_new_run(entries: Sequence[Entry]) -> bool:
    """Returns whether the run's latest entry says that the run is lost or that a new run must start."""
    kinds = (each.kind for each in reversed(entries) if each.kind in (Kind.BOUND, Kind.ORPHANED, Kind.RESOLVED))
    return next(kinds, None) in (Kind.ORPHANED, Kind.RESOLVED)


# -----------------------------------------------------------------------------------------------------------------
# The sweep loop.


SWEEP_S = 0.25
SWEEP_OWN_S = 5.0
SWEEP_RETRY_S = 0.5
SWEEP_GAP_S = 0.002
OWNER_CHECKS_PER_S, OWNER_CHECK_MAX_S = 400, 1.0
"""The limit on checks of local owners, and the longest interval between two checks of one owner."""
LEFT_TO_OTHERS_MS = 5_000
_NEEDS_SLOT = ("no_slot", "not_first", "no_agent", "last_attempt")
_EVIDENCE_LABELS = {Evidence.LOCK_FREED: "lock"}


class RecoveryStore(WorkScan, Inbox, JournalStore, TaskCatalog, KeyValue, Protocol):
    """The store operations that ``RecoveryScanner`` uses."""


class RecoveryScanner:
    """Sweeps the store for orphaned handoffs and takes them over for this sidecar.

    Attributes:
        inbox_consumer: processes the inbox of handoffs owned here.
        crash_guard: limits the re-runs at an agent with a keeper.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, agent: LocalAgent, store: RecoveryStore,
        sweep_requested: asyncio.Event, claimer: Claimer, ownership: OwnerRegistry,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._agent = env, lease, peers, agent
        self._store, self._sweep_requested, self._claimer = store, sweep_requested, claimer
        self._ownership, self._backlog, self._slots = ownership, ownership.backlog, ownership.backlog.slots
        self._unslotted: dict[str, tuple[Tip, int]] = {}
        self.inbox_consumer = InboxConsumer(lease, store, ownership)
        self.crash_guard = CrashGuard(env, self._at_work, self._waits_for_child)
        self._predecessors = Predecessors(env, lease, peers, agent.link, store)
        self._stranded: set[str] = set()
        self._sessions: dict[str, SessionRow] = {}
        self._orphans = OrphanTracker()
        self._to_reclaim: set[str] = set()
        self._of_workers: set[str] = set()
        self._own_at = env.clock.monotonic()
        self._owners_checked_at = float("-inf")
        # A dropped job may be for one of this session's own handoffs, so a free slot triggers a full sweep.
        self._job_runner = KeyedJobRunner(env, ownership.owners.fence_of, self._resweep_own_soon, self.scan_all)
        config = env.config
        self._limits = Limits(
            attempts_max=config.takeover.attempts_max,
            stagger_ms=config.takeover.stagger_ms,
            dispatch_max_ms=int(config.journal.unacknowledged_s * 1000),
            absent_max_ms=int(config.agent.absent_timeout_s * 1000),
        )
        self._facts = SituationBuilder(env, lease, agent, store, self._limits)

    async def run_forever(self) -> None:
        """Sweeps until cancelled, and then cancels the recovery jobs."""
        try:
            await self._sweep_forever()
        finally:
            await self._job_runner.close()

    async def _sweep_forever(self) -> None:
        while True:
            # This short gap merges a burst of requests into one sweep and barely delays a single one.
            await asyncio.sleep(SWEEP_GAP_S)
            await wait_for_event(self._sweep_requested, SWEEP_S)
            self._sweep_requested.clear()
            try:
                self._check_local_owners()
                await self.sweep()
            except StoreError as error:
                log.warning("the scan for orphaned tasks failed; will retry: %s", error)
                self._env.observer.count("sweep_failures")
                self._resweep_own_soon()
            except Exception:
                log.exception("the scan for orphaned tasks failed; will retry")
                self._env.observer.count("sweep_failures")
                self._resweep_own_soon()

    def scan_all(self) -> None:
        """Triggers a sweep now that includes this session's own handoffs."""
        self._own_at = float("-inf")
        self._sweep_requested.set()

    def _resweep_own_soon(self) -> None:
        """Moves up the next sweep of this session's own handoffs, since the failure may have concerned one."""
        self._own_at = min(self._own_at, self._env.clock.monotonic() - SWEEP_OWN_S + SWEEP_RETRY_S)

    def _check_local_owners(self) -> None:
        """Checks and unloads local owners, less often when they are many, unless memory is short."""
        now = self._env.clock.monotonic()
        pause_s = 0 if memory.budget.crowded else len(self._ownership.owners) / OWNER_CHECKS_PER_S
        if now - self._owners_checked_at < max(SWEEP_S, min(pause_s, OWNER_CHECK_MAX_S)):
            return
        self._owners_checked_at = now
        self._reclaim_fenced()
        self._ownership.let_go()
        for owner in [] if self._env.config.observes else list(self._ownership.owners.values()):
            owner.check(self._ownership.outboxes.children)

    def _reclaim_fenced(self) -> None:
        fenced = reclaim_after_promise(self._store, self._env.observer, self._ownership, self._reclaim_fenced)
        self._to_reclaim.update(fenced)
        for task in [*self._to_reclaim]:
            self._job_runner.run(task, self._reclaim(task))

    async def _reclaim(self, task: str) -> None:
        """Claims a task again, retried until done: a voter lacks entries, and sweeps skip ended tasks."""
        await self._settle(task, "fenced", LEARN_AFTER_MS)
        self._to_reclaim.discard(task)

    async def catch_up(self, task: str) -> None:
        """Starts a job that settles a handoff for which this host has missed entries."""
        self._job_runner.run(task, self._settle(task, "behind", LEARN_AFTER_MS))

    async def move(self, task: str) -> None:
        """Starts a job that moves a handoff to its new voter set."""
        self._job_runner.run(task, change_voters(self._store, self._env.observer, self._ownership, task))

    async def _settle(self, task: str, reason: str, orphaned_ms: int) -> None:
        """Claims an orphan in order to settle its journal and announce the commit position to the other voters."""
        if orphaned_ms < LEARN_AFTER_MS:
            self._sweep_in(LEARN_AFTER_MS - orphaned_ms)
        else:
            await self._ownership.own(task, reason)
            self.scan_all()  # the next sweep does the rest

    async def sweep(self) -> None:
        """Examines every open handoff once. A failure on one does not block the others."""
        if self._lease.superseded:
            return
        sessions = await self._peers.refresh()
        self._sessions = {row.session: row for row in sessions}
        live_sessions, fit = {row.session for row in self._peers.alive(sessions)}, self._peers.available(sessions)
        self._facts.note_agents(ready=self._agent.link.ready or bool(fit) or self._peers.was_cut_off)
        self._facts.note_available([each.name for each in fit])
        with_inbox = set(await self._store.inbox_waiting())
        with_pending = with_inbox | self.inbox_consumer.pending_cancels
        # A sidecar without an agent need not read journals while another sidecar has one.
        stands_by = not (self._agent.link.ready or self._env.config.observes) and any(
            each.session != self._lease.session for each in fit
        )
        now = self._env.clock.monotonic()
        orphans, kept_for = set[str](), {*self._slots.interrupted}
        # Local owners look after this session's handoffs, so sweeps include those only now and then.
        include_own = now - self._own_at > SWEEP_OWN_S
        self._own_at = now if include_own else self._own_at
        but_of = live_sessions - {self._lease.session} if include_own else live_sessions
        at_work = await self._store.handoffs_at_work(but_of, promised=self._lease.session)
        if include_own:
            self._of_workers &= {row.task for row in at_work}
        claimable = {row.task: row for row in at_work if self._claimable(row, live_sessions)}
        if any(row.owner == self._lease.session and not row.released for row in claimable.values()):
            self._own_at = float("-inf")  # its job may be dropped or have to wait, and no other sidecar can help
        for task in own_share_first([*claimable], [each.name for each in fit], self._lease.name):
            row = claimable[task]
            orphans.add(row.task)
            orphaned_ms = self._orphans.waited_ms(row, now)
            if row.task not in with_pending and self._must_wait(row, orphaned_ms):
                continue
            if (
                stands_by
                and row.task not in with_pending
                and orphaned_ms < LEFT_TO_OTHERS_MS
                and self._others_may(row)
            ):
                continue
            # The sidecar that just gave it up ranks last, even if its session still reports a ready agent.
            standbys = sorted(each.name for each in fit if not (row.released and each.session == row.owner))
            self._job_runner.run(
                row.task, self._recover(row, standbys, orphaned_ms, has_inbox=row.task in with_pending)
            )
        for task in sorted(with_inbox - orphans):
            self._job_runner.run(task, self._take_mail_in(task))
        self._orphans.keep(orphans)
        self._unslotted = {task: seen for task, seen in self._unslotted.items() if task in orphans}
        for task in kept_for - orphans:
            self._slots.stop_keeping(task)

    def _must_wait(self, row: HandoffRow, orphaned_ms: int) -> bool:
        """Returns whether an orphan's journal need not be read, because it waits for a slot or for its turn."""
        if self.crash_guard.holds_back(row.task):
            return True
        if row.state == State.QUEUED:  # sweeps see it only until its commit is known here
            return orphaned_ms < LEARN_AFTER_MS
        context = self._slots.interrupted.get(row.task)
        tip, depth = self._unslotted.get(row.task, (None, 0))
        return context is not None and tip == row.voter.tip and not self._slots.fits(row.task, context, depth)

    async def take_queued(self, task: str) -> bool:
        """Claims a queued task and starts it. Returns whether it has left its place in the queue."""
        row = await self._store.handoff_row(task)
        if row is None or row.state != State.QUEUED:
            return False
        with memory.Reservation(accepted=True):
            await self._take_over(row, [self._lease.name], 0, dequeues=True)
        return task in self._ownership.owners

    def _claimable(self, row: HandoffRow, living: set[str]) -> bool:
        if row.task in self._of_workers and not self._needs_settling(row):
            return False
        if (owner := self._ownership.owners.live(row.task)) is not None:
            # Owned here: restart an owner that is idle although work is due.
            return owner.is_idle and row.state in (State.CLAIMED, State.RUNNING, State.ORPHANED)
        if row.state not in WORKING and self._ownership.outboxes.busy(row.task):
            return False  # its webhook delivery is running or will retry
        own = self._lease.session
        # A promise to this session blocks all other claimants while it lives, so this session must claim.
        return row.released or own in (row.owner, row.voter.promised.session) or row.owner not in living

    def _needs_settling(self, row: HandoffRow) -> bool:
        """Returns whether a worker's handoff has entries in doubt, or is owned here with no worker behind it."""
        mine = row.owner == self._lease.session
        if mine and row.state != State.CLAIMED and self._store.holds(row.task):
            return False  # the worker service is writing it
        return has_uncommitted_entries(row) or (mine and row.state in (State.CLAIMED, State.RUNNING))

    def _others_may(self, row: HandoffRow) -> bool:
        """Returns whether others can claim the orphan: this session holds no ownership or promise on it."""
        own = self._lease.session
        return row.released if row.owner == own else row.voter.promised.session != own

    def _at_work(self, task: str) -> bool:
        owner = self._ownership.owners.get(task)
        return self._job_runner.is_running(task) or (owner is not None and owner.working)

    def _waits_for_child(self, task: str) -> bool:
        owner = self._ownership.owners.get(task)
        calls = owner.journal.handoff.calls if owner else None
        return calls is not None and calls.waits_for(self._slots.group_label())

    async def _recover(self, row: HandoffRow, standbys: list[str], orphaned_ms: int, *, has_inbox: bool) -> None:
        """Takes over an orphan if it is this sidecar's turn, and then processes its inbox."""
        if not (has_inbox and await self.inbox_consumer.cancels(row.task)):
            with memory.Reservation(accepted=True):  # large tasks are claimed one after another
                await self._take_over(row, standbys, orphaned_ms)
        if has_inbox:
            await self._take_mail_in(row.task)

    async def _take_mail_in(self, task: str) -> None:
        if await self.inbox_consumer.consume_inbox(task):
            self.scan_all()

    async def _take_over(
        self, row: HandoffRow, standbys: list[str], orphaned_ms: int, *, dequeues: bool = False
    ) -> None:
        since = self._env.clock.monotonic() - orphaned_ms / 1000
        entries = await self._ownership.reserved_journal(row.task, row.voter.tip)
        if is_worker_journal(entries):
            self._of_workers.add(row.task)
            if not self._needs_settling(row):
                return
        handoff = Handoff.fold(row.task, entries)
        group = handoff.dispatched.get("group", self._lease.group)
        same_group = group == self._lease.group or await self._predecessors.include(group)
        observe_only = (
            self._env.config.observes and handoff.owner != self._lease.name and row.task not in self._of_workers
        )
        notified = (
            not observe_only
            and same_group
            and await claim_to_notify(self._ownership, row, handoff, self._reason(row))
        )
        if observe_only or notified or handoff.state in FINAL:
            self._slots.stop_keeping(row.task)
            return
        home = await self._home_of(handoff) if dequeues else ""
        await load_refusal(self._agent, self._store, handoff)
        # There is no await from here to the reservation of the slot.
        context = _context_of(handoff, entries) if self._slots.is_limited else ""
        decision: Decision = Wait("other_group")
        if same_group:
            seen = self._facts.build(handoff, entries, standbys, orphaned_ms)
            seen = replace(seen, has_slot=self._has_slot(row, handoff, context, dequeues=dequeues))
            decision = self.crash_guard.review(decide(handoff, seen, self._limits), handoff, entries)
            decision = Enqueue(home) if home and isinstance(decision, Resume) else decision
            if isinstance(decision, Reattach) and self._is_counting_runs:
                decision = Wait("no_slot")
        else:
            self._note_stranded(group)
        self._keep_slot(row, handoff, context, decision)
        if isinstance(decision, Wait):
            if decision.ms is not None:
                self._sweep_in(decision.ms)
            elif has_uncommitted_entries(row):
                await self._settle(row.task, self._reason(row), orphaned_ms)
            elif self._ownership.is_owner(row) and await self._should_run_elsewhere(decision.reason):
                await self._release_if_still_owned(row.task)
            return
        depth = depth_of(handoff.dispatched)
        reserves = isinstance(decision, Resume) and self._slots.fits(row.task, context, depth)
        binds = reserves and binds_with_claim(decision, self._limits, queued=handoff.place is not None)
        binding = self._claimer.new_run(is_rerun=handoff.attempts > 0) if binds else None
        known = LoadedHandoff(handoff, entries, binding)
        with self._slots.reserved(row.task, context, depth) if reserves else nullcontext():
            if await self._is_verified(handoff):
                await self._claim(row, known, decision, since)
            elif (owner := await self._ownership.own(row.task, self._reason(row))) is not None:
                await owner.abort(FAILED, notices.UNVERIFIED)

    @property
    def _is_counting_runs(self) -> bool:
        """Whether ``Survivors`` has yet to find an earlier process's runs. It skips the tasks that are claimed."""
        return not self._slots.is_counted and self._agent.link.ready and not self._env.config.observes

    def _has_slot(self, row: HandoffRow, handoff: Handoff, context: str, *, dequeues: bool) -> bool:
        depth = depth_of(handoff.dispatched)
        if dequeues:
            return self._slots.fits(row.task, context, depth, new=True)
        if not handoff.attempts and row.task not in self._slots.interrupted:
            return self._backlog.may_start(row.task, context)
        # No other sidecar can claim a task that this one owns, so it waits here.
        return self._slots.fits(row.task, context, depth) or bool(
            handoff.attempts and self._ownership.is_owner(row)
        )

    def _keep_slot(self, row: HandoffRow, handoff: Handoff, context: str, decision: Decision) -> None:
        """Keeps a slot free for an interrupted task for as long as it may need one here."""
        reason = decision.reason if isinstance(decision, Wait) else ""
        if handoff.attempts and (isinstance(decision, Resume) or reason in _NEEDS_SLOT):
            self._slots.keep_for(row.task, context)
        elif reason != "no_agent":
            self._slots.stop_keeping(row.task)
        if reason == "no_slot":
            self._unslotted[row.task] = row.voter.tip, depth_of(handoff.dispatched)

    async def _home_of(self, handoff: Handoff) -> str:
        """Returns the other sidecar that has a queued task's conversation, unless the task names this one."""
        place = handoff.place
        if place is None or place.lane == lane_of(place.caller, self._lease.name):
            return ""
        return await self._ownership.context_home(handoff.dispatched.get("context"), Caller.of(handoff.dispatched))

    async def _claim(self, row: HandoffRow, known: LoadedHandoff, decision: Decision, since: float) -> None:
        handoff, seq = known.handoff, known.handoff.tip.seq
        loss = await loss_of_sender(self._store, self._peers, handoff, known.entries)
        owner = await self._ownership.own(row.task, self._reason(row), known)
        if owner is None:
            return
        await owner.foresee_reviews()
        as_decided = owner.journal.handoff is handoff and (owner.journal.bound_ahead or handoff.tip.seq == seq + 1)
        after = () if as_decided else await self._after(owner, seq)
        changed = any(entry.kind is not Kind.CLAIMED for entry in after)
        if changed or await self.inbox_consumer.cancels(row.task):
            # The journal changed between the decision and the claim: let the next sweep decide again.
            self._own_at = 0.0
            self._sweep_requested.set()
            return
        if loss is not None:
            owner.write([answered.draft(loss)])
        self._carry_out(owner, decision, since)

    def _note_stranded(self, group: str) -> None:
        """Warns once of open tasks that another command has left, if its agent had the same name."""
        same_name = agent_name(group) == agent_name(self._lease.group)
        served = any(row.group == group for row in self._peers.alive(self._sessions.values()))
        if same_name and not served and group not in self._stranded:
            self._stranded.add(group)
            log.warning(
                "another command has left open tasks for an agent of this name; if it is this agent, continue "
                "them with --group %s", shlex.quote(group),
            )  # fmt: skip

    async def _is_verified(self, handoff: Handoff) -> bool:
        """Returns False for a task that has never run if its dispatch does not prove its caller."""
        is_bound = handoff.bound is not None and handoff.bound.get("endpoint") != ""  # no agent began that run
        exempt = handoff.attempts or is_bound or handoff.task_id in self._of_workers
        return bool(exempt) or await self._ownership.is_verified(handoff, Kind.DISPATCHED, handoff.dispatched)

    async def _release_if_still_owned(self, task: str) -> None:
        """The scan may have read its row just before the task's run released it. A claim would take it back."""
        if (owner := self._ownership.owners.get(task)) is not None:
            await owner.journal.written()
        if (row := await self._store.handoff_row(task)) is not None and self._ownership.is_owner(row):
            await release_unrunnable(self._ownership, task, self._reason(row))

    async def _should_run_elsewhere(self, reason: str) -> bool:
        return reason == "other_group" or (reason == "no_agent" and await self._peers.others_ready())

    def _sweep_in(self, ms: int) -> None:
        asyncio.get_running_loop().call_later(ms / 1000, self._sweep_requested.set)

    async def _after(self, owner: Owner, seq: int) -> Sequence[Entry]:
        if owner.journal.handoff.tip.seq == seq:
            return ()
        await owner.journal.written()
        return await self._store.entries(owner.task_id, seq)

    def _carry_out(self, owner: Owner, decision: Decision, since: float) -> None:
        handoff = owner.journal.handoff
        if owner.working or handoff.terminal is not None:
            return
        self._slots.stop_keeping(owner.task_id)
        is_first = isinstance(decision, Resume) and decision.run == 1 and handoff.place is not None
        if isinstance(decision, Reattach | Resume) and handoff.attempts and not is_first:
            line = notices.takeover_line(handoff, decision)
            log.info("task %s: %s", owner.task_id, line, extra={**PLAIN, **owner.journal.log_extra()})
        if isinstance(decision, Resume) and not is_first:
            self._env.observer.count("resumed", cut="checkpoint" if decision.cut else "start")
        owner.recover(decision, since)

    def _reason(self, row: HandoffRow) -> str:
        """Returns the claim reason for the journal: the evidence that the previous owner is gone."""
        if row.state == State.QUEUED:
            return DEQUEUED
        owner = self._sessions.get(row.owner)
        evidence = Evidence.RELEASED if row.released else (owner and owner.evidence) or Evidence.EXPIRED
        return _EVIDENCE_LABELS.get(evidence, evidence.value)
