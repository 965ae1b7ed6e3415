"""The handlers of the rows in ``machine.TABLE``. Each returns the next state and the actions.

A stream that ends does not mean that the run died. The machine asks the agent before any re-run, so that a live
run is never started twice.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, CANCELED, FAILED, INPUT_REQUIRED
from bridge.a2a.protocol.faults import ERRORS, error_object
from bridge.advice import described
from bridge.jsontext import Json
from bridge.lifecycle import recovery
from bridge.lifecycle.states import FINAL, State
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run import rules
from bridge.run.state import (
    Close,
    Exit,
    Facts,
    Request,
    RequestKind,
    Run,
    RunPhase,
    StreamEnd,
    ToOrphan,
    ToRerun,
    ToReview,
)

Step = tuple[Run, list[do.Action]]

ALREADY_ANSWERED = error_object(
    "UnsupportedOperation", "The task's question was answered by another message. This one was not delivered."
)
TURN_ENDED = error_object(
    "UnsupportedOperation", "The agent's turn ended before it could take this message. It was not delivered."
)
ANSWER_UNCONFIRMED = error_object(
    "UnsupportedOperation",
    "The request with this answer was cut off, and the agent still shows the question. "
    "It may have used the answer. To go on, answer again with a new messageId.",
)
QUESTION_PASSED = error_object(
    "UnsupportedOperation", "The agent seems to have gone on with an earlier answer. This one was not delivered."
)
UNCONFIRMED = error_object(
    "UnsupportedOperation", "The agent's turn ended before it confirmed this message. It may not have been used."
)
UNREAD_RESULT = described({"reason": "unread_result"})
NO_PROGRESS = described({"reason": "no_progress"})
HUNG_AGAIN = described({"reason": "no_progress", "hung": True})
UNPROVEN_END = described({"reason": "unproven_end"})
CLI_KILLED = "cli_killed"
STALE_ROWS = "stale_rows"
"""The run was about to write in a transaction whose replayed rows have changed."""
DIVERGED_RUN = "diverged"
"""A re-run has left its recordings, and the next one resumes from the model's transcript."""
STORE_OUTAGE = "store_outage"
"""The run has failed after its agent gave up a call that was waiting for the store."""
CANCELED_TEXT = "Canceled by the client."
_TASK_NOT_FOUND = ERRORS["TaskNotFound"].jsonrpc


def doubts_only_output(review: Mapping[str, object] | None) -> bool:
    """Returns whether an operator may end this review by accepting the task's output as its result."""
    return (review or {}).get("reason") in (UNREAD_RESULT["reason"], UNPROVEN_END["reason"])


def _enter(run: Run, phase: RunPhase, *actions: do.Action) -> Step:
    return run._replace(phase=phase), [*actions]


def _after(actions: list[do.Action], step: Step) -> Step:
    return step[0], [*actions, *step[1]]


def _leave(run: Run, phase: RunPhase, *appends: do.Action, alive: bool = False) -> Step:
    """Stops following the run. Only the state that matters to the task's next request is kept."""
    return Run(phase, early_ends=run.early_ends, drain_noted=run.drain_noted), [*appends, do.Detach(alive)]


# --- Starting a request. -----------------------------------------------------------------------------------------


def start(run: Run, command: on.Start, facts: Facts) -> Step:
    """Begins a request, unless the journal has a cancel."""
    if facts.cancel_pending:
        return run, [do.Deliver(on.Cancel())]
    if command.request.kind is RequestKind.RESUME:
        return _rerun(run, command.request, facts)
    return _request(run, command.request, facts)


def recover(run: Run, command: on.Recover, facts: Facts) -> Step:
    """Carries out the sweep's decision (``recovery.decide``)."""
    match command.decision:
        case recovery.Reattach():
            return start(run, on.Start(Request(RequestKind.REATTACH, since=command.since)), facts)
        case recovery.Resume(run=1) if facts.was_queued and not facts.has_inputs:
            return start(run, on.Start(Request(RequestKind.BEGIN)), facts)
        case recovery.Enqueue(home):
            return _enqueue(run, do.Enqueue(home=home))
        case recovery.Resume():
            return start(run, on.Start(Request(RequestKind.RESUME, since=command.since)), facts)
        case recovery.Cancel():
            return run, [do.Deliver(on.Cancel())]
        case recovery.Review() if facts.has_unsettled_calls(rerun=True):
            return _leave(run, RunPhase.REVIEW, do.ReviewCalls())
        case recovery.DeadLetter(reason="unacknowledged" | "no_agent" as reason):
            return _leave(run, RunPhase.DONE, do.Expire(reason))
        case recovery.DeadLetter():
            return _enter(run, RunPhase.ENDING, do.DeadLetter())
        case _:
            return run, []


def recover_review(run: Run, command: on.Recover, _: Facts) -> Step:
    """Carries out a cancel. Nothing else ends a review without an operator."""
    return run, [do.Deliver(on.Cancel())] if isinstance(command.decision, recovery.Cancel) else []


def _rerun(run: Run, request: Request, facts: Facts) -> Step:
    if facts.has_unsettled_calls(rerun=True):
        return _leave(run, RunPhase.REVIEW, do.ReviewCalls())
    new, detach = _leave(run, RunPhase.PREPARING)
    new = new._replace(request=request, queued=run.queued, broken=run.broken, resent=run.resent + run.forwarded)
    return new, [*detach, do.Prepare()]


def prepared(run: Run, reply: on.Prepared, facts: Facts) -> Step:
    """Queues the messages that the lost run had, and goes on with the re-run."""
    assert run.request is not None
    replays = [each for each in reply.replays if not any(map(each.carries, run.queued))]
    return _request(run._replace(queued=(*replays, *run.queued)), run.request, facts)


