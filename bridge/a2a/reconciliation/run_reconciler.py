"""Reconciliation of a run's output with the output that clients have already been shown.

After a takeover the agent runs again from the cut (see ``cut``). Repeated output is suppressed, even if its chunks
and ids differ. Different output is recorded as a rewind and replaces the shown output once. Clients therefore see
no duplicate and no gap, and the task ends with the output of its last run.

``RunReconciler`` takes an agent's events in order, advances ``ShownOutput``, and returns the outcomes to journal
and show. It handles the start of a task, checkpoints and endings. It delegates artifacts to
``artifact_reconciler`` and statuses to ``status_reconciler``. ``artifact_differences`` turns a Task snapshot into
the events that the sidecar has missed. A task's first run needs no comparison: its events pass through.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from bridge.a2a.protocol.dialect import (
    COMPLETED,
    ENDS_STREAM,
    FINAL,
    INPUT_REQUIRED,
    SUBMITTED,
    TERMINAL_KIND,
    WORKING,
    final_of,
    state_of,
    status_event,
)
from bridge.a2a.protocol.extension import CONTINUES, NO_MARKS, Marks
from bridge.a2a.reconciliation.artifact_reconciler import ArtifactReconciler, with_artifact_order
from bridge.a2a.reconciliation.cut import CutArtifact
from bridge.a2a.reconciliation.narration import Narrations
from bridge.a2a.reconciliation.outcomes import (
    Finish,
    Outcome,
    Receipts,
    Replay,
    Reply,
    Rewind,
    Show,
    Step,
    Suspend,
)
from bridge.a2a.reconciliation.shown import ShownOutput, history_contains
from bridge.a2a.reconciliation.status_reconciler import StatusReconciler
from bridge.a2a.reconciliation.stored_task import unstreamed
from bridge.a2a.task.artifact import Artifact, changed_metadata, extended_head, head_of, same_head
from bridge.a2a.task.content import ContentMatcher
from bridge.a2a.task.listing import is_withdrawn
from bridge.a2a.task.statuses import is_bare, same_message, same_status
from bridge.a2a.turns.turn_end import CLOSING, INTERIM
from bridge.journal import Kind
from bridge.jsontext import Json

__all__ = [
    "Finish", "Outcome", "Receipts", "Replay", "Reply", "Rewind", "RunReconciler", "Show", "Step", "Suspend",
]  # fmt: skip


class RunReconciler:
    """Reconciles one run of the agent, from its checkpoint or the start, with the output that clients have seen.

    All durable state is in the journal: a restarted sidecar rebuilds this with
    ``RunReconciler(ShownOutput.fold(entries), …)``.

    Args:
        shown: the output shown to clients. Every call advances it before the outcomes are journalled.
        fresh: this is the task's first run, even if a restarted sidecar is continuing to read it.
        reattached: the run is already in progress and a sidecar has read it before. False for a new run.
        seed: the Task to show first if the agent's first event is not a Task. Defaults to a minimal Task.
    """

    __slots__ = (
        "_artifacts",
        "_artifacts_unloaded",
        "_replied",
        "_seed",
        "_statuses",
        "fresh",
        "narrations",
        "shown",
    )

    def __init__(
        self, shown: ShownOutput, *, fresh: bool, reattached: bool = False, seed: Json | None = None
    ) -> None:
        _require_loaded(shown)
        self.shown = shown
        self._artifacts_unloaded = False  # ``unload`` has dropped ``_artifacts``, and ``reload`` builds it again
        # If nothing was shown, there is nothing to repeat.
        self.fresh = fresh or not shown.begun
        self._seed = seed
        self._replied = 0
        self.narrations = Narrations()
        if not fresh and not reattached:
            shown.begin_run()
        self._artifacts = None if self.fresh else ArtifactReconciler(shown, self.narrations)
        self._statuses = StatusReconciler(shown, fresh=self.fresh)

    @property
    def owed(self) -> Json | None:
        """The ``input`` body that answers the question pending at the cut. The run resumes with it."""
        return self._statuses.owed

    @property
    def recalls(self) -> bool:
        """Whether recorded answers remain to be replayed. New client messages must wait until they have been."""
        return self._statuses.recalls

    @property
    def unused_answers(self) -> int:
        """The number of client answers from earlier runs that have not been replayed to this run."""
        return self._statuses.unused_answers

    @property
    def at_interim_question(self) -> bool:
        """Whether the run's last status is an interim input-required (see ``turn_end``)."""
        shown = self.shown
        return shown.open and shown.questions[-1].final is False and self._statuses.cursor == len(shown.statuses)

    @property
    def can_unload(self) -> bool:
        """Whether the run has repeated all shown output, so that most of its events need none of it."""
        if self._artifacts_unloaded or not self.shown.begun:
            return False
        return self._artifacts is None or (
            self._statuses.cursor == len(self.shown.statuses) and self._artifacts.caught_up
        )

    def set_ids(self, task: str, context: str) -> None:
        """Sets the task's public ids. Nothing must have been shown under others."""
        if self._seed is not None:
            history = [{**each, "taskId": task, "contextId": context} for each in self._seed["history"]]
            self._seed = {**self._seed, "id": task, "contextId": context, "history": history}

    def needs_output(self, event: Json) -> bool:
        """Whether the output must be reloaded before ``receive`` gets this event."""
        if self._artifacts_unloaded or "task" in event:
            return True
        if self._artifacts is None:
            return False
        if (update := event.get("artifactUpdate")) is not None:
            return self._artifacts.needs_content(update)
        return "message" in event or state_of(event) in ENDS_STREAM

    def unload(self) -> None:
        """Drops the shown content from memory. Call it only if ``can_unload``, or before the run's first event."""
        if not self.can_unload:
            self._artifacts, self._artifacts_unloaded = None, True
        self.shown.unload()

    def reload(self, whole: ShownOutput) -> None:
        """Undoes ``unload``, given the shown output as folded from the whole journal."""
        self.shown.reload(whole)
        if self._artifacts_unloaded:
            self._artifacts, self._artifacts_unloaded = ArtifactReconciler(self.shown, self.narrations), False

    def owes(self, task: Json) -> Json | None:
        """Returns the recorded answer that the agent seems to lack, judging by the question in its Task.

        This is the answer to the last question, or a replay that was lost with its request or with the previous
        owner.

        Returns:
            The body of the ``input`` entry; None if the agent is not waiting at an answered question.
        """
        number, status = self._statuses.open_question, task.get("status") or {}
        if self._statuses.asks_anew(task):
            return None
        if number is not None and same_status(self.shown.questions[number].status, status):
            # The last question may have the same text but a different answer.
            answer = self.shown.questions[number].answer
            return None if answer is None or history_contains(task, answer) else answer
        return self.shown.undelivered_answer(task)

    def is_past_question(self, task: Json) -> bool:
        """Whether the agent's Task shows that the run has left the last question that clients were asked."""
        asked, status = self.shown.questions[-1].status, task.get("status") or {}
        if not same_status(asked, status) or self._statuses.asks_anew(task):
            return True
        if len(self.shown.questions) == self.shown.earlier_questions:
            return False  # the shown id and time are those of an earlier run
        ids = {(each.get("message") or {}).get("messageId") for each in (asked, status)}
        return len(ids) == 2 or len({asked.get("timestamp"), status.get("timestamp")} - {None}) == 2

    def begin_at_turn(self) -> None:
        """Makes a new run begin with the last answer, which is then ``owed`` (see ``ShownOutput``)."""
        _require_loaded(self.shown)
        self.shown.begin_at_turn()
        self._artifacts = ArtifactReconciler(self.shown, self.narrations)
        self._statuses = StatusReconciler(self.shown, fresh=False)

    def record_replay(self) -> Json:
        """Spends the answer of the last ``Replay``; returns the members for its request's ``bound`` entry."""
        replay, self._statuses.replay = self._statuses.replay, None
        members = {} if replay is None else {"replayed": replay._asdict()}
        self.shown.apply(Kind.BOUND, members)
        return members

    def answer_sent(self) -> None:
        """Records that the run was sent its answer, so that later checkpoints have no pending question.

        An agent that checkpoints before it says anything more shows no sign of that itself.
        """
        self._statuses.pending = self._statuses.replay = None

    def receive(self, event: Json, marks: Marks = NO_MARKS) -> list[Outcome]:
        """Reconciles one event from the running agent.

        Args:
            event: StreamResponse with public task and context ids; artifact ids are the agent's. Never changed.
            marks: the durability extension's marks on the event.

        Returns:
            The outcomes to journal in one append and to show, in order.
        """
        update = event.get("artifactUpdate")
        if self.fresh and update is not None and update.get("append") and marks is NO_MARKS:
            chunk = update.get("artifact") or {}
            known = self.shown.artifacts.get(chunk.get("artifactId") or "")
            if known is not None:
                self._statuses.went_on()
                known.append(chunk, last=bool(update.get("lastChunk")))
                return [Show(event)]
        if marks.bare and self._statuses.pending is None:
            self._statuses.went_on()  # a carrier event proves that the run has received its answer
        outcomes = [] if marks.bare else self._dispatch(event)
        if marks.checkpoint is not None:
            return self._with_step(outcomes, marks)
        return self._insert_record(outcomes, Receipts(marks.effects)) if marks.effects else outcomes

    def snapshot(self, task: Json) -> list[Outcome]:
        """Reconciles a Task from the running agent (after a reattach or a poll) by turning changes into events.

        A snapshot may be older than the stream, so content that it lacks is ignored.
        """
        _require_loaded(self.shown)
        if not self.shown.begun:
            return self._first_task(task)
        outcomes: list[Outcome] = []
        is_interim = self.at_interim_question
        for missed in self._statuses.missed_statuses(task):
            outcomes += self._status(self._status_event(missed))
        for event in artifact_differences({**task, "artifacts": self._artifacts_of(task)}, self._artifact_state):
            outcomes += self._artifact(event)
        status = task.get("status") or {}
        if (replay := self._statuses.unconfirmed_replay(status)) is not None:
            is_new = self._statuses.settle_replay(replay, task)
        elif self._is_answered(task):
            is_new = self._statuses.is_next_question(status)
        else:
            is_new = not (is_bare(status) or self._statuses.overtake(status))
        if is_new:
            event = self._status_event(status)
            if is_interim and status.get("state") == INPUT_REQUIRED:  # a Task has no flag: its stream will tell
                event["statusUpdate"][FINAL] = False
            outcomes += self._status(event)
        return outcomes

    def has_answer_to(self, event: Json) -> bool:
        """Returns whether an event has the text of a question whose recorded answer the run will be given."""
        status = event.get("statusUpdate", {}).get("status") or {}
        return "message" in status and self._statuses.answered_question(status, final_of(event)) is not None

    def stored_artifacts(self, task: Json) -> list[Outcome]:
        """Shows the artifacts that the agent's Task has at the end of a turn and that its stream did not carry."""
        _require_loaded(self.shown)
        produced = self.shown.artifacts if self._artifacts is None else self._artifacts.artifacts
        artifacts = unstreamed(self._artifacts_of(task), produced.values())
        outcomes: list[Outcome] = []
        for event in artifact_differences({**task, "artifacts": artifacts}, self._artifact_state):
            event["artifactUpdate"]["lastChunk"] = True
            outcomes += [*self._show_initial_task(event), *self._artifact(event)]
        return outcomes

    def close_turn(self) -> list[Outcome]:
        """Ends a turn whose stream closed after its result, without a terminal status."""
        _require_loaded(self.shown)
        return (
            self._status(self._status_event({"state": COMPLETED})) if self.shown.begun else self._emit(Reply(None))
        )

    def show_task(self, context: str) -> list[Outcome]:
        """Shows a Task if the agent has shown nothing yet, so that a notice can follow."""
        return [] if self.shown.replies else self._show_initial_task({"statusUpdate": {"contextId": context}})

    def sidecar_status(
        self, state: str, message: Json | None = None, *, reason: str | None = None, in_review: bool = False
    ) -> list[Outcome]:
        """Ends or suspends the task on the sidecar's decision (a cancel, an exhausted budget); output is kept.

        Args:
            state: a terminal task state, or one in which the task waits for its client.
            message: the human-readable status message.
            reason: journalled with the terminal event.
            in_review: the journal takes no event before the terminal one. So that is the Task, if none was shown.
        """
        status: Json = {"state": state} if message is None else {"state": state, "message": message}
        if in_review and not self.shown.begun:
            task = {"id": "", **(self._seed or {}), "status": status}
            return self._emit(Finish(TERMINAL_KIND[state], {"task": task}, reason))
        outcomes = self._show_initial_task()
        if state not in TERMINAL_KIND:
            return [*outcomes, *self._emit(Show(self._status_event(status))), self.suspension(state)]
        kept = [public for public, each in self.shown.artifacts.items() if not is_withdrawn(each.head)]
        event = with_artifact_order(self._status_event(status), self.shown, kept)
        return [*outcomes, *self._emit(Finish(TERMINAL_KIND[state], event, reason))]

    def suspension(self, state: str, repeated: dict[str, str] | None = None) -> Suspend:
        """Returns the outcome for a wait. A reconciler that is rebuilt after it replays no answer twice."""
        outcome = Suspend(state, repeated, self._statuses.unused_questions)
        self.shown.apply(Kind.SUSPENDED, outcome.body)
        return outcome

    def _dispatch(self, event: Json) -> list[Outcome]:
        task = event.get("task")
        if task is not None:
            return self.snapshot(task)
        if event.get("artifactUpdate") is not None:
            return [*self._show_initial_task(event), *self._artifact(event)]
        if event.get("statusUpdate") is not None:
            return [*self._show_initial_task(event), *self._status(event)]
        message = event.get("message")
        if message is None:
            return []
        if not self.shown.begun:
            return self._reply(event)
        # Clients already have a Task, so a Message becomes a status, and the last Message completes the task.
        state = WORKING if event.get(INTERIM) else COMPLETED
        return self._status(self._status_event({"state": state, "message": message}))

    def _reply(self, event: Json) -> list[Outcome]:
        """Handles a Message before any Task. A re-run's Messages are skipped while they repeat the shown ones."""
        replies = self.shown.replies
        repeated = self._replied < len(replies) and same_message(replies[self._replied], event["message"])
        self._replied = self._replied + 1 if repeated else len(replies) + 1
        if not event.get(INTERIM):
            return self._emit(Reply(None if repeated else event))
        return [] if repeated else self._emit(Show({"message": event["message"]}))

    def _first_task(self, task: Json) -> list[Outcome]:
        # A first Task that is already terminal or waiting is shown as submitted, followed by its status, because
        # a terminal entry holds a status update.
        status = task.get("status") or {}
        if status.get("state") not in ENDS_STREAM:
            return self._emit(Show({"task": task}))
        first = self._emit(Show({"task": {**task, "status": {"state": SUBMITTED}}}))
        return [*first, *self._status(self._status_event(status))]

    def _show_initial_task(self, event: Json | None = None) -> list[Outcome]:
        if self.shown.begun:
            return []
        update = (event or {}).get("artifactUpdate") or (event or {}).get("statusUpdate") or {}
        context = update.get("contextId") or ""
        seed = self._seed or {"id": update.get("taskId") or "", "status": {"state": SUBMITTED}}
        if not seed.get("contextId"):
            # The client gave no context id, so use the one that the agent created.
            history = [{**each, "contextId": context} for each in seed.get("history") or ()]
            seed = {**seed, "contextId": context, "history": history}
        return self._emit(Show({"task": seed}))

    def _artifact(self, event: Json) -> list[Outcome]:
        self._statuses.went_on()
        if self._artifacts is not None:
            return self._artifacts.update(event)
        update = event["artifactUpdate"]
        known = self.shown.artifacts.get((update.get("artifact") or {}).get("artifactId") or "")
        if known is None and update.get("append"):
            # Clients' SDKs refuse to append to an artifact that they do not know.
            update = {name: value for name, value in update.items() if name != "append"}
            return self._emit(Show({**event, "artifactUpdate": update}))
        replaced = known is not None and not update.get("append")
        return self._emit(Show(event, None, known.count + 1 if known is not None and replaced else None))

    def _status(self, event: Json) -> list[Outcome]:
        status = event["statusUpdate"].get("status") or {}
        if event.get(CLOSING):
            if not self.at_interim_question or status.get("state") != INPUT_REQUIRED:
                return []  # it has been answered meanwhile
            if "message" not in status or self.shown.questions[-1].status.get("message"):
                return self._suspend(None)
        elif self._statuses.repeats_question(status) and (final_of(event) is None or not self.at_interim_question):
            return [self.suspension(INPUT_REQUIRED)]
        elif self._statuses.restates_replayed(status, final_of(event)):
            return []
        self._statuses.went_on()
        state = status.get("state") or ""
        self._statuses.record_status(status)
        if state in TERMINAL_KIND:
            artifact_outcomes = [] if self._artifacts is None else self._artifacts.finish()
            event = event if self._artifacts is None else self._artifacts.with_order(event)
            return [*artifact_outcomes, *self._statuses.rewind(), *self._emit(Finish(TERMINAL_KIND[state], event))]
        if state == INPUT_REQUIRED:
            return self._question(event, status)
        return [] if self._statuses.repeat(status) else self._statuses.show_status(event)

    def _question(self, event: Json, status: Json) -> list[Outcome]:
        final = final_of(event)
        if final is False and (is_open := self._statuses.still_open(status)) is not None:
            return self._suspend(None) if is_open and not self.at_interim_question else []
        answer = self._statuses.take_recorded_answer(status, final)
        if answer is not None:
            return [Replay(answer)]
        if final is False:
            return self._statuses.show_question(event)
        still_open = self._statuses.still_open(status)
        return [] if still_open is False else self._suspend(None if still_open else event)

    def _suspend(self, question: Json | None) -> list[Outcome]:
        # The answer may take long. Meanwhile the client should see exactly this run's output so far.
        outcomes = [] if self._artifacts is None else self._artifacts.align_shown()
        if question is not None:
            outcomes += self._statuses.show_question(question)
        return [
            *outcomes,
            self.suspension(INPUT_REQUIRED, None if self._artifacts is None else self._artifacts.own_repeats()),
        ]

    def _with_step(self, outcomes: list[Outcome], marks: Marks) -> list[Outcome]:
        position = self._statuses.position()
        if self._artifacts is not None:
            position["artifacts"] = self._artifacts.items()
        return self._insert_record(outcomes, Step(marks.checkpoint, marks.effects, position))

    def _insert_record(self, outcomes: list[Outcome], record: Step | Receipts) -> list[Outcome]:
        # The record follows the event that carried it, and is dropped after the task's end. It also follows a
        # Suspend: a new owner may adopt any prefix of the journal, and must not resume a waiting run's checkpoint
        # without knowing that the run waits.
        at = len(outcomes)
        if outcomes and isinstance(outcomes[-1], Finish | Reply):
            return outcomes
        if outcomes and isinstance(outcomes[-1], Replay):
            at -= 1
        return [*outcomes[:at], *self._emit(record), *outcomes[at:]]

    def _is_answered(self, task: Json) -> bool:
        # An agent may stay in input-required long after it received the answer. The answer is then the last
        # message in its history.
        history = task.get("history")
        status = task.get("status") or {}
        if not history or status.get("state") != INPUT_REQUIRED or status.get("message"):
            return False
        last = history[-1].get("messageId") or ""
        return any(each["message"].get("messageId") == last for each in self.shown.inputs)

    def _artifacts_of(self, task: Json) -> list[Json]:
        artifacts = task.get("artifacts") or []
        return artifacts if self._artifacts is None else [*map(self._artifacts.with_skipped_text, artifacts)]

    def _artifact_state(self, artifact: Json) -> ArtifactState:
        agent = artifact.get("artifactId") or ""
        if self._artifacts is None:
            return ArtifactState(self.shown.artifacts.get(agent), None)
        base = self.shown.base.artifacts if self.shown.base else ()
        return ArtifactState(
            self._artifacts.by_agent_id(agent), next((each for each in base if each.agent == agent), None)
        )

    def _status_event(self, status: Json) -> Json:
        return status_event(self.shown.task_id, self.shown.context_id, status)

    def _emit(self, outcome: Show | Step | Receipts | Finish | Reply) -> list[Outcome]:
        self.shown.apply_outcome(outcome)
        return [outcome]


