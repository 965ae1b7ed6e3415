"""The recordings that one run has not used yet, and the rules for its next call.

Equal calls take equal recordings in order, and each recording answers a run once. So parallel calls match in any
order, and a deliberate repeat stays a second call. Of a run's own calls, only those that it may retry are kept.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from hashlib import sha256
from itertools import islice
from math import inf
from typing import Any, Final, NamedTuple

from bridge.calls import answers
from bridge.calls.apis import Api
from bridge.calls.keys import Call, Effect, key_without_fresh
from bridge.calls.ledger import DIVERGED, SESSION_LOST, CallPhase, step_of
from bridge.calls.local_output import LocalOutput
from bridge.journal import Kind
from bridge.jsontext import Json
from bridge.review import DONE

NEAREST_OF: Final = 8
"""How many recordings a miss is compared with."""

_FAILURES_KEPT: Final = 10_000
_DELIVERED_KEPT: Final = 16
_TRANSIENT: Final = frozenset({401, 403, 407, 408, 425, 429})
_NOT_ATTEMPTED: Final = frozenset({501, 503})
_KEY_IN_USE: Final = frozenset({409, 423})


class Outcome(Enum):
    """The known outcome of a recorded call."""

    UNKNOWN = auto()  # it was sent, and no answer is stored
    FAILED = auto()  # it did not happen
    HELD = auto()  # it was not sent, and waits for an operator
    ANSWERED = auto()


def is_server_failure(status: int) -> bool:
    """Returns whether a status says that the server failed at a call, perhaps after it had acted."""
    return status >= 500 and status not in _NOT_ATTEMPTED


def outcome_of(api: Api, status: int, *, key_may_be_in_use: bool = False) -> Outcome:
    """Returns the outcome that an answer's status implies. Only an ``ANSWERED`` one is replayed.

    Args:
        api: that of the call.
        status: that of the answer.
        key_may_be_in_use: the target may still be at work on an earlier try with the same idempotency key.
    """
    if is_server_failure(status):
        return Outcome.UNKNOWN
    if key_may_be_in_use and status in _KEY_IN_USE:
        return Outcome.UNKNOWN
    # MCP reports a tool's errors with status 200. Any other error is about the session.
    limit = 400 if api is Api.MCP_CALL else 500
    return Outcome.FAILED if status in _TRANSIENT or status >= limit else Outcome.ANSWERED


class Delivery(Enum):
    """How much of a live call's answer its own run has received."""

    WAITING = auto()  # the agent still reads it, or has been told of a failure
    ABANDONED = auto()  # the agent hung up before it got anything
    SEEN = auto()  # the agent got at least the status, so an equal call may be a deliberate repeat


