"""A demo that kills a worker just after it commits a receipt, lets another finish, and counts the receipts.

    python -m examples.handoff_kit                    print what happened
    python -m examples.handoff_kit --evidence FILE    also write the evidence to FILE as JSON

It uses two worker processes, one SIGKILL and a temporary directory. The last line and the exit status report
whether every check passed. The worker's code is in ``worker.py``.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from examples.handoff_kit.worker import SHOP
from sidecar.base.util.command_line import file
from sidecar.worker import Store, dispatch, status

KINDS = ["dispatched", "claimed", "bound", "step", "claimed", "bound", "step", "completed"]
"""The expected entry kinds of the run. The last step is the receipt that the killed worker did not journal."""

ANSWERS_S = 60.0


def start(directory: Path, handoff: str, name: str, *more: str) -> subprocess.Popen[str]:
    """Starts a worker process."""
    command = [sys.executable, "-m", "examples.handoff_kit.worker", str(directory), handoff, name, *more]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)  # noqa: S603 - our own worker


def asked(command: str, directory: Path, task: str) -> bytes:
    """Runs a ``dhp-sidecar`` command on the task and returns its output; raises if the command fails."""
    store = f"sqlite:///{directory / 'handoffs.db'}"
    words = [sys.executable, "-m", "sidecar.cli", command, "--store", store, task]
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, timeout=ANSWERS_S).stdout  # noqa: S603 - ours


def perform(directory: Path, say: Callable[[str], None]) -> tuple[dict[str, bool], dict[str, Any]]:
    """Runs the scenario and returns the result of each check, and the evidence."""
    with Store(directory) as store:
        handoff = dispatch(store, "shop.book", {"order": "A-17"}, budget={"max_attempts": 3})
        say(f"dispatched handoff {handoff[:12]}…")
        first = start(directory, handoff, "worker A", "stop")
        assert first.stdout is not None
        say(first.stdout.readline().strip())
        first.send_signal(signal.SIGKILL)
        killed = time.monotonic()
        first.communicate()
        say("SIGKILL to worker A: its journal does not know of the receipt")
        second = start(directory, handoff, "worker B")
        said, _ = second.communicate(timeout=ANSWERS_S)
        say(f"{said.strip()}, {time.monotonic() - killed:.1f} s after the kill")
        found = status(store, handoff)
    with sqlite3.connect(directory / SHOP) as shop:
        (receipts,) = shop.execute("SELECT count(*) FROM receipts").fetchone()
    task = found["task"]
    evidence = json.loads(asked("evidence", directory, task))
    history = asked("replay", directory, task)
    kinds = [json.loads(line)["kind"] for line in history.splitlines()]
    kept = {
        "worker A was killed": first.returncode == -signal.SIGKILL,
        f"the handoff is {found['status']}, in attempt {found['attempts']}": found["status"] == "completed",
        f"{receipts} receipt in the shop": receipts == 1,
        f"{len(kinds)} audit events: {', '.join(kinds)}": kinds == KINDS,
        "the journal's hashes hold": evidence["journal"]["ok"],
        "replayed again, everything is the same": asked("replay", directory, task) == history,
    }
    return kept, {
        **evidence,
        "receipts_in_shop": receipts,
        "history": [json.loads(x) for x in history.splitlines()],
    }


def main() -> int:
    """Runs the demo and returns 0 if every check passed."""
    parser = argparse.ArgumentParser(
        prog="python -m examples.handoff_kit", description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    parser.add_argument("--evidence", type=file, metavar="FILE", help="write what can be proved there, as JSON")
    proof = parser.parse_args().evidence
    directory = Path(tempfile.mkdtemp(prefix="handoff-kit-"))
    try:
        kept, evidence = perform(directory, print)
    finally:
        shutil.rmtree(directory)
    for promise, true in kept.items():
        print(f"{'ok  ' if true else 'FAIL'}  {promise}")
    if proof is not None:
        proof.write_text(json.dumps(evidence, indent=2) + "\n", encoding="utf-8")
        print(f"evidence: {proof}")
    green = all(kept.values())
    print(f"HANDOFF KIT: {'GREEN' if green else 'RED'}")
    return 0 if green else 1


if __name__ == "__main__":
    sys.exit(main())
