"""Kills a published coding agent under ``run --workspace``, and prints one row for each conversation and kill.

    python -m tests.published.coding_agents claude --kills 3 --seed 1
    python -m tests.published.coding_agents codex --at inside:push --at model:status --kill host --keep /tmp/codex

The exit status is 1 if a row has a fault. With --keep, the directory has the sidecar's log, its journal.db, and
the requests that reached the model.
"""

import argparse
import json
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path
from random import Random

from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS
from tests.published.coding_agents.defaults import DEFAULTS
from tests.published.coding_agents.kills import VICTIMS, Point, Rig
from tests.published.coding_agents.task import STEPS

KNOWN = AGENTS | DEFAULTS
ROW = (
    "{point:18} {task:8.8} {state:22} {runs:>4} {paid:>4} {commits:>7} {issues:>6} {pushes:>6} {seconds:>7}"
    "  {faults}\n"
)


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("agent", choices=KNOWN)
    parser.add_argument("--kills", type=int, default=0, help="at this many random points (default: a clean run)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--at", type=Point.parse, action="append", default=[], metavar="POINT",
        help=f"model:STEP, inside:STEP or after:STEP:MILLISECONDS; the steps are {', '.join(STEPS)}",
    )  # fmt: skip
    parser.add_argument("--clean", action="store_true", help="begin with a run without a kill")
    parser.add_argument("--test", type=int, default=0, metavar="N", help="test --kill the clean run N times")
    parser.add_argument("--conversations", type=int, default=1)
    parser.add_argument("--kill", choices=VICTIMS, default="agent")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="work in this new directory, and keep it")
    parser.add_argument("--json", action="store_true", help="print the rows at the end, as JSON")
    parser.add_argument("--review", action="store_true", help="give the sidecar --unrecorded review")
    parser.add_argument("--strace", action="store_true", help="check the journals of a clean run with strace")
    given = parser.parse_args()
    if given.kill == "cli" and not KNOWN[given.agent].cli:
        parser.error(f"{given.agent} has no CLI child")
    if given.keep and given.keep.exists() and any(given.keep.iterdir()):
        parser.error(f"{given.keep} is not empty")
    return given


def main():
    given = parse()
    agent, random, rows = KNOWN[given.agent], Random(given.seed), []
    command = agent.install()
    isolation.enter()
    points = [*given.at, *(Point.draw(random) for _ in range(given.kills))]
    with nullcontext(given.keep) if given.keep else tempfile.TemporaryDirectory() as parent:
        (directory := Path(parent).resolve()).mkdir(parents=True, exist_ok=True)
        with Rig(
            agent,
            command,
            directory,
            victim=given.kill,
            conversations=given.conversations,
            asks_review=given.review,
        ) as rig:
            for point in [None] * (given.clean or not points) + points:
                is_watched = given.strace and not point
                for row in rig.watch() if is_watched else rig.trial(point, 0 if point else given.test):
                    if not given.json:
                        shown = {**row, "seconds": f"{row['seconds']:.1f}", "faults": "; ".join(row["faults"])}
                        sys.stdout.write(
                            ROW.format(**{name: name for name in row}) * (not rows) + ROW.format(**shown)
                        )
                        sys.stdout.flush()
                    rows.append(row)
    if given.json:
        json.dump(rows, sys.stdout)
    return int(not given.json and any(each["faults"] for each in rows))


if __name__ == "__main__":
    sys.exit(main())