def _request(run: Run, request: Request, facts: Facts) -> Step:
    if request.starts_run and not facts.agent_ready:
        return _await_agent(run._replace(request=request, end=None), facts)
    return _bind(run, request, facts)


def _await_agent(run: Run, facts: Facts) -> Step:
    until = run.absent_until_ms or facts.now_ms + facts.absent_timeout_ms
    wait = do.AwaitAgent(max(0, until - facts.now_ms))
    return run._replace(phase=RunPhase.AWAITING_AGENT, absent_until_ms=until), [wait]


def agent_checked(run: Run, reply: on.AgentChecked, facts: Facts) -> Step:
    """Sends the request, leaves it to another sidecar, queues it for a restart, or refuses it."""
    assert run.request is not None
    if run.end is not None:  # a first message has found the agent unreachable
        if reply.others_ready or (facts.was_queued and not reply.ready):
            return _unreachable(run)
        if not reply.ready and facts.may_await_restart:
            return _unreachable(run) if run.broken else _enqueue(run, do.Enqueue())
        if not reply.ready:
            return _leave(run, RunPhase.DONE, do.Expire("unreachable"))
    elif not reply.ready:
        if reply.others_ready:
            return _give_up(run, ToOrphan("no_agent_here"))
        if run.request.kind is RequestKind.BEGIN and not facts.has_agent:
            return _leave(run, RunPhase.DONE, do.Expire("no_agent"))
    return _bind(run, run.request, facts)


def _enqueue(run: Run, entries: do.Enqueue) -> Step:
    releasing, actions = _leave(run, RunPhase.RELEASING, entries)
    return releasing, [*actions, do.AwaitCommit()]


def slot_granted(run: Run, _: on.SlotGranted, facts: Facts) -> Step:
    """Goes on with the request that waited for a slot."""
    assert run.request is not None
    return _commit(run, run.request, facts)


def _bind(run: Run, request: Request, facts: Facts) -> Step:
    if facts.has_slot:
        return _commit(run, request, facts)
    # A takeover of a suspended task reattaches in order to deliver an answer, which begins a turn.
    delivers_answer = run.phase is RunPhase.SUSPENDED and not request.position
    if request.kind is RequestKind.REATTACH and not delivers_answer:
        return _after([do.CountRun()], _commit(run, request, facts))
    return run._replace(phase=RunPhase.QUEUED, request=request, streaming=False), [do.AwaitSlot()]


def _commit(run: Run, request: Request, facts: Facts) -> Step:
    # The binding marks the due messages as delivered, so they are noted first.
    own, queued = (request, *run.forwarded), (*run.queued, *filter(None, [run.answer]))
    run = run._replace(
        phase=RunPhase.COMMITTING,
        request=request,
        streaming=False,
        responded=False,
        end=None,
        quiet=False,
        pause_ms=0,
        confirm_until_ms=0,
        answer=None,
        queued=tuple(each for each in queued if not each.carries(request)),
        undelivered=tuple(each for each in facts.due if not any(map(each.carries, own))),
    )
    return run, [do.Bind(request)]


def committed(run: Run, _: on.Committed, facts: Facts) -> Step:
    """Calls the agent, now that the request is durable."""
    request = run.request
    assert request is not None
    if request.starts_run:
        return _enter(run, RunPhase.RESTORING, do.Restore(request))
    if request.kind is RequestKind.FOLLOW:
        return _send(run)
    if run.recording:
        return _read_task(run)
    # The run's calls were cut when its sidecar died, and it may be about to send an effect again.
    if facts.has_unsettled_calls(rerun=False):
        return _leave(run, RunPhase.REVIEW, do.Attach(), do.ReviewCalls())
    return _after([do.Attach()], _read_task(run._replace(recording=True)))


def restored(run: Run, _: on.Restored, __: Facts) -> Step:
    """Sends a new run's first message."""
    return _send(run)


def _send(run: Run) -> Step:
    assert run.request is not None
    attach: list[do.Action] = [] if run.recording else [do.Attach()]
    send = do.Send(run.request, watch_server=bool(run.early_ends))
    return run._replace(phase=RunPhase.STREAMING, streaming=True, recording=True), [*attach, send]


# --- Following a stream. -----------------------------------------------------------------------------------------


def events(run: Run, reply: on.Events, facts: Facts) -> Step:
    """Reads on, and forwards the queued messages once the run can take them."""
    if not run.responded or run.broken or run.pause_ms or run.quiet:
        run = _progress(run._replace(broken=0), new=reply.new)
    if run.phase is not RunPhase.ASKED and facts.state is State.SUSPENDED:
        again = [] if run.answer is None else [do.Deliver(on.Answer(run.answer))]
        return _enter(run._replace(queued=()), RunPhase.ASKED, *_refusals(run), do.ReadStream(), *again)
    if run.phase is RunPhase.FINISHING:
        run = run._replace(phase=RunPhase.STREAMING)
    return _forward_queued(run, facts, do.ReadStream())


def _progress(run: Run, *, new: bool) -> Run:
    return run._replace(responded=True, pause_ms=0, quiet=False) if new else run._replace(responded=True)


def read_on(run: Run, _: on.Events, __: Facts) -> Step:
    """Keeps journalling the stream of a run that is being stopped."""
    return run, [do.ReadStream()]


