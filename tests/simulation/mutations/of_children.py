"""Mutations of the rules for child tasks."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Edit, Mutation, Worlds

TREES = Worlds(story="trees")
ONE_SLOT = Worlds(story="tree_slots")

CHILDREN = (
    Mutation(
        "a re-run's message keeps its new id",
        "each child runs once",
        (Edit("bridge.steps.history", "[aliases.get(each, each) for each in", "[each for each in"),),
        TREES,
    ),
    Mutation(
        "a child whose id is not known is not canceled",
        "a cancel reaches every child",
        (Edit("bridge.calls.services.children", "if child not in ended]", "if child not in ended and each[1]]"),),
        TREES,
    ),
    Mutation(
        "a claim ends the duty to cancel the children",
        "a cancel reaches every child",
        (
            Edit(
                "bridge.lifecycle.push",
                "kind not in _RESTING_KINDS:\n            return self\n",
                "kind not in _RESTING_KINDS:\n            return replace(self, cancels_children=False)\n",
            ),
        ),
        TREES,
    ),
    Mutation(
        "a parent does not lend its slot",
        "no tree deadlocks on slots",
        (Edit("bridge.run.slot", "slots.lend(self._task)", "pass"),),
        ONE_SLOT,
    ),
    Mutation(
        "a parent does not offer its slot",
        "no tree deadlocks on slots",
        (Edit("bridge.run.slot", "slots.offer(self._task)", "pass"),),
        ONE_SLOT,
    ),
    Mutation(
        "a parent queues for the slot that it still holds",
        "no tree deadlocks on slots",
        (Edit("bridge.lifecycle.slots", "self.holds(task) or (not is_full and", "(not is_full and"),),
        ONE_SLOT,
    ),
)
