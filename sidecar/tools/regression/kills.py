"""``dhp-sidecar test --kill``: kills the agent at each step and turn of a task, and says what that costs."""

from __future__ import annotations

import asyncio
import itertools
import re
import shutil
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from operator import eq
from pathlib import Path

from bridge.a2a.turns.shared_history import TASKS_MAX
from bridge.advice import advice, quoted
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.ledger import CallPhase
from bridge.calls.stored.sessions import valid_marks
from bridge.forks.changes import Rules, varies_alike
from bridge.forks.comparison import result_of, with_numbered_ids
from bridge.forks.kills import (
    CHART,
    COMPOSE,
    KEEP_TURNS,
    NODE,
    PYTHON,
    Asked,
    Cost,
    Fault,
    Kill,
    Moment,
    Point,
    as_set_in,
    faults_of,
    faults_of_origins,
    first_other_request,
    repeated_by,
    sample,
)
from bridge.forks.regression import OWN_JOB, REVIEWED_JOB, Comparison
from bridge.journal import Entry
from bridge.jsontext import Json, write
from bridge.lifecycle.handoff import Handoff
from bridge.protection import NOT_OBSERVED, Protection, remedy, repeated_uses
from bridge.resume.bookkeeping import covers_file
from bridge.step_kinds import StepKind, database_of
from sidecar.base.config import Config
from sidecar.base.config.loading import LAUNCHED_ATTEMPTS_MAX
from sidecar.base.errors import ConfigError
from sidecar.base.system.processes import Process, ProcessError
from sidecar.base.system.sockets import Ends, with_connection, with_listener
from sidecar.base.util.command_line import EXIT_INTERRUPTED, EXIT_USAGE, GREEN, RED, counted, visible
from sidecar.hook.commands.processes import are_alive
from sidecar.launch.link import LaunchedLink
from sidecar.main import Sidecar
from sidecar.ops.inspect import OK, PROBLEMS_FOUND, CommandOutput
from sidecar.recorder.proxy.offline import OfflineRecorder
from sidecar.runtime.journals.journal import entries_of
from sidecar.tools.regression import command
from sidecar.tools.regression.cases import FOR_TEST, Case, cases_of
from sidecar.tools.regression.command import Trial
from sidecar.tools.regression.containment import Containment, Use, files_of, servers_of, temporary_directories

BAR_WIDTH = 24
_AT_START = Point(0, Moment.BETWEEN_TURNS, 0)
"""A restart before any task, which costs nothing."""
_HEADINGS = ("killed during", "recovery", "paid again", "effects repeated", "reviews", "result")
_UNOBSERVED = "The task was not observed by the hook, so this is no proof: it may have used other servers."
_ONE_TURN = "Not tried: a kill between turns. For that, test a later task of a conversation."
_IN_TOOL = "Not tried: a kill inside a tool that has just used {}. It needs a review."
_IN_COMMAND = (
    "Not tried: a kill of only the command that calls a model, because the test replays that command whole."
)
_CHILD = (
    "make the agent exit when that process dies, so that the task runs again; or call the model in the agent's "
    "own process"
)
_SHARED = (
    "The agent keeps one history for all conversations. A kill needs a review once its process has served several "
    f"callers, tasks at the same time, or more than {TASKS_MAX} tasks."
)
_SQLITE = "Not tried: a kill in the instant of a SQLite COMMIT. It needs a review, which Postgres would not."
_DENIED = re.compile(r"read-?only|permission denied|unable to open database", re.IGNORECASE)
_UNLIKE = (
    "make the agent's result depend only on its message and its calls, or list what may vary in --record-masks"
)
_EXPORT = "write the file with dhp-sidecar export --for-test, or else give the sidecar's --secret-key-file"
_CREDENTIALS = (
    "an export keeps the client's credentials encrypted, so give the sidecar's key with --secret-key-file (by "
    "default journal.db-key, beside its store). If they have expired, record a new task"
)
_EARLIER = (
    "write the file with dhp-sidecar export --for-test. If the earlier tasks are erased or another caller's, a "
    "kill loses them too: keep a separate history for each contextId, and test a new conversation"
)
_OWN_QUEUE = "have the agent keep its queue in memory, or run the worker as a service of its own"
_OF_NODE = re.compile(r"\b(?:node|npm|npx|yarn|pnpm|tsx)\b|\.[cm]?[jt]s\b")
_OF_PYTHON = re.compile(r"\b(?:python|uv|gunicorn)|\.py\b")


