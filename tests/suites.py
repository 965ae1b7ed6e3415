"""Run test suites, and summarise the result and the time of each.

    python -m tests.suites              every suite (make test-all)
    python -m tests.suites --quick      the quick ones (make test)
    python -m tests.suites --rest       the others that are due, without the full matrices (make test-rest)
    python -m tests.suites unit         the named ones; with --rest, without the full matrices
    python -m tests.suites --resume     only the tests that have not passed since their suite last began
    python -m tests.suites --released   no test: fails unless every suite has passed in full on these files

A heavy suite is due if its paths have changed since it last passed. tests/passed.json records that; commit it.

A suite that exceeds its time budget is reported but passes, because machines differ; one that takes six times as
long is stopped. Suites run one after the other, except for those marked ``background`` or ``paired``. A failed
suite does not stop the run. The summary repeats each failure, since often only the end of a long log is kept.
JUnit reports are written to build/tests.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree as ET

import pytest

from tests import record
from tests.record import ROOT

REPORTS = ROOT / "build" / "tests"
RECORD_LOCK = threading.Lock()
LINES_RETOLD = 20
HANGS = 6
STARVED_S = 1800
"""How much longer a background suite may take, since it gets hardly any CPU on a slow machine."""
MATRIX_FACTOR = 3
"""How many times its budget a suite may take with its full matrices."""


class Suite(NamedTuple):
    """One run of pytest.

    Attributes:
        name: also its directory below ``tests``, unless it has ``tests`` or a ``directory``.
        budget_s: the seconds it should take on two idle cores, after ``make prepare`` and without ``matrix``.
        options: for pytest.
        quick: whether ``make test`` runs it.
        tests: node ids of the tests, or the folders, that it takes out of other suites' directories.
        directory: below ``tests``, if it shares that with another suite.
        marks: pytest's expression that selects its part of that directory.
        background: it only computes, so it may run at the lowest priority beside the suites after it. Its
            budget is one of CPU time, and its tests have no timeout, because they may wait long for a core.
        paired: it and the next suite use about one core each, so they run together. At most one of them may use
            a default port.
        resumes: the tests that have passed in its last run are left out.
        sources: for a heavy suite, the paths whose changes it is most likely to notice, besides its own tests.
    """

    name: str
    budget_s: int
    options: tuple[str, ...] = ()
    quick: bool = False
    tests: tuple[str, ...] = ()
    directory: str = ""
    marks: str = ""
    background: bool = False
    paired: bool = False
    resumes: bool = False
    sources: tuple[str, ...] = ()

    @property
    def paths(self) -> tuple[str, ...]:
        """The paths whose change makes a heavy suite due."""
        return (*self.sources, *(self.tests or [f"tests/{self.name}"]), "requirements.lock")

    @property
    def is_due(self) -> bool:
        """Whether CI runs it."""
        return not (self.sources and record.has_passed(self.name, self.paths))


# For tests that mostly wait for processes.
PARALLEL = ("-n", "3", "--dist", "worksteal")
FOUR = ("-n", "4", "--dist", "worksteal")
# For tests that keep a core busy.
PER_CORE = ("-n", "2", "--dist", "worksteal")
# The same, where the tests of a file share state.
BY_FILE = ("-n", "2", "--dist", "loadfile")
# For tests that mostly wait, where those marked with one xdist_group share a costly process.
BY_GROUP = ("-n", "3", "--dist", "loadgroup")

COVERAGE = ("--cov=bridge", "--cov-branch", "--cov-fail-under=100", "--cov-report=term:skip-covered")
KILLS = (
    "tests/integration/takeover/test_agent_crash.py::test_a_standby_finishes_everything_that_a_killed_agent_began",
    "tests/integration/takeover/test_agent_crash.py::test_no_step_that_a_checkpoint_covers_is_done_again",
    "tests/integration/takeover/test_sidecar_crash.py::test_a_task_survives_when_sidecar_and_agent_are_killed_together",
    "tests/integration/takeover/test_sidecar_crash.py::test_everything_is_killed_at_once_and_started_again",
    "tests/integration/launch/test_tasks.py::test_eight_tasks_that_make_progress_outlast_more_kills_than_five_attempts",
    "tests/integration/launch/test_tasks.py::test_after_both_were_killed_the_same_command_continues_the_tasks",
)
RECORDING = tuple(
    f"tests/integration/{each}"
    for each in (
        "commands",
        "conversations",
        "databases",
        "forks",
        "hook",
        "redis",
        "resume",
        "tutorials",
        "unkilled",
    )
)
SERVICES = tuple(
    f"tests/integration/{each}"
    for each in ("compat", "console", "mcp", "memory", "telemetry", "testing", "transport", "workers")
)

OF_STEPS = (
    "bridge/admission.py", "bridge/calls", "bridge/steps", "sidecar/hook", "sidecar/proxy", "sidecar/recording",
)  # fmt: skip
OF_KEEPER = ("sidecar/agent_side", "sidecar/launch", "sidecar/system")
OF_RUNS = ("bridge/lifecycle", "bridge/run", "sidecar/runtime")
OF_PEERS = ("bridge/consensus", "bridge/gossip", "sidecar/cluster", "sidecar/routing", "sidecar/store")
OF_SERVICES = (
    "sidecar/legacy", "sidecar/mcp", "sidecar/ops", "sidecar/resources", "sidecar/telemetry", "sidecar/testing",
    "sidecar/transport",
)  # fmt: skip

SUITES = (
    Suite("unit", 120, BY_FILE, quick=True, marks="not random"),
    Suite("store", 45, PER_CORE, quick=True, directory="contract/store", marks="sqlite"),
    Suite("kills", 30, PER_CORE, quick=True, tests=KILLS),
    # These use the time that the suites after them spend waiting.
    Suite("rules", 360, (*BY_FILE, *COVERAGE), directory="unit/bridge", background=True),  # with the random tests
    Suite("architecture", 90, background=True),
    Suite("simulation", 360, background=True, sources=("bridge", "sidecar/proxy", "sidecar/recording")),
    Suite("model", 150, background=True, sources=("bridge/consensus",)),  # skipped without spin or a C compiler
    Suite("integration", 900, FOUR),
    Suite("recording", 690, FOUR, tests=RECORDING, sources=(*OF_STEPS, *OF_KEEPER, *OF_RUNS, "bridge/forks")),
    Suite("services", 210, FOUR, tests=SERVICES, sources=(*OF_SERVICES, *OF_KEEPER)),
    Suite("generator", 300, BY_GROUP, sources=(*OF_STEPS, *OF_RUNS)),
    Suite("hosts", 300, PARALLEL, sources=OF_PEERS),
    Suite("chaos", 150, PARALLEL, sources=(*OF_RUNS, "sidecar/store", "sidecar/tools/chaos")),
    # This includes installing into a clean environment.
    Suite("package", 180, paired=True, sources=("pyproject.toml", "sidecar/cli.py", "sidecar/launch")),
    # This is skipped where no engine runs.
    Suite("container", 360, sources=(*OF_KEEPER, "Dockerfile", "docker-compose.yml")),
    Suite("malformed", 65, PARALLEL, paired=True),  # nonsense at every endpoint
    Suite("kubernetes", 100, BY_GROUP, sources=("deploy",)),  # skipped where Helm or the API server is missing
    Suite("contract", 130, PARALLEL, marks="not sqlite", paired=True),
    Suite("frameworks", 300, BY_GROUP, sources=(*OF_STEPS, "sidecar/agent")),
    Suite("conformance", 100, BY_FILE, paired=True),  # what A2A demands, of an agent and through the sidecar
    Suite("published", 200, PARALLEL, sources=OF_STEPS),  # other people's agents and test suites
    Suite("tour", 120, PARALLEL, sources=("benchmarks", "examples", "sidecar/tools/demo")),
    # This measures latencies, so it comes last, when the background has nothing left to run.
    Suite("alone", 60, sources=(*OF_RUNS, "sidecar/agent", "sidecar/front")),
)


class Result(NamedTuple):
    """How a suite ended: ``ok``, ``skipped``, ``failed`` or ``unchanged``, and its line in the summary."""

    state: str
    line: str


def select(arguments: list[str]) -> list[Suite]:
    """The suites that a command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--quick", action="store_true")
    group.add_argument("--rest", action="store_true")
    parser.add_argument("names", nargs="*", metavar="SUITE")
    parser.add_argument("--resume", action="store_true")
    given = parser.parse_args(arguments)
    known = [suite.name for suite in SUITES]
    if unknown := sorted(set(given.names) - set(known)):
        parser.error(f"no such suite: {', '.join(unknown)}; there are {', '.join(known)}")
    # Coverage is of a whole run.
    suites = [each._replace(resumes=given.resume and COVERAGE[0] not in each.options) for each in SUITES]
    suites = [suite for suite in suites if suite.name in (given.names or known)]
    if given.quick or given.rest:
        return [without_matrix(suite) for suite in suites if suite.quick == given.quick]
    return suites


