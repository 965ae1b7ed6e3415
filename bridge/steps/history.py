"""What earlier runs of a task saw, and how much of it one run has been given again.

Steps match by content, not by position. Equal steps take equal recordings in order, and each recording answers a
run once, so a deliberate repeat stays a second step. Of a run's own steps, only those that it may retry are kept.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from hashlib import sha256
from itertools import islice
from math import inf
from typing import Any, Final, NamedTuple

from bridge.calls.identity.keys import Effect
from bridge.calls.identity.start_values import Starts
from bridge.calls.stored.bodies import Intent, Result
from bridge.calls.stored.ledger import DIVERGED, SESSION_LOST, CallPhase, step_of
from bridge.journal import Kind
from bridge.jsontext import Json
from bridge.lifecycle.queue import was_turned_away
from bridge.review import DONE, decisions
from bridge.steps.model import Delivery, Outcome, Step
from bridge.steps.records import PATHS_MAX, Recording, varying_words
from bridge.steps.replaced_ids import ReplacedIds, ids_in
from bridge.steps.sessions import UNKNOWN, Sessions

NEAREST_OF: Final = 8
"""How many recordings a miss is compared with."""
KEY_TRUSTED_MS: Final = 23 * 3_600_000
"""Stripe may forget an idempotency key after 24 hours. The last hour allows for hosts' clocks that differ."""
READ_KINDS: Final = (
    Kind.CALL, Kind.RESOLVED, Kind.STEP, Kind.SUSPENDED, Kind.INPUT, Kind.EVENT, Kind.BOUND, Kind.ORPHANED,
)  # fmt: skip
"""The entries that ``History.apply`` needs."""

_FAILURES_KEPT: Final = 10_000
_DELIVERED_KEPT: Final = 16


class OldSession(NamedTuple):
    """The MCP session in which an earlier run made the calls that this run was given.

    Attributes:
        has_state: one of these calls was not read-only, so a new session may lack something.
    """

    id: str
    has_state: bool


