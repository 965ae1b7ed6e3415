"""Run test suites, and summarise the result and the time of each.

    python -m tests.suites              every suite (make test-all)
    python -m tests.suites --quick      the quick ones (make test)
    python -m tests.suites --ci         the tests in tests/ci.txt (make test-ci)
    python -m tests.suites hosts        the named suites; with --ci, only their tests in tests/ci.txt

A suite that exceeds its time budget is reported but passes, because machines differ; one that takes six times as
long is stopped. Suites run one after the other, except for those marked ``background`` or ``paired``. A failed
suite does not stop the run. The summary repeats each failure, since often only the end of a long log is kept.
JUnit reports are written to .pytest_cache/reports.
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

ROOT = Path(__file__).resolve().parent.parent
CI_SET = ROOT / "tests" / "ci.txt"
REPORTS = ROOT / ".pytest_cache" / "reports"
"""The checkout is the working directory of many agents. Their system check searches it, apart from caches."""
LINES_RETOLD = 20
HANGS = 6
STARVED_S = 1800
"""How much longer a background suite may take, since it gets hardly any CPU on a slow machine."""


class Suite(NamedTuple):
    """One run of pytest.

    Attributes:
        name: also its directory below ``tests``, unless it has ``tests`` or a ``directory``.
        budget_s: the seconds that all its tests should take on two idle cores, after ``make prepare``.
        options: for pytest.
        quick: whether ``make test`` runs it.
        tests: the tests, or the files, that it takes out of other suites' directories.
        directory: below ``tests``, if it shares that with another suite.
        marks: pytest's expression that selects its part of that directory.
        background: it only computes, so it may run at the lowest priority beside the suites after it. Its
            budget is one of CPU time, and its tests have no timeout, because they may wait long for a core.
        paired: it and the next suite use about one core each, so they run together. At most one of them may use
            a default port.
        on_request: it runs only if it is named.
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
    on_request: bool = False


# For tests that mostly wait for processes.
PARALLEL = ("-n", "3", "--dist", "worksteal")
FOUR = ("-n", "4", "--dist", "worksteal")
# For tests that keep a core busy.
PER_CORE = ("-n", "2", "--dist", "worksteal")
# The same, where the tests of a file share state.
BY_FILE = ("-n", "2", "--dist", "loadfile")
# For tests that mostly wait, where those marked with one xdist_group share a costly process.
BY_GROUP = ("-n", "3", "--dist", "loadgroup")

KILLS = (
    "tests/integration/takeover/test_agent_crash.py::test_a_standby_finishes_everything_that_a_killed_agent_began",
    "tests/integration/takeover/test_agent_crash.py::test_no_step_that_a_checkpoint_covers_is_done_again",
    "tests/integration/takeover/test_sidecar_crash.py::test_a_task_survives_when_sidecar_and_agent_are_killed_together",
    "tests/integration/takeover/test_sidecar_crash.py::test_everything_is_killed_at_once_and_started_again",
    "tests/integration/launch/test_tasks.py::test_eight_tasks_that_make_progress_outlast_more_kills_than_five_attempts",
    "tests/integration/launch/test_tasks.py::test_after_both_were_killed_the_same_command_continues_the_tasks",
)
AGENTS = tuple(
    f"tests/published/test_{name}.py"
    for name in ("agents", "coding_agents", "default_providers", "gemini", "kills", "sessions", "unlisted_agents")
)