@dataclass
class KillTrial(Trial):
    """Runs a file's tasks, and kills the agent once.

    Attributes:
        point: that kill, or None for none.
        points: the kill points that are possible, as far as a run without a kill shows them.
        asked: for each task, see ``Kill``.
        forgotten: why the sidecar has not restored a conversation, or "".
        uses: the unrecorded uses that the kill repeats; without one, those that a kill at the task's end would.
        skipped: the other unrecorded uses, apart from bookkeeping.
        books: the places of the bookkeeping that a resume writes again.
        is_spliced: see ``Kill``.
        results: by task, its result if that is not the recorded one.
        usual: the ``results`` of the runs without a kill. Empty in such a run.
        lost_turns: see ``Kill``.
        lacks_values: some of the tasks' drawn values or rows are encrypted, so the agent gets others.
        language: the agent's, for advice.
        is_shared: the agent's conversations share one history.
    """

    point: Point | None = None
    cost: Cost = field(default_factory=Cost)
    points: list[Point] = field(default_factory=list)
    asked: list[dict[str, Asked]] = field(default_factory=list)
    forgotten: str = ""
    uses: list[Use] = field(default_factory=list)
    skipped: list[Use] = field(default_factory=list)
    books: set[str] = field(default_factory=set)
    is_spliced: bool = False
    results: dict[str, Json] = field(default_factory=dict)
    usual: Sequence[dict[str, Json]] = ()
    lost_turns: str = ""
    lacks_values: bool = False
    language: str = PYTHON
    is_shared: bool = False
    _steps: Sequence[int] = ()
    _id_numbers: dict[str, int] = field(default_factory=dict)

    RESULTS = (
        *Trial.RESULTS, "cost", "points", "asked", "forgotten", "uses", "results", "lost_turns", "lacks_values",
        "is_shared", "skipped", "books", "is_spliced",
    )  # fmt: skip
    IS_STRICT = True

    def configured(self, config: Config) -> Config:
        """Lets the sidecar run a task again."""
        takeover = replace(config.takeover, attempts_max=LAUNCHED_ATTEMPTS_MAX)
        return replace(config, takeover=takeover, has_kills=True)

    async def _run(self, case: Case, sidecar: Sidecar, recorder: OfflineRecorder) -> list[str]:
        link = sidecar.link
        assert isinstance(link, LaunchedLink)
        link.before_message = lambda: None
        if self.point == (len(self.asked), Moment.BETWEEN_TURNS, 0):
            self.cost.step = f"the pause before task {case.handoff.public[:8]}"
            await self._find_agent(case, sidecar)
            await _restart(link)
        try:
            difference = await super()._run(case, sidecar, recorder)
            if self.point is None and recorder.comparison is not None:
                await self._plan_at_end(sidecar, recorder.comparison.task)
            return difference
        finally:  # also after a timeout
            self.is_shared |= bool(sidecar.agent.process.history.name)
            is_child, last = self.point and self.point.moment is Moment.CHILD, recorder.comparison
            self.lost_turns = self.lost_turns or (last.lost_turns if isinstance(last, Kill) else "")
            self.is_spliced |= isinstance(last, Kill) and last.is_spliced
            if is_child and isinstance(last, Kill) and last.killed_run and not last.has_rerun:
                cause = "the task does not run again if only the child process that calls the model is killed"
                self.cost.faults.append(Fault(cause, _CHILD))

    async def _plan_at_end(self, sidecar: Sidecar, task: str) -> None:
        """Notes the uses that a kill after a task's last step would repeat, or put to an operator."""
        fork = Handoff.fold(task, [entry async for entry in entries_of(sidecar.store, task)])
        loops, work = await sidecar.steps.resumes.read(task)
        places = await sidecar.steps.resumes.places(loops, work)
        plan = work.plan(loops, places, (), is_checked=fork.coverage.is_checked)
        uses = repeated_uses(fork, sidecar.config.record.rules().repeatable)
        repeated = repeated_by(plan.entry(0) if plan else None, uses)
        self.uses += repeated
        self.skipped += [use for use in uses if use not in repeated and not covers_file(places, use[1])]

    async def _begin(self, case: Case, sidecar: Sidecar) -> Comparison:
        started = Json()
        for intent in (each for each in case.original.calls.values() if each.get("api") in MODELS):
            started = intent["started"] = started | intent.get("started", {})  # earlier ones may be adopted
        sealed = [each for each in case.original.calls.values() if "sealed" in each and _is_replayed(each)]
        plain, repeatable = await super()._begin(case, sidecar), sidecar.config.record.rules().repeatable
        self.lacks_values |= any("sealed" not in each for each in sealed)  # it was dropped for lack of the key
        plain.downloads = dict(_downloads(self.cases))
        task, steps, link, turns = len(self.asked), [*plain.expected], sidecar.link, itertools.count()
        assert isinstance(link, LaunchedLink)
        point = self.point if self.point and self.point.task == task else None
        victim = steps[point.number] if point and point.moment is not Moment.BETWEEN_TURNS else 0
        self._steps = steps
        *earlier, context = (each.context for each in self.cases[: task + 1])

        def kill() -> None:
            self.uses = repeated_uses(sidecar.ownership.owners[plain.task].journal.handoff, repeatable)
            if not (point and point.moment is Moment.CHILD):
                _kill_descendants(link.side.pid)
            elif child := _child_at(link, comparison.ends):
                self.cost.step = self.cost.step.replace(" ", ", only the child ", 1)
                _kill_descendants(child)
            else:
                self.cost.step = ""

        def on_model_call(call: int) -> None:
            if self.point is None and _child_at(link, comparison.ends):
                self.points = [each for each in self.points if each[:2] != (task, Moment.CHILD)]
                self.points.append(Point(task, Moment.CHILD, steps.index(call)))

        def before_message() -> None:
            pause = Point(task, Moment.BETWEEN_TURNS, next(turns))
            self.points += [pause] if pause.number or context in earlier else []
            if pause == point and pause.number:
                run = sidecar.ownership.owners[plain.task].journal.handoff.attempts
                comparison.kill_run(run, f"the pause before turn {pause.number + 1}")

        comparison = Kill(
            **vars(plain), victim=victim, kill=kill, repeatable=repeatable, cost=self.cost,
            on_model_call=on_model_call, language=self.language,
        )  # fmt: skip
        link.before_message = before_message
        self.asked.append(comparison.asked)
        return comparison

    def _at_end(self, case: Case, comparison: Comparison, fork: Handoff, entries: Sequence[Entry]) -> list[str]:
        assert isinstance(comparison, Kill)
        is_same_run = fork.attempts == comparison.killed_run
        if self.point is None:
            made = (at for at, each in enumerate(self._steps) if each in comparison.made)
            self.points += (Point(len(self.asked) - 1, Moment.STEP, at) for at in made)
        self.books.update(fork.calls.books if fork.calls else ())
        if resumed := fork.calls and fork.calls.resumed:
            self.books.update(resumed.get("places", ()))
            self.cost.is_resumed, self.uses = True, repeated_by({**resumed, "places": self.books}, self.uses)
            comparison.forget({*resumed.get("dropped", ()), *resumed.get("waived", ())})
        if notice := (fork.bound or {}).get("forgotten"):
            self.forgotten = re.sub(r"^task [\w-]+", "an earlier task", notice.get("obstacle") or notice["reason"])
        if comparison.difference:
            return comparison.difference
        if fork.review is not None:
            self.uses = [] if "cause" in fork.review else self.uses  # the plan has asked before any repeat
            self.cost.note_review(Fault(fork.review.get("detail") or fork.review["reason"], _avoidance(fork)))
        elif skipped := comparison.forget_skipped(has_checkpoint=bool(fork.cut) or is_same_run):
            cause = f"the re-run ends without {skipped.step} ({skipped.intent['label']}), which had happened"
            self.cost.note_review(
                Fault(cause, "keep what decides on that effect in a recorded call or in --workspace")
            )
            return [cause]
        difference, task = super()._at_end(case, comparison, fork, entries), case.handoff.task_id
        result = with_numbered_ids(result_of(entries), case.entries, self._id_numbers)
        if difference[:1] != [command.OTHER_RESULT] or result["state"] != result_of(case.entries)["state"]:
            return difference
        self.results[task], usual = result, [each[task] for each in self.usual if task in each]
        aligned = (comparison.tolerance.aligned(each, result, masked=True) for each in usual)
        if not self.usual or any(map(eq, usual, aligned)):
            return []
        texts = [Counter([write(each).decode()]) for each in (result, *usual)]
        return [] if usual[1:] and varies_alike(*texts) else difference


