"""The table of handoffs that this session owns: dispatches, claims, loads and unloads them.

No work is done for a handoff before its claim is committed (``claim``). The rest of the runtime gets owners
from here and never claims directly.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any, Protocol
from uuid import uuid4
from weakref import WeakSet

from bridge.a2a.protocol.dialect import COMPLETED, INPUT_REQUIRED, WORKING
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.task.fold import TaskFold
from bridge.a2a.task.journal_fold import FOLDED, advance, message_of, submitted_event
from bridge.entries import DispatchedBody, parse_entry
from bridge.journal import Draft, Entry, Fence, Kind, Tip, unloaded
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.public_ids import named_in
from bridge.lifecycle.queue import queue_entries
from bridge.lifecycle.states import GIVEN_UP, State
from bridge.run.state import Request, RequestKind
from sidecar.base.errors import RpcError, StoreError, StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.ports import AgentLink, Inbox, Placement, PushSender, ReplicaCache, TaskCatalog
from sidecar.base.records import AcceptedMessage, Caller, HandoffRow, Json, KeyRow, ListQuery, SendCall, TaskView
from sidecar.base.resources import memory
from sidecar.base.telemetry.context import note_public_id
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.agent_state.task_ids import rows_of_dispatch
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import READ_ENTRIES
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.ownership.claim import Claimer, LoadedHandoff, shown_in
from sidecar.runtime.ownership.factory import OwnerFactory
from sidecar.runtime.ownership.outbox import Outboxes
from sidecar.runtime.ownership.owner import Owner, OwnerTable
from sidecar.runtime.requirements import GroupRequirement
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)

READ_BYTES = 4 << 20
IDLE_UNLOAD_S = 5.0
DORMANT_UNLOAD_S = 1.0
HOMES_MAX, HOME_LOOKUP_S = 3, 5.0

FROM_CALLERS = ("input", "cancel", "push")
"""The kinds of inbox items that carry a caller's request."""


class RegistryStore(TaskCatalog, Inbox, Placement, ReplicaCache, Protocol):
    """The store operations that ``OwnerRegistry`` uses."""