SUITES = (
    Suite("unit", 90, BY_FILE, quick=True, marks="not random"),
    Suite("store", 45, PER_CORE, quick=True, directory="contract/store", marks="sqlite"),
    Suite("kills", 30, PER_CORE, quick=True, tests=KILLS),
    # These use the time that the suites after them spend waiting.
    Suite("rules", 60, directory="unit/bridge", marks="random", background=True),
    Suite("architecture", 60, background=True),
    Suite("simulation", 300, background=True),
    Suite("model", 150, background=True),  # skipped without spin or a C compiler
    Suite("integration", 2800, FOUR),
    Suite("published", 900, PARALLEL, paired=True),
    Suite("generator", 800, BY_GROUP),
    Suite("hosts", 360, PARALLEL),
    Suite("chaos", 330, PARALLEL),
    Suite("package", 220, paired=True),  # this includes installing into a clean environment
    Suite("contract", 150, PARALLEL, marks="not sqlite"),
    Suite("container", 1500, paired=True),  # skipped where no engine runs
    Suite("frameworks", 800, BY_GROUP),
    Suite("malformed", 50, PARALLEL, paired=True),
    Suite("kubernetes", 110, BY_GROUP),  # skipped where Helm or the API server is missing
    Suite("conformance", 100, BY_FILE),
    Suite("applications", 120, paired=True),
    Suite("tour", 300, PARALLEL),
    Suite("agents", 4000, PARALLEL, tests=AGENTS, on_request=True),
    # This measures latencies, so it comes last, when the background has nothing left to run.
    Suite("alone", 45),
)


class Result(NamedTuple):
    """How a suite ended: ``ok``, ``skipped`` or ``failed``, and its line in the summary."""

    state: str
    line: str


def select(arguments: list[str]) -> list[Suite]:
    """The suites that a command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--quick", action="store_true")
    group.add_argument("--ci", action="store_true")
    parser.add_argument("names", nargs="*", metavar="SUITE")
    given = parser.parse_args(arguments)
    known = [suite.name for suite in SUITES]
    if unknown := sorted(set(given.names) - set(known)):
        parser.error(f"no such suite: {', '.join(unknown)}; there are {', '.join(known)}")
    if given.names:
        suites = [suite for suite in SUITES if suite.name in given.names]
    else:
        suites = [suite for suite in SUITES if not suite.on_request]
    if given.quick:
        return [without_matrix(suite) for suite in suites if suite.quick]
    if given.ci:
        return [without_matrix(suite._replace(tests=tests)) for suite in suites if (tests := in_ci(suite))]
    return suites


def ci_set() -> list[str]:
    """The folders, files and tests that ``tests/ci.txt`` lists."""
    lines = (line.partition("#")[0].strip() for line in CI_SET.read_text(encoding="utf-8").splitlines())
    return [f"tests/{line}" for line in lines if line]


def in_ci(suite: Suite) -> tuple[str, ...]:
    """The entries of ``tests/ci.txt`` that belong to a suite. CI runs the quick suites with ``make test``."""
    if suite.quick:
        return ()
    return tuple(entry for entry in ci_set() if f"{entry}/".startswith(f"{directory_of(suite)}/"))


def directory_of(suite: Suite) -> str:
    return f"tests/{suite.directory or suite.name}"


def without_matrix(suite: Suite) -> Suite:
    """The suite with only a few cases of each large matrix."""
    return suite._replace(marks=f"{suite.marks} and not matrix".removeprefix(" and "))


def targets(suite: Suite) -> list[str]:
    """The arguments that make pytest collect this suite's tests and no other's."""
    directory = directory_of(suite)
    taken = [test for other in SUITES for test in other.tests if test.startswith(f"{directory}/")]
    return [*(suite.tests or [directory]), *(f"--deselect={test}" for test in taken)]


def main(arguments: list[str]) -> int:
    """Run the selected suites and print the summary; 1 if one failed."""
    results = run_all(select(arguments))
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
        for state in ("failed", "skipped", "ok")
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
    # Hundreds of sidecars start in these tests: each would compile everything where Python may not keep it.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    limit_s = suite.budget_s * HANGS + (STARVED_S if suite.background else 0)
    begin = time.monotonic()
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
    cpu_s = usage.ru_utime + usage.ru_stime
    if state == "ok" and (cpu_s if suite.background else seconds) > suite.budget_s:
        words += ", but OVER ITS BUDGET"
    cost = f"{seconds:6.1f} s of {suite.budget_s:4} s, CPU {cpu_s:4.0f} s"
    result = Result(state, f"{suite.name:<14}{cost}  {words}")
    sys.stdout.write(f"{log.read_text()}== {result.line}\n")
    sys.stdout.flush()
    return result


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
