"""The output that clients have been shown, folded from the journal for reconciliation.

``ShownOutput`` holds the artifacts with their agent ids and replace counts, the statuses that were not rewound,
the questions with their answers, and the last step. Journal entries and not yet journalled outcomes advance it to
the same state, so a restarted sidecar rebuilds exactly the state of its predecessor.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from bridge.a2a.protocol.dialect import (
    AUTH_REQUIRED,
    COMPLETED,
    INPUT_REQUIRED,
    TERMINAL_STATES,
    WORKING,
    final_of,
)
from bridge.a2a.reconciliation.cut import Cut, read_cut
from bridge.a2a.reconciliation.outcomes import Finish, Receipts, Reply, Show, Step
from bridge.a2a.task.artifact import Artifact
from bridge.a2a.task.listing import is_withdrawn
from bridge.a2a.task.statuses import is_bare, same_status
from bridge.entries import BoundBody, StepBody, SuspendedBody, parse_entry
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import Json, write
from bridge.lifecycle import answered
from bridge.review import resolved_receipts

_UNLOADED: Json = {}


class ShownArtifact(Artifact):
    """An artifact that clients hold.

    Attributes:
        agents: every id that an agent has had for it, oldest first.
        first_name: the name in its first chunk. Some agents name an artifact only when they replace it.
        was_withdrawn: a re-run has withdrawn it at some time, even if a later one has brought it back.
    """

    __slots__ = ("agents", "first_name", "was_withdrawn")

    def __init__(self, agent: str, chunk: Json, *, last: bool, count: int) -> None:
        super().__init__(chunk, last=last, count=count)
        self.agents = [agent]
        self.first_name: str = chunk.get("name") or ""
        self.was_withdrawn = False


@dataclass(slots=True, eq=False, repr=False)
class Question:
    """A shown status that asks the client for input.

    Attributes:
        answer: body of the ``input`` entry that answered it.
        final: the agent's A2A 0.3 flag. If it is False, the status may only have reported progress.
        refusals: the errors with which answers to it were refused.
    """

    status: Json
    answer: Json | None = None
    final: bool | None = None
    refusals: tuple[Json, ...] = ()

    def may_match(self, final: bool | None) -> bool:
        """Whether an input-required with this flag may repeat it: progress never repeats a definite question."""
        return not (final is False and self.final is True)


class ReplayedAnswer(NamedTuple):
    """The ``replayed`` member of a ``bound`` entry. It precedes the send, so the answer may never have arrived.

    Attributes:
        question: the number of the question whose recorded answer is sent.
        cursor: how many of the shown statuses the run had emitted.
        message_id: the id of the question's message as this run asked it, or "".
        timestamp: the timestamp of that question's status, or "".
    """

    question: int
    cursor: int
    message_id: str
    timestamp: str


@dataclass(slots=True, eq=False, repr=False)
class ShownOutput:
    """The output of one task that clients have been shown.

    Attributes:
        begun: clients have been shown a task.
        task_id, context_id: its public ids.
        artifacts: by public id, in the order in which they appeared.
        statuses: TaskStatus objects that were not rewound. Excludes a Task's initial bare SUBMITTED, which the
            sidecar may have generated and which every re-run repeats.
        questions: in the order in which they were asked.
        open: the last question is the current status and has no answer.
        inputs: bodies of ``input`` entries.
        unasked: the inputs since the last question that were not answers, refused, or sent before the last step.
            A run that resumes from the cut has not seen them and will not ask for them.
        unconfirmed: the inputs that were forwarded before the last step. See ``uncovered``.
        stages: the newest mark of each unprompted input, by ``answered.input_key``. They outlast their run.
        message_ids: ids of the messages that the current run has shown.
        cut: the last step.
        base: the step from which the current run began.
        turn_start: the position at the newest answer to a question.
        from_turn: the current run began at ``turn_start`` instead of the first message (see ``begin_at_turn``).
        own: public id to agent id, for the artifacts to which the current run has shown output. For these, the
            shown content equals the run's content, so no separate position is recorded.
        earlier_questions: number of questions before the current run began.
        replayable: the numbers of the questions whose answers the run may still be sent; None for all.
        forfeited: the numbers of the questions whose answers this run cannot safely replay.
        replaced: the ``forfeited`` numbers of all runs in which the client answered again. No run replays them.
        last_replay: the run's last replayed answer, unless the journal shows that the run is past it.
        run_showed_status: the current run has shown a status, so it has caught up with all of ``statuses``.
        receipts: receipts of all steps, oldest first.
        replies: Messages that were shown before any Task.
        finished: the terminal entry's kind.
        unloaded: ``unload`` has dropped content, which only ``reload`` brings back.
    """

    begun: bool = False
    task_id: str = ""
    context_id: str = ""
    artifacts: dict[str, ShownArtifact] = field(default_factory=dict)
    statuses: list[Json] = field(default_factory=list)
    status: Json | None = None
    questions: list[Question] = field(default_factory=list)
    open: bool = False
    inputs: list[Json] = field(default_factory=list)
    unasked: list[Json] = field(default_factory=list)
    message_ids: set[str] = field(default_factory=set)
    cut: Cut | None = None
    base: Cut | None = None
    turn_start: Cut | None = None
    from_turn: bool = False
    own: dict[str, str] = field(default_factory=dict)
    earlier_questions: int = 0
    run_showed_status: bool = False
    receipts: list[Any] = field(default_factory=list)
    replies: list[Json] = field(default_factory=list)
    finished: Kind | None = None
    unloaded: bool = False
    replayable: set[int] | None = None
    last_replay: ReplayedAnswer | None = None
    forfeited: set[int] = field(default_factory=set)
    replaced: set[int] = field(default_factory=set)
    unconfirmed: list[Json] = field(default_factory=list)
    stages: dict[str, answered.ForwardStage] = field(default_factory=dict)

    @classmethod
    def fold(cls, entries: Iterable[Entry]) -> ShownOutput:
        """Builds the shown output from journal entries.

        Args:
            entries: a journal from its start. A step whose body was dropped is superseded by a later one.
        """
        shown = cls()
        for entry in entries:
            if entry.body is not None:
                shown.apply(entry.kind, parse_entry(entry))
        return shown

    def apply(self, kind: Kind, body: Any) -> None:
        """Applies one journal entry. Kinds that do not affect the shown output are ignored."""
        if kind is Kind.EVENT:
            self.show(body["event"], body.get("agent"), body.get("replaces"), final=body.get("final"))
        elif kind is Kind.REWOUND:
            self.rewind(body.get("status"))
        elif kind is Kind.INPUT:
            self._input(body)
        elif kind is Kind.ANSWERED:
            self._answered(answered.decode(body))
        elif kind is Kind.BOUND:
            self._bound(body)
        elif kind is Kind.STEP:
            self._step(body)
        elif kind is Kind.SUSPENDED:
            self._suspended(body)
        elif kind is Kind.RESOLVED:
            self.receipts = resolved_receipts(self.receipts, body.get("effects") or ())
        elif kind in TERMINAL and self.finished is None:  # later terminal entries only seal the first
            self.finished = kind
            if "event" in body and kind is not Kind.REPLY:
                self.show(body["event"])

    def apply_outcome(self, outcome: Show | Step | Receipts | Finish | Reply) -> None:
        """Applies an outcome that is about to be journalled."""
        if isinstance(outcome, Show):
            self.show(outcome.event, outcome.agent, outcome.replaces, final=final_of(outcome.event))
        elif isinstance(outcome, Step):
            self.receipts += outcome.receipts
            self.step(outcome.state, [*outcome.receipts], outcome.position)
        elif isinstance(outcome, Receipts):
            self.receipts += outcome.receipts
        elif isinstance(outcome, Finish):
            self.apply(outcome.kind, {"event": outcome.event})
        else:
            self.apply(Kind.REPLY, {})

    def show(
        self, event: Json, agent: str | None = None, replaces: int | None = None, *, final: bool | None = None
    ) -> None:
        """Records that clients have been shown a StreamResponse with public ids.

        Args:
            event: never changed, but references into it are kept.
            agent: the agent's id of the artifact, if it differs from the public id.
            replaces: the artifact's new replace count; None leaves it unchanged.
            final: the A2A 0.3 flag of a status update.
        """
        update = event.get("artifactUpdate")
        if update is not None:
            self._show_artifact(update, agent, replaces)
        elif (update := event.get("statusUpdate")) is not None:
            self._show_status(update.get("status") or {}, final)
        elif (task := event.get("task")) is not None:
            self._show_task(task)
        elif (message := event.get("message")) is not None:
            self.replies.append(message)

    def rewind(self, status: int | None) -> None:
        """Drops the statuses from this index on. An artifact's rewind (None) changes nothing."""
        if status is not None:
            del self.statuses[status:]

    def step(self, state: Any, receipts: list[Any], position: Json) -> None:
        """Records a committed checkpoint as the point from which the next run starts (the cut)."""
        self.cut = read_cut(self, state, receipts, position)
        self.unasked, self.unconfirmed = self._inputs_at("held"), self._inputs_at("sent", "settled")
        if "pending" in position:
            self.last_replay = None

    @property
    def uncovered(self) -> list[Json]:
        """The forwarded inputs whose ``messageId`` the last checkpoint lacks.

        The journal's order proves nothing: a checkpoint and a response come on different connections.
        """
        state = write(self.cut.state) if self.cut and self.unconfirmed else b""
        return [each for each in self.unconfirmed if write({"messageId": each["id"]})[1:-1] not in state]

    def _inputs_at(self, *stages: answered.ForwardStage) -> list[Json]:
        inputs = [*self.unconfirmed, *self.unasked]
        newest = {answered.input_key(each): at for at, each in enumerate(inputs)}  # equal ones share a mark
        positions = sorted(at for key, at in newest.items() if self.stages.get(key) in stages)
        return [inputs[at] for at in positions]

    def unload(self) -> None:
        """Drops the artifacts' parts, and the statuses except questions and the current one."""
        self.unloaded = True
        for artifact in self.artifacts.values():
            artifact.content.reset()
        for cut in filter(None, (self.cut, self.base, self.turn_start)):
            for each in cut.artifacts:
                each.source.reset()
        self.statuses[:] = [
            each if each is self.status or each.get("state") == INPUT_REQUIRED else _UNLOADED
            for each in self.statuses
        ]

    def reload(self, whole: ShownOutput) -> None:
        """Restores what ``unload`` dropped. Artifacts are refilled in place, because reconcilers refer to them.

        Args:
            whole: the same output, folded from the whole journal.
        """
        if self.from_turn and not whole.from_turn:  # it is journalled only with the run's first event
            whole.begin_at_turn()
        for public, artifact in self.artifacts.items():
            artifact.content.reset(whole.artifacts[public].content.parts)
        pairs = zip(self.statuses, whole.statuses, strict=True)
        self.statuses[:] = [stored if each is _UNLOADED else each for each, stored in pairs]
        self.cut, self.base, self.turn_start, self.unloaded = whole.cut, whole.base, whole.turn_start, False

    def undelivered_answer(self, task: Json) -> Json | None:
        """Returns the recorded answer to the last question if the agent's Task shows that it still waits for it.

        Returns:
            The body of the ``input`` entry. None if there is no question, it is unanswered, or the answer is
            already in the agent's history.
        """
        question = self.questions[-1] if self.questions else None
        if question is None or question.answer is None or question.status is not self.status:
            return None
        same_question = same_status(question.status, task.get("status") or {})
        return question.answer if same_question and not history_contains(task, question.answer) else None

    def awaits(self, task: Json) -> bool:
        """Whether the agent's Task shows that the run waits at the open question that clients see."""
        status = task.get("status") or {}
        if not self.open or status.get("state") != INPUT_REQUIRED:
            return False
        # The state alone is not enough: a re-run may be at an earlier question, and an answered question leaves
        # the state input-required without its message.
        return same_status(self.questions[-1].status, status)

    def begin_run(self) -> None:
        """Starts a new run at the cut. None of the shown output belongs to it yet."""
        if self.from_turn:
            self.cut, self.from_turn = None, False
        self.base = self.cut
        self.own = {}
        self.message_ids = set()
        self.earlier_questions = len(self.questions)
        self.replayable = self.last_replay = None
        self.forfeited = set()
        self.run_showed_status = False

    @property
    def last_answer(self) -> Json | None:
        """The ``input`` body that answered the last question, if there is no checkpoint to resume from."""
        return self.questions[-1].answer if self.questions and self.cut is None else None

    @property
    def inherited(self) -> set[str]:
        """The ids of the messages that were shown before the step from which the current run began."""
        earlier = self.statuses[: self.base.status] if self.base else ()
        return {each["message"].get("messageId") for each in earlier if each.get("message")}

    def retained(self, task: Json) -> set[str]:
        """Returns the ids of the messages that stay in a Task's history, whatever the agent has stored.

        A re-run that is canceled or fails may not have come as far as the runs before it, so all of theirs stay.
        """
        if task["status"].get("state") in TERMINAL_STATES - {COMPLETED}:
            return {each.get("messageId") for each in task.get("history") or ()} - self.message_ids
        return self.inherited

    def begin_at_turn(self) -> None:
        """Moves the start of a new run to ``last_answer``: its agent gets the earlier turns as text.

        The output of those turns counts as this run's, as if the agent had a checkpoint at the question.
        """
        self.cut = self.base = self.turn_start
        self.from_turn = True

    def caught_up(self, repeated: dict[str, str]) -> None:
        """Records that a waiting re-run has produced all shown output, including artifacts it only repeated."""
        self.own.update(repeated)
        self.run_showed_status, self.last_replay = True, None

    def _step(self, body: StepBody) -> None:
        self.receipts += body["receipts"]
        if "state" in body:
            self.step(body["state"], body["receipts"], body["position"])

    def _suspended(self, body: SuspendedBody) -> None:
        unused = {*body.get("unused", ())}
        unsent = (self.replayable or set()) - unused - {*(self.base.used if self.base else ())}
        self.forfeited |= {number for number in unsent if self.questions[number].answer}
        self.replayable = unused if self.replayable is None else self.replayable & unused
        if "repeated" in body:
            self.caught_up(body["repeated"])

    def _answered(self, record: answered.Record) -> None:
        match record:
            case answered.InputRefused(message_id, _, error):
                self._undo_refused_input(message_id, error)
            case answered.Forwarding(key, stage):
                self.stages[key] = stage
            case _:
                pass

    def _bound(self, body: BoundBody) -> None:
        if body.get("fresh"):
            self.begin_run()
        elif body.get("from_turn") and not self.from_turn:
            self.begin_at_turn()
        if replayed := body.get("replayed"):
            self.last_replay = ReplayedAnswer(*(replayed[name] for name in ReplayedAnswer._fields))
            if self.replayable is None:
                self.replayable = {*range(self.earlier_questions)}
            self.replayable.discard(self.last_replay.question)

    def _input(self, body: Json) -> None:
        self.inputs.append(body)
        if self.open:
            self.questions[-1].answer = body
            self.replaced |= self.forfeited
            self.turn_start = read_cut(self, None, (), {"same": True, "pending": len(self.questions) - 1})
            self.open = False
        elif (self.status or {}).get("state") != AUTH_REQUIRED:  # input for auth-required is never replayed
            self.unasked.append(body)

    def _undo_refused_input(self, message_id: str, error: Json) -> None:
        """Undoes the effect of a follow-up message that the agent rejected; reopens the question it answered."""
        self.unasked = [each for each in self.unasked if each["id"] != message_id]
        self.unconfirmed = [each for each in self.unconfirmed if each["id"] != message_id]
        last = self.questions[-1] if self.questions else None
        if last and last.status is self.status and last.answer and last.answer["id"] == message_id:
            last.answer, self.open = None, True
            last.refusals += (error,)

    def _show_artifact(self, update: Json, agent: str | None, replaces: int | None) -> None:
        chunk = update.get("artifact") or {}
        public = chunk.get("artifactId") or ""
        last = bool(update.get("lastChunk"))
        self.own[public] = agent or public
        artifact = self.artifacts.get(public)
        if artifact is None:
            artifact = ShownArtifact(agent or public, chunk, last=last, count=replaces or 0)
            self.artifacts[public] = artifact
            return
        if update.get("append"):
            artifact.append(chunk, last=last)
        else:
            artifact.replace(chunk, last=last)
            artifact.was_withdrawn = artifact.was_withdrawn or is_withdrawn(chunk)
        if replaces is not None:
            artifact.count = replaces
        if agent is not None and agent not in artifact.agents:
            artifact.agents.append(agent)

    def _show_status(self, status: Json, final: bool | None = None) -> None:
        self.status = status
        self.statuses.append(status)
        self.run_showed_status, self.last_replay = True, None
        message = status.get("message")
        if message:
            self.message_ids.add(message.get("messageId") or "")
        self.open = status.get("state") == INPUT_REQUIRED
        if self.open:
            self.questions.append(Question(status, final=final))
            if final is not False:
                self.unasked, self.unconfirmed = [], []

    def _show_task(self, task: Json) -> None:
        self.begun = True
        self.task_id = task.get("id") or ""
        self.context_id = task.get("contextId") or ""
        status = task.get("status") or {}
        # Agent messages in the first Task's history count as shown statuses, so a re-run does not show them
        # again.
        messages = [each for each in task.get("history") or () if each.get("role") == "ROLE_AGENT"]
        self.statuses += [{"state": WORKING, "message": each} for each in messages]
        if not is_bare(status):
            self._show_status(status)
        self.message_ids.update(each.get("messageId") or "" for each in task.get("history") or ())
        for artifact in task.get("artifacts") or ():
            public = artifact.get("artifactId") or ""
            self.own[public] = public
            if public not in self.artifacts:
                self.artifacts[public] = ShownArtifact(public, artifact, last=False, count=0)


def history_contains(task: Json, input_body: Json) -> bool:
    """Whether a Task's history contains the message of this ``input`` entry."""
    wanted = input_body["message"].get("messageId")
    return any(message.get("messageId") == wanted for message in task.get("history") or ())
