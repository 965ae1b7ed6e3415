"""What a fork takes from its original task: recordings, files, the client's answers and receipts.

The fork's journal gets copies, so it depends on no other task. They stand for runs before its first, and have
negative run numbers. Each copied ``intent``, ``held``, ``answer`` and ``failed`` entry has the member ``copied``,
and counts neither as a call of the fork nor as its spend. An effect from the fork's step on is ``withheld``: it is
not replayed, and an equal call is put to an operator. The effects of the original's earlier forks are copied too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from bridge.a2a.protocol.dialect import WORKING
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.calls.identity.keys import Effect
from bridge.calls.stored.ledger import (
    CallPhase,
    step_of,
)
from bridge.calls.stored.requests import RequestWriter, StoredRequests
from bridge.calls.stored.sessions import valid_marks
from bridge.entries import parse_entry
from bridge.journal import CONTENT_BEGINS, Draft, Entry, Kind
from bridge.jsontext import Json, write
from bridge.lifecycle.envelope import MessageKey, task_id
from bridge.review import DONE
from bridge.steps.history import History
from bridge.steps.kinds.value import READ_KINDS, DrawnValues
from bridge.steps.model import Outcome
from bridge.steps.records import Recording

FORK: Final = "fork"
"""The member of a fork's ``dispatched`` entry, and the reason with which its first owner gives it up."""
GAP_MAX: Final = 8
"""The search for a task's forks ends after this many unused ids, which retention may have left between them."""

_BEGINS: Final = (CallPhase.INTENT, CallPhase.HELD)
_OUTCOMES: Final = (CallPhase.ANSWER, CallPhase.FAILED)
_PAID: Final = ("usage", "meter")
_REJECTED: Final = frozenset({400, 402, 404, 405, 406, 410, 411, 413, 414, 415, 422})
"""The statuses with which a target says that it has not carried a request out."""


def fork_key(dispatched: Mapping[str, Any]) -> MessageKey:
    """Returns the key whose generations are the forks of a task. So they are found without a note in that task."""
    key = dispatched["key"]
    return MessageKey(key["tenant"], key["principal"], dispatched["task"], FORK)


def possible_forks(dispatched: Mapping[str, Any], found: Mapping[int, str]) -> Iterator[tuple[int, str]]:
    """Yields the generations and ids at which to look for a task's forks. The caller adds those to ``found``."""
    key, generation = fork_key(dispatched), 0
    while generation <= max(found, default=-1) + GAP_MAX:
        yield generation, task_id(key, generation)
        generation += 1


