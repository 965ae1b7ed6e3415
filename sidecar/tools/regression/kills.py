"""``dhp-sidecar test --kill``: kills the agent during each step of a recorded task, and says what that costs."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass, field, replace

import psutil

from bridge.a2a.turns.shared_history import TASKS_MAX
from bridge.advice import advice
from bridge.forks.comparison import result_of, with_numbered_ids
from bridge.forks.kills import Cost, Fault, Kill, faults_of, sample
from bridge.forks.regression import Comparison
from bridge.journal import Entry
from bridge.jsontext import Json
from bridge.lifecycle.handoff import Handoff
from bridge.protection import NOT_OBSERVED, Protection, repeated_uses
from bridge.step_kinds import database_of
from sidecar.config import Config
from sidecar.errors import ConfigError
from sidecar.hook.commands.processes import are_alive
from sidecar.launch.link import LaunchedLink
from sidecar.main import Sidecar
from sidecar.ops.inspect import OK, PROBLEMS_FOUND, CommandOutput
from sidecar.proxy.offline import OfflineRecorder
from sidecar.tools.regression import command
from sidecar.tools.regression.cases import Case, cases_of
from sidecar.tools.regression.command import Trial
from sidecar.tools.regression.containment import Containment, Use
from sidecar.util.command_line import EXIT_INTERRUPTED, GREEN, RED, counted, visible
from sidecar.util.host import home

BAR_WIDTH = 24
_HEADINGS = ("killed during", "paid again", "effects repeated", "reviews", "result")
_UNOBSERVED = (
    "The task was not observed by the hook, so this is no proof: files that the agent writes outside its "
    "directory are neither seen nor protected."
)
_SHARED = (
    "The agent keeps one history for all conversations. A kill needs a review once its process has served several "
    f"callers, tasks at the same time, or more than {TASKS_MAX} tasks."
)
_SQLITE = "Not tried: a kill in the instant of a SQLite COMMIT. It needs a review, which Postgres would not."
_UNLIKE = (
    "make the agent's result depend only on its message and its calls, or list what may vary in --record-masks"
)


@dataclass
class KillTrial(Trial):
    """Runs a file's tasks, and kills the agent during one step.

    Attributes:
        point: the task's position in the file and the step's in the task, or None for no kill.
        steps: how many steps each task has.
        uses: what the agent has used that is not recorded: until the kill, or in all without one.
        results: by task, the result without a kill, if a replay's pace has changed it.
        is_shared: the agent's conversations share one history.
    """

    point: tuple[int, int] | None = None
    cost: Cost = field(default_factory=Cost)
    steps: list[int] = field(default_factory=list)
    uses: list[Use] = field(default_factory=list)
    results: dict[str, Json] = field(default_factory=dict)
    is_shared: bool = False
    _id_numbers: dict[str, int] = field(default_factory=dict)

    RESULTS = (*Trial.RESULTS, "cost", "steps", "uses", "results", "is_shared")
    IS_STRICT = True

    def configured(self, config: Config) -> Config:
        """Lets the sidecar run a task again."""
        return replace(config, takeover=replace(config.takeover, attempts_max=3), has_kills=True)

    async def _run(self, case: Case, sidecar: Sidecar, recorder: OfflineRecorder) -> list[str]:
        difference = await super()._run(case, sidecar, recorder)
        self.is_shared |= bool(sidecar.agent.process.history.name)
        return difference

    async def _begin(self, case: Case, sidecar: Sidecar) -> Comparison:
        plain, repeatable = await super()._begin(case, sidecar), sidecar.config.record.rules().repeatable
        at, number = self.point or (-1, 0)
        victim = [*plain.expected][number] if at == len(self.steps) else 0
        self.steps.append(len(plain.expected))

        def kill() -> None:
            self.uses = uses_of(sidecar.ownership.owners[plain.task].journal.handoff, repeatable)
            assert isinstance(sidecar.link, LaunchedLink)
            _kill_descendants(sidecar.link.side.pid)

        return Kill(**vars(plain), victim=victim, kill=kill, repeatable=repeatable, cost=self.cost)

    def _at_end(self, case: Case, comparison: Comparison, entries: Sequence[Entry]) -> list[str]:
        assert isinstance(comparison, Kill)
        fork = Handoff.fold(comparison.task, entries)
        if self.point is None:
            self.uses += uses_of(fork, comparison.repeatable)
        if fork.review is not None:
            self.cost.note_review(Fault(fork.review.get("detail") or fork.review["reason"], _avoidance(fork)))
        elif skipped := comparison.forget_skipped(has_checkpoint=bool(fork.cut)):
            cause = f"the re-run ends without {skipped.step} ({skipped.intent['label']}), which had happened"
            self.cost.note_review(
                Fault(cause, "keep what decides on that effect in a recorded call or in --workspace")
            )
            return [cause]
        difference, task, result = (
            super()._at_end(case, comparison, entries),
            case.handoff.task_id,
            with_numbered_ids(result_of(entries), case.entries, self._id_numbers),
        )
        if difference[:1] != [command.OTHER_RESULT] or result["state"] != result_of(case.entries)["state"]:
            return difference
        wanted = self.results.get(task) if self.point else self.results.setdefault(task, result)
        is_same = wanted is not None and wanted == comparison.tolerance.aligned(wanted, result, masked=True)
        return [] if is_same or not self.point else difference


def _avoidance(fork: Handoff) -> str:
    found = advice(fork.task_id, fork.review or {})
    return " ".join(dict.fromkeys(each.get("avoid", "") for each in found["questions"])).strip()


def _kill_descendants(pid: int) -> None:
    """Kills the agent with all that it has started, since its command may be only a wrapper. It blocks."""
    with suppress(psutil.Error):
        agent = psutil.Process(pid)
        family = [agent, *agent.children(recursive=True)]
        for each in family:  # none may see another die
            with suppress(psutil.Error):
                each.suspend()
        killed = []
        for each in family:
            with suppress(psutil.Error):  # one of another user lives on, as after a real kill
                each.kill()
                killed.append(each.pid)
        for number in killed:
            while are_alive([number]):
                time.sleep(0.002)


def uses_of(handoff: Handoff, repeatable: Sequence[str]) -> list[Use]:
    """Returns what a task has used that a re-run would use again."""
    return repeated_uses(handoff, repeatable, home())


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

        def trial(
            point: tuple[int, int] | None, results: dict[str, Json], cases: list[Case] = cases
        ) -> tuple[KillTrial, list[str]]:
            each = KillTrial([*map(copy, cases)], timeout_s, point=point, results=results)
            screen.out.flush()
            return each, command.carry_out(each, config, containment)

        repeatable = config.record.rules().repeatable
        uses = dict.fromkeys(use for each in cases for use in uses_of(each.handoff, repeatable))
        faults = _faults_of(uses, cases)
        try:
            containment.check(cases, config)
        except ConfigError:
            _print_faults(screen, faults)
            raise
        with _progress(0, 1, "without a kill"):
            control, log = trial(None, {})
        if not control.has_ended:
            return EXIT_INTERRUPTED
        faults += _faults_of(control.uses, cases)
        points = [(at, step) for at, steps in enumerate(control.steps) for step in range(steps)]
        points = [each for each in points if not cases[each[0]].is_background]
        if any(each.difference for each in control.cases) or not points:
            _print_no_kill(screen, source, control, log, containment, faults)
            status = PROBLEMS_FOUND
            continue
        if control.results:
            screen.line(
                "Without a kill, the result is not the recorded one. After a kill, either counts as the same."
            )
        if any(Protection.of(each.handoff, home()).verdict == NOT_OBSERVED for each in cases):
            screen.line(_UNOBSERVED)
        _print_limits(screen, control)
        costs, chosen = list[Cost](), sample(points, count, seed)
        for point in chosen:
            with _progress(len(costs), len(chosen), f"kill {len(costs) + 1} of {len(chosen)}"):
                killed, _ = trial(point, control.results)
            if not killed.has_ended:
                return EXIT_INTERRUPTED
            costs.append(_cost_of(killed))
        faults += (fault for each in costs for fault in each.faults)
        _print_costs(screen, costs, faults, f" of {len(points)} steps, with --seed {seed}" * (chosen != points))
        status = PROBLEMS_FOUND if faults else status
    return status


def _faults_of(uses: Iterable[Use], cases: Sequence[Case]) -> list[Fault]:
    return faults_of(uses, is_hooked=any(each.handoff.coverage.is_hooked for each in cases))


def _print_limits(screen: CommandOutput, control: KillTrial) -> None:
    calls = (body for each in control.cases for body in each.original.calls.values())
    if any(database_of(each.get("target", "")).startswith("/") and each.get("effect") == "once" for each in calls):
        screen.line(_SQLITE)
    if control.is_shared:
        screen.line(_SHARED)


def _cost_of(trial: KillTrial) -> Cost:
    cost = trial.cost
    cost.repeated, cost.faults = len(trial.uses), [*_faults_of(trial.uses, trial.cases), *cost.faults]
    heading, *lines = next((each.difference for each in trial.cases if each.difference), None) or [""]
    if heading and not cost.reviews:
        cost.is_same = False
        cost.faults.append(Fault("\n".join([f"after a kill, {heading}", *lines[: command.LOG_LINES]]), _UNLIKE))
    if not cost.step:  # never say that a kill cost nothing if there was none
        cost.step, cost.is_same = "(the step was not reached)", False
        cost.faults.append(Fault("the agent did not make the same steps in each run", _UNLIKE))
    return cost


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


def _print_costs(screen: CommandOutput, costs: Sequence[Cost], faults: Sequence[Fault], sampled: str) -> None:
    rows: list[tuple[Sequence[str], str]] = [(_HEADINGS, "")]
    for each in costs:
        result = {True: "same", False: "differs", None: "waits for a review"}[each.is_same]
        cells = (visible(each.step), str(each.paid), str(each.repeated), str(each.reviews), result)
        rows.append((cells, RED if each.faults else ""))
    screen.table(rows)
    _print_faults(screen, faults)
    costly, kills = sum(bool(each.faults) for each in costs), counted(len(costs), "kill") + sampled
    screen.line()
    if not faults:
        screen.line(f"{screen.paint('ok', GREEN)}    {kills}: none cost anything")
    elif costly:
        screen.line(f"{screen.paint('FAIL', RED)}  {kills}: {costly} cost something")
    else:
        screen.line(f"{screen.paint('FAIL', RED)}  {kills}: none cost anything, but one after the last step would")


def _print_no_kill(
    screen: CommandOutput, source: str, control: KillTrial, log: Sequence[str], containment: Containment,
    faults: Sequence[Fault],
) -> None:  # fmt: skip
    if any(each.difference for each in control.cases):
        command.report(screen, source, control, log, containment)
        why = "the agent does not reproduce the task, even without a kill"
    else:
        why = "the task has no recorded step, so a re-run repeats all that it does"
    _print_faults(screen, faults)
    screen.line()
    screen.line(f"{screen.paint('FAIL', RED)}  no kill was tried: {why}")


def _print_faults(screen: CommandOutput, faults: Sequence[Fault]) -> None:
    """Prints each fault once. Those of one step differ only in their values."""
    for fault in {each.cause.partition(" differs in the re-run")[0]: each for each in faults}.values():
        heading, _, rest = fault.cause.partition("\n")
        screen.line()
        screen.line(f"cause: {visible(heading, command.LINE_MAX)}")
        if rest:
            screen.quote(rest, is_diff=True, longest=command.LINE_MAX)
        screen.line(f"fix:   {visible(fault.fix, command.LINE_MAX)}")