def turn_ending(run: Run, reply: on.TurnEnding, facts: Facts) -> Step:
    """Finishes the turn. Queued messages are refused first, because the turn's end closes their responses."""
    finish = do.FinishTurn(rules.reads_stored_task(reply, facts))
    phase = RunPhase.FINISHING if run.phase is RunPhase.STREAMING else run.phase
    if run.pause_ms or run.read_errors:
        run = run._replace(pause_ms=0, read_errors=frozenset())
    if facts.replaying or not run.queued:
        return _enter(run, phase, finish)
    return _enter(run._replace(queued=()), phase, *_refusals(run), finish)


def result_unread(run: Run, reply: on.ResultUnread, facts: Facts) -> Step:
    """Completes the task only if the agent stores nothing. Otherwise waits, runs again or asks for a review."""
    if not reply.completes:
        return _finish_unread(run, reply)
    if rules.nothing_is_stored(reply, run, facts):
        return run, [do.NoteNoStore(), do.FinishTurn(read_task=False)]
    if reply.error is on.ReadError.TOO_LARGE and not reply.has_result:
        return _too_large(run, reply.detail)
    is_following = run.phase in (RunPhase.FINISHING, RunPhase.ASKED)
    if is_following and reply.error is on.ReadError.REFUSED:
        return _ask_for_credentials(run)
    if is_following and not rules.read_is_futile(reply, run, facts):
        return _await_result(run, reply)
    if rules.handover_awaits_result(reply, run, facts):
        return _read_result_again(run, reply)
    exit_: Exit = ToReview(UNREAD_RESULT)
    actions: list[do.Action] = [do.Warn("results_unread", reply.detail)]
    if reply.error is not on.ReadError.TOO_LARGE and rules.may_remake_result(reply, run, facts):
        exit_ = run.exit or ToOrphan("drain" if facts.draining else "agent_gone", alive=True)
    elif run.phase is not RunPhase.CANCELLING:
        actions += [do.KeepResult()] if facts.is_child else [do.KeepResult(), do.ReleaseClients()]
    if is_following:
        return _after(actions, _give_up(run._replace(streaming=False), exit_))
    if run.phase is not RunPhase.CANCELLING and (
        not isinstance(run.exit, ToReview) or run.exit.body is NO_PROGRESS
    ):
        run = run._replace(exit=exit_)
    return run, [*actions, do.Deliver(on.StreamEnded(StreamEnd(Close.BROKEN)))]


def _finish_unread(run: Run, reply: on.ResultUnread) -> Step:
    """Ends a turn that asks or fails, after one more try. The read at a later completion makes up for this one."""
    lags = reply.error in (on.ReadError.LAGGING, on.ReadError.UNTOUCHED)
    if (lags or reply.error is on.ReadError.OTHER) and not run.pause_ms:
        return run._replace(pause_ms=rules.SECOND_READ_MS), [do.FinishTurn(True, rules.SECOND_READ_MS)]
    is_usual = lags or reply.error in (on.ReadError.MISSING, on.ReadError.UNSUPPORTED)
    warning: list[do.Action] = [] if is_usual else [do.Warn("results_unread", reply.detail)]
    return run, [*warning, do.FinishTurn(read_task=False)]


def _await_result(run: Run, reply: on.ResultUnread) -> Step:
    actions: list[do.Action] = [] if run.pause_ms else [do.SetTimer(rules.UNREAD_MS, on.QuietTimeout())]
    if run.pause_ms < rules.POLL_MAX_MS == rules.poll_pause_ms(run.pause_ms):
        actions.append(do.Warn("result_awaited", reply.detail))
    run = run._replace(phase=RunPhase.FINISHING, quiet=run.quiet or not run.pause_ms)
    return _after(actions, _read_result_again(run, reply))


def _read_result_again(run: Run, reply: on.ResultUnread) -> Step:
    pause = rules.poll_pause_ms(run.pause_ms)
    return run._replace(pause_ms=pause, read_errors=run.read_errors | {reply.error}), [do.FinishTurn(True, pause)]


def _too_large(run: Run, excess: str) -> Step:
    # A retry or a re-run would hit the same limit.
    return _abort(run, FAILED, f"The agent's output is above the limit: {excess}")


def ended(run: Run, _: on.Ended, facts: Facts) -> Step:
    """Stops following a task that has ended. A handover that was under way still releases its journal."""
    if isinstance(run.exit, ToOrphan) and run.exit.planned:
        return _exit(run, facts)
    return _leave(run, RunPhase.DONE if facts.state in FINAL else RunPhase.IDLE)


def question_repeated(run: Run, reply: on.QuestionRepeated, facts: Facts) -> Step:
    """Replays the client's recorded answer."""
    return _bind(run, Request(RequestKind.FOLLOW, reply.answer), facts)


def continued(run: Run, _: on.Continued, facts: Facts) -> Step:
    """Follows the agent's other task."""
    return _bind(run, Request(RequestKind.REATTACH), facts)


def effect_unknown(run: Run, reply: on.EffectUnknown, facts: Facts) -> Step:
    """Asks for a review, even if the run was being given up in another way."""
    return _review(run, ToReview(reply.body), facts)


def in_doubt(run: Run, reply: on.InDoubt, facts: Facts) -> Step:
    """Asks for a review of the doubt in the journal, unless a cancel is pending. A new run never begins."""
    if run.phase is RunPhase.RESTORING or (facts.has_unsettled_calls(rerun=True) and not facts.cancel_pending):
        return _review(run, ToReview(), facts)
    return overrule_doubt(run, reply, facts)