class Original:
    """The journal of a task that is forked.

    Attributes:
        entries: all of it.
        calls: the bodies of its ``call`` entries by position, except those with the content of files.
        requests: its stored requests.
        recordings: what a further run would be given, by call.
        shown: the output that its clients have seen.
        has_skipped: a resume has skipped rounds, so no single run has made all its calls.
    """

    def __init__(self, entries: Sequence[Entry]) -> None:
        self.entries, self.requests = entries, StoredRequests()
        self.calls: dict[int, Json] = {}
        self.shown = ShownOutput.fold(each for each in entries if each.kind is not Kind.CALL)
        history = History(0)
        for entry in entries:
            if (
                entry.kind in (Kind.CALL, Kind.RESOLVED)
                and entry.body
                and not entry.body.startswith(CONTENT_BEGINS)
            ):
                body = parse_entry(entry)
                if body.get("phase") != CallPhase.RESUME:  # the steps that a resume has dropped have happened
                    history.apply(entry.seq, entry.kind, body)
                if entry.kind is Kind.CALL:
                    self.requests.apply(entry.seq, self.calls.setdefault(entry.seq, body))
        self.recordings = history.unused
        self.has_skipped = any(
            body["phase"] == CallPhase.RESUME and "skipped" in body for body in self.calls.values()
        )
        self._in_doubt = {each["call"] for each in self.calls.values() if each.get("unknown")}

    def may_have_happened(self, recording: Recording) -> bool:
        """Whether a call is an effect that must not be sent again unasked."""
        status = self.calls.get(recording.answer_at, {}).get("status")
        is_rejected = status in _REJECTED and recording.call not in self._in_doubt
        return recording.effect.guarded and recording.outcome is not Outcome.FAILED and not is_rejected

    def values_before(self, step: int) -> Collection[int]:
        """Returns the positions of the drawn values that led to the calls and the output before a step."""
        values = DrawnValues(0)
        for each in self.entries:
            if (
                each.seq < step
                and each.kind in READ_KINDS
                and (each.kind is not Kind.CALL or each.seq in self.calls)
            ):
                values.apply(each.seq, each.kind, self.calls.get(each.seq) or parse_entry(each))
        return values.entries

    def own_effects(self) -> set[int]:
        """Returns the effects that the task has sent itself, and that may have happened."""
        sent = {
            each["call"] for each in self.calls.values() if each["phase"] == CallPhase.INTENT and each["run"] > 0
        }
        return {call for call in sent if self.may_have_happened(self.recordings[call])}

    def outliving_calls(self) -> list[int]:
        """Returns the harmless calls of the last run that were still open when the task ended."""
        ended = {body["call"] for body in self.calls.values() if body["phase"] in _OUTCOMES}
        return [call for call in self.last_run() if call not in ended and not self.recordings[call].effect.guarded]

    @property
    def unsure_steps(self) -> list[str]:
        """The effects that the agent has reported through the durability extension, and that have no receipt."""
        phases = {each["step"]: each["phase"] for each in self.shown.receipts}
        return [step for step, phase in phases.items() if phase != DONE]

    def last_run(self) -> list[int]:
        """Returns the calls that led to the task's result: the last run's, and those before its checkpoint."""
        used = [each for each in self.calls.values() if each["phase"] in (*_BEGINS, CallPhase.REPLAYED)]
        last = max((each["run"] for each in used), default=0)
        steps = (each for each in self.entries if each.kind is Kind.STEP and "state" in parse_entry(each))
        cut = max((each.seq for each in steps), default=0)
        calls = (each["call"] for each in used if each["run"] > 0 and (each["run"] == last or each["call"] < cut))
        return [call for call in dict.fromkeys(calls) if not self.recordings[call].replaced]


