"""The list of all callers' tasks, with its filters and its summary.

No table holds a task's attempts or its last error, because the console must add no writes to a task. They are
folded from a few entries of each journal, and cached until the journal grows. A query reads the newest tasks
first, and stops when it has enough rows or has examined ``EXAMINED_MAX`` tasks. The summary examines
fewer, so that the first page takes the same time however large the store is.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from typing import Any, NamedTuple

import msgspec

from bridge.calls.spend import Cost
from bridge.consensus.placement import MEMBERS
from bridge.journal import Entry
from bridge.jsontext import write
from bridge.lifecycle.deadletter import dead_letter_info, settled_by
from bridge.lifecycle.public_ids import public_in
from bridge.lifecycle.states import FINAL, State
from bridge.lifecycle.summary import WORKING
from bridge.lifecycle.work import GROUP, PRINCIPAL
from sidecar.base.ports import StoreInspector
from sidecar.base.records import ScannedTask, TaskScan
from sidecar.base.util.caches import BoundedDict
from sidecar.ops.calls import call_log
from sidecar.ops.history import UNREADABLE, History
from sidecar.ops.timeline import short_state
from sidecar.ops.web.deps import PEER_REQUEST, ConsoleDeps
from sidecar.ops.web.hosts import Hosts

EXAMINED_MAX = 10_000
SUMMARY_TASKS = 1000
QUIET_S = 60
LOST_RUNS_STUCK = 3
_SCANNED_AT_ONCE, _FOLDED_AT_ONCE = 2000, 100
_ERROR_MAX = 500
_NOT_QUEUED = tuple(state for state in State if state is not State.QUEUED)
_QUEUE = "queue"  # not a view: the ids of all queued tasks, and the row of the oldest
_OWNED = (State.CLAIMED, State.RUNNING)
_FAILED = (State.FAILED, State.EXPIRED)
_WAITING_NAMES = ("input-required", "auth-required")
_UNFINISHED = tuple(each for each in State if each not in FINAL)

A2A_STATES: dict[str, tuple[State, ...]] = {
    **dict.fromkeys(("submitted", "working", *_WAITING_NAMES), _UNFINISHED),
    "completed": (State.COMPLETED, State.REPLY),
    "failed": _FAILED,
    "canceled": (State.CANCELED,),
    "rejected": (State.REJECTED,),
}
"""A2A's names of a task's states, each with the states that its handoff may be in."""


class Row(msgspec.Struct, frozen=True):
    """What lists show about one task. Most fields are those of ``History``.

    Attributes:
        task: the id that clients know.
        journal: the id of its journal.
        seq: the length of its journal.
        worker: it is a worker's handoff.
        dead_letter: ``dead_letter_info``, while no operator has settled it.
        stuck: the reason why it is stuck, or "".
        task_state: the state that its client was last shown, as A2A spells it, or "".
        spent, saved: see ``Spend``; None unless the query asked for prices.
    """

    task: str
    seq: int
    worker: bool
    title: str
    state: State
    owner: str
    attempts: int
    lost: int
    rescued: bool
    error: str
    began_at: int
    progress_at: int
    calls_saved: int
    model_calls_saved: int
    tokens_saved: int
    review: dict[str, Any] | None
    dead_letter: dict[str, Any] | None
    stuck: str = ""
    task_state: str = ""
    spent: Cost | None = None
    saved: Cost | None = None
    journal: str = ""

    @classmethod
    def from_entries(cls, task: str, seq: int, entries: Sequence[Entry], history: History, *, worker: bool) -> Row:
        """Returns the row for a journal or its milestones."""
        dead_letter = None
        if history.state in (State.FAILED, State.EXPIRED):
            with suppress(*UNREADABLE):
                first = entries[0]._replace(body=write({"group": GROUP if worker else ""}))  # it may be omitted
                dead_letter = None if settled_by(entries) else dead_letter_info([first, *entries[1:]])
        return cls(
            public_in(task, entries), seq, worker, history.title, history.state, history.owner, history.attempts,
            len(history.lost), history.rescued, history.error[:_ERROR_MAX], history.began_at,
            history.progress_at, history.calls_saved, history.model_calls_saved, history.tokens_saved,
            history.review, dead_letter, journal=task,
        )  # fmt: skip

    @property
    def state_name(self) -> str:
        """A2A's name for the task's state. A worker's handoff is no A2A task, and keeps its own."""
        if self.worker:
            return self.state
        if self.ended:
            return next(name for name, states in A2A_STATES.items() if self.state in states)
        shown = short_state(self.task_state)
        if self.state is State.SUSPENDED:
            return shown if shown in _WAITING_NAMES else "input-required"
        return shown if A2A_STATES.get(shown) is _UNFINISHED else "working" if self.attempts else "submitted"

    @property
    def ended(self) -> bool:
        """Whether the task is in a final state."""
        return self.state in FINAL


class View(NamedTuple):
    """A named filter: its predicate, and the conditions that the store can apply first."""

    label: str
    matches: Callable[[Row], object]
    unfinished: bool = False
    states: tuple[State, ...] = ()


