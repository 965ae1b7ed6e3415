"""Kills generated agents at every entry of their journals, and checks the promise of replay.

python -m tests.simulation.steps.simulate --seeds 200
python -m tests.simulation.steps.simulate --first 600000                   the agents make transactions
python -m tests.simulation.steps.simulate --first 17 --seeds 1 --trace     prints the journal of a failure
"""

import argparse
import json
import logging
import random
import sys
from collections import Counter
from dataclasses import dataclass, field
from unittest import mock

from bridge.journal import Kind
from bridge.steps import machine
from tests.simulation.steps.programs import broken_promise, generate, mixed_paths
from tests.simulation.steps.world import Kill, World

STORIES = ("agent", "agent", "host", "unrecorded", "agent", "mishaps")
"""By seed: who dies, or what else goes wrong. With "unrecorded", a re-run draws other values."""
SQL_SEEDS = 600_000
"""From this seed on, the agents make transactions."""


@dataclass
class Tally:
    """What some seeds have shown."""

    tasks: Counter = field(default_factory=Counter)
    reviews: Counter = field(default_factory=Counter)
    rows: set = field(default_factory=set)
    failures: list = field(default_factory=list)

    @property
    def unreached(self):
        return sorted(
            f"{phase and phase.name} {kind.__name__}" for phase, kind in machine.TABLE.keys() - self.rows
        )


def is_needless(ending, *, host_died):
    """Whether a review is about anything but an effect whose outcome the kill has left in doubt (rule 1)."""
    bodies = [json.loads(each.body) for each in ending.entries if each.kind is Kind.CALL]
    if any("hides_try" in each for each in bodies):  # sent again under its key, and turned away
        return False
    failed = {f"call-{each['call']}" for each in bodies if each.get("unknown")}
    followed = {f"call-{each['call']}" for each in bodies if each["phase"] == "followed"}
    steps = {each["step"] for each in ending.review["effects"]}
    return ending.review["reason"] != "unknown_effect" or not (host_died or steps <= failed - followed)


def check(seed, tally, program=None):
    story, dice = STORIES[seed % len(STORIES)], random.Random(seed)
    extras = {0: ("tool",), 2: ("command", "command")}.get(seed % 4, ())
    if seed >= SQL_SEEDS:
        story, extras = "host" if story == "host" else "agent", ("sql",) * 6
    program = program or generate(seed, ("tool", "tool", "untagged") if story == "mishaps" else extras)

    def play(*kills):
        mishaps = 0.1 if story == "mishaps" and kills else 0
        world = World(seed, program, kills, records_draws=story != "unrecorded", mishaps=mishaps)
        ending, database = world.play(), world.database
        tally.tasks[story] += 1
        if ending.review is not None:
            tally.reviews[story, ending.review["reason"]] += 1
            needless = story in ("agent", "host") and is_needless(ending, host_died=story == "host")
            problem = f"a needless review: {ending.review}" if needless and not database.has_interfered else ""
        else:
            counts = story == "agent" and not any(each["kind"] == "tool" for each in ending.result.values())
            problem = broken_promise(
                ending.result, ending.receipts, counts_paid_calls=counts and not database.has_interfered
            )
            problem = problem or database.loss
        if problem := mixed_paths(program, ending.receipts) or database.stale_write or problem:
            tally.failures.append((f"seed {seed} ({story}), {kills}: {problem}", ending))
        return ending

    def kill(entries):
        of_host = story == "host" or (story == "mishaps" and dice.random() < 0.5)
        return Kill(entries, of_host, dice.choice([0, 1, 3, 5, 100, 600]))

    for entries in range(1, len(play().entries) + 1):
        again = len(play(first := kill(entries)).entries)
        if again > entries + 1:
            play(first, kill(dice.randint(entries + 1, again)))


def simulate(seeds, program=None, *, until_failure=False):
    tally, advance = Tally(), machine.Machine.advance

    def noting(self, event, facts):
        tally.rows.add((getattr(getattr(event, "request", None), "phase", None), type(event)))
        return advance(self, event, facts)

    with mock.patch.object(machine.Machine, "advance", noting):
        logging.disable(logging.WARNING)
        try:
            for seed in seeds:
                if not (until_failure and tally.failures):
                    check(seed, tally, program)
        finally:
            logging.disable(logging.NOTSET)
    return tally


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--trace", action="store_true")
    given = parser.parse_args()
    tally = simulate(range(given.first, given.first + given.seeds), until_failure=given.trace)
    lines = [text for text, _ in tally.failures]
    for entry in tally.failures[0][1].entries if given.trace and tally.failures else ():
        body = {name: value for name, value in json.loads(entry.body).items() if name in _TRACED}
        lines.append(f"{entry.seq:3} {entry.at} {entry.kind.value} {json.dumps(body)}")
    for story, count in tally.tasks.items():
        reviews = {reason: each for (name, reason), each in tally.reviews.items() if name == story}
        lines.append(f"{story}: {count} tasks, reviews {reviews}")
    lines.append(f"rows not reached: {', '.join(tally.unreached) or 'none'}")
    sys.stdout.write("\n".join([*lines, f"{len(tally.failures)} tasks broke the promise", ""]))
    return bool(tally.failures)


_TRACED = ("phase", "call", "run", "label", "status", "reason", "unknown", "ends", "retries", "replaces", "late",
           "waited_ms", "failure", "encloses", "skipped")  # fmt: skip

if __name__ == "__main__":
    sys.exit(main())
