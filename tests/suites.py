"""Run the test suites one after the other, each within its time budget.

Budgets are generous, but machines differ, are noisy, and share their cores: a suite that took longer is told of,
so that whoever made it slow sees it before everybody waits; one that takes six times as long is stopped.
What comes behind a suite that failed is run all the same: one run tells everything that is wrong, and says at
its end once more where each test failed: of a long log often no more is kept. Reports (JUnit) are in build/tests.

    .venv/bin/python tests/suites.py            all suites
    .venv/bin/python tests/suites.py unit       some of them
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree as ET

ROOT = Path(__file__).resolve().parent.parent
REPORTS = ROOT / "build" / "tests"
LINES_RETOLD = 20


class Suite(NamedTuple):
    """A directory below ``tests``, the seconds it may take, and what pytest is told besides."""

    name: str
    budget_s: int
    options: tuple[str, ...] = ()


# These wait for processes more than they work.
PARALLEL = ("-n", "3", "--dist", "worksteal")

# These only work, and count over a whole file what happened in it.
BY_FILE = ("-n", "2", "--dist", "loadfile")

HANGS = 6

SUITES = (
    Suite("architecture", 40),
    Suite(
        "unit",
        150,
        (*BY_FILE, "--cov=bridge", "--cov-branch", "--cov-fail-under=100", "--cov-report=term:skip-covered"),
    ),
    Suite("simulation", 60, BY_FILE),
    Suite("model", 90),  # skipped where spin or a C compiler is missing
    Suite("contract", 60),
    Suite("conformance", 90),  # what A2A demands, of an agent and through the sidecar
    Suite("malformed", 60, PARALLEL),  # nonsense at every endpoint
    Suite("integration", 180, PARALLEL),
    Suite("hosts", 120, PARALLEL),
    Suite("tour", 120, PARALLEL),  # what the documents invite to: the demo and the benchmarks
    Suite("chaos", 200, ("-n", "2", "--dist", "worksteal")),  # its hosts and workers want every core themselves
    Suite("alone", 40),  # measures how long something takes: nothing runs beside it
    Suite("container", 480),  # on a machine that has no image yet; skipped where containers are not permitted
)


def main(names: list[str]) -> int:
    """Run the suites of these names (all without any) and say what each cost; 1 if one failed."""
    unknown = set(names) - {suite.name for suite in SUITES}
    if unknown:
        sys.stderr.write(f"no such suite: {', '.join(sorted(unknown))}\n")
        return 2
    lines: list[str] = []
    failed: list[str] = []
    for suite in SUITES:
        if names and suite.name not in names:
            continue
        if any((ROOT / "tests" / suite.name).rglob("test_*.py")):
            told, wrong = run(suite)
        else:
            told, wrong = "   has no tests", ""
        lines.append(f"{suite.name:<14}{told}")
        sys.stdout.write(f"== {lines[-1]}\n")
        sys.stdout.flush()
        if wrong:
            failed.append(suite.name)
    retold = [line for name in failed for line in failures(REPORTS / f"{name}.xml")]
    verdict = f"failed: {', '.join(failed)}" if failed else "every suite passed:"
    sys.stdout.write("\n".join(["", verdict, *lines, *retold, ""]))
    return int(bool(failed))


def failures(report: Path) -> list[str]:
    """Of each test that failed by a JUnit report: its name, the lines that it stood in, and the error."""
    if not report.exists():  # its suite was stopped
        return []
    lines = []
    for case in ET.parse(report).iter("testcase"):
        for fault in (*case.iter("failure"), *case.iter("error")):
            trace = re.findall(r"^(?:[E>] |\S+\.py:\d+:).{0,300}", fault.text or "", re.MULTILINE)
            lines += ["", f"{case.get('classname')}::{case.get('name')}", *trace[-LINES_RETOLD:]]
    return lines


def run(suite: Suite) -> tuple[str, str]:
    """Run one suite; what is told of it, and what was wrong, if anything."""
    report = REPORTS / f"{suite.name}.xml"
    report.unlink(missing_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", f"tests/{suite.name}", f"--junitxml={report}", *suite.options]
    begin = time.monotonic()
    # Hundreds of sidecars start in these tests: each would compile everything where Python may not keep it.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    try:
        status = subprocess.run(
            command, cwd=ROOT, env=environment, timeout=suite.budget_s * HANGS, check=False
        ).returncode
        wrong = f"failed ({status})" if status else ""
    except subprocess.TimeoutExpired:
        wrong = "stopped: it hangs"
    seconds = time.monotonic() - begin
    verdict = wrong or ("ok" if seconds <= suite.budget_s else "ok, but OVER ITS BUDGET")
    return f"{seconds:6.1f} s of {suite.budget_s} s  {verdict}", wrong


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