VIEWS = {
    "all": View("All", lambda _: True),
    "open": View("Unfinished", lambda row: not row.ended, unfinished=True),
    "stuck": View("Stuck", lambda row: row.stuck, unfinished=True, states=_NOT_QUEUED),
    "rescued": View("Rescued", lambda row: row.rescued),
    "errors": View("With errors", lambda row: row.error),
    "review": View("", lambda row: row.review, unfinished=True, states=(State.REVIEW,)),
    "dead": View("", lambda row: row.dead_letter, states=_FAILED),
    "saved": View("", lambda row: row.rescued or row.calls_saved),
}


class Filter(msgspec.Struct, frozen=True):
    """A query: a key of ``VIEWS``, and further conditions.

    Attributes:
        q: the start of a task id, a context id, a message id, or text in a message.
        state: a key of ``A2A_STATES``, or a state of the handoff.
        attempts: the least number of attempts.
        quiet: the seconds without progress after which a task is stuck.
        limit: the number of rows wanted.
        examined: the most tasks to look at, if fewer than ``EXAMINED_MAX``.
        priced: the rows must have their costs.
        without: a state of the handoff to leave out.
    """

    show: str = "all"
    q: str = ""
    state: str = ""
    attempts: int = 0
    quiet: int = QUIET_S
    limit: int = EXAMINED_MAX
    examined: int = EXAMINED_MAX
    priced: bool = False
    without: str = ""


class QueryResult(msgspec.Struct):
    """The result of a query, newest task first.

    Attributes:
        more: there are more matches than the limit.
        partial: older tasks were not examined.
        silent: the voters that did not answer.
        queued: the ids of all queued tasks, if the query is about the queue.
    """

    rows: list[Row] = []
    more: bool = False
    partial: bool = False
    silent: list[str] = []
    queued: list[str] = []


