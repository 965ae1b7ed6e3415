"""The policy of ``dhp-sidecar test --kill``: what one kill costs, while the recordings play the outside world.

The recordings answer a call although it differs, as a real server would. The run that first makes a call *adopts*
its recording, which then has that call's identity. So a re-run and a restored turn find their recordings by the
rules of a real journal, and only a miss under those rules costs something. ``killed_runs`` lets it resume.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from hashlib import sha256
from typing import Any, Final, NamedTuple

from bridge.advice import avoided, declared, repeatable_option
from bridge.calls import drift
from bridge.calls.content.prompts import prompt_of
from bridge.calls.identity.keys import Call, Effect, differences, outline
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.ledger import CallPhase
from bridge.calls.stored.requests import StoredRequest
from bridge.forks.changes import is_bookkeeping
from bridge.forks.regression import Comparison, Expected, Match
from bridge.jsontext import object_at
from bridge.resume.transcript import TOOL_MEMBERS
from bridge.step_kinds import StepKind, database_of
from bridge.steps import warm_up
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.kinds.command import is_declared
from bridge.steps.model import Step
from bridge.steps.records import Recording, varying_words

KEEP_TURNS: Final = (
    "record or declare what the earlier turns use, so that they can be replayed; or store the conversation"
)
PYTHON, NODE = "Python", "Node"
_RECORDED: Final = "a Python function that --record-function names, or that has the decorator @recorded"
_STEADY: Final = {
    PYTHON: f"get that value from {_RECORDED}, and record the task again",
    NODE: "get that value from a recorded call, or from Date or crypto during the task, and record the task again",
}
_PROTECT: Final = {
    PYTHON: f"do that in {_RECORDED}",
    NODE: "do that behind an HTTP endpoint or in the tool of an MCP server",
}
COMPOSE, CHART = "compose", "chart"
_FLAG: Final = re.compile(r"--(record|workspace)(?:-(\w+))?(?![\w-])( (?![a-z]+[.,;]?(?: |$)))?")
"""A flag of the sidecar's, and the space before its value if it has one."""


class Moment(IntEnum):
    """When a kill comes, and whom it hits."""

    BETWEEN_TURNS = 0
    STEP = 1
    CHILD = 2  # during a model call, and only the child process that makes it


class Point(NamedTuple):
    """One kill. ``task`` is a position in the file, and ``number`` that of a step, or of the turn that follows."""

    task: int
    moment: Moment
    number: int


class Asked(NamedTuple):
    """How a model call or an effect was last made.

    Attributes:
        drift: how it differs from its recording, or "".
        messages: the length of its prompt.
        is_paid, needs_review: what the sidecar's death during it costs.
    """

    drift: str
    messages: int
    is_paid: bool
    needs_review: bool


class Fault(NamedTuple):
    """Why a kill costs something, and what to do about it. Both may hold users' text."""

    cause: str
    fix: str


@dataclass
class Cost:
    """What one kill has cost.

    Attributes:
        step: when the agent was killed.
        paid: the model calls that were paid again.
        repeated: the effects that were repeated.
        is_resumed: the re-run has resumed from the model's transcript.
        is_same: whether the task had the same result; None if a review would have come first.
    """

    step: str = ""
    paid: int = 0
    repeated: int = 0
    reviews: int = 0
    is_resumed: bool = False
    is_same: bool | None = True
    faults: list[Fault] = field(default_factory=list)

    @property
    def recovery(self) -> str:
        """The way of recovery that the kill has taken."""
        return "review" if self.reviews else "resume" if self.is_resumed else "replay"

    def note_review(self, fault: Fault) -> None:
        """Notes that the task would stop here."""
        self.reviews, self.is_same = 1, None
        self.faults.append(fault)


class _Made(NamedTuple):
    step: Step
    call: Call
    sent: StoredRequest