def overrule_doubt(run: Run, reply: on.InDoubt, _: Facts) -> Step:
    """Takes the agent's own ending without the checks, but sends it no further message."""
    if isinstance(reply.operation, do.FinishTurn | do.ReadTask | do.Complete):
        return run, [replace(reply.operation, checks=False)]
    return run, [do.Deliver(on.StreamEnded(StreamEnd(Close.FAILED)))]


def _review(run: Run, exit_: ToReview, facts: Facts) -> Step:
    run = run._replace(streaming=False, exit=exit_)
    return _exit(run, facts) if run.phase is RunPhase.CLOSING else _give_up(run, exit_)


def misdirected(run: Run, reply: on.Misdirected, _: Facts) -> Step:
    """Ends the task with a redirect."""
    return run._replace(phase=RunPhase.ENDING, streaming=False), [do.Redirect(reply.task)]


# --- Messages and answers. ---------------------------------------------------------------------------------------


def message(run: Run, command: on.Message, facts: Facts) -> Step:
    """Forwards a message, or queues it until the run can take it. Refuses a second or a late one."""
    if run.phase is RunPhase.FINISHING and not facts.replaying:
        return late_message(run, command, facts)
    if rules.rivals_answer(command.request, run):
        return run, [do.RefuseMessage(command.request, ALREADY_ANSWERED)]
    return _forward_queued(_queue(run, command.request), facts)


def _queue(run: Run, request: Request) -> Run:
    known = (*run.queued, *run.forwarded, *filter(None, [run.request]))
    return run if any(map(request.carries, known)) else run._replace(queued=(*run.queued, request))


def _forward_queued(run: Run, facts: Facts, *then: do.Action) -> Step:
    if not run.queued or not rules.accepts_messages(run, facts):
        return run, [*then]
    return run._replace(queued=(), forwarded=run.forwarded + run.queued), [*map(do.Forward, run.queued), *then]


def _refusals(run: Run) -> list[do.Action]:
    return [do.RefuseMessage(each, TURN_ENDED) for each in run.queued if each.position]


def turn_closing(run: Run, command: on.TurnClosing, facts: Facts) -> Step:
    """Refuses the messages that the agent has not taken, or their senders would take the result for theirs."""
    if facts.replaying and not command.ends_task:
        return run, []
    refusals = _refusals(run)
    if command.ends_task and run.answer is not None and run.answer.kind is RequestKind.FOLLOW:
        refusals.append(do.RefuseMessage(run.answer, TURN_ENDED))
        run = run._replace(answer=None)
    refused = {each.position for each in run.queued}
    unconfirmed = (each for each in command.unconfirmed if each.position not in refused)
    refusals += [do.RefuseMessage(each, UNCONFIRMED) for each in unconfirmed if each.position]
    return run._replace(queued=()), refusals


def late_message(run: Run, command: on.Message, _: Facts) -> Step:
    """Refuses a message that was overtaken by the end of a turn. It does not answer that turn's question."""
    return run, [do.RefuseMessage(command.request, TURN_ENDED)]


def forwarded(run: Run, reply: on.Forwarded, facts: Facts) -> Step:
    """Passes the agent's refusal on. An accepted message may have moved the task past its question."""
    if reply.request in run.resent:  # the response of a lost run
        return run, []
    if reply.error is not None:
        return run, [do.RefuseMessage(reply.request, reply.error)] if reply.request.position else []
    if run.phase is RunPhase.SUSPENDED:
        return start(run, on.Start(Request(RequestKind.REATTACH)), facts)
    return run._replace(recheck=True), []


def answer(run: Run, command: on.Answer, facts: Facts) -> Step:
    """Resumes a suspended task with the first answer to its question."""
    if rules.is_second_answer(command):
        assert command.earlier is not None
        return run, [do.RefuseMessage(command.request, ALREADY_ANSWERED), do.Deliver(on.Answer(command.earlier))]
    if facts.draining:  # the next owner finds the message in the journal
        return run, [do.Deliver(on.HandOver("drain"))]
    request = command.request
    if request.kind is RequestKind.FOLLOW and facts.needs_credentials:
        # The task needs only the credentials that the message brought.
        request = replace(request, kind=RequestKind.REATTACH if facts.named else RequestKind.RESUME)
    return start(run, on.Start(request), facts)


def early_answer(run: Run, command: on.Answer, facts: Facts) -> Step:
    """Keeps an answer until the request that brought the question has ended."""
    if rules.is_second_answer(command):
        undelivered = run.undelivered and tuple(
            each for each in run.undelivered if not each.carries(command.request)
        )
        return run._replace(undelivered=undelivered), [do.RefuseMessage(command.request, ALREADY_ANSWERED)]
    if run.request is not None and run.request.carries(command.request):
        return run, []
    if facts.state is not State.SUSPENDED and run.phase is not RunPhase.ASKED:  # the agent has gone on by itself
        delivered = command.request.kind is RequestKind.REATTACH
        return (run, []) if delivered else message(run, on.Message(command.request), facts)
    run = run._replace(answer=command.request)
    if run.phase in (RunPhase.STREAMING, RunPhase.ASKED):
        return _enter(run, RunPhase.ASKED, do.SetTimer(rules.CLOSE_GRACE_MS, on.CloseTimeout()))
    return run, []


def close_stream(run: Run, _: on.Input, __: Facts) -> Step:
    """Closes a stream that has stayed open after its question."""
    return run, [do.CloseStream()]


def question_closed(run: Run, _: on.Input, facts: Facts) -> Step:
    """Waits for the client, unless the agent has gone on by itself."""
    if facts.state is State.SUSPENDED or run.answer is not None:
        return _suspend(run)
    return _bind(run, Request(RequestKind.REATTACH), facts)