def without_matrix(suite: Suite) -> Suite:
    """The suite with only a few cases of each large matrix."""
    return suite._replace(marks=f"{suite.marks} and not matrix".removeprefix(" and "))


def targets(suite: Suite) -> list[str]:
    """The arguments that make pytest collect this suite's tests and no other's."""
    if suite.tests:
        return list(suite.tests)
    directory = f"tests/{suite.directory or suite.name}"
    taken = [test for other in SUITES for test in other.tests if test.startswith(f"{directory}/")]
    return [directory, *(f"--deselect={test}" for test in taken)]


def passed_file(suite: Suite) -> Path:
    """The list of the suite's passed tests; see ``tests.resuming``.

    Agents run in the project's directory, where the system check may charge them for any write outside a cache.
    """
    return ROOT / ".pytest_cache" / f"{suite.name}.passed"


def main(arguments: list[str]) -> int:
    """Run the selected suites and print the summary; 1 if one failed."""
    if arguments == ["--released"]:
        if not record.has_passed(record.RELEASE, record.EVERYTHING):
            sys.exit("not every suite has passed on these files: run make test-all, and commit tests/passed.json")
        return 0
    suites, everything = select(arguments), record.digest(record.EVERYTHING)
    unchanged = [each.name for each in suites if "--rest" in arguments and not each.is_due]
    for suite in suites:
        if not suite.resumes:  # now, since the run may be stopped before this suite begins
            passed_file(suite).unlink(missing_ok=True)
    results = run_all([each for each in suites if each.name not in unchanged])
    results |= {
        each: Result("unchanged", f"{each:<14}not run: it has passed on these paths") for each in unchanged
    }
    if set(arguments) <= {"--resume"} and all(each.state == "ok" for each in results.values()):
        record.note(record.RELEASE, everything)
    failed = [name for name, result in results.items() if result.state == "failed"]
    retold = [line for name in failed for line in failures(REPORTS / f"{name}.xml")]
    sys.stdout.write("\n".join(["", headline(results), *(each.line for each in results.values()), *retold, ""]))
    return int(bool(failed))