@dataclass(slots=True)
class Recording:
    """One recorded call. Its outline and its answer stay in the journal.

    Attributes:
        call: the position of its first entry.
        run: the last run that made the call or was given its answer.
        header_keys, caller_keys: see ``Call``; None in format 1, which did not store them.
        later_caller_keys: those of the same caller with the cookies that the answer set.
        key_run: the run that chose ``idempotency_key``.
        answer_at: the position of its ``answer`` entry.
        result: ``{"result": …}`` if an operator supplied the answer.
        nearest: the recording that this call missed.
        held_for: the reason why it was not sent.
        session: the MCP session in which it was made.
        origin: for an effect of unknown origin, its id in every journal that has it.
        in_flight: no outcome has been noted.
        is_late: its answer came after the agent had hung up, so the answer to an equal call goes first.
        missed: this run made a different call in its place.
        resolved: an operator has said whether it happened.
        matches_by_label: an operator said that a diverged effect has happened, so any call of its label matches.
        replaced: the agent got no answer and sent an equal request, so this try is never replayed.
        shares_key: that request was sent with the same idempotency key.
        steady_key: its key without fresh values and local output that varies, or "" if it has no such output.
        is_copied: it is of the task that this one is a fork of.
        is_withheld: as such, it is an effect that is neither replayed nor sent again without an operator.
        is_overruled: an operator has let another call be sent in its place.
        failed_at: the position of the entry that says that it has no answer to replay.
        server_failed: the agent got a server error, which the target may have stored under the idempotency key.
    """

    call: int
    run: int
    target: str
    label: str
    key: str
    masked_key: str
    effect: Effect
    idempotency_key: str = ""
    outcome: Outcome = Outcome.UNKNOWN
    header_keys: Sequence[str] | None = None
    caller_keys: Sequence[str] | None = None
    key_run: int = 0
    later_caller_keys: Sequence[str] = ()
    answer_at: int = 0
    result: Json | None = None
    nearest: int = 0
    held_for: str = ""
    session: str = ""
    origin: str = ""
    message_ids: Sequence[str] = ()
    delivery: Delivery = Delivery.WAITING
    in_flight: bool = False
    is_late: bool = False
    missed: bool = False
    resolved: bool = False
    matches_by_label: bool = False
    replaced: bool = False
    shares_key: bool = False
    steady_key: str = ""
    is_copied: bool = False
    is_withheld: bool = False
    is_overruled: bool = False
    failed_at: int = 0
    server_failed: bool = False

    @classmethod
    def of(cls, intent: Mapping[str, Any]) -> Recording:
        """Returns the recording that an ``intent`` or ``held`` entry begins."""
        key, reason = intent["key"], intent.get("reason", "")
        return cls(
            intent["call"],
            intent["run"],
            intent["target"],
            intent["label"],
            key,
            intent.get("masked_key", key),
            Effect(intent.get("effect", "")),
            intent.get("idempotency_key", ""),
            Outcome.HELD if reason in (DIVERGED, SESSION_LOST) else Outcome.UNKNOWN,
            intent.get("header_keys"),
            intent.get("caller_keys"),
            intent.get("key_run", intent["run"]),
            nearest=intent.get("miss", {}).get("nearest", 0),
            held_for=reason,
            session=intent.get("session", ""),
            origin=intent.get("origin", ""),
            message_ids=intent.get("message_ids", ()),
            in_flight=True,
            steady_key=intent.get("steady_key", ""),
            is_copied="copied" in intent,
            is_withheld="withheld" in intent,
        )

    def has_operation_of(self, call: Call | Recording) -> bool:
        """Whether a call has its method, and its path or tool. A copy's target may have another name now."""
        if not self.is_copied:
            return self.label == call.label
        return self.label.replace(self.target, "", 1) == call.label.replace(call.target, "", 1)

    def has_headers_of(self, call: Call) -> bool:
        """Whether a call has the headers that this one had."""
        return self.header_keys is None or any(each in self.header_keys for each in call.header_keys)

    def has_caller_of(self, call: Call) -> bool:
        """Whether a call's credentials name the caller of this one."""
        known = (*(self.caller_keys or ()), *self.later_caller_keys)
        return self.caller_keys is None or any(each in known for each in call.caller_keys)

    def accept(self, call: Call) -> None:
        """Lets this recording match a call whose differences have been found to be harmless."""
        self.masked_key = call.masked_key

    def note_failure(self, position: int, status: int) -> None:
        """Notes the ``failed`` entry of this try, and the status that came instead of an answer, or 0."""
        self.failed_at = position
        self.server_failed = is_server_failure(status) and self.delivery is Delivery.WAITING

    def is_for(self, call: Call, other_keys: Collection[str] = ()) -> bool:
        """Whether a call is the same request, apart from what may vary between runs."""
        same = self.key == call.key or self.masked_key in (call.masked_key, *call.other_keys, *other_keys)
        return same and self.has_headers_of(call) and self.has_caller_of(call)


class OldSession(NamedTuple):
    """The MCP session in which an earlier run made the calls that this run was given.

    Attributes:
        has_state: one of these calls was not read-only, so a new session may lack something.
    """

    id: str
    has_state: bool


