"""The inputs of the run machine: commands from outside, replies to its operations, and its timers."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from bridge.jsontext import Json
from bridge.lifecycle.recovery import Decision
from bridge.run.state import Request, StreamEnd


class Input:
    """The base class of all inputs."""

    __slots__ = ()


# --- Commands. They may arrive in any state. ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Start(Input):
    """A new task is committed, or the run sends its next request."""

    request: Request


@dataclass(frozen=True, slots=True)
class Recover(Input):
    """The sweep has claimed the task, which it first saw without an owner at the monotonic time ``since``."""

    decision: Decision
    since: float | None = None


@dataclass(frozen=True, slots=True)
class Message(Input):
    """A message that arrived while the task was at work was appended to the journal."""

    request: Request


@dataclass(frozen=True, slots=True)
class Answer(Input):
    """A message that arrived while the task was suspended is committed.

    Attributes:
        request: FOLLOW, or REATTACH if the agent has the message already.
        earlier: an answer to the same question that precedes it in the journal.
    """

    request: Request
    earlier: Request | None = None


@dataclass(frozen=True, slots=True)
class Cancel(Input):
    """A cancel request was appended to the journal."""


@dataclass(frozen=True, slots=True)
class Abort(Input):
    """The task must end now in this A2A state: by an operator's order, a size limit or the recording proxy."""

    state: str
    text: str


@dataclass(frozen=True, slots=True)
class Stalled(Input):
    """The run has made no progress for ``agent.progress_limit_s``."""


@dataclass(frozen=True, slots=True)
class AgentHung(Input):
    """The agent has shown no sign of life for ``agent.hang_limit_s``; ``again`` during this task."""

    again: bool = False


@dataclass(frozen=True, slots=True)
class CliKilled(Input):
    """The coding agent that does the run's work was killed from outside. The agent's own process lives.

    Attributes:
        reason: another cause for which the run is dropped in the same way, or "".
    """

    reason: str = ""


@dataclass(frozen=True, slots=True)
class CallUnsettled(Input):
    """The recording proxy holds a call that could repeat an effect."""


@dataclass(frozen=True, slots=True)
class HandOver(Input):
    """Another sidecar should take the task. ``reason`` and ``fields`` go into the ``orphaned`` entry."""

    reason: str
    fields: Json = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Draining(Input):
    """This sidecar is shutting down, and no other can take the task."""


@dataclass(frozen=True, slots=True)
class Resolve(Input):
    """An operator has resolved the review. ``inbox`` has the ids of the inbox rows that carried the order."""

    resolution: Json
    inbox: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Fenced(Input):
    """This session no longer owns the journal."""


@dataclass(frozen=True, slots=True)
class Ended(Input):
    """The terminal entry was appended, as the result of an operation or of a request beside it."""


@dataclass(frozen=True, slots=True)
class Crashed(Input):
    """An action failed with an unexpected exception."""


# --- Replies to the operation in progress. -----------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Prepared(Input):
    """A re-run may begin. It must be sent the client's unprompted messages in ``replays`` again."""

    replays: tuple[Request, ...] = ()


@dataclass(frozen=True, slots=True)
class AgentChecked(Input):
    """The wait for the agent is over: it is ready, another sidecar's is, or the time has passed."""

    ready: bool
    others_ready: bool = False


@dataclass(frozen=True, slots=True)
class SlotGranted(Input):
    """The task has a slot at the agent."""


@dataclass(frozen=True, slots=True)
class Committed(Input):
    """The entries written so far are durable."""


@dataclass(frozen=True, slots=True)
class Restored(Input):
    """The agent has the earlier turns of the conversation, or their loss is noted."""


@dataclass(frozen=True, slots=True)
class Events(Input):
    """Events were appended, and the stream can be read on. With ``new``, they were more than repetitions."""

    new: bool = True


@dataclass(frozen=True, slots=True)
class TurnEnding(Input):
    """The stream has delivered the event that ends the turn, which is not journalled yet.

    Attributes:
        has_result: the stream carried an artifact or a message.
        has_task: the agent answered with a Task, as opposed to a bare Message.
        canceled: the turn ends in the state canceled.
    """

    has_result: bool = True
    has_task: bool = True
    canceled: bool = False


@dataclass(frozen=True, slots=True)
class StreamEnded(Input):
    """The stream has no more events."""

    end: StreamEnd


@dataclass(frozen=True, slots=True)
class QuestionRepeated(Input):
    """A re-run asks a question that the client has answered, with the ``input`` body ``answer``."""

    answer: Json


@dataclass(frozen=True, slots=True)
class Continued(Input):
    """The followed task has ended, but the agent still answers a later message in another task of its own."""


@dataclass(frozen=True, slots=True)
class EffectUnknown(Input):
    """The agent cannot tell whether an effect happened. ``body`` is for the ``review`` entry."""

    body: Json


