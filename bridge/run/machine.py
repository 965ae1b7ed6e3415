"""The table of the run machine, and the function that applies it.

To add a state, name it in ``state.RunPhase``, give it an operation in ``actions`` and a reply in ``inputs``, and
add it to a group and a row here. The group gives it the rows for cancels, handovers and the loss of the fence.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from bridge.errors import IllegalTransition
from bridge.lifecycle.states import FINAL, State
from bridge.run import inputs as on
from bridge.run import transitions as to
from bridge.run.state import AT_REST, Facts, Run, RunPhase
from bridge.run.transitions import Step


class Row(NamedTuple):
    """The handling of some inputs in some states.

    Attributes:
        targets: the other states to which the handler may lead.
    """

    states: frozenset[RunPhase]
    inputs: tuple[type[on.Input], ...]
    handler: Callable[[Run, Any, Facts], Step]
    targets: frozenset[RunPhase]


def _phases(names: str) -> frozenset[RunPhase]:
    return frozenset(RunPhase[name] for name in names.split())


# The groups partition the states in which an operation is in progress.
STARTING: Final = _phases("PREPARING AWAITING_AGENT QUEUED COMMITTING RESTORING")
FOLLOWING: Final = _phases("STREAMING FINISHING ASKED REATTACHING BACKING_OFF")
CHECKING: Final = _phases("PROBING AGENT_LOST")
GIVING_UP: Final = _phases("HOLDING CLOSING")
CONCLUDING: Final = _phases("CANCELLING ENDING")
LEAVING: Final = _phases("RELEASING SUPERSEDED")

ACTIVE: Final = STARTING | FOLLOWING | CHECKING
OWNED: Final = ACTIVE | GIVING_UP | CONCLUDING

GROUPS: Final = {
    "STARTING": STARTING, "FOLLOWING": FOLLOWING, "CHECKING": CHECKING, "GIVING_UP": GIVING_UP,
    "CONCLUDING": CONCLUDING, "LEAVING": LEAVING, "ACTIVE": ACTIVE, "OWNED": OWNED, "AT_REST": AT_REST,
}  # fmt: skip

COMMANDS: Final = (
    on.Start, on.Recover, on.Message, on.Answer, on.Cancel, on.Abort, on.Stalled, on.AgentHung, on.CallUnsettled,
    on.HandOver, on.Draining, on.Resolve, on.Fenced, on.Ended, on.Crashed, on.CliKilled,
)  # fmt: skip
BACKGROUND: Final = (
    on.CallsHeld,
    on.Forwarded,
    on.TurnClosing,
    on.CancelSent,
    on.CancelTimeout,
    on.CloseTimeout,
    on.QuietTimeout,
)
"""These and the commands may arrive at any time. A state that has no row for one ignores it."""


def _states(names: str) -> frozenset[RunPhase]:
    """Parses names of states and groups. A leading minus removes a state."""
    states: frozenset[RunPhase] = frozenset()
    for name in names.split():
        named = GROUPS.get(name) or _phases(name.lstrip("-"))
        states = states - named if name.startswith("-") else states | named
    return states


def _row(
    states: str,
    inputs: type[on.Input] | Iterable[type[on.Input]],
    handler: Callable[[Run, Any, Facts], Step],
    targets: str = "",
) -> Row:
    return Row(_states(states), (inputs,) if isinstance(inputs, type) else (*inputs,), handler, _states(targets))


_READING = "STREAMING FINISHING ASKED REATTACHING"
_DETOURS = (on.QuestionRepeated, on.Continued)
_STREAM_STOPS = (on.StreamEnded, *_DETOURS)
_EXITS = "RELEASING PREPARING REVIEW SUSPENDED IDLE"

TABLE: Final = (
    # Starting a request.
    _row("IDLE SUSPENDED", on.Start, to.start, "COMMITTING QUEUED AWAITING_AGENT PREPARING REVIEW"),
    _row("IDLE SUSPENDED", on.Recover, to.recover, "STARTING REVIEW ENDING RELEASING DONE -RESTORING"),
    _row("REVIEW", on.Recover, to.recover_review),
    _row("PREPARING", on.Prepared, to.prepared, "COMMITTING QUEUED AWAITING_AGENT"),
    _row(
        "AWAITING_AGENT", on.AgentChecked, to.agent_checked, "COMMITTING QUEUED HOLDING AGENT_LOST RELEASING DONE"
    ),
    _row("QUEUED", on.SlotGranted, to.slot_granted, "COMMITTING"),
    _row("COMMITTING", on.Committed, to.committed, "RESTORING STREAMING REATTACHING REVIEW"),
    _row("RESTORING", on.Restored, to.restored, "STREAMING"),
    # Following a stream.
    _row("STREAMING FINISHING ASKED", on.Events, to.events, "STREAMING ASKED"),
    _row("STREAMING", on.TurnEnding, to.turn_ending, "FINISHING"),
    _row("ASKED GIVING_UP CANCELLING", on.TurnEnding, to.turn_ending),
    _row("FINISHING ASKED", on.ResultUnread, to.result_unread, "FINISHING HOLDING SUSPENDED DONE"),
    _row("GIVING_UP CANCELLING", on.ResultUnread, to.result_unread, "DONE"),
    _row("OWNED IDLE SUSPENDED REVIEW", on.Ended, to.ended, "DONE RELEASING IDLE"),
    _row(_READING, on.QuestionRepeated, to.question_repeated, "COMMITTING QUEUED"),
    _row(_READING, on.Continued, to.continued, "COMMITTING"),
    _row(f"{_READING} HOLDING", on.EffectUnknown, to.effect_unknown, "HOLDING"),
    _row("CLOSING", on.EffectUnknown, to.effect_unknown, "REVIEW"),
    _row(f"{_READING} RESTORING ENDING HOLDING", on.InDoubt, to.in_doubt, "HOLDING"),
    _row("CLOSING", on.InDoubt, to.in_doubt, "REVIEW"),
    _row("CANCELLING", on.InDoubt, to.overrule_doubt),
    _row("STREAMING FINISHING GIVING_UP CANCELLING", on.Misdirected, to.misdirected, "ENDING"),
    # Messages and answers.
    _row("ACTIVE GIVING_UP", on.Message, to.message),
    _row("OWNED", on.TurnClosing, to.turn_closing),
    _row("SUSPENDED", on.Message, to.late_message),
    _row("ACTIVE GIVING_UP", on.Forwarded, to.forwarded),
    _row("SUSPENDED", on.Forwarded, to.forwarded, "COMMITTING QUEUED"),
    _row("IDLE SUSPENDED", on.Answer, to.answer, "COMMITTING QUEUED PREPARING REVIEW"),
    _row("STREAMING ASKED", on.Answer, to.early_answer, "ASKED"),
    _row("ACTIVE GIVING_UP -STREAMING -ASKED", on.Answer, to.early_answer),
    _row("ASKED", (on.CloseTimeout, on.Stalled, on.AgentHung), to.close_stream),
    _row("ASKED", on.StreamEnded, to.question_closed, "SUSPENDED COMMITTING"),
    # A stream that ends before its turn.
    _row(
        "STREAMING", on.StreamEnded, to.stream_ended,
        "REATTACHING BACKING_OFF PROBING AWAITING_AGENT AGENT_LOST HOLDING SUSPENDED DONE",
    ),
    _row(
        "PROBING", on.Probed, to.probed,
        "COMMITTING QUEUED AWAITING_AGENT REATTACHING BACKING_OFF AGENT_LOST HOLDING SUSPENDED ENDING RELEASING "
        "DONE",
    ),
    # Reattaching.
    _row("REATTACHING", on.TaskRead, to.task_read,
         "STREAMING COMMITTING QUEUED SUSPENDED HOLDING ENDING BACKING_OFF"),
    _row("REATTACHING", on.TaskMissing, to.task_missing, "HOLDING ENDING SUSPENDED DONE"),
    _row("REATTACHING", on.ReadFailed, to.read_failed, "BACKING_OFF AGENT_LOST SUSPENDED DONE"),
    _row("BACKING_OFF", on.Slept, to.backed_off, "REATTACHING COMMITTING QUEUED"),
    _row("FOLLOWING", on.QuietTimeout, to.quiet_timeout),
    # Giving a run up.
    _row("AGENT_LOST", on.Slept, to.agent_exited, "HOLDING"),
    _row("ACTIVE -ASKED", on.AgentHung, to.agent_hung, "HOLDING"),
    _row("ACTIVE", on.CliKilled, to.cli_killed, "HOLDING"),
    _row("HOLDING", on.CliKilled, to.drop_stream),
    _row("FOLLOWING RESTORING -ASKED", on.Stalled, to.stalled, "HOLDING"),
    _row("ACTIVE", on.CallUnsettled, to.call_unsettled, "HOLDING"),
    _row("ACTIVE", on.HandOver, to.hand_over, "HOLDING"),
    _row("GIVING_UP", on.HandOver, to.hand_over_instead),
    _row("AT_REST -RELEASED", on.HandOver, to.release, "RELEASING"),
    _row("ACTIVE GIVING_UP", on.Draining, to.note_drain),
    _row("GIVING_UP", on.Events, to.read_on),
    _row("HOLDING", _STREAM_STOPS, to.stream_stopped),
    _row("HOLDING", on.CallsHeld, to.calls_held, f"CLOSING {_EXITS}"),
    _row("CLOSING", (*_STREAM_STOPS, on.CliKilled), to.closed, "RELEASING REVIEW SUSPENDED IDLE"),
    _row("REVIEW", on.Resolve, to.resolve, "RELEASING"),
    _row("RELEASING", on.Committed, to.released, "RELEASED"),
    _row("ACTIVE CONCLUDING", on.Crashed, to.crashed, "HOLDING"),
    _row("GIVING_UP LEAVING AT_REST -RELEASED", on.Crashed, to.abandon, "RELEASED"),
    # Cancelling.
    _row("FOLLOWING", on.Cancel, to.cancel_run, "CANCELLING"),
    _row("STARTING CHECKING GIVING_UP IDLE SUSPENDED REVIEW", on.Cancel, to.cancel, "CANCELLING"),
    _row("CANCELLING", on.CancelSent, to.cancel_sent, "DONE"),
    _row("CANCELLING", on.Events, to.cancel_events),
    _row("CANCELLING", (on.StreamEnded, on.Slept), to.cancel_poll, "DONE"),
    _row("CANCELLING", (on.TaskRead, on.ReadFailed), to.cancel_pause),
    _row("CANCELLING", (on.CancelTimeout, on.TaskMissing, on.EffectUnknown, *_DETOURS), to.canceled, "DONE"),
    _row("OWNED IDLE SUSPENDED REVIEW", on.Abort, to.abort, "DONE"),
    # Losing the fence.
    _row("OWNED RELEASING", on.Fenced, to.fenced, "SUPERSEDED RELEASED"),
    _row("AT_REST -RELEASED", on.Fenced, to.fenced_at_rest, "RELEASED"),
    _row("SUPERSEDED", on.Succeeded, to.succeeded, "RELEASED"),
)  # fmt: skip

ROWS: Final = {(state, kind): row for row in TABLE for state in row.states for kind in row.inputs}


def initial(state: State) -> Run:
    """Returns the state of a new owner of a journal."""
    if state in FINAL:
        return Run(RunPhase.DONE)
    return Run({State.SUSPENDED: RunPhase.SUSPENDED, State.REVIEW: RunPhase.REVIEW}.get(state, RunPhase.IDLE))


def step(run: Run, event: on.Input, facts: Facts) -> Step:
    """Returns the next state, and the actions that the driver must carry out in order before the next input.

    Raises:
        IllegalTransition: the input replies to an operation that is not in progress.
    """
    row = ROWS.get((run.phase, type(event)))
    if row is None:
        if isinstance(event, COMMANDS + BACKGROUND):
            return run, []
        raise IllegalTransition(f"input {type(event).__name__} in run state {run.phase} is not allowed")
    new, actions = row.handler(run, event, facts)
    assert new.phase is run.phase or new.phase in row.targets, f"{row.handler.__name__} led to {new.phase}"
    return new, actions