def _ask_for_credentials(run: Run) -> Step:
    """Suspends the task, but not the agent's turn. Replays stay queued, since they have no sender to refuse."""
    suspended, actions = _suspend(run, do.AskForCredentials())
    return suspended._replace(queued=tuple(each for each in run.queued if not each.position)), actions


def _suspend(run: Run, *appends: do.Action) -> Step:
    suspended, actions = _leave(run, RunPhase.SUSPENDED, *_refusals(run), *appends)
    if run.answer is not None:
        actions.append(do.Deliver(on.Answer(run.answer)))
    elif run.recheck:
        actions.append(do.Deliver(on.Start(Request(RequestKind.REATTACH))))
    return suspended, actions


# --- A stream that ends before its turn. -------------------------------------------------------------------------


def stream_ended(run: Run, reply: on.StreamEnded, facts: Facts) -> Step:
    """Finds out what has become of the run."""
    end, request, run = reply.end, run.request, run._replace(streaming=False)
    assert request is not None
    if facts.state is State.SUSPENDED:
        return _suspend(run)
    if request.kind is RequestKind.REATTACH:
        return _back_off(run)
    if end.how is Close.TOO_LARGE and (run.responded or facts.begun):
        return _too_large(run, end.detail)
    run = run._replace(end=end)
    if not run.responded:
        if end.how is Close.UNREACHABLE:
            return _await_agent(run, facts) if request.kind is RequestKind.BEGIN else _unreachable(run)
        return _enter(run, RunPhase.PROBING, do.Probe(request if _denies_task(request, end) else None))
    if not (facts.named and facts.begun):  # there is no task to ask the agent about
        if end.agent_error is None:
            return _enter(run, RunPhase.PROBING, do.Probe())
        return _run_is_gone(run, on.TaskMissing(supported=False), facts)
    run = run._replace(undelivered=None)
    is_in_task = end.shape.has_result and not end.shape.artifacts  # as in the response to a blocking call
    if end.how is Close.CLEAN and (end.shape.looks_complete or is_in_task or facts.needs_credentials):
        return _after([do.SetTimer(rules.QUIET_MS, on.QuietTimeout())], _read_task(run._replace(quiet=True)))
    return _read_task(run)


def _denies_task(request: Request, end: StreamEnd) -> bool:
    return request.kind is RequestKind.FOLLOW and end.error.get("code") == _TASK_NOT_FOUND and not end.busy


def _unreachable(run: Run) -> Step:
    assert run.request is not None
    # If an earlier try broke its connection, the agent may have received that one.
    if run.request.starts_run and not run.broken:
        return _give_up(run, ToOrphan("agent_gone", {"unsent": True}))
    return _enter(run, RunPhase.AGENT_LOST, do.AwaitDrain())


def probed(run: Run, reply: on.Probed, facts: Facts) -> Step:
    """Handles a request that brought no event, or no task id."""
    end, request = run.end, run.request
    assert end is not None
    assert request is not None
    if reply.refused:
        return _enter(run, RunPhase.AGENT_LOST, do.AwaitDrain())
    if run.responded:
        missing = on.TaskMissing(supported=False, same_process=reply.same_process, restarted=reply.restarted)
        return _run_is_gone(run, missing, facts)
    if end.how is Close.BROKEN and request.kind is RequestKind.BEGIN and not rules.may_resend_first(facts):
        return _run_again(run, facts, alive=not reply.restarted)
    if end.how is Close.BROKEN and request.kind is not RequestKind.RESUME and run.broken < rules.BROKEN_MAX:
        # The process that got the request may have been replaced by a new one.
        run = run._replace(broken=run.broken + 1, end=None)
        return _request(run, request, facts) if request.kind is RequestKind.BEGIN else _read_task(run)
    if end.how in (Close.CLEAN, Close.BROKEN) and request.kind is RequestKind.FOLLOW:
        return _read_task(run)  # only its Task can show if it took the answer
    return _not_accepted(run, end, facts, hidden=reply.hidden)


def _not_accepted(run: Run, end: StreamEnd, facts: Facts, *, hidden: bool) -> Step:
    request = run.request
    assert request is not None
    is_turned_away, is_first_run = rules.is_turned_away(end, facts), request.starts_run and facts.attempts <= 1
    if is_turned_away and is_first_run and not run.broken:
        return _enqueue(run, do.Enqueue(rules.queue_pause_ms(end, facts)))
    if facts.was_queued and is_first_run and end.how is not Close.BROKEN and not end.refuses_caller:
        if end.error.get("code") == _TASK_NOT_FOUND and facts.has_chosen_id:  # so there is no such task
            return _leave(run, RunPhase.DONE, do.ReplyError(end.error))
        return _leave(run, RunPhase.DONE, _error_as_status(end.error))
    # The first run may have been left to this sidecar by the one that accepted the message.
    is_reply = end.agent_error is not None or (end.how is not Close.BROKEN and facts.attempts <= 1)
    is_reply = is_reply and not (end.refuses_caller and facts.attempts > 1)  # the first run has spent them
    if not facts.was_queued and (request.kind is RequestKind.BEGIN or (is_reply and not facts.begun)):
        return _leave(run, RunPhase.DONE, do.ReplyError(end.error))
    if request.starts_run:
        return _not_resumed(run, end, facts)
    if is_turned_away or (end.busy and not request.position):  # no client is there to repeat a recorded answer
        return _enter(run, RunPhase.BACKING_OFF, do.Sleep(rules.retry_pause_ms(end, facts)))
    if _denies_task(request, end) and not hidden:
        return _run_again(run, facts)
    return _refuse_answer(run, end, facts)


