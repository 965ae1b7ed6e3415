"""A tree of five tasks on three levels, under the faults that a seed draws. Half of the roots are canceled."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace
from functools import partial

from tests.simulation.clients import Client
from tests.simulation.kernel import MS
from tests.simulation.options import drawn
from tests.simulation.scenarios.scenario import Scenario, play
from tests.simulation.trees import ROOT, Tree
from tests.simulation.world import World

LEFT_OUT = frozenset({"purge", "late"})
"""A purge lets a message begin a new task. The product keeps a child for far longer than its parent runs."""


def story(seed: int, *, one_slot: bool = False) -> tuple[int, Counter[str]]:
    options = drawn(random.Random(seed))
    options = replace(options, on=options.on - LEFT_OUT, tasks=1, retention_ms=0, errands=False, outage=False)
    options.running_max = int(one_slot)
    if one_slot:  # the tree's two parents can take all the slots, and other tasks want them too
        options.voters, options.sidecars, options.tasks = 1, 2, 6
    world, is_canceled = World(seed, options), seed % 2 == 1
    world.tree = Tree(world, endless=is_canceled, group="other" if one_slot and seed % 4 > 1 else "group")
    for task in world.works if one_slot else ():
        world.begin_client(task, 1 if task == ROOT else 30 * options.pace_ms)

    def cancel(client: Client) -> None:
        if not client.ended:
            client.cancel()
            world.kernel.after(1_000 * MS, None, "the root is canceled", cancel, client)

    if is_canceled:
        delay_ms = world.kernel.rng.randint(100, options.safety_ms)
        world.kernel.after(delay_ms * MS, None, "the root is canceled", lambda: cancel(world.clients[0]))
    return 1, world.run().kernel.fired


SCENARIO = Scenario(
    11, "a tree of tasks under random faults, with and without a cancel of its root", "trees", story,
    ("child reattached", "child's answer replayed", "child found by its alias",
     "children canceled by a later owner"),
    60,
)  # fmt: skip
ONE_SLOT = Scenario(
    11, "the same at two agents with one slot each, which parents lend or offer", "tree_slots",
    partial(story, one_slot=True), ("slot lent", "queued", "child reattached"), 16,
)  # fmt: skip


def test_each_child_runs_once_and_is_canceled_with_its_parent() -> None:
    assert not play(SCENARIO, range(SCENARIO.seeds)).missing(SCENARIO)


def test_no_tree_deadlocks_on_slots() -> None:
    assert not play(ONE_SLOT, range(ONE_SLOT.seeds)).missing(ONE_SLOT)