class Copy:
    """The entries that a fork takes from its original.

    Args:
        original: see ``Original``.
        step: the first call that is not replayed, or 0.
        only: if given, no other call is copied.
        calls_only: neither files, messages nor receipts are copied.
        with_waits: the fork is a test, which makes no step of its own and so need not wait again.

    Attributes:
        positions: the fork's position of each copied entry, by the original's; complete after ``drafts``.
        kept: the recordings that are copied, by call.
        has_marks: the notes about stored sessions are copied, so that the fork cannot use those sessions.
    """

    def __init__(
        self, original: Original, step: int = 0, only: Collection[int] | None = None, *, calls_only: bool = False,
        with_waits: bool = False,
    ) -> None:  # fmt: skip
        self._calls_only, self._with_waits = calls_only, with_waits
        self.has_marks = not calls_only
        self._original, self._step = original, step or len(original.entries) + 1
        self._values_end = self._step
        self.positions: dict[int, int] = {0: 0}
        self._requests = RequestWriter()
        calls = original.calls.values()
        self._runs = 1 + max((each.get("run", 0) for each in calls), default=0)
        tried = {each["call"] for each in calls if each["phase"] == CallPhase.INTENT}
        # The answer to such a request presumes rounds that the agent's own request lacks.
        spliced = {body["call"] for body in calls if original.has_skipped and "spliced" in body}
        self.kept = {
            call: each
            for call, each in original.recordings.items()
            if (call in tried or each.outcome is Outcome.ANSWERED)
            and call not in spliced
            and (only is None or call in only)
            and (call < self._step or original.may_have_happened(each))
        }

    def drafts(self, position: int, ids: Mapping[str, str], credentials: Json) -> list[Draft]:
        """Returns the copies.

        Args:
            position: the position of the first copy in the fork's journal.
            ids: the fork's ``taskId`` and ``contextId``.
            credentials: the members with which its client's messages are sent.
        """
        original, drafts = self._original, list[Draft]()
        messages = {} if self._calls_only else dict(self._messages(ids, credentials))
        turns = {"", *(each[-1][1]["id"] for each in messages.values())}
        files_end = 0 if self._calls_only else self._files_end(turns)
        values = () if self._calls_only else original.values_before(self._values_end)
        for entry in original.entries:
            body, at = original.calls.get(entry.seq), position + len(drafts)
            self.positions[entry.seq] = at
            if entry.seq in messages:
                drafts += (Draft(kind, write(each)) for kind, each in messages[entry.seq])
            elif entry.kind is Kind.RESOLVED:
                drafts += self._decisions(parse_entry(entry))
            elif body is not None and body["call"] in self.kept and body["phase"] in (*_BEGINS, *_OUTCOMES):
                drafts.append(Draft(Kind.CALL, write(self._call(entry.seq, body))))
            elif body is not None and body["phase"] in (CallPhase.EFFECT, CallPhase.LEFT, CallPhase.AGENT):
                drafts += self._about_commands(entry.seq, body)
            elif body is not None and body["phase"] == CallPhase.FOLLOWED:
                drafts += self._followed(body)
            elif body is not None and (entry.seq in values or self._is_read(entry.seq, body)):
                drafts.append(Draft(Kind.CALL, write(self._values(body))))
            elif body is not None and body["phase"] == CallPhase.DECIDED:
                drafts += self._decisions(body)
            elif entry.kind is Kind.CALL and entry.seq <= files_end:
                drafts += self._files(entry, body)
        marks = valid_marks(original.entries) if self.has_marks else ()
        drafts += (Draft(Kind.CALL, write(self._mark(each))) for each in marks)
        if messages:
            drafts.append(Draft(Kind.EVENT, write(_status_event({"state": WORKING}, ids))))
        if (receipts := original.shown.receipts) and not self._calls_only:
            drafts.append(Draft(Kind.STEP, write({"receipts": receipts})))
        return drafts

    def _values(self, body: Json) -> Json:
        waits = [[f"-{name}", *event] for name, *event in body.get("waits", ()) if self._with_waits]
        mark: Json = {"waits": waits} if waits else {"copied": {}}  # the waits of a ``copied`` entry are not given
        return body | {"run": body["run"] - self._runs} | mark

    def _mark(self, body: Json) -> Json:
        return body | {"run": 0, "forked": True}

    def _about_commands(self, position: int, body: Json) -> Iterator[Draft]:
        """Yields the entry that makes a command an effect, or says what was left of it before the fork's step."""
        new = self.positions
        if body["phase"] == CallPhase.AGENT:
            call = new[body["call"]] if body["call"] in self.kept else 0
            yield Draft(Kind.CALL, write(body | {"call": call, "sessions": {}, "copied": {}}))
        elif body["call"] in self.kept:
            yield Draft(Kind.CALL, write(body | {"call": new[body["call"]], "effect": Effect.ONCE, "copied": {}}))
        elif body["phase"] == CallPhase.LEFT and position < self._step:
            gone = [[new[call], path] for call, path in body.get("gone", ()) if call in self.kept]
            late = [new[call] for call in body.get("late", ()) if call in self.kept]
            yield Draft(Kind.CALL, write(body | {"gone": gone, "late": late}))

    def _is_read(self, position: int, body: Json) -> bool:
        """Whether an entry has, or drops, reads of a database before the fork's step."""
        return body["phase"] == CallPhase.READS and position < self._step and "used" not in body

    def _followed(self, body: Json) -> Iterator[Draft]:
        """Yields the entries that make a failure before the fork's step happen again."""
        if body["call"] in self.kept and body["call"] < self._step and self.kept[body["call"]].is_followed:
            yield Draft(Kind.CALL, write(body | {"call": self.positions[body["call"]], "copied": {}}))

    def _call(self, position: int, body: Json) -> Json:
        recording, new = self.kept[body["call"]], self.positions
        left_out = (
            "child",
            "origin",
            "request",
            "miss",
            "outdated",
            "replaces",
            "retries",
            "encloses",
            "parent",
            "files",
            "again",
            *_PAID,
        )
        copy = {name: value for name, value in body.items() if name not in left_out}
        copy["call"] = new[body["call"]]
        if "files" in body and recording.call < self._step and not self._calls_only:
            copy["files"] = body["files"] | {"at": new[body["files"]["at"]]}
        if body["phase"] in _OUTCOMES:
            paid = body.get("copied") or {name: body[name] for name in _PAID if name in body}
            copy |= {"encloses": new[body["encloses"]]} if "encloses" in body else {}
            return copy | {"run": recording.run - self._runs, "copied": paid}
        copy |= {name: body[name] - self._runs for name in ("run", "key_run") if name in body}
        copy |= {
            name: new[body[name]] for name in ("replaces", "retries", "parent") if body.get(name) in self.kept
        }
        if body.get("miss", {}).get("nearest") in self.kept:
            copy["miss"] = body["miss"] | {"nearest": new[body["miss"]["nearest"]]}
        if outdated := [new[each] for each in body.get("outdated", ()) if each in self.kept]:
            copy["outdated"] = outdated
        if Effect(body.get("effect", "")).guarded:
            # A target forgets an idempotency key after a while, and a child belongs to the original.
            is_harmless = recording.outcome is Outcome.ANSWERED and recording.effect.guarded
            is_harmless = is_harmless and not self._original.may_have_happened(recording)
            copy["effect"] = Effect.REPEATABLE if is_harmless else Effect.ONCE
        if "origin" in body:
            copy["idempotency_key"] = ""  # it may be another task's
        if recording.call >= self._step and recording.outcome is Outcome.ANSWERED:
            copy["withheld"] = True
        if (request := self._original.requests.get(position)) is not None:
            copy["request"] = self._requests.member(new[position], request, len(request.text))
        return copy | {"copied": {}}

    def _decisions(self, resolved: Json) -> Iterator[Draft]:
        """Yields an operator's decisions about calls. A ``resolved`` entry may only follow a review."""
        kept = {step_of(call): self.positions[call] for call in self.kept if call in self.positions}
        for member in ("effects", "responses"):
            marks = (each for each in resolved.get(member) or () if each["step"] in kept)
            if copied := [each | {"step": step_of(kept[each["step"]])} for each in marks]:
                yield Draft(Kind.CALL, write({"phase": CallPhase.DECIDED, "call": 0, member: copied}))

    def _files_end(self, turns: Collection[str]) -> int:
        """Returns the position of the last entry about files that the replayed calls and turns need."""
        ends, begun = [0], set[str | None]()
        for position, body in self._original.calls.items():
            turn = "" if body["phase"] == CallPhase.UNPROTECTED else body.get("begins")
            if (body["call"] in self.kept and body["call"] < self._step) or (turn in turns and turn not in begun):
                ends.append(position)
            begun.add(turn)
        return max(ends)

    def _files(self, entry: Entry, body: Json | None) -> Iterator[Draft]:
        if body is None or body["phase"] in (CallPhase.UNPROTECTED, CallPhase.IGNORED) or "more" in body:
            yield Draft(Kind.CALL, entry.body or b"")
        elif body["phase"] == CallPhase.FILES:  # no directory is in this state because of the fork
            yield Draft(Kind.CALL, write(body | {"base": self.positions[body["base"]], "directory": ""}))

    def _messages(
        self, ids: Mapping[str, str], credentials: Json
    ) -> Iterator[tuple[int, list[tuple[Kind, Json]]]]:
        """Yields the position of each later message of the client, with the entries that make a run get it."""
        shown = self._original.shown
        entries = [each for each in self._original.entries if each.kind is Kind.INPUT and each.body]
        for entry, body in zip(entries, shown.inputs, strict=True):
            question = next((each.status for each in shown.questions if each.answer is body), None)
            if entry.seq < self._step and (question is not None or body in shown.unasked):
                message = {name: value for name, value in body.items() if name != "headers"}
                asked = [] if question is None else [(Kind.EVENT, _status_event(question, ids))]
                yield entry.seq, [*asked, (Kind.INPUT, message | credentials | _addressed(body, ids))]


def _addressed(holder: Json, ids: Mapping[str, str]) -> Json:
    return {"message": {**holder["message"], **ids}} if holder.get("message") else {}


def _status_event(status: Json, ids: Mapping[str, str]) -> Json:
    undated = {name: value for name, value in status.items() if name != "timestamp"}
    return {"event": {"statusUpdate": {**ids, "status": undated | _addressed(status, ids)}}}
