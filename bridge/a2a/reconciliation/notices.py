"""Notices in a task's metadata that the agent has lost earlier turns or answers, or was given the turns again.

Every client must get them, so they are attached to events that clients merge into the task's metadata anyway: a
Task, a status update or a reply. The sidecar adds no text to the agent's answer.

Only a review has events of its own, because its task sends no others. Its status has a message, which a stream
gets once in a turn, and which never enters the history.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from bridge.a2a.protocol.dialect import ENDS_STREAM, INPUT_REQUIRED, WORKING, kind_of, state_of
from bridge.a2a.protocol.extension import (
    ASKED_AGAIN,
    BOUND_NOTICES,
    DISPLACED_FILES,
    IGNORED_FILES,
    REVIEW,
    UNREAD,
    UNSAVED_FILES,
)
from bridge.a2a.reconciliation.outcomes import Finish, Outcome, Reply, Show
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.jsontext import Json

OTHER_AGENT, AGENT_RESTARTED = "other_agent", "agent_restarted"
FORGOTTEN_TEXT = "This turn ran at an agent process that has not seen all earlier turns of its context."
TRANSCRIPT, REPLAY, AUTO = "transcript", "replay", "auto"
RESTORED_TEXT = {
    TRANSCRIPT: "The agent had lost the earlier turns, and its model was given them from the journal.",
    REPLAY: "The agent had lost the earlier turns, and ran them again against their recordings.",
}
UNSAVED_TEXT = "The task's files are not protected. If its run is lost, it waits for a review."
UNREAD_TEXT = "The agent's stored Task could not be read. Any output that the agent did not stream is missing."
ASKED_AGAIN_TEXT = (
    "The task was run again and repeats a question that the client had already answered in the earlier run."
)
UNPROTECTED_FILES_TEXT = (
    "The task was run again after an earlier run had written files or started programs, and those changes were "
    "not undone. Its result may be wrong. Start the sidecar with --workspace DIR to have the files restored, "
    "or list a file that does not matter, such as a log, in --record-repeatable. The sidecar's log names the file."
)
UNRECORDED_TEXT = {
    "used": "The task was run again after an earlier run had used something that is not recorded. What it did "
    "there may have happened twice. The sidecar's log names it.",
    "not_observed": "The task was run again, and an earlier run was not observed. Apart from its recorded calls, "
    "what it did may have happened twice.",
    "memory": "The task was run again in the process in which it was stopped, because a restart would have cost "
    "other conversations. If the agent remembers a part of the stopped run, the result may be wrong.",
}
WAITS_TEXT = "The task is paused until an operator has reviewed it. Do not send it again."
GOES_ON_TEXT = "An operator has reviewed the task, and it goes on."


def review_notice(shown: ShownOutput, at_ms: int, *, waiting: bool) -> Json:
    """Returns the member of a ``review`` or ``resolved`` entry that tells clients of it; {} if they have no Task.

    The notice is a status update. It has only metadata while the task shows a question that has no answer, because
    a re-run does not show that question again.
    """
    notice: Json = {"metadata": {REVIEW: {"waiting": waiting, "message": WAITS_TEXT if waiting else GOES_ON_TEXT}}}
    if not shown.open:
        moment = datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")
        status = {"state": WORKING, "timestamp": moment.replace("+00:00", "Z")}
        notice = {"taskId": shown.task_id, "contextId": shown.context_id, "status": status, **notice}
    return {"notice": notice} if shown.begun else {}


def review_message(shown: ShownOutput, number: int) -> Json:
    """Returns the status message for a task's review with this number."""
    ids = {"messageId": f"{shown.task_id}-review-{number}", "taskId": shown.task_id, "contextId": shown.context_id}
    return ids | {"role": "ROLE_AGENT", "parts": [{"text": WAITS_TEXT}], "metadata": {REVIEW: {"waiting": True}}}


