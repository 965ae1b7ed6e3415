"""Task reads: from the owner's fold if this sidecar owns the task, otherwise from the journal.

Reads return only committed state. The owner's fold runs ahead of its commits, so a snapshot waits for its position
to commit, and falls back to the store during an outage. Finished Tasks are cached in serialized form.

This session's own view of an unfinished task is out of date if another session has taken over. It is still served,
but marked as stale unless the voters confirm the ownership.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import starmap
from math import inf
from typing import Any, Protocol

from bridge.a2a.protocol.dialect import ENDS_STREAM, TERMINAL_STATES
from bridge.a2a.protocol.routes import own_tenant
from bridge.a2a.task.current_owner import NO_HOLDER, Holder, advance, holder_of
from bridge.a2a.task.fold import TaskFold, task_json, with_history
from bridge.a2a.task.journal_fold import refold
from bridge.entries import TerminalBody, parse_entry
from bridge.journal import Kind
from bridge.jsontext import parse, write
from bridge.lifecycle.states import FINAL, State
from sidecar.base.errors import StoreUnavailable
from sidecar.base.ports import KeyValue, Placement, Readiness, TaskCatalog
from sidecar.base.records import Caller, Json, ListPage, ListQuery, TaskView, ViewPage
from sidecar.base.resources import memory
from sidecar.base.util.background import fair_timeout
from sidecar.base.util.caches import ExpiringCache
from sidecar.runtime.agent_state.task_ids import journal_of
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import entries_of, read_pages
from sidecar.runtime.journals.notices import not_found
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.sessions import OwnLease

COMMIT_WAIT_S = 1.0
FALLBACK_TIMEOUT_S = 0.75
"""The timeout of the fallback read after a lookup without a majority. A client waits five seconds in total."""

STALE_S = 0.5
"""How long responses are marked after an unconfirmed read. It covers the time until its response starts."""

AHEAD_S, AHEAD_POLLS_MAX = 0.02, 50
BEHIND_S, BEHIND_POLLS_MAX = 0.1, 100
FINISHED_BYTES_MAX = 32 << 20
FINISHED_TTL_S = 10.0
"""Cache lifetime of a finished Task. It does not change, but it may be purged or erased."""

FOLDS_MAX = 64
FOLDS_BYTES_MAX = 32 << 20
READ_BYTES = 1 << 20
LISTED_AT_ONCE_BYTES = 64 << 10
LISTED_AT_ONCE = 16
PAGE_BYTES = 3 << 20
"""A page of ListTasks ends before its Tasks exceed this size. gRPC clients refuse more than 4 MB by default."""
_RUN_STATES = (State.DISPATCHED, State.CLAIMED, State.RUNNING)


@dataclass(slots=True)
class _CachedFold:
    fold: TaskFold
    seq: int
    size: int = 0
    holder: Holder = NO_HOLDER
    session: str = ""


class RequestStore(TaskCatalog, Readiness, Placement, KeyValue, Protocol):
    """The store operations that serve clients' requests."""