def _error_as_status(error: Json) -> do.EndTask:
    return do.EndTask(FAILED, f"The agent ended the task with error {error.get('code')}: {error.get('message')}")


def _refuse_answer(run: Run, end: StreamEnd, facts: Facts) -> Step:
    assert run.request is not None
    may_be_used = facts.replaying or (facts.attempts > 1 and facts.may_rerun)  # by an earlier run
    if may_be_used and end.how is Close.BROKEN:
        return _run_again(run, facts)
    refusal, recheck = do.RefuseMessage(run.request, end.error), run.recheck or end.error == QUESTION_PASSED
    return _suspend(run._replace(recheck=recheck), refusal, do.Suspend(INPUT_REQUIRED))


def _not_resumed(run: Run, end: StreamEnd, facts: Facts) -> Step:
    if end.refuses_caller:
        return _ask_for_credentials(run)
    # A busy agent has not begun the run, so no attempt is used up.
    retry = ToOrphan("resume_failed", {"unsent": True} if end.busy else {})
    retry = replace(retry, pause_ms=rules.retry_pause_ms(end, facts))
    detail = f"error {end.error.get('code')}: {end.error.get('message')}"
    return _after([do.Warn("resume_failed", detail)], _give_up(run, retry))


# --- Reattaching. ------------------------------------------------------------------------------------------------


def _read_task(run: Run) -> Step:
    assert run.request is not None
    run = run._replace(phase=RunPhase.REATTACHING, request=replace(run.request, kind=RequestKind.REATTACH))
    return run, [do.ReadTask(run.undelivered or ())]


def task_read(run: Run, reply: on.TaskRead, facts: Facts) -> Step:
    """Delivers the messages that the agent lacks, and subscribes to the run."""
    check_delivery, end = run.undelivered is not None, run.end
    if check_delivery and end is None and reply.unconfirmed is not None and facts.state is not State.SUSPENDED:
        unsent = (*run.queued, *filter(None, [run.answer]))
        if not any(map(reply.unconfirmed.carries, unsent)):
            return _await_confirmation(run, reply.unconfirmed, facts)
    run = _progress(run._replace(end=None, undelivered=None), new=reply.new)
    if facts.state is State.SUSPENDED:
        return _suspend(run)
    if check_delivery:
        if reply.owed is not None and end is not None:  # the agent got it, so it must not get it again
            return _refuse_answer(run, end, facts)
        if reply.owed is not None:
            return _bind(run, Request(RequestKind.FOLLOW, reply.owed), facts)
        if reply.waits and not reply.missing:
            return _suspend(run, do.Suspend(INPUT_REQUIRED))
        for each in reply.missing:
            run = _queue(run, each)
    elif reply.waits and end is not None and not run.forwarded:  # its last events have followed its question
        return _suspend(run, do.Suspend(INPUT_REQUIRED))
    return _forward_queued(run._replace(phase=RunPhase.STREAMING, streaming=True), facts, do.Subscribe())


def _await_confirmation(run: Run, answer_: Request, facts: Facts) -> Step:
    """Never sends the answer again: the Python SDK lists it only at the agent's next event, and runs each copy."""
    until = run.confirm_until_ms or facts.now_ms + rules.CONFIRM_MS
    if facts.now_ms < until:
        warning = do.Warn("answer_unconfirmed", f"{rules.CONFIRM_MS // 1000} s")
        return _after([] if run.confirm_until_ms else [warning], _back_off(run._replace(confirm_until_ms=until)))
    if answer_.position:
        return _suspend(run, do.RefuseMessage(answer_, ANSWER_UNCONFIRMED), do.Suspend(INPUT_REQUIRED))
    return _run_again(run, facts, alive=True)


def read_failed(run: Run, reply: on.ReadFailed, _: Facts) -> Step:
    """Tries again, unless the agent is gone or will never answer."""
    if reply.error is on.ReadError.UNAVAILABLE:
        return _enter(run, RunPhase.AGENT_LOST, do.AwaitDrain())
    if reply.error is on.ReadError.REFUSED:
        return _ask_for_credentials(run)
    if reply.error is on.ReadError.TOO_LARGE:
        return _too_large(run, reply.detail)
    # A silent agent may be restarting behind its socket. Without a pause, ``quiet_timeout`` keeps clients waiting.
    again = _read_task(run) if reply.timed_out and run.quiet else _back_off(run)
    return _after([do.Warn("task_unread", reply.detail)], again)


def _back_off(run: Run) -> Step:
    pause = rules.poll_pause_ms(run.pause_ms)
    return run._replace(phase=RunPhase.BACKING_OFF, pause_ms=pause), [do.Sleep(pause)]


def backed_off(run: Run, _: on.Slept, facts: Facts) -> Step:
    """Repeats the read, or the recorded answer that a busy agent has refused."""
    assert run.request is not None
    return _bind(run, run.request, facts) if run.request.kind is RequestKind.FOLLOW else _read_task(run)


def quiet_timeout(run: Run, _: on.QuietTimeout, facts: Facts) -> Step:
    """Answers the clients of an agent that closed its stream after a result and does not show an ended task."""
    if run.quiet and run.phase is RunPhase.REATTACHING and not run.pause_ms and run.end is not None:
        return run, [do.SetTimer(rules.QUIET_MS, on.QuietTimeout())]  # the agent has yet to show anything
    parent_awaits_result = facts.is_child and run.phase is RunPhase.FINISHING
    release = run.quiet and facts.state is State.RUNNING and not parent_awaits_result
    return run._replace(quiet=False), [do.ReleaseClients()] if release else []