class OwnerRegistry:
    """The handoffs that this session owns.

    Attributes:
        owners: the owners by task id. An idle one is unloaded after a while and reloaded on demand.
        requirement: proves and verifies the work that sidecars hand each other.
        backlog: the queue of tasks that wait for a slot.
        outboxes: the webhook deliveries of these tasks.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, link: AgentLink, store: RegistryStore,
        hub: StreamHub, push_sender: PushSender, claimer: Claimer, factory: OwnerFactory,
        requirement: GroupRequirement,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._link = env, lease, peers, link
        self._store, self._hub, self._claimer, self._factory = store, hub, claimer, factory
        self.requirement, self.backlog = requirement, factory.backlog
        self.owners = OwnerTable()
        self._all_owners: WeakSet[Owner] = WeakSet()  # includes fenced owners that still wait for their successor
        self._one_at_a_time = KeyedLock()
        self.outboxes = Outboxes(env, lease, store, hub, push_sender, self.owners, self.own)

    # --- new handoffs -----------------------------------------------------------------------------------------

    async def dispatch(self, task: str, body: Json, key: KeyRow, call: SendCall) -> bool:
        """Creates and claims a handoff's journal, then starts its run or orphans it for another sidecar.

        Returns:
            False if a journal with that id already exists.

        Raises:
            StoreError: the write failed, and the agent was not called.
            RpcError: the task would have to wait, and may not (see ``Backlog.admission``).
        """
        home = await self.context_home(body["context"], call.caller)
        return await self.begin(task, body, key, call, home)

    async def begin(self, task: str, body: Json, key: KeyRow, call: SendCall, home: str = "") -> bool:
        """Like ``dispatch``, once it is known which other sidecar (``home``), if any, has the conversation."""
        ready, context = self._link.ready and not self._lease.draining and not home, body["context"] or task
        if ready and self.backlog.may_start(task, context):
            with self.backlog.slots.reserved(task, context):
                return await self._create(task, body, key, call, home, ready=True)
        awaits_next_agent = self._lease.agent_is_stopping and not await self._peers.others_ready()
        if (self.backlog.slots.is_limited or awaits_next_agent) and self._lease.group:
            return await self._enqueue(task, body, key, call, home)
        return await self._create(task, body, key, call, home, ready=False)

    async def _enqueue(self, task: str, body: Json, key: KeyRow, call: SendCall, home: str) -> bool:
        """Creates a journal that shows the task as submitted and puts it into the queue, in one commit."""
        body, context = body | self.requirement.proof(task, Kind.DISPATCHED), body["context"] or str(uuid4())
        event = submitted_event(task, context, message_of(body))
        viewer = self._new_viewer(TaskFold.from_task(event["task"]), call.caller, context)
        drafts = self._claimer.first_entries(body, call.receiver, ready=False, given_up=False)
        drafts.append(Draft(Kind.EVENT, write({"event": event})))
        try:
            async with self.backlog.admission(call, context, home) as place, self._one_at_a_time(task):
                reach("accept.before_commit")
                drafts += queue_entries(place, self._lease.name)
                created = await self._claimer.begin_journal(
                    task, drafts, viewer.current_row, [key, *rows_of_dispatch(body)]
                )
        except RpcError:
            if (row := await self._store.handoff_row(task)) is not None and row.voter.tip.seq:
                return False  # it may be a repeat, which needs no place
            raise
        if created is not None:
            reach("accept.after_commit")
            self._env.observer.count("queue.added")
            self._store.let_go(task)
        return created is not None

    async def _create(self, task: str, body: Json, key: KeyRow, call: SendCall, home: str, *, ready: bool) -> bool:
        given_up = bool(home) or (not ready and await self._peers.others_ready())
        if not ready:  # another sidecar may start the first run
            body = body | self.requirement.proof(task, Kind.DISPATCHED)
        drafts = self._claimer.first_entries(body, call.receiver, ready=ready, given_up=given_up, to=home)
        viewer = self._new_viewer(advance(TaskFold(), Kind.DISPATCHED, body), call.caller, body["context"] or "")
        reach("accept.before_commit")
        # A sweep may see the commit before this call does. The lock keeps it from finding the handoff ownerless.
        async with self._one_at_a_time(task):
            created = await self._claimer.begin_journal(
                task, drafts, viewer.current_row, [key, *rows_of_dispatch(body)]
            )
            if created is None:
                return False
            reach("accept.after_commit")
            created.handoff.dispatched["intent"] = body["intent"]  # equal; shares a large message with the fold
            if not given_up:
                owner = self._install(created.handoff, created.entries, ShownOutput(), viewer)
                self._hub.channel(task).base = 0  # no events precede, so the buffer is complete from 0
                owner.start(Request(RequestKind.BEGIN, headers=call.headers))
            else:
                self._store.let_go(task)
        return True

    async def begin_unowned(
        self, task: str, opening: Sequence[Draft], rest: Sequence[Draft], fold: TaskFold, context: str
    ) -> bool:
        """Creates a journal of any size that ends with ``orphaned``. Returns False if the id is taken.

        Args:
            task: the journal's id.
            opening: the entries of the first commit.
            rest: the others.
            fold: the Task after ``opening``.
            context: its public context id.

        Raises:
            StoreError: the journal may be incomplete.
        """
        viewer = self._new_viewer(fold, Caller.of(parse_entry(opening[0], DispatchedBody)), context)
        async with self._one_at_a_time(task):
            created = await self._claimer.begin_journal(task, opening, viewer.current_row)
            if created is None:
                return False
            reach("accept.after_commit")
            owner = self._install(created.handoff, created.entries, ShownOutput(), viewer)
            for draft in rest:  # without an await, so that no sweep finds the owner idle before the last one
                if draft.kind in FOLDED:
                    advance(fold, draft.kind, parse_entry(draft))
                owner.write([draft])
            is_written = await owner.journal.written()
            self._remove(task, owner)
        if not is_written:
            raise StoreUnavailable(f"task {task} was taken over before its journal was complete")
        return True

    def _new_viewer(self, fold: TaskFold, caller: Caller, context: str) -> ViewBuilder:
        return ViewBuilder(fold, caller, context, self._env.clock, self._env.clock.wall_ms())

    async def context_home(self, context: str | None, caller: Caller) -> str:
        """Returns the name of the other ready sidecar whose agent ran the context's newest task.

        An agent may keep a conversation in memory, so it should get the next task too. Returns "" if that
        sidecar is this one, if there is none, or if the lookup fails. Any agent will do then, as after a crash.
        """
        if not context or self._env.config.observes:
            return ""
        try:
            async with fair_timeout(HOME_LOOKUP_S):
                sessions = await self._peers.refresh()
                fit = {row.name for row in self._peers.available(sessions)}
                if not fit - {self._lease.name}:
                    return ""
                names = {row.session: row.name for row in sessions}
                for view in await self._newest_begun(context, caller):
                    row = await self._store.handoff_row(view.task_id)
                    if row is not None and (name := names.get(row.owner, "")) in fit:
                        return "" if name == self._lease.name else name
        except (StoreError, TimeoutError):
            pass
        return ""

    async def _newest_begun(self, context: str, caller: Caller) -> list[TaskView]:
        """Returns the context's newest tasks, except those in the queue."""
        for state in (None, WORKING, INPUT_REQUIRED, COMPLETED):
            views, _, _ = await self._store.list_tasks(ListQuery(context, state, page_size=HOMES_MAX), caller, 0)
            begun = [view for view in views if view.state != State.QUEUED]
            if begun or (state is None and len(views) < HOMES_MAX):
                return begun
        return []

    # --- handoffs that exist ----------------------------------------------------------------------------------

    async def own(self, task: str, reason: str = "", known: LoadedHandoff | None = None) -> Owner | None:
        """Returns this session's owner of a handoff, loading or claiming it if needed; None if it is not owned.

        Args:
            task: the journal's id.
            reason: the reason to claim it if it has no live owner; "" means do not claim. A caller that claims
                must do the task's due work, because its claim keeps other sidecars from running the task.
            known: the journal, if it has just been read.
        """
        if self._lease.superseded:
            return None
        if (owner := self.owners.live(task)) is not None:
            return owner
        async with self._one_at_a_time(task):
            if (owner := self.owners.live(task)) is not None:
                return owner
            row = await self._store.handoff_row(task)
            if row is None or (not reason and row.owner != self._lease.session):
                return None
            if known is None or known.handoff.tip != row.voter.tip:
                entries = await self.journal(task, row.voter.tip)
                known = LoadedHandoff(Handoff.fold(task, entries), entries)
            handoff, entries, _ = known
            if not entries and not reason:
                return None
            # A handoff that this session gave up has no owner and must be claimed again under a new fence.
            given_up = row.released or handoff.state in GIVEN_UP
            owned_here = handoff.tip.fence.session == self._lease.session and self._store.holds(task)
            if owned_here and not given_up:
                viewer = ViewBuilder.from_journal(handoff, entries, self._env.clock)
                shown = shown_in(entries) if handoff.terminal is None else ShownOutput()  # no run follows
                return self._install(handoff, entries, shown, viewer)
            seen = max(handoff.fence, row.voter.tip.fence)
            return await self._claim(known, seen, reason) if reason else None

    async def journal(self, task: str, tip: Tip | None = None) -> list[Entry]:
        """Returns a task's committed journal, with its files ``unloaded``. Stops reading at ``tip`` if given."""
        with memory.Reservation(accepted=True):  # large journals are loaded one after another
            return await self.reserved_journal(task, tip)

    async def reserved_journal(self, task: str, tip: Tip | None = None) -> list[Entry]:
        """Like ``journal``, but leaves the memory for working with it in the current reservation."""
        entries, size, read = list[Entry](), 0, self._store.entries
        # A reply is cut to a size, so a short one does not mean the end.
        while more := await read(task, entries[-1].seq if entries else 0, READ_ENTRIES, READ_BYTES):
            entries.extend(more := [*map(unloaded, more)])
            note_public_id(task, named_in(more))
            size += sum(len(entry.body or b"") for entry in more)
            await memory.reserve(memory.ANSWER_COPIES * size)
            if tip is not None and more[-1].hash == tip.hash:
                break
        return entries

    def let_go(self) -> None:
        """Removes owners that have been idle for a while; their handoffs stay owned. Others may free memory."""
        now = self._env.clock.monotonic()
        for task, owner in list(self.owners.items()):
            lost = owner.journal.lost.is_set()
            kept_s = DORMANT_UNLOAD_S if owner.is_dormant else IDLE_UNLOAD_S
            if lost or (now - owner.idle_since > kept_s and owner.is_idle and not self.outboxes.needs(task)):
                self._remove(task, owner)
                owner.journal.abandon()  # a request that still holds it must not write beside its successor
            else:
                owner.free_memory()

    async def yield_claimed(self) -> None:
        """Abandons handoffs claimed by another session, which an owner that writes nothing would not notice.

        The rows are read together. A lapsed lease is renewed only after this, and in a busy process, reads that
        take turns would outlast the new term too.
        """

        async def check(task: str, owner: Owner) -> None:
            row = await self._store.handoff_row(task)
            if row is not None and self._store.is_outbid(row, owner.journal.fence):
                owner.journal.abandon()

        checks = [check(task, owner) for task, owner in self.owners.items()]
        for failure in filter(None, await asyncio.gather(*checks, return_exceptions=True)):
            raise failure

    async def close(self) -> None:
        """Stops all work for current and former handoffs without writing to their journals."""
        await self.outboxes.close()
        await asyncio.gather(*(owner.close() for owner in list(self._all_owners)))

    async def _claim(self, known: LoadedHandoff, seen: Fence, reason: str) -> Owner | None:
        claimed = await self._claimer.claim(known, seen, reason)
        if claimed is None:
            return None
        owner = self._install(claimed.handoff, claimed.entries, claimed.shown, claimed.viewer, claimed=True)
        owner.journal.claimed(reason, bound=claimed.bound)
        return owner

    def _install(
        self,
        handoff: Handoff,
        entries: list[Entry],
        shown: ShownOutput,
        viewer: ViewBuilder,
        *,
        claimed: bool = False,
    ) -> Owner:
        owner = self._factory.create(handoff, entries, shown, viewer, self._idle, claimed=claimed)
        self._hub.channel(handoff.task_id).open_at(handoff.tip.seq)
        self.owners[handoff.task_id] = owner
        self._all_owners.add(owner)
        self.outboxes.follow(owner.journal)
        if handoff.terminal is not None:
            owner.free_memory()
        return owner

    def _idle(self, owner: Owner) -> None:
        if owner.journal.handoff.state is State.QUEUED:  # its place is committed only now
            self.backlog.slots.changed.set()
        if owner.journal.lost.is_set() or owner.journal.handoff.state in GIVEN_UP:
            self._remove(owner.task_id, owner)

    def _remove(self, task: str, owner: Owner) -> None:
        if self.owners.get(task) is owner:
            del self.owners[task]
            owner.detach()
            self._hub.release(task)
            self._store.let_go(task)

    # --- requests for an existing task ---------------------------------------------------------------------

    async def deliver_input(self, handoff: HandoffRow, body: Json, key: KeyRow, headers: Mapping[str, str]) -> int:
        """Gives a later message to the task's owner, local or remote, to be journalled.

        ``key`` is used unless the message is already journalled.

        Returns:
            The journal position after which the message's events follow, or 0 while it waits in the inbox.
        """
        task, waits = handoff.task, handoff.state == State.SUSPENDED
        owner = await self.own(task, "input" if waits and await self.may_run() else "")
        if owner is not None:
            label = f"input {key.key_hash} {key.intent}"
            position = await owner.journal.in_time.run(label, owner.take_input(body, key, headers))
            if position is not None:
                return position
        return await self.put_in_inbox(task, "input", {"input": body, "key": asdict(key)})

    async def cancel(self, task: str, body: Json) -> bool:
        """Cancels a task. Returns False if another session must carry the cancel out."""
        owner = await self.own(task, "cancel")
        if owner is not None and await owner.journal.in_time.run("cancel", owner.cancel(body)):
            return owner.end_committed
        await self.put_in_inbox(task, "cancel", body)
        return False

    async def answered(self, sent: AcceptedMessage) -> None:
        """Records that a response was sent, which frees its messageId for reuse."""
        done = replace(sent.key, answered=True)
        row = None if sent.task_id in self.owners else await self._store.handoff_row(sent.task_id)
        if row is not None and row.state == State.QUEUED:
            return  # not worth a claim: without the record, a repeat of the message gets the same task
        owner = await self.own(sent.task_id)
        if owner is None:
            body = answered.encode(answered.ResponseSent(sent.message_id, done.generation))
            await self.put_in_inbox(sent.task_id, "answered", {"answered": body, "key": asdict(done)})
        else:
            owner.note_answered(sent.message_id, done)

    async def is_verified(self, handoff: Handoff, kind: str, body: Mapping[str, Any]) -> bool:
        """Returns whether a dispatch or an inbox item comes from a verified caller. Logs and counts it if not."""
        task = handoff.task_id
        # A "given" message has reached the agent already, as the first message of a task that was verified.
        if body.get("given") is True or await self.requirement.accepts(task, kind, body, handoff.dispatched):
            return True
        self._env.observer.count("unverified", kind=str(kind))
        template = "task %s: refusing its %s request: its sender did not prove that it authenticated the caller"
        log.error(template, task, kind, extra={"task": task})
        return False

    def is_owner(self, row: HandoffRow) -> bool:
        """Returns whether this session is the handoff's latest owner and has not given it up."""
        return row.owner == self._lease.session and not row.released

    async def may_run(self) -> bool:
        """Returns whether this sidecar should claim work: it is not draining, and has an agent or no other has."""
        return not self._lease.draining and (self._link.ready or not await self._peers.others_ready())

    async def put_in_inbox(self, task: str, kind: str, body: Mapping[str, Any]) -> int:
        """Puts an item in a task's inbox. Returns the resulting journal position, or 0 if it is still queued."""
        proof = self.requirement.proof(task, kind) if kind in FROM_CALLERS else {}
        reach("inbox.before_commit")
        position = await self._store.inbox_put(task, kind, write({**body} | proof))
        reach("inbox.after_commit")
        return position