def _is_replayed(entry: Json) -> bool:
    """Whether an entry's encrypted members are drawn values or rows that a test would be given."""
    has_values = entry["phase"] == CallPhase.VALUES and "secret" not in entry
    return has_values or ((entry["phase"] == CallPhase.READS or "transaction" in entry) and "rows" not in entry)


def _downloads(cases: Sequence[Case]) -> Iterator[tuple[str, Json]]:
    """Yields the key and the answer of each harmless HTTP call whose answer is in clear."""
    for original in (each.original for each in cases):
        for each in original.recordings.values():
            answer = original.calls.get(each.answer_at, {})
            if each.kind is StepKind.HTTP and not each.effect.guarded and {"text", "base64"} & answer.keys():
                yield each.key, answer


def _avoidance(fork: Handoff) -> str:
    found = advice(fork.task_id, fork.review or {})
    return " ".join(dict.fromkeys(each.get("avoid", "") for each in found["questions"])).strip()


async def _restart(link: LaunchedLink) -> None:
    """Kills the idle agent, and waits until the sidecar has started another."""
    _kill_descendants(killed := link.side.pid)
    while link.side.pid == killed:  # noqa: ASYNC110 - a restart has no event
        await asyncio.sleep(command.POLL_S)


def _child_at(link: LaunchedLink, ends: Ends | None) -> int:
    """Returns the process that has made a connection if it descends from the agent's server, or else 0."""
    members = link.side.tree.members(relays=True)
    with suppress(ProcessError):
        if ends and (caller := with_connection(members, ends)):
            return caller.pid if with_listener(members & {*caller.parents()}, link.port or 0) else 0
    return 0