def task_missing(run: Run, reply: on.TaskMissing, facts: Facts) -> Step:
    """Ends the task as its stream ended, if that is certain. Otherwise runs it again, or asks for a review."""
    if facts.state is State.SUSPENDED:
        return _suspend(run)
    if run.end is not None and not run.responded:  # an answer has brought no event
        return _refuse_answer(run, run.end, facts) if reply.same_process else _run_again(run, facts)
    return _run_is_gone(run, reply, facts)


def _run_is_gone(run: Run, missing: on.TaskMissing, facts: Facts) -> Step:
    end = run.end
    if end is not None and (error := end.agent_error) is not None:
        return _leave(run, RunPhase.DONE, _error_as_status(error) if facts.begun else do.ReplyError(error))
    if end is not None and end.how is Close.CLEAN:
        if facts.needs_credentials:
            return _suspend(run, do.Suspend(AUTH_REQUIRED), do.ReleaseClients())
        if rules.turn_is_complete(end.shape, missing, run, facts):
            return _enter(run, RunPhase.ENDING, do.Complete())
        if missing.restarted is None and rules.ends_alike(end.shape, missing, run):
            return _after([do.ReleaseClients()], _give_up(run, ToReview(UNPROVEN_END)))
        run = run._replace(early_ends=(*run.early_ends, rules.early_end(end.shape, missing)))
    return _run_again(run, facts)


def _run_again(run: Run, facts: Facts, *, alive: bool = False) -> Step:
    if facts.may_rerun:
        return _give_up(run, ToRerun(alive))
    return _enter(run, RunPhase.ENDING, do.DeadLetter("run_forgotten"))


# --- Giving a run up: hold its calls, close its stream, and only then write. -------------------------------------


def _give_up(run: Run, exit_: Exit) -> Step:
    stop: list[do.Action] = [] if run.streaming else [do.Stop()]
    return run._replace(phase=RunPhase.HOLDING, exit=exit_), [*stop, do.HoldCalls()]


def agent_exited(run: Run, _: on.Slept, facts: Facts) -> Step:
    """Orphans the task. The run uses no attempt if the sidecar is being stopped with its agent."""
    return _give_up(run, ToOrphan("drain" if facts.draining else "agent_gone"))


def agent_hung(run: Run, command: on.AgentHung, _: Facts) -> Step:
    """Orphans the task. The second time it asks for a review, because the run may only be slow."""
    return _give_up(run, ToReview(HUNG_AGAIN) if command.again else ToOrphan("agent_hangs", alive=True))


def cli_killed(run: Run, event: on.CliKilled, facts: Facts) -> Step:
    """Orphans the task, and reads no further event: the agent is about to report a failure or half an answer."""
    reason = "drain" if facts.draining else event.reason or CLI_KILLED
    return _give_up(run._replace(streaming=False), ToOrphan(reason, alive=True))


def drop_stream(run: Run, _: on.CliKilled, __: Facts) -> Step:
    """Reads no further event of a run that is being given up already."""
    return run._replace(streaming=False), [do.Stop()]


def stalled(run: Run, _: on.Stalled, facts: Facts) -> Step:
    """Asks for a review, unless the run waits for credentials."""
    return (run, []) if facts.needs_credentials else _give_up(run, ToReview(NO_PROGRESS))


def call_unsettled(run: Run, _: on.CallUnsettled, __: Facts) -> Step:
    """Asks for a review of the run's calls."""
    return _give_up(run, ToReview())


def hand_over(run: Run, command: on.HandOver, _: Facts) -> Step:
    """Orphans the task for another sidecar."""
    return _give_up(run, ToOrphan(command.reason, command.fields, planned=True, alive=True))


def hand_over_instead(run: Run, command: on.HandOver, _: Facts) -> Step:
    """Turns an orphaning or a re-run into a handover. A review stands."""
    if isinstance(run.exit, ToReview):
        return run, []
    fields = {**(run.exit.fields if isinstance(run.exit, ToOrphan) else {}), **command.fields}
    return run._replace(exit=ToOrphan(command.reason, fields, planned=True, alive=True)), []


def release(run: Run, command: on.HandOver, facts: Facts) -> Step:
    """Hands over a task that has no run in progress."""
    return _exit(run._replace(exit=ToOrphan(command.reason, command.fields, planned=True)), facts)


def calls_held(run: Run, _: on.CallsHeld, facts: Facts) -> Step:
    """Closes the stream, whose last events may still end the task."""
    return _enter(run, RunPhase.CLOSING, do.CloseStream()) if run.streaming else _exit(run, facts)


def stream_stopped(run: Run, _: on.Input, __: Facts) -> Step:
    """Notes that only the calls are left to wait for."""
    return run._replace(streaming=False), []


def closed(run: Run, _: on.Input, facts: Facts) -> Step:
    """Gives the run up."""
    return _exit(run, facts)


def _exit(run: Run, facts: Facts) -> Step:
    exit_, suspended = run.exit, facts.state is State.SUSPENDED
    if isinstance(exit_, ToOrphan):
        return _suspend(run) if suspended and not exit_.planned else _orphan(run, exit_, facts)
    if not isinstance(exit_, ToReview):
        cancel = [do.CancelRun(), do.Detach(alive=True)] if exit_ is not None and exit_.alive else []
        return _after(cancel, _rerun(run, Request(RequestKind.RESUME), facts))
    if exit_.body in (NO_PROGRESS, HUNG_AGAIN) and suspended:
        return _suspend(run)
    if exit_.body is not None:
        return _leave(run, RunPhase.REVIEW, do.Review(exit_.body), alive=True)
    if facts.has_unsettled_calls(rerun=True):
        return _leave(run, RunPhase.REVIEW, do.ReviewCalls(), alive=True)
    return _suspend(run) if suspended else _leave(run, RunPhase.IDLE, alive=True)


