"""Says whether a task is protected, and what a re-run of it would repeat.

``show``, the console, the notice of a re-run, its review and ``test --kill`` all take their uses from
``repeated_uses``, which reads the answers of ``bridge.admission`` in the journal. So they agree.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from bridge.a2a.turns.repeats import DRIVER, unrecorded_uses, unreplayable_uses
from bridge.admission import (
    FILE_VERBS,
    FORGETS,
    UNOBSERVED_COMMAND,
    Admitted,
    Basis,
    Exempt,
    Verb,
    as_journalled,
    is_declared,
)
from bridge.advice import described, repeatable_option
from bridge.calls.services.coding_agents import is_coding_agent
from bridge.calls.stored.ledger import CallLedger
from bridge.jsontext import Json
from bridge.lifecycle import answered
from bridge.lifecycle.coverage import UNRECORDED, Use
from bridge.lifecycle.handoff import Handoff
from bridge.resume.bookkeeping import covers_database, covers_file, private_directories
from bridge.resume.loops import TaskLoops
from bridge.resume.plan import REPEATED, TaskWork, review_of
from bridge.review import PLACES_MAX

PROTECTED, PROTECTED_EXCEPT, NOT_OBSERVED = "protected", "protected_except", "not_observed"
REPLAY, RESUME, REVIEW, REPEAT = "replay", "resume", "review", "repeat"
UNOBSERVED_REMEDY: Final = (
    "if that is HTTP, send it through the recording proxy; otherwise make it safe to repeat, or give the sidecar "
    "--unrecorded review"
)
NOT_ATTACHED: Final = "the agent has not attached"
HOW_TO_ATTACH: Final = (
    "give its container the volume /dhp, LD_PRELOAD=/dhp/attach.so and its own PID namespace, or start it with "
    "dhp-sidecar exec --attach DIRECTORY; a static program, such as a Go binary, ignores LD_PRELOAD, and "
    "so does one with setcap or setuid"
)
_ALSO_FORGETS: Final = "a restarted agent also forgets this conversation, unless it stores that itself"
_LOSES_MEMORY: Final = (
    "a restarted agent loses what it holds in memory, but its model still gets this conversation"
)
_ASKS: Final = "it may have asked the client a question, which a replay leaves out, so a re-run may need a review"
_IN_A_LOOP: Final = "a finished tool that used it does not run again; a kill in such a tool needs a review"
_RECOVERIES: Final = {
    REPLAY: "a kill leads to a replay",
    RESUME: "a kill leads to a resume from the model's transcript",
    REVIEW: "a kill leads to a review",
    REPEAT: "a kill leads to a replay that repeats what is not recorded, without a review",
}
LATE_USE_KEY: Final = "late-use/"
"""Before ``Config.program``, it names the stored time of that agent's last effect for an unknown, ended task."""
LATE_TASK_KEY: Final = "late-task/"
"""Before a task's id, it names the stored time of the last effect for that task after its end."""
_LATE_USE: Final = "the agent has had an effect after the end of a task, perhaps of this one"
_HEADLINES: Final = {
    PROTECTED: "protected",
    PROTECTED_EXCEPT: "protected, except for these, which a re-run repeats:",
    NOT_OBSERVED: "not observed: the hook has not watched all of it, so a re-run may repeat anything that is not "
    "among its recorded calls",
}


def _answers(handoff: Handoff) -> Iterator[tuple[Use, Admitted | Exempt]]:
    """Yields each use in a task's journal with the gate's answer."""
    coverage, rules = handoff.coverage, handoff.calls.rules if handoff.calls else {}
    for use in unrecorded_uses(handoff.calls, (), is_hooked=coverage.is_hooked):
        yield use, as_journalled(rules.get(use, ""))
    for use in coverage.further:
        yield use, Admitted.UNRECORDED
    for rule, verb, name in coverage.exemptions:
        yield (verb, name), as_journalled(rule)


def repeated_uses(handoff: Handoff, repeatable: Sequence[str]) -> list[Use]:
    """Returns what a task has used that a re-run would use again, apart from what is declared harmless."""
    uses = dict.fromkeys(use for use, answer in _answers(handoff) if answer is Admitted.UNRECORDED)
    return [(verb, name) for verb, name in uses if not is_declared(name, repeatable)]


def _costs(handoff: Handoff, exemptions: Iterable[tuple[Use, Exempt]], *, has_late_use: bool) -> dict[str, str]:
    """Returns by cause what a kill costs, apart from repeated uses."""
    coverage = handoff.coverage
    costs = {_named(use): rule.cost for use, rule in exemptions if rule.cost and use[1] not in coverage.declared}
    costs |= {each: FORGETS for each in sorted(coverage.declared) if each.startswith(DRIVER)}
    costs |= dict.fromkeys(sorted(coverage.obstacles), FORGETS)
    if has_late_use:
        costs[_LATE_USE] = FORGETS
    if handoff.calls is not None and handoff.calls.has_lasting_session:
        costs = {cause: cost for cause, cost in costs.items() if cost != FORGETS}
    return costs | dict.fromkeys(sorted(coverage.asking_tools), _ASKS) | coverage.unreplayable


