"""Runs whose agents, clients, files and operators do the rare things in ``options.RARE_FAULTS``.

``test_simulation`` plays it, because only together with the random worlds does it reach every row of the machine.
"""

from __future__ import annotations

import random
from collections import Counter

from tests.simulation.options import RARE_FAULTS, Options
from tests.simulation.scenarios.scenario import Scenario
from tests.simulation.world import World

HARMLESS = (
    "unasked_messages", "slow_response", "slow_answer", "late_reply", "slow_calls", "slow_close", "cancel_ignored",
)  # fmt: skip
"""These end no run, and matter only together with others."""
CLI_KILLED = "cli_killed"
"""It ends most runs that it meets, so few worlds have it."""
NEEDS = {"lone_drain": "drain", "agent_unsure": "slow_close"}
FAULTS_OF_RUNS = (
    "kill", "agent_kill", "agent_breaks", "cancel", "drain", "agent_slow", "agent_restart", "stored_result",
    "no_terminal", "rival_answers", "answer_and_cancel", "owner_error",
)  # fmt: skip


def story(seed: int) -> tuple[int, Counter[str]]:
    rng = random.Random(seed)
    on = [each for each in RARE_FAULTS if each != CLI_KILLED and rng.random() < (0.8 if each in HARMLESS else 0.4)]
    on += [CLI_KILLED] * (seed % 8 == 7)
    on += [each for each in FAULTS_OF_RUNS if rng.random() < 0.3]
    on += [NEEDS[each] for each in on if each in NEEDS]
    options = Options(frozenset(on), voters=1, sidecars=2, tasks=3, safety_ms=8_000, every_ms=800)
    options.pace_ms, options.errands = rng.choice((20, 60)), rng.random() < 0.3
    return 1, World(seed, options).run().kernel.fired


SCENARIO = Scenario(
    12, "rare behaviour of agents, clients, files and operators", "rare_runs", story, RARE_FAULTS, 150
)
