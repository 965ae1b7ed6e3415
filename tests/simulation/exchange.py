"""The messages between an owner and an agent.

They also carry the ground truth, which only checkers read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from bridge.a2a.protocol.dialect import COMPLETED, ENDS_STREAM, state_of
from bridge.a2a.protocol.extension import Marks
from bridge.a2a.turns.turn_end import TurnEnd
from bridge.run.inputs import ReadError
from bridge.run.state import Close, StreamEnd, TurnShape

if TYPE_CHECKING:
    from tests.simulation.agents import Running

Json = dict[str, Any]


class Told(NamedTuple):
    """What a run says at once, and the truth about it, which only checkers look at.

    Attributes:
        event: StreamResponse.
        marks: what the durability extension says with it.
        made_before, made: content of each artifact before and after it, by the agent's id.
        said: all statuses of the run; of which it had said the first ``said_before`` before it.
        whole: nothing that it told was missed. A Task makes up for what was, but for a replacement that begins
            like what it replaced: that looks like an older Task (a documented limit).
        agent_task: the agent's id for the run.
        unsure: the marks of effects whose outcome the agent reports as unknown.
    """

    event: Json
    marks: Marks
    made_before: dict[str, list[Json]]
    made: dict[str, list[Json]]
    said: list[list[str]]
    said_before: int
    whole: bool
    agent_task: str = ""
    unsure: tuple[Json, ...] = ()

    @property
    def completes(self) -> bool:
        """Whether the event completes the task."""
        return state_of(self.event) == COMPLETED


class OtherTask(NamedTuple):
    """A stream's news that the agent works in another task of its own.

    Attributes:
        continues: the run goes on there. Otherwise the agent has taken the first message as input to that task.
    """

    name: str
    continues: bool


class Resumed(NamedTuple):
    """What a run is given at its start.

    Attributes:
        cut: state of the last checkpoint, None to begin at the beginning.
        owed: the answer to the question at which that was made.
        effects: marks of earlier runs.
    """

    cut: Json | None
    owed: Json | None
    effects: list[Json]


class Lookup(NamedTuple):
    """The answer to GetTask.

    Attributes:
        task: None if the agent does not know it, or did not answer.
        failure: why it did not answer.
        agent_life: the incarnation of the process that answered.
    """

    task: Json | None = None
    failure: ReadError | None = None
    agent_life: int = -1


class Stream:
    """The sidecar's end of a streaming request. Its items are events, Tasks, ``OtherTask`` and one ``StreamEnd``.

    Attributes:
        closed: the end has been queued, so later items are dropped.
        run: the run that it follows; only the watchdog reads it, in place of a probe.
        agent_life: the incarnation of the process that serves it.
    """

    def __init__(self) -> None:
        self.closed = False
        self.run: Running | None = None
        self.agent_life = 0
        self._items: deque[Told | Json | OtherTask | StreamEnd] = deque()
        self._reader: Callable[[Any], None] | None = None
        self._turn, self._artifacts = TurnEnd(has_task=True), set[str]()

    @property
    def shape(self) -> TurnShape:
        """The output that has been read."""
        return TurnShape(self._turn.has_result, self._turn.looks_complete, len(self._artifacts))

    def ends_turn(self, told: Told) -> bool:
        """Adds an event to ``shape``, and returns whether it ends the turn."""
        if told.marks.bare:
            return False
        self._turn.feed([told.event])
        if update := told.event.get("artifactUpdate"):
            self._artifacts.add(update["artifact"]["artifactId"])
        return state_of(told.event) in ENDS_STREAM

    def put(self, item: Told | Json | OtherTask | StreamEnd) -> None:
        """Queues an item that has arrived."""
        if not self.closed:
            self.closed = isinstance(item, StreamEnd)
            self._items.append(item)
            self.read(self._reader)

    def end(self, clean: bool) -> None:
        """Queues the end of the connection."""
        self.put(StreamEnd(Close.CLEAN if clean else Close.BROKEN))

    def read(self, reader: Callable[[Any], None] | None) -> None:
        """Passes the next item to ``reader``, now or when it arrives. None aborts the read in progress."""
        self._reader = reader
        if reader is not None and self._items:
            self._reader = None
            reader(self._items.popleft())