def _require_loaded(shown: ShownOutput) -> None:
    if shown.unloaded:  # not a BridgeError, which callers would take for a bad event
        raise RuntimeError("the shown output is unloaded")


class ArtifactState(NamedTuple):
    """A run's state of one artifact.

    Attributes:
        now: the artifact as the run has produced it so far, or None.
        carried: the artifact at the cut; None if this run created it.
    """

    now: Artifact | None
    carried: CutArtifact | None


def artifact_differences(task: Json, state_of_artifact: Callable[[Json], ArtifactState]) -> Iterator[Json]:
    """Yields the artifact events that turn a run's output so far into the artifacts of a Task.

    The sidecar receives whole Tasks after reattaching, and when it polls an agent that cannot stream. A Task is
    compared with the current run's output, not with the shown output; the resulting events are then reconciled as
    usual. A Task may be older than the stream, so content that it lacks is ignored.

    Args:
        task: a Task object whose artifacts have the agent's ids.
        state_of_artifact: returns the run's state of an artifact. Called lazily, once for each artifact.

    Yields:
        StreamResponse objects.
    """
    ids = {"taskId": task.get("id") or "", "contextId": task.get("contextId") or ""}
    for artifact in task.get("artifacts") or ():
        now, carried = state_of_artifact(artifact)
        update = _difference(_full_artifact(artifact, carried), now)
        if update is not None:
            yield {"artifactUpdate": {**ids, **update}}