class TaskIndex:
    """Answers queries from the local store and, where that holds only some tasks, from the other voters."""

    def __init__(self, deps: ConsoleDeps, store: StoreInspector, hosts: Hosts) -> None:
        self._cluster, self._store, self._overview, self._hosts = deps.cluster, store, store.overview(), hosts
        self._titles = BoundedDict[str, str](EXAMINED_MAX)
        self._idle_s = deps.config.front.idle_limit_s
        self._cache = BoundedDict[str, Row](3 * EXAMINED_MAX)

    async def find(self, wanted: Filter) -> QueryResult:
        """Returns the tasks that match."""
        found = await self._find_locally(wanted)
        replies = (
            await self._cluster.query_voters(PEER_REQUEST, msgspec.json.encode(wanted)) if self._cluster else {}
        )
        if not replies:
            return found
        parts = [found, *(msgspec.json.decode(each, type=QueryResult) for each in replies.values() if each)]
        copies = sorted((row for part in parts for row in part.rows), key=lambda row: row.seq)
        newest = {row.journal or row.task: row for row in copies}  # an older peer sends only ``task``
        rows = sorted(newest.values(), key=lambda row: (-row.began_at, row.task))
        return QueryResult(
            rows[: wanted.limit], len(rows) > wanted.limit or any(part.more for part in parts),
            any(part.partial for part in parts), [name for name, reply in replies.items() if not reply],
            [*{task for part in parts for task in part.queued}],
        )  # fmt: skip

    async def answer_peer(self, request: bytes) -> bytes:
        """Answers the query that another sidecar's ``find`` has sent."""
        return msgspec.json.encode(await self._find_locally(msgspec.json.decode(request, type=Filter)))

    async def summary(self, quiet_s: int) -> dict[str, Any]:
        """Returns the figures above the list. ``partial`` names those that older tasks may add to."""
        recent = await self.find(Filter(limit=SUMMARY_TASKS, examined=SUMMARY_TASKS, priced=True))
        active = await self.find(Filter("stuck", quiet=quiet_s, without=State.SUSPENDED))
        waiting = await self.find(Filter("stuck", state=State.SUSPENDED, examined=SUMMARY_TASKS))
        dead = await self.find(Filter("dead", examined=SUMMARY_TASKS))
        queue = await self.find(Filter(_QUEUE))
        stuck = {row.task: row for row in (*waiting.rows, *active.rows)}.values()
        limits = {"recent": recent.partial or recent.more, "stuck": active.partial or waiting.partial}
        limits |= {"review": active.partial, "dead": dead.partial}
        return {
            "stuck": len(stuck),
            "review": sum(bool(row.review) for row in stuck),
            "queued": len(queue.queued),
            "queued_since": min((row.began_at for row in queue.rows), default=0),
            "dead": len(dead.rows),
            "rescued": sum(row.rescued for row in recent.rows),
            "calls": sum(row.calls_saved for row in recent.rows),
            "model_calls": sum(row.model_calls_saved for row in recent.rows),
            "tokens": sum(row.tokens_saved for row in recent.rows),
            "spent": Cost.total(row.spent or Cost(unknown=1) for row in recent.rows),
            "saved": Cost.total(row.saved or Cost(unknown=row.model_calls_saved) for row in recent.rows),
            "partial": [name for name, is_partial in limits.items() if is_partial],
        }

    def with_stuck_reason(self, row: Row, *, owner_gone: bool, quiet_s: int = QUIET_S) -> Row:
        """Returns the row with the reason why its task is stuck now."""
        silent_s, reason = time.time() - row.progress_at / 1000, ""
        if row.state is State.REVIEW:
            reason = "waits for an operator"
        elif row.state is State.ORPHANED or (row.state in _OWNED and owner_gone):
            reason = "has no live owner"
        elif row.state in WORKING and row.lost >= LOST_RUNS_STUCK:
            reason = "keeps losing its runs"
        elif row.state in WORKING and silent_s >= quiet_s:
            reason = "makes no progress"
        elif row.state is State.SUSPENDED and 0 < self._idle_s <= silent_s:
            reason = "gets no reply"
        return msgspec.structs.replace(row, stuck=reason) if reason else row

    async def _find_locally(self, wanted: Filter) -> QueryResult:
        if wanted.show == _QUEUE:
            queued = await self._overview.scan(TaskScan(None, (State.QUEUED,)))
            oldest = await self._rows(sorted(queued)[:1], (), wanted)
            return QueryResult(oldest, queued=[each.task for each in queued])
        view, found, examined = VIEWS[wanted.show], QueryResult(), 0
        gone = await self._hosts.dead_sessions()
        async with aclosing(self._candidates(wanted, view)) as batches:
            async for batch in batches:
                if examined >= min(wanted.examined, EXAMINED_MAX):
                    found.partial = True
                    break
                examined += len(batch)
                found.rows += (
                    row
                    for row in await self._rows(batch, gone, wanted)
                    if view.matches(row)
                    and row.attempts >= wanted.attempts
                    and wanted.state in ("", row.state, row.state_name)
                )
                if len(found.rows) > wanted.limit:
                    found.rows, found.more = found.rows[: wanted.limit], True
                    break
        if not wanted.priced:  # the summary shows no titles
            found.rows = [await self._with_title(row) for row in found.rows]
        return found

    async def _with_title(self, row: Row) -> Row:
        """Reads a first message that is too large for the milestones."""
        if row.title:
            return row
        if (title := self._titles.get(row.journal)) is None:
            first = await self._store.entries(row.journal, 0, 1)
            title = self._titles[row.journal] = await asyncio.to_thread(lambda: History(first).title)
        return msgspec.structs.replace(row, title=title)

    async def _candidates(self, wanted: Filter, view: View) -> AsyncGenerator[list[ScannedTask]]:
        """Yields the tasks that the store finds, newest first. Each read is short, so none holds back the WAL."""
        named = A2A_STATES.get(wanted.state, (wanted.state,)) if wanted.state else State
        states = tuple(each for each in view.states or State if each in named and each != wanted.without)
        is_open = view.unfinished or {*states}.isdisjoint(FINAL)
        end = await self._overview.last_number() + 1 if states else 0
        # Only failed tasks have an index. For any others, a range of row ids bounds the read.
        span = end if {*states} <= {*_FAILED} and not wanted.q else _SCANNED_AT_ONCE
        maximum = min(wanted.examined, EXAMINED_MAX) + _FOLDED_AT_ONCE + 1
        while end > 0:
            numbers = None if is_open else range(max(0, end - span), end)
            scanned = await self._overview.scan(TaskScan(numbers, states, wanted.q, maximum))
            end = 0 if numbers is None else numbers.start
            tasks = sorted((each for each in scanned if each.task != MEMBERS), reverse=True)
            for start in range(0, len(tasks), _FOLDED_AT_ONCE):
                yield tasks[start : start + _FOLDED_AT_ONCE]

    async def _rows(self, tasks: Sequence[ScannedTask], gone: Collection[str], wanted: Filter) -> list[Row]:
        rows = {
            each.task: row
            for each in tasks
            if (row := self._cache.get(each.task))
            and (row.seq, row.task_state) == (each.seq, each.task_state or "")
            and (row.spent is not None or not wanted.priced)
        }
        if changed := [each for each in tasks if each.task not in rows]:
            journals = await self._overview.milestones([each.number for each in changed], with_usage=wanted.priced)
            folded = await asyncio.to_thread(_fold_rows, changed, journals, priced=wanted.priced)
            rows |= folded
            self._cache |= folded
        await asyncio.sleep(0)  # a long list must not hold up the sidecar's tasks
        return [
            self.with_stuck_reason(rows[each.task], owner_gone=each.session in gone, quiet_s=wanted.quiet)
            for each in tasks
        ]


def _fold_rows(tasks: Sequence[ScannedTask], journals: dict[int, list[Entry]], *, priced: bool) -> dict[str, Row]:
    rows = {}
    for each in tasks:
        entries = journals.get(each.number, [])
        row = Row.from_entries(each.task, each.seq, entries, History(entries), worker=each.principal == PRINCIPAL)
        row = msgspec.structs.replace(row, task_state=each.task_state or "")
        if priced:
            spend = call_log(entries).spend
            row = msgspec.structs.replace(row, spent=spend.spent, saved=spend.saved)
        rows[each.task] = row
    return rows
