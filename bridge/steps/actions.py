"""What the step machine asks its driver to do, and what it tells it of a re-run."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from bridge.jsontext import Json
from bridge.steps.inputs import Request
from bridge.steps.records import Recording


@dataclass(frozen=True, slots=True)
class Action:
    """An action for the run as a whole."""


@dataclass(frozen=True, slots=True)
class Append(Action):
    """Appends an entry that nothing waits for."""

    body: Json


@dataclass(frozen=True, slots=True)
class SetTimer(Action):
    """Replaces the timer with one that feeds ``Timer`` at this value of ``Facts.now_ms``."""

    at_ms: int


@dataclass(frozen=True, slots=True)
class Verdict(Action):
    """The next thing to do for one request. Its entry must be appended before any other, if it has one."""

    request: Request


@dataclass(frozen=True, slots=True)
class Load(Verdict):
    """Reads a recording's outcome, and feeds ``Loaded`` or ``Unusable``."""

    recording: Recording
    is_failure: bool


@dataclass(frozen=True, slots=True)
class Replay(Verdict):
    """Commits the ``replayed`` entry, gives the agent the outcome, and feeds ``Delivered``."""

    entry: Json


@dataclass(frozen=True, slots=True)
class Stall(Verdict):
    """Commits the entry, gives the agent the stored start of the answer if it had one, and awaits a verdict."""

    entry: Json


@dataclass(frozen=True, slots=True)
class Prepare(Verdict):
    """Does what must precede an intent, and feeds ``Prepared``.

    Attributes:
        near: the recordings to compare the step with.
        may_send: False if it is going to be held or refused.
        reattach: the earlier try to continue, if that is possible.
    """

    near: Sequence[Recording]
    may_send: bool
    reattach: Recording | None = None


@dataclass(frozen=True, slots=True)
class Send(Verdict):
    """Commits the intent, carries the step out, and feeds ``Finished``."""

    intent: Json


@dataclass(frozen=True, slots=True)
class Record(Verdict):
    """Commits the entry of an outcome, or of an escalation. The agent or the step goes on only afterwards."""

    entry: Json


@dataclass(frozen=True, slots=True)
class Hold(Verdict):
    """Appends the entries, and puts the task in review."""

    entries: Sequence[Json]


@dataclass(frozen=True, slots=True)
class Refuse(Verdict):
    """Gives the agent an error with this code. With ``stops``, the run is given up first, and fails for a cap."""

    code: str
    text: str
    stops: bool = False


@dataclass(frozen=True, slots=True)
class Close(Verdict):
    """Ends the request without anything more: breaks a step's connection, or lets a turn end."""


class Progress(NamedTuple):
    """How far a re-run has come, by positions in the journal.

    Attributes:
        asked_at, asked_ms: the position and the wall-clock time of the newest intent that it has repeated.
        given_ms, given_target: the wall-clock time and the target of the newest outcome that it has been given.
        due_at: the oldest intent, outcome or client's answer that it has yet to repeat. 0 during a replay.
        unseen_at: the newest outcome that an earlier run never got. It is ``inf`` if a step has none.
        has_sent: it has sent a step.
        has_redone: some work has really run again.
    """

    asked_at: int = 0
    asked_ms: int = 0
    given_ms: int = 0
    given_target: str = ""
    due_at: float = inf
    unseen_at: float = 0
    has_sent: bool = False
    has_redone: bool = False

    @property
    def is_behind(self) -> bool:
        """Whether the run is still repeating recorded steps."""
        return self.due_at < inf and not self.has_sent