def _orphan(run: Run, exit_: ToOrphan, facts: Facts) -> Step:
    is_open = facts.state in (State.CLAIMED, State.RUNNING, State.SUSPENDED)
    at_work = facts.state in (State.CLAIMED, State.RUNNING)
    appends = [do.Orphan(exit_.reason, exit_.fields)] if is_open else []
    releasing, actions = _leave(run, RunPhase.RELEASING, *appends, alive=exit_.alive and at_work)
    releasing = releasing._replace(exit=exit_, request=run.request if at_work else None)
    return releasing, [*actions, do.AwaitCommit(exit_.pause_ms)]


def resolve(run: Run, command: on.Resolve, _: Facts) -> Step:
    """Releases the task, so that any sidecar that can run it claims it again, including this one."""
    return _enter(run, RunPhase.RELEASING, do.AppendResolution(command.resolution, command.inbox))


def released(run: Run, _: on.Committed, __: Facts) -> Step:
    """Gives up the journal. No owner will reattach after a handover or a killed CLI, so that run is canceled."""
    is_unwanted = isinstance(run.exit, ToOrphan) and (run.exit.planned or run.exit.reason == CLI_KILLED)
    cancel = [do.CancelRun()] if is_unwanted and run.request is not None else []
    return Run(RunPhase.RELEASED), [do.Abandon(), *cancel]


def note_drain(run: Run, _: on.Draining, __: Facts) -> Step:
    """Records the shutdown once."""
    return run._replace(drain_noted=True), [] if run.drain_noted else [do.NoteDrain()]


def crashed(run: Run, _: on.Crashed, __: Facts) -> Step:
    """Orphans the task. This sidecar pauses, or it would hit the same fault in a tight loop."""
    failed = ToOrphan("owner_failed", alive=True, pause_ms=rules.CRASH_PAUSE_MS)
    return _give_up(run._replace(streaming=False), failed)


def abandon(_: Run, __: on.Input, ___: Facts) -> Step:
    """Gives up the journal without a further entry."""
    return Run(RunPhase.RELEASED), [do.Detach(alive=True), do.Abandon()]


# --- Cancelling. -------------------------------------------------------------------------------------------------


def cancel_run(run: Run, _: on.Cancel, __: Facts) -> Step:
    """Passes the cancel on, and keeps following the run for the agent's own ending."""
    return run._replace(phase=RunPhase.CANCELLING, exit=None, queued=()), [do.SendCancel()]


def cancel(run: Run, command: on.Cancel, facts: Facts) -> Step:
    """Passes the cancel on to the run that the journal names. A request that was not sent yet never is."""
    if run.streaming:
        return cancel_run(run, command, facts)
    return _after([do.Stop()], cancel_run(run._replace(request=None), command, facts))


def cancel_sent(run: Run, reply: on.CancelSent, facts: Facts) -> Step:
    """Gives a run that is being followed some time to end."""
    if run.request is None:
        return canceled(run, reply, facts)
    return run, [do.SetTimer(rules.CANCEL_GRACE_MS, on.CancelTimeout())]


def cancel_events(run: Run, _: on.Events, facts: Facts) -> Step:
    """Reads on. If the agent names its task only now, the cancel could not be passed on before."""
    assert run.request is not None
    if run.request.starts_run and not run.responded and facts.named:
        return run._replace(responded=True), [do.SendCancel(), do.ReadStream()]
    return run, [do.ReadStream()]


def cancel_poll(run: Run, reply: on.Input, facts: Facts) -> Step:
    """Asks the agent how the run has ended, if it can be asked."""
    return (run._replace(streaming=False), [do.ReadTask()]) if facts.named else canceled(run, reply, facts)


def cancel_pause(run: Run, _: on.Input, __: Facts) -> Step:
    """Pauses before the next read."""
    return run, [do.Sleep(rules.CANCEL_POLL_MS)]


def canceled(run: Run, _: on.Input, __: Facts) -> Step:
    """Ends the task without the agent."""
    return _leave(run, RunPhase.DONE, do.EndTask(CANCELED, CANCELED_TEXT), alive=True)


def abort(run: Run, command: on.Abort, _: Facts) -> Step:
    """Ends the task first, so that a hung agent cannot delay the client."""
    return _abort(run, command.state, command.text)


def _abort(run: Run, state: str, text: str) -> Step:
    done, actions = _leave(run, RunPhase.DONE, do.EndTask(state, text), alive=True)
    return done, [*actions, do.CancelRun()]


# --- Losing the fence. -------------------------------------------------------------------------------------------


def fenced(run: Run, _: on.Fenced, __: Facts) -> Step:
    """Stops. The agent's run is left alone for now, because the next owner may reattach to it."""
    if run.phase is RunPhase.RELEASING and run.request is None:
        return Run(RunPhase.RELEASED), [do.Stop()]
    return Run(RunPhase.SUPERSEDED), [do.Detach(alive=True), do.WatchJournal()]


def fenced_at_rest(_: Run, __: on.Fenced, ___: Facts) -> Step:
    """Forgets the task."""
    return Run(RunPhase.RELEASED), []


def succeeded(_: Run, reply: on.Succeeded, __: Facts) -> Step:
    """Cancels the run, unless the next owner follows it."""
    return Run(RunPhase.RELEASED), [] if reply.reattached else [do.CancelRun()]