@dataclass(frozen=True, slots=True)
class InDoubt(Input):
    """A check has stopped an operation: the files are in doubt, or a re-run has left effects unused.

    The reason is in the journal, unless the run was being stopped anyway.

    Attributes:
        operation: the ``actions.Operation`` that was stopped.
    """

    operation: object


@dataclass(frozen=True, slots=True)
class Misdirected(Input):
    """The agent took the first message as input to another task, whose journal has this id."""

    task: str


class ReadError(StrEnum):
    """The reasons why the agent's Task cannot be read."""

    UNAVAILABLE = "unavailable"  # no connection
    REFUSED = "refused"  # the credentials
    TOO_LARGE = "too_large"
    UNSUPPORTED = "unsupported"  # the agent has no GetTask that the sidecar can use
    MISSING = "missing"  # it does not know the task whose turn it has just ended
    LAGGING = "lagging"  # its Task does not show that end yet
    UNTOUCHED = "untouched"  # its Task is still as it was submitted
    OTHER = "other"  # a later try may succeed


@dataclass(frozen=True, slots=True)
class ResultUnread(Input):
    """The agent's Task cannot be read at the end of a turn.

    Attributes:
        completes: the turn completes the task.
        has_result: the stream carried an artifact or a message.
        same_process: for ``MISSING`` and ``UNTOUCHED``, the stream's process has outlived this answer.
    """

    error: ReadError
    detail: str = ""
    completes: bool = True
    has_result: bool = False
    same_process: bool = False


@dataclass(frozen=True, slots=True)
class Probed(Input):
    """The result of ``Probe``.

    Attributes:
        refused: the agent's address refuses connections.
        same_process: the process that served the stream has outlived the probe.
        hidden: the agent has the task, and only hides it from the sender of the message.
        restarted: as in ``TaskMissing``.
    """

    refused: bool = False
    same_process: bool = False
    hidden: bool = False
    restarted: bool | None = None


@dataclass(frozen=True, slots=True)
class TaskRead(Input):
    """The agent has the task, and the differences from the journal were appended.

    Attributes:
        new: there were differences.
        owed: the recorded answer to the question at which the agent waits.
        missing: the messages of ``ReadTask.undelivered`` that its history lacks, unless they may have been sent.
        waits: it waits at the question that clients see.
        unconfirmed: ``owed``, if the agent may have it. Its position is 0 if clients are past its question.
    """

    new: bool = False
    owed: Json | None = None
    missing: tuple[Request, ...] = ()
    waits: bool = False
    unconfirmed: Request | None = None


@dataclass(frozen=True, slots=True)
class TaskMissing(Input):
    """The agent does not know the task.

    Attributes:
        supported: it implements GetTask.
        same_process: the process that served the stream has outlived this answer.
        restarted: a process has stopped listening at its port since ``Send.watch_server``; None if unknown.
    """

    supported: bool = True
    same_process: bool = False
    restarted: bool | None = None


@dataclass(frozen=True, slots=True)
class ReadFailed(Input):
    """The agent's Task cannot be read."""

    error: ReadError
    detail: str = ""
    timed_out: bool = False


@dataclass(frozen=True, slots=True)
class Slept(Input):
    """The pause is over."""


@dataclass(frozen=True, slots=True)
class Succeeded(Input):
    """The next owner has acted. With ``reattached``, it follows this owner's run."""

    reattached: bool


# --- Replies to background actions. They may arrive late, and are then ignored. ----------------------------------


@dataclass(frozen=True, slots=True)
class CallsHeld(Input):
    """The run has no recorded call in flight, and can send no other."""


@dataclass(frozen=True, slots=True)
class Forwarded(Input):
    """The request that carried a message beside the stream has ended, with ``error`` if the agent refused it."""

    request: Request
    error: Json | None = None


@dataclass(frozen=True, slots=True)
class TurnClosing(Input):
    """The entry that ends the turn is about to be appended, and would answer every sender that still waits.

    Attributes:
        unconfirmed: the messages that may have been sent to the run, which has shown no sign of them.
        ends_task: the entry is terminal, as opposed to a question.
    """

    unconfirmed: tuple[Request, ...] = ()
    ends_task: bool = True


@dataclass(frozen=True, slots=True)
class CancelSent(Input):
    """The agent has answered the cancel without ending the task, or has not answered in time."""


@dataclass(frozen=True, slots=True)
class CancelTimeout(Input):
    """The agent's time to end a canceled task is over."""


@dataclass(frozen=True, slots=True)
class CloseTimeout(Input):
    """The agent's time to close the stream that carried its question is over."""


@dataclass(frozen=True, slots=True)
class QuietTimeout(Input):
    """Some time has passed since a stream closed after a result."""
