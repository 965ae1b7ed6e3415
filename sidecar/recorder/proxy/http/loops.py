"""The part of a model call that concerns its tool loop: its place, its checkpoint and its splice."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from bridge.calls.content.streams import events_of
from bridge.calls.stored.ledger import content_of
from bridge.jsontext import write
from bridge.resume.loops import OTHER
from bridge.resume.places import differ_in_instructions
from bridge.resume.plan import MEMORY
from bridge.resume.requests import Match, RunRequests
from bridge.resume.transcript import SYSTEM, TOOL_MEMBERS, Reply, Transcript
from bridge.steps.records import Recording
from sidecar.base.records import Json
from sidecar.recorder.proxy.messages import Request, without
from sidecar.recorder.proxy.steps import OpenStep
from sidecar.recorder.recording.resumes import decompress


class LoopCall:
    """One model call. It does nothing unless the agent itself makes the call, with a conversation.

    Attributes:
        place: the recording that it takes by its place, or 0.
        outdated: the recordings that are no longer replayed, because this call has new instructions.
        read: returns the live answer once it is whole.
    """

    def __init__(self, step: OpenStep) -> None:
        self._step, self._resume, self._history = step, step.driver.resume, step.driver.history
        is_own = step.is_agents and not step.call.effect
        self._request = Transcript.of(step.request.path, step.call.body) if is_own else None
        self._is_signed = dict(step.request.headers).get("authorization", "").startswith("AWS4-")
        self._requests: RunRequests | None = None
        self._is_spliced, self.place = False, 0
        self._needs_no_place = False
        self.outdated: list[int] = []
        self.read: Callable[[], Reply | None] = lambda: None

    @property
    def is_in_resume(self) -> bool:
        """Whether a resumed loop accounts for the run's recordings, so that a new call has missed none."""
        loops = self._requests.task.loops if self._requests and self._history.resumes else ()
        return any(loop.uses_tools for loop in loops)

    async def begin(self) -> None:
        """Loads the loops. In a resume, the place goes before the content, since it may skip rounds."""
        if (request := self._request) is None:
            return
        self._needs_no_place = self._is_rehearsed_exactly()
        if not self._needs_no_place:
            self._requests = await self._resume.requests()
        self._step.run.conversation.has_called_model = True
        await self._resume.check_own_writes()
        if self._requests is not None and (is_kept := self._requests.remembers(request)) is not None:
            self._step.run.conversation.on_history(
                is_kept, partial(self._is_given_history, self._requests, request)
            )
        self._step.is_extra = self._requests is not None and self._requests.places.is_extra(request)
        if self._history.resumes:
            if self._requests is not None and self._requests.places.lacks_memory(request):
                await self._resume.require_review(MEMORY)
            self.take_place()

    def _is_rehearsed_exactly(self) -> bool:
        """Such a call does without the loops. Reading those of every turn would take quadratic time."""
        if self._step.run.journal is not None or self._history.resumes:
            return False
        found = self._history.find(self._step.identity)
        return found is not None and found.key == self._step.call.key

    def _is_given_history(self, requests: RunRequests, request: Transcript) -> bool:
        due = self._resume.due(requests, request)
        if due is not None and (recorded := requests.task.request(due)) and requests.remembers(recorded):
            return not self._is_signed  # its loop goes on from that request
        spliced = requests.for_provider(request, self._resume.turn(requests), is_rerun=False)
        return not self._is_signed and bool(requests.remembers(spliced))

    def take_place(self) -> None:
        """Lets the call take the recording in its place, if there is one."""
        step, request, requests = self._step, self._request, self._requests
        if request is not None and requests is not None and (due := self._resume.due(requests, request)):
            self.place = due.call
            self._history.place(step.identity, due.call)
            step.follows_skip = requests.places.follows_skip(due.call)

    async def take_despite_instructions(self) -> None:
        """Lets a call without a place take the one recording that differs from it only in its instructions.

        If several do, as when sub-agents share one input, the wording of the instructions decides.

        A call without tools may be a side call with another purpose, so it takes the recording only if an effect
        or a question followed that. Otherwise the call is sent and does not count as a miss. Its intent then marks
        the recordings after the last effect or question as ``outdated``.
        """
        step, request, history = self._step, self._request, self._history
        if request is None or self._requests is None:
            return
        if not (unused := await self._with_other_instructions(history.near(step.identity), request)):
            return
        # Used recordings count too. Otherwise a sub-agent that a deploy has added would take the last unused one.
        used = await self._with_other_instructions(step.driver.replayed.get(_round_hash(request), []), request)
        by_request = {recording.masked_key: recording.call for recording in reversed(unused + used)}
        taken = self._requests.places.predecessor([*by_request.values()], request)
        if all(recording.call != taken for recording in unused):
            return
        if request.tools or taken not in (unsettled := history.unsettled()):
            history.place(step.identity, taken)
        else:
            history.outdate(unsettled)
            self.outdated, step.run.has_diverged = unsettled, True

    async def _with_other_instructions(self, recordings: list[Recording], request: Transcript) -> list[Recording]:
        """Returns the recordings that differ from the call only in their instructions."""
        found = []
        for recording in recordings:
            intent = await self._step.journal.read(recording.call)
            if differ_in_instructions(self._step.call.differences(intent.get("outline", {})), request):
                found.append(recording)
        return found

    def note_replay(self, recording: Recording) -> None:
        """Notes that the call is given a recorded answer."""
        if self._request is not None and "headers" in (stored := self._step.stored):
            headers = dict(stored["headers"])

            def read() -> tuple[str, bytes]:
                encoding = headers.get("content-encoding", "")
                return headers.get("content-type", ""), decompress(content_of(stored), encoding)

            self._resume.marks.note_answer(lambda: reply_in(*read()))
            self._step.driver.answers.append((recording, read))
            self._step.driver.replayed.setdefault(_round_hash(self._request), []).append(recording)
            self._note_taken(recording)

    def _note_taken(self, recording: Recording) -> None:
        step = self._step
        if self._needs_no_place:
            step.run.rehearsal.has_differed |= recording.key != step.call.key  # a parallel call took its own
            self._resume.note_rehearsed(recording.call)
        if self._request is None or self._requests is None:
            return
        match = Match.PLACE if self.place == recording.call else Match.LOOSE
        if recording.key == step.call.key:
            match = Match.EXACT
        step.run.rehearsal.has_differed |= match is not Match.EXACT
        keeps_settings = recording.label != step.call.label
        self._requests.note_taken(recording.call, self._request, match, keeps_settings=keeps_settings)

    async def prepare(self, request: Request, earlier: Recording | None) -> Request:
        """Returns the request to send. ``earlier`` is the try without an answer that the call has taken."""
        step, resume = self._step, self._resume
        if self._request is None:
            return request
        await step.driver.books.check_files(step.journal, resume.marks)
        resume.marks.note_answer(lambda: self.read())  # noqa: PLW0108 - it changes
        if self._requests is None:
            return request
        if earlier is not None and earlier.run != step.run.number:
            self._note_taken(earlier)
        sent = await resume.for_provider(self._requests, self._request, lambda: self.read())  # noqa: PLW0108
        if self._is_signed or sent.body == self._request.body:
            return request
        self._is_spliced, content = True, write(sent.request)
        step.sent = sent.request, content
        return replace(request, body=content, headers=without(request.headers, "content-encoding"))

    def members(self, intent: Json) -> Json:
        """Returns the members with which an intent that stores its request is a checkpoint."""
        step = self._step
        if "request" not in intent:
            return {}
        if self._request is None:
            return {"checkpoint": OTHER}
        content = step.sent[1] if step.sent else step.request.content
        members = self._resume.checkpoints.members(
            step.journal.next_position, intent["request"], step.stored_text, content
        )
        has_tools = any(self._request.body.get(name) for name in TOOL_MEMBERS) or self._request.has_stops
        marks = {"has_tools": has_tools, "signed": self._is_signed, "spliced": self._is_spliced}
        marks["has_token"] = bool(step.request.token)
        return members | {name: True for name, holds in marks.items() if holds}


def _round_hash(request: Transcript) -> int:
    """Equal for requests that differ only in their instructions."""
    return hash(str([item.value for item in request.last_round if item.role != SYSTEM]))


def reply_in(content_type: str, content: bytes) -> Reply:
    """Reads a whole answer."""
    return Reply.of(events_of(content_type, content))