def _full_artifact(artifact: Json, carried: CutArtifact | None) -> Json:
    # If the agent resumed inside an artifact, its server stores only the remainder. Prepend the part from the
    # cut.
    metadata = artifact.get("metadata") or {}
    if CONTINUES not in metadata:
        return artifact
    own = {name: value for name, value in metadata.items() if name != CONTINUES}
    rest = {**artifact, "metadata": own}
    if carried is None:
        return rest
    head = extended_head(carried.head, rest)
    return {
        "artifactId": artifact["artifactId"],
        **head,
        "parts": [*carried.parts(), *(artifact.get("parts") or ())],
    }


def _difference(artifact: Json, produced: Artifact | None) -> Json | None:
    whole = {"artifact": artifact}
    if produced is None:
        return whole
    match = ContentMatcher(produced.content)
    beyond = match.feed(artifact.get("parts") or [])
    if match.diverged:
        return whole
    if not match.complete:
        return None
    head = head_of(artifact)
    changed = changed_metadata(head, produced.head)
    chunk: Json = {"artifactId": artifact.get("artifactId") or "", "parts": beyond}
    if changed:
        chunk["metadata"] = changed
    if not same_head(extended_head(produced.head, chunk), head):
        return whole
    return {"artifact": chunk, "append": True} if beyond or changed else None