def _kill_descendants(pid: int) -> None:
    """Kills the agent with all that it has started, since its command may be only a wrapper. It blocks."""
    with suppress(ProcessError):
        agent = Process(pid)
        family = [agent, *agent.children(recursive=True)]
        for each in family:  # none may see another die
            with suppress(ProcessError):
                each.suspend()
        killed = []
        for each in family:
            with suppress(ProcessError):  # one of another user lives on, as after a real kill
                each.kill()
                killed.append(each.pid)
        for number in killed:
            while are_alive([number]):
                time.sleep(0.002)


def run(  # noqa: PLR0913
    screen: CommandOutput, config: Config, sources: Sequence[str], timeout_s: float, containment: Containment, *,
    count: int, seed: int,
) -> int:  # fmt: skip
    """Tests some exports or stored tasks, and returns the exit code.

    Raises:
        ConfigError: a file or an option cannot be used, or a task cannot be kept from the real world.
    """
    files = [(source, cases_of(source, config)) for source in sources]
    screen.line(containment.summary)
    status = OK
    for source, cases in files:
        screen.line()
        if len(files) > 1:
            screen.line(visible(source, command.LINE_MAX))
        try:
            test = _KillTest(screen, command.with_declarations(config, cases), containment, cases, timeout_s)
            found = test.run(source, count, seed)
            status = status if status == PROBLEMS_FOUND or found == OK else found
        except KeyboardInterrupt:
            return EXIT_INTERRUPTED
    return status


