"""One owned task's use of its agent's slots: when it takes, lends, offers and frees its own.

``bridge.lifecycle.slots`` counts the slots, and explains why lending and offering keep trees from deadlocking.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

from bridge.calls.services.children import depth_of
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.slots import Slots
from bridge.lifecycle.states import State
from bridge.run.state import WITHOUT_SLOT, RunPhase


class KeptFor(Enum):
    """The reasons why a slot stays in use after its task's owner has freed it."""

    GIVEN_UP = auto()  # the agent may still be at work on a task that has ended or is in review
    SUPERSEDED = auto()  # the same for a task that has another owner
    INTERRUPTED = auto()  # the task's next run goes before new tasks


class TaskSlot:
    """The holder of one task's slot. Its driver reports the run's phase and its children's progress.

    Args:
        context: returns the task's context, which the agent may name only later.
        group: returns the name under which the journal knows children in this group of sidecars, or "".
    """

    def __init__(
        self, slots: Slots, handoff: Handoff, context: Callable[[], str], group: Callable[[], str]
    ) -> None:
        self._slots, self._handoff, self._task = slots, handoff, handoff.task_id
        self._context, self._group = context, group
        self._ended_children: set[str] = set()

    def take(self) -> None:
        """Takes a slot, even above the limit."""
        self._slots.take(self._task, self._context(), self, depth_of(self._handoff.dispatched))

    def request(self) -> None:
        """Takes a slot now, or waits for one in ``Slots.waiting``."""
        self._slots.request(self._task, self._context(), self, depth_of(self._handoff.dispatched))

    def follow_phase(self, phase: RunPhase) -> None:
        """Joins the slot that was reserved for the task when the machine starts, and frees it at rest."""
        if phase in WITHOUT_SLOT:
            self._slots.release(self._task, self)
        elif self._slots.holds(self._task):
            self.take()

    def kept_in(self, phase: RunPhase) -> KeptFor | None:
        """Returns why the slot must be kept in a phase. The driver sees to that before ``follow_phase``."""
        if phase is RunPhase.SUPERSEDED:
            return KeptFor.SUPERSEDED
        return KeptFor.INTERRUPTED if phase in WITHOUT_SLOT and self._handoff.state is State.ORPHANED else None

    def kept_after_detach(self, *, alive: bool) -> KeptFor | None:
        """Keeps the slot of a run that may outlive its task, unless it waits for a child that may need it."""
        handoff, calls = self._handoff, self._handoff.calls
        if not (alive and self._slots.is_limited and (handoff.terminal or handoff.review)):
            return None
        waits = calls is not None and (calls.waits_for(self._group()) or calls.waits_beyond(self._group()))
        return None if waits else KeptFor.GIVEN_UP

    @property
    def children_at_work(self) -> set[str]:
        """The children in this group for which the slot is lent. "" stands for any whose id is not known."""
        calls, group = self._handoff.calls, self._group()
        return calls.children_at_work(group) - self._ended_children if calls is not None and group else set()

    def note_child_ended(self, child: str) -> None:
        """Notes an end that the journal lacks, because the parent has not read its child's state."""
        self._ended_children.add(child)

    def follow_children(self, phase: RunPhase) -> None:
        """Lends or offers the slot while a child is at work, and then requests it again."""
        if phase is RunPhase.QUEUED:  # lending would end its wait
            return
        slots, calls, was_offered = self._slots, self._handoff.calls, False
        if calls is not None and calls.waits_beyond(self._group()):
            slots.offer(self._task)
        else:
            was_offered = slots.end_offer(self._task)
        if self.children_at_work:
            slots.lend(self._task)
        elif was_offered or slots.is_lent(self._task):
            self.request()

    def blocks_child(self, group: str, context: str) -> bool:
        """Returns whether a child would wait for the resource that this task keeps while it lends its slot."""
        return group == self._group() and self._slots.share_resource(self._context(), context)
