"""Carries out the actions of the product's run machine against a simulated journal and agent.

It is the counterpart of the sidecar's driver, and decides nothing about a run: ``bridge.run.machine.step`` does.
Like the sidecar, it also tells the machine what the sweep has decided and when the agent hangs.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from bridge.a2a.protocol.dialect import CANCELED, FAILED, TERMINAL_STATES, state_of
from bridge.a2a.protocol.faults import error_object
from bridge.a2a.reconciliation.shown import history_contains
from bridge.calls.stored.ledger import DIVERGED, CallPhase
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.queue import Place, queue_entries
from bridge.lifecycle.recovery import BoundRun, Limits, Situation, Wait, decide
from bridge.lifecycle.states import TRANSITIONS, State
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run import machine, rules
from bridge.run.slot import TaskSlot
from bridge.run.state import AT_REST, Close, Request, RequestKind, RunPhase, StreamEnd
from tests.simulation.exchange import Lookup, OtherTask, Resumed, Stream, Told
from tests.simulation.kernel import MS
from tests.simulation.outside import INTENDED, begun
from tests.simulation.relay import Relay

if TYPE_CHECKING:
    from tests.simulation.hand import Hand

Json = dict[str, Any]
LIMITS = Limits()
GIVEN_UP = (Kind.ORPHANED, Kind.RESOLVED)
POLL_MS, SLOW_MS, WATCH_MS, HANG_MS, ABSENT_MS = 120, 250, 500, 1_500, 4_000
UNUSABLE = error_object("InvalidAgentResponse", "The agent's answer cannot be used")


def row_name(row: machine.Row) -> str:
    """Returns the name under which the uses of a row are counted."""
    return f"row: {row.inputs[0].__name__} in {min(row.states)} ({row.handler.__name__})"


ROW_NAMES = {key: row_name(row) for key, row in machine.ROWS.items()}


class Facts:
    """The simulator's ``bridge.run.state.Facts``."""

    has_agent, needs_credentials, absent_timeout_ms = True, False, ABSENT_MS
    may_await_restart = records_calls = False
    is_hooked = has_unrecorded_uses = has_checkpoint = is_child = omits_terminal_status = False

    def __init__(self, hand: Hand, relay: Relay) -> None:
        self._handoff, self._car, self._relay = hand.handoff, hand.car, relay
        self.fence = hand.fence.n
        self.work = hand.car.world.works[hand.task]
        self.streams_everything = self.work.declares_streaming

    now_ms = property(lambda self: self._car.clock.ms())
    state = property(lambda self: self._handoff.state)
    cancel_pending = property(lambda self: self._handoff.cancel_pending)
    attempts = property(lambda self: self._handoff.attempts)
    charged = property(lambda self: self._handoff.charged)
    may_rerun = property(lambda self: self._handoff.charged < LIMITS.attempts_max)
    begun = property(lambda self: self._relay.shown.begun)
    named = property(lambda self: bool(self._relay.agent_task))
    replaying = property(lambda self: self._relay.run.recalls)
    agent_ready = property(lambda self: self._car.agent.alive)
    is_limited = property(lambda self: self._car.slots.is_limited)
    has_slot = property(lambda self: self._car.slots.may_send(self._handoff.task_id))
    has_inputs = property(lambda self: bool(self._handoff.inputs))
    has_called = property(lambda self: self._handoff.called)
    stores_results = property(lambda self: self.work.known_to_store)
    draining = property(lambda self: self._car.draining is not None)

    @property
    def due(self) -> tuple[Request, ...]:
        handoff = self._handoff
        kept = ((at, body) for at, body in handoff.due.items() if not handoff.was_refused(body))
        return tuple(Request(RequestKind.FOLLOW, body, position=at) for at, body in kept)

    @property
    def has_chosen_id(self) -> bool:
        return False

    @property
    def was_queued(self) -> bool:
        return self._handoff.place is not None and not (self._handoff.accepted or self._relay.shown.statuses)

    def has_unsettled_calls(self, *, rerun: bool) -> bool:
        return bool(self._relay.doubts() or (rerun and self._relay.unknown_effects()))


