"""The actions that the run machine asks its driver to carry out, in order.

At most one ``Operation`` is in progress, and it ends with exactly one input. Another operation, ``Stop`` or
``Detach`` aborts it, and an aborted operation never replies. Other actions take effect at once or run beside it.

``Restore`` and ``Send`` check the task's files. ``FinishTurn``, ``ReadTask`` and ``Complete`` check them too, and
that a turn leaves no effect unused, unless ``checks`` is off. A failed check replies ``InDoubt``.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from bridge.jsontext import Json
from bridge.run.inputs import Input
from bridge.run.state import Request


class Action:
    """The base class of all actions."""

    __slots__ = ()


class Operation(Action):
    """An action that the machine waits for."""

    __slots__ = ()


# --- Operations. -------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Prepare(Operation):
    """Sets up the reconciliation of a re-run, and waits until memory allows it. Replies ``Prepared``."""


@dataclass(frozen=True, slots=True)
class AwaitAgent(Operation):
    """Waits up to ``ms`` for a ready agent, here or at another sidecar. Replies ``AgentChecked``."""

    ms: int


@dataclass(frozen=True, slots=True)
class AwaitSlot(Operation):
    """Waits for a slot, ahead of all new tasks. Replies ``SlotGranted``. The slot is freed at the next rest."""


@dataclass(frozen=True, slots=True)
class Bind(Operation):
    """Appends the request's ``bound`` entry. Replies ``Committed`` once it is durable and the lease is live."""

    request: Request


@dataclass(frozen=True, slots=True)
class Restore(Operation):
    """Gives the agent the earlier turns that it lacks. Replies ``Restored`` if the lease is still live."""

    request: Request


@dataclass(frozen=True, slots=True)
class Send(Operation):
    """Sends the request's message, and goes on like ``ReadStream``.

    Attributes:
        watch_server: first note the processes that listen at the agent's port, which is slow.
    """

    request: Request
    watch_server: bool = False


@dataclass(frozen=True, slots=True)
class Subscribe(Operation):
    """Subscribes to the run, and goes on like ``ReadStream``."""


@dataclass(frozen=True, slots=True)
class ReadStream(Operation):
    """Appends the stream's next events. Replies ``Events``, ``TurnEnding``, ``StreamEnded`` or an outcome.

    The outcomes are ``Ended``, ``QuestionRepeated``, ``Continued``, ``EffectUnknown`` and ``Misdirected``.
    Each ends the stream.
    """


@dataclass(frozen=True, slots=True)
class FinishTurn(Operation):
    """Appends the event that ends the turn. Replies ``Events``, ``ResultUnread`` or an outcome.

    Attributes:
        read_task: first read the agent's stored Task, and append what the stream lacked.
        pause_ms: wait this long before the read.
    """

    read_task: bool
    pause_ms: int = 0
    checks: bool = True


@dataclass(frozen=True, slots=True)
class Probe(Operation):
    """Checks whether the agent lives and, given a message, whether it hides the task. Replies ``Probed``."""

    message: Request | None = None


@dataclass(frozen=True, slots=True)
class ReadTask(Operation):
    """Reconciles the agent's Task with the journal.

    Replies ``TaskRead``, ``TaskMissing``, ``ReadFailed`` or an outcome.
    """

    undelivered: tuple[Request, ...] = ()
    checks: bool = True


@dataclass(frozen=True, slots=True)
class Sleep(Operation):
    """Replies ``Slept`` after ``ms``."""

    ms: int


@dataclass(frozen=True, slots=True)
class AwaitDrain(Operation):
    """Waits up to ``agent.exit_wait_s`` for this sidecar to be stopped as well. Replies ``Slept``."""


@dataclass(frozen=True, slots=True)
class Complete(Operation):
    """Completes the task with the output that it has. Replies ``Ended``."""

    checks: bool = True


@dataclass(frozen=True, slots=True)
class DeadLetter(Operation):
    """Fails a task that cannot run again; ``last`` says why its last run was lost. Replies ``Ended``."""

    last: str = ""


@dataclass(frozen=True, slots=True)
class Redirect(Operation):
    """Moves the first message and its client to another task. Replies ``Ended``."""

    task: str


@dataclass(frozen=True, slots=True)
class AppendResolution(Operation):
    """Cancels the agent's run and then appends ``resolved``. Replies ``Committed``."""

    resolution: Json
    inbox: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class AwaitCommit(Operation):
    """Replies ``Committed`` when the journal is durable, but no sooner than ``pause_ms``."""

    pause_ms: int = 0


