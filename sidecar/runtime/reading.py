"""Answering reads: from the owner's fold where this sidecar owns the task, else from the journal.

What is read here was committed: an owner's fold runs ahead of its commits, so a snapshot of it waits for the
position that it shows, and while the store cannot be written shows what is in it instead. A finished Task never
changes and is kept as it will be sent.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Coroutine
from dataclasses import dataclass, replace
from typing import Any

from bridge.a2a.faults import A2AFault
from bridge.a2a.fold import TaskFold, task_json, with_history
from bridge.a2a.holder import NOBODY, Holder, advance, holder_of
from bridge.a2a.refold import refold
from bridge.jsontext import parse, write
from bridge.states import FINAL
from sidecar.errors import StoreUnavailable
from sidecar.records import Caller, Json, ListPage, ListQuery, TaskView
from sidecar.runtime.node import Node
from sidecar.runtime.oneatatime import OneAtATime
from sidecar.runtime.ownership import READ_CHUNK, Ownership

COMMIT_WAIT_S = 1.0
AHEAD_S, AHEAD_LOOKS = 0.02, 50
FINISHED_KEPT_BYTES = 32 << 20
FINISHED_KEPT_S = 10.0
"""A finished Task does not change, but it may be purged or erased."""

FOLDS_KEPT = 64
FOLDS_KEPT_BYTES = 32 << 20
READ_BYTES = 1 << 20
LISTED_AT_ONCE_BYTES = 64 << 10
LISTED_AT_ONCE = 16


@dataclass(slots=True)
class _Followed:
    fold: TaskFold
    seq: int
    size: int = 0
    holder: Holder = NOBODY


class Reading:
    """GetTask, ListTasks and the snapshot that a subscription begins with.

    Args:
        node: what this sidecar holds in common.
        ownership: knows which handoffs are owned here.
    """

    def __init__(self, node: Node, ownership: Ownership) -> None:
        self._node, self._ownership = node, ownership
        self._finished: OrderedDict[str, tuple[Caller, bytes, float]] = OrderedDict()
        self._finished_bytes = 0
        self._folds: OrderedDict[str, _Followed] = OrderedDict()
        self._folds_bytes = 0
        self._folding = OneAtATime()

    async def get(self, task: str, caller: Caller, history_length: int | None) -> bytes:
        """The Task as JSON text; see ``ports.Tasks.get``."""
        kept = self._finished.get(task)
        if kept is not None and kept[0] == caller and self._node.clock.monotonic() < kept[2]:
            text = kept[1]
        else:
            _, text, _ = await self.snapshot(task, caller)
        if history_length is None:
            return text
        return write(with_history(parse(text), history_length))

    async def snapshot(
        self, task: str, caller: Caller, *, keep: bool = True, seen: TaskView | None = None
    ) -> tuple[int, bytes, str]:
        """(seq, Task as JSON text, its state). A finished one is kept if so told; its row is read unless given."""
        owner = self._ownership.owners.get(task)
        if owner is not None and not owner.journal.lost.is_set() and owner.viewer.fold.exists:
            viewer, seq = owner.viewer, owner.journal.handoff.tip.seq
            if viewer.caller != caller:
                raise not_found(task)
            text, state = task_json(viewer.fold), viewer.fold.state
            if owner.journal.committed >= seq or await _soon(owner.journal.written(seq)):
                return seq, text, state
            # The store cannot be written, or another session owns the task: what was committed is the truth.
        view = seen or await self.visible(task, caller)
        if view.finished is not None:
            if keep:
                self._keep(task, caller, view.finished)
            row = await self._node.store.handoff_row(task)
            return row.voter.tip.seq if row else 0, view.finished, view.task_state
        followed = await self._there(task)
        if not followed.fold.exists:
            raise StoreUnavailable(f"task {task}: who answers is behind what others have", "ask again in a moment")
        return followed.seq, task_json(followed.fold), followed.fold.state

    async def _there(self, task: str) -> _Followed:
        """The fold of a task that somebody has: his row may be ahead of the journal that is read, for a moment."""
        followed = await self._follow(task)
        for _ in range(AHEAD_LOOKS):
            if followed.fold.exists:
                break
            await asyncio.sleep(AHEAD_S)
            followed = await self._follow(task)
        return followed

    async def holder(self, task: str) -> Holder:
        """Who has a task, as it is known here."""
        owner = self._ownership.owners.get(task)
        if owner is not None and not owner.journal.lost.is_set():
            return holder_of(owner.journal.handoff)
        return (await self._follow(task)).holder

    async def list(self, query: ListQuery, caller: Caller) -> ListPage:
        """See ``ports.Tasks.list``."""
        views, total, next_after = await self._node.store.list_tasks(query, caller, LISTED_AT_ONCE_BYTES)
        one, several = asyncio.Lock(), asyncio.Semaphore(LISTED_AT_ONCE)

        async def listed(view: TaskView) -> Json:
            # Each that is at work is read from its journal, perhaps at another host. A finished one that did not
            # come with its row is large: never more than one of those is in memory.
            async with one if view.finished is None and view.state in FINAL else several:
                return await self._listed(view, caller, query)

        return ListPage(await asyncio.gather(*map(listed, views)), total, next_after)

    async def visible(self, task: str, caller: Caller) -> TaskView:
        """The row of a task that this caller may see.

        Raises:
            A2AFault: there is none; another caller's task does not exist.
        """
        store = self._node.store
        view = await store.once_started(lambda: store.view(task))
        if view is None or (view.tenant, view.principal) != (caller.tenant, caller.principal):
            raise not_found(task)
        if not view.listed and view.state not in FINAL:
            # The row comes to a voter with the append after its commit, and an owner may have died in between.
            fold = (await self._follow(task)).fold
            if fold.exists:
                context = parse(task_json(fold)).get("contextId", "")
                return replace(view, context_id=context, task_state=fold.state, listed=True)
        if not view.listed:
            raise not_found(task)
        return view

    async def _listed(self, view: TaskView, caller: Caller, query: ListQuery) -> Json:
        text = view.finished
        if text is None:
            seen = None if view.state in FINAL else view
            _, text, _ = await self.snapshot(view.task_id, caller, keep=False, seen=seen)
        task: Json = with_history(parse(text), query.history_length)
        if not query.include_artifacts:
            task = {name: value for name, value in task.items() if name != "artifacts"}
        return task

    async def _follow(self, task: str) -> _Followed:
        """The fold of a task that is owned elsewhere, continued from where it was last read."""
        async with self._folding(task):  # one copy in memory, however many ask at once
            followed = self._folds.pop(task, None) or _Followed(TaskFold(), 0)
            self._folds_bytes -= followed.size
            while more := await self._node.store.entries(task, followed.seq, READ_CHUNK, READ_BYTES):
                size = followed.size + sum(len(entry.body or b"") for entry in more)
                holder = advance(followed.holder, more)
                followed = _Followed(refold(more, followed.fold), more[-1].seq, size, holder)
            self._folds[task] = followed
            self._folds_bytes += followed.size
            while len(self._folds) > FOLDS_KEPT or self._folds_bytes > FOLDS_KEPT_BYTES:
                _, dropped = self._folds.popitem(last=False)
                self._folds_bytes -= dropped.size
            return followed

    def _keep(self, task: str, caller: Caller, text: bytes) -> None:
        if len(text) > FINISHED_KEPT_BYTES // 8:
            return
        if task in self._finished:
            self._finished_bytes -= len(self._finished.pop(task)[1])
        now = self._node.clock.monotonic()
        self._finished[task] = (caller, text, now + FINISHED_KEPT_S)
        self._finished_bytes += len(text)
        while self._finished_bytes > FINISHED_KEPT_BYTES or next(iter(self._finished.values()))[2] <= now:
            _, (_, dropped, _) = self._finished.popitem(last=False)
            self._finished_bytes -= len(dropped)


async def _soon(written: Coroutine[Any, Any, bool]) -> bool:
    try:
        async with asyncio.timeout(COMMIT_WAIT_S):
            return await written
    except TimeoutError:
        return False


def not_found(task: str) -> A2AFault:
    """A task that does not exist, or not for this caller."""
    return A2AFault("TaskNotFound", f"Task {task} was not found", {"taskId": task})