class RunAdapter:
    """Runs the machine for one owned task.

    Attributes:
        state: the machine's state.
        relay: journals the agent's events.
    """

    def __init__(self, hand: Hand) -> None:
        self.hand, self.car, self.kernel, self.agent = hand, hand.car, hand.car.kernel, hand.car.agent
        self.state, self.relay = machine.initial(hand.handoff.state), Relay(hand)
        self.facts = Facts(hand, self.relay)
        tree = hand.car.world.tree
        self._slot = TaskSlot(self.car.slots, hand.handoff, lambda: hand.task, lambda: tree.group if tree else "")
        self._inputs: deque[tuple[on.Input, int]] = deque()  # each with the operation that it replies to, or 0
        self._operation = 1  # the number of the operation in progress
        self._unstarted: do.Operation | None = None
        self._stepping = False
        self._timers: dict[on.Input, object] = {}
        self._calls: object | None = None  # set while the run may have effects
        self._stream: Stream | None = None
        self._ending: Told | None = None
        self._watched_life: int | None = None
        self._progress_us = self.kernel.now

    # --- Commands, from the front, the sweep and the watchdog. ---------------------------------------------------

    def begin(self) -> None:
        """Starts the first run if this owner has accepted the message, and otherwise recovers the task."""
        handoff = self.hand.handoff
        if self.hand.dispatched_here and not handoff.cancel_pending and self.car.has_slot(handoff):
            self.deliver(on.Start(Request(RequestKind.BEGIN)))
        else:
            self._recover()

    def take_input(self, body: Json) -> int:
        """Journals a client's later message, and returns its position."""
        waited, earlier = self.facts.state is State.SUSPENDED, next(iter(self.facts.due), None)
        request = Request(RequestKind.FOLLOW, body, position=len(self.hand.log) + 1)
        self.relay.shown.apply(Kind.INPUT, body)
        position = self.hand.write([Draft(Kind.INPUT, write(body))])
        self.deliver(on.Answer(request, earlier) if waited else on.Message(request))
        return position

    def tick(self) -> None:
        """Does the periodic work of the sweep and the watchdog."""
        run = self._stream and self._stream.run
        is_resumed = self.state.phase is RunPhase.ASKED and self.facts.state is State.RUNNING
        is_waiting = is_resumed or self.state.read_errors
        if self.state.phase in AT_REST:
            self._recover()
        elif run and run.hung and self.kernel.now - self._progress_us > HANG_MS * MS:
            self.deliver(on.Stalled() if self.car.world.strikes("agent_hang", 0.3) else on.AgentHung())
        elif is_waiting and self.kernel.now - self._progress_us > ABSENT_MS * MS:
            self.deliver(on.Stalled())
        elif self.car.world.strikes("owner_error", 0.05):
            self.deliver(on.Crashed())
        elif self._calls is not None and self.car.world.strikes("call_held", 0.2):
            self._journal_call(CallPhase.HELD, call=len(self.hand.log) + 1, label="a call", reason=DIVERGED)
            self.deliver(on.CallUnsettled())
        elif self.facts.state is not State.REVIEW and self.car.world.strikes("abort", 0.05):
            self.deliver(on.Abort(FAILED, "aborted"))
        elif self.car.world.strikes("cli_killed", 0.3 if self.state.phase is RunPhase.HOLDING else 0.05):
            self.deliver(on.CliKilled())
        for child in sorted(self._slot.children_at_work - {""}):
            if self.car.world.terminal_of(child):
                self._slot.note_child_ended(child)
                self.follow_children()

    def follow_children(self) -> None:
        """Reports that a child's state may have changed."""
        slots, task = self.car.slots, self.hand.task
        if self._calls is not None and slots.is_limited:
            self._slot.follow_children(self.state.phase)
            self.kernel.fired["slot lent"] += slots.is_lent(task)

    def with_slot(self, answer: Callable[[], None]) -> None:
        """Gives the run a child's answer, once it does not wait for its slot."""
        if self.hand.task not in self.car.slots.waiting:
            answer()
        elif self._calls is not None:
            self.kernel.fired["parent waited for its slot"] += 1
            self._later(POLL_MS, self.with_slot, answer)

    def may_call(self, run: str) -> bool:
        """Whether the proxy accepts the calls of the agent's run with this id."""
        return self._calls is not None and self.relay.agent_task == run

    def _recover(self) -> None:
        hand = self.hand
        if self.state.phase in (RunPhase.DONE, RunPhase.RELEASED) or not (hand.settled and hand.fresh()):
            return
        last = next((each.kind for each in reversed(hand.log) if each.kind in (Kind.BOUND, *GIVEN_UP)), None)
        reachable = last is Kind.BOUND and self.car.reaches_run(hand.handoff.bound)
        situation = Situation(
            claimable=True,
            mine=True,
            agent_ready=self.agent.alive,
            bound_run=BoundRun.UNKNOWN if reachable else BoundRun.GONE,
            has_slot=self.car.has_slot(hand.handoff) or bool(hand.handoff.attempts),
            unknown_effects=tuple(mark["step"] for mark in self.relay.unknown_effects()),
        )
        decision = decide(hand.handoff, situation, LIMITS)
        if not isinstance(decision, Wait):
            self.deliver(on.Recover(decision))
        elif decision.reason == "no_agent":
            self.deliver(on.HandOver("no_agent_here"))

    # --- The loop. -----------------------------------------------------------------------------------------------

    def deliver(self, event: on.Input, operation: int = 0) -> None:
        """Gives the machine an input. An operation starts once no input is waiting."""
        self._inputs.append((event, operation))
        if self._stepping:
            return
        self._stepping = True
        while self._inputs or self._unstarted:
            if self._inputs:
                self._step(*self._inputs.popleft())
            else:
                started, self._unstarted = self._unstarted, None
                self._carry_out(started)
        self._stepping = False

    def _step(self, event: on.Input, operation: int) -> None:
        if operation not in (0, self._operation):
            return  # an aborted operation never replies
        before = self.state.phase
        self.state, actions = machine.step(self.state, event, self.facts)
        if row := ROW_NAMES.get((before, type(event))):
            self.kernel.fired[row] += 1
        if (phase := self.state.phase) is not before or (actions and not isinstance(event, on.Events)):
            names = " ".join(type(each).__name__ for each in actions)
            self.kernel.note(f"{self.car.name} {self.hand.task}: {type(event).__name__} -> {phase} {names}")
            self.kernel.fired[f"run state: {phase}"] += phase is not before
        for action in actions:
            if isinstance(action, do.Operation):
                self._stop()
                self._unstarted = action
            else:
                self._carry_out(action)
        if self.state.phase is not before:
            self._slot.follow_phase(self.state.phase)

    def _carry_out(self, action: do.Action) -> None:
        ACTIONS[type(action)](self, action)

    def _reply(self, event: on.Input) -> None:
        has_asked = isinstance(event, on.Events | on.StreamEnded) and self.facts.state is State.SUSPENDED
        if has_asked and self.car.world.strikes("late_reply", 0.7):  # the client's answer may overtake it
            self._later(20, self.deliver, event, self._operation)
        else:
            self.deliver(event, self._operation)

    def _guard(self, run: Callable[..., None]) -> Callable[..., None]:
        """Returns a callback that does nothing once the operation in progress is over."""
        operation = self._operation
        return lambda *args: run(*args) if operation == self._operation else None

    def _later(self, ms: int, run: Callable[..., None], *args: Any) -> None:
        self.kernel.after(ms * MS, self.car, f"{self.car.name} {self.hand.task} timer", run, *args)

    def _when_confirmed(self, run: Callable[[], None]) -> None:
        """Calls ``run`` once the journal is committed and the lease is live."""

        def check() -> None:
            if self.hand.fresh():
                run()
            elif not self.hand.lost:
                self._later(POLL_MS, check)

        self.hand.when_committed(len(self.hand.log), check)

    def _journal_call(self, phase: CallPhase, **members: object) -> None:
        if Kind.CALL in TRANSITIONS[self.facts.state]:
            self.relay.append(Kind.CALL, {"phase": phase, **members})

    def _finds_doubt(self, operation: do.Operation, probability: float) -> bool:
        """Whether an operation's check fails, in which case it has replied."""
        is_stopping = self.state.phase in machine.GIVING_UP | machine.CONCLUDING  # few checks are made then
        if not self.car.world.strikes("doubt", 0.9 if is_stopping else probability):
            return False
        self._journal_call(CallPhase.DOUBT, call=0, reason="the files have changed")
        self._reply(on.InDoubt(operation))
        return True

    # --- Starting a request. -------------------------------------------------------------------------------------

    def _prepare(self, _: do.Prepare) -> None:
        self.relay.begin_rerun()
        replays = tuple(Request(RequestKind.FOLLOW, body, unasked=True) for body in self.relay.shown.unasked)
        self._later(self.kernel.rng.choice((0, 0, 5)), self._guard(self._reply), on.Prepared(replays))

    def _await_agent(self, action: do.AwaitAgent) -> None:
        others = any(car.alive and car.agent.alive for car in self.car.world.sidecars if car is not self.car)
        if self.agent.alive or others or action.ms <= 0:
            self._reply(on.AgentChecked(self.agent.alive, others and not self.agent.alive))
        else:
            self._later(POLL_MS, self._guard(self._await_agent), do.AwaitAgent(action.ms - POLL_MS))

    def _await_slot(self, action: do.AwaitSlot) -> None:
        slots, task = self.car.slots, self.hand.task
        if task not in slots.waiting and not slots.may_send(task):
            self._slot.request()
        if slots.may_send(task):
            self._slot.take()
            self._reply(on.SlotGranted())
        else:
            self.kernel.fired["waited for a slot"] += 1
            self._later(POLL_MS, self._guard(self._await_slot), action)

    def _enqueue(self, action: do.Enqueue) -> None:
        self.kernel.fired["put back into the queue" if action.pause_ms else "queued"] += 1
        hand, now_ms, drafts = self.hand, self.kernel.now // MS, []
        if not self.relay.shown.begun:
            drafts.append(Draft(Kind.EVENT, write({"event": {"task": self.car.world.seed_task(hand.task)}})))
        place = (hand.handoff.place or Place("", "", "", now_ms)).again("", now_ms + action.pause_ms)
        if not hand.lost:
            hand.write([*drafts, *queue_entries(place, self.car.name, unsent=self.facts.state is State.RUNNING)])

    def _bind(self, action: do.Bind) -> None:
        self._close()
        self.relay.bind(fresh=action.request.starts_run)
        self._when_confirmed(self._guard(partial(self._reply, on.Committed())))

    def _restore(self, action: do.Restore) -> None:
        if not self._finds_doubt(action, 0.05):
            self._reply(on.Restored())

    def _send(self, action: do.Send) -> None:
        if not action.request.starts_run and self._finds_doubt(action, 0.1):
            return
        relay, world, stream = self.relay, self.car.world, self._open()
        world.watch.acts(self.hand)
        self._watched_life = self.agent.life if action.watch_server else None
        if action.request.starts_run and self.facts.is_limited and world.strikes("agent_slow", 0.2):
            self._reply(on.StreamEnded(StreamEnd(Close.FAILED, error=UNUSABLE, busy=True, retry_after_ms=200)))
            return
        owed = relay.run.owed
        relay.run.answer_sent()
        if action.request.starts_run:
            cut = relay.shown.cut
            resumed = Resumed(cut and cut.state, owed and owed["message"], [*relay.shown.receipts])
            self.kernel.fired["effect unknown"] += len(begun(resumed.effects))
            world.watch.begins(self.hand, relay.shown, resumed)
            relay.exact = True
            self.agent.begin_run(self.hand, world.works[self.hand.task], resumed, stream)
        else:
            self.agent.follow_up(self.hand, relay.agent_task, action.request.input["message"], stream)
        self._read_stream(action)

    # --- Reading a stream. ---------------------------------------------------------------------------------------

    def _open(self) -> Stream:
        self._close()
        self._stream, self._progress_us = Stream(), self.kernel.now
        return self._stream

    def _close(self) -> None:
        if self._stream is not None:
            self._stream.put(StreamEnd(Close.FAILED))

    def _close_stream(self, _: do.CloseStream) -> None:
        if self._stream is not None and self.car.world.strikes("slow_close", 0.8):
            self._later(SLOW_MS, self._stream.put, StreamEnd(Close.FAILED))
        else:
            self._close()

    def _subscribe(self, action: do.Subscribe) -> None:
        self.agent.subscribe(self.hand, self.relay.agent_task, self._open())
        self._read_stream(action)

    def _read_stream(self, _: do.Operation) -> None:
        assert self._stream is not None
        self._stream.read(self._take)

    def _take(self, item: Told | Json | OtherTask | StreamEnd) -> None:
        stream = self._stream
        assert stream is not None
        self._progress_us = self.kernel.now
        if isinstance(item, StreamEnd):
            self._reply(
                on.StreamEnded(StreamEnd(item.how, stream.shape, item.error or UNUSABLE, item.agent_error))
            )
        elif isinstance(item, OtherTask) and item.continues:
            self.relay.agent_task = item.name
            self._reply(on.Continued())
        elif isinstance(item, OtherTask):
            self._reply(on.Misdirected(item.name))
        elif not isinstance(item, Told):
            self._reply(self.relay.snapshot(item))
        elif stream.ends_turn(item):
            self._ending = item
            self._reply(on.TurnEnding(stream.shape.has_result))
        else:
            self._journal(item)

    def _journal(self, told: Told, stored: Json | None = None) -> None:
        reply = self.relay.take(told, stored)
        calls, agent_task = self._calls, self.relay.agent_task

        def allow(key: str) -> None:
            if calls is not None and calls is self._calls and not self.facts.cancel_pending:
                self.agent.go_ahead(self.hand, agent_task, key)

        for mark in told.marks.effects:
            if mark["phase"] == INTENDED:
                self._when_confirmed(partial(allow, mark["key"]))
        self._reply(reply)

    def _finish_turn(self, action: do.FinishTurn) -> None:
        ending, stream = self._ending, self._stream
        assert ending is not None
        assert stream is not None

        def finish(found: Lookup) -> None:
            error = found.failure or (None if found.task else on.ReadError.MISSING)
            if found.task and state_of({"task": found.task}) != state_of(ending.event):
                error = on.ReadError.LAGGING
            if error is None:
                self._end_turn(ending, found.task)
            else:
                lives = self._stream is not None and self._stream.agent_life == found.agent_life
                self._reply(on.ResultUnread(error, "", ending.completes, stream.shape.has_result, lives))

        def read() -> None:
            self.agent.get_task(self.hand, ending.agent_task, self._guard(finish))

        if action.checks and not action.pause_ms and self._finds_doubt(action, 0.3):
            return
        if not action.read_task:
            self._end_turn(ending, None)
        elif action.pause_ms:
            self.kernel.fired["stored Task read again"] += 1
            self._later(action.pause_ms, self._guard(read))
        else:
            read()

    def _end_turn(self, ending: Told, stored: Json | None) -> None:
        if stored is not None and ending.completes:
            self.facts.work.known_to_store = True
        self._step(on.TurnClosing(ends_task=state_of(ending.event) in TERMINAL_STATES), 0)  # before the entry
        self._journal(ending, stored)

    def _note_no_store(self, _: do.NoteNoStore) -> None:
        self.kernel.fired["agent keeps no Task"] += 1
        self.facts.work.known_to_store = False

    # --- Asking the agent about a run. ---------------------------------------------------------------------------

    def _same_process(self, found: Lookup) -> bool:
        keeps_alive = self.car.world.works[self.hand.task].keeps_alive
        return keeps_alive and self._stream is not None and self._stream.agent_life == found.agent_life

    def _restarted(self, found: Lookup) -> bool | None:
        return None if self._watched_life is None else self._watched_life != found.agent_life

    def _probe(self, _: do.Probe) -> None:
        def probed(found: Lookup) -> None:
            refused = found.failure is on.ReadError.UNAVAILABLE
            self._reply(on.Probed(refused, self._same_process(found), restarted=self._restarted(found)))

        self.agent.get_task(self.hand, "", self._guard(probed))

    def _read_task(self, action: do.ReadTask) -> None:
        def reconcile(found: Lookup) -> None:
            if found.failure is not None:
                self._reply(on.ReadFailed(found.failure))
            elif (task := found.task) is None:
                self._reply(
                    on.TaskMissing(same_process=self._same_process(found), restarted=self._restarted(found))
                )
            elif action.checks and self._finds_doubt(action, 0.1):
                return
            elif not isinstance(reply := self.relay.snapshot(task), on.Events):
                self._reply(reply)
            else:
                missing = tuple(each for each in action.undelivered if not history_contains(task, each.input))
                self._reply(
                    on.TaskRead(reply.new, self.relay.run.owes(task), missing, self.relay.shown.awaits(task))
                )

        self.agent.get_task(self.hand, self.relay.agent_task, self._guard(reconcile), reattaches=True)

    def _sleep(self, action: do.Sleep | do.AwaitDrain) -> None:
        self._later(action.ms if isinstance(action, do.Sleep) else 10, self._guard(self._reply), on.Slept())

    # --- Ending a run, or giving it up. --------------------------------------------------------------------------

    def _complete(self, action: do.Complete) -> None:
        if not (action.checks and self._finds_doubt(action, 0.3)):
            self.kernel.fired["completed without a terminal status"] += 1
            self._reply(self.relay.close_turn())

    def _redirect(self, action: do.Redirect) -> None:
        self.relay.append(Kind.REPLY, {"elsewhere": {"task": action.task}})
        self._reply(on.Ended())

    def _dead_letter(self, _: do.DeadLetter) -> None:
        self._end_task(do.EndTask(FAILED, "given up"))
        self._reply(on.Ended())

    def _end_task(self, action: do.EndTask) -> None:
        self.kernel.fired["ended: canceled" if action.state == CANCELED else "ended: failed"] += 1
        self.relay.end(action.state, action.text)

    def _reply_error(self, action: do.ReplyError | do.Expire) -> None:
        self.kernel.fired["first message answered with an error"] += 1
        self.relay.append(Kind.EXPIRED if isinstance(action, do.Expire) else Kind.REPLY, {"error": UNUSABLE})

    def _refuse_message(self, action: do.RefuseMessage) -> None:
        self.kernel.fired["message refused"] += 1
        body = answered.encode(
            answered.InputRefused(action.request.input["id"], action.request.position, action.error)
        )
        self.relay.shown.apply(Kind.ANSWERED, body)
        self.relay.append(Kind.ANSWERED, body)

    def _orphan(self, action: do.Orphan) -> None:
        self.kernel.fired[f"orphaned: {action.reason}"] += 1
        self.relay.append(Kind.ORPHANED, {"reason": action.reason, "by": self.car.name, **action.fields})

    def _review(self, action: do.Review | do.ReviewCalls) -> None:
        unknown = [] if isinstance(action, do.Review) else self.relay.unknown_effects()
        body = action.body if isinstance(action, do.Review) else {"reason": "unknown_effect"}
        effects = [] if isinstance(action, do.Review) else [*unknown, *self.relay.doubts()]
        self.kernel.fired["review"] += 1
        self.kernel.fired["effect unknown"] += len(unknown)
        self.car.world.reviewer.called()  # first: a process that is killed during the write may have completed it
        self.relay.append(Kind.REVIEW, {"attempt": self.facts.attempts, "effects": effects, **body})

    def _append_resolution(self, action: do.AppendResolution) -> None:
        self.kernel.fired["review resolved"] += 1
        self._cancel_run(action)
        self.relay.append(Kind.RESOLVED, action.resolution)
        self._await_commit(do.AwaitCommit())

    def _await_commit(self, action: do.AwaitCommit) -> None:
        reply = partial(self._later, action.pause_ms, self._guard(self._reply), on.Committed())
        self.hand.when_committed(len(self.hand.log), reply)

    def _watch_journal(self, action: do.WatchJournal) -> None:
        view, entries, *_ = self.car.nearest(self.hand.task)
        newer = entries[self.hand.committed : view.committed]
        reattached = rules.successor_reattached(newer, self.agent.name, self.relay.agent_task)
        if reattached is None and not view.purged:
            self._later(WATCH_MS, self._guard(self._watch_journal), action)
        else:
            self._reply(on.Succeeded(bool(reattached)))

    # --- Background actions. -------------------------------------------------------------------------------------

    def _forward(self, action: do.Forward) -> None:
        self.kernel.fired["message forwarded"] += 1

        def responded(error: Json | None) -> None:
            if error is None and self.car.world.strikes("slow_response", 0.8):
                self._later(SLOW_MS, respond_late)
            else:
                self.deliver(on.Forwarded(action.request, error))

        def respond_late() -> None:
            if self.facts.state is State.SUSPENDED:
                self.relay.bind(fresh=False)  # as for any event that follows a question
            self._later(2 * SLOW_MS, self.deliver, on.Forwarded(action.request))

        message = action.request.input["message"]
        send = partial(self.agent.forward, self.hand, self.relay.agent_task, message, responded)
        self.hand.when_committed(action.request.position, send)

    def _send_cancel(self, action: do.SendCancel) -> None:
        def send() -> None:
            self._cancel_run(action)
            self._later(5, self.deliver, on.CancelSent())
            if self.car.world.strikes("kill_at_cancel", 0.7):
                self._later(1, self.car.world.faults.killed, self.car)

        self.hand.when_committed(len(self.hand.log), send)

    def _cancel_run(self, _: do.Action) -> None:
        if self.relay.agent_task:
            self.agent.cancel(self.hand, self.relay.agent_task)

    def _hold_calls(self, _: do.HoldCalls) -> None:
        self._calls = None
        wait_ms = SLOW_MS if self.car.world.strikes("slow_calls", 0.5) else self.kernel.rng.choice((0, 0, 30))
        self._set_timer(do.SetTimer(wait_ms, on.CallsHeld()))

    def _set_timer(self, action: do.SetTimer) -> None:
        timer = self._timers[action.input] = object()
        self._later(action.ms, lambda: self._timers.get(action.input) is timer and self.deliver(action.input))

    def _attach(self, _: do.Attach) -> None:
        self._calls = object()
        if self.state.phase is RunPhase.REATTACHING:
            self.follow_children()

    def _stop(self, _: do.Stop | None = None) -> None:
        self._operation += 1
        self._unstarted = None
        if self._stream is not None:
            self._stream.read(None)

    def _detach(self, _: do.Detach) -> None:
        self._stop()
        self._close()
        self._calls, self._stream, self._timers = None, None, {}