def last_late_use(handoff: Handoff, times: Mapping[str, int]) -> int:
    """Returns the latest time of a task's own, or of the programs that may have served it; or -1."""
    endpoint = (handoff.bound or {}).get("endpoint", "")
    if endpoint.startswith("command:"):
        return max(times.get(name, -1) for name in (endpoint.rpartition("/")[2], handoff.task_id))
    return max(times.values(), default=-1)


def moves_without_repeat(handoff: Handoff, repeatable: Sequence[str]) -> bool:
    """Returns whether recordings or checkpoints cover a task's work so far, so that a drain may hand it over.

    An agent that saves checkpoints guards its work itself, but ``--unrecorded review`` does not rely on that.
    """
    coverage = handoff.coverage
    if coverage.has_gap or coverage.is_unconfirmed:
        return bool(handoff.cut) and not coverage.asks_review
    return not repeated_uses(handoff, repeatable)


def remaking_repeats(handoff: Handoff, repeatable: Sequence[str], *, is_hooked: bool) -> bool:
    """Returns whether a completed task would repeat a use if it ran again for its lost result.

    What a replay allows, such as the start of a coding agent, is allowed here if the journal has every step.
    """
    coverage = handoff.coverage
    is_whole = is_hooked and not (coverage.has_gap or coverage.further or coverage.unreplayable)
    find_uses = unreplayable_uses if is_whole else unrecorded_uses
    return bool(find_uses(handoff.calls, repeatable, is_hooked=is_hooked))


def writes_files_again(handoff: Handoff) -> bool:
    """Returns whether a re-run writes unsaved files again, other than the application's own."""
    calls = handoff.calls or CallLedger()
    written = [use for use, rule in calls.rules.items() if use[0] in FILE_VERBS and not rule]
    written = [use for use in written if not covers_file(calls.books, use[1])]
    is_skipped = calls.resumed is not None and "repeats" not in calls.resumed
    return not is_skipped and bool(_needing_review(written, handoff, calls.books, has_loop=calls.has_loop))


def may_meet_changed_files(handoff: Handoff) -> bool:
    """Returns whether a re-run may redo an edit unasked. No review guards those of a program that is no step."""
    calls, coverage = handoff.calls or CallLedger(), handoff.coverage
    verbs = {verb for verb, _ in calls.outside}
    verbs |= {verb for rule, verb, _ in coverage.exemptions if rule != UNOBSERVED_COMMAND.name}
    return calls.may_have_changed_files and (Verb.STARTED in verbs or not coverage.is_guarded)


def remedy(use: Use) -> str:
    """Returns how to protect a use, or to declare it harmless."""
    verb, name = use
    protect = (
        "do that in a Python function that --record-function names, or that has the decorator @recorded"
        if verb in ("used", "started")
        else "give --workspace a directory that holds it"
    )
    return f"{protect}; or, if a repeat does no harm, give the sidecar {repeatable_option([name])}"


def in_words(uses: Sequence[Use]) -> str:
    """Returns some uses as the predicate of a sentence about the agent."""
    more = f", and {len(uses) - PLACES_MAX} more" * (len(uses) > PLACES_MAX)
    return ", ".join(map(" ".join, uses[:PLACES_MAX])) + more


def review_of_repeats(
    handoff: Handoff, work: TaskWork, task: TaskLoops, books: Collection[str], *, from_turn: bool
) -> Json | None:
    """Returns the review that ``--unrecorded auto`` puts before a planned re-run, or None."""
    coverage, uses = handoff.coverage, work.uses_outside_rounds(task, books, from_turn=from_turn)
    has_loop = any(loop.uses_tools for loop in task.loops)
    if not (has_loop or coverage.is_checked):  # a sample belongs to no round, and may be an idle connection
        sampled = (use for use in coverage.further if use in coverage.unreviewed)
        uses += [use for use in sampled if not is_declared(use[1], work.repeatable)]
    uses = _needing_review(uses, handoff, books, has_loop=has_loop)
    return review_of(uses, REPEATED) if uses else None


