"""The judgements on which the run machine's transitions depend, and its time limits."""

from __future__ import annotations

from collections.abc import Iterable

from bridge.entries import Bound, BoundBody, begins_run, parse_entry
from bridge.journal import TERMINAL, Entry, Kind
from bridge.lifecycle.states import State
from bridge.run.inputs import Answer, ReadError, ResultUnread, TaskMissing, TurnEnding
from bridge.run.state import Facts, Request, RequestKind, Run, RunPhase, StreamEnd, ToOrphan, TurnShape

CANCEL_GRACE_MS = 2_000
"""How long the agent has to answer a cancel, and then again to end the task."""
CANCEL_POLL_MS = 100
CLOSE_GRACE_MS = 1_000
"""How long an answer waits for the agent to close the stream that carried the question."""
QUIET_MS = 3_000
"""How long clients wait for a terminal status after a stream has closed behind a result."""
UNREAD_MS = 10_000
"""How long clients wait for a completed Task that the agent fails to show."""
CONFIRM_MS = 30_000
"""How long an agent has to show that it received an answer whose request was cut off."""
SECOND_READ_MS = 50
LAG_MS = 160
"""The longest pause between reads before an agent that has never shown a Task counts as keeping none."""
CRASH_PAUSE_MS = 1_000
POLL_FIRST_MS, POLL_MAX_MS = 20, 2_000
RETRY_FIRST_MS, RETRY_MAX_MS = 100, 2_000
QUEUE_RETRY_MAX_MS = 10_000
BROKEN_MAX = 2

_FOLLOWING = (RunPhase.STREAMING, RunPhase.ASKED, RunPhase.REATTACHING, RunPhase.BACKING_OFF)


def is_second_answer(answer: Answer) -> bool:
    """Returns whether a question had its answer before this one. The journal's order decides.

    A second answer is refused. If it were queued, it would answer a question that its sender has never seen.
    """
    return answer.earlier is not None


def rivals_answer(message: Request, run: Run) -> bool:
    """Returns whether a message follows an answer that has had no response. Its sender still saw the question."""
    first = run.request
    if first is None or first.kind is not RequestKind.FOLLOW or run.responded:
        return False
    return 0 < first.position < message.position


def reads_stored_task(turn: TurnEnding, facts: Facts) -> bool:
    """Returns whether to read the agent's stored Task, which may hold output that the stream lacked."""
    if not turn.has_task or (turn.canceled and facts.cancel_pending):
        return False
    return not turn.has_result or not facts.streams_everything


def nothing_is_stored(unread: ResultUnread, run: Run, facts: Facts) -> bool:
    """Returns whether a failed read shows that the agent keeps no Task, so that its stream is all there is.

    A restarted agent also answers "not found", so that answer must come from the process that ran the task. Some
    agents store a task when it is submitted, and never what they stream. A slow store looks alike at first.
    """
    if facts.stores_results or ReadError.LAGGING in run.read_errors:
        return False
    if unread.error is ReadError.UNTOUCHED:
        has_stayed = run.read_errors == {unread.error} and unread.same_process and run.pause_ms >= POLL_MAX_MS
        return unread.has_result and (has_stayed or facts.stores_results is False)
    has_no_store = facts.stores_results is False and ReadError.UNTOUCHED not in run.read_errors
    if has_no_store and unread.error in (ReadError.MISSING, ReadError.UNAVAILABLE):
        return True
    is_denied = (
        run.read_errors | {unread.error} == {ReadError.MISSING} and unread.same_process and run.pause_ms >= LAG_MS
    )
    return is_denied or unread.error is ReadError.UNSUPPORTED


def may_resend_first(facts: Facts) -> bool:
    """Whether a first message that the agent may have begun can be sent again within the same run.

    Only a new run gets recorded calls replayed, shuts the earlier one out, and can be forbidden or reviewed.
    """
    return facts.may_rerun and not facts.records_calls and not facts.has_unsettled_calls(rerun=True)


def may_remake_result(unread: ResultUnread, run: Run, facts: Facts) -> bool:
    """Returns whether a task that its agent has completed may run again, for want of the stored Task.

    It may only if that repeats no effect. The hook can show that. An agent that saves checkpoints guards the work
    after the last one itself, and expects to repeat it after its exit.
    """
    has_exited = ReadError.UNAVAILABLE in run.read_errors | {unread.error}
    is_guarded = facts.is_hooked or (has_exited and facts.has_checkpoint)
    return facts.may_rerun and is_guarded and not facts.has_unrecorded_uses


def read_is_futile(unread: ResultUnread, run: Run, facts: Facts) -> bool:
    """Returns whether to stop waiting for the stored Task. Stopping never completes the task."""
    if unread.error is ReadError.MISSING:
        return ReadError.UNAVAILABLE in run.read_errors or run.pause_ms >= POLL_MAX_MS
    if unread.error is ReadError.UNAVAILABLE:
        return facts.draining or may_remake_result(unread, run, facts)
    return unread.error is ReadError.TOO_LARGE