class Notices:
    """Collects a task's notices, which warn clients that the agent has lost earlier turns, answers or output.

    Args:
        metadata: of the Task so far.
        bound: body of the journal's last ``bound`` entry.

    Attributes:
        of_run: the current run's notices, as members of its ``bound`` entries.
        displaced: the ``/displaced-files`` notice if the turn ended now. A client cannot be made to forget a
            notice, so only the end of a stream carries it.
    """

    __slots__ = ("_all", "_unsent", "displaced", "of_run")

    def __init__(self, metadata: Json, bound: Mapping[str, Any]) -> None:
        self._all = {key: metadata[key] for key in (*BOUND_NOTICES.values(), ASKED_AGAIN) if key in metadata}
        self.of_run = {name: bound[name] for name in BOUND_NOTICES if name in bound}
        self._unsent = False
        self.displaced: Json | None = None

    @property
    def forgotten(self) -> Json | None:
        """The ``/forgotten`` notice of the current run, if it has one."""
        return self.of_run.get("forgotten")

    def begin_run(self, *, was_accepted: bool) -> None:
        """Forgets the last run's notices. If no agent has accepted its message, they never applied."""
        for name in () if was_accepted else self.of_run:
            del self._all[BOUND_NOTICES[name]]
        self.of_run = {}

    def forget(self, reason: str, attempt: int, obstacle: str = "") -> None:
        """Notes that the current run's agent has not seen the earlier turns, and why they were not replayed."""
        notice = {"reason": reason, "attempt": attempt, "message": FORGOTTEN_TEXT}
        self._set_notice("forgotten", notice | ({"obstacle": obstacle} if obstacle else {}))

    def withdraw_forgotten(self) -> Json | None:
        """Takes the run's ``/forgotten`` notice back before any event has carried it, and returns it."""
        if (notice := self.forgotten) is not None:
            del self._all[BOUND_NOTICES["forgotten"]], self.of_run["forgotten"]
        return notice

    def restore(self, how: Json, attempt: int) -> None:
        """Notes that the current run's agent was given the earlier turns. ``how`` has at least ``mode``."""
        self._set_notice("restored", {**how, "attempt": attempt, "message": RESTORED_TEXT[how["mode"]]})

    def warn_of_files(self, attempt: int) -> None:
        """Notes that the current run finds files as an earlier run left them."""
        self._set_notice("files", {"attempt": attempt, "message": UNPROTECTED_FILES_TEXT})

    def warn_of_repeats(self, attempt: int, *, is_observed: bool) -> None:
        """Notes that the current run may repeat something that is not recorded."""
        self._warn_unrecorded("used" if is_observed else "not_observed", attempt)

    def warn_of_memory(self, attempt: int) -> None:
        """Notes that the current run's agent may remember a stopped run, unless it has a graver warning."""
        if "unrecorded" not in self.of_run:
            self._warn_unrecorded("memory", attempt)

    def _warn_unrecorded(self, reason: str, attempt: int) -> None:
        self._set_notice("unrecorded", {"reason": reason, "attempt": attempt, "message": UNRECORDED_TEXT[reason]})

    def warn_unsaved(self, reason: str) -> None:
        """Notes that no further snapshot of the task's workspace is taken."""
        self._all[UNSAVED_FILES], self._unsent = {"reason": reason, "message": UNSAVED_TEXT}, True

    def note_ignored(self, notice: Json) -> None:
        """Notes the git-ignored paths that the task's snapshots leave out."""
        self._all[IGNORED_FILES], self._unsent = notice, True

    def note_unread(self, attempt: int) -> None:
        """Notes that the task completes although the agent's stored Task could not be read."""
        self._all[UNREAD] = {"attempt": attempt, "message": UNREAD_TEXT}

    def _set_notice(self, name: str, notice: Json) -> None:
        self._all[BOUND_NOTICES[name]] = self.of_run[name] = notice
        self._unsent = True

    def note_question(self, outcomes: list[Outcome], run: RunReconciler, attempt: int) -> bool:
        """Records a notice if the outcomes repeat an answered question in other words; returns whether they do.

        An old answer is replayed only for an identical question. Each answer that the re-run has not used accounts
        for one reworded question; further questions count as new.
        """
        states = (state_of(each.event) for each in outcomes if isinstance(each, Show))
        if run.fresh or INPUT_REQUIRED not in states:
            return False
        questions = run.shown.questions
        if not any(each.answer and each.may_match(questions[-1].final) for each in questions):
            return False
        numbers = [int(number) for number in self._all.get(ASKED_AGAIN, {}).get("questions", ())]
        explained = sum(questions[number - 1].answer is not None for number in numbers)
        past_the_old_ones = len(questions) - 1 > run.shown.earlier_questions and len(questions) - 1 not in numbers
        if past_the_old_ones or run.unused_answers <= explained:
            return False
        notice = {"questions": [*numbers, len(questions)], "attempt": attempt, "message": ASKED_AGAIN_TEXT}
        self._all[ASKED_AGAIN] = notice
        return True

    def note_review(self, metadata: Json) -> None:
        """Notes that a review in the Task's metadata is over. Clients cannot forget it, but can lose its text."""
        if REVIEW in metadata:
            self._all[REVIEW] = {"waiting": False}

    @property
    def is_empty(self) -> bool:
        """Whether clients have nothing to be told."""
        return not (self._all or self.displaced)

    def attach(self, outcomes: list[Outcome]) -> None:
        """Puts the notices on the first event that can carry them, and on each one that ends a stream."""
        for at, outcome in enumerate(outcomes if self._all or self.displaced else ()):
            if not isinstance(outcome, Show | Finish | Reply) or (event := outcome.event) is None:
                continue
            kind = kind_of(event) or ""
            ends = isinstance(outcome, Reply) or state_of(event) in ENDS_STREAM
            if ends and self.displaced:
                self._all[DISPLACED_FILES] = self.displaced
            if self._all and kind != "artifactUpdate" and (self._unsent or kind != "statusUpdate" or ends):
                metadata = {**(event[kind].get("metadata") or {}), **self._all}
                outcomes[at] = replace(outcome, event={**event, kind: {**event[kind], "metadata": metadata}})
                self._unsent = False


def describe_restored(notice: Json) -> str:
    """Returns a ``/restored`` notice as one line for an operator."""
    return f"conversation restored by {notice['mode']} (earlier turns: {notice['turns']})"
