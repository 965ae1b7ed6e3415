"""The model requests of one run: which recording answers each, and what the provider gets in place of the others.

A task's ``bound`` entries tell the conversation's next task what to mend, in their member ``splices``:

- ``tasks``: those that have run more than once, oldest first.
- ``lost``: for each new process that lacked the conversation, oldest first, the ``task`` and the ``turn`` that it
  has begun with, and the task ``before`` that. With ``is_later``, that one was not the conversation's first.
  With ``is_shared``, it may be another conversation's, since the agent keeps one history for all.
  With ``is_unproved``, it may be another caller's, and is never spliced in.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from bridge.jsontext import Json
from bridge.resume import splices
from bridge.resume.loops import Loop, ModelCall, TaskLoops, is_same_agent
from bridge.resume.places import Places
from bridge.resume.splices import Splice
from bridge.resume.transcript import Reply, Transcript

TASKS_MAX: Final = 32
"""How many of a conversation's tasks are mended. An agent has compacted or forgotten older ones."""

LOSSES_MAX: Final = 4


def with_tasks(member: Json, tasks: Sequence[str]) -> Json:
    """Returns the member ``splices`` with further tasks."""
    known = [*dict.fromkeys([*member.get("tasks", ()), *tasks])]
    return member | {"tasks": known[-TASKS_MAX:]} if known else member


def with_loss(member: Json, loss: Json) -> Json:
    """Returns the member ``splices`` with a further loss."""
    known = [earlier for earlier in member.get("lost", ()) if earlier != loss]
    return member | {"lost": [*known, loss][-LOSSES_MAX:]}


class Match(Enum):
    """How a request has found its recording."""

    EXACT = auto()
    LOOSE = auto()  # it differs in values that are known to vary, and that the model may need as they are now
    PLACE = auto()


class Lost(NamedTuple):
    """The turn before a new process's first, and that one's message.

    Attributes:
        is_sent: the agent sends its model earlier turns, as far as is known. Otherwise it has none to lose.
        is_shared: its conversations share one history.
        is_unproved: it may be another caller's.
    """

    loops: Sequence[Loop]
    message: str
    is_sent: bool = True
    is_shared: bool = False
    is_unproved: bool = False

    @classmethod
    def of(cls, task: TaskLoops, before: TaskLoops, loss: Json) -> Lost:
        """Reads an item of ``lost``, given the loops of the tasks that it names."""
        turn = loss["turn"]
        last = turn - 1 if before is task else before.turn
        loops, own = (
            [loop for loop in each if loop.checkpoint.quotes(loop.message)]
            for each in (before.of_turn(last), task.of_turn(turn))
        )
        later = own or (loops if loss.get("is_later") or last > 0 else [])
        is_sent = not later or any(map(splices.has_history, later))
        return cls(
            loops, "".join(task.messages[turn : turn + 1]), is_sent, "is_shared" in loss, "is_unproved" in loss
        )

    def is_missing_from(self, request: Transcript) -> bool:
        """Returns whether a request lacks it, although it would have it alone."""
        loops = self.loops_for(request)
        return self.is_sent and bool(loops) and not any(splices.remembers(request, loop) for loop in loops)

    def loops_for(self, request: Transcript) -> list[Loop]:
        """Returns those of its loops that a request may go on from."""
        return [loop for loop in self.loops if is_same_agent(loop.checkpoint, request)]


@dataclass
class _Given:
    call: ModelCall
    asked: Transcript
    match: Match
    keeps_settings: bool
    splice: Splice | None = None


class RunRequests:
    """Follows one run through its task's loops.

    Args:
        task: the loops of the task's own journal.
        is_open: see ``Places``.
        earlier: the conversation's other tasks that are mended.
        losses: the histories that the agent may lack, oldest first.
    """

    def __init__(
        self, task: TaskLoops, is_open: Callable[[int], bool], earlier: Sequence[TaskLoops], losses: Sequence[Lost]
    ) -> None:
        self.task, self.places, self._earlier, self._losses = task, Places(task, is_open), earlier, losses
        self._given: dict[Loop, _Given] = {}

    def note_taken(self, call: int, request: Transcript, match: Match, *, keeps_settings: bool = False) -> None:
        """Notes that a request has taken a recording, with or without an answer."""
        if (found := self.places.find(call)) is not None:
            loop, taken = found
            self.places.note_given(call)
            self._given.pop(loop, None)
            if self.task.is_exact(loop) and (match is not Match.EXACT or taken.is_spliced):
                self._given[loop] = _Given(
                    taken, request, Match.PLACE if taken.is_spliced else match, keeps_settings
                )

    def unanswered(self, request: Transcript) -> Splice | None:
        """Returns the splice of a recorded call without an answer, if a request or its last try has taken that."""
        for loop, given in self._given.items():
            if given.call.reply is None and _is_needed(given, request) and _is_retry(request, given.asked):
                splice = self._splice(loop, given)
                return splice if splice is not None and splice.reply is None else None
        return None

    def _splice(self, loop: Loop, given: _Given) -> Splice | None:
        if given.splice is None and (recorded := self.task.request(given.call)) is not None:
            handed = {name for call in self.places.given(loop) for name in (call.reply or Reply()).ids}
            has_skipped = any(call.call in self.task.skipped for call in loop.calls)
            has_note = has_skipped and not any(map(splices.is_noted, recorded.last_round))
            given.splice = Splice(recorded, given.asked, given.call.reply, handed, has_note, given.keeps_settings)
        return given.splice

    def for_provider(self, request: Transcript, turn: int, *, is_rerun: bool) -> Transcript:
        """Returns what to send for a request without a recording. That may be the request itself."""
        for loop, given in reversed(self._given.items()):
            splice = self._splice(loop, given) if _is_needed(given, request) else None
            if splice is not None and (continued := splice.applied(request)) is not None:
                return continued
        for task in [*self._earlier, self.task] if is_rerun else self._earlier:
            for loop in task.loops:
                is_current = task is self.task and loop.turn == turn
                is_exact = is_current and bool(self.places.given(loop)) and loop not in self._given
                if not is_exact:
                    request = splices.mended(request, loop, task.skipped, is_current=is_current)
            for message in task.messages:
                request = splices.without_doubled_message(request, message)
        for lost in reversed(self._losses):
            if not lost.is_unproved and lost.is_missing_from(request):
                loop = lost.loops_for(request)[-1]
                request = splices.with_history(request, loop, lost.message, is_first=lost.is_shared)
        return request

    def remembers(self, request: Transcript) -> bool | None:
        """Returns whether a request has the turn before the last loss; None if it is a side call."""
        if not (self._losses and self._losses[-1].loops_for(request)):
            return None
        return not self._losses[-1].is_missing_from(request)


def _is_needed(given: _Given, request: Transcript) -> bool:
    return given.match is not Match.LOOSE or splices.has_signed_reasoning(request.items)


def _is_retry(request: Transcript, first: Transcript) -> bool:
    is_alike = (len(request.items), request.last_text) == (len(first.items), first.last_text)
    return is_alike and is_same_agent(first, request)
