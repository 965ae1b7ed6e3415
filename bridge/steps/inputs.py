"""What the step machine is told: the state of a request, the facts about its run, and the events."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Literal, NamedTuple

from bridge.jsontext import Json
from bridge.steps.model import Outcome, Step
from bridge.steps.records import Recording


class Policy(NamedTuple):
    """What a run may do. A fork needs none of its own: its copies say which effects are withheld.

    Attributes:
        on_divergence: the option ``record.on_divergence``.
        max_tokens: the option ``record.max_tokens``.
        sends: False for a run that may only replay: a rehearsal, a restored turn or a test.
    """

    on_divergence: Literal["review", "refuse", "send"] = "review"
    max_tokens: int = 0
    sends: bool = True


class Facts(NamedTuple):
    """The run at the moment of an event.

    Attributes:
        now_ms: a monotonic clock.
        wall_ms: the clock of the journal's entries.
        position: that of the journal's next entry.
        tokens: the task's spend.
        is_halting: the run is about to be given up.
        owes_question: an earlier run asked a question that the client has answered, and this run has not yet.
        from_turn: the run began with the client's last answer.
        objection: why its next live effect needs a review, or "".
    """

    now_ms: int
    wall_ms: int
    position: int
    policy: Policy = Policy()
    tokens: int = 0
    is_halting: bool = False
    owes_question: bool = False
    from_turn: bool = False
    objection: str = ""


class Phase(Enum):
    """The state of a request."""

    NEW = auto()
    WAITING = auto()  # for the steps that came before it in the journal
    LOADING = auto()  # its recording is being read
    REPLAYING = auto()
    STALLING = auto()  # until the agent hangs up, as it did before
    PREPARING = auto()
    SENT = auto()
    ENDING = auto()  # it stands for the end of a turn, which waits for unused effects
    DONE = auto()


@dataclass(eq=False, slots=True)
class Request:
    """One step that the agent waits for. Only the machine changes it.

    Attributes:
        overspent: the reason why the task may pay for nothing more, or "".
        earlier: the recording that it has taken: its answer, or an earlier try.
        own: its recording, once it is sent.
        escalates: see ``Escalating``.
        hold: the reason for which it is going to be held, or "".
        objection: the first of ``Facts`` that it has met. That stands, however long the request waits.
        in_doubt: an earlier try may have happened, so a failure of this one proves nothing.
        hides_try: the run knows nothing of that try.
        in_own_session: it is sent in the run's own session, because the earlier run's is lost.
        answers: for the end of a turn, see ``TurnEnding``.
        replaced_ids: the ids that its step has in place of its recording's.
        until_ms: when it stops stalling, or is held after its agent has hung up.
    """

    step: Step
    overspent: str = ""
    phase: Phase = Phase.NEW
    asked_ms: int = 0
    earlier: Recording | None = None
    own: Recording | None = None
    escalates: Recording | None = None
    hold: str = ""
    in_doubt: bool = False
    hides_try: bool = False
    is_delivered: bool = False
    in_own_session: bool = False
    answers: int | None = None
    until_ms: int = 0
    replaced_ids: list[str] = field(default_factory=list)
    objection: str = ""


@dataclass(frozen=True, slots=True)
class Input:
    """An event of the run as a whole."""


@dataclass(frozen=True, slots=True)
class Timer(Input):
    """The time of the last ``SetTimer`` has come."""


@dataclass(frozen=True, slots=True)
class Output(Input):
    """The run's output is about to be journalled."""


@dataclass(frozen=True, slots=True)
class RequestInput(Input):
    """An event of one request."""

    request: Request


@dataclass(frozen=True, slots=True)
class Requested(RequestInput):
    """The agent asks for a step. Without ``is_awaited`` it has hung up already, so it may be dead."""

    is_awaited: bool = True


@dataclass(frozen=True, slots=True)
class Begun(RequestInput):
    """The agent has begun a step without asking, as a run that has no recordings may in a burst."""


@dataclass(frozen=True, slots=True)
class Escalating(RequestInput):
    """A live step that was repeatable is about to have an effect. This request is decided like a new effect."""

    recording: Recording


@dataclass(frozen=True, slots=True)
class Suspected(RequestInput):
    """An effect that may be this run's may repeat a recorded one; see ``unknown_origin``."""


@dataclass(frozen=True, slots=True)
class TurnEnding(RequestInput):
    """The agent has ended a turn, and clients have not been told.

    Attributes:
        is_question: the task goes on afterwards.
        answers: how many of the client's answers the run has been given, if more are recorded.
    """

    is_question: bool = False
    answers: int | None = None


@dataclass(frozen=True, slots=True)
class Loaded(RequestInput):
    """The recording has been read. ``members`` are added to the ``replayed`` entry."""

    members: Json = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Unusable(RequestInput):
    """The recording cannot be decrypted, does not fit the request, or the agent cannot rebuild it."""


@dataclass(frozen=True, slots=True)
class Prepared(RequestInput):
    """``Prepare`` is done.

    Attributes:
        miss: the ``nearest`` recording and the ``paths`` that differ from it.
        is_attached: the step will continue its earlier try.
    """

    miss: Json | None = None
    is_attached: bool = False


@dataclass(frozen=True, slots=True)
class Finished(RequestInput):
    """A live step has an outcome. A stream may have a later one that replaces it.

    Attributes:
        members: those of the entry. An answer with ``omitted``, or a failure without ``ends``, cannot be replayed.
    """

    outcome: Outcome
    members: Json


@dataclass(frozen=True, slots=True)
class SessionLost(RequestInput):
    """The target no longer knows the earlier run's session, and the step has failed for that reason."""


@dataclass(frozen=True, slots=True)
class Enclosed(RequestInput):
    """The steps since this one began may have been made on its behalf."""


@dataclass(frozen=True, slots=True)
class Delivered(RequestInput):
    """The agent has the whole outcome. A client library would not retry one that ``is_success``."""

    is_success: bool = True


@dataclass(frozen=True, slots=True)
class HungUp(RequestInput):
    """The agent no longer waits.

    Attributes:
        saw_start: it was given the start of the answer.
        is_stream: it may have acted on that part.
    """

    saw_start: bool = False
    is_stream: bool = False


@dataclass(frozen=True, slots=True)
class Dropped(RequestInput):
    """The driver gives the request up, for example because the store has failed."""