def run_all(suites: list[Suite]) -> dict[str, Result]:
    """Run suites in their order, some of them beside the next ones."""
    begun: dict[str, Result | Future[Result]] = {}
    with ThreadPoolExecutor(1) as background, ThreadPoolExecutor(1) as second_core:
        for suite in suites:
            if suite.background or suite.paired:
                begun[suite.name] = (background if suite.background else second_core).submit(run, suite)
            else:
                begun[suite.name] = run(suite)
                second_core.submit(int).result()  # waits for a paired suite
    return {name: each if isinstance(each, Result) else each.result() for name, each in begun.items()}


def headline(results: dict[str, Result]) -> str:
    """The first line of the summary."""
    parts = [
        f"{state}: {', '.join(names)}"
        for state in ("failed", "skipped", "ok", "unchanged")
        if (names := [name for name, result in results.items() if result.state == state])
    ]
    return "; ".join(parts)


def failures(report: Path) -> list[str]:
    """Of each test that failed by a JUnit report: its name, the lines that it stood in, and the error."""
    if not report.exists():  # its suite was stopped
        return []
    lines = []
    for case in ET.parse(report).iter("testcase"):
        for fault in (*case.iter("failure"), *case.iter("error")):
            # Exception groups are printed as Python prints them, each line behind a bar.
            trace = re.findall(r"^(?:[E>] |\S+\.py:\d+:| +\| ).{0,600}", fault.text or "", re.MULTILINE)
            lines += ["", f"{case.get('classname')}::{case.get('name')}", *trace[-LINES_RETOLD:]]
    return lines