def handover_awaits_result(unread: ResultUnread, run: Run, facts: Facts) -> bool:
    """Returns whether a handover waits for another read of the stored Task, which no other sidecar can read."""
    is_handover = isinstance(run.exit, ToOrphan) and run.exit.planned
    may_succeed = unread.error is not ReadError.REFUSED and not read_is_futile(unread, run, facts)
    return is_handover and may_succeed and run.pause_ms < POLL_MAX_MS


def turn_is_complete(shape: TurnShape, missing: TaskMissing, run: Run, facts: Facts) -> bool:
    """Returns whether a stream that closed cleanly, at an agent that does not know the task, had all the output.

    Some agents end every turn this way, but so does an agent that is restarted in the middle of one, even twice at
    the same point. So the agent's process must have lived. An open connection shows that; the processes that
    listen at its port are weaker evidence, which counts only if an earlier run has ended alike.
    """
    if (missing.same_process or facts.omits_terminal_status) and (shape.looks_complete or not missing.supported):
        return True
    has_lived = missing.same_process or facts.omits_terminal_status or missing.restarted is False
    return has_lived and ends_alike(shape, missing, run)


def ends_alike(shape: TurnShape, missing: TaskMissing, run: Run) -> bool:
    """Returns whether a run has output, and has ended without a terminal status just as an earlier one did."""
    has_output = shape.has_result or shape.looks_complete or not missing.supported
    return has_output and early_end(shape, missing) in run.early_ends


def early_end(shape: TurnShape, missing: TaskMissing) -> TurnShape | None:
    """Returns a value that is equal for runs that end alike, and for all whose agent process survived."""
    return None if missing.same_process else shape


def accepts_messages(run: Run, facts: Facts) -> bool:
    """Returns whether a message can be sent to the run now, beside its stream.

    Without the agent's task id it would start another task. Before the agent has responded it could overtake the
    request. A run that waits at a question, or repeats an earlier run's, would take it for the answer.
    """
    at_question = facts.state is State.SUSPENDED or run.answer is not None or facts.replaying
    return run.phase in _FOLLOWING and run.responded and facts.named and not at_question


def may_be_at_work(run: Run, *, has_keeper: bool) -> bool:
    """Returns whether a silent run has not ended its turn, and its death would not have gone unnoticed.

    A death breaks the request that has brought the run its message, and a keeper reports it. Without either, the
    agent's store may show a dead run as working for ever.
    """
    is_reattached = run.request is not None and run.request.kind is RequestKind.REATTACH
    is_followed = run.phase in (RunPhase.STREAMING, RunPhase.REATTACHING, RunPhase.BACKING_OFF)
    return is_followed and (has_keeper or not is_reattached)


def successor_reattached(entries: Iterable[Entry], endpoint: str, agent_task: str) -> bool | None:
    """Returns whether the next owner follows a superseded owner's run; None if its entries do not tell yet.

    Either owner may lack the id of a blocking call's run, and look for it by its message. A run without an id
    cannot be told from the next owner's at the same agent, so it counts as followed.
    """
    reattached = None
    for entry in entries:
        if entry.kind in TERMINAL:
            return False
        if entry.kind is Kind.BOUND and entry.body is not None:
            body = parse_entry(entry, BoundBody)
            bound = Bound.of(body)
            if bound.endpoint != endpoint:
                reattached = False
            elif not agent_task:
                reattached = True
            elif bound.task or begins_run(entry.kind, body):
                reattached = bound.task == agent_task
        elif entry.kind is Kind.REVIEW and reattached is None:
            reattached = False  # a review may last for days, and a new run follows it
    return reattached


def retry_pause_ms(end: StreamEnd, facts: Facts) -> int:
    """Returns the pause after the agent has refused a request."""
    # Refusals of a busy agent use no attempts; each claim raises the fence, which counts them instead.
    tries = facts.fence if end.busy else facts.charged
    return max(min(RETRY_FIRST_MS << min(tries, 10), RETRY_MAX_MS), end.retry_after_ms)


def is_turned_away(end: StreamEnd, facts: Facts) -> bool:
    """Returns whether a request that brought no event should wait and be sent again, as its agent has asked."""
    return end.busy and (facts.is_limited or facts.was_queued) and not facts.has_called


def queue_pause_ms(end: StreamEnd, facts: Facts) -> int:
    """Returns how long a task that a busy agent has turned away stays in the queue."""
    return end.retry_after_ms or min(RETRY_FIRST_MS << min(facts.fence, 10), QUEUE_RETRY_MAX_MS)


def poll_pause_ms(last_ms: int) -> int:
    """Returns the pause before the next read of the agent's Task. ``last_ms`` is 0 after progress."""
    return min(max(2 * last_ms, POLL_FIRST_MS), POLL_MAX_MS)