ACTIONS: dict[type[do.Action], Callable[[RunAdapter, Any], object]] = {
    do.Prepare: RunAdapter._prepare,
    do.AwaitAgent: RunAdapter._await_agent,
    do.AwaitSlot: RunAdapter._await_slot,
    do.CountRun: lambda self, _: self._slot.take(),
    do.Enqueue: RunAdapter._enqueue,
    do.Bind: RunAdapter._bind,
    do.Restore: RunAdapter._restore,
    do.Send: RunAdapter._send,
    do.Subscribe: RunAdapter._subscribe,
    do.ReadStream: RunAdapter._read_stream,
    do.FinishTurn: RunAdapter._finish_turn,
    do.Probe: RunAdapter._probe,
    do.ReadTask: RunAdapter._read_task,
    do.Sleep: RunAdapter._sleep,
    do.AwaitDrain: RunAdapter._sleep,
    do.Complete: RunAdapter._complete,
    do.DeadLetter: RunAdapter._dead_letter,
    do.AppendResolution: RunAdapter._append_resolution,
    do.AwaitCommit: RunAdapter._await_commit,
    do.WatchJournal: RunAdapter._watch_journal,
    do.EndTask: RunAdapter._end_task,
    do.ReplyError: RunAdapter._reply_error,
    do.Expire: RunAdapter._reply_error,
    do.RefuseMessage: RunAdapter._refuse_message,
    do.Suspend: lambda self, action: self.relay.append(
        Kind.SUSPENDED, self.relay.run.suspension(action.state).body
    ),
    do.ReleaseClients: lambda self, _: self.relay.append(
        Kind.ANSWERED, answered.encode(answered.ClientsReleased())
    ),
    do.NoteDrain: lambda self, _: self.relay.append(Kind.ANSWERED, answered.encode(answered.Stopping())),
    do.Redirect: RunAdapter._redirect,
    do.NoteNoStore: RunAdapter._note_no_store,
    do.KeepResult: lambda self, _: self.kernel.fired.update(["result kept for a review"]),
    do.Orphan: RunAdapter._orphan,
    do.Review: RunAdapter._review,
    do.ReviewCalls: RunAdapter._review,
    do.Forward: RunAdapter._forward,
    do.SendCancel: RunAdapter._send_cancel,
    do.CancelRun: RunAdapter._cancel_run,
    do.HoldCalls: RunAdapter._hold_calls,
    do.SetTimer: RunAdapter._set_timer,
    do.Attach: RunAdapter._attach,
    do.CloseStream: RunAdapter._close_stream,
    do.Stop: RunAdapter._stop,
    do.Detach: RunAdapter._detach,
    do.Abandon: lambda self, _: self.hand.lost or self.hand.drop(),
    do.Warn: lambda self, action: self.kernel.fired.update([f"warning: {action.code}"]),
    do.Deliver: lambda self, action: self._inputs.appendleft((action.input, 0)),
}
