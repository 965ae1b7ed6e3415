"""Transcripts of the run machine.

A transcript is a list. A tuple is an input, the next state and the exact actions. A dict changes the facts.
"""

from dataclasses import dataclass, replace

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, CANCELED, FAILED, INPUT_REQUIRED
from bridge.lifecycle import recovery
from bridge.lifecycle.states import State
from bridge.run import actions as do
from bridge.run import inputs as on
from bridge.run.inputs import ReadError
from bridge.run.state import Close, Request, RequestKind, StreamEnd, TurnShape
from bridge.run.transitions import (
    ALREADY_ANSWERED,
    ANSWER_UNCONFIRMED,
    CANCELED_TEXT,
    HUNG_AGAIN,
    NO_PROGRESS,
    QUESTION_PASSED,
    TURN_ENDED,
    UNCONFIRMED,
    UNPROVEN_END,
    UNREAD_RESULT,
)


@dataclass(frozen=True)
class Known:
    now_ms: int = 1_000
    state: State = State.RUNNING
    cancel_pending: bool = False
    due: tuple = ()
    attempts: int = 1
    charged: int = 1
    fence: int = 3
    may_rerun: bool = True
    unsettled: bool = False
    records_calls: bool = False
    is_hooked: bool = False
    has_unrecorded_uses: bool = False
    has_checkpoint: bool = False
    is_child: bool = False
    omits_terminal_status: bool = False
    begun: bool = False
    needs_credentials: bool = False
    named: bool = False
    replaying: bool = False
    has_agent: bool = True
    agent_ready: bool = True
    is_limited: bool = False
    has_slot: bool = True
    was_queued: bool = False
    has_chosen_id: bool = False
    has_inputs: bool = False
    has_called: bool = False
    streams_everything: bool = False
    stores_results: bool | None = None
    absent_timeout_ms: int = 4_000
    may_await_restart: bool = False
    draining: bool = False

    def has_unsettled_calls(self, *, rerun):
        return self.unsettled


BEGIN, RESUME, REATTACH = (Request(RequestKind[name]) for name in ("BEGIN", "RESUME", "REATTACH"))
YES, NO, MORE = (Request(RequestKind.FOLLOW, {"id": id_}, position=at) for at, id_ in enumerate("ynm", 7))
RECORDED = Request(RequestKind.FOLLOW, {"id": "recorded"})
UNASKED = Request(RequestKind.FOLLOW, {"id": "unasked"}, unasked=True)
ERROR, NOT_FOUND = {"code": -32603, "message": "no"}, {"code": -32001}
WHOLE, PART, NOTHING = TurnShape(True, True, 1), TurnShape(True, False, 1), TurnShape()
EFFECT = {"reason": "unknown_effect"}
RUNNING, SUSPENDED, COMPLETED = ({"state": each} for each in (State.RUNNING, State.SUSPENDED, State.COMPLETED))
UNNAMED = {"named": False}

READ, DETACH, ZOMBIE = do.ReadStream(), do.Detach(), do.Detach(alive=True)
HOLD = (do.Stop(), do.HoldCalls())
END_CANCELED = (do.EndTask(CANCELED, CANCELED_TEXT), ZOMBIE)
TOO_LARGE = (do.EndTask(FAILED, "The agent's output is above the limit: 9 MB"), ZOMBIE, do.CancelRun())
CLOSE_TIMER, QUIET_TIMER = do.SetTimer(1_000, on.CloseTimeout()), do.SetTimer(3_000, on.QuietTimeout())
CANCEL_TIMER = do.SetTimer(2_000, on.CancelTimeout())


def ends(how, shape=NOTHING, **fields):
    return on.StreamEnded(StreamEnd(how, shape, **fields))


def sends(request, *, watch_server=False):
    return [
        (on.Committed(), "restoring", do.Restore(request)),
        (on.Restored(), "streaming", do.Attach(), do.Send(request, watch_server)),
    ]


def granted(request):
    return [{"has_slot": True}, (on.SlotGranted(), "committing", do.Bind(request))]


def orphans(reason, fields=None, *, detach=DETACH, pause_ms=0):
    return (on.CallsHeld(), "releasing", do.Orphan(reason, fields or {}), detach, do.AwaitCommit(pause_ms))


def closes_cleanly(shape):
    return (ends(Close.CLEAN, shape), "reattaching", *[QUIET_TIMER] * shape.looks_complete, do.ReadTask())


def fails(probe=None, **fields):
    return (ends(Close.FAILED, **{"error": ERROR} | fields), "probing", do.Probe(probe))


BOUND = [(on.Start(BEGIN), "committing", do.Bind(BEGIN))]
SENT = [*BOUND, *sends(BEGIN)]
NAMES_TASK = [{"begun": True, "named": True}, (on.Events(), "streaming", READ)]
AT_WORK = [*SENT, *NAMES_TASK]
FINISHING = [*AT_WORK, (on.TurnEnding(), "finishing", do.FinishTurn(True))]
ASKED = [*FINISHING, SUSPENDED, (on.Events(), "asked", READ)]
WAITING = [*ASKED, (ends(Close.CLEAN), "suspended", DETACH)]
SENDS_YES = [RUNNING, (on.Committed(), "streaming", do.Attach(), do.Send(YES))]
ANSWERED = [*WAITING, (on.Answer(YES), "committing", do.Bind(YES)), *SENDS_YES]
EMPTY = [
    *ANSWERED,
    (ends(Close.CLEAN, error=ERROR), "probing", do.Probe()),
    (on.Probed(), "reattaching", do.ReadTask()),
]
BREAKS = [(ends(Close.BROKEN), "probing", do.Probe()), (on.Probed(), "reattaching", do.ReadTask())]
OWED = Request(RequestKind.FOLLOW, YES.input)
BREAKS_AGAIN = [
    (on.TaskRead(owed=YES.input), "committing", do.Bind(OWED)),
    (on.Committed(), "streaming", do.Send(OWED)),
    *BREAKS,
]
BREAKS_FOR_GOOD = [*ANSWERED, *BREAKS, *BREAKS_AGAIN, *BREAKS_AGAIN]
CUT_OFF = on.TaskRead(owed=YES.input, unconfirmed=YES)
UNCONFIRMED_FOR_GOOD = [
    *ANSWERED,
    *BREAKS,
    {"now_ms": 0},
    (CUT_OFF, "backing_off", do.Warn("answer_unconfirmed", "30 s"), do.Sleep(20)),
    (on.Slept(), "reattaching", do.ReadTask()),
    {"now_ms": 29_999},
    (CUT_OFF, "backing_off", do.Sleep(40)),
    (on.Slept(), "reattaching", do.ReadTask()),
    {"now_ms": 30_000},
]
REFUSES_YES = (
    do.RefuseMessage(replace(YES, kind=RequestKind.REATTACH), ERROR),
    do.Suspend(INPUT_REQUIRED),
    DETACH,
)
BROKEN = [*AT_WORK, (ends(Close.BROKEN), "reattaching", do.ReadTask())]
PREPARING = [
    {"begun": True, "attempts": 2},
    (on.Recover(recovery.Resume(0, 2)), "preparing", DETACH, do.Prepare()),
]
RESUMES = [UNNAMED, (on.Prepared(), "committing", do.Bind(RESUME)), *sends(RESUME)]
RESUMED = [*PREPARING, *RESUMES]
RUNS_AGAIN = [(on.CallsHeld(), "preparing", DETACH, do.Prepare()), *RESUMES, *NAMES_TASK]
RUNS_AGAIN_WATCHED = [*RUNS_AGAIN[:3], *sends(RESUME, watch_server=True), *NAMES_TASK]
WARNS = do.Warn("results_unread", "")
KEEPS = (WARNS, do.KeepResult(), do.ReleaseClients())
NO_STORE = ("finishing", do.NoteNoStore(), do.FinishTurn(False))
REVIEWS_UNREAD = (on.CallsHeld(), "review", do.Review(UNREAD_RESULT), ZOMBIE)
READ_PAUSES = (20, 40, 80, 160, 320, 640, 1_280, 2_000)


