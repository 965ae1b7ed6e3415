"""Each child task runs once, gets a slot, and is reached by its parent's cancel or failure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from bridge.journal import TERMINAL, Kind
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from tests.simulation.checkers.promise import Checker

if TYPE_CHECKING:
    from tests.simulation.hand import Hand
    from tests.simulation.world import World


class ChildrenRunOnce(Checker):
    """Of the tasks that a parent's runs begin for one child, only one gets an event from an agent."""

    name = "each child runs once"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._tasks: dict[str, str] = {}

    def committed(self, hand: Hand, seq: int) -> None:
        role = self.world.tree and self.world.tree.roles.get(hand.task)
        has_run = role and any(entry.kind is Kind.EVENT for entry in hand.log[:seq])
        if has_run and (first := self._tasks.setdefault(role, hand.task)) != hand.task:
            raise self.broken(f"{role} ran as {first} and as {hand.task}")


class CancelsReachChildren(Checker):
    """At the end of the world, no task is open whose parent was canceled or has failed."""

    name = "a cancel reaches every child"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._parents: dict[str, str] = {}
        self._ends: dict[str, Kind] = {}

    def committed(self, hand: Hand, seq: int) -> None:
        if self.world.tree is not None:
            if parent := hand.handoff.dispatched.get("parent"):
                self._parents[hand.task] = parent["task"]
            if end := next((entry.kind for entry in hand.log[:seq] if entry.kind in TERMINAL), None):
                self._ends[hand.task] = end

    def finished(self) -> None:
        for child, parent in () if self.world.majority_lost else self._parents.items():
            is_stopped = self._ends.get(parent) in (Kind.CANCELED, Kind.FAILED, Kind.REJECTED)
            if is_stopped and child not in self._ends and not self.world.terminal_of(child):
                raise self.broken(f"{parent} is {self._ends[parent]}, and its child {child} is open")


class NoTreeDeadlocks(Checker):
    """At the end of the world, no task of a tree waits for a slot, in the queue or at its owner."""

    name = "no tree deadlocks on slots"

    def finished(self) -> None:
        world, tree = self.world, self.world.tree
        if tree is None or tree.done or world.majority_lost:
            return
        queued = [
            task
            for task in tree.roles
            if any(task in car.slots.waiting for car in world.sidecars) or self._is_queued(task)
        ]
        if queued:
            raise self.broken(f"{queued} still wait for a slot")

    def _is_queued(self, task: str) -> bool:
        journals = (stored.entries for _, stored in self.world.journals(task))
        return Handoff.fold(task, max(journals, key=len)).state is State.QUEUED