@dataclass
class Kill(Comparison):
    """The calls of a run that is killed during one step, and those of its re-run.

    Attributes:
        victim: that step's number in the fork, or 0 for a run without a kill.
        kill: kills the agent, and returns when it is dead.
        repeatable: the items of ``record.repeatable``.
        language: the agent's, for advice.
        killed_run: the number of the run that has been killed, or 0.
        has_rerun: a later run has made a call.
        asked: the model calls and the effects, by name.
        made: the steps that a run has adopted, by number.
        lost_turns: a prompt that lacks earlier turns of its recording, in words, or "".
        divergence: why the last call needs a review unless its run starts over, or None.
        is_spliced: a call was answered by its place, so a provider would get other prompts than the agent sends.
        on_model_call: called with the number of each model call in the fork.
    """

    victim: int = 0
    kill: Callable[[], None] = lambda: None
    repeatable: Sequence[str] = ()
    language: str = PYTHON
    cost: Cost = field(default_factory=Cost)
    killed_run: int = 0
    has_rerun: bool = False
    asked: dict[str, Asked] = field(default_factory=dict)
    on_model_call: Callable[[int], None] = lambda _: None
    lost_turns: str = ""
    divergence: Fault | None = None
    is_spliced: bool = False
    _drift: str = ""
    made: dict[int, _Made] = field(default_factory=dict)
    _all: dict[int, Expected] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._all = {**self.expected}

    def match(self, history: History, call: Call, path: str, sent: StoredRequest) -> Match | None:
        """See ``Comparison.match``. The agent is killed while it waits for the victim's answer."""
        self.forget(history.dropped)
        step, expected = rules_of(call).describe(call), {**self.expected}
        is_exact, self._drift = history.find(step) is not None, ""
        self.has_rerun |= self.killed_run not in (0, history.run)
        if (found := super().match(history, call, path, sent)) is None:
            return None
        number, now = found.recording.call, _Made(step, call, sent)
        if history.resumes and number in self._all and "sets_up" in self._all[number].intent:
            return found  # a real resume runs this command again, in a directory with a new name
        is_waived = history.resumes and self._is_side_call(call)
        if number in self._all and not is_waived:
            self._note_asked(found, now)
        if self.killed_run in (0, history.run):
            intent = self._all[number].intent if number in self._all else {}
            found = found._replace(adopted=intent if self.made.setdefault(number, now) is now else None)
            self.expected = expected if self.killed_run else self.expected  # it was sent just before the kill
        elif number in self.made and not (self.cost.reviews or is_exact or is_waived):
            self._note_miss(found, self.made[number], now)
        if number == self.victim and not self.killed_run:
            self.kill_run(history.run, found.name)
        return found

    def kill_run(self, run: int, when: str) -> None:
        """Kills the agent, and expects all calls of its re-run."""
        self.killed_run, self.cost.step = run, when
        self.start_over()
        self.kill()

    def start_over(self) -> None:
        """Expects all calls again, from a new run."""
        self.expected, self.divergence = {**self._all}, None

    def forget(self, calls: Collection[int]) -> None:
        """Stops expecting the steps that a resume leaves out."""
        self.expected = {number: step for number, step in self.expected.items() if number not in calls}

    def hold(self) -> None:
        """Ends the trial with the review of its ``divergence``, if it has one."""
        if self.divergence is not None:
            self.cost.note_review(self.divergence)
            self.note_difference(self.divergence.cause)
            self.divergence = None

    @property
    def unused_effects(self) -> list[int]:
        """The effects of the killed run that its re-run has yet to make."""
        left = (number for number in self.made if self.killed_run and number in self.expected)
        return [number for number in left if Effect(self.expected[number].intent.get("effect", "")).guarded]

    def _note_asked(self, found: Match, now: _Made) -> None:
        is_paid, is_command = now.step.is_paid, self._is_guarded_command(found.recording)
        can_be_checked = self._all[found.recording.call].intent.get("transaction", {}).get("xid")
        needs_review = is_command or (now.call.effect is Effect.ONCE and not can_be_checked)
        if is_paid or is_command or now.call.effect.guarded:
            messages = len(prompt_of(now.sent.body)) if is_paid else 0
            self.asked[found.name] = Asked(self._drift, messages, is_paid and not needs_review, needs_review)
        if is_paid:
            self.on_model_call(found.recording.call)
        if drift.LOST_TURNS in self._drift:
            self.lost_turns = self.lost_turns or f"{found.name} differs: {self._drift}"

    def is_killed(self, run: int) -> bool:
        """See ``Comparison.is_killed``."""
        return run == self.killed_run

    def _nearest(self, history: History, call: Call, path: str, sent: StoredRequest) -> Recording | None:
        """If no recording is close enough, returns the likeliest of the same operation. A read needs none."""
        before, step = self.difference, rules_of(call).describe(call)
        found = super()._nearest(history, call, path, sent)
        left = self._candidates(history, call)
        alike = [each for each in left if each.label == call.label]
        alike = alike or [each for each in left if varying_words(each, step)]
        if is_side_call := self._is_side_call(call):
            alike = [each for each in alike if "has_tools" not in self.expected[each.call].intent]
        skipped = (made.call.label for number, made in self.made.items() if number in history.dropped)
        if found is None and alike:
            number = alike[0].call
            self.difference, found = before, history.unused[number]
            recorded = self.expected[number]
            paths = differences(recorded.intent["outline"], call)
            self._drift = drift.in_words(recorded.request, sent, call.api, paths)
            found.accept(step)
            found.header_keys = None
        elif found is None and is_side_call:
            self.difference = before  # as in a restored turn, the agent does without it
        elif found is None and step.effect.guarded and call.label in skipped:
            cause = f"a resume skips the round that made {call.label}, but the agent makes that call again"
            self.cost.repeated += 1
            self.cost.faults.append(Fault(cause, "make that call in a tool that the model orders"))
        elif found is None and not (step.is_paid or step.effect.guarded or step.kind is StepKind.COMMAND):
            self.difference, unused = (
                before,
                (each for each in history.unused_effects() if each.run != history.run),
            )
            if warm_up.is_new_read(step, left) and warm_up.sees_effects(step, {each.target for each in unused}):
                self.divergence = Fault(f"{call.label}: {warm_up.TOO_EARLY}", "make that read in every task")
        return found

    def _is_side_call(self, call: Call) -> bool:
        """Whether a call offers its model no tools, in a task that has a tool loop."""
        is_plain = call.api in MODELS and not any(map(object_at(call.body).get, TOOL_MEMBERS))
        return is_plain and any("has_tools" in step.intent for step in self._all.values())

    def _note_miss(self, found: Match, first: _Made, now: _Made) -> None:
        call, steady = now.call, _STEADY[self.language]
        paths = differences(outline(first.call), call) or ["(credentials)"]
        cause = f"{found.name} differs in the re-run: {drift.in_words(first.sent, now.sent, call.api, paths)}"
        if now.step.is_paid and not call.effect.guarded:
            self.cost.paid += 1
            mask = f"if that text does not matter, list it in --record-masks; else {steady}"
            self.cost.faults.append(Fault(cause, KEEP_TURNS if drift.LOST_TURNS in cause else mask))
        elif call.effect.guarded or self._is_guarded_command(found.recording):
            declaration = avoided(call.label, database_of(call.target), call.kind)
            self.divergence = Fault(cause, f"{steady}. Or, if a repeat does no harm, {declaration}")

    def _is_guarded_command(self, recording: Recording) -> bool:
        text = recording.label.partition(" ")[2]
        return (
            recording.kind is StepKind.COMMAND
            and recording.effect.guarded
            and not is_declared(text, self.repeatable)
        )

    def forget_skipped(self, *, has_checkpoint: bool) -> Expected | None:
        """Leaves out of ``expected`` what the last run need not make. Returns a killed run's effect among that.

        A run may skip any read or repeatable step, such as those with which a new process fills a cache.
        """
        effects = [self.expected[number] for number in self.unused_effects]
        self.forget(self.made if self.killed_run else ())
        self.expected = {
            number: each
            for number, each in self.expected.items()
            if each.intent.get("api") in MODELS or Effect(each.intent.get("effect", "")).guarded
        }
        return effects[0] if effects and not has_checkpoint else None


