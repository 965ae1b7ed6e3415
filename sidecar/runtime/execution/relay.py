"""Conversion of one run's agent events to journal entries.

For each event the relay strips the durability extension's marks, maps the agent's ids to public ids, reconciles
the event with what clients have already seen, and journals the result in one append.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from bridge.a2a.protocol import extension
from bridge.a2a.protocol.dialect import (
    CANCELED,
    ENDS_STREAM,
    INPUT_REQUIRED,
    body_of,
    context_id_of,
    final_of,
    state_of,
    status_of,
    task_id_of,
)
from bridge.a2a.protocol.shapes import normalise_task
from bridge.a2a.reconciliation.aliases import PartIds
from bridge.a2a.reconciliation.notices import (
    AGENT_RESTARTED,
    ASKED_AGAIN_TEXT,
    AUTO,
    OTHER_AGENT,
    TRANSCRIPT,
    UNPROTECTED_FILES_TEXT,
    UNRECORDED_TEXT,
    Notices,
    describe_restored,
    review_message,
    review_notice,
)
from bridge.a2a.reconciliation.outcomes import drafts
from bridge.a2a.reconciliation.run_reconciler import (
    Finish,
    Outcome,
    Replay,
    Reply,
    RunReconciler,
    Show,
    Suspend,
)
from bridge.a2a.reconciliation.stored_task import patch_for
from bridge.a2a.task.ids import IdMap
from bridge.a2a.task.journal_fold import advance
from bridge.a2a.turns.artifact_ids import UnnamedArtifacts
from bridge.a2a.turns.side_response import SideResponse, mark_working
from bridge.calls.stored.ledger import FORMAT_ENTRY
from bridge.errors import BridgeError
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle.chosen_ids import chosen_id, public_id
from bridge.lifecycle.states import GIVEN_UP, TRANSITIONS, State
from bridge.protection import in_words, may_meet_changed_files, repeated_uses
from bridge.review import open_question
from bridge.run import inputs as on
from sidecar.base.config import Config
from sidecar.base.records import Json, KeyRow
from sidecar.base.telemetry.context import note_public_id
from sidecar.base.util.command_line import visible
from sidecar.runtime.agent_state.contexts import reply_row
from sidecar.runtime.agent_state.local_agent import AgentProcess
from sidecar.runtime.agent_state.task_ids import caller_digest, row_of_name, rows_of_run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.views import ViewBuilder

log = logging.getLogger(__name__)

_ENDS_TURN = (Finish, Reply, Suspend, Replay)
_USES_MAX = 2000
_OBSERVED = ("process", "hooked", "checked")
"""The members of a ``bound`` entry that say which process has the run, and that the hook has watched all of it."""


class Relay:
    """Journals the events of one run.

    Args:
        journal: the handoff's journal, owned by this session.
        run: reconciles this run with the events already shown.
        ids: maps public and agent ids; the agent's are unknown until its first event.
        viewer: builds the task's view row.
        endpoint: the agent's address, as journalled.

    Attributes:
        entry_count: the number of entries that this run has produced, as a measure of progress.
        part_ids: translates the ids in a re-run's data parts; None for a first run, or without masks.
        check_output: see ``runs.OutputGuard.check``.
        positions: by the ``id`` of each event of the last batch that it has taken, the position of its last entry.
        expected_cancel: see ``Owner.expecting_cancel``.
        splices: that member of its ``bound`` entries; see ``bridge.resume.requests``.
    """

    def __init__(
        self, journal: OwnedJournal, run: RunReconciler, ids: IdMap, viewer: ViewBuilder, env: Environment,
        endpoint: str,
    ) -> None:  # fmt: skip
        self.journal, self.run, self.ids, self.viewer = journal, run, ids, viewer
        self._endpoint, self._observer = endpoint, env.observer
        masks = () if run.fresh else env.config.record.rules().masks
        self.part_ids = PartIds(run.shown.statuses, masks) if masks else None
        self.check_output: Callable[[Json], None] = lambda _: None
        self._outcome: on.Input | None = None
        self._answered = False
        self._continuation: SideResponse | None = None
        self._side_responses: list[SideResponse] = []
        self._context_tasks: Mapping[str, str] = {}
        self.entry_count = 0
        self._bound_ids: tuple[str, str] = ("", "")
        self._awaits_first_event = False
        self._unnamed = UnnamedArtifacts(run.shown.own.values())
        self._notices = Notices(viewer.fold.metadata, journal.handoff.bound or {})
        self._notice_unrecorded = False
        self._clock, self._mode = env.clock, env.config.restore_mode
        self._lists_replies = env.config.restores or env.config.saves_files
        self._observed = {
            name: value for name, value in (journal.handoff.bound or {}).items() if name in _OBSERVED
        }
        self.splices: Json = (journal.handoff.bound or {}).get("splices", {})
        self._lost_turns = 0
        self._doubted_loss: Json | None = None  # a ``/forgotten`` notice that waits for the run's first prompt
        self._recipient: AgentProcess | None = None
        self._keys: list[KeyRow] = []
        self._is_naming = False  # no entry has the public id yet
        self._of_stream: Json = {}
        self.positions: dict[int, int] = {}
        self.expected_cancel: Json | None = None

    @property
    def is_terminal(self) -> bool:
        """Whether a terminal entry was journalled."""
        return self.journal.handoff.terminal is not None

    @property
    def outcome(self) -> on.Input | None:
        """The run machine's input if the events have settled the request, however its stream ends."""
        return (
            on.Ended() if self.is_terminal else self._outcome or (on.Continued() if self._continuation else None)
        )

    def begin_request(self, *, fresh: bool, hook: Json | None = None) -> Draft:
        """Prepares for a request to the agent.

        Args:
            fresh: the request starts a new run, as opposed to a follow-up or a reattachment.
            hook: ``LocalAgent.run_members``, for a new run.

        Returns:
            The ``bound`` entry to commit before the request is sent. Attempts are counted before they start, so
            that a task that crashes its agent at once cannot do so for ever.
        """
        self._outcome, self._answered = None, False
        if self._continuation is not None:
            self._continuation.follow()
            self._continuation = None
        self._awaits_first_event = True
        self._bound_ids = self.ids.bound()
        self._recipient = None
        if fresh:
            self._notices.begin_run(was_accepted=not self._notice_unrecorded)
            self._observed, self._notice_unrecorded = {}, False
        return self._bound(fresh=fresh, more=hook if fresh else self.run.record_replay())

    @property
    def may_name_task(self) -> bool:
        """Whether the agent's id can still become the public one, because nobody has been given another."""
        handoff, first = self.journal.handoff, self.journal.handoff.dispatched
        is_known = handoff.fork or handoff.place or chosen_id(first) or "keeps_id" in first
        return self.ids.public_task == handoff.task_id and not (self.run.shown.begun or is_known)

    def name_task(self, public: str) -> None:
        """Makes the agent's id the public one. The next entries say so."""
        self.ids.public_task, self._is_naming = public, True
        self.run.set_ids(public, self.ids.public_context)
        note_public_id(self.journal.task_id, public)
        self._keys.append(row_of_name(public, self.journal.task_id, caller_digest(self.viewer.caller)))

    def take_context(self, context: str) -> None:
        """Makes the agent's context the public one, although the client has named another."""
        self.ids.public_context = self.ids.agent_context = self.viewer.context_id = context
        self.run.set_ids(self.ids.public_task, context)

    @property
    def is_verbatim(self) -> bool:
        """Whether the journal has the agent's events as they came, so that their bytes may stand in for it."""
        ids = self.ids
        has_own_ids = ids.agent_task == ids.public_task and ids.agent_context in ("", ids.public_context)
        is_written = self.journal.handoff.state not in GIVEN_UP and not self.journal.is_lost
        is_plain = self._outcome is None and self._continuation is None and self._notices.is_empty
        return is_written and is_plain and (has_own_ids or not ids.agent_task)

    def note_stream(self, member: str) -> None:
        """Sets a member of the run's ``bound`` entries, which is journalled with its next events."""
        self._notice_unrecorded |= member not in self._of_stream
        self._of_stream[member] = True

    def set_context(self, name: str, tasks: Mapping[str, str], known: Mapping[str, str]) -> None:
        """Sets the agent's ids for the context that the first message names (see ``lookups.AgentContext``)."""
        self.ids.agent_context, self._context_tasks = name, tasks
        self.ids.others.update(known)

    def note_recipient(self, process: AgentProcess) -> None:
        """Notes the process to which the request's message is about to be sent."""
        self._recipient = process

    def note_forgotten(self, reason: str, obstacle: str = "") -> None:
        """Notes that the agent lacks the context's earlier turns. This is reported once it accepts the message."""
        self._notices.forget(reason, self.journal.handoff.attempts, obstacle)
        self._notice_unrecorded = True

    @property
    def has_forgotten(self) -> bool:
        """Whether the run has the notice that its agent lacks earlier turns."""
        return self._notices.forgotten is not None

    def note_splices(self, member: Json) -> None:
        """Notes what this run and the conversation's next task must mend."""
        self._notice_unrecorded |= member != self.splices
        self.splices = member

    @property
    def loss(self) -> Json | None:
        """The run's ``/forgotten`` notice, also while ``doubt_loss`` holds it back."""
        return self._notices.forgotten or self._doubted_loss

    def doubt_loss(self, turns: int) -> None:
        """Holds the notice of a loss back until ``note_history``, since the model may yet get those turns."""
        self._doubted_loss, self._lost_turns = self._notices.withdraw_forgotten(), turns

    def note_history(self, is_kept: bool, is_spliced: Callable[[], bool] = bool) -> None:
        """Notes whether the model gets the turn before a loss: from the agent, or else from a splice."""
        notice, self._doubted_loss = self._doubted_loss, None
        if notice is None or is_kept:
            return
        if is_spliced():
            self.note_restored({"mode": TRANSCRIPT, "turns": self._lost_turns})
        else:
            self.note_forgotten(notice["reason"], notice.get("obstacle", ""))

    def note_other_worker(self, obstacle: str) -> None:
        """Notes that the turn before may have run at another worker, unless a stored session makes up for that."""
        calls = self.journal.handoff.calls
        if not (self._notices.forgotten or (calls is not None and calls.has_lasting_session)):
            self.note_forgotten(OTHER_AGENT, obstacle)

    def note_local_changes(self) -> None:
        """Warns, as a new run begins, if an earlier one may have changed files without a workspace."""
        handoff = self.journal.handoff
        if handoff.calls is not None and may_meet_changed_files(handoff):
            change = handoff.calls.local_change
            self._notices.warn_of_files(handoff.attempts)
            self._notice_unrecorded = True
            text = "task %s: files not protected (an earlier run %r). %s"
            log.warning(text, handoff.task_id, change, UNPROTECTED_FILES_TEXT, extra=self.journal.log_extra())

    def note_repeats(self, config: Config) -> None:
        """Warns, as a new run begins, if it may repeat something that is not recorded.

        If nothing is recorded, a run that goes on from a checkpoint is warned only of uses that were seen.
        """
        handoff, coverage = self.journal.handoff, self.journal.handoff.coverage
        if not (coverage.has_gap or coverage.further or handoff.calls):
            return
        uses = repeated_uses(handoff, config.record.rules().repeatable)
        trusts_checkpoint = handoff.cut and not (config.has_keeper or config.recording or coverage.asks_review)
        if uses or (coverage.has_gap and not trusts_checkpoint):
            self._notices.warn_of_repeats(handoff.attempts, is_observed=not coverage.has_gap)
            self._notice_unrecorded = True
            facts = ["was not observed"] * coverage.has_gap + [in_words(uses)] * bool(uses)
            log.warning(
                "task %s: its re-run may repeat what is not recorded: an earlier run %s; see dhp-sidecar show %s",
                handoff.task_id, visible(", and ".join(facts), _USES_MAX), handoff.task_id[:8],
                extra=self.journal.log_extra(),
            )  # fmt: skip

    def note_leftovers(self) -> None:
        """Warns, as a new run begins, that its agent may remember a stopped run of the task."""
        self._notices.warn_of_memory(self.journal.handoff.attempts)
        self._notice_unrecorded = True
        log.warning("task %s: %s", self.journal.task_id, UNRECORDED_TEXT["memory"], extra=self.journal.log_extra())

    def note_unprotected(self, reason: str) -> None:
        """Notes that the task's files are no longer saved. Its next status carries the notice."""
        self._notices.warn_unsaved(reason)

    def note_ignored(self, notice: Json) -> None:
        """Notes the git-ignored paths that are not saved. The task's next status carries the notice."""
        self._notices.note_ignored(notice)

    def note_displaced(self, notice: Json | None) -> None:
        """Notes the changes that restores have undone and the run has not made again, for the turn's end."""
        self._notices.displaced = notice

    def note_restored(self, how: Json) -> None:
        """Notes that the agent is given the earlier turns. This is reported once it accepts the message."""
        self._notices.restore(how, self.journal.handoff.attempts)
        self._notice_unrecorded = True

    def note_unread(self) -> None:
        """Notes that the agent's stored Task could not be read. This is reported with the task's end."""
        self._notices.note_unread(self.journal.handoff.attempts)

    def take(self, batch: Sequence[Json], stored: Json | None = None) -> None:
        """Journals a batch of the agent's StreamResponse objects.

        Args:
            batch: the events.
            stored: the agent's own Task, if the batch is the one event that ends the turn.
        """
        if (
            self._awaits_first_event
            and self._context_tasks
            and (other := self._context_tasks.get(task_id_of(batch[0])))
        ):
            self._outcome = on.Misdirected(other)
            return
        outcomes: list[Outcome] = []
        binding: list[Draft] = []
        is_terminal, counts = self.is_terminal, dict[int, int]()
        for event in batch:
            if is_terminal or self._continuation is not None:
                self._observer.count("events_after_terminal")
                continue
            if isinstance(self._outcome, on.EffectUnknown):
                self._observer.count("events_dropped", reason="review")
                continue
            try:
                event_outcomes = self._receive(event, binding, stored)
            except BridgeError as error:
                self._drop(error)
                continue
            outcomes.extend(event_outcomes)
            counts[id(event)] = len(outcomes)
            is_terminal = bool(event_outcomes) and isinstance(event_outcomes[-1], Finish | Reply)
        self._journal(binding, outcomes, (stored or batch[-1].get("task")) if outcomes else None)
        before = self.journal.handoff.tip.seq - len(outcomes)
        self.positions = {event: before + count for event, count in counts.items()}

    def close_turn(self) -> None:
        """Completes a task whose stream closed after its result, without a terminal status."""
        if not self.is_terminal:
            self._journal([], self.run.close_turn())

    @property
    def at_interim_question(self) -> bool:
        """Whether the run's last status is an input-required that has not ended the turn."""
        return self.journal.handoff.state is State.RUNNING and self.run.at_interim_question

    def suspend_at_question(self) -> None:
        """Takes an interim input-required, if the run is at one, for the question that ends the turn."""
        if self.at_interim_question:
            self._journal([], [self.run.suspension(INPUT_REQUIRED)])

    def open_side_response(self) -> SideResponse:
        """Returns a ``SideResponse`` for a message sent during the run, to pass to ``take_side_response``."""
        self._side_responses.append(side := SideResponse(self.ids))
        return side

    def take_side_response(self, side: SideResponse, batch: Sequence[Json]) -> None:
        """Journals the agent's answer to a message that was sent during the run."""
        outcomes: list[Outcome] = []
        for event in batch if not self.is_terminal else ():
            try:
                self._unnamed.name(event)
                _, event = extension.take(event)  # noqa: PLW2901
                converted = None if self._withholds(event) else side.take(event)
                outcomes.extend([] if converted is None else self.run.receive(converted))
            except BridgeError as error:
                self._drop(error)
        self._journal([], outcomes)

    @property
    def active_agent_tasks(self) -> list[str]:
        """The ids of all agent tasks that are working for this task, starting with the followed one."""
        return [each for each in (self.ids.agent_task, *(side.at_work for side in self._side_responses)) if each]

    def snapshot(self, task: Json) -> None:
        """Journals the parts of the agent's Task that clients have not seen yet."""
        if self.is_terminal:
            return
        binding: list[Draft] = []
        try:
            normalise_task(task)
            self._adopt_context(task.get("contextId") or "")
            self._to_public(task)
            self._record_binding(binding)
            ended = self._ended_by_cancel({"task": task})
            if ended is None and self._withholds({"task": task}):
                ended = []
            outcomes = self.run.snapshot(self._defer_ending({"task": task})["task"]) if ended is None else ended
        except BridgeError as error:
            self._drop(error)
            return
        self._journal(binding, outcomes, task)

    def is_past_question(self, task: Json) -> bool:
        """Like ``RunReconciler.is_past_question``, for a Task as the agent sent it."""
        return self.run.is_past_question(self._to_public({**task, "contextId": ""}))

    def write_status(self, state: str, text: str, then: Sequence[Draft] = ()) -> None:
        """Ends or suspends the task with the sidecar's own status. ``then`` follows in the same commit."""
        if not self.is_terminal:
            message = {
                "messageId": f"{self.journal.task_id}-{self.journal.handoff.tip.seq}",
                "role": "ROLE_AGENT",
                "taskId": self.ids.public_task,
                "contextId": self.ids.public_context,
                "parts": [{"text": text}],
            }
            in_review = self.journal.handoff.state is State.REVIEW
            self._journal(
                [],
                self.run.sidecar_status(
                    state, message if text else None, reason=text or None, in_review=in_review
                ),
                then=then,
            )

    def write_review(self, kind: Kind, body: Json, inbox: Sequence[int] = ()) -> None:
        """Journals a ``review`` or ``resolved`` entry with the notice for clients, who first need a Task."""
        waiting, viewer = kind is Kind.REVIEW, self.viewer
        first = self.run.show_task(self.journal.handoff.context) if waiting else []
        for outcome in first:
            assert isinstance(outcome, Show)
            viewer.fold.apply(outcome.event)
            viewer.context_id = self.ids.public_context = self.run.shown.context_id
        body = body | review_notice(self.run.shown, self._clock.wall_ms(), waiting=waiting)
        handoff = self.journal.handoff
        if waiting and not handoff.dispatched.get("parent"):  # a parent agent would put it into its prompt
            body["message"] = review_message(self.run.shown, handoff.reviews + 1)
            body |= {"told": True} if handoff.last_review else {}
        advance(viewer.fold, kind, body)
        self.journal.write([*drafts(first), Draft(kind, write(body))], viewer.row, (), inbox)

    def note_input(self, body: Json) -> None:
        """Applies a client's later message, just journalled, to the in-memory state."""
        self._answered = self.journal.handoff.state is State.SUSPENDED
        self.run.shown.apply(Kind.INPUT, body)
        self.viewer.fold.add_message(body["message"])

    def redirect_waiters(self, target: Json) -> None:
        """Ends the handoff with a redirect to the task that its first message belonged to."""
        self._write([Draft(Kind.REPLY, write({"elsewhere": target}))])

    def answer_error(self, error: Json, kind: Kind = Kind.REPLY) -> None:
        """Answers a message that never became a task with an error."""
        if not self.is_terminal:
            self._write([Draft(kind, write({"error": error}))])

    def _receive(self, event: Json, binding: list[Draft], stored: Json | None) -> list[Outcome]:
        self._prepare(event)
        marks, event = extension.take(event)
        for problem in marks.problems:
            template = "task %s: ignoring an invalid extension field from the agent: %s"
            log.warning(template, self.journal.task_id, problem, extra=self.journal.log_extra())
        if self._awaits_first_event:
            self._adopt_context(context_id_of(event))
            if "message" in event and not self._bound_ids[0]:
                self._record_reply(binding)
        self._ignore_made_up_ids(event)
        self.ids.to_public(event)
        if self._awaits_first_event and "message" not in event:
            self._record_binding(binding)
        if (review := open_question(self.journal.handoff.attempts, marks.effects)) is not None:
            self._outcome = on.EffectUnknown(review)
        ended = self._ended_by_cancel(event)
        if ended is not None:
            return ended
        task = None if stored is None else self._to_public({**stored, "contextId": ""})
        if self._withholds(event) or (task is not None and self._withholds({"task": task})):
            return []
        missed = [] if task is None else self.run.stored_artifacts(task)
        return [*missed, *self.run.receive(self._defer_ending(event), marks)]

    def _withholds(self, event: Json) -> bool:
        """Returns whether this event or anything before it has misused a replayed secret, and starts a review."""
        if self._secret_review() is None:
            self.check_output(event)
        if (review := self._secret_review()) is not None:
            self._outcome = on.EffectUnknown(review)
        return review is not None

    def _secret_review(self) -> Json | None:
        calls = self.journal.handoff.calls
        return None if calls is None else calls.secret_review()

    def _prepare(self, event: Json) -> None:
        self._unnamed.name(event)
        if self.part_ids is not None:
            self.part_ids.to_public(event)

    def _to_public(self, task: Json) -> Json:
        event = {"task": task}
        extension.take(event)
        self._prepare(event)
        return self.ids.task_to_public(task)

    def _ignore_made_up_ids(self, event: Json) -> None:
        # Some agents make up an id for every event. Only a well-formed event can be another task's.
        body = body_of(event)
        if self._awaits_first_event and ("task" in event or "message" in event or body.get("contextId")):
            return  # the agent may answer a follow-up under new ids
        if not body.get("contextId") and self._bound_ids[0]:
            body.pop("id" if "task" in event else "taskId", None)
        elif self.ids.agent_context and task_id_of(event) in ("", self.ids.agent_task):
            body.pop("contextId", None)

    def _defer_ending(self, event: Json) -> Json:
        """Returns the event, marked as working if it must not end the turn."""
        # A later message may have been answered with another task, which is still at work when this one ends.
        is_ending = state_of(event) in ENDS_STREAM and final_of(event) is not False
        if self._side_responses and not self.journal.handoff.cancel_pending and is_ending:
            self._continuation = next((each for each in self._side_responses if each.at_work), None)
        # If the run repeats a question that the client has already answered, that must not end the turn.
        repeats_question = self._answered and state_of(event) == INPUT_REQUIRED
        return mark_working(event) if repeats_question or self._continuation is not None else event

    def _cancels_rerun(self, event: Json) -> bool:
        return not self.run.fresh and self.journal.handoff.cancel_pending and state_of(event) == CANCELED

    def _ended_by_cancel(self, event: Json) -> list[Outcome] | None:
        # When the client cancels a rerun, the output already shown stays and nothing is superseded.
        if not self._cancels_rerun(event):
            return None
        message = (status_of(event) or {}).get("message")
        return self.run.sidecar_status(CANCELED, message)

    def _adopt_context(self, agent_context: str) -> None:
        # A client that named no context gets the one that its agent opened.
        if not self.ids.public_context and not self.run.shown.begun:
            self.ids.public_context = agent_context
            self.viewer.context_id = agent_context

    def _record_binding(self, binding: list[Draft]) -> None:
        # A request's first event names the agent's task. Record it, so that a later owner can reattach.
        self._awaits_first_event = False
        self._bind(self.ids.bound(), binding)

    def _record_reply(self, binding: list[Draft]) -> None:
        # A Message may name any context. The agent remembers the turn under the one that it was sent.
        if self._lists_replies and self._recipient is not None:
            self._bind(("", self.ids.agent_context), binding)
            if context := self.ids.public_context:
                self._keys.append(
                    reply_row(self.viewer.caller, context, self.journal.task_id, self._clock.wall_ms())
                )

    def _bind(self, ids: tuple[str, str], binding: list[Draft]) -> None:
        observed, process, self._recipient = self._observed, self._recipient, None
        if process is not None:
            is_hooked = process.is_hooked and ("hooked" in observed or not self._bound_ids[0])
            observed = ({"process": process.id} if process.id else {}) | ({"hooked": True} if is_hooked else {})
            observed |= {"checked": True} if process.is_checked and is_hooked == process.is_hooked else {}
            if self._bound_ids[0] and self._has_moved_without_memory(process):
                self.note_forgotten(AGENT_RESTARTED, "the agent has continued the task from its own store")
        if (ids, observed) != (self._bound_ids, self._observed):
            self._bound_ids, self._observed = ids, observed
            self._keys += rows_of_run(ids[0], self.ids.public_task, self.journal.task_id)
            binding.append(self._bound(fresh=False))

    def _has_moved_without_memory(self, process: AgentProcess) -> bool:
        calls = self.journal.handoff.calls
        remembers = self.journal.task_id in process.rehearsed or (calls is not None and calls.has_lasting_session)
        return self._mode == AUTO and self._observed.get("process") != process.id and not remembers

    def _bound(self, *, fresh: bool, more: Json | None = None) -> Draft:
        task, context = self._bound_ids
        body = {"endpoint": self._endpoint, "task": task, "context": context, "fresh": fresh}
        if self.ids.public_task != public_id(self.journal.task_id):
            body["public"] = self.ids.public_task
            if not self.journal.handoff.named:
                body["named_for"] = caller_digest(self.viewer.caller)
        if self.run.shown.from_turn:
            body["from_turn"] = True
        if self.journal.handoff.forwards or self.run.shown.stages:
            body["marks"] = True  # without it, release 0.6.0 counts held messages as sent
        if self.splices:
            body["splices"] = self.splices
        return Draft(
            Kind.BOUND, write(body | self._observed | self._of_stream | (more or {}) | self._notices.of_run)
        )

    def _journal(
        self, binding: list[Draft], outcomes: list[Outcome], stored: Json | None = None, then: Sequence[Draft] = ()
    ) -> None:
        fold = self.viewer.fold
        if self._is_naming:
            self._is_naming, binding = False, binding or [self._bound(fresh=False)]
            if not self.journal.handoff.has_format:  # release 0.6.0 would go on under the journal's id
                binding.append(Draft(Kind.CALL, write(FORMAT_ENTRY)))
        if self._notice_unrecorded and (binding or outcomes):
            binding = binding or [self._bound(fresh=False)]
            self._report_notice()
        if self._notices.note_question(outcomes, self.run, self.journal.handoff.attempts):
            log.warning(
                "task %s: question asked again. %s",
                self.journal.task_id,
                ASKED_AGAIN_TEXT,
                extra=self.journal.log_extra(),
            )
            self._observer.count("questions_asked_again")
        self._notices.note_review(fold.metadata)
        self._notices.attach(outcomes)
        ends_turn = False
        for outcome in outcomes:
            if isinstance(outcome, Show | Finish):
                fold.apply(outcome.event)
            elif isinstance(outcome, Replay) and not isinstance(self._outcome, on.EffectUnknown):
                self._outcome = on.QuestionRepeated(outcome.message)
            ends_turn = ends_turn or isinstance(outcome, _ENDS_TURN)
        if stored is not None and outcomes and isinstance(outcomes[-1], Finish | Suspend):
            self._patch(outcomes, stored)
        is_canceled = bool(outcomes) and isinstance(last := outcomes[-1], Finish) and last.kind is Kind.CANCELED
        if is_canceled and self.expected_cancel is not None and self.journal.handoff.cancel is None:
            binding = [*binding, Draft(Kind.CANCEL, write(self.expected_cancel))]
        written = [*self._with_resume_binding([*binding, *drafts(outcomes)]), *then]
        if written:
            # Mid-stream events may wait to share a disk write. Entries that end a turn may not.
            self._write(written, may_wait=not ends_turn)

    def _report_notice(self) -> None:
        self._notice_unrecorded = False
        advance(self.viewer.fold, Kind.BOUND, self._notices.of_run)
        task, extra = self.journal.task_id, self.journal.log_extra()
        if notice := self._notices.forgotten:
            text = "task %s: conversation forgotten (%s). %s "
            text += "Its answer may be wrong unless agents share their sessions."
            why = f" They were not replayed: {notice['obstacle']}" if "obstacle" in notice else ""
            log.warning(f"{text}%s", task, notice["reason"], notice["message"], why, extra=extra)  # noqa: G004
            self._observer.count("conversations_forgotten", reason=notice["reason"])
        if notice := self._notices.of_run.get("restored"):
            log.info("task %s: %s", task, describe_restored(notice), extra=self.journal.log_extra())
            self._observer.count("conversations_restored", mode=notice["mode"])

    def _patch(self, outcomes: list[Outcome], stored: Json) -> None:
        """Adds content found only in the agent's stored Task to the turn's last event."""
        if self._cancels_rerun({"task": stored}):  # its stream ends without the re-run's last progress
            stored = {**stored, "history": []}
        for at in reversed(range(len(outcomes))):
            if isinstance(last := outcomes[at], Show | Finish):
                task = self.viewer.fold.task()
                if patch := patch_for(task, stored, self.run.shown.retained(task)):
                    self.viewer.fold.patch(patch)
                    outcomes[at] = replace(last, stored=patch)
                return

    def _with_resume_binding(self, written: Sequence[Draft]) -> Iterator[Draft]:
        """Yields the drafts, adding a ``bound`` entry where a suspended run resumes without a client's message.

        Events do not change a handoff's state, so without it a sweep could not tell that the task is running again
        (``bridge.lifecycle.summary``).
        """
        state = self.journal.handoff.state
        for draft in written:
            if state is State.SUSPENDED and draft.kind not in TRANSITIONS[state]:
                state = State.RUNNING
                yield self._bound(fresh=False)
            state = TRANSITIONS[state].get(draft.kind, state)
            yield draft

    def _write(self, written: Sequence[Draft], *, may_wait: bool = False) -> None:
        if self.journal.handoff.state in GIVEN_UP:
            # The task has just been orphaned, for example by a drain: drop the run's remaining events.
            self._observer.count("events_dropped", len(written), reason="given_up")
            return
        self.entry_count += len(written)
        keys, self._keys = self._keys, []
        self.journal.write(written, self.viewer.row, keys, may_wait=may_wait)

    def _drop(self, error: BridgeError) -> None:
        log.warning(
            "task %s: an event of its agent was dropped: %s",
            self.journal.task_id,
            error,
            extra=self.journal.log_extra(),
        )
        self._observer.count("events_dropped", reason=error.code)