def judge(status: int, report: Path) -> tuple[str, str]:
    """A suite's state, and the words for it, from pytest's exit status and JUnit report."""
    cases = list(ET.parse(report).iter("testcase")) if report.exists() else []
    # JUnit files expected failures under "skipped", too, although they ran.
    skips = [skip for case in cases for skip in case.iter("skipped") if skip.get("type") != "pytest.xfail"]
    # Where every module skips itself on import, pytest says that it collected nothing.
    if skips and len(skips) == len(cases) and status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
        return "skipped", f"skipped: {'; '.join(dict.fromkeys(map(_reason, skips)))}"
    if status:
        return "failed", f"failed ({status})"
    return "ok", f"ok, {len(skips)} of {len(cases)} tests skipped" if skips else "ok"


def _reason(skip: ET.Element) -> str:
    reason = skip.get("message", "")
    if reason == "collection skipped":
        reason = (skip.text or "").partition("Skipped: ")[2].removesuffix(")")[:-1]
    return " ".join(reason.split())


def run(suite: Suite) -> Result:
    """Run one suite."""
    report = REPORTS / f"{suite.name}.xml"
    report.unlink(missing_ok=True)
    REPORTS.mkdir(parents=True, exist_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", *targets(suite), f"--junitxml={report}", *suite.options]
    command += ["-m", suite.marks] if suite.marks else []
    passed = passed_file(suite)
    passed.parent.mkdir(exist_ok=True)
    command += ["-p", "tests.resuming", f"--passed={passed}"]
    earlier = passed.read_text().count("\n") if passed.exists() else 0
    # Hundreds of sidecars start in these tests: each would compile everything where Python may not keep it.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    budget_s = suite.budget_s * (1 if "not matrix" in suite.marks else MATRIX_FACTOR)
    limit_s = budget_s * HANGS + (STARVED_S if suite.background else 0)
    begin, digest = time.monotonic(), record.digest(suite.paths) if suite.sources else ""
    log = REPORTS / f"{suite.name}.log"
    with log.open("w") as file:
        command = ["nice", "-n", "19", *command, "--timeout=0"] if suite.background else command
        output = file if suite.background or suite.paired else None
        process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=output)
    with process:
        stopping = threading.Timer(limit_s, process.kill)
        stopping.daemon = True
        stopping.start()
        _, status, usage = os.wait4(process.pid, 0)  # other load changes CPU time less than elapsed time
        process.returncode = os.waitstatus_to_exitcode(status)
        stopping.cancel()
    seconds = time.monotonic() - begin
    hangs = seconds >= limit_s
    state, words = ("failed", "stopped: it hangs") if hangs else judge(process.returncode, report)
    if earlier:
        state, words = "ok" if state == "skipped" else state, f"{words}; {earlier} tests passed before"
    if state == "ok":
        with RECORD_LOCK:
            record.note(suite.name, digest)
    cpu_s = usage.ru_utime + usage.ru_stime
    if state == "ok" and (cpu_s if suite.background else seconds) > budget_s:
        words += ", but OVER ITS BUDGET"
    cost = f"{seconds:6.1f} s of {budget_s:4} s, CPU {cpu_s:4.0f} s"
    result = Result(state, f"{suite.name:<14}{cost}  {words}")
    sys.stdout.write(f"{log.read_text()}== {result.line}\n")
    sys.stdout.flush()
    return result


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