def _needing_review(uses: Iterable[Use], handoff: Handoff, books: Collection[str], *, has_loop: bool) -> list[Use]:
    """Returns those of a task's uses outside tools and ``books`` that may happen again only after a review.

    It leaves out the application's own files and stores, and a driver or a coding agent whose work is observed.
    """
    calls = handoff.calls or CallLedger()
    created = [name for verb, name in calls.outside if verb == Verb.CREATED]
    private = private_directories(books, created, handoff.dispatched.get("context") or "")

    def is_harmless(verb: str, name: str) -> bool:
        if verb == Verb.STARTED:
            return is_coding_agent([name]) and calls.has_calls
        if name.startswith(DRIVER):
            return handoff.coverage.is_checked
        return name.startswith(private) or (has_loop and name in calls.stores)

    return [use for use in uses if not is_harmless(*use)]


def _is_books(use: Use, books: Collection[str], own_writes: Iterable[str]) -> bool:
    return covers_file(books, use[1]) or covers_database(books, use[1], own_writes)


def _recovery(handoff: Handoff, uses: Sequence[Use], *, is_observed: bool) -> str:
    """Returns what a kill leads to if it comes now, or in a later model call."""
    coverage, calls = handoff.coverage, handoff.calls or CallLedger()
    if coverage.asks_review and (uses or not is_observed):
        return REVIEW
    repeated = [use for use in uses if not calls.has_loop or use in calls.before_loop]
    repeated = [use for use in repeated if not _is_books(use, calls.books, calls.own_writes)]
    if coverage.is_guarded and _needing_review(repeated, handoff, calls.books, has_loop=calls.has_loop):
        return REVIEW
    if calls.resumed or (uses and calls.has_loop):
        return RESUME
    return REPEAT if uses and not coverage.is_guarded else REPLAY


class Protection(NamedTuple):
    """A task's verdict.

    Attributes:
        verdict: ``PROTECTED``, ``PROTECTED_EXCEPT`` or ``NOT_OBSERVED``.
        uses: what a re-run would repeat. Of a task that was not observed, they are only what was seen.
        harmless: the further uses, which were declared repeatable.
        was_unattached, is_checked: see ``Coverage``.
        costs: the other costs of a kill, each after its cause.
        exemptions: the uses that the gate has exempted, each with its rule.
        recovery: what a kill leads to. ``REPEAT`` is a replay that repeats unrecorded uses.
        books: the places that are the application's bookkeeping.
        resumed, own_writes: see ``CallLedger``.
    """

    verdict: str
    uses: Sequence[Use]
    harmless: Sequence[Use]
    was_unattached: bool = False
    is_checked: bool = False
    costs: Sequence[tuple[str, str]] = ()
    exemptions: Sequence[tuple[Use, Exempt]] = ()
    recovery: str = REPLAY
    books: Sequence[str] = ()
    resumed: Json | None = None
    own_writes: Sequence[str] = ()

    @classmethod
    def of(cls, handoff: Handoff, *, has_late_use: bool = False) -> Protection:
        """Judges a task by its journal, and by whether it began before the time under ``LATE_USE_KEY``."""
        coverage, found = handoff.coverage, repeated_uses(handoff, ())
        uses = [(kind, name) for kind, name in found if name not in coverage.declared]
        is_observed = coverage.is_hooked and not (coverage.has_gap or coverage.is_unconfirmed)
        exemptions = [(use, answer) for use, answer in _answers(handoff) if isinstance(answer, Exempt)]
        costs = [*_costs(handoff, exemptions, has_late_use=has_late_use).items()]
        verdict = (PROTECTED_EXCEPT if uses or costs else PROTECTED) if is_observed else NOT_OBSERVED
        harmless = [(kind, name) for kind, name in found if name in coverage.declared]
        calls = handoff.calls or CallLedger()
        recovery = _recovery(handoff, uses, is_observed=is_observed)
        return cls(
            verdict, uses, harmless, coverage.was_unattached, coverage.is_checked, costs, exemptions,
            recovery, sorted(calls.books), calls.resumed, sorted(calls.own_writes),
        )  # fmt: skip

    @property
    def headline(self) -> str:
        """The verdict in words."""
        if self.verdict == PROTECTED_EXCEPT and self.recovery == RESUME:
            return "protected by a resume, with these limits:"
        if self.verdict == PROTECTED_EXCEPT and (self.costs or self.recovery == REVIEW):
            return "protected, except for these:"
        is_sampled = self.verdict == NOT_OBSERVED and bool(self.uses)
        return (
            _HEADLINES[self.verdict]
            + ". These were seen, which is no proof that there were no others:" * is_sampled
        )

    @property
    def lines(self) -> list[str]:
        """One line for each use. They hold the agent's text, unescaped."""
        forgets = _LOSES_MEMORY if self.recovery == RESUME else _ALSO_FORGETS
        return [
            *(f"not recorded: {_named(each)} ({self._remedy(each)})" for each in self.uses),
            *self.warnings,
            *[forgets] * bool(self.uses and self.verdict == PROTECTED_EXCEPT),
            *(f"not recorded: {_named(each)} (declared repeatable)" for each in self.harmless),
            *[f"{NOT_ATTACHED} ({HOW_TO_ATTACH})"] * self.was_unattached,
        ]

    @property
    def ways(self) -> list[str]:
        """The lines about the way of recovery, before a kill and after one."""
        return [*filter(None, (self.outlook, self.outcome))]

    @property
    def outlook(self) -> str:
        """Says which way of recovery a kill leads to."""
        if self.recovery == REPLAY and self.books:
            return f"{_RECOVERIES[REPLAY]}, or to a resume if start-up code changes the agent's own store"
        return _RECOVERIES[self.recovery]

    @property
    def outcome(self) -> str:
        """Says what the task's last resume has done, or "" if it has had none."""
        if (plan := self.resumed) is None:
            return ""
        skipped = len(plan.get("skipped", ()))
        text = f"run {plan['run']} resumed from the model's transcript; rounds skipped: {skipped}"
        return text + "; the agent's own store may have got the message twice" * ("places" in plan)

    @property
    def warnings(self) -> list[str]:
        """One line for each of the ``costs``, with its first cause. A program may keep many files for itself."""
        causes: dict[str, list[str]] = {}
        for cause, cost in self.costs:
            causes.setdefault(cost, []).append(cause)
        return [
            f"{first}, and {len(others)} more: {cost}" if others else f"{first}: {cost}"
            for cost, (first, *others) in causes.items()
        ]

    @property
    def assumptions(self) -> list[str]:
        """One line for each exemption that is neither proved nor declared, with the agent's text unescaped."""
        assumed = ((use, rule) for use, rule in self.exemptions if rule.basis is Basis.ASSUMED and not rule.cost)
        return [f"assumed harmless ({rule.name}): {_named(use)}" for use, rule in assumed]

    @property
    def system_check(self) -> str:
        """Says how far the system has checked the hook."""
        if self.is_checked:
            return "system check: partial (open files and connections, and files in the agent's directories)"
        return "system check: none, so the writes and connections of native code were not seen"

    def _remedy(self, use: Use) -> str:
        if _is_books(use, self.books, self.own_writes):
            return "the agent's own bookkeeping, which a re-run writes again"
        if self.recovery == RESUME:
            return _IN_A_LOOP
        is_unobserved = self.verdict == NOT_OBSERVED and use[0] == "used"
        return UNOBSERVED_REMEDY if is_unobserved else remedy(use)

    def as_json(self) -> Json:
        """Returns the verdict as ``show --json`` prints it."""
        return {
            "verdict": self.verdict,
            "recovery": self.recovery,
            **({"resumed": self.outcome} if self.resumed else {}),
            "uses": [
                {"verb": verb, "name": name, "remedy": self._remedy((verb, name))} for verb, name in self.uses
            ],
            "repeatable": [name for _, name in self.harmless],
            "costs": [{"cause": cause, "cost": cost} for cause, cost in self.costs],
            "exemptions": [
                {"verb": verb, "name": name, "rule": rule.name, "basis": rule.basis}
                for (verb, name), rule in self.exemptions
            ],
            "system_check": "partial" if self.is_checked else "none",
            **({"attached": False} if self.was_unattached else {}),
        }