def unread(error, **fields):
    return on.ResultUnread(ReadError[error], has_result=True, **fields)


def reads_again(reply, count):
    extras = {20: [do.SetTimer(10_000, on.QuietTimeout())], 2_000: [do.Warn("result_awaited", "")]}
    return [(reply, "finishing", *extras.get(ms, ()), do.FinishTurn(True, ms)) for ms in READ_PAUSES[:count]]


FORGOTTEN = (on.TaskMissing(), "holding", *HOLD)
REBOUND = [{"begun": True, "named": True}, (on.Recover(recovery.Reattach()), "committing", do.Bind(REATTACH))]
TAKEN_OVER = [*REBOUND, (on.Committed(), "reattaching", do.Attach(), do.ReadTask())]
REPLAYING = [
    *RESUMED,
    *NAMES_TASK,
    (on.QuestionRepeated(RECORDED.input), "committing", do.Bind(RECORDED)),
    (on.Committed(), "streaming", do.Send(RECORDED)),
]
NO_AGENT = [{"agent_ready": False}, (on.Start(BEGIN), "awaiting_agent", do.AwaitAgent(4_000))]
UNREACHABLE = [*SENT, (ends(Close.UNREACHABLE), "awaiting_agent", do.AwaitAgent(4_000))]
HANDING_OVER = [*AT_WORK, (on.HandOver("drain"), "holding", do.HoldCalls())]
CLOSES = (on.CallsHeld(), "closing", do.CloseStream())
HANDED_OVER = (ends(Close.FAILED), "releasing", do.Orphan("drain"), ZOMBIE, do.AwaitCommit())
STALLED = [*AT_WORK, (on.Stalled(), "holding", do.HoldCalls())]
HALTED = [*AT_WORK, (on.CallUnsettled(), "holding", do.HoldCalls())]
IN_REVIEW = [
    *STALLED,
    CLOSES,
    (ends(Close.FAILED), "review", do.Review(NO_PROGRESS), ZOMBIE),
    {"state": State.REVIEW},
]
CANCELS = [{"cancel_pending": True}, (on.Cancel(), "cancelling", do.SendCancel())]
FULL, WAS_QUEUED = {"is_limited": True, "has_slot": False}, {"begun": True, "was_queued": True}
DEQUEUED = [WAS_QUEUED, (on.Recover(recovery.Resume(0, 1)), "committing", do.Bind(BEGIN)), *sends(BEGIN)]
CANCELLING = [*AT_WORK, *CANCELS]
COMPLETING = [*AT_WORK, closes_cleanly(WHOLE), (on.TaskMissing(same_process=True), "ending", do.Complete())]
CHECKED = {
    "restoring": ([*BOUND, sends(BEGIN)[0]], do.Restore(BEGIN)),
    "streaming": (ANSWERED, do.Send(YES)),
    "finishing": (FINISHING, do.FinishTurn(True)),
    "asked": ([*ASKED, (on.TurnEnding(), "asked", do.FinishTurn(True))], do.FinishTurn(True)),
    "reattaching": (BROKEN, do.ReadTask()),
    "ending": (COMPLETING, do.Complete()),
    "holding": ([*HANDING_OVER, (on.TurnEnding(), "holding", do.FinishTurn(True))], do.FinishTurn(True)),
}
CANCELS_AT_ONCE = [
    (on.Cancel(), "cancelling", do.Stop(), do.SendCancel()),
    (on.CancelSent(), "done", *END_CANCELED),
]
SUPERSEDED = [*AT_WORK, (on.Fenced(), "superseded", ZOMBIE, do.WatchJournal())]

