"""Which handoffs this session owns, and how it comes to own them.

Nothing may be done for a handoff before its claim is committed (``claiming``). Everything else in the runtime asks
here for an owner and never claims by itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import asdict, replace
from weakref import WeakSet

from bridge.a2a.fold import TaskFold
from bridge.a2a.refold import advance
from bridge.a2a.shown import Shown
from bridge.handoff import Handoff
from bridge.journal import Entry, Fence, Kind, Tip
from bridge.jsontext import write
from bridge.states import State
from sidecar.failpoints import reach
from sidecar.records import Json, KeyRow, SendCall, Sent
from sidecar.runtime.beginning import begin, first_entries
from sidecar.runtime.claiming import Known, claim
from sidecar.runtime.contexts import home_of
from sidecar.runtime.node import Node
from sidecar.runtime.oneatatime import OneAtATime
from sidecar.runtime.outbox import Outboxes
from sidecar.runtime.owned import OwnedJournal
from sidecar.runtime.owner import Owner
from sidecar.runtime.requests import Ask, Request, Requests
from sidecar.runtime.views import Viewer, row_of, told_at, whose
from sidecar.store import HandoffRow

READ_CHUNK = 2000
IDLE_KEPT_S = 5.0
RESTING_KEPT_S = 1.0


class Ownership:
    """The handoffs that this session owns.

    Args:
        node: what this sidecar holds in common.

    Attributes:
        owners: by task id; an idle one is let go after a while and loaded again when needed.
        outboxes: tell those who are told of these tasks by push.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.owners: dict[str, Owner] = {}
        self._ever: WeakSet[Owner] = WeakSet()  # one that has lost its handoff may still wait for its successor
        self._one_at_a_time = OneAtATime()
        self.outboxes = Outboxes(node, self.owners, self.own)

    # --- new handoffs -----------------------------------------------------------------------------------------

    async def dispatch(self, task: str, body: Json, key: KeyRow, call: SendCall) -> bool:
        """Begin a handoff: journal it, claim it, have its agent called.

        Returns:
            False if a journal of that id exists already.

        Raises:
            StoreError: nothing was written; the agent heard nothing.
        """
        node = self._node
        home = await home_of(node, body["context"], call.caller)
        ready = node.link.ready and not node.draining and not home
        given_up = bool(home) or (not ready and await node.others_ready())
        drafts = first_entries(node, body, call.receiver, ready=ready, given_up=given_up, to=home)
        fold = advance(TaskFold(), Kind.DISPATCHED, body)
        context, now_ms = body["context"] or "", node.clock.wall_ms()
        reach("accept.before_commit")
        # The sweep may read the commit before its answer is here: it must not find a handoff without an owner.
        async with self._one_at_a_time(task):
            handoff = await begin(
                node,
                task,
                drafts,
                lambda begun: row_of(begun, fold, call.caller, context, now_ms),
                [key],
            )
            if handoff is None:
                return False
            reach("accept.after_commit")
            if not given_up:
                viewer = Viewer(fold, call.caller, context, node.clock, now_ms)
                owner = self._install(handoff, handoff.fence, Shown(), viewer)
                node.hub.channel(task).base = 0  # whoever follows from there has missed nothing
                owner.start(Request(Ask.BEGIN, headers=call.headers))
            else:
                node.store.let_go(task)
        return True

    # --- handoffs that exist ----------------------------------------------------------------------------------

    async def own(self, task: str, reason: str = "", known: Known | None = None) -> Owner | None:
        """The owner of a handoff in this session; None if another one has it, or nobody.

        Args:
            task: public task id.
            reason: why it should be claimed if nobody living owns it; without one it is not claimed. Whoever
                claims has to do what is due: a claim for a trifle would keep those away who could run the task.
            known: its journal as it was read a moment ago.
        """
        if self._node.superseded:
            return None
        owner = self.owners.get(task)
        if owner is not None and not owner.journal.lost.is_set():
            return owner
        async with self._one_at_a_time(task):
            owner = self.owners.get(task)
            if owner is not None and not owner.journal.lost.is_set():
                return owner
            row = await self._node.store.handoff_row(task)
            if row is None or (not reason and row.owner != self._node.session):
                return None
            if known is None or known.handoff.tip != row.voter.tip:
                entries = await self.journal(task, row.voter.tip)
                known = Known(Handoff.fold(task, entries), entries)
            handoff, entries, _ = known
            if not entries and not reason:
                return None
            # What this session gave up is nobody's: it is claimed anew, under a fence of its own.
            given_up = row.released or handoff.state is State.ORPHANED
            mine = handoff.tip.fence.session == self._node.session and self._node.store.holds(task)
            if mine and not given_up:
                caller, context, fold = whose(handoff, entries)
                viewer = Viewer(fold, caller, context, self._node.clock, told_at(entries))
                return self._install(handoff, handoff.fence, Shown.fold(entries), viewer)
            seen = max(handoff.fence, row.voter.tip.fence)
            return await self._claim(known, seen, reason) if reason else None

    async def journal(self, task: str, tip: Tip | None = None) -> list[Entry]:
        """The whole committed journal of a task; nothing is looked for behind a ``tip`` that was just seen."""
        entries: list[Entry] = []
        # Another host sends as much as fits into one message: a short answer is not the end.
        while more := await self._node.store.entries(task, entries[-1].seq if entries else 0, READ_CHUNK):
            entries.extend(more)
            if tip is not None and more[-1].hash == tip.hash:
                break
        return entries

    def let_go(self) -> None:
        """Forget owners that have had nothing to do for a while; their handoffs stay owned."""
        now = self._node.clock.monotonic()
        for task, owner in list(self.owners.items()):
            lost = owner.journal.lost.is_set()
            kept_s = RESTING_KEPT_S if owner.rests else IDLE_KEPT_S
            if lost or (now - owner.idle_since > kept_s and owner.quiet and not self.outboxes.needs(task)):
                self._remove(task, owner)

    async def yield_claimed(self) -> None:
        """Give up what another session has claimed: an owner whose agent is silent would not notice by writing."""
        for task, owner in list(self.owners.items()):
            row = await self._node.store.handoff_row(task)
            if row is not None and self._node.store.outdone(row, owner.journal.fence):
                owner.journal.abandon()

    async def release_all(self, reason: str) -> None:
        """Hand every handoff over (drain)."""
        await asyncio.gather(*(owner.hand_over(reason) for owner in list(self.owners.values())))

    async def close(self) -> None:
        """Stop whatever runs for handoffs that are or were owned, without a word to their journals."""
        await self.outboxes.close()
        await asyncio.gather(*(owner.close() for owner in list(self._ever)))

    async def _claim(self, known: Known, seen: Fence, reason: str) -> Owner | None:
        claimed = await claim(self._node, known, seen, reason)
        if claimed is None:
            return None
        owner = self._install(claimed.handoff, claimed.handoff.fence, claimed.shown, claimed.viewer)
        owner.journal.claimed(reason, bound=claimed.bound)
        return owner

    def _install(self, handoff: Handoff, fence: Fence, shown: Shown, viewer: Viewer) -> Owner:
        node = self._node
        journal = OwnedJournal(node, handoff, fence)
        owner = Owner(node, journal, Requests(node, shown), viewer, self._idle)
        node.hub.channel(handoff.task_id).open_at(handoff.tip.seq)
        self.owners[handoff.task_id] = owner
        self._ever.add(owner)
        self.outboxes.follow(journal)
        return owner

    def _idle(self, owner: Owner) -> None:
        if owner.journal.lost.is_set() or owner.journal.handoff.state is State.ORPHANED:
            self._remove(owner.task_id, owner)

    def _remove(self, task: str, owner: Owner) -> None:
        if self.owners.get(task) is owner:
            del self.owners[task]
            # It holds its owner, which holds it: whole tasks would stay until the collector looks.
            owner.journal.on_lost = None
            self._node.hub.release(task)
            self._node.store.let_go(task)

    # --- what comes for an existing task ----------------------------------------------------------------------

    async def deliver_input(self, handoff: HandoffRow, body: Json, key: KeyRow, headers: Mapping[str, str]) -> int:
        """Have a later message journalled by whoever owns the task.

        Args:
            handoff: the task.
            body: of its ``input`` entry.
            key: of the message, unless it stands there already.
            headers: that its client sent.

        Returns:
            The journal position after which its events stand, 0 while it waits for an owner.
        """
        task, waits = handoff.task, handoff.state == State.SUSPENDED
        owner = await self.own(task, "input" if waits and await self.may_run() else "")
        if owner is not None:
            what = f"input {key.key_hash} {key.intent}"
            position = await owner.journal.in_time.do(what, owner.take_input(body, key, headers))
            if position is not None:
                return position
        return await self.leave(task, "input", {"input": body, "key": asdict(key)})

    async def cancel(self, task: str, body: Json) -> bool:
        """Have a task canceled by whoever owns it; False where that is another session, which was told."""
        owner = await self.own(task, "cancel")
        if owner is not None and await owner.journal.in_time.do("cancel", owner.cancel(body)):
            return owner.ended
        await self.leave(task, "cancel", body)
        return False

    async def answered(self, sent: Sent) -> None:
        """Record that a response was written out, so that its messageId is free for a new message."""
        done = replace(sent.key, answered=True)
        owner = await self.own(sent.task_id)
        if owner is None:
            body: Json = {"messageId": sent.message_id, "generation": done.generation}
            await self.leave(sent.task_id, "answered", {"answered": body, "key": asdict(done)})
        else:
            owner.note_answered(sent.message_id, done)

    def has(self, row: HandoffRow) -> bool:
        """Whether this session owned a handoff last and has not given it up."""
        return row.owner == self._node.session and not row.released

    async def may_run(self) -> bool:
        """This sidecar should claim what has to be run: it has an agent, or nobody else has."""
        node = self._node
        return not node.draining and (node.link.ready or not await node.others_ready())

    async def leave(self, task: str, kind: str, body: Json) -> int:
        """Leave something for whoever owns a task; the position that it has led to, 0 where it waits."""
        reach("inbox.before_commit")
        position = await self._node.store.inbox_put(task, kind, write(body))
        reach("inbox.after_commit")
        return position