@dataclass
class _KillTest:
    """All trials of one file.

    Attributes:
        unkilled: the runs without a kill.
        notes: the findings that do not fail the test.
        obstacles: why the agent cannot be tested, or why a kill shows nothing.
    """

    screen: CommandOutput
    config: Config
    containment: Containment
    cases: list[Case]
    timeout_s: float
    unkilled: list[KillTrial] = field(default_factory=list)
    notes: set[str] = field(default_factory=set)
    obstacles: list[Fault] = field(default_factory=list)

    @cached_property
    def _language(self) -> str:
        """The agent's language, as far as its command and its directory tell, or "" if it has no hook."""
        words = " ".join(self.config.command)
        is_node = not _OF_PYTHON.search(words) and (_OF_NODE.search(words) or Path("package.json").exists())
        return (NODE if is_node else PYTHON) if any(each.handoff.coverage.is_hooked for each in self.cases) else ""

    def run(self, source: str, count: int, seed: int) -> int:
        """Runs the trials, prints their outcome, and returns the exit code."""
        screen, cases, repeatable = self.screen, self.cases, self.config.record.rules().repeatable
        without_loop = (case for case in cases if not (case.handoff.calls and case.handoff.calls.has_loop))
        uses = dict.fromkeys(use for each in without_loop for use in repeated_uses(each.handoff, repeatable))
        faults = faults_of(uses, self._language)
        if unknown := faults_of_origins(body for each in cases for body in each.original.calls.values()):
            return self._conclude([*faults, *unknown], "no kill was tried, because a real one needs a review")
        try:
            self.containment.check(cases, self.config)
        except ConfigError:
            self._print_faults(faults)
            raise
        if warning := self.containment.warning:
            screen.line(f"warning: {warning}. The task is protected, so the test runs anyway.")
        with _progress(0, 1, "without a kill"):
            control, log = self._trial(None)
        self.unkilled.append(control)
        points = [each for each in control.points if not cases[each.task].is_background]
        if control.lost_turns:
            fix = _EXPORT if control.lacks_values else _EARLIER
            self.obstacles.append(Fault(f"the test lacks earlier tasks: {control.lost_turns}", fix))
        elif (difference := _first_difference(control)) and OWN_JOB in difference[0]:
            is_reviewed = REVIEWED_JOB in difference[0]
            (faults if is_reviewed else self.obstacles).append(Fault(difference[0], _OWN_QUEUE))
            return self._conclude(faults, "no kill was tried, because the test cannot replay a queued job")
        elif difference:
            command.report(screen, source, control, log, self.containment)
            self.obstacles.append(Fault(f"without a kill, {difference[0]}", self._fix(control, log)))
        elif not any(each.moment is Moment.STEP for each in points):
            self.obstacles.append(Fault("the task has no recorded step", "test one that calls a model or a tool"))
        if self.obstacles:
            return self._conclude(faults, "no kill was tried, but a re-run repeats what is not recorded")
        faults += faults_of(control.uses, self._language)
        costs, chosen = list[Cost](), sample(points, count, seed)
        for at, point in enumerate(chosen):
            with _progress(at, len(chosen), f"kill {at + 1} of {len(chosen)}"):
                costs += filter(None, [self._cost(point, control)])
        faults += (fault for each in costs for fault in each.faults)
        kills = counted(len(costs), "kill")
        if len(chosen) < len(points):
            kills = f"a sample of {kills} out of {len(points)}, with --seed {seed}"
        if faults or not self.obstacles:
            _print_costs(screen, costs, [*self._limits(control), *sorted(self.notes)])
        costly = sum(bool(each.faults) for each in costs)
        free = "none cost anything" + ", but one after the last step would" * bool(faults)
        return self._conclude(faults, f"{kills}: {costly} cost something" if costly else f"{kills}: {free}")

    def _conclude(self, faults: Sequence[Fault], summary: str) -> int:
        """Prints the causes and the last line, and returns the exit code."""
        screen = self.screen
        self._print_faults([*faults, *self.obstacles])
        screen.line()
        if self.obstacles and not faults:
            screen.line(f"cannot be tested: {visible(self.obstacles[0].cause.splitlines()[0], command.LINE_MAX)}")
            return EXIT_USAGE
        screen.line(f"{screen.paint('FAIL', RED) if faults else screen.paint('ok', GREEN) + '  '}  {summary}")
        return PROBLEMS_FOUND if faults else OK

    def _print_faults(self, faults: Sequence[Fault]) -> None:
        """Prints each fault once. Those of one step differ only in their values."""
        screen, task = self.screen, self.cases[-1].handoff
        is_chart = task.dispatched.get(FOR_TEST, {}).get("in_kubernetes")
        place = (CHART if is_chart else COMPOSE) if task.coverage.home else ""  # only an attached agent tells that
        for fault in {re.split(" differs in the re-run|\n", each.cause)[0]: each for each in faults}.values():
            heading, _, rest = fault.cause.partition("\n")
            screen.line()
            screen.line(f"cause: {visible(heading, command.LINE_MAX)}")
            if rest:
                screen.quote(rest, is_diff=True, longest=command.LINE_MAX)
            screen.line(f"fix:   {visible(as_set_in(place, fault.fix), command.LINE_MAX)}")

    def _trial(self, point: Point | None, usual: Sequence[KillTrial] = ()) -> tuple[KillTrial, list[str]]:
        trial = KillTrial([*map(copy, self.cases)], self.timeout_s, point=point, language=self._language or PYTHON)
        trial.usual = [each.results for each in usual]
        self.screen.out.flush()
        log = command.carry_out(trial, self.config, self.containment)
        if not trial.has_ended:
            raise KeyboardInterrupt
        for copied, real in trial.renamed.items():
            trial.uses = [(verb, name.replace(copied, real)) for verb, name in trial.uses]
            trial.books = {place.replace(copied, real) for place in trial.books}
        return trial, log

    def _run_again_unkilled(self) -> None:
        """Adds a second run without a kill, which shows what varies anyway."""
        if len(self.unkilled) == 1:
            second, _ = self._trial(_AT_START)
            self.unkilled.append(self.unkilled[0] if _first_difference(second) else second)

    def _cost(self, point: Point, control: KillTrial) -> Cost | None:
        """Tries one kill. Returns None if that shows nothing, because the test has not held all else equal."""
        if control.results:
            self._run_again_unkilled()
        trial, _ = self._trial(point, self.unkilled)
        cost, difference = trial.cost, _first_difference(trial)
        left = [] if difference or cost.reviews or not cost.step else self._compare(trial)
        if not (difference or cost.faults):
            first_other = partial(first_other_request, is_spliced=trial.is_spliced)
            difference = [*filter(None, map(first_other, trial.asked, control.asked))][:1]
        lines = "\n".join(difference[: command.LOG_LINES])
        is_explained = cost.faults or trial.forgotten or trial.uses
        is_doubtful = not cost.step or (difference and not is_explained)
        if is_doubtful and (obstacle := _obstacle(trial, control, lines)) is not None:
            self.obstacles.append(obstacle)
            return None
        if trial.forgotten:
            self.notes.add(f"After a kill, the sidecar does not restore the conversation: {trial.forgotten}.")
            cost.is_same = cost.is_same and not cost.paid  # the recorded answer was to the whole conversation
        if difference and not cost.reviews:
            cost.is_same = False
            cost.faults.append(Fault(f"after a kill, {lines}", KEEP_TURNS if trial.forgotten else _UNLIKE))
        cost.repeated = max(cost.repeated, len(trial.uses), len(left))  # both may have found the same file
        cost.faults = [*faults_of(trial.uses, self._language), *left, *cost.faults]
        if trial.forgotten and not cost.faults:
            cause = "after a kill, the client is told that the conversation is forgotten"
            cost.faults.append(Fault(cause, KEEP_TURNS))
        return cost

    def _compare(self, trial: KillTrial) -> list[Fault]:
        """Returns a fault for each file or table that a kill has left otherwise."""
        declared, faults = self.config.record.rules(), []
        tasks = (each.handoff for each in self.cases if valid_marks(each.entries))
        stores = {database_of(use[2]) for each in tasks for use in each.coverage.exemptions if use[0] == "store"}
        rules = Rules(declared.masks, declared.repeatable, temporary_directories(), stores, trial.books)
        if not all(each.excuse for each in rules.differences(trial.changes, [self.unkilled[0].changes])):
            self._run_again_unkilled()
        for place, lines, excuse in rules.differences(trial.changes, [each.changes for each in self.unkilled]):
            if excuse:
                self.notes.add(f"Differs after a kill, and is not counted: {place} ({excuse}).")
            else:
                cause = "\n".join([f"after a kill, {place} is not as without one", *lines])
                faults.append(Fault(cause, remedy(("wrote", place.path.removesuffix("/*")))))
        return faults

    def _limits(self, control: KillTrial) -> Iterator[str]:
        """Yields what the table does not show."""
        calls = [body for each in self.cases for body in each.original.calls.values()]
        where = "" if self.containment.has_overlays else ", only in the working directory and the workspace"
        yield f"Compared with a run without a kill: files and SQLite databases{where}."
        allowed = (each for each in self.containment.allowed if each != "/")
        if servers := {*servers_of(self.cases), *self.containment.unreachable((), control.unreached), *allowed}:
            yield f"Not compared: the state of {', '.join(sorted(servers))}."
        asked = [each for task in control.asked for each in task.values()]
        paid, reviews = sum(each.is_paid for each in asked), sum(each.needs_review for each in asked)
        reviews += sum(each.get("effect") == "once" for each in calls if each.get("parent"))  # inside commands
        yield (
            "If the sidecar dies too (not tried, and not counted), the step in flight is paid again at "
            f"{counted(paid, 'step')}, and may need a review at {counted(reviews, 'step')}."
        )
        if control.skipped:
            yield _IN_TOOL.format(", ".join(dict.fromkeys(name for _, name in control.skipped)))
        if not any(each.moment is Moment.BETWEEN_TURNS for each in control.points):
            yield _ONE_TURN
        if any(each.get("parent") and each.get("api") in MODELS for each in calls):
            yield _IN_COMMAND
        if any(
            database_of(each.get("target", "")).startswith("/") and each.get("effect") == "once" for each in calls
        ):
            yield _SQLITE
        if control.results:
            yield "Without a kill, the result is not the recorded one. After a kill, either counts as the same."
        verdicts = [Protection.of(each.handoff) for each in self.cases]
        yield from dict.fromkeys(
            f"The verdict warns: {each}." for verdict in verdicts for each in verdict.warnings
        )
        if any(each.verdict == NOT_OBSERVED for each in verdicts):
            yield _UNOBSERVED
        if control.is_shared:
            yield _SHARED

    def _fix(self, control: KillTrial, log: Sequence[str]) -> str:
        """Returns what to do about a task that the agent does not reproduce, the likeliest cause first."""
        difference, fixes = _first_difference(control), []
        if difference[0] == command.REFUSED:
            return _CREDENTIALS
        new_lines = (each for each in (*difference, *log) if not each.startswith("- "))
        if denied := next(filter(_DENIED.search, new_lines), ""):
            fixes.append(f"the test has denied a write ({denied.strip()}): give it a spare directory with --allow")
        if servers := self.containment.unreachable(self.cases, control.unreached):
            fixes.append(f"start a spare server, and give --allow {quoted(','.join(servers))}")
        if control.refused:
            fixes.append(f"make the agent work without the refused call {control.refused[0].partition(': ')[0]}")
        if control.lacks_values and "encrypted" not in difference[0]:
            fixes.append(_EXPORT)
        if not control.asked:
            fixes.append("give the test the command, the directory and the variables with which the agent starts")
        elif "--" in difference[0].rpartition(" ")[2]:
            fixes.append(f"see the option {difference[0].rpartition(' ')[2].strip('()')}")
        else:
            files = ", ".join(files_of(self.cases)[:3]) or "a cache or a memory"
            fixes.append(
                f"the test starts a new process on today's files, so record the first task of a new process, and "
                f"then put back the files that the agent had before it, such as {files}. Keep the code and the "
                "variables the same"
            )
        return "; or else ".join(fixes)


