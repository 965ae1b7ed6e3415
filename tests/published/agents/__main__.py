"""Runs a published agent alone, under ``run --``, killed at every step, and under ``test --kill``.

    python -m tests.published.agents agno --keep /tmp/agno

The exit status is 1 if it has a fault, unless --json is given.
"""

import argparse
import json
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path

from tests.published import isolation
from tests.published.agents.catalog import AGENTS
from tests.published.agents.kills import examine, watch


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("agent", choices=AGENTS)
    parser.add_argument("--keep", type=Path, metavar="DIR", help="work in this new directory, and keep it")
    parser.add_argument("--json", action="store_true", help="print only the result, and the rest as errors")
    parser.add_argument("--review", action="store_true", help="give the sidecar --unrecorded review")
    parser.add_argument("--strace", action="store_true", help="check the journals of a clean run with strace")
    parser.add_argument("--test", type=int, default=20, metavar="N", help="test --kill at most N times")
    given = parser.parse_args()
    AGENTS[given.agent].install(given.agent)
    isolation.enter()
    progress = sys.stderr if given.json else sys.stdout
    progress.reconfigure(line_buffering=True)
    with nullcontext(given.keep) if given.keep else tempfile.TemporaryDirectory() as parent:
        directory, say = Path(parent).resolve(), lambda text: progress.write(f"{text}\n")
        if given.strace:
            row = watch(given.agent, directory)
        else:
            row = examine(given.agent, directory, say, asks_review=given.review, tested=given.test)
    sys.stdout.write(json.dumps(row) + "\n")
    return int(not given.json and bool(row["faults"]))


if __name__ == "__main__":
    sys.exit(main())
