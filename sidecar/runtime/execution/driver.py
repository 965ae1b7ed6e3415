"""The driver of the run machine (``bridge.run``): feeds it inputs and carries out its actions.

It decides nothing. One asyncio task works through the machine's operations, so a client that disconnects cannot
cancel a run. An operation is aborted by cancelling that task.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from functools import partial

from bridge.a2a.protocol.dialect import FAILED
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run import machine, rules
from bridge.run.slot import KeptFor, TaskSlot
from bridge.run.state import AT_REST, Facts, Run, RunPhase, ToOrphan, ToReview
from sidecar.base.errors import FilesInDoubt, StoreError
from sidecar.base.ports import TaskCatalog
from sidecar.base.resources import memory
from sidecar.base.resources.pacing import take_turn
from sidecar.base.util.background import fair_timeout, spawn
from sidecar.runtime.agent_state.task_ids import journal_of
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.endings import RunFinisher
from sidecar.runtime.execution.operations import AgentOperations
from sidecar.runtime.execution.output import OutputUnavailable
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.scheduling.scheduler import RunScheduler

log = logging.getLogger(__name__)

CHILD_POLL_S = 1.0


class RunDriver:
    """Runs the machine of one owned handoff.

    ``agent`` carries out the actions that concern the agent, and ``endings`` those that concern the journal.
    ``facts`` answers the machine's questions. ``store`` tells whether a child in this group has ended.

    Attributes:
        on_rest: called when the machine has come to rest and its entries are committed.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, scheduler: RunScheduler, *, journal: OwnedJournal, facts: Facts,
        agent: AgentOperations, endings: RunFinisher, background: BackgroundTasks, store: TaskCatalog,
    ) -> None:  # fmt: skip
        self._env, self._scheduler, self._journal, self._facts = env, scheduler, journal, facts
        self.agent, self._endings, self._background = agent, endings, background
        self._slots, self._store = scheduler.slots, store
        self._slot = TaskSlot(self._slots, journal.handoff, self._context, self._slots.group_label)
        self._waited_at = float("-inf")
        self._child_watch: asyncio.Task[None] | None = None
        self.on_rest: Callable[[], None] | None = None
        self._run = machine.initial(journal.handoff.state)
        self._inputs: deque[on.Input] | None = None
        self._worker: asyncio.Task[None] | None = None
        self._current: do.Operation | None = None
        self._next: do.Operation | None = None
        self._waits: dict[type[on.Input], asyncio.Task[None]] = {}
        self._phase_changed: asyncio.Future[None] | None = None

    @property
    def phase(self) -> RunPhase:
        """The machine's state."""
        return self._run.phase

    @property
    def working(self) -> bool:
        """Whether the machine has not come to rest, or its last entries are not committed yet."""
        return self._run.phase not in AT_REST or self._worker is not None

    @property
    def may_be_at_work(self) -> bool:
        """See ``rules.may_be_at_work``."""
        return rules.may_be_at_work(self._run, has_keeper=self._env.is_supervised)

    @property
    def since_wait_s(self) -> float:
        """Seconds since the task last waited for a slot or a child; about 0 while it does."""
        run, task = self.agent.client.recorded_run, self._journal.task_id
        if self._run.phase is RunPhase.QUEUED or task in self._slots.waiting or self._slots.is_lent(task):
            self._waited_at = time.monotonic()
        if run is not None:
            calls = run.calls
            self._waited_at = time.monotonic() if calls.child_waits else max(self._waited_at, calls.waited_at)
        return time.monotonic() - self._waited_at

    def feed(self, event: on.Input) -> None:
        """Gives the machine an input, and carries out the actions or starts them."""
        if self._inputs is not None:  # an action has caused it
            self._inputs.append(event)
            return
        before, inputs = self._run.phase, deque([event])
        self._inputs = inputs
        try:
            while inputs:
                self._step(inputs)
        finally:
            self._inputs = None
        if self._run.phase is not before and self._slots.is_limited:
            self._keep_slot(self._slot.kept_in(self._run.phase))
            self._slot.follow_phase(self._run.phase)
        if self._run.phase in AT_REST and before not in AT_REST:
            self._begin(_Rest())
        if self._phase_changed is not None and self._run.phase is not before:
            self._phase_changed.set_result(None)
            self._phase_changed = None

    async def leaves(self, phases: Container[RunPhase]) -> None:
        """Waits until the machine is in none of these states."""
        while self._run.phase in phases:
            self._phase_changed = self._phase_changed or asyncio.get_running_loop().create_future()
            await asyncio.shield(self._phase_changed)

    async def give_way(self, seconds: float, is_stopped: Callable[[], bool]) -> None:
        """Frees the slot of a task whose turn cannot begin yet, and then waits for a slot again."""
        task = self._journal.task_id
        self._slots.release(task, self._slot)
        await asyncio.sleep(seconds)
        while not (self._slots.may_send(task) or is_stopped()):
            self._slot.request()
            await self._slots.granted(task, seconds)

    async def foresee_reviews(self) -> None:
        """If a review is due, finds the further questions that the run after it would raise."""
        self._endings.foreseen = []
        if isinstance(self._run.exit, ToReview) or self._facts.has_unsettled_calls(rerun=True):
            try:
                self._endings.foreseen = await self.agent.foreseen_reviews()
            except Exception:  # that run checks everything again
                template = "task %s: its review may lack some questions"
                log.exception(template, self._journal.task_id, extra=self._journal.log_extra())

    async def close(self) -> None:
        """Stops all work without writing to the journal."""
        self._run = Run(RunPhase.RELEASED)
        self._detach(alive=True)
        self._worker = None
        if self._phase_changed is not None:
            self._phase_changed.set_result(None)
            self._phase_changed = None
        await self._background.cancel()

    def _step(self, inputs: deque[on.Input]) -> None:
        try:
            self._run, actions = machine.step(self._run, inputs.popleft(), self._facts)
            for action in actions:
                if isinstance(action, do.Operation):
                    self._begin(action)
                elif isinstance(action, do.Deliver):
                    inputs.appendleft(action.input)
                else:
                    self._perform(action)
        except Exception:  # noqa: BLE001 - logged, and the machine gives the task up
            inputs.appendleft(self._crashed())

    def _perform(self, action: do.Action) -> None:  # noqa: C901
        agent = self.agent
        match action:
            case do.Attach():
                self._attach()
            case do.CountRun():
                self._slot.take()
            case do.Detach(alive):
                self._detach(alive=alive)
                self._keep_slot(self._slot.kept_after_detach(alive=alive))
            case do.Stop():
                self._abort()
            case do.CloseStream():
                agent.close_stream()
            case do.Forward(request):
                self._background.start(self._report(agent.forward(request, self.feed)))
            case do.SendCancel():
                self._background.start(self._report(agent.send_cancel()))
            case do.CancelRun():
                agent.cancel_run()
            case do.KeepResult():
                agent.keep_result()
            case do.NoteNoStore():
                agent.note_no_store()
            case do.HoldCalls():
                self._replace_wait(on.CallsHeld, self._background.start(self._hold_calls()))
            case do.SetTimer(ms, event):
                self._replace_wait(type(event), spawn(self._feed_after(ms, event)))
            case do.Enqueue(pause_ms, home):
                self._endings.enqueue(agent.client.headers(self._journal.handoff.dispatched), home, pause_ms)
            case do.Abandon():
                self._journal.abandon()
            case _:
                self._endings.append(agent.relay, action)

    async def _operate(self, operation: do.Operation) -> on.Input:  # noqa: C901
        agent, endings = self.agent, self._endings
        match operation:
            case do.ReadStream():
                return await agent.read_stream()
            case do.Bind(request):
                return await agent.bind(request)
            case do.Restore(request):
                return await agent.restore(request)
            case do.Send(request, watch_server):
                return await agent.send(request, watch_server=watch_server)
            case do.FinishTurn():
                return await agent.finish_turn(operation)
            case do.Prepare():
                return await agent.prepare()
            case do.AwaitSlot():
                return await self._await_slot()
            case do.AwaitAgent(ms):
                return await agent.await_agent(ms)
            case do.Probe(message):
                return await agent.probe(message)
            case do.ReadTask():
                return await agent.read_task(operation)
            case do.Subscribe():
                return await agent.subscribe()
            case do.Complete():
                return await agent.complete(operation)
            case _:
                return await endings.operate(agent, operation)

    def _begin(self, operation: do.Operation) -> None:
        if self._current is not None:
            self._abort()
        self._next = operation
        if self._worker is None:
            self._worker = self._background.add(self._scheduler.start(self._work()))

    def _abort(self) -> None:
        self._next = None
        if self._current is not None and self._worker is not None:
            self._worker.cancel()
            self._worker = self._current = None

    async def _work(self) -> None:
        worker, operation = self._worker, None
        await take_turn()
        with memory.Reservation(accepted=True):  # a stream holds it from one operation to the next
            while self._next is not None:
                operation, self._current, self._next = self._next, self._next, None
                if isinstance(operation, _Rest):
                    await self._journal.written()
                    reply = None
                else:
                    reply = await self._guarded(self._operate(operation), operation)
                if self._worker is not worker:  # the operation triggered its own abort: discard its reply
                    return
                self._current = None
                if reply is not None:
                    self.feed(reply)
            self._worker = None
            if isinstance(operation, _Rest) and self.on_rest is not None:
                self.on_rest()

    async def _guarded(
        self, work: Awaitable[on.Input | None], operation: do.Operation | None = None
    ) -> on.Input | None:
        try:
            return await work
        except FilesInDoubt:
            return self._crashed() if operation is None else on.InDoubt(operation)
        except OutputUnavailable:
            return on.Ended() if self._journal.handoff.terminal else on.Fenced()
        except Exception:  # noqa: BLE001 - logged, and the machine gives the task up
            return self._crashed()

    async def _report(self, work: Awaitable[on.Input | None]) -> None:
        if (reply := await self._guarded(work)) is not None:
            self.feed(reply)

    async def _hold_calls(self) -> None:
        await self.agent.client.hold_calls()
        if not isinstance(exit_ := self._run.exit, ToOrphan):
            await self.foresee_reviews()
        elif exit_.reason == "agent_gone" and not (exit_.alive or exit_.fields):
            self._endings.exit = await self.agent.exit_of_run()
        del self._waits[on.CallsHeld]
        self.feed(on.CallsHeld())

    async def _feed_after(self, ms: int, event: on.Input) -> None:
        with suppress(TimeoutError):
            async with fair_timeout(ms / 1000):
                await asyncio.Event().wait()
        self.feed(event)

    def _replace_wait(self, kind: type[on.Input], wait: asyncio.Task[None]) -> None:
        if kind in self._waits:
            self._waits[kind].cancel()
        self._waits[kind] = wait

    def _detach(self, *, alive: bool) -> None:
        self._abort()
        while self._waits:
            self._waits.popitem()[1].cancel()
        if self._child_watch is not None:
            self._child_watch.cancel()
            self._child_watch = None
        self.agent.detach(alive=alive)

    def _context(self) -> str:
        return self.agent.relay.viewer.context_id or self._journal.task_id

    def _keep_slot(self, reason: KeptFor | None) -> None:
        handoff, agent_task = self._journal.handoff, self.agent.relay.ids.agent_task
        if reason is KeptFor.GIVEN_UP:
            self._slots.on_given_up(handoff, agent_task)
        elif reason is KeptFor.SUPERSEDED:
            self._slots.on_superseded(handoff, agent_task, self._journal.fence)
        elif reason is KeptFor.INTERRUPTED:
            self._slots.keep_for(handoff.task_id, self._context())

    async def _await_slot(self) -> on.SlotGranted:
        task = self._journal.task_id
        while not self._slots.may_send(task):
            self._slot.request()
            await self._slots.granted(task)
        return on.SlotGranted()

    def _attach(self) -> None:
        self.agent.attach(self._halt, self.feed)
        if (run := self.agent.client.recorded_run) is not None:
            run.owner.lose = lambda reason="": self.feed(on.CliKilled(reason))
            run.owner.hand_over = lambda: self.feed(on.HandOver("drain", {}))
            env, journal = self._env, self._journal
            if env.is_supervised and env.may_repeat(journal.handoff):
                run.owner.meets_shutdown = partial(env.shutdown.explains_failure, time.monotonic())
                run.owner.should_go_on = lambda: not (env.may_move(journal.handoff) or env.shutdown.is_cut_off())
        if run is not None and self._slots.is_limited:
            run.owner.on_children = self._follow_children
            run.owner.has_slot = partial(self._slots.granted, run.task)
            run.owner.blocks_child = self._slot.blocks_child
            if self._run.phase is RunPhase.REATTACHING:
                asyncio.get_running_loop().call_soon(self._follow_children)  # once it holds its slot

    def _follow_children(self) -> None:
        if self.agent.client.recorded_run is not None:
            self._slot.follow_children(self._run.phase)
            if self._slot.children_at_work:
                self._child_watch = self._child_watch or self._background.start(self._watch_children())

    async def _watch_children(self) -> None:
        """Reports the ends of the children, for a parent that never reads their state."""
        while self._slot.children_at_work:
            await asyncio.sleep(CHILD_POLL_S)
            with suppress(StoreError):
                for child in sorted(self._slot.children_at_work):
                    row = await self._store.handoff_row(await journal_of(self._store, child)) if child else None
                    if row is None or not row.terminal:
                        break
                    self._slot.note_child_ended(child)
                    self._follow_children()
        self._child_watch = None

    def _halt(self, failure: str) -> None:
        self.feed(on.Abort(FAILED, failure) if failure else on.CallUnsettled())

    def _crashed(self) -> on.Crashed:
        template = "task %s: following its agent failed with an unexpected error"
        log.error(template, self._journal.task_id, exc_info=True, extra=self._journal.log_extra())  # noqa: LOG014
        self._env.observer.count("owner_failures")
        return on.Crashed()


class _Rest(do.Operation):
    """The driver's own wait for the last commit, before ``on_rest``."""

    __slots__ = ()