def _obstacle(trial: KillTrial, control: KillTrial, lines: str) -> Fault | None:
    """Returns the reason if the test, and not the kill, may have made a trial differ by these lines."""
    if lines.endswith("(--timeout)"):
        return Fault(lines, "give a longer --timeout")
    if control.lacks_values:
        return Fault(f"the agent differs from run to run, and its values or rows are encrypted\n{lines}", _EXPORT)
    if not trial.cost.step:
        return Fault(f"the agent does not make the same steps in each run\n{lines}", _UNLIKE)
    if lines and (refused := sorted({*trial.refused} - {*control.refused})):
        cause = f"after a kill, the agent makes a call that the test cannot answer: {refused[0]}"
        return Fault(cause, "test a task that has made that call, such as the first of a process")
    return None


def _first_difference(trial: KillTrial) -> list[str]:
    return next((each.difference for each in trial.cases if each.difference), [])


@contextmanager
def _progress(done: int, total: int, text: str) -> Iterator[None]:
    """Shows a bar while a trial runs. Without a terminal, it prints a line."""
    filled = BAR_WIDTH * done // total
    bar = f"[{'#' * filled}{'.' * (BAR_WIDTH - filled)}] {text}"[: shutil.get_terminal_size().columns - 1]
    shown = bar * sys.stderr.isatty()
    sys.stderr.write(shown or f"{text}\n")
    sys.stderr.flush()
    try:
        yield
    finally:
        sys.stderr.write(f"\r{' ' * len(shown)}\r" * bool(shown))
        sys.stderr.flush()


def _print_costs(screen: CommandOutput, costs: Sequence[Cost], notes: Sequence[str]) -> None:
    rows: list[tuple[Sequence[str], str]] = [(_HEADINGS, "")]
    for each in costs:
        result = {True: "same", False: "differs", None: "waits for a review"}[each.is_same]
        cells = (visible(each.step), each.recovery, str(each.paid), str(each.repeated), str(each.reviews), result)
        rows.append((cells, RED if each.faults else ""))
    screen.table(rows)
    for line in ("", *notes):
        screen.line(visible(line, command.LINE_MAX))