def repeated_by(plan: Mapping[str, Any] | None, uses: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """Returns the unrecorded uses that a ``resume`` entry repeats or reviews. A replay repeats all."""
    if plan is None:
        return [*uses]
    if "review" in plan:
        return [use for use in uses if use[1] in plan["review"]["places"]]
    return [use for use in uses if "repeats" in plan and not is_bookkeeping(plan.get("places", ()), use[1])]


def faults_of(uses: Iterable[tuple[str, str]], language: str = PYTHON) -> list[Fault]:
    """Returns the faults for unrecorded uses, each a verb and an object. Without a hook, ``language`` is ""."""
    faults = []
    for verb, name in uses:
        is_file = verb not in ("used", "started")
        route = f"if that is HTTP, give the sidecar --record NAME=http://{name}, call it at $DHP_RECORD_NAME_URL"
        protect = "give --workspace a directory that holds it" if is_file else _PROTECT.get(language, route)
        place = database_of(name)
        place = place if place.startswith("/") else place.rpartition("/")[0] or name  # a file, or else a server
        allow = f" --allow {declared([place])}" * (verb == "used")
        faults.append(
            Fault(
                f"the agent {verb} {name}, which is not recorded, so a re-run does that again",
                f"{protect}, and record the task again. Or, if a repeat does no harm, give the sidecar "
                f"{repeatable_option([name])}"
                + f", and run this test with that declaration and{allow}"
                * bool(allow),
            )
        )
    return faults


def faults_of_origins(entries: Iterable[Mapping[str, Any]]) -> list[Fault]:
    """Returns the fault for recorded effects of unknown origin. A trial runs one task, so it would miss them."""
    labels = [each["label"] for each in entries if each["phase"] == CallPhase.INTENT and "origin" in each]
    cause = "was sent beside other tasks and did not name its own, so a kill after it needs a review"
    fix = "give the sidecar --max-running 1, or make that call in code that the task awaits; record a new task"
    return [Fault(f"{each} {cause}", fix) for each in labels[:1]]


def as_set_in(place: str, fix: str) -> str:
    """Returns a fix with compose's variables or the chart's values in place of the sidecar's flags."""

    def setting(flag: re.Match[str]) -> str:
        option = flag[2] or {"record": "routes", "workspace": "directory"}[flag[1]]
        name = f"{flag[1]}.{ {'function': 'functions', 'except': 'except_hosts'}.get(option, option) }"
        written = f"options.{name}" if place == CHART else f"DHP_SIDECAR_{name.replace('.', '__').upper()}"
        return written + "=" * bool(flag[3])

    return _FLAG.sub(setting, fix) if place else fix


def first_other_request(
    killed: Mapping[str, Asked], unkilled: Mapping[str, Asked], *, is_spliced: bool = False
) -> str:
    """Returns how a kill has changed a later request, or "". Its recorded answer hides that from the result."""
    for name, now in killed.items():
        usual = now if is_spliced and now.is_paid else unkilled.get(name, now)
        if now.messages != usual.messages:
            return f"the prompt of {name} has {now.messages} messages instead of {usual.messages}"
        if now.drift and not usual.drift:
            return f"{name} differs: {now.drift}"
    return ""


def sample(points: Collection[Point], count: int, seed: int) -> list[Point]:
    """Returns at most ``count`` points in order. It prefers a task's last of each sort: most is at stake there."""
    last = {(each.task, each.moment): each for each in sorted(points)}.values()
    first = sorted(last, key=lambda each: (-each.task, each.moment is not Moment.STEP))
    others = sorted({*points} - {*last}, key=lambda each: sha256(f"{seed} {each[::2]}".encode()).digest())
    return sorted([*first, *others][:count])