class Playback:
    """The recordings of a task that are still open to one run.

    Args:
        run: the run's number. A rehearsal has 0, and so may use every recording.

    Attributes:
        ids: the random ids that earlier runs sent out, by the hook's keys.
        sessions: the sessions to continue, by target and this run's own session.
        aliases: by target, the message ids and context ids that its children know in place of this run's.
        last_uses: by value of local output, the position of the last answer that uses it. None until it is needed.
    """

    def __init__(self, run: int) -> None:
        self.run = run
        self.ids: dict[str, str] = {}
        self.sessions: dict[tuple[str, str], OldSession] = {}
        self.aliases: dict[str, dict[str, str]] = {}
        self.local_output = LocalOutput()
        self.last_uses: dict[str, int] | None = None
        self._contexts: set[str] = set()  # that children are known to have
        self._open: OrderedDict[int, Recording] = OrderedDict()
        self._delivered: deque[Recording] = deque(maxlen=_DELIVERED_KEPT)
        self._affected: set[str] = set()  # targets on which earlier runs had an effect
        self._originals_targets: set[str] = set()  # on which the original of a fork had an effect
        self._allowed: set[tuple[str, str]] = set()  # the reasons and targets of calls that an operator let pass
        self._checkpoint_sessions: dict[str, str] = {}  # by target: a session with state from before a checkpoint
        self._without_cookies: set[str] = set()  # targets whose cookies this run was not given
        self._varying: set[str] = set()  # of earlier runs
        self._journalled: set[str] = set()  # fresh values
        self._first_keys: dict[str, str] = {}  # by the idempotency keys that this run sent in their place
        self._last_answered = 0  # this run's newest answer: a sidecar that died may not have delivered it
        self._last_effect_at = 0  # the position of this run's newest effect that is no retry
        self._superseded_before = -inf  # a run has diverged from the runs before this one
        self._resumes = False

    @property
    def unused(self) -> Mapping[int, Recording]:
        """The recordings that the run has not taken, by call."""
        return self._open

    def has_recording_for(self, target: str) -> bool:
        """Whether a call to a target may be answered from the journal, or held for a review."""
        return any(
            each.outcome is Outcome.ANSWERED or (each.run != self.run and each.outcome is not Outcome.FAILED)
            for each in self._open.values()
            if each.target == target or each.is_copied
        )

    # --- loading ----------------------------------------------------------------------------------------------

    def apply(self, position: int, kind: Kind, body: Mapping[str, Any]) -> None:
        """Applies an entry that was written before this object was made, with its ``sealed`` members opened."""
        if kind is Kind.CALL and body["phase"] in (CallPhase.INTENT, CallPhase.HELD):
            self._apply_intent(body)
        elif kind is Kind.CALL and (recording := self._open.get(body["call"])) is not None:
            self._apply_outcome(recording, position, body)
        elif kind is Kind.RESOLVED or (kind is Kind.CALL and body["phase"] == CallPhase.DECIDED):
            steps = {step_of(call): each for call, each in self._open.items()}
            for effect in body.get("effects") or ():
                if (recording := steps.get(effect["step"])) is not None:
                    self._resolve(recording, effect, body.get("attempt"))
        elif kind is Kind.SUSPENDED:
            self._drop_last_answered()
        elif kind is Kind.STEP and self.run and "state" in body:
            # A run resumes from the checkpoint, so it does not make the calls before it again. The hook's keys
            # count from a run's start, and would now give an old effect's id to a new one.
            for each in self._open.values():
                if each.session and each.effect and each.answer_at and 0 < each.run != self.run:
                    self._checkpoint_sessions[each.target] = each.session
            self._open = OrderedDict(  # a fork has yet to reach the copies that none of its runs has used
                (call, each)
                for call, each in self._open.items()
                if each.run < 0 or not (each.answer_at or each.origin)
            )
            self._affected.clear()
            self.ids.clear()
            self._resumes = True

    def _apply_intent(self, body: Mapping[str, Any]) -> None:
        begun = self._open[body["call"]] = Recording.of(body)
        self._contexts.update(begun.message_ids[1:])
        if begun.is_copied and begun.effect.guarded:
            self._originals_targets.add(begun.target)
        if (replaced := self._open.get(body.get("replaces", 0))) is not None:
            replaced.replaced, replaced.shares_key = True, replaced.idempotency_key == begun.idempotency_key
        if begun.run == self.run:
            self._note_intent(body)
            self._drop_last_answered()
            self.note_miss(begun.nearest)
            return
        self._varying.update(body.get("varying", ()))
        for key, value in () if self._resumes else body.get("ids", {}).items():
            self.ids.setdefault(key, value)
        if begun.nearest and body["phase"] == CallPhase.INTENT:
            self._superseded_before = begun.run

    def _note_intent(self, body: Mapping[str, Any]) -> None:
        if Effect(body.get("effect", "")).guarded and "replaces" not in body:
            self._last_effect_at = max(self._last_effect_at, body["call"])

    def _apply_outcome(self, recording: Recording, position: int, body: Mapping[str, Any]) -> None:
        phase = body["phase"]
        if phase == CallPhase.CHILD:
            self._contexts.add(body["context"])
            return
        recording.in_flight = False
        if phase == CallPhase.FAILED:
            recording.outcome = Outcome.UNKNOWN if body.get("unknown") else Outcome.FAILED
            recording.answer_at = 0
            recording.note_failure(position, body.get("status", 0))
            return
        recording.run = body.get("run", recording.run)
        if phase == CallPhase.ANSWER and "omitted" not in body:
            recording.outcome, recording.answer_at = Outcome.ANSWERED, position
            recording.later_caller_keys, recording.is_late = body.get("caller_keys", ()), "late" in body
        if recording.run != self.run:
            self._note_effect(recording)
            return
        if phase == CallPhase.REPLAYED:
            self.inherit(recording, body.get("session", ""), body.get("own_key", ""), body.get("message_ids", ()))
        undelivered = recording.effect and (phase == CallPhase.ANSWER or body.get("awaits_delivery"))
        recording.in_flight = bool(undelivered) and "omitted" in body
        if phase == CallPhase.DELIVERED or (recording.outcome is not Outcome.ANSWERED and not undelivered):
            del self._open[recording.call]
        elif not undelivered and self._last_answered != recording.call:
            self._drop_last_answered()
            self._last_answered = recording.call

    def _drop_last_answered(self) -> None:
        """Closes the newest answer, because the run has gone on to another call or ended its turn."""
        self._open.pop(self._last_answered, None)
        self._last_answered = 0

    def _resolve(self, recording: Recording, effect: Mapping[str, Any], attempt: int | None) -> None:
        diverged, recording.resolved, recording.in_flight = recording.held_for == DIVERGED, True, False
        earlier = self._open.get(recording.nearest) if diverged else None
        earlier, is_same = earlier if earlier and earlier.has_operation_of(recording) else None, False
        if earlier is not None:
            earlier.is_overruled = True
            is_same = earlier.is_withheld and earlier.masked_key == recording.masked_key
            earlier.replaced |= is_same
        if effect["phase"] != DONE:
            # The word to repeat one effect of a fork's original allows no other.
            if recording.held_for == SESSION_LOST or (diverged and self.run - 1 == attempt and not is_same):
                self._allowed.add((recording.held_for, recording.target))
            recording.outcome = Outcome.FAILED
            return
        recording.outcome, recording.matches_by_label = Outcome.ANSWERED, diverged
        if earlier is not None:
            earlier.effect = Effect.REPEATABLE  # the held call replaces it from now on
            earlier.replaced = is_same or earlier.key == recording.key
            recording.answer_at = earlier.answer_at if effect.get("result") is None else 0
        recording.result = None if recording.answer_at else {"result": effect.get("result")}
        self._note_effect(recording)

    def _note_effect(self, recording: Recording) -> None:
        if recording.effect.guarded and not recording.origin:
            self._affected.add(recording.target)

    # --- matching ---------------------------------------------------------------------------------------------

    def find(self, call: Call) -> Recording | None:
        """Returns the recording that answers a call, or else an earlier try of the same call."""
        found = self._best(call, ())
        if found is None and self._varying and any(each.label == call.label for each in self._open.values()):
            found = self._best(call, (key_without_fresh(call, self._varying),))
        if found is None and call.is_retry:  # the client's time ran out just as its answer was written
            found = next((each for each in reversed(self._delivered) if each.is_for(call)), None)
        return found

    def _best(self, call: Call, other_keys: Collection[str]) -> Recording | None:
        best, best_rank, own_key = None, 0, self._first_keys.get(call.own_key, call.own_key)
        for each in self._open.values():
            answered = each.outcome is Outcome.ANSWERED
            is_same = each.is_for(call, other_keys) and self._has_context_of(each, call)
            if each.is_withheld or not (is_same or (each.matches_by_label and each.label == call.label)):
                continue
            is_exact = own_key == each.idempotency_key if own_key else answered and each.key == call.key
            is_this_runs = each.key_run == self.run and not each.origin
            if own_key and not is_exact and is_this_runs and each.outcome is not Outcome.FAILED:
                continue  # the target takes it for another effect, so a re-run needs both keys
            if each.replaced:
                rank = int(each.effect.guarded and each.run != self.run)
            elif is_exact and not each.is_late:
                return each
            else:
                rank = 2 + answered * (1 + 2 * (not each.is_late) + (each.key == call.key))
            if rank > best_rank:
                best, best_rank = each, rank
        return best

    def _has_context_of(self, recording: Recording, call: Call) -> bool:
        """Whether a message is for a recording's conversation. Each fresh context id stands for one old one."""
        if not (call.message_ids and recording.message_ids):
            return True
        new, old, aliases = call.message_ids[1], recording.message_ids[1], self.aliases.get(call.target, {})
        if new in aliases or new == old or new in self._contexts:
            return aliases.get(new, new) == old
        return bool(old) and old not in aliases.values() and call.has_fresh_context

    def take(self, call: Call) -> Recording | None:
        """Like ``find``, and marks the recording as used."""
        found = self.find(call)
        if found is not None and self._open.pop(found.call, None) is None:
            self._delivered.remove(found)
        self._drop_last_answered()
        return found

    def differing_locally(self, call: Call) -> tuple[list[Recording], list[str]]:
        """Returns the recordings that differ from an unmatched call only in local output, and its values."""
        known = [each for each in self._open.values() if each.steady_key and each.run != self.run]
        steady, values = self.local_output.without_values(call) if known and not self.find(call) else (call, [])
        keys = {key_without_fresh(steady, each) for each in ((), self._varying)} if values else ()
        return [
            each
            for each in known
            if each.steady_key in keys and each.has_headers_of(call) and self.may_replay(each)
        ], values

    def put_back(self, recording: Recording) -> None:
        """Keeps a call whose answer the agent did not get, so that its retry is known as one."""
        may_have_happened = recording.effect and recording.outcome is not Outcome.FAILED
        if not recording.replaced and (may_have_happened or len(self._open) < _FAILURES_KEPT):
            self._open[recording.call] = recording

    def cancel_retry(self, recording: Recording) -> None:
        """Undoes ``put_back``, because the agent has got the answer after all."""
        self._open.pop(recording.call, None)

    def note_delivered(self, recording: Recording) -> None:
        """Remembers a successful answer briefly, in case the client says that it retries its request."""
        self._delivered.append(recording)

    def drop_origin(self, origins: Collection[str]) -> None:
        """Forgets the effects of unknown origin that have turned out to be other tasks'."""
        for call in [call for call, each in self._open.items() if each.origin in origins]:
            del self._open[call]

    def may_replay(self, recording: Recording) -> bool:
        """Whether the call that took a recording gets its answer.

        Within a run, only an effect of which the agent saw nothing is answered from its earlier try. Any other
        retry reaches its target, as it would without the proxy.
        """
        if recording.outcome is not Outcome.ANSWERED or recording.replaced or recording.in_flight:
            return False
        return recording.delivery is Delivery.WAITING or (
            recording.delivery is Delivery.ABANDONED and recording.effect.guarded
        )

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
        is_allowed = (DIVERGED, earlier.target) in self._allowed
        return earlier.outcome is not Outcome.FAILED and earlier.run != self.run and not is_allowed

    # --- misses and divergence --------------------------------------------------------------------------------

    def near(self, call: Call) -> list[Recording]:
        """Returns the unused recordings that a call without one may have been meant to match.

        There are none if the run has passed the end of its recordings. The call is then new, and not a miss.
        """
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

    def diverges(self, call: Call) -> bool:
        """Whether a call without a recording is an effect that may repeat an earlier one in another form.

        That is so if an earlier effect on its target is still unused, or if there was one and the run has missed.
        """
        if not call.effect.guarded or (DIVERGED, call.target) in self._allowed or self.repeats_original(call):
            return self.repeats_original(call)
        affected = call.target in self._affected
        return call.target in self._without_cookies or any(
            (each.target == call.target and each.effect.guarded) or (affected and each.missed)
            for each in self._open.values()
            if self._is_expected(each)
        )

    def repeats_original(self, call: Call) -> bool:
        """Whether a fork's call without a recording may repeat an effect of the original task.

        No option lets such a call pass, and an operator's word for one call does not cover the original's others.
        """
        is_allowed = (DIVERGED, call.target) in self._allowed
        return any(
            (each.is_withheld and each.is_for(call))
            or (each.effect.guarded and not each.is_overruled and (not is_allowed or each.has_operation_of(call)))
            for each in self._originals_effects(call)
        )

    def _originals_effects(self, call: Call) -> list[Recording]:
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
        if recording.run == self.run or recording.replaced or recording.outcome in (Outcome.FAILED, Outcome.HELD):
            return False
        if recording.effect.guarded or recording.is_withheld:
            return True
        is_current = recording.run >= self._superseded_before
        return recording.outcome is Outcome.ANSWERED and is_current and not recording.is_late

    # --- what a run inherits from the recordings that it takes ------------------------------------------------

    def inherit(self, recording: Recording, session: str, own_key: str, message_ids: Sequence[str] = ()) -> None:
        """Notes that a call with this MCP session, idempotency key and A2A ids has taken a recording's place."""
        if recording.outcome is not Outcome.FAILED and recording.delivery is Delivery.WAITING:
            for new, old in zip(message_ids, recording.message_ids, strict=False):
                self.aliases.setdefault(recording.target, {})[new] = old
        if recording.session not in ("", session) and (SESSION_LOST, recording.target) not in self._allowed:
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
            task: the public task id.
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

    def intent(self, task: str, position: int, call: Call, own_key: str, earlier: Recording | None) -> Json:
        """Returns the body of the ``intent`` entry for a call, without its outline, and notes its fresh values.

        Args:
            task: the public task id.
            position: that of the entry.
            call: the call.
            own_key: the idempotency key that the agent sent, or "".
            earlier: the previous try, which this call has taken.
        """
        replaces = earlier is not None and (
            earlier.delivery is not Delivery.WAITING or self.is_retried_in_doubt(earlier)
        )
        number = position if earlier is None or replaces else earlier.call
        body: Json = {"phase": CallPhase.INTENT, "call": number, "run": self.run, "target": call.target}
        body |= {"label": call.label, "key": call.key}
        body |= {"header_keys": sorted({*call.header_keys}), "caller_keys": sorted({*call.caller_keys[:2]})}
        if call.masked_key != call.key:
            body["masked_key"] = call.masked_key
        if earlier is not None and replaces:
            body |= {} if self.has_acted_on(earlier) else {"replaces": earlier.call}
            earlier.replaced = True
        if call.effect:
            key = self.idempotency_key(task, position, own_key, earlier)
            body |= {"effect": call.effect, "idempotency_key": key}
            if earlier is not None and key == earlier.idempotency_key and earlier.key_run != self.run:
                body["key_run"] = earlier.key_run
            self._note_intent(body)
        inherited = self._checkpoint_sessions.get(call.target, call.session)
        if call.session not in ("", inherited) and (SESSION_LOST, call.target) not in self._allowed:
            self.sessions.setdefault((call.target, call.session), OldSession(inherited, has_state=True))
        old = self.sessions.get((call.target, call.session))
        ids = {key: each for key, each in call.fresh.ids.items() if each not in self._journalled}
        varying = [each for each in call.fresh.varying if each not in self._journalled]
        self._journalled.update(ids.values(), varying)
        aliases = self.aliases.get(call.target, {})
        message_ids = [aliases.get(each, each) for each in call.message_ids]
        self._contexts.update(message_ids[1:])
        body |= {"message_ids": message_ids} if message_ids else {}
        optional = {"session": old.id if old else call.session, "ids": ids, "varying": varying}
        return body | {name: value for name, value in optional.items() if value}


def generated_key(name: str) -> str:
    """Returns the idempotency key for an effect whose agent sent none."""
    return "dhp-" + sha256(name.encode()).hexdigest()[:32]


operator_answer = answers.operator_answer  # its former place, kept for existing imports
