"""The sweep loop that finds orphans and takes them over.

It is level-triggered: each sweep examines all open handoffs and acts on those without a live owner, and the next
sweep retries any failure. Events such as a new orphan or a recovered agent trigger a sweep, and a timer covers
lost wake-ups. ``bridge.recovery`` makes the decisions; this module gathers the facts and carries them out.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from bridge.gist import WORKING
from bridge.handoff import Handoff
from bridge.journal import Draft, Entry, Kind
from bridge.jsontext import write
from bridge.lease import Evidence
from bridge.recovery import (
    Cancel,
    DeadLetter,
    Decision,
    Limits,
    Reattach,
    Resume,
    Review,
    Wait,
    binds_with_claim,
    decide,
    own_share_first,
)
from bridge.states import FINAL, State
from sidecar.errors import StoreError
from sidecar.records import HandoffRow, SessionRow
from sidecar.runtime import lastwords
from sidecar.runtime.beginning import new_run
from sidecar.runtime.claiming import Known
from sidecar.runtime.claims import LEARN_AFTER_MS, learn, move, pass_on, stepped_back, tell, untold
from sidecar.runtime.endings import Endings
from sidecar.runtime.errands import Errands
from sidecar.runtime.facts import Facts
from sidecar.runtime.mail import Mail
from sidecar.runtime.node import Node
from sidecar.runtime.orphans import Orphans
from sidecar.runtime.owner import Owner
from sidecar.runtime.ownership import Ownership
from sidecar.runtime.requests import Ask, Request

log = logging.getLogger(__name__)

SWEEP_S = 0.25
SWEEP_OWN_S = 5.0
SWEEP_AGAIN_S = 0.5
SWEEP_GAP_S = 0.002
LEFT_TO_OTHERS_MS = 5_000
_NAMED = {Evidence.LOCK_FREED: "lock"}


class Supervisor:
    """Watches all handoffs of the store for this sidecar.

    Args:
        node: the sidecar's shared state.
        ownership: claims and drives handoffs.

    Attributes:
        mail: processes the inbox of handoffs owned here.
    """

    def __init__(self, node: Node, ownership: Ownership) -> None:
        self._node, self._ownership = node, ownership
        self.mail = Mail(node, ownership)
        self._sessions: dict[str, SessionRow] = {}
        self._orphans = Orphans()
        self._anew: set[str] = set()
        self._own_at = node.clock.monotonic()
        self._looked_at = float("-inf")
        # A dropped job may be for one of this session's own handoffs, so a free slot triggers a full sweep.
        self._errands = Errands(node, self._fence_of, self._look_again, self.look_at_all)
        config = node.config
        self._limits = Limits(
            attempts_max=config.takeover.attempts_max,
            stagger_ms=config.takeover.stagger_ms,
            dispatch_max_ms=int(config.journal.unacknowledged_s * 1000),
            absent_max_ms=int(config.agent.absent_timeout_s * 1000),
        )
        self._facts = Facts(node, self._limits)

    async def run_forever(self) -> None:
        """Sweeps until cancelled."""
        node = self._node
        while True:
            # This short gap merges a burst of kicks into one sweep and barely delays a single kick.
            await asyncio.sleep(SWEEP_GAP_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(SWEEP_S):
                    await node.kick.wait()
            node.kick.clear()
            try:
                self._look_after_owners()
                await self.sweep()
            except StoreError as error:
                log.warning("looking for orphans failed and will be tried again: %s", error)
                node.observer.count("sweep_failures")
                self._look_again()
            except Exception:
                log.exception("looking for orphans failed and will be tried again")
                node.observer.count("sweep_failures")
                self._look_again()

    def look_at_all(self) -> None:
        """Triggers a sweep now that includes this session's own handoffs."""
        self._own_at = float("-inf")
        self._node.kick.set()

    def _look_again(self) -> None:
        """Moves up the next sweep of this session's own handoffs, since the failure may have concerned one."""
        self._own_at = min(self._own_at, self._node.clock.monotonic() - SWEEP_OWN_S + SWEEP_AGAIN_S)

    def _look_after_owners(self) -> None:
        """Checks and unloads local owners, at most once per ``SWEEP_S``: the cost grows with their number."""
        node = self._node
        now = node.clock.monotonic()
        if now - self._looked_at < SWEEP_S:
            return
        self._looked_at = now
        self._anew.update(stepped_back(node, self._ownership))
        for task in [*self._anew]:
            self._errands.run(task, self._claim_anew(task))
        self._ownership.let_go()
        for owner in [] if node.observes else list(self._ownership.owners.values()):
            owner.check(node.config.agent.progress_limit_s, node.config.journal.task_bytes_max)

    async def _claim_anew(self, task: str) -> None:
        """Claims a task again, retried until done: a voter lacks entries, and sweeps skip ended tasks."""
        await self._settle(task, "fenced", LEARN_AFTER_MS)
        self._anew.discard(task)

    async def learn(self, task: str) -> None:
        """Starts a job that settles a handoff for which this host has missed entries."""
        self._errands.run(task, self._settle(task, "behind", LEARN_AFTER_MS))

    async def move(self, task: str) -> None:
        """Starts a job that moves a handoff to its new voter set."""
        self._errands.run(task, move(self._ownership, self._node, task))

    async def _settle(self, task: str, reason: str, orphaned_ms: int) -> None:
        later_ms = await learn(self._ownership, task, reason, orphaned_ms)
        if later_ms:
            self._look_in(later_ms)
        else:
            self.look_at_all()

    async def sweep(self) -> None:
        """Examines every open handoff once. A failure on one does not block the others."""
        node = self._node
        if node.superseded:
            return
        node.sessions = await node.store.sessions.list()
        self._sessions = {row.session: row for row in node.sessions}
        sessions = node.alive(self._sessions.values())
        living = {row.session for row in sessions}
        fit = [row for row in sessions if row.ready and not row.draining and row.group == node.group]
        self._facts.note_agents(ready=node.link.ready or bool(fit))
        mail = set(await node.store.inbox_waiting())
        mailed = mail | self.mail.wished
        # A sidecar without an agent need not read journals while another sidecar has one.
        stands_by = not (node.link.ready or node.observes) and any(each.session != node.session for each in fit)
        now = node.clock.monotonic()
        orphans: set[str] = set()
        # Local owners look after this session's handoffs, so sweeps include those only now and then.
        mine = now - self._own_at > SWEEP_OWN_S
        self._own_at = now if mine else self._own_at
        but_of = living - {node.session} if mine else living
        at_work = await node.store.handoffs_at_work(but_of, promised=node.session)
        claimable = {row.task: row for row in at_work if self._claimable(row, living)}
        for task in own_share_first([*claimable], [each.name for each in fit], node.name):
            row = claimable[task]
            orphans.add(row.task)
            orphaned_ms = self._orphans.waited_ms(row, now)
            if stands_by and row.task not in mailed and orphaned_ms < LEFT_TO_OTHERS_MS and self._others_may(row):
                continue
            # The sidecar that just gave it up ranks last, even if its session still reports a ready agent.
            standbys = sorted(each.name for each in fit if not (row.released and each.session == row.owner))
            self._errands.run(row.task, self._recover(row, standbys, orphaned_ms, mail=row.task in mailed))
        for task in sorted(mail - orphans):
            self._errands.run(task, self._take_mail_in(task))
        self._orphans.keep(orphans)

    def _claimable(self, row: HandoffRow, living: set[str]) -> bool:
        owner = self._ownership.owners.get(row.task)
        if owner is not None and not owner.journal.lost.is_set():
            # Owned here: restart an owner that is idle although work is due.
            return owner.quiet and row.state in (State.CLAIMED, State.RUNNING, State.ORPHANED)
        if row.state not in WORKING and self._ownership.outboxes.busy(row.task):
            return False  # its webhook delivery is running or will retry
        own = self._node.session
        # A promise to this session blocks all other claimants while it lives, so this session must claim.
        return row.released or own in (row.owner, row.voter.promised.session) or row.owner not in living

    def _others_may(self, row: HandoffRow) -> bool:
        """Returns whether others can claim the orphan: this session holds no ownership or promise on it."""
        own = self._node.session
        return row.released if row.owner == own else row.voter.promised.session != own

    def _fence_of(self, task: str) -> int:
        owner = self._ownership.owners.get(task)
        return owner.journal.fence.n if owner else 0

    async def _recover(self, row: HandoffRow, standbys: list[str], orphaned_ms: int, *, mail: bool) -> None:
        """Takes over an orphan if it is this sidecar's turn, and then processes its inbox."""
        if not (mail and await self.mail.cancels(row.task)):
            await self._take(row, standbys, orphaned_ms)
        if mail:
            await self._take_mail_in(row.task)

    async def _take_mail_in(self, task: str) -> None:
        if await self.mail.take_in(task):
            self.look_at_all()

    async def _take(self, row: HandoffRow, standbys: list[str], orphaned_ms: int) -> None:
        node = self._node
        since = node.clock.monotonic() - orphaned_ms / 1000
        entries = await self._ownership.journal(row.task, row.voter.tip)
        handoff = Handoff.fold(row.task, entries)
        ours = handoff.dispatched.get("group", node.group) == node.group
        theirs = node.observes and handoff.owner != node.name
        told = not theirs and ours and await tell(self._ownership, row, handoff, self._reason(row))
        if theirs or told or handoff.state in FINAL:
            return
        decision: Decision = Wait("other_group")
        if ours:
            decision = decide(handoff, self._facts.of(handoff, entries, standbys, orphaned_ms), self._limits)
        if isinstance(decision, Wait):
            if decision.ms is not None:
                self._look_in(decision.ms)
            elif untold(row):
                await self._settle(row.task, self._reason(row), orphaned_ms)
            elif row.owner == node.session and not row.released and await self._not_here(decision.reason):
                await pass_on(self._ownership, row.task, self._reason(row))
            return
        seq = handoff.tip.seq
        known = Known(handoff, entries, new_run(node) if binds_with_claim(decision, self._limits) else None)
        owner = await self._ownership.own(row.task, self._reason(row), known)
        if owner is None:
            return
        as_decided = owner.journal.handoff is handoff and (owner.journal.bound_ahead or handoff.tip.seq == seq + 1)
        after = () if as_decided else await self._after(owner, seq)
        news = any(entry.kind is not Kind.CLAIMED for entry in after)
        if news or await self.mail.cancels(row.task):
            # The journal changed between the decision and the claim: let the next sweep decide again.
            self._own_at = 0.0
            node.kick.set()
            return
        await self._carry_out(owner, decision, since)

    async def _not_here(self, reason: str) -> bool:
        return reason == "other_group" or (reason == "no_agent" and await self._node.others_ready())

    def _look_in(self, ms: int) -> None:
        asyncio.get_running_loop().call_later(ms / 1000, self._node.kick.set)

    async def _after(self, owner: Owner, seq: int) -> Sequence[Entry]:
        if owner.journal.handoff.tip.seq == seq:
            return ()
        await owner.journal.written()
        return await self._node.store.entries(owner.task_id, seq)

    async def _carry_out(self, owner: Owner, decision: Decision, since: float) -> None:
        node = self._node
        handoff = owner.journal.handoff
        if owner.working or handoff.terminal is not None:
            return
        match decision:
            case Reattach():
                owner.start(Request(Ask.REATTACH, since=since))
            case Resume(cut=cut):
                node.observer.count("resumed", cut="checkpoint" if cut else "start")
                owner.start(Request(Ask.RESUME, since=since))
            case Cancel():
                await owner.carry_out_cancel()
            case Review(reason=reason):
                owner.write([Draft(Kind.REVIEW, write({"reason": reason, "detail": ""}))])
            case DeadLetter(reason="unacknowledged" | "no_agent" as reason):
                Endings(node, owner.journal, owner.viewer).not_begun(owner.relay, lastwords.NOT_BEGUN[reason])
            case DeadLetter():
                await Endings(node, owner.journal, owner.viewer).dead_letter(owner.relay)
            case Wait():
                pass

    def _reason(self, row: HandoffRow) -> str:
        """Returns the claim reason for the journal: the evidence that the previous owner is gone."""
        owner = self._sessions.get(row.owner)
        evidence = Evidence.RELEASED if row.released else (owner and owner.evidence) or Evidence.EXPIRED
        return _NAMED.get(evidence, evidence.value)