@dataclass(frozen=True, slots=True)
class WatchJournal(Operation):
    """Reads the next owner's entries until ``rules.successor_reattached`` can tell. Replies ``Succeeded``."""


# --- Appends. They do not wait for the commit. -------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class EndTask(Action):
    """Appends a terminal status written by the sidecar."""

    state: str
    text: str


@dataclass(frozen=True, slots=True)
class ReplyError(Action):
    """Answers a first message that never became a task with an error."""

    error: Json


@dataclass(frozen=True, slots=True)
class Expire(Action):
    """Answers a first message that reached no agent, so that the client may send it again."""

    reason: str


@dataclass(frozen=True, slots=True)
class RefuseMessage(Action):
    """Withdraws a later message, and gives its sender the error."""

    request: Request
    error: Json


@dataclass(frozen=True, slots=True)
class Suspend(Action):
    """Appends ``suspended``: the task keeps waiting for its client in this A2A state."""

    state: str


@dataclass(frozen=True, slots=True)
class AskForCredentials(Action):
    """Suspends the task as auth-required, because the agent refuses the stored credentials."""


@dataclass(frozen=True, slots=True)
class KeepResult(Action):
    """Appends the event that would have completed the task as a working status, to keep its content."""


@dataclass(frozen=True, slots=True)
class ReleaseClients(Action):
    """Ends the responses that wait for this turn. The task stays open."""


@dataclass(frozen=True, slots=True)
class Orphan(Action):
    """Appends ``orphaned``."""

    reason: str
    fields: Json = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Enqueue(Action):
    """Appends the entries that put the task into the durable queue, and takes back a run that was bound.

    Attributes:
        pause_ms: how long it must stay there.
        home: the sidecar that should take it.
    """

    pause_ms: int = 0
    home: str = ""


@dataclass(frozen=True, slots=True)
class Review(Action):
    """Appends ``review``."""

    body: Json


@dataclass(frozen=True, slots=True)
class ReviewCalls(Action):
    """Appends a ``review`` of the calls that ``Facts.has_unsettled_calls`` has found."""


@dataclass(frozen=True, slots=True)
class NoteDrain(Action):
    """Records that this sidecar is shutting down, so that losing the run costs no attempt."""


# --- Background actions. -----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Forward(Action):
    """Sends a message beside the stream once it is durable, and appends the response. Replies ``Forwarded``."""

    request: Request


@dataclass(frozen=True, slots=True)
class SendCancel(Action):
    """Passes the cancel on once it is durable, and appends the response. Replies ``CancelSent`` or ``Ended``."""


@dataclass(frozen=True, slots=True)
class CancelRun(Action):
    """Asks the agent to stop a run whose output is no longer wanted."""


@dataclass(frozen=True, slots=True)
class HoldCalls(Action):
    """Lets the run's recorded calls in flight finish, which may take minutes. Replies ``CallsHeld``."""


@dataclass(frozen=True, slots=True)
class SetTimer(Action):
    """Delivers an input after ``ms``. It replaces the timer for an equal input."""

    ms: int
    input: Input


# --- The driver's own resources. ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Attach(Action):
    """Lets the run make calls through the recording proxy."""


@dataclass(frozen=True, slots=True)
class CountRun(Action):
    """Takes a slot for a run that is at work already, even above the limit."""


@dataclass(frozen=True, slots=True)
class CloseStream(Action):
    """Closes the stream. The operation that reads it still delivers the events that have arrived."""


@dataclass(frozen=True, slots=True)
class Stop(Action):
    """Aborts the operation in progress."""


@dataclass(frozen=True, slots=True)
class Detach(Action):
    """Aborts the operation, the timers and ``HoldCalls``, closes the stream, and undoes ``Attach``.

    Attributes:
        alive: the agent may still be at work, so the proxy must refuse the run's calls.
    """

    alive: bool = False


@dataclass(frozen=True, slots=True)
class Abandon(Action):
    """Gives up the journal. Nothing more is written to it."""


@dataclass(frozen=True, slots=True)
class NoteNoStore(Action):
    """Sets ``Facts.stores_results`` to False."""


@dataclass(frozen=True, slots=True)
class Warn(Action):
    """Logs and counts a problem that has this stable code."""

    code: str
    detail: str


@dataclass(frozen=True, slots=True)
class Deliver(Action):
    """Delivers an input after the other actions, before any other input."""

    input: Input