class TaskQueries:
    """Serves GetTask, ListTasks and the snapshot that starts a subscription."""

    def __init__(self, env: Environment, lease: OwnLease, store: RequestStore, ownership: OwnerRegistry) -> None:
        self._env, self._lease, self._store = env, lease, store
        self._ownership = ownership
        self._finished = ExpiringCache[str, tuple[Caller, bytes]](inf, FINISHED_TTL_S, env.clock.monotonic)
        self._folds = ExpiringCache[str, _CachedFold](FOLDS_MAX)
        self._folding, self._loading = KeyedLock(), KeyedLock()
        self._stale_until = 0.0

    @property
    def stale(self) -> bool:
        """Whether what was just read may be out of date."""
        return self._lease.lapsed or self._env.clock.monotonic() < self._stale_until

    def _mark_stale(self) -> None:
        self._stale_until = self._env.clock.monotonic() + STALE_S

    async def get(self, task: str, caller: Caller, history_length: int | None = None, seen: int = 0) -> bytes:
        """Returns the Task as JSON text; see ``ports.TaskService.get``."""
        cached = self._finished.get(task)
        if cached is not None and cached[0] == caller:
            await memory.reserve(memory.json_cost(cached[1], memory.ANSWER_COPIES))
            return _with_history(cached[1], history_length)
        for _ in range(BEHIND_POLLS_MAX):
            seq, text, state = await self.snapshot(task, caller, history_length=history_length)
            if seq >= seen or state in TERMINAL_STATES:
                await memory.reserve(memory.json_cost(text, memory.ANSWER_COPIES))
                return text
            del text  # the event came from the owner, and this read from a voter that has not learned of it
            await asyncio.sleep(BEHIND_S)
        raise StoreUnavailable(
            f"task {task}: the reachable replicas are behind its owner", "ask again in a moment"
        )

    async def snapshot(
        self,
        task: str,
        caller: Caller,
        *,
        keep: bool = True,
        seen: TaskView | None = None,
        history_length: int | None = None,
    ) -> tuple[int, bytes, str]:
        """Returns (seq, Task as JSON text, state). ``keep`` caches a finished Task; ``seen`` saves a row read."""
        owner = self._ownership.owners.get(task)
        if owner is not None and owner.viewer.caller == caller and owner.viewer.in_memory:
            await memory.reserve(memory.ANSWER_COPIES * owner.journal.handoff.size)
        if (owner := self._ownership.owners.live(task)) is not None and owner.viewer.in_memory:
            viewer, seq = owner.viewer, owner.journal.handoff.tip.seq
            if viewer.caller != caller or owner.journal.handoff.state is State.REPLY:
                raise not_found(task)
            text, state = task_json(viewer.fold, history_length), viewer.fold.state
            if owner.journal.committed >= seq or await _commits_soon(owner.journal.written(seq)):
                confirmed = not self._lease.lapsed and self._store.may_act(task)
                certain = confirmed and self._env.clock.monotonic() > self._lease.claims_possible_until
                if not certain and state not in TERMINAL_STATES:
                    self._mark_stale()
                return seq, text, state
            del text
            # The store cannot be written, or another session owns the task: use the committed state.
        view = seen or await self._view_with_reservation(task, caller)
        if view.finished is not None:
            if keep:
                self._keep(task, caller, view.finished)
            row = await self._store.handoff_row(task)
            return row.voter.tip.seq if row else 0, _with_history(view.finished, history_length), view.task_state
        followed = await self._fold_with_retry(task)
        await memory.reserve(memory.ANSWER_COPIES * followed.size)
        if not followed.fold.exists:
            raise StoreUnavailable(
                f"task {task}: the reachable replicas are behind the other voters", "ask again in a moment"
            )
        running = view.state in _RUN_STATES and followed.fold.state not in ENDS_STREAM
        if running and followed.session == self._lease.session and not self._store.may_act(task):
            self._mark_stale()  # the successor's entries have not reached this host yet
        return followed.seq, task_json(followed.fold, history_length), followed.fold.state

    async def _view_with_reservation(self, task: str, caller: Caller) -> TaskView:
        """Returns the view row once the memory for sending its finished Task is reserved."""

        async def row() -> TaskView:
            async with self._loading(task):  # or many readers could each load a large one before any is counted
                return await self.visible(task, caller)

        return await memory.current().load(row, _cost)

    async def _fold_with_retry(self, task: str) -> _CachedFold:
        """Returns the fold of a task that has a row, retrying briefly if the journal lags behind that row."""
        followed = await self._fold_remote(task)
        for _ in range(AHEAD_POLLS_MAX):
            if followed.fold.exists:
                break
            await asyncio.sleep(AHEAD_S)
            followed = await self._fold_remote(task)
        return followed

    async def holder(self, task: str) -> Holder:
        """Returns the task's owner, as far as this sidecar knows."""
        if (owner := self._ownership.owners.live(task)) is not None:
            return holder_of(owner.journal.handoff)
        return (await self._fold_remote(task)).holder

    async def list(self, page: ViewPage, query: ListQuery) -> ListPage:
        """Returns the Tasks of a page that the caller may see: the first, and those that fit ``PAGE_BYTES``."""
        views, total, next_after = page
        one, several = asyncio.Lock(), asyncio.Semaphore(LISTED_AT_ONCE)
        tasks, sizes = dict[int, Json](), [0] * len(views)  # ``sizes`` is cut where the page ends

        async def listed(at: int, view: TaskView) -> None:
            # Unfinished tasks are read from their journals, possibly on other hosts. A finished Task that is not
            # in its row is large, so only one of those is loaded at a time.
            async with one if view.finished is None and view.state in FINAL else several:
                if at >= len(sizes):
                    return
                with memory.Reservation():
                    task = await self._list_item(view, Caller(view.tenant, view.principal), query)
            if at < len(sizes):
                tasks[at], sizes[at] = task, len(write(task))
            while len(sizes) > 1 and sum(sizes) > PAGE_BYTES:
                sizes.pop()
                tasks.pop(len(sizes), None)

        await asyncio.gather(*starmap(listed, enumerate(views)))
        if len(sizes) < len(views):
            next_after = views[len(sizes) - 1].status_at, views[len(sizes) - 1].task_id
        await memory.reserve(memory.ANSWER_COPIES * sum(sizes))
        newest = {tasks[at]["id"]: tasks[at] for at in reversed(range(len(sizes)))}  # an ended task may go on
        listed_tasks = [task for at in range(len(sizes)) if (task := tasks[at]) is newest[task["id"]]]
        return ListPage(listed_tasks, total - len(sizes) + len(listed_tasks), next_after)

    async def visible(self, task: str, caller: Caller, *, or_silent: bool = False) -> TaskView:
        """Returns the view row of a task that this caller may see; with ``or_silent``, also before its events.

        Raises:
            A2AFault: the task does not exist or belongs to another caller.
        """
        store = self._store
        view = await store.once_started(lambda: store.view(task))
        if view is None or (view.tenant, view.principal) != (caller.tenant, caller.principal):
            raise not_found(task)
        if not view.listed and view.state not in FINAL:
            # A voter gets the row only with the append after its commit, and the owner may have died in between.
            fold = (await self._fold_remote(task)).fold
            if fold.exists:
                context = parse(task_json(fold)).get("contextId", "")
                return replace(view, context_id=context, task_state=fold.state, listed=True)
        if not (view.listed or (or_silent and view.state not in FINAL)):
            raise not_found(task)
        return view

    async def locate(self, public: str, caller: Caller) -> str:
        """Returns the journal that shows a task under this id at the caller's endpoint; "" if there is none."""
        store = self._store

        async def find() -> TaskView | None:
            return await store.view(await journal_of(store, public))

        try:
            view = await store.once_started(find)
        except StoreUnavailable:
            view = None
            with suppress(TimeoutError):  # a replica that is cut off still serves what it has
                async with fair_timeout(FALLBACK_TIMEOUT_S):
                    view = await store.view(public)
            if view is None:
                raise
        if view is None:
            return ""
        is_elsewhere = view.tenant != caller.tenant and own_tenant(view.tenant) == own_tenant(caller.tenant)
        is_task = view.listed or view.state not in FINAL or await self.moved_to(view.task_id)
        return view.task_id if is_task and not is_elsewhere else ""

    async def moved_to(self, task: str) -> str:
        """Returns the task to which this one's first message was redirected, or "". It checks no access."""
        view = await self._store.view(task)
        if view is not None and not view.listed:
            async for entry in entries_of(self._store, task):
                if entry.kind is Kind.REPLY and entry.body is not None:
                    return str(parse_entry(entry, TerminalBody).get("elsewhere", {}).get("task", ""))
        return ""

    async def _list_item(self, view: TaskView, caller: Caller, query: ListQuery) -> Json:
        text = view.finished
        if text is None:
            seen = None if view.state in FINAL else view
            _, text, _ = await self.snapshot(view.task_id, caller, keep=False, seen=seen)
        task: Json = with_history(parse(text), query.history_length)
        if not query.include_artifacts:
            task = {name: value for name, value in task.items() if name != "artifacts"}
        return task

    async def _fold_remote(self, task: str) -> _CachedFold:
        """Returns the fold of a task that is owned elsewhere, continuing from the cached position."""
        async with self._folding(task):  # concurrent readers share one fold
            followed = self._folds.pop(task) or _CachedFold(TaskFold(), 0)
            async for more in read_pages(self._store, task, followed.seq):
                size = followed.size + sum(len(entry.body or b"") for entry in more)
                await memory.reserve(memory.ANSWER_COPIES * size)
                holder, last = advance(followed.holder, more), more[-1]
                followed = _CachedFold(refold(more, followed.fold), last.seq, size, holder, last.fence.session)
            self._folds.put(task, followed, followed.size, _cache_size(FOLDS_BYTES_MAX))
            return followed

    def _keep(self, task: str, caller: Caller, text: bytes) -> None:
        kept_max = _cache_size(FINISHED_BYTES_MAX)
        if len(text) <= kept_max // 8:
            self._finished.put(task, (caller, text), len(text), kept_max)


def _with_history(task: bytes, length: int | None) -> bytes:
    return task if length is None else write(with_history(parse(task), length))


def _cache_size(cache_bytes: int) -> int:
    """Returns a cache's size, reduced for a small memory budget."""
    return min(cache_bytes, memory.budget.limit // 16)


def _cost(view: TaskView) -> int:
    return memory.json_cost(view.finished or b"", memory.ANSWER_COPIES)


async def _commits_soon(written: Coroutine[Any, Any, bool]) -> bool:
    try:
        async with asyncio.timeout(COMMIT_WAIT_S):
            return await written
    except TimeoutError:
        return False