def _named(use: Use) -> str:
    return use[1] if use[0] == "used" else f"the agent {use[0]} {use[1]}"


def review_before_rerun(handoff: Handoff, repeatable: Sequence[str], *, is_asked: bool) -> Json | None:
    """Returns the body of the ``review`` entry that ``--unrecorded review`` puts before a new run, or None.

    No declaration spares a run that was not observed, since it may have used other addresses too.

    Args:
        handoff: the task, before its new run is bound.
        repeatable: the items of ``record.repeatable``.
        is_asked: this sidecar has the option. It suffices that an earlier owner had it.
    """
    coverage = handoff.coverage
    if not (is_asked or coverage.asks_review):
        return None
    uses = [each for each in repeated_uses(handoff, repeatable) if each in coverage.unreviewed]
    has_gap = coverage.has_unreviewed_gap or coverage.is_unconfirmed
    if not (uses or has_gap):
        return None
    review = {"reason": UNRECORDED, "use": in_words(uses), "places": [name for _, name in uses[:PLACES_MAX]]}
    return described(review | ({"unobserved": True} if has_gap else {}))


def inheritance(
    originals: Iterable[Handoff], repeatable: Sequence[str], *, asks_review: bool
) -> answered.Inherited | None:
    """Returns the record with which a fork or a retry counts as a re-run of some tasks, if it needs one."""
    uses, has_gap = dict[Use, None](), False
    for each in originals:
        uses |= dict.fromkeys(repeated_uses(each, repeatable))
        has_gap |= each.coverage.has_gap or each.coverage.is_unconfirmed
    return answered.Inherited(tuple(uses), has_gap) if uses or (has_gap and asks_review) else None
