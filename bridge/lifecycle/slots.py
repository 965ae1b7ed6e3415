"""The slots of one sidecar's agent: which tasks may have a turn in progress there.

A task needs a free slot, and an exclusive resource if its context has one. Work that has begun goes before new
tasks: first the tasks that wait here, in order, and then the interrupted ones that no sidecar has claimed.

A parent that waits for a child in its own group *lends* its slot to any task. One that waits for another group
*offers* it only to tasks that are deeper in their trees. So the deepest task that waits can always start, and no
trees block each other, while a batch of equal tasks still opens no more turns than there are slots.

A slot never waits for another sidecar, which may itself be waiting for one. After a restart, the sidecar first
counts the runs that its agent still has, also those of tasks that another sidecar has taken over.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Final

UNLIMITED: Final = 1 << 30
PARENTS_FEW: Final = 16


@dataclass(slots=True)
class _Holding:
    context: str
    holders: set[Hashable] = field(default_factory=set)
    depth: int = 0
    lent: bool = False
    offered: bool = False


class Slots:
    """Counts the slots. A task keeps its one slot until each of its holders has released it.

    Args:
        limit: the number of slots; 0 for any number.
        resource_of: returns the name of the resource that a context's tasks need, or "". Only one task at a time
            may have a resource.

    Attributes:
        is_limited: a task may have to wait. Otherwise nothing is counted.
        waiting: the context, the holder and the depth of each task that waits here, oldest first.
        interrupted: the context of each unclaimed task for which a slot is kept free.
    """

    def __init__(self, limit: int = 0, resource_of: Callable[[str], str] | None = None) -> None:
        self.is_limited = bool(limit or resource_of)
        self.waiting: dict[str, tuple[str, Hashable, int]] = {}
        self.interrupted: dict[str, str] = {}
        self._limit, self._resource_of = limit or UNLIMITED, resource_of
        self._held: dict[str, _Holding] = {}

    @property
    def used(self) -> int:
        """The number of slots in use. Reattached runs can take it above the limit."""
        return sum(not each.lent for each in self._held.values())

    @property
    def free(self) -> int:
        """The number of slots that new tasks may take."""
        return self.free_at(0)

    def free_at(self, depth: int) -> int:
        """Returns the number of slots that new tasks may take, if they have that many ancestors."""
        if self._is_resource_taken("", "", new=True):  # all contexts share one resource
            return 0
        unused, offered = self._limit - self.used, self._offered_to(depth)
        # No offered slot is kept for an interrupted task, which may not be deep enough to use it.
        return max(0, unused - len(self.interrupted.keys() - self._held.keys())) + max(0, offered + min(0, unused))

    @property
    def least_depth(self) -> int:
        """The least depth for which a slot is free; 0 if there is none."""
        depths = {0, *(each.depth + 1 for each in self._held.values() if each.offered)}
        return next((each for each in sorted(depths) if self.free_at(each)), 0)

    @property
    def awaited_depths(self) -> list[int]:
        """The depths of the children for which tasks have lent their slots."""
        return sorted({each.depth + 1 for each in self._held.values() if each.lent})

    @property
    def has_many_parents(self) -> bool:
        """Whether more tasks have lent their slots than there are slots, and more than a few."""
        return len(self._held) - self.used > max(self._limit, PARENTS_FEW)

    @property
    def busy_contexts(self) -> list[str]:
        """The contexts whose resource is taken."""
        return [self._held[task].context for task in self.resource_holders]

    @property
    def resource_holders(self) -> list[str]:
        """The tasks that have a resource, oldest first."""
        resource_of = self._resource_of
        return [task for task, each in self._held.items() if resource_of and resource_of(each.context)]

    def holds(self, task: str) -> bool:
        """Returns whether a task has a slot."""
        return not self.is_limited or (task in self._held and not self._held[task].lent)

    def has_other_holder(self, task: str, holder: Hashable) -> bool:
        """Returns whether a task would keep its slot if this holder released it."""
        return task in self._held and bool(self._held[task].holders - {holder})

    def may_send(self, task: str) -> bool:
        """Returns whether a task may begin a turn: it has a slot, and none is in use above the limit."""
        depth = self._held[task].depth if task in self._held else 0
        return self.holds(task) and self.used - self._offered_to(depth) <= self._limit

    def is_lent(self, task: str) -> bool:
        """Returns whether a task has a run, but has left its slot to others."""
        return task in self._held and self._held[task].lent

    def share_resource(self, context: str, other: str) -> bool:
        """Returns whether the tasks of two contexts need the same resource."""
        resource_of = self._resource_of
        return resource_of is not None and "" != resource_of(context) == resource_of(other)

    def fits(self, task: str, context: str, depth: int = 0, *, new: bool = False) -> bool:
        """Returns whether a task has a slot or may take one. A ``new`` task leaves room for interrupted ones."""
        if self.holds(task):
            return True
        has_room = self.free_at(depth) > 0 if new else self.used - self._offered_to(depth) < self._limit
        return has_room and not self._is_resource_taken(task, context, new=new)

    def take(self, task: str, context: str, holder: Hashable, depth: int = 0) -> None:
        """Gives a task a slot, even above the limit."""
        if self.is_limited:
            holding = self._held.setdefault(task, _Holding(context))
            holding.holders.add(holder)
            holding.context, holding.depth, holding.lent = context, depth, False

    def join(self, task: str, holder: Hashable) -> bool:
        """Adds a holder to a task's slot, which stays lent or offered. Returns whether the task has one."""
        if task in self._held:
            self._held[task].holders.add(holder)
        return task in self._held

    def request(self, task: str, context: str, holder: Hashable, depth: int = 0) -> None:
        """Gives a task a slot now, or leaves it in ``waiting`` until one is free."""
        self.interrupted.pop(task, None)
        if not self.may_send(task):
            self.lend(task)
        self.waiting[task] = context, holder, depth
        self._grant()

    def lend(self, task: str) -> None:
        """Frees the slot of a task that waits for a child, until its next ``request``. It keeps its resource."""
        if task in self._held:
            self._held[task].lent = True
            self.waiting.pop(task, None)
            self._grant()

    def offer(self, task: str) -> None:
        """Lets deeper tasks use the slot of a task that waits for another group."""
        if task in self._held and not self._held[task].offered:
            self._held[task].offered = True
            self._grant()

    def end_offer(self, task: str) -> bool:
        """Undoes ``offer``. Returns whether there was one, in which case the task must ``request`` its slot."""
        holding = self._held.get(task, _Holding(""))
        was_offered, holding.offered = holding.offered, False
        return was_offered

    def release(self, task: str, holder: Hashable) -> None:
        """Ends a holder's use of a task's slot, or its wait for one."""
        if task in self.waiting and self.waiting[task][1] == holder:
            del self.waiting[task]
        if (holding := self._held.get(task)) is not None:
            holding.holders.discard(holder)
            if not holding.holders:
                del self._held[task]
        self._grant()

    def _grant(self) -> None:
        is_full = False  # a parent whose offered slot is unused still gets it, or it would wait for itself
        for task, (context, holder, depth) in [*self.waiting.items()]:
            if self.holds(task) or (not is_full and self.fits(task, context, depth)):
                del self.waiting[task]
                self.take(task, context, holder, depth)
            else:
                is_full = is_full or self.used - self._offered_to(UNLIMITED) >= self._limit

    def _offered_to(self, depth: int) -> int:
        return depth and sum(each.offered and not each.lent and each.depth < depth for each in self._held.values())

    def _is_resource_taken(self, task: str, context: str, *, new: bool) -> bool:
        resource_of = self._resource_of
        if resource_of is None or not (resource := resource_of(context)):
            return False
        contexts = {each: held.context for each, held in self._held.items()} | (self.interrupted if new else {})
        return any(each != task and resource_of(other) == resource for each, other in contexts.items())