class History:
    """The recordings of a task that are still open to one run.

    Args:
        run: the run's number. A rehearsal has 0, and so may use every recording.
        is_complete: nothing may be sent, so a failure is replayed even if its run did not go on from it.

    Attributes:
        ids: the random ids that earlier runs sent out, by the hook's keys.
        server_ids: likewise, the ids of the agent's A2A server that were in their effects.
        replaced_ids: the ids that this run has in place of such ones.
        sessions: the sessions to continue, by target and this run's own session.
        conversation: the sessions of earlier tasks, and of the turns that the run skips; None until needed.
        own_clients: by target and id, the MCP clients that may be the task's own; see ``Use``.
        aliases: by target, the message ids and context ids that its children know in place of this run's.
        varying: the fresh texts of earlier runs that a re-run cannot make again.
        starts: the texts in prompts that show when a process has started.
        is_overruled: ``record.on_divergence`` has dealt with a divergence, in place of a review.
        targets: those of all recordings, used or not.
        before_question: the last step that a run had made when it asked a question, or 0.
        last_act: the position of the last step or output before this run. Nothing has used a later read.
        last_asked: the newest recording of an earlier run that this run has taken, or None.
        last_ms: the wall-clock time of the last entry of an earlier run's steps.
        input_ms: that of the client's last answer.
        resumes: the run resumes; see ``bridge.resume.plan``.
        dropped: the steps that a resume has left out.
        left_out: their recordings.
    """

    def __init__(self, run: int, *, is_complete: bool = False) -> None:
        self.run, self._is_complete = run, is_complete
        self.ids: dict[str, str] = {}
        self.server_ids: dict[str, str] = {}
        self.replaced_ids = ReplacedIds()
        self.sessions: dict[tuple[str, str], OldSession] = {}
        self.conversation: Sessions | None = None
        self.own_clients: set[tuple[str, str]] = set()
        self.aliases: dict[str, dict[str, str]] = {}
        self.varying: set[str] = set()
        self.starts = Starts()
        self.targets: set[str] = set()
        self.is_overruled, self.last_ms, self.input_ms = False, 0, 0
        self.before_question = self._last_made = 0
        self.last_act, self._acted_at = inf, 0
        self.last_asked: Recording | None = None
        self.resumes, self.dropped = False, set[int]()
        self.left_out: list[Recording] = []
        self._were_guarded: set[int] = set()  # see ``Intent.was_guarded``
        self._placed: dict[str, int] = {}  # see ``place``: the recordings by key
        self._drawn: dict[int, tuple[Json, Json]] = {}  # by call, what it has added to ``ids`` and ``server_ids``
        self._contexts: set[str] = set()  # that children are known to have
        self._open: OrderedDict[int, Recording] = OrderedDict()
        self._delivered: deque[Recording] = deque(maxlen=_DELIVERED_KEPT)
        self._affected: set[str] = set()  # targets on which earlier runs had an effect
        self._originals_targets: set[str] = set()  # on which the original of a fork had an effect
        self._allowed: dict[str, int] = {}  # by the target of a diverged call, the run that an operator let pass
        self._starting_over: set[str] = set()  # targets whose next session takes no lost one's place
        self._cursor_sessions: dict[tuple[str, str], str] = {}  # of a list's last page, by label and own session
        self._without_cookies: set[str] = set()  # targets whose cookies this run was not given
        self._journalled: set[str] = set()  # fresh values
        self._first_keys: dict[str, str] = {}  # by the idempotency keys that this run sent in their place
        self._last_answered = 0  # this run's newest answer: a sidecar that died may not have delivered it
        self._last_effect_at = 0  # the position of this run's newest effect that is no retry
        self._superseded_before = -inf  # a run has diverged from the runs before this one
        self._reached = 0.0  # the newest recording that this run has taken, optional ones apart; inf beyond them
        self._bound_at = 0  # the position at which the newest run began
        self._resumes_at = 0  # the position of the last checkpoint
        self._due: deque[Recording] = deque()  # of earlier runs, in the order in which they were asked for
        self._effects: deque[Recording] = deque()  # the guarded effects among those
        self._key_uses: dict[str, tuple[int, Recording]] = {}  # since when a target has each key, and its last try
        self._repeats: list[Recording] = []  # the replayed failures that a library's further tries must meet too
        self._reported: set[str] = set()  # the effects that the agent has announced, and has no receipt for
        self._inputs: list[int] = []  # the positions of the client's later messages
        self._last_input = 0  # of those, the last one before this run
        self._turn_ms: int | None = None  # when the turn that is being loaded asked for its first step

    @property
    def unused(self) -> Mapping[int, Recording]:
        """The recordings that the run has not taken, by call."""
        return self._open

    def unused_by_others(self, call: int) -> bool:
        """Whether another run has left a recording that this one may still take."""
        recording = self._open.get(call)
        return recording is not None and recording.run != self.run and not recording.replaced

    def has_recording_for(self, target: str) -> bool:
        """Whether a call to a target may be answered from the journal, or held for a review."""
        return any(
            each.outcome is Outcome.ANSWERED
            or (each.run != self.run and (each.outcome is not Outcome.FAILED or self.replays_failure(each)))
            for each in self._open.values()
            if each.target == target or each.is_copied
        )

    def next_on(self, target: str) -> Recording | None:
        """Returns the oldest recording for a target that this run has yet to be given."""
        return next(
            (each for each in self._open.values() if each.target == target and self.may_replay(each)), None
        )

    # --- loading ----------------------------------------------------------------------------------------------

    def apply(self, position: int, kind: Kind, body: Mapping[str, Any], at: int = 0) -> None:
        """Applies an entry that was written before this object was made, with its ``sealed`` members opened."""
        self._note_act(position, kind, body)
        if kind is Kind.CALL and body["phase"] in (CallPhase.INTENT, CallPhase.HELD):
            self._apply_intent(position, Intent.of(body), at, is_refused="status" in body)
        elif kind is Kind.CALL and body["phase"] == CallPhase.OVERRULED:
            self.is_overruled = True
        elif kind is Kind.CALL and body["phase"] == CallPhase.RESUME:
            self._apply_resume(body)
        elif kind is Kind.CALL and (recording := self._open.get(body["call"])) is not None:
            self._apply_later(recording, position, body, at)
        elif kind is Kind.RESOLVED or (kind is Kind.CALL and body["phase"] == CallPhase.DECIDED):
            self._apply_decisions(body)
        elif kind is Kind.SUSPENDED:
            self.before_question = max(self.before_question, self._last_made)
            self._drop_last_answered()
        elif kind is Kind.ORPHANED and was_turned_away(body):
            self._open = OrderedDict((call, each) for call, each in self._open.items() if call < self._bound_at)
        elif kind is Kind.INPUT:
            self._inputs.append(position)
            self._turn_ms, self.input_ms = None, at
        elif kind is Kind.BOUND and body.get("fresh"):
            self._last_input, self._turn_ms = max(self._inputs, default=0), None
            self._last_made, self._bound_at = 0, position
        elif kind is Kind.STEP and self.run:
            self._apply_receipts(body.get("receipts") or ())
            if "state" in body:
                self._apply_checkpoint(position)

    def _note_act(self, position: int, kind: Kind, body: Mapping[str, Any]) -> None:
        if kind is Kind.BOUND and body.get("fresh"):
            self.last_act = self._acted_at
        elif kind is not Kind.ORPHANED and (body.get("phase") != CallPhase.READS or "bypassed" in body):
            self._acted_at = position

    def _apply_resume(self, plan: Mapping[str, Any]) -> None:
        self.resumes |= "review" not in plan
        if plan.get("review"):  # that run has not begun, so an operator's word is for the next
            self._allowed = {name: run + (run == plan.get("run")) for name, run in self._allowed.items()}
        self.dropped.update(plan.get("dropped", ()))
        self.left_out += [self._open.pop(call) for call in plan.get("dropped", ()) if call in self._open]
        for waived in filter(None, map(self._open.get, plan.get("waived", ()))):
            waived.is_late = True
            if waived.call in self._were_guarded and not waived.effect.guarded:  # it may be an outbox
                self._apply_escalation(waived)
        withheld, names = {*plan.get("withheld", ())}, plan.get("renumbered", {})
        self._drawn = {
            call: ({names.get(key, key): ids[key] for key in ids}, server_ids)
            for call, (ids, server_ids) in self._drawn.items()
            if call not in withheld
        }
        self.ids, self.server_ids = {}, {}
        for ids, server_ids in self._drawn.values():
            self.ids, self.server_ids = ids | self.ids, server_ids | self.server_ids

    def _apply_receipts(self, marks: Sequence[Mapping[str, Any]]) -> None:
        """An agent that reports its effects through the durability extension skips those that it has made."""
        for mark in marks:
            (self._reported.discard if mark["phase"] == DONE else self._reported.add)(mark["step"])
        while marks and self._effects:
            self._effects.pop().is_waived = True

    def _apply_checkpoint(self, position: int) -> None:
        """A run resumes from the checkpoint, so it does not make the calls before it again."""
        for each in self._open.values():
            each.is_waived |= each.run >= 0
        self._open = OrderedDict(  # a fork has yet to reach the copies that none of its runs has used
            (call, each)
            for call, each in self._open.items()
            if each.run < 0 or not (each.answer_at or each.origin or each.is_followed)
        )
        self._affected.clear()
        # The hook's keys count from a run's start, and would give an old effect's id to a new one.
        self.ids.clear()
        self._drawn = {call: ({}, server_ids) for call, (_, server_ids) in self._drawn.items()}
        self._resumes_at = position

    def _apply_intent(self, position: int, intent: Intent, at: int, *, is_refused: bool) -> None:
        self._note_ids(intent)
        before, begun = self._open.get(intent.call), Recording.of(intent)
        self._open[begun.call] = begun
        if intent.was_guarded:
            self._were_guarded.add(begun.call)
        if before is not None and is_refused:
            begun.refused_at = before.answer_at or before.refused_at
        self.targets.add(begun.target)
        self._starting_over.difference_update([begun.target] if begun.session and not begun.is_optional else ())
        self._last_made = max(self._last_made, begun.call)
        self.outdate(intent.outdated)
        self._turn_ms = at if self._turn_ms is None else self._turn_ms
        begun.asked_at, begun.asked_ms, begun.offset_ms = position, at, at - self._turn_ms
        if (retried := self._open.get(intent.retries)) is not None:
            retried.is_retried = True
            self._close_if_retried(retried)
        self._contexts.update(begun.message_ids[1:])
        if begun.is_copied and begun.effect.guarded:
            self._originals_targets.add(begun.target)
        if (replaced := self._open.get(intent.replaces)) is not None:
            replaced.replaced, replaced.shares_key = True, replaced.idempotency_key == begun.idempotency_key
        if begun.run == self.run:
            self._note_intent(intent)
            self._drop_last_answered()
            self.note_miss(begun.nearest)
            return
        self._note_earlier_run(begun)
        self.varying.update(intent.varying)
        self.starts.apply({**intent.started})
        ids = {} if self._resumes_at else intent.ids
        for key, value in ids.items():
            self.ids.setdefault(key, value)
        if ids or intent.server_ids:
            self._drawn.setdefault(begun.call, ({**ids}, {**intent.server_ids}))
        if begun.nearest and intent.phase == CallPhase.INTENT:
            self._superseded_before = begun.run

    def _note_ids(self, intent: Intent) -> None:
        varying, server_ids = intent.varying, intent.server_ids
        if intent.run == self.run:
            if (tried := self._open.get(intent.call)) and tried.run != self.run and tried.is_open_effect:
                self.replaced_ids.note(server_ids.values(), tried)
        elif intent.phase == CallPhase.INTENT:
            self.replaced_ids.sent |= ids_in(repr([varying, server_ids, intent.ids]))
            if intent.copied is None or "owed" in intent.copied:  # a fork is another task, a retry is not
                self.server_ids = {**server_ids} | self.server_ids

    def _note_earlier_run(self, begun: Recording) -> None:
        self.last_ms = begun.asked_ms
        self._due.append(begun)
        if begun.effect.guarded:
            self._effects.append(begun)
            begun.is_waived = bool(self._reported)
            sent_ms = begun.first_sent_ms or begun.asked_ms
            since, last = self._key_uses.get(begun.idempotency_key, (sent_ms, begun))
            is_new = last.outcome is Outcome.FAILED
            self._key_uses[begun.idempotency_key] = sent_ms if is_new else since, begun

    def _close_if_retried(self, recording: Recording) -> None:
        if recording.is_retried and recording.run == self.run:
            del self._open[recording.call]

    def _apply_later(self, recording: Recording, position: int, body: Mapping[str, Any], at: int) -> None:
        phase = body["phase"]
        if phase == CallPhase.EFFECT:
            self._apply_escalation(recording)
        elif phase == CallPhase.AGENT:
            recording.effect = Effect.REPEATABLE if "withdraws" in body else recording.effect
        elif phase == CallPhase.CHILD:
            self._contexts.add(body["context"])
        elif phase == CallPhase.UNUSED:
            recording.held_for = CallPhase.UNUSED
        elif phase == CallPhase.FOLLOWED:
            recording.note_followed(body)
            if recording.run == self.run and recording.waited_ms is not None:
                recording.delivery = Delivery.SEEN if recording.saw_stream else Delivery.ABANDONED
        elif phase == CallPhase.REPLAYED:
            self._apply_replay(recording, position, Result.of(body))
        else:
            result = Result.of(body)
            if phase in (CallPhase.ANSWER, CallPhase.FAILED):
                recording.ended_ms, recording.encloses = at, result.encloses
            self._apply_outcome(recording, position, result)

    def _apply_replay(self, recording: Recording, position: int, replay: Result) -> None:
        recording.parent, self._last_made = replay.parent, max(self._last_made, recording.call)
        self.replaced_ids.note(replay.varying if replay.run == self.run else (), recording)
        if not replay.failure:
            self._apply_outcome(recording, position, replay)
            return
        recording.run = recording.run if replay.run is None else replay.run
        if recording.run == self.run:
            self.inherit(recording, replay.session, replay.own_key, replay.message_ids)
            self.note_failed_again(recording)
            self._close_if_retried(recording)

    def _apply_escalation(self, recording: Recording) -> None:
        recording.effect = Effect.ONCE
        if recording.run != self.run:
            self._effects.append(recording)
            recording.is_waived |= bool(self._reported)
            self._originals_targets.update([recording.target] if recording.is_copied else ())
            self._affected.update([recording.target] if recording.answer_at else ())

    def escalate(self, recording: Recording, position: int) -> Json:
        """Makes a live step an effect, and returns the body of its ``effect`` entry."""
        recording.effect, self._last_effect_at = Effect.ONCE, position
        body = {"phase": CallPhase.EFFECT, "call": recording.call, "target": recording.target}
        return body | {"label": recording.label} | ({} if recording.in_flight else {"has_ended": True})

    def _note_intent(self, intent: Intent) -> None:
        if Effect(intent.effect).guarded and not intent.replaces:
            self._last_effect_at = max(self._last_effect_at, intent.call)

    def _apply_outcome(self, recording: Recording, position: int, result: Result) -> None:
        phase = result.phase
        recording.in_flight = False
        if phase == CallPhase.FAILED:
            recording.outcome = Outcome.UNKNOWN if result.unknown else Outcome.FAILED
            recording.answer_at = 0
            recording.note_failure(position, result.status, result.ends, result.reason)
            recording.is_followed |= self._is_complete
            if result.hides_try:
                self.note_hidden_try(recording)
            return
        recording.run = recording.run if result.run is None else result.run
        if phase == CallPhase.ANSWER and result.is_stored:
            recording.outcome, recording.answer_at = Outcome.ANSWERED, position
            recording.later_caller_keys = result.caller_keys
            recording.is_late = result.late or result.optional
        if recording.run != self.run:
            self._note_effect(recording)
            return
        if phase == CallPhase.REPLAYED:
            self.inherit(recording, result.session, result.own_key, result.message_ids)
            self.use_up_inside(recording)
        undelivered = recording.effect and (phase == CallPhase.ANSWER or result.awaits_delivery)
        recording.in_flight = bool(undelivered) and not result.is_stored
        if phase == CallPhase.DELIVERED or (recording.outcome is not Outcome.ANSWERED and not undelivered):
            del self._open[recording.call]
        elif not undelivered and self._last_answered != recording.call:
            self._drop_last_answered()
            self._last_answered = recording.call

    def _drop_last_answered(self) -> None:
        """Closes the newest answer, because the run has gone on to another call or ended its turn."""
        self._open.pop(self._last_answered, None)
        self._last_answered = 0

    def _apply_decisions(self, body: Mapping[str, Any]) -> None:
        steps = {step_of(call): each for call, each in self._open.items()}
        for effect in decisions(body):
            if (recording := steps.get(effect["step"])) is not None:
                for each in [recording, *self._stand_ins(recording)]:
                    self._resolve(each, effect, body.get("attempt"))

    def _stand_ins(self, effect: Recording) -> list[Recording]:
        """Returns the held calls that took the place of an unused effect. They share the word about it."""
        is_unused = effect.held_for == CallPhase.UNUSED
        found = [each for each in self._open.values() if is_unused and each.stands_for and each.original is effect]
        for each in found:
            each.held_for = CallPhase.UNUSED
        return found

    def _resolve(self, recording: Recording, effect: Mapping[str, Any], attempt: int | None) -> None:
        has_result = effect.get("result") is not None or "response" in effect
        if recording.held_for == CallPhase.UNUSED:
            recording.held_for, recording.is_waived = "", effect["phase"] == DONE
            if recording.is_waived and not has_result:
                return
            recording.answer_at = 0
        recording.is_followed = False
        diverged, recording.resolved, recording.in_flight = recording.held_for == DIVERGED, True, False
        earlier = self._open.get(recording.nearest) if diverged else None
        if earlier is not None and not earlier.has_operation_of(recording):
            recording.varying_words = varying_words(recording, earlier)
            earlier = earlier if recording.varying_words else None
        is_same = False
        if earlier is not None:
            earlier.is_overruled = True
            is_same = earlier.is_withheld and earlier.masked_key == recording.masked_key
            earlier.replaced |= is_same
        if effect["phase"] != DONE:
            # The word to repeat one effect of a fork's original allows no other.
            if diverged and attempt is not None and not is_same:
                self._allowed[recording.target] = attempt + 1
            if recording.held_for == SESSION_LOST:
                self._give_sessions_up(recording.target)
            for each in self._open.values() if diverged else ():  # the operator has accepted another path
                each.is_waived |= each.run < recording.run or each.hides_try
            recording.outcome = Outcome.FAILED
            return
        recording.is_waived |= recording.outcome is Outcome.HELD and earlier is None  # it has never happened
        recording.outcome, recording.matches_by_label = Outcome.ANSWERED, diverged
        if earlier is not None:
            earlier.effect = Effect.REPEATABLE  # the held call replaces it from now on
            earlier.replaced = is_same or earlier.key == recording.key
            recording.answer_at = 0 if has_result else earlier.answer_at
            recording.take_place_of(earlier)
            if not has_result:
                self._excuse(recording.miss_paths, after=earlier)
        given = {"result": effect.get("result"), "response": effect.get("response")}
        recording.result = None if recording.answer_at else given
        self._note_effect(recording)

    def _excuse(self, paths: Sequence[str], after: Recording) -> None:
        """Lets the later effects differ where an operator has let one differ, if those places are narrow."""
        if len(paths) >= PATHS_MAX or not all(path.startswith(("$.", "$[", "(header ")) for path in paths):
            return
        for each in self._open.values():
            is_later = each.call > after.call and each.answer_at and not (each.is_copied or each.resolved)
            if is_later and each.effect.guarded:
                each.varying_paths = {*each.varying_paths, *paths}

    def _give_sessions_up(self, target: str) -> None:
        """An operator has let the task go on in a new session, which later runs continue as usual."""
        self._starting_over.add(target)
        for each in self._open.values():
            each.session = "" if each.target == target and not each.is_optional else each.session

    def _note_effect(self, recording: Recording) -> None:
        if recording.effect.guarded and not recording.origin:
            self._affected.add(recording.target)

    # --- matching ---------------------------------------------------------------------------------------------

    def find(self, call: Step) -> Recording | None:
        """Returns the recording that answers a call, or else an earlier try of the same call."""
        if (placed := self._open.get(self._placed.get(call.key, 0))) is not None:
            return placed
        repeats = (each for each in self._repeats if call.is_retry and each.is_for(call))
        found = next(repeats, None) or self._best(call, ())
        may_vary = self.varying or self.starts.earlier
        is_known = found is None and may_vary and any(each.label == call.label for each in self._open.values())
        if is_known and call.keys_without is not None:
            found = self._best(call, call.keys_without(self.varying, self.starts.earlier))
        if found is None and call.is_retry:  # the client's time ran out just as its answer was written
            found = next((each for each in reversed(self._delivered) if each.is_for(call)), None)
        return found or (self._taken_early(call) if call.is_optional else None)

    def place(self, call: Step, recording: int) -> None:
        """Lets a model call take a recording because of its place in a tool loop, whatever its content."""
        self._placed[call.key] = recording

    def unsettled(self) -> list[int]:
        """Returns the unused recordings that come after both the last question and the last unreplayed effect."""
        last = max([self.before_question, *(effect.call for effect in self.unused_effects())])
        return [call for call in self._open if call > last and self.run and self.unused_by_others(call)]

    def _taken_early(self, call: Step) -> Recording | None:
        """Returns the answer that this run has used to fill a cache, although later steps may depend on it."""
        last = next((each for each in reversed(self._delivered) if each.is_for(call)), None)
        if last is None or last.run == self.run or last.is_given_twice or last.call < self._reached:
            return None
        return last if self.next_due(inf) is not None else None

    def _best(self, call: Step, other_keys: Collection[str]) -> Recording | None:
        best, best_rank, own_key = None, 0, self._first_keys.get(call.own_key, call.own_key)
        for each in self._open.values():
            fails_again = self.replays_failure(each)
            answered, is_late = each.outcome is Outcome.ANSWERED or fails_again, each.is_late and not fails_again
            is_same = each.is_for(call, other_keys) and self._has_context_of(each, call)
            if each.is_withheld or not (is_same or (each.answers_by_label(call) and not self._has_own(call))):
                continue
            is_exact = own_key == each.idempotency_key if own_key else answered and each.key == call.key
            is_this_runs = each.key_run == self.run and not each.origin
            if own_key and not is_exact and is_this_runs and each.outcome is not Outcome.FAILED:
                continue  # the target takes it for another effect, so a re-run needs both keys
            if each.replaced:
                rank = int(each.effect.guarded and each.run != self.run)
            elif is_exact and not is_late:
                return each
            else:
                rank = 2 + answered * (1 + 2 * (not is_late) + (each.key == call.key))
            if rank > best_rank:
                best, best_rank = each, rank
        return best

    def _has_own(self, call: Step) -> bool:
        """Whether a call has a recording, apart from those in whose place an operator has put another."""
        return any(each.is_for(call) and not (each.is_overruled or each.replaced) for each in self._open.values())

    def _has_context_of(self, recording: Recording, call: Step) -> bool:
        """Whether a message is for a recording's conversation. Each fresh context id stands for one old one."""
        if not (call.message_ids and recording.message_ids):
            return True
        new, old, aliases = call.message_ids[1], recording.message_ids[1], self.aliases.get(call.target, {})
        if new in aliases or new == old or new in self._contexts:
            return aliases.get(new, new) == old
        return bool(old) and old not in aliases.values() and call.has_fresh_context

    def take(self, call: Step) -> Recording | None:
        """Like ``find``, and marks the recording as used."""
        found = self.find(call)
        if found is not None and found in self._repeats and call.is_retry:
            self._open.pop(found.call, None)
            found.run, found.delivery = self.run - 1, Delivery.WAITING
        elif found is not None and self._open.pop(found.call, None) is None:
            self._delivered.remove(found)
            found.is_given_twice = call.is_optional
        if not call.is_optional:
            self._reached = max(self._reached, inf if found is None else found.call)
            if found is not None and found.asked_at > self.asked_at(from_turn=False):
                self.last_asked = found
        self._repeats = [
            each for each in self._repeats if each is not found and (call.is_retry or not each.is_for(call))
        ]
        self._drop_last_answered()
        return found

    def put_back(self, recording: Recording) -> None:
        """Keeps a call whose answer the agent did not get, so that its retry is known as one."""
        may_have_happened = recording.effect and recording.outcome is not Outcome.FAILED
        if recording.run != self.run:  # equal steps take their recordings in order
            self._open = OrderedDict(sorted({**self._open, recording.call: recording}.items()))
            self._due.appendleft(recording)
            self._effects.appendleft(recording)
        elif not (recording.replaced or recording.is_retried) and (
            may_have_happened or len(self._open) < _FAILURES_KEPT
        ):
            self._open[recording.call] = recording
            self._effects.extend([recording] if recording.hides_try else ())

    def note_failed_again(self, recording: Recording) -> None:
        """Makes a try that this run has been given a failure of, or has hung up on, its own."""
        recording.run, recording.in_flight, recording.given = self.run, False, recording.given + 1
        if recording.given < recording.tries and recording.is_followed:
            self._repeats.append(recording)
        if recording.waited_ms is not None or not recording.saw_failure:
            recording.delivery = Delivery.SEEN if recording.saw_stream else Delivery.ABANDONED
        self.use_up_inside(recording)
        self.put_back(recording)

    def note_hidden_try(self, recording: Recording) -> None:
        """Counts an effect as unused until a retry finds out what the hidden try did."""
        recording.hides_try = True
        self._effects.append(recording)

    def use_up_inside(self, recording: Recording) -> None:
        """Closes the steps that a replayed one has made, and the reads that it may have made."""
        for call in [call for call, each in self._open.items() if each.parent == recording.call]:
            self.use_up_inside(self._open.pop(call))
        for each in self._open.values() if recording.encloses else ():
            each.replaced |= recording.call < each.call <= recording.encloses and not each.effect.guarded

    def outdate(self, calls: Collection[int]) -> None:
        """Keeps recordings from being expected or replayed, because the run has new instructions."""
        for each in filter(None, map(self._open.get, calls)):
            each.replaced = True

    def cancel_retry(self, recording: Recording) -> None:
        """Undoes ``put_back``, because the agent has got the answer after all."""
        self._open.pop(recording.call, None)

    def note_delivered(self, recording: Recording) -> None:
        """Remembers a successful answer briefly, in case the client says that it retries its request."""
        self._delivered.append(recording)

    def drop_origin(self, origins: Collection[str]) -> None:
        """Forgets the effects of unknown origin that cannot be earlier tries of this run's calls."""
        for call in [call for call, each in self._open.items() if each.origin in origins]:
            del self._open[call]

    def may_replay(self, recording: Recording) -> bool:
        """Whether the call that took a recording gets its answer.

        Within a run, only an effect of which the agent saw nothing is answered from its earlier try. Any other
        retry reaches its target, as it would without the proxy.
        """
        if self.replays_failure(recording):
            return True
        if recording.outcome is not Outcome.ANSWERED or recording.replaced or recording.in_flight:
            return False
        return recording.delivery is Delivery.WAITING or (
            recording.delivery is Delivery.ABANDONED and recording.effect.guarded
        )

    def replays_failure(self, recording: Recording) -> bool:
        """Whether the call that takes a recording fails as that one did."""
        is_earlier = (recording.run != self.run or recording in self._repeats) and not recording.replaced
        return recording.is_followed and is_earlier and recording.has_failure

    def key_is_forgotten(self, key: str, wall_ms: int) -> bool:
        """Whether an earlier run's effect may have happened so long ago that its key no longer stops a repeat."""
        since, last = self._key_uses.get(key, (wall_ms, None))
        return last is not None and last.outcome is not Outcome.FAILED and wall_ms - since > KEY_TRUSTED_MS

    def needs_review(self, earlier: Recording) -> bool:
        """Whether an earlier try forbids sending a call again.

        Within a run, a retry is the agent's decision, unless a restart of the sidecar has cut the answer off.
        """
        was_cut = earlier.in_flight and earlier.delivery is Delivery.WAITING
        may_have_happened = earlier.effect is Effect.ONCE and earlier.outcome is not Outcome.FAILED
        return may_have_happened and (earlier.run != self.run or was_cut)

    def is_retried_in_doubt(self, earlier: Recording) -> bool:
        """Whether this run tries an effect again that has failed in its sight, and may have happened.

        Each try is then a call of its own, so a re-run that makes the call more than once needs a review.
        """
        has_failed = earlier.outcome is Outcome.UNKNOWN and earlier.failed_at > 0
        return has_failed and earlier.effect is Effect.ONCE and earlier.run == self.run

    def has_acted_on(self, earlier: Recording) -> bool:
        """Whether this run has begun another effect between such a failure and its retry.

        A re-run that got the retry's answer at once might skip that effect, so the failed try stays in doubt.
        """
        return self.is_retried_in_doubt(earlier) and self._last_effect_at > earlier.failed_at

    def forbids_unattributed(self, earlier: Recording) -> bool:
        """Whether a recording forbids sending an equal effect that may as well be another task's."""
        is_allowed = self.is_allowed(earlier.target)
        return earlier.outcome is not Outcome.FAILED and earlier.run != self.run and not is_allowed

    # --- how far the run has come -----------------------------------------------------------------------------

    def next_due(self, before: float) -> Recording | None:
        """Returns the oldest step that an earlier run asked for before a position, and that this run has not."""
        due = self._due
        while due and not (self._open.get(due[0].call) is due[0] and self._is_due(due[0])):
            due.popleft()
        return due[0] if due and due[0].call < before else None

    def asked_at(self, *, from_turn: bool) -> int:
        """Returns the position of the newest intent that the run has repeated, or has begun after."""
        return max(self.begins_at(from_turn=from_turn), self.last_asked.asked_at if self.last_asked else 0)

    def due_at(self, answers: int | None, *, from_turn: bool) -> float:
        """Returns the position of the oldest step or client's answer that the run has yet to reach, or ``inf``.

        The arguments are those of ``unused_effects``.
        """
        first = self.begins_at(from_turn=from_turn)
        due = (each for each in self._open.values() if each.call > first and not each.is_optional)
        return min(next((each.call for each in due if self._is_due(each)), inf), self._input_at(answers))

    def _input_at(self, answers: int | None) -> float:
        return self._inputs[answers] if answers is not None and answers < len(self._inputs) else inf

    def _is_due(self, recording: Recording) -> bool:
        is_left_out = recording.is_waived or recording.is_withheld or recording.missed or recording.parent
        return not is_left_out and (self._was_relied_on(recording) or self.replays_failure(recording))

    def pass_over(self, before: float) -> None:
        """Stops waiting for the steps that were asked for before a position. They can still be taken."""
        while (due := self.next_due(before)) is not None:
            due.is_late |= due.is_optional  # the client had it cached, so a later answer goes first
            self._due.popleft()

    def begins_at(self, *, from_turn: bool) -> int:
        """Returns the position before which the run repeats nothing; see ``unused_effects``."""
        return max(self._resumes_at, self._last_input if from_turn else 0)

    def unused_effects(self, *, answers: int | None = None, from_turn: bool = False) -> list[Recording]:
        """Returns the effects of earlier runs that this run has yet to make again. A plain fork's copies are free.

        Args:
            answers: only those before the client's next message, if the run has been given this many.
            from_turn: the run began with the client's last answer, and skips the turns before it.
        """
        first, last = self._last_input if from_turn else 0, self._input_at(answers)
        self._effects = deque(dict.fromkeys(each for each in self._effects if self._open.get(each.call) is each))
        return [
            each
            for each in self._effects
            if first < each.call < last and each.effect.guarded
            if self._is_expected(each) or each.is_in_doubt
            if not each.is_waived and (each.is_owed or not each.is_copied)
        ]

    def waive(self, is_recorded: Callable[[str], bool]) -> None:
        """Stops expecting the steps on targets that this sidecar does not record, as an operator has allowed."""
        for each in self._open.values():
            each.is_waived |= not is_recorded(each.target)

    def is_allowed(self, target: str | None = None) -> bool:
        """Whether an operator has let this run send new effects to a target, or to any."""
        return any(target in (None, name) and run == self.run for name, run in self._allowed.items())

    # --- misses and divergence --------------------------------------------------------------------------------

    def near(self, call: Step) -> list[Recording]:
        """Returns the unused recordings that a call without one may have been meant to match.

        There are none if the run has passed the end of its recordings. The call is then new, and not a miss.
        Nor is an optional call ever a miss.
        """
        if call.is_optional:
            return []
        expected = [
            each
            for each in self._open.values()
            if each.target == call.target
            and bool(each.effect) == bool(call.effect)
            and self._is_expected(each)
            and (each.effect.guarded or not each.missed)
        ] or self._originals_effects(call)
        alike = (each for each in expected if each.has_operation_of(call))
        return [*islice(alike, NEAREST_OF)] or expected[:NEAREST_OF]

    def note_miss(self, nearest: int) -> None:
        """Notes that the run made a different call in the place of a recording."""
        if (recording := self._open.get(nearest)) is not None:
            recording.missed = True

    def note_lost_cookies(self, target: str) -> None:
        """Notes that an answer was replayed without its cookies, so that a new effect may lack its session."""
        self._without_cookies.add(target)

    def diverges(self, call: Step) -> bool:
        """Whether a call without a recording is an effect that may repeat an earlier one in another form.

        That is so if an earlier effect on its target is still unused, or if there was one and the run has missed.
        """
        if call.effect.guarded and any(each.may_stand_for(call) for each in self._open.values()):
            return True
        if not call.effect.guarded or self.is_allowed(call.target) or self.repeats_original(call):
            return self.repeats_original(call)
        affected = call.target in self._affected
        return call.target in self._without_cookies or any(
            (each.target == call.target and each.effect.guarded) or (affected and each.missed)
            for each in self._open.values()
            if self._is_expected(each)
        )

    def repeats_original(self, call: Step) -> bool:
        """Whether a fork's call without a recording may repeat an effect of the original task.

        No option lets such a call pass, and an operator's word for one call does not cover the original's others.
        """
        is_allowed = self.is_allowed(call.target)
        return any(
            (each.is_withheld and each.is_for(call))
            or (each.effect.guarded and not each.is_overruled and (not is_allowed or each.has_operation_of(call)))
            for each in self._originals_effects(call)
        )

    def _originals_effects(self, call: Step) -> list[Recording]:
        """Returns the original's unused effects on the target of a fork's effect.

        A target that is new may be an old one that has moved, or a function that now wraps it. So all count there.
        """
        is_new = call.target not in self._originals_targets
        return [
            each
            for each in (self._open.values() if call.effect.guarded and self._originals_targets else ())
            if each.is_copied and (each.effect.guarded or each.is_withheld) and self._is_expected(each)
            if is_new or each.target == call.target
        ]

    def expects(self, call: int) -> bool:
        """Whether a recording is unused, and the run has made no other call in its place."""
        recording = self._open.get(call)
        return recording is not None and self._is_expected(recording) and not recording.missed

    def _is_expected(self, recording: Recording) -> bool:
        """Whether this run would make the call if it did the same as the runs before it."""
        return not recording.is_optional and self._was_relied_on(recording)

    def _was_relied_on(self, recording: Recording) -> bool:
        if recording.run == self.run or recording.replaced or recording.outcome in (Outcome.FAILED, Outcome.HELD):
            return False
        if recording.effect.guarded or recording.is_withheld:
            return True
        is_current = recording.run >= self._superseded_before and not recording.is_overruled
        return recording.outcome is Outcome.ANSWERED and is_current and not recording.is_late

    # --- what a run inherits from the recordings that it takes ------------------------------------------------

    def inherit(self, recording: Recording, session: str, own_key: str, message_ids: Sequence[str] = ()) -> None:
        """Notes that a call with this MCP session, idempotency key and A2A ids has taken a recording's place."""
        if recording.is_optional:  # it has left nothing in its session but a cursor
            self._cursor_sessions[recording.label, session] = recording.session
            return
        if recording.outcome is not Outcome.FAILED and recording.delivery is Delivery.WAITING:
            for new, old in zip(message_ids, recording.message_ids, strict=False):
                self.aliases.setdefault(recording.target, {})[new] = old
        if recording.session not in ("", session):
            known = self.sessions.get((recording.target, session))
            has_state = bool(recording.effect) and recording.outcome is not Outcome.FAILED
            if known is None or known.id == recording.session or has_state:
                has_state |= known is not None and known.has_state
                self.sessions[recording.target, session] = OldSession(recording.session, has_state)
        is_anothers = recording.origin and recording.outcome is Outcome.FAILED
        if own_key and self._passes_key_on(recording) and recording.key_run != self.run and not is_anothers:
            # The call changes keys with the one that would have sent the recorded key, so no two share a key.
            keys, key = self._first_keys, recording.idempotency_key
            holder = next((own for own, sent in keys.items() if sent == key), key)
            keys[holder], keys[own_key] = keys.get(own_key, own_key), key

    def old_session(self, call: Step) -> OldSession | None:
        """Returns the session that a call continues in place of its own. Its id may be ``sessions.UNKNOWN``."""
        known, conversation = self.sessions.get((call.target, call.session)), self.conversation
        if conversation is None or not call.session or call.target in self._starting_over:
            return known
        if known is not None:
            return OldSession(known.id, known.has_state or conversation.has_state(call.target, known.id))
        found = conversation.find(call, {each.id for each in self.sessions.values()})
        return OldSession(found, has_state=True) if found else None

    def _passes_key_on(self, earlier: Recording) -> bool:
        """Whether the call that takes a recording gets its key.

        A shared key belongs to the replacement, so a further call needs its own. A review names the sent key.
        After a server error, the key would only bring that error back.
        """
        if earlier.server_failed and earlier.run == self.run and earlier.effect is not Effect.IDEMPOTENT:
            return False
        return bool(earlier.idempotency_key) and (not earlier.shares_key or self.needs_review(earlier))

    def idempotency_key(self, task: str, position: int, own: str, earlier: Recording | None) -> str:
        """Returns the ``Idempotency-Key`` of an effect. A retry has that of the previous try, if it is passed on.

        Args:
            task: the journal's id.
            position: that of the call's first entry.
            own: the key that the agent sent, or "". Another process would choose another, so the first run's is
                kept. In that run, the agent's keys pass unchanged.
            earlier: the previous try.
        """
        if earlier is not None and self._passes_key_on(earlier) and not earlier.origin:  # may be another task's
            is_agents_choice = earlier.key_run == self.run and (own or earlier.delivery is Delivery.SEEN)
            if not is_agents_choice:
                return earlier.idempotency_key
        return self._first_keys.get(own, own) or generated_key(f"{task}/{position}")

    def intent(self, task: str, position: int, call: Step, own_key: str, earlier: Recording | None) -> Json:
        """Returns the body of the ``intent`` entry for a call, without its outline, and notes its fresh values.

        Args:
            task: the journal's id.
            position: that of the entry.
            call: the call.
            own_key: the idempotency key that the agent sent, or "".
            earlier: the previous try, which this call has taken.
        """
        retries = earlier is not None and earlier.run == self.run and earlier.is_followed and not call.is_retry
        replaces = earlier is not None and (
            earlier.delivery is not Delivery.WAITING or self.is_retried_in_doubt(earlier)
        )
        number = position if earlier is None or retries or replaces else earlier.call
        body: Json = {"phase": CallPhase.INTENT, "call": number, "run": self.run, "target": call.target}
        body |= {"label": call.label, "key": call.key, "kind": call.kind}
        callers = {*call.caller_keys[:2], *call.principal_keys[:1]}
        body |= {"header_keys": sorted({*call.header_keys}), "caller_keys": sorted(callers)}
        if call.is_retry and earlier is not None and earlier.run == self.run:
            body["tries"] = earlier.tries + 1
        body |= {"optional": True} if call.is_optional else {}
        if call.masked_key != call.key:
            body["masked_key"] = call.masked_key
        if earlier is not None and retries:
            body["retries"], earlier.is_retried = earlier.call, True
        elif earlier is not None and replaces:
            body["retries" if self.has_acted_on(earlier) else "replaces"] = earlier.call
            earlier.replaced = True
        if call.effect:
            key = self.idempotency_key(task, position, own_key, earlier)
            body |= {"effect": call.effect, "idempotency_key": key}
            if earlier is not None and key == earlier.idempotency_key and earlier.key_run != self.run:
                body["key_run"] = earlier.key_run
            self._note_intent(Intent.of(body))
        if (old := self.old_session(call)) is not None and old.id == UNKNOWN:
            old = None
        elif old is not None and not call.is_optional:
            self.sessions[call.target, call.session] = old
        ids = {key: each for key, each in call.fresh.ids.items() if each not in self._journalled}
        varying = [each for each in call.fresh.varying if each not in self._journalled]
        self._journalled.update(ids.values(), varying)
        aliases = self.aliases.get(call.target, {})
        message_ids = [aliases.get(each, each) for each in call.message_ids]
        self._contexts.update(message_ids[1:])
        body |= {"message_ids": message_ids} if message_ids else {}
        session = old.id if old else call.session
        if call.is_optional:
            last = self._cursor_sessions.get((call.label, call.session), session)
            session = self._cursor_sessions[call.label, call.session] = last if call.has_cursor else session
        optional: Json = {"session": session, "ids": ids, "varying": varying}
        optional |= {"parent": call.parent, "server": call.server, "own_session": old and call.session}
        optional["own_client"] = (call.target, call.session) in self.own_clients
        optional["server_ids"] = call.effect and {**call.fresh.server_ids}
        return body | {name: value for name, value in optional.items() if value}


def generated_key(name: str) -> str:
    """Returns the idempotency key for an effect whose agent sent none."""
    return "dhp-" + sha256(name.encode()).hexdigest()[:32]
