"""Every invariant holds in as many worlds as the time budget allows, and every fault fires."""

from __future__ import annotations

from collections import Counter

import pytest

from bridge.run.machine import TABLE
from bridge.run.state import RunPhase
from tests.matrix import matrix
from tests.simulation.run_adapter import row_name
from tests.simulation.scenarios import rare_runs
from tests.simulation.scenarios.scenario import play
from tests.simulation.simulate import run_range, run_seed

SEEDS, SEEDS_IN_CI, SLICE = 900, 400, 100

#: What must have happened, or the worlds prove nothing.
EXPECTED = (
    "message lost", "message repeated", "message delayed", "partition", "one-way partition",
    "partition kept a message", "kill at an effect", "killed", "power lost", "paused", "disk stood still",
    "disk came back empty", "disk came back old", "unsynced write lost", "written but not answered",
    "wall clock jumped", "clock stopped",
    "a living session taken for dead", "lease lapsed", "suffix cut", "agent killed", "agent hung",
    "agent's stream broke", "client moved", "stream broke", "cancel wished", "ended: canceled", "claimed eagerly",
    "one message at two fronts", "repeat attached", "reattached", "event swallowed", "answer replayed", "rewound",
    "append in chunks", "prefix read in chunks", "dispatched without a claim", "dispatch met another",
    "purged", "asked for a tombstone", "buried: copy", "buried: unfinished copy", "buried: task it never had",
    "gone, its end was seen", "gone, its end was not seen", "first message sent again after the end",
    "repeat answered with the end", "repeat answered with gone",
    "majority lost", "waited for a lost majority", "majority is back",
    "voters changed", "handoff to be moved", "dispatch refused: misplaced",
    "checkpoint", "effect done", "effect repeated: key enforced", "effect asked for", "effect unknown",
    "killed before its receipt", "review", "review resolved",
    "orphaned: agent_gone", "orphaned: agent_hangs", "owner cut off", "drained", "drained in time",
    "orphaned: drain", "release heard", "written during a lapse",
    "answers to an owner late", "request to an agent lost",
    "agent_slow", "agent_forgets", "agent_restart", "rival_answers", "answer_and_cancel", "owner_error",
    "queued", "put back into the queue", "waited for a slot",
    "message refused", "message forwarded", "artifact read from the stored Task",
    "completed without a terminal status",
    *(f"run state: {phase}" for phase in RunPhase if phase is not RunPhase.IDLE),
)  # fmt: skip

FIRED: Counter[str] = Counter()


@pytest.mark.parametrize("first", matrix(range(0, SEEDS, SLICE), ci=range(0, SEEDS_IN_CI, SLICE)))
def test_promises_hold_whatever_fails(first: int) -> None:
    found = run_range(first, SLICE)
    FIRED.update(found.fired)
    if found.failed:
        run_seed(found.failed[0][0])  # raises where it broke, with the command that repeats it
    assert not found.failed


@pytest.fixture
def fired() -> Counter[str]:
    if not FIRED:
        FIRED.update(run_range(0, SEEDS_IN_CI).fired)
    return FIRED


def test_every_kind_of_fault_really_happened(fired: Counter[str]) -> None:
    assert not [fault for fault in EXPECTED if not fired[fault]]


def test_every_row_of_the_run_machine_is_reached(fired: Counter[str]) -> None:
    rare = play(rare_runs.SCENARIO, range(rare_runs.SCENARIO.seeds))
    names = {*map(row_name, TABLE)}
    assert len(names) == len(TABLE)
    unreached = sorted(name for name in names if not (fired[name] or rare.fired[name]))
    assert not unreached, "\n".join(["no world reaches:", *unreached])
    assert not rare.missing(rare_runs.SCENARIO)