TRANSCRIPTS = {
    # Starting.
    "a task runs to its end": [*FINISHING, COMPLETED, (on.Ended(), "done", DETACH), (on.Cancel(), "done")],
    "a request waits for the agent": [*NO_AGENT, (on.AgentChecked(True), "committing", do.Bind(BEGIN))],
    "an agent that is not ready is tried anyway": [
        *NO_AGENT,
        (on.AgentChecked(False), "committing", do.Bind(BEGIN)),
    ],
    "a task is left to a sidecar with an agent": [
        *NO_AGENT,
        (on.AgentChecked(False, True), "holding", *HOLD),
        orphans("no_agent_here"),
        (on.Committed(), "released", do.Abandon()),
    ],
    "a gateway refuses a task that no agent can run": [
        *NO_AGENT,
        {"has_agent": False},
        (on.AgentChecked(False), "done", do.Expire("no_agent"), DETACH),
    ],
    "retries share one deadline for the agent": [
        *UNREACHABLE,
        (on.AgentChecked(True), "committing", do.Bind(BEGIN)),
        (on.Committed(), "restoring", do.Restore(BEGIN)),
        (on.Restored(), "streaming", do.Send(BEGIN)),
        {"now_ms": 4_000},
        (ends(Close.UNREACHABLE), "awaiting_agent", do.AwaitAgent(1_000)),
        (on.AgentChecked(False), "done", do.Expire("unreachable"), DETACH),
    ],
    "a message waits in the queue for a long restart": [
        *UNREACHABLE,
        {"may_await_restart": True},
        (on.AgentChecked(False), "releasing", do.Enqueue(), DETACH, do.AwaitCommit()),
    ],
    "an unsent message uses no attempt": [
        *UNREACHABLE,
        (on.AgentChecked(False, True), "holding", *HOLD),
        orphans("agent_gone", {"unsent": True}),
    ],
    "a message whose connection broke may have arrived": [
        *SENT,
        (ends(Close.BROKEN), "probing", do.Probe()),
        {"agent_ready": False},
        (on.Probed(), "awaiting_agent", do.AwaitAgent(4_000)),
        (on.AgentChecked(True), "committing", do.Bind(BEGIN)),
        (on.Committed(), "restoring", do.Restore(BEGIN)),
        (on.Restored(), "streaming", do.Send(BEGIN)),
        (ends(Close.UNREACHABLE), "awaiting_agent", do.AwaitAgent(4_000)),
        (on.AgentChecked(False, True), "agent_lost", do.AwaitDrain()),
    ],
    "a broken first request is repeated": [
        *SENT,
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(), "committing", do.Bind(BEGIN)),
    ],
    "a broken first request whose calls are recorded gets a new run": [
        *SENT,
        {"records_calls": True},
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(), "holding", *HOLD),
        (on.CallsHeld(), "preparing", do.CancelRun(), ZOMBIE, DETACH, do.Prepare()),
    ],
    "a broken first request is not repeated where re-runs are forbidden": [
        *SENT,
        {"may_rerun": False},
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(), "ending", do.DeadLetter("run_forgotten")),
    ],
    "a broken first request is not repeated without a review that is due": [
        *SENT,
        {"unsettled": True},
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(restarted=True), "holding", *HOLD),
        (on.CallsHeld(), "review", do.ReviewCalls(), DETACH),
    ],
    "the agent's error answers the first message": [
        *SENT,
        fails(),
        (on.Probed(), "done", do.ReplyError(ERROR), DETACH),
    ],
    "a first message for another task is redirected": [
        *SENT,
        (on.Misdirected("t"), "ending", do.Redirect("t")),
        COMPLETED,
        (on.Ended(), "done", DETACH),
    ],
    # The sweep's decisions.
    "a re-run waits for the agent": [
        *PREPARING,
        {"agent_ready": False},
        (on.Prepared(), "awaiting_agent", do.AwaitAgent(4_000)),
    ],
    "no re-run repeats an unsettled call": [
        {"unsettled": True},
        (on.Start(RESUME), "review", do.ReviewCalls(), DETACH),
    ],
    "an adopted task may need a new run": [(on.Start(RESUME), "preparing", DETACH, do.Prepare())],
    "the sweep asks for a review": [
        (on.Recover(recovery.Review("unknown_effect")), "idle"),
        {"unsettled": True},
        (on.Recover(recovery.Review("unknown_effect")), "review", do.ReviewCalls(), DETACH),
    ],
    "the sweep expires a message": [
        (on.Recover(recovery.DeadLetter("no_agent")), "done", do.Expire("no_agent"), DETACH)
    ],
    "the sweep gives a task up": [(on.Recover(recovery.DeadLetter("attempts")), "ending", do.DeadLetter())],
    "a re-run at an unreachable agent uses no attempt": [*RESUMED, (ends(Close.UNREACHABLE), "holding", *HOLD)],
    "a re-run that the agent refuses is left to others for a while": [
        *RESUMED,
        fails(),
        (on.Probed(), "holding", do.Warn("resume_failed", "error -32603: no"), *HOLD),
        orphans("resume_failed", pause_ms=200),
    ],
    "a busy agent costs no attempt": [
        *RESUMED,
        fails(busy=True, retry_after_ms=5_000),
        (on.Probed(), "holding", do.Warn("resume_failed", "error -32603: no"), *HOLD),
        orphans("resume_failed", {"unsent": True}, pause_ms=5_000),
    ],
    "new credentials resume a task": [
        *RESUMED,
        fails(refuses_caller=True),
        (on.Probed(), "suspended", do.AskForCredentials(), DETACH),
        SUSPENDED | {"needs_credentials": True},
        (on.Answer(YES), "preparing", DETACH, do.Prepare()),
        (on.Answer(YES), "preparing"),
    ],
    "new credentials do not settle a call": [
        SUSPENDED | {"needs_credentials": True, "unsettled": True},
        (on.Answer(YES), "review", do.ReviewCalls(), DETACH),
    ],
    "a recorded answer is offered to a busy agent again": [
        *REPLAYING,
        fails(busy=True),
        (on.Probed(), "backing_off", do.Sleep(800)),
        (on.Slept(), "committing", do.Bind(RECORDED)),
    ],
    # The end of a turn.
    "the stored Task is read at the end of every turn": [
        *AT_WORK,
        *[(on.TurnEnding(), "finishing", do.FinishTurn(True)), (on.Events(), "streaming", READ)] * 200,
    ],
    "an agent that streams everything is asked only if it has streamed nothing": [
        *AT_WORK,
        {"streams_everything": True},
        (on.TurnEnding(), "finishing", do.FinishTurn(False)),
        (on.Events(), "streaming", READ),
        (on.TurnEnding(has_result=False), "finishing", do.FinishTurn(True)),
    ],
    "a bare Message has no stored Task": [
        *SENT,
        (on.TurnEnding(has_task=False), "finishing", do.FinishTurn(False)),
    ],
    **{
        f"a task stays open while its stored Task is unread: {error}": [
            *FINISHING,
            *reads_again(unread(error), 8),
            (on.QuietTimeout(), "finishing", do.ReleaseClients()),
            (unread(error), "finishing", do.FinishTurn(True, 2_000)),
            (on.Stalled(), "holding", do.HoldCalls()),
            (unread(error), "holding", *KEEPS, do.Deliver(ends(Close.BROKEN))),
            (ends(Close.BROKEN), "holding"),
            REVIEWS_UNREAD,
        ]
        for error in ("OTHER", "LAGGING", "UNTOUCHED", "UNAVAILABLE")
    },
    "a parent waits for its child's stored Task, and then for the review": [
        *FINISHING,
        {"is_child": True},
        *reads_again(unread("UNAVAILABLE"), 1),
        (on.QuietTimeout(), "finishing"),
        (unread("MISSING"), "holding", WARNS, do.KeepResult(), *HOLD),
        REVIEWS_UNREAD,
    ],
    "the wait for one turn's Task does not count for the next": [
        *FINISHING,
        *reads_again(unread("UNAVAILABLE"), 2),
        (on.Events(new=False), "streaming", READ),
        (on.TurnEnding(), "finishing", do.FinishTurn(True)),
        *reads_again(unread("MISSING"), 1),
    ],
    "an agent without GetTask completes with what it streamed": [*FINISHING, (unread("UNSUPPORTED"), *NO_STORE)],
    "an agent that has lived and denies its Task for a while has no store": [
        *FINISHING,
        *reads_again(unread("MISSING", same_process=True), 4),
        (unread("MISSING", same_process=True), *NO_STORE),
    ],
    "an agent that has lived and leaves its Task as submitted for seconds stores no results": [
        *FINISHING,
        *reads_again(unread("UNTOUCHED", same_process=True), 8),
        (unread("UNTOUCHED", same_process=True), *NO_STORE),
    ],
    "its later tasks complete without that wait": [
        *FINISHING,
        {"stores_results": False},
        (unread("UNTOUCHED"), *NO_STORE),
    ],
    "a Task that stays submitted is awaited if the stream had no result": [
        *FINISHING,
        {"stores_results": False},
        *reads_again(on.ResultUnread(ReadError.UNTOUCHED, same_process=True), 8),
    ],
    "an agent without a store may be restarted after its last event": [
        *FINISHING,
        {"stores_results": False},
        (unread("UNAVAILABLE"), *NO_STORE),
        (unread("MISSING"), *NO_STORE),
    ],
    "a denial without proof that the agent has lived goes to review": [
        *FINISHING,
        *reads_again(unread("MISSING"), 8),
        (unread("MISSING"), "holding", *KEEPS, *HOLD),
        REVIEWS_UNREAD,
    ],
    "an agent that has shown a result before is not taken to have no store": [
        *FINISHING,
        {"stores_results": True},
        *reads_again(unread("UNSUPPORTED"), 8),
        (unread("MISSING", same_process=True), "holding", *KEEPS, *HOLD),
    ],
    "an agent that returns without its Task leaves the task to an operator": [
        *FINISHING,
        *reads_again(unread("UNAVAILABLE"), 1),
        (unread("MISSING", same_process=True), "holding", *KEEPS, *HOLD),
    ],
    "a denial after another failure does not show that the agent has no store": [
        *FINISHING,
        *reads_again(unread("OTHER"), 4),
        (unread("MISSING", same_process=True), "finishing", do.FinishTurn(True, 320)),
    ],
    "a task whose agent is stopped with its sidecar runs again if that repeats nothing": [
        *FINISHING,
        *reads_again(unread("UNAVAILABLE"), 1),
        {"draining": True, "is_hooked": True},
        (unread("UNAVAILABLE"), "holding", WARNS, *HOLD),
        orphans("drain", detach=ZOMBIE),
    ],
    "a sidecar that is shutting down does not wait for an agent that had crashed before": [
        *FINISHING,
        *reads_again(unread("UNAVAILABLE"), 8),
        {"draining": True},
        (unread("UNAVAILABLE"), "holding", *KEEPS, *HOLD),
    ],
    "a stop with the agent does not repeat a task that may not run again": [
        *FINISHING,
        {"draining": True, "may_rerun": False, "is_hooked": True},
        (unread("UNAVAILABLE"), "holding", *KEEPS, *HOLD),
    ],
    "a question or a failure waits for one more read": [
        *FINISHING,
        (unread("OTHER", completes=False), "finishing", do.FinishTurn(True, 50)),
        (unread("OTHER", completes=False), "finishing", WARNS, do.FinishTurn(False)),
        (unread("MISSING", completes=False), "finishing", do.FinishTurn(False)),
    ],
    "a refused read asks for credentials": [
        *FINISHING,
        (unread("REFUSED"), "suspended", do.AskForCredentials(), DETACH),
    ],
    "a task with output runs again after its agent's exit if the hook has seen no other effect": [
        *FINISHING,
        {"is_hooked": True},
        (unread("UNAVAILABLE"), "holding", WARNS, *HOLD),
    ],
    "a task with output resumes from its checkpoint after its agent's exit": [
        *FINISHING,
        {"has_checkpoint": True},
        (unread("UNAVAILABLE"), "holding", WARNS, *HOLD),
        orphans("agent_gone", detach=ZOMBIE),
    ],
    **{
        f"a result that died with its agent is not made again {why}": [
            *FINISHING,
            facts,
            *reads_again(on.ResultUnread(ReadError.UNAVAILABLE), 1),
            (on.ResultUnread(ReadError.MISSING), "holding", *KEEPS, *HOLD),
            REVIEWS_UNREAD,
        ]
        for why, facts in {
            "without the hook": {},
            "after an unrecorded effect": {"is_hooked": True, "has_checkpoint": True, "has_unrecorded_uses": True},
        }.items()
    },
    "a result that is lost during a handover is made again by the next owner": [
        *HANDING_OVER,
        {"is_hooked": True},
        (on.TurnEnding(False), "holding", do.FinishTurn(True)),
        (on.ResultUnread(ReadError.UNAVAILABLE), "holding", WARNS, do.Deliver(ends(Close.BROKEN))),
    ],
    "a handover does not repeat a completed run that may have had effects": [
        *HANDING_OVER,
        *[(unread("OTHER"), "holding", do.FinishTurn(True, ms)) for ms in READ_PAUSES],
        (unread("OTHER"), "holding", *KEEPS, do.Deliver(ends(Close.BROKEN))),
        (ends(Close.BROKEN), "holding"),
        REVIEWS_UNREAD,
    ],
    "a handover waits for a stored Task that lags": [
        *FINISHING,
        *reads_again(unread("LAGGING"), 1),
        (on.HandOver("drain"), "holding", do.HoldCalls()),
        CLOSES,
        (unread("LAGGING"), "closing", do.FinishTurn(True, 40)),
    ],
    "a handover does not repeat a read that the agent has refused": [
        *HANDING_OVER,
        (unread("REFUSED"), "holding", *KEEPS, do.Deliver(ends(Close.BROKEN))),
    ],
    "a cancel ends the wait for the stored Task": [
        *CANCELLING,
        (unread("LAGGING"), "cancelling", WARNS, do.Deliver(ends(Close.BROKEN))),
    ],
    "an oversized stored Task after a streamed result goes to review": [
        *FINISHING,
        {"is_hooked": True},
        (unread("TOO_LARGE"), "holding", *KEEPS, *HOLD),
    ],
    "a message that follows an answer before the agent's response is a second answer": [
        *ANSWERED,
        (on.Message(NO), "streaming", do.RefuseMessage(NO, ALREADY_ANSWERED)),
        (on.Events(), "streaming", READ),
        (on.Message(MORE), "streaming", do.Forward(MORE)),
    ],
    "messages that the agent has not taken are refused before the turn's end": [
        *TAKEN_OVER,
        (on.Message(NO), "reattaching"),
        {"replaying": True},
        (on.TurnClosing((MORE,), ends_task=False), "reattaching"),
        (
            on.TurnClosing((NO, MORE, UNASKED)),
            "reattaching",
            do.RefuseMessage(NO, TURN_ENDED),
            do.RefuseMessage(MORE, UNCONFIRMED),
        ),
    ],
    "an answer is refused if the agent ends the task without it": [
        *ASKED,
        (on.Answer(YES), "asked", CLOSE_TIMER),
        (on.TurnClosing(ends_task=False), "asked"),
        (on.TurnClosing(), "asked", do.RefuseMessage(YES, TURN_ENDED)),
    ],
    "an oversized stored Task fails the task": [
        *FINISHING,
        (on.ResultUnread(ReadError.TOO_LARGE, "9 MB"), "done", *TOO_LARGE),
    ],
    "an oversized event fails the task": [*AT_WORK, (ends(Close.TOO_LARGE, detail="9 MB"), "done", *TOO_LARGE)],
    "the agent's other task is followed next": [
        *FINISHING,
        (on.Continued(), "committing", do.Bind(REATTACH)),
        (on.Committed(), "reattaching", do.ReadTask()),
    ],
    # Answers.
    "of two answers the second is refused, however long the agent is silent": [
        *WAITING,
        (on.Answer(YES), "committing", do.Bind(YES)),
        (on.Answer(NO, YES), "committing", do.RefuseMessage(NO, ALREADY_ANSWERED)),
        *SENDS_YES,
        (on.CloseTimeout(), "streaming"),
        (on.Events(), "streaming", READ),
    ],
    "an answer that an earlier owner did not deliver goes first": [
        SUSPENDED,
        (on.Answer(NO, YES), "idle", do.RefuseMessage(NO, ALREADY_ANSWERED), do.Deliver(on.Answer(YES))),
    ],
    "an answer waits for the stream of its question": [
        *ASKED,
        (on.Answer(YES), "asked", CLOSE_TIMER),
        (on.Events(), "asked", READ),
        (on.CloseTimeout(), "asked", do.CloseStream()),
        (ends(Close.FAILED), "suspended", DETACH, do.Deliver(on.Answer(YES))),
    ],
    "an answer to a question beside the stream closes the stream": [
        *AT_WORK,
        SUSPENDED,
        (on.Answer(YES), "asked", CLOSE_TIMER),
    ],
    "an answer during the end of the turn is kept": [
        *FINISHING,
        SUSPENDED,
        (on.Answer(YES), "finishing"),
        (on.Events(), "asked", READ, do.Deliver(on.Answer(YES))),
    ],
    "an answer that comes after the agent went on is a message": [
        *AT_WORK,
        (on.Answer(replace(NO, kind=RequestKind.REATTACH)), "streaming"),
        (on.Answer(YES), "streaming", do.Forward(YES)),
    ],
    "an agent that goes on after its question is followed": [
        *ASKED,
        RUNNING,
        (ends(Close.CLEAN), "committing", do.Bind(REATTACH)),
    ],
    "a draining sidecar leaves an answer to the next owner": [
        *WAITING,
        {"draining": True},
        (on.Answer(YES), "suspended", do.Deliver(on.HandOver("drain"))),
        (on.HandOver("drain"), "releasing", do.Orphan("drain"), DETACH, do.AwaitCommit()),
        (on.Committed(), "released", do.Abandon()),
    ],
    "a refused answer leaves the question open": [
        *ANSWERED,
        fails(),
        (on.Probed(), "suspended", do.RefuseMessage(YES, ERROR), do.Suspend(INPUT_REQUIRED), DETACH),
    ],
    "an agent that has forgotten its question runs again": [
        *ANSWERED,
        fails(probe=YES, error=NOT_FOUND),
        (on.Probed(), "holding", *HOLD),
    ],
    "an agent that hides its task from the sender does not run again": [
        *ANSWERED,
        fails(probe=YES, error=NOT_FOUND),
        (
            on.Probed(hidden=True),
            "suspended",
            do.RefuseMessage(YES, NOT_FOUND),
            do.Suspend(INPUT_REQUIRED),
            DETACH,
        ),
    ],
    "an answer that may have arrived is refused, and not sent again": [
        *UNCONFIRMED_FOR_GOOD,
        (CUT_OFF, "suspended", do.RefuseMessage(YES, ANSWER_UNCONFIRMED), do.Suspend(INPUT_REQUIRED), DETACH),
    ],
    "an answer that comes while the agent's Task is read is sent at once": [
        *TAKEN_OVER,
        (on.Message(YES), "reattaching"),
        (CUT_OFF, "committing", do.Bind(OWED)),
    ],
    "an agent that shows late that it has the answer is followed": [
        *UNCONFIRMED_FOR_GOOD,
        (on.TaskRead(new=True), "streaming", do.Subscribe()),
    ],
    "a replay that may have arrived cancels its run and begins another": [
        *UNCONFIRMED_FOR_GOOD,
        (replace(CUT_OFF, unconfirmed=OWED), "holding", *HOLD),
        (on.CallsHeld(), "preparing", do.CancelRun(), ZOMBIE, DETACH, do.Prepare()),
    ],
    "a task catches up with an agent that has passed the question": [
        *ANSWERED,
        (ends(Close.FAILED, error=QUESTION_PASSED), "probing", do.Probe()),
        (
            on.Probed(),
            "suspended",
            do.RefuseMessage(YES, QUESTION_PASSED),
            do.Suspend(INPUT_REQUIRED),
            DETACH,
            do.Deliver(on.Start(REATTACH)),
        ),
    ],
    "an answer that was lost on its way is sent again": [
        *ANSWERED,
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(), "reattaching", do.ReadTask()),
        (on.TaskRead(owed=RECORDED.input), "committing", do.Bind(RECORDED)),
    ],
    "an answer that brings an empty stream may have been taken": [
        *EMPTY,
        (on.TaskRead(new=True), "streaming", do.Subscribe()),
    ],
    "an answer whose last try breaks may have been taken": [
        *ANSWERED,
        *[
            (ends(Close.BROKEN), "probing", do.Probe()),
            (on.Probed(), "reattaching", do.ReadTask()),
            (on.TaskRead(owed=RECORDED.input), "committing", do.Bind(RECORDED)),
            (on.Committed(), "streaming", do.Send(RECORDED)),
        ]
        * 2,
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(), "reattaching", do.ReadTask()),
        (on.TaskRead(new=True), "streaming", do.Subscribe()),
    ],
    "an answer that the agent has ignored is not sent again": [
        *EMPTY,
        (on.TaskRead(owed=YES.input), "suspended", *REFUSES_YES),
    ],
    "an answer that an earlier run may have used is not refused for broken connections": [
        *BREAKS_FOR_GOOD,
        {"attempts": 2},
        (on.TaskRead(owed=YES.input), "holding", *HOLD),
    ],
    "a replayed answer that cannot be delivered to the last allowed run ends the task": [
        *BREAKS_FOR_GOOD,
        {"replaying": True, "may_rerun": False},
        (on.TaskRead(owed=YES.input), "ending", do.DeadLetter("run_forgotten")),
    ],
    "an empty stream from an agent without tasks refuses the answer": [
        *EMPTY,
        (on.TaskMissing(False, True), "suspended", *REFUSES_YES),
    ],
    "an empty stream from a restarted agent runs the task again": [*EMPTY, FORGOTTEN],
    "a refused second answer is not delivered later": [
        *WAITING,
        {"due": (YES, NO)},
        (on.Answer(YES), "committing", do.Bind(YES)),
        (on.Answer(NO, YES), "committing", do.RefuseMessage(NO, ALREADY_ANSWERED)),
        *SENDS_YES,
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(), "reattaching", do.ReadTask()),
    ],
    "an answer to a dead agent orphans the task": [
        *ANSWERED,
        (ends(Close.UNREACHABLE), "agent_lost", do.AwaitDrain()),
    ],
    # Messages during a run.
    "a message waits until the run has a name, and is sent once": [
        *SENT,
        (on.Message(MORE), "streaming"),
        {"begun": True, "named": True},
        (on.Events(), "streaming", do.Forward(MORE), READ),
        (on.Message(MORE), "streaming"),
        (on.Forwarded(MORE, ERROR), "streaming", do.RefuseMessage(MORE, ERROR)),
    ],
    "a message does not overtake the request, and is refused if the turn ends first": [
        *SENT,
        (on.Message(MORE), "streaming"),
        (on.TurnEnding(), "finishing", do.RefuseMessage(MORE, TURN_ENDED), do.FinishTurn(True)),
    ],
    "a message that arrives during the read of the stored Task is refused before the turn ends": [
        *AT_WORK,
        (on.TurnEnding(), "finishing", do.FinishTurn(True)),
        (on.Message(MORE), "finishing", do.RefuseMessage(MORE, TURN_ENDED)),
    ],
    "a lost run's refusal of a message does not count, because the re-run gets the message": [
        *AT_WORK,
        (on.Message(MORE), "streaming", do.Forward(MORE)),
        BROKEN[-1],
        FORGOTTEN,
        RUNS_AGAIN[0],
        (on.Forwarded(MORE, ERROR), "preparing"),
    ],
    "a message is no answer to a later question": [
        *WAITING,
        (on.Message(MORE), "suspended", do.RefuseMessage(MORE, TURN_ENDED)),
    ],
    "a forwarded message may move the task past its question": [
        *AT_WORK,
        (on.Message(MORE), "streaming", do.Forward(MORE)),
        (on.Forwarded(MORE), "streaming"),
        SUSPENDED,
        (ends(Close.CLEAN), "suspended", DETACH, do.Deliver(on.Start(REATTACH))),
    ],
    "a message that is accepted after the question is followed up": [
        *WAITING,
        (on.Forwarded(MORE), "committing", do.Bind(REATTACH)),
    ],
    "a re-run gets unprompted messages after the recorded answers": [
        *PREPARING,
        (on.Message(MORE), "preparing"),
        (on.Prepared((UNASKED, replace(MORE, position=0))), "committing", do.Bind(RESUME)),
        *sends(RESUME),
        {"replaying": True},
        *NAMES_TASK,
        (on.TurnEnding(), "finishing", do.FinishTurn(True)),
        {"replaying": False},
        (on.Events(), "streaming", do.Forward(UNASKED), do.Forward(MORE), READ),
        (on.Forwarded(UNASKED, ERROR), "streaming"),
    ],
    # Reattaching.
    "a broken stream is followed by polling with backoff": [
        *BROKEN,
        (on.TaskRead(), "streaming", do.Subscribe()),
        (ends(Close.FAILED), "backing_off", do.Sleep(20)),
        (on.Slept(), "reattaching", do.ReadTask()),
        (on.ReadFailed(ReadError.OTHER, "x"), "backing_off", do.Warn("task_unread", "x"), do.Sleep(40)),
        (on.Slept(), "reattaching", do.ReadTask()),
        (on.TaskRead(new=True), "streaming", do.Subscribe()),
        (ends(Close.FAILED), "backing_off", do.Sleep(20)),
    ],
    "a new owner delivers the messages that the agent lacks": [
        {"due": (MORE,)},
        *REBOUND,
        (on.Committed(), "reattaching", do.Attach(), do.ReadTask((MORE,))),
        (on.TaskRead(missing=(MORE,), waits=True), "streaming", do.Forward(MORE), do.Subscribe()),
    ],
    "a stream whose last events have followed its question ends the turn": [
        *AT_WORK,
        (ends(Close.BROKEN), "reattaching", do.ReadTask(checks=True)),
        (on.TaskRead(waits=True), "suspended", do.Suspend(INPUT_REQUIRED), DETACH),
    ],
    "a new owner finds the run waiting": [
        *TAKEN_OVER,
        (on.TaskRead(waits=True), "suspended", do.Suspend(INPUT_REQUIRED), DETACH),
    ],
    "a new owner finds a new question": [*TAKEN_OVER, SUSPENDED, (on.TaskRead(new=True), "suspended", DETACH)],
    "a run whose calls were cut is reviewed": [
        *REBOUND,
        {"unsettled": True},
        (on.Committed(), "review", do.Attach(), do.ReviewCalls(), DETACH),
    ],
    "expired credentials suspend the task": [
        *TAKEN_OVER,
        (on.ReadFailed(ReadError.REFUSED), "suspended", do.AskForCredentials(), DETACH),
    ],
    "a replay outlasts the wait for credentials": [
        *PREPARING,
        (on.Prepared((UNASKED,)), "committing", do.Bind(RESUME)),
        *sends(RESUME),
        {"replaying": True},
        *NAMES_TASK,
        (ends(Close.BROKEN), "reattaching", do.ReadTask()),
        (on.ReadFailed(ReadError.REFUSED), "suspended", do.AskForCredentials(), DETACH),
        SUSPENDED | {"needs_credentials": True},
        (on.Answer(YES), "committing", do.Bind(replace(YES, kind=REATTACH.kind))),
        RUNNING | {"replaying": False},
        (on.Committed(), "reattaching", do.Attach(), do.ReadTask()),
        (on.TaskRead(), "streaming", do.Forward(UNASKED), do.Subscribe()),
    ],
    "an oversized Task fails the task": [
        *TAKEN_OVER,
        (on.ReadFailed(ReadError.TOO_LARGE, "9 MB"), "done", *TOO_LARGE),
    ],
    "a dead agent orphans the task": [
        *BROKEN,
        (on.ReadFailed(ReadError.UNAVAILABLE), "agent_lost", do.AwaitDrain()),
        (on.Slept(), "holding", *HOLD),
        orphans("agent_gone"),
    ],
    "an agent that stops with its sidecar costs no attempt": [
        *SENT,
        (ends(Close.BROKEN), "probing", do.Probe()),
        (on.Probed(refused=True), "agent_lost", do.AwaitDrain()),
        {"draining": True},
        (on.Slept(), "holding", *HOLD),
        orphans("drain"),
    ],
    "clients are released if nothing follows a result": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        (on.TaskRead(new=False), "streaming", do.Subscribe()),
        (on.QuietTimeout(), "streaming", do.ReleaseClients()),
    ],
    "clients keep waiting for an agent that is slow to show its Task": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        (on.QuietTimeout(), "reattaching", QUIET_TIMER),
        (
            on.ReadFailed(on.ReadError.OTHER, timed_out=True),
            "reattaching",
            do.Warn("task_unread", ""),
            do.ReadTask(),
        ),
        (on.QuietTimeout(), "reattaching", QUIET_TIMER),
    ],
    "clients keep waiting while the run goes on": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        (on.TaskRead(new=True), "streaming", do.Subscribe()),
        (on.QuietTimeout(), "streaming"),
    ],
    # A run that the agent does not know.
    "a forgotten run is run again": [*BROKEN, FORGOTTEN, *RUNS_AGAIN],
    "a forgotten run that may not be repeated is a dead letter": [
        *BROKEN,
        {"may_rerun": False},
        (on.TaskMissing(), "ending", do.DeadLetter("run_forgotten")),
    ],
    "a clean close completes the task if the same process has lived": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        (on.TaskMissing(same_process=True), "ending", do.Complete()),
    ],
    "a clean close completes the task only if another run ends alike": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        FORGOTTEN,
        *RUNS_AGAIN_WATCHED,
        closes_cleanly(WHOLE._replace(artifacts=2)),
        FORGOTTEN,
        *RUNS_AGAIN_WATCHED,
        closes_cleanly(WHOLE),
        (on.TaskMissing(restarted=False), "ending", do.Complete()),
        (on.Ended(), "idle", DETACH),
    ],
    "part of an artifact needs a second run": [
        *AT_WORK,
        closes_cleanly(PART),
        (on.TaskMissing(same_process=True), "holding", *HOLD),
    ],
    "two runs at a process that has lived end alike": [
        *AT_WORK,
        closes_cleanly(PART),
        (on.TaskMissing(same_process=True), "holding", *HOLD),
        *RUNS_AGAIN_WATCHED,
        closes_cleanly(PART._replace(artifacts=3)),
        (on.TaskMissing(same_process=True), "ending", do.Complete()),
    ],
    "runs without a result never complete": [
        *AT_WORK,
        closes_cleanly(NOTHING),
        FORGOTTEN,
        *RUNS_AGAIN_WATCHED,
        closes_cleanly(NOTHING),
        FORGOTTEN,
    ],
    "two restarts at the same point do not complete the task": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        FORGOTTEN,
        *RUNS_AGAIN_WATCHED,
        closes_cleanly(WHOLE),
        (on.TaskMissing(restarted=True), "holding", *HOLD),
        *RUNS_AGAIN_WATCHED,
    ],
    "two runs that end alike at an agent that cannot be watched need a review": [
        *AT_WORK,
        closes_cleanly(WHOLE),
        FORGOTTEN,
        *RUNS_AGAIN_WATCHED,
        closes_cleanly(WHOLE),
        (on.TaskMissing(), "holding", do.ReleaseClients(), *HOLD),
        (on.CallsHeld(), "review", do.Review(UNPROVEN_END), ZOMBIE),
    ],
    "the operator's word stands in for the proof": [
        *AT_WORK,
        {"omits_terminal_status": True},
        closes_cleanly(WHOLE),
        (on.TaskMissing(), "ending", do.Complete()),
    ],
    "a run without a task id completes at the same process": [
        *SENT,
        (on.Events(), "streaming", READ),
        (ends(Close.CLEAN), "probing", do.Probe()),
        (on.Probed(same_process=True), "ending", do.Complete()),
    ],
    "an error in a stream without a task answers the message": [
        *SENT,
        (on.Events(), "streaming", READ),
        (ends(Close.FAILED, agent_error=ERROR), "done", do.ReplyError(ERROR), DETACH),
    ],
    "an error in a stream fails a task that the agent does not keep": [
        *AT_WORK,
        (ends(Close.FAILED, agent_error=ERROR), "reattaching", do.ReadTask()),
        (on.TaskMissing(), "done", do.EndTask(FAILED, "The agent ended the task with error -32603: no"), DETACH),
    ],
    "a request for credentials outlives its stream": [
        *AT_WORK,
        {"needs_credentials": True},
        (on.Stalled(), "streaming"),
        (ends(Close.CLEAN), "reattaching", QUIET_TIMER, do.ReadTask()),
        (on.TaskMissing(), "suspended", do.Suspend(AUTH_REQUIRED), do.ReleaseClients(), DETACH),
    ],
    # Giving a run up.
    "a handover waits for the calls, and cancels the run after its commit": [
        *HANDING_OVER,
        (on.Events(), "holding", READ),
        (on.Stalled(), "holding"),
        CLOSES,
        HANDED_OVER,
        (on.Committed(), "released", do.Abandon(), do.CancelRun()),
    ],
    "a task that ends during its handover is not run again": [
        *HANDING_OVER,
        CLOSES,
        (on.TurnEnding(), "closing", do.FinishTurn(True)),
        COMPLETED,
        (on.Ended(), "releasing", DETACH, do.AwaitCommit()),
        (on.Fenced(), "released", do.Stop()),
    ],
    "a handover that loses the race leaves the run to the winner": [
        *HANDING_OVER,
        CLOSES,
        HANDED_OVER,
        (on.Fenced(), "superseded", ZOMBIE, do.WatchJournal()),
    ],
    "a handover replaces a re-run": [
        *BROKEN,
        FORGOTTEN,
        (on.HandOver("drain"), "holding"),
        orphans("drain", detach=ZOMBIE),
    ],
    "a handover does not replace a review": [
        *STALLED,
        (on.HandOver("drain"), "holding"),
        (ends(Close.BROKEN), "holding"),
        (on.CallsHeld(), "review", do.Review(NO_PROGRESS), ZOMBIE),
    ],
    "a shutdown is recorded once": [
        *AT_WORK,
        (on.Draining(), "streaming", do.NoteDrain()),
        (on.Draining(), "streaming"),
    ],
    "a hung agent's task is orphaned": [
        *BROKEN,
        (on.AgentHung(), "holding", *HOLD),
        orphans("agent_hangs", detach=ZOMBIE),
    ],
    "the run of a killed CLI is dropped at once, and canceled when its task is released": [
        *AT_WORK,
        (on.CliKilled(), "holding", *HOLD),
        orphans("cli_killed", detach=ZOMBIE),
        (on.Committed(), "released", do.Abandon(), do.CancelRun()),
    ],
    "a CLI that is killed while its run is given up leaves the reason as it is": [
        *STALLED,
        (on.CliKilled(), "holding", do.Stop()),
        (on.CallsHeld(), "review", do.Review(NO_PROGRESS), ZOMBIE),
    ],
    "a second hang needs a review": [
        *BROKEN,
        (on.AgentHung(again=True), "holding", *HOLD),
        (on.CallsHeld(), "review", do.Review(HUNG_AGAIN), ZOMBIE),
    ],
    "a task that has asked meanwhile is not orphaned": [
        *BROKEN,
        (on.AgentHung(), "holding", *HOLD),
        SUSPENDED,
        (on.CallsHeld(), "suspended", DETACH),
    ],
    "a task that has asked meanwhile has not stalled": [
        *STALLED,
        CLOSES,
        SUSPENDED,
        (ends(Close.FAILED), "suspended", DETACH),
    ],
    "a resolved review releases the task": [
        *IN_REVIEW,
        (on.Resolve({"a": 1}, (5,)), "releasing", do.AppendResolution({"a": 1}, (5,))),
        (on.Committed(), "released", do.Abandon()),
    ],
    "an unknown effect is reviewed": [
        *AT_WORK,
        (on.EffectUnknown(EFFECT), "holding", *HOLD),
        (on.CallsHeld(), "review", do.Review(EFFECT), ZOMBIE),
    ],
    "an unknown effect replaces a handover": [
        *HANDING_OVER,
        CLOSES,
        (on.EffectUnknown(EFFECT), "review", do.Review(EFFECT), ZOMBIE),
    ],
    **{
        f"a doubt is reviewed in {name}": [
            *before,
            {"unsettled": True},
            (on.InDoubt(operation), "holding", *HOLD),
            (on.CallsHeld(), "review", do.ReviewCalls(), ZOMBIE),
        ]
        for name, (before, operation) in CHECKED.items()
    },
    "a doubt replaces a handover whose stream is being closed": [
        *HANDING_OVER,
        CLOSES,
        (on.TurnEnding(), "closing", do.FinishTurn(True)),
        {"unsettled": True},
        (on.InDoubt(do.FinishTurn(True)), "review", do.ReviewCalls(), ZOMBIE),
    ],
    "a cancel overrules a doubt about the agent's ending": [
        *CANCELLING,
        {"unsettled": True},
        (on.TurnEnding(), "cancelling", do.FinishTurn(True)),
        (on.InDoubt(do.FinishTurn(True)), "cancelling", do.FinishTurn(True, checks=False)),
    ],
    "a cancel overrules a doubt about a completion": [
        *COMPLETING,
        {"unsettled": True, "cancel_pending": True},
        (on.Cancel(), "ending"),
        (on.InDoubt(do.Complete()), "ending", do.Complete(checks=False)),
    ],
    "a message whose wait for the files was stopped is not sent": [
        *ANSWERED,
        (on.HandOver("drain"), "holding", do.HoldCalls()),
        CLOSES,
        (on.InDoubt(do.Send(YES)), "closing", do.Deliver(on.StreamEnded(StreamEnd(Close.FAILED)))),
    ],
    "a new run does not begin after a doubt that the journal lacks": [
        *BOUND,
        sends(BEGIN)[0],
        (on.InDoubt(do.Restore(BEGIN)), "holding", *HOLD),
        (on.CallsHeld(), "idle", ZOMBIE),
    ],
    "an unsettled call is reviewed": [
        *HALTED,
        CLOSES,
        {"unsettled": True},
        (ends(Close.FAILED), "review", do.ReviewCalls(), ZOMBIE),
    ],
    "a call that was settled meanwhile is left to the sweep": [
        *HALTED,
        CLOSES,
        (ends(Close.FAILED), "idle", ZOMBIE),
    ],
    "a halted run whose stream has ended is left to the sweep": [
        *HALTED,
        (ends(Close.BROKEN), "holding"),
        (on.CallsHeld(), "idle", ZOMBIE),
    ],
    "an internal error orphans the task": [
        *AT_WORK,
        (on.Crashed(), "holding", *HOLD),
        orphans("owner_failed", detach=ZOMBIE, pause_ms=1_000),
        (on.Crashed(), "released", ZOMBIE, do.Abandon()),
    ],
    # Cancelling.
    "the agent ends a canceled task": [
        *CANCELLING,
        (on.CancelSent(), "cancelling", CANCEL_TIMER),
        (on.Events(), "cancelling", READ),
        (on.TurnEnding(canceled=True), "cancelling", do.FinishTurn(False)),
        {"state": State.CANCELED},
        (on.Ended(), "done", DETACH),
    ],
    "the sidecar ends a task whose agent ignores the cancel": [
        *CANCELLING,
        (on.CancelSent(), "cancelling", CANCEL_TIMER),
        (ends(Close.BROKEN), "cancelling", do.ReadTask()),
        (on.TaskRead(), "cancelling", do.Sleep(100)),
        (on.Slept(), "cancelling", do.ReadTask()),
        (on.CancelTimeout(), "done", *END_CANCELED),
    ],
    "a task that completes despite its cancel gets its stored output": [
        *CANCELLING,
        (on.TurnEnding(), "cancelling", do.FinishTurn(True)),
    ],
    "a handover keeps the messages that arrive meanwhile for the next owner": [
        *HANDING_OVER,
        (on.Answer(YES), "holding"),
        (on.Forwarded(MORE), "holding"),
    ],
    "a reviewed task is claimed to cancel it": [
        *IN_REVIEW,
        (on.Recover(recovery.Cancel()), "review", do.Deliver(on.Cancel())),
    ],
    "an oversized stored Task ends a cancel": [
        *CANCELLING,
        (on.ResultUnread(ReadError.TOO_LARGE, "9 MB"), "done", *TOO_LARGE),
    ],
    "a cancel reaches a run that is named late": [
        *SENT,
        *CANCELS,
        (on.CancelSent(), "cancelling", CANCEL_TIMER),
        {"named": True},
        (on.Events(), "cancelling", do.SendCancel(), READ),
    ],
    "a canceled run without a name ends with its stream": [
        *SENT,
        *CANCELS,
        (ends(Close.BROKEN), "done", *END_CANCELED),
    ],
    "a cancel before the claim is carried out instead of a re-run": [
        {"cancel_pending": True},
        (on.Recover(recovery.Cancel()), "idle", do.Deliver(on.Cancel())),
        *CANCELS_AT_ONCE,
    ],
    "a cancel after the decision is carried out instead of a re-run": [
        {"cancel_pending": True},
        (on.Recover(recovery.Resume(0, 2)), "idle", do.Deliver(on.Cancel())),
    ],
    "a cancel during a takeover keeps the re-run from being sent": [
        *PREPARING,
        (on.Prepared(), "committing", do.Bind(RESUME)),
        *CANCELS_AT_ONCE,
    ],
    "a cancel during a reattachment reaches the run": [
        *TAKEN_OVER,
        *CANCELS,
        (on.TaskMissing(), "done", *END_CANCELED),
    ],
    "a cancel cuts the wait for calls short": [*BROKEN, FORGOTTEN, *CANCELS_AT_ONCE, (on.CallsHeld(), "done")],
    "a cancel replaces a handover": [*HANDING_OVER, *CANCELS, (on.CallsHeld(), "cancelling")],
    "a cancel ends a review": [*IN_REVIEW, *CANCELS_AT_ONCE],
    "an operator fails a task": [
        *AT_WORK,
        (on.Abort(FAILED, "why"), "done", do.EndTask(FAILED, "why"), ZOMBIE, do.CancelRun()),
    ],
    "a task that waits for its client goes on waiting if its agent has forgotten it": [
        *TAKEN_OVER,
        SUSPENDED,
        (on.TaskMissing(), "suspended", DETACH),
    ],
    # The limit on running tasks, and the queue.
    "a first run waits for a slot": [FULL, (on.Start(BEGIN), "queued", do.AwaitSlot()), *granted(BEGIN)],
    "a run that waited for its agent waits for a slot": [
        *NO_AGENT,
        FULL,
        (on.AgentChecked(True), "queued", do.AwaitSlot()),
    ],
    "an answer waits for a slot, and waiting is no stall": [
        *WAITING,
        FULL,
        (on.Answer(YES), "queued", do.AwaitSlot()),
        (on.Stalled(), "queued"),
        *granted(YES),
    ],
    "an answer that was taken over waits for a slot": [
        *WAITING,
        FULL,
        (on.Recover(recovery.Reattach(), 1.0), "queued", do.AwaitSlot()),
        *granted(replace(REATTACH, since=1.0)),
    ],
    "a suspended task that a message may have moved on waits for a slot": [
        *WAITING,
        FULL,
        (on.Forwarded(MORE), "queued", do.AwaitSlot()),
    ],
    "a living run is counted even without a slot": [
        FULL,
        (on.Recover(recovery.Reattach()), "committing", do.CountRun(), do.Bind(REATTACH)),
    ],
    "a re-run waits for a slot, and is canceled there": [
        *PREPARING,
        FULL,
        (on.Prepared(), "queued", do.AwaitSlot()),
        *CANCELS_AT_ONCE,
    ],
    "a parent without a slot waits before a recorded answer": [
        *AT_WORK,
        FULL,
        (on.QuestionRepeated(RECORDED.input), "queued", do.AwaitSlot()),
    ],
    "a parent without a slot waits before an answer that it is owed": [
        *TAKEN_OVER,
        FULL,
        (on.TaskRead(owed=RECORDED.input), "queued", do.AwaitSlot()),
    ],
    "a broken first request is repeated only with a slot": [
        *SENT,
        (ends(Close.BROKEN), "probing", do.Probe()),
        FULL,
        (on.Probed(), "queued", do.AwaitSlot()),
    ],
    "the sweep puts a task into the queue": [
        (on.Recover(recovery.Enqueue("b")), "releasing", do.Enqueue(home="b"), DETACH, do.AwaitCommit()),
        (on.Committed(), "released", do.Abandon()),
    ],
    "a queued task with a later message is begun like a re-run, which replays it": [
        WAS_QUEUED | {"has_inputs": True},
        (on.Recover(recovery.Resume(0, 1)), "preparing", DETACH, do.Prepare()),
    ],
    "a queued task waits for an agent that has just gone": [
        WAS_QUEUED | {"agent_ready": False},
        (on.Recover(recovery.Resume(0, 1)), "awaiting_agent", do.AwaitAgent(4_000)),
    ],
    "a queued task never expires": [
        *DEQUEUED,
        (ends(Close.UNREACHABLE), "awaiting_agent", do.AwaitAgent(4_000)),
        (on.AgentChecked(False), "holding", *HOLD),
        orphans("agent_gone", {"unsent": True}),
    ],
    "a busy agent puts a task back for as long as it asks": [
        {"is_limited": True},
        *SENT,
        fails(busy=True, retry_after_ms=7_000),
        (on.Probed(), "releasing", do.Enqueue(7_000), DETACH, do.AwaitCommit()),
    ],
    "a busy agent that names no time puts a task back for longer each time": [
        *DEQUEUED,
        fails(busy=True),
        (on.Probed(), "releasing", do.Enqueue(800), DETACH, do.AwaitCommit()),
    ],
    "a task is not put back after a call": [
        *DEQUEUED,
        {"has_called": True},
        fails(busy=True),
        (on.Probed(), "done", do.EndTask(FAILED, "The agent ended the task with error -32603: no"), DETACH),
    ],
    "a queued task whose id the agent refuses is no task": [
        *DEQUEUED,
        {"has_chosen_id": True},
        fails(error={"code": -32001}),
        (on.Probed(), "done", do.ReplyError({"code": -32001}), DETACH),
    ],
    "a task whose token has expired in the queue asks for another": [
        *DEQUEUED,
        fails(refuses_caller=True),
        (on.Probed(), "suspended", do.AskForCredentials(), DETACH),
    ],
    "with a limit, an answer that a busy agent refuses is sent again": [
        *ANSWERED,
        {"is_limited": True},
        fails(busy=True, retry_after_ms=7_000),
        (on.Probed(), "backing_off", do.Sleep(7_000)),
        FULL,
        (on.Slept(), "queued", do.AwaitSlot()),
    ],
    # Losing the fence.
    "a superseded owner cancels a run that is not followed": [
        *SUPERSEDED,
        (on.Succeeded(False), "released", do.CancelRun()),
    ],
    "a superseded owner leaves a run that is followed": [*SUPERSEDED, (on.Succeeded(True), "released")],
    "a lost fence cuts the wait for calls short": [
        *HANDING_OVER,
        (on.Fenced(), "superseded", ZOMBIE, do.WatchJournal()),
    ],
    "a waiting task is forgotten with its fence": [*WAITING, (on.Fenced(), "released")],
}
