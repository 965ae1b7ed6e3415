"""The runs that this sidecar drives, their slots at the agent, and the re-runs that wait for memory."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from bridge.journal import Fence
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.slots import Slots
from sidecar.base.resources import memory
from sidecar.runtime.concurrency import BackgroundTasks


class AgentSlots(Slots):
    """``Slots`` for the event loop.

    Args:
        group_label: returns the name under which a parent's journal knows children in this group.

    Attributes:
        changed: set when a new task may be able to start.
        is_counted: the runs of an earlier process have their slots. Until then no other task gets one.
        on_room: called when an interrupted task may be able to start.
        on_given_up: called with a task that has ended or is in review, and the agent's id of a run that may go on.
        on_superseded: the same for a task whose owner has lost this fence.
    """

    def __init__(
        self, limit: int = 0, resource_of: Callable[[str], str] | None = None, group_label: Callable[[], str] = str
    ) -> None:
        super().__init__(limit, resource_of)
        self.group_label, self.changed, self.is_counted = group_label, asyncio.Event(), not self.is_limited
        self.on_room: Callable[[], None] = lambda: None
        self.on_given_up: Callable[[Handoff, str], None] = lambda _handoff, _agent_task: None
        self.on_superseded: Callable[[Handoff, str, Fence], None] = lambda _handoff, _agent_task, _fence: None
        self._granted: dict[str, asyncio.Event] = {}

    def fits(self, task: str, context: str, depth: int = 0, *, new: bool = False) -> bool:
        """See ``Slots.fits``."""
        return (self.is_counted or self.holds(task)) and super().fits(task, context, depth, new=new)

    def finish_count(self) -> None:
        """Sets ``is_counted``."""
        self.is_counted = True
        self._grant()

    def keep_for(self, task: str, context: str) -> None:
        """Keeps new tasks from taking the slot that an interrupted task needs."""
        if self.is_limited:
            self.interrupted[task] = context

    def stop_keeping(self, task: str) -> None:
        """Undoes ``keep_for``."""
        if self.interrupted.pop(task, None) is not None:
            self.changed.set()

    @contextmanager
    def reserved(self, task: str, context: str, depth: int = 0) -> Iterator[None]:
        """Holds a slot while a task is being claimed. Its driver must have started by the end of the block."""
        holder = object()
        self.take(task, context, holder, depth)
        try:
            yield
        finally:
            self.release(task, holder)

    async def granted(self, task: str, limit_s: float | None = None) -> bool:
        """Waits until a task is no longer in ``waiting``. Returns False if that takes longer than ``limit_s``."""
        with suppress(TimeoutError):
            while task in self.waiting:
                await asyncio.wait_for(self._granted.setdefault(task, asyncio.Event()).wait(), limit_s)
        return task not in self.waiting

    def _grant(self) -> None:
        if not self.is_limited:
            self.waiting.clear()
            return
        super()._grant()
        for task in self._granted.keys() - self.waiting.keys():
            self._granted.pop(task).set()
        self.changed.set()
        if self.interrupted:
            self.on_room()


class RunScheduler:
    """Starts and counts the runs at the local agent.

    Attributes:
        reruns: the re-runs that hold their task's earlier output in memory, and those that wait to.
    """

    def __init__(self, slots: AgentSlots | None = None) -> None:
        self.slots = slots or AgentSlots()
        self._drivers = BackgroundTasks()
        self.reruns = RerunQueue()

    @property
    def load(self) -> int:
        """The number of runs that are being driven."""
        return len(self._drivers)

    def start(self, driver: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Drives a run in the background, and counts it until it ends."""
        return self._drivers.start(driver)


class RerunQueue:
    """Lets re-runs begin in order while they fit into half the memory budget. One may always run.

    A re-run needs its task's earlier output in memory, because that is compared with its own.
    """

    def __init__(self) -> None:
        self._running: dict[Hashable, int] = {}
        self._waiting: dict[Hashable, tuple[int, asyncio.Future[None]]] = {}
        self._size = 0

    @property
    def waiting(self) -> int:
        """The number of re-runs that wait."""
        return len(self._waiting)

    def is_running(self, rerun: Hashable) -> bool:
        """Whether a re-run has begun and has not left."""
        return rerun in self._running

    def enter(self, rerun: Hashable, size: int) -> asyncio.Future[None]:
        """Queues a re-run that needs ``size`` bytes. The future is done when it may begin, or when it leaves."""
        self.leave(rerun)
        admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[rerun] = size, admitted
        self._admit()
        return admitted

    def leave(self, rerun: Hashable) -> None:
        """Removes a re-run, whether it runs or waits."""
        self._size -= self._running.pop(rerun, 0)
        if rerun in self._waiting:
            _wake(self._waiting.pop(rerun)[1])
        self._admit()

    def _admit(self) -> None:
        while self._waiting:
            rerun, (size, admitted) = next(iter(self._waiting.items()))
            if self._running and self._size + size > memory.budget.limit // 2:
                return
            del self._waiting[rerun]
            self._running[rerun] = size
            self._size += size
            _wake(admitted)


def _wake(admitted: asyncio.Future[None]) -> None:
    if not admitted.done():  # its task may have been cancelled
        admitted.set_result(None)
