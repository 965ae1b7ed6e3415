"""A recorded step, as its ``call`` entries describe it. ``bridge.calls.stored.ledger`` lists those entries."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from bridge.calls.identity.keys import Effect
from bridge.calls.stored.bodies import Intent, Miss
from bridge.calls.stored.ledger import DIVERGED, SESSION_LOST, is_server_failure
from bridge.jsontext import Json
from bridge.step_kinds import StepKind
from bridge.steps.model import Delivery, Ending, Outcome, Step

HUNG_UP: Final = "the agent hung up"
"""The ``reason`` of a ``failed`` entry whose agent was given nothing."""
PATHS_MAX: Final = 10
"""How many of the places in which a call differs from a recording are stored."""


@dataclass(eq=False, slots=True)
class Recording:
    """One recorded step. Its request and its answer stay in the journal.

    Attributes:
        call: the position of its first entry.
        run: the last run that made the call or was given its answer.
        header_keys, caller_keys: see ``Step``; None in format 1, which did not store them.
        later_caller_keys: those of the same caller with the cookies that the answer set.
        key_run: the run that chose ``idempotency_key``.
        answer_at: the position of its ``answer`` entry.
        result: ``{result, response}`` if an operator supplied the answer.
        nearest: the recording that this call missed.
        held_for: the reason why it was not sent.
        session: the MCP session in which it was made.
        origin: for an effect of unknown origin, its id in every journal that has it.
        in_flight: no outcome has been noted.
        is_late: its answer came after the agent had hung up, or is an optional copy. No run need ask for it,
            and the answer to an equal call goes first.
        missed: this run made a different call in its place.
        resolved: an operator has said whether it happened.
        outline, miss_paths: if it was held as diverged, its outline, and where it differed from ``nearest``.
        matches_by_label: an operator has kept a diverged effect from being sent, so another form matches too.
        varying_words, varying_paths: as such, the positions of the numbers and ids in its label, and the places in
            its request, that differ between runs.
        stands_for: as such, the effect of an earlier run whose place it takes.
        refused_at: the position of its answer, if it is a command that has ended and cannot be replayed.
        replaced: the agent got no answer and sent an equal request, so this try is never replayed.
        shares_key: that request was sent with the same idempotency key.
        is_copied: it is of the task that this one is a fork of.
        is_owed: as such, it is an effect that a run must not leave unused, because the task is a retry.
        first_sent_ms: as such, the wall-clock time of the original's intent, or 0.
        is_withheld: as such, it is an effect that is neither replayed nor sent again without an operator.
        is_overruled: an operator has put another call in its place.
        failed_at: the position of the entry that says that it has no answer to replay.
        server_failed: the agent got a server error, which the target may have stored under the idempotency key.
        asked_ms, ended_ms: the wall-clock times of its intent and of its outcome; 0 if it has none.
        asked_at: the position of its last intent.
        offset_ms: how long after the first step of its turn it was asked for.
        ends: how its failure reached the agent, or None if that is not stored.
        saw_failure: the agent was given a failure, as opposed to hanging up or dying.
        is_followed: its run went on from its failure, so a re-run gets that failure too.
        waited_ms: how long the agent waited before it hung up and went on; None if it did not.
        saw_stream: by then the agent could act on a part of the answer.
        tries: how many tries of a client library it stands for.
        given: how often this run has been given its failure.
        is_retried: the next try is a step of its own.
        encloses: the steps up to this position may have been made on its behalf.
        parent: the step that has made it, or 0.
        hides_try: it was turned away, but an earlier try that its run knows nothing of may have happened.
        is_waived: a re-run need not make it, because of a checkpoint, a receipt or an operator's word.
        is_optional: see ``Step``.
        is_given_twice: as such, it has also answered a step that the earlier run did not make.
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
    is_copied: bool = False
    is_owed: bool = False
    first_sent_ms: int = 0
    is_withheld: bool = False
    is_overruled: bool = False
    failed_at: int = 0
    server_failed: bool = False
    asked_ms: int = 0
    ended_ms: int = 0
    asked_at: int = 0
    offset_ms: int = 0
    ends: Ending | None = None
    saw_failure: bool = False
    is_followed: bool = False
    waited_ms: int | None = None
    saw_stream: bool = False
    tries: int = 1
    given: int = 0
    is_retried: bool = False
    encloses: int = 0
    parent: int = 0
    hides_try: bool = False
    is_waived: bool = False
    is_optional: bool = False
    is_given_twice: bool = False
    kind: StepKind = StepKind.HTTP
    outline: Json | None = None
    miss_paths: Sequence[str] = ()
    varying_words: Collection[int] = ()
    varying_paths: Collection[str] = ()
    stands_for: Recording | None = None
    refused_at: int = 0

    @classmethod
    def of(cls, intent: Intent) -> Recording:
        """Returns the recording that an ``intent`` or ``held`` entry begins."""
        miss, copied = intent.miss or Miss(), intent.copied or {}
        return cls(
            intent.call,
            intent.run,
            intent.target,
            intent.label,
            intent.key,
            intent.masked_key or intent.key,
            Effect(intent.effect),
            intent.idempotency_key,
            Outcome.HELD if intent.reason in (DIVERGED, SESSION_LOST) else Outcome.UNKNOWN,
            intent.header_keys,
            intent.caller_keys,
            intent.run if intent.key_run is None else intent.key_run,
            nearest=miss.nearest,
            held_for=intent.reason,
            session=intent.session,
            origin=intent.origin,
            message_ids=intent.message_ids,
            in_flight=True,
            is_copied=intent.copied is not None,
            is_owed="owed" in copied,
            first_sent_ms=copied.get("at", 0),
            is_withheld=intent.withheld,
            tries=intent.tries,
            parent=intent.parent,
            is_optional=intent.optional,
            kind=intent.kind,
            outline=intent.outline if intent.reason == DIVERGED or intent.effect else None,
            miss_paths=miss.paths,
        )

    @property
    def stalls(self) -> bool:
        """Whether a replay must give no answer, so that the agent hangs up as it did before."""
        return self.is_followed and self.waited_ms is not None and not self.saw_stream

    @property
    def has_failure(self) -> bool:
        """Whether the journal has enough to make this try fail again as it did."""
        is_stored = self.ends is not None and (self.ends is not Ending.OPEN or self.waited_ms is not None)
        return is_stored or (self.waited_ms is not None and not self.saw_stream)

    @property
    def is_in_doubt(self) -> bool:
        """Whether nothing has found out yet what the try that it hides did."""
        return self.hides_try and self.outcome is Outcome.UNKNOWN and not self.replaced

    @property
    def is_open_effect(self) -> bool:
        """Whether it may have happened, and must not simply happen again."""
        return self.outcome is Outcome.UNKNOWN and self.effect.guarded

    @property
    def original(self) -> Recording:
        """The effect that has happened: itself, or the one that it stands for."""
        return self if self.stands_for is None else self.stands_for.original

    @property
    def outcome_at(self) -> int:
        """The position of the entry with its outcome, or 0."""
        return self.answer_at or self.failed_at

    def has_operation_of(self, call: Step | Recording) -> bool:
        """Whether a call has its method, and its path or tool. A copy's target may have another name now."""
        if not self.is_copied:
            return self.label == call.label
        return self.label.replace(self.target, "", 1) == call.label.replace(call.target, "", 1)

    def answers_by_label(self, call: Step) -> bool:
        """Whether an operator's word about this call covers another, which differs only where runs do.

        A label alone does not tell two payments apart, because it leaves their bodies out and masks their ids.
        """
        is_excused = bool(self.varying_paths) and not self.is_overruled  # by the word about an earlier call
        is_alike = is_excused and self.label == call.label and self.has_caller_of(call)
        if not (is_alike or self.may_stand_for(call)):
            return False
        paths = call.differences(self.outline) if self.outline else ()
        if not (paths or self.matches_by_label):
            return False
        return all(any(is_within(path, each) for each in self.varying_paths) for path in paths)

    def may_stand_for(self, call: Step) -> bool:
        """Whether an operator has kept this effect from being sent, and a call has its label."""
        if not self.matches_by_label or self.label == call.label:
            return self.matches_by_label
        differing = varying_words(self, call)
        return bool(differing) and differing <= {*self.varying_words}

    def take_place_of(self, earlier: Recording) -> None:
        """Notes an operator's word that this held call is an earlier effect in another form."""
        is_cut = len(self.miss_paths) >= PATHS_MAX
        self.stands_for, earlier.matches_by_label = earlier, False
        self.varying_paths = {*earlier.varying_paths, *self.miss_paths, *["$"] * is_cut}

    def has_headers_of(self, call: Step) -> bool:
        """Whether a call has the headers that this one had."""
        return self.header_keys is None or any(each in self.header_keys for each in call.header_keys)

    def has_caller_of(self, call: Step) -> bool:
        """Whether a call's credentials name the caller of this one."""
        known = (*(self.caller_keys or ()), *self.later_caller_keys)
        return self.caller_keys is None or any(each in known for each in (*call.caller_keys, *call.principal_keys))

    def accept(self, call: Step) -> None:
        """Lets this recording match a call whose differences have been found to be harmless."""
        self.masked_key = call.masked_key

    def note_failure(self, position: int, status: int, ends: str | None = None, reason: str = "") -> None:
        """Notes the ``failed`` entry of this try, with its members. ``status`` is 0 if it has none."""
        self.failed_at, self.saw_failure = position, reason != HUNG_UP
        self.ends = Ending(ends) if ends else None
        self.server_failed = is_server_failure(status) and self.delivery is Delivery.WAITING

    def note_followed(self, entry: Mapping[str, Any]) -> None:
        """Notes its ``followed`` entry."""
        self.is_followed = True
        self.waited_ms, self.saw_stream = entry.get("waited_ms"), "saw_stream" in entry

    def is_for(self, call: Step, other_keys: Collection[str] = ()) -> bool:
        """Whether a call is the same request, apart from what may vary between runs."""
        same = self.key == call.key or self.masked_key in (call.masked_key, *call.other_keys, *other_keys)
        return same and self.has_headers_of(call) and self.has_caller_of(call)


def is_within(path: str, outer: str) -> bool:
    """Returns whether a JSON path is another one, or lies below it."""
    return path == outer or path.startswith((f"{outer}.", f"{outer}["))


def varying_words(one: Recording, other: Step | Recording) -> set[int]:
    """Returns where two calls' labels have other numbers or ids. It is empty if they differ in anything else."""
    first, second = (re.findall(r"\w+|\W", each.label) for each in (one, other))
    if one.target != other.target or len(first) != len(second):
        return set()
    found = {at for at, word in enumerate(first) if word != second[at]}
    return found if all(re.search(r"\d", first[at]) and re.search(r"\d", second[at]) for at in found) else set()
