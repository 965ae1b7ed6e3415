"""One task: its verified journal, and the values of its page."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import NamedTuple, TypeVar

import msgspec
import orjson

from bridge.a2a.protocol.extension import REVIEW
from bridge.a2a.task.journal_fold import FOLDED, message_of, refold
from bridge.calls.log import CallLog
from bridge.calls.stored.ledger import CallLedger, step_of
from bridge.entries import DispatchedBody, ResolvedBody, parse_entry
from bridge.forks.copies import possible_forks
from bridge.forks.retries import RETRY
from bridge.journal import Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.deadletter import settled_by
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.protection import LATE_TASK_KEY, LATE_USE_KEY, Protection
from bridge.steps.attribution import REFUSED_KEY
from bridge.workspace.steps import summary
from sidecar.base.errors import StoreError
from sidecar.base.ports import StoreInspector
from sidecar.base.records import Json
from sidecar.ops import evidence, timeline
from sidecar.ops.calls import CallView, call_log, whole_request
from sidecar.ops.history import UNREADABLE, History, text_of
from sidecar.ops.inspect import (
    MOVING,
    JournalReader,
    NoSuchTask,
    protection_of,
    read_verified,
    refusal_notice,
    resolve,
    stored_public_id,
)
from sidecar.ops.summary import Balance
from sidecar.ops.verify import Verdict, fold_valid_prefix, verify
from sidecar.ops.web.decisions import Decision, decisions_in
from sidecar.ops.web.deps import ClusterAccess
from sidecar.ops.web.index import Row

T = TypeVar("T")

LINES_PER_PAGE = 100
ITEMS_MAX = 50
_TASK_ID = re.compile(r"[\w.:-]{1,128}", re.ASCII)
_IDS = re.compile(rb'"(messageId|artifactId)"\s*:\s*("(?:[^"\\]|\\.)*")')


class Turn(NamedTuple):
    """A message of the ``client`` or the ``agent``, or an ``artifact`` with its name."""

    entry: int
    at: int
    role: str
    name: str
    text: str


def _conversation_of(entries: Sequence[Entry]) -> tuple[list[Turn], str]:
    """Returns a client's conversation with a task, and the task's A2A state. Replaced output is left out."""
    first: dict[tuple[str, str], Entry] = {}
    messages: list[Json | None] = []
    for entry in entries:
        if entry.body is None or (entry.kind not in FOLDED and entry.kind not in (Kind.INPUT, Kind.REPLY)):
            continue
        for name, value in _IDS.findall(entry.body):
            first.setdefault((name.decode(), orjson.loads(value)), entry)
        if entry.kind is Kind.DISPATCHED:
            messages.append(message_of(parse_entry(entry)))
        elif entry.kind in (Kind.INPUT, Kind.REPLY):
            body = parse_entry(entry)
            messages.append((body.get("event") or body).get("message"))
    task = refold(entries).task() or {}
    status = task.get("status", {})
    # An agent's copy of a client's message may differ in form, such as in the order of its data's members.
    sent = {message.get("messageId") for message in messages if message}
    for message in filter(None, [*(task.get("history") or ()), status.get("message")]):
        is_copy = message.get("role") != "ROLE_AGENT" and message.get("messageId") in sent
        if not (is_copy or REVIEW in (message.get("metadata") or ())):
            messages.append(message)

    def turn(holder: Json, id_name: str, role: str, separator: str) -> Turn:
        entry = first.get((id_name, holder.get(id_name, "")), entries[-1])
        name = holder.get("name") or holder.get("artifactId") or ""
        return Turn(entry.seq, entry.at, role, str(name), text_of(holder, separator))

    turns = [
        turn(each, "messageId", "agent" if each.get("role") == "ROLE_AGENT" else "client", "\n")
        for each in filter(None, messages)
    ]
    turns += (turn(each, "artifactId", "artifact", "") for each in task.get("artifacts") or ())
    return sorted(dict.fromkeys(turns), key=lambda each: each.entry), status.get("state", "")


class Line(NamedTuple):
    """One row of the journal's table: an entry, or consecutive events."""

    first: Entry
    last: Entry
    text: str
    failure: bool


class Question(NamedTuple):
    """The request that a review asks about, and its difference from an earlier one."""

    request: str
    difference: list[str]


def _readable(items: Callable[[TaskRecord], Iterator[T]]) -> Callable[[TaskRecord], list[T]]:
    """Makes a generator method return its first items, up to one that cannot be read."""

    def listed(record: TaskRecord) -> list[T]:
        found: list[T] = []
        with suppress(*UNREADABLE):
            found.extend(islice(items(record), ITEMS_MAX))
        return found

    return listed


class TaskRecord:
    """A task's journal at one moment, and what is derived from it. Build and read it outside the event loop."""

    def __init__(self, verdict: Verdict, entries: Sequence[Entry], context: str = "") -> None:
        self.verdict, self.entries, self.context = verdict, entries, context
        self.history, self.erased = History(entries), is_erased(entries)
        self.dispatched = DispatchedBody()
        self.forks: list[str] = []  # they begin without an entry in this journal, so each page looks them up
        self.refusal = ""  # likewise
        self.late_uses: dict[str, int] = {}  # likewise
        with suppress(*UNREADABLE):
            self.dispatched = parse_entry(entries[0], DispatchedBody)
        self.row = Row.from_entries(
            verdict.task, entries[-1].seq if entries else 0, entries, self.history, worker=self.history.is_worker
        )
        self.conversation: list[Turn] = []
        with suppress(*UNREADABLE):
            self.conversation, state = ([], "") if self.row.worker else _conversation_of(entries)
            self.row = msgspec.structs.replace(self.row, task_state=state)

    @cached_property
    def calls(self) -> CallLog:
        """The recorded calls. Their requests and answers are put together only for a ``CallView``."""
        return call_log(self.entries)

    @cached_property
    def questioned(self) -> dict[str, Question]:
        """The calls that the open review asks about, by step."""
        steps = (each["step"] for each in (self.row.review or {}).get("effects") or ())
        views = (CallView(self.calls, step) for step in islice(steps, ITEMS_MAX) if self.calls.find(step))
        return {
            each.row.step: Question(whole_request(each.request), each.difference if each.has_diff else [])
            for each in views
        }

    @cached_property
    @_readable
    def inputs(self) -> Iterator[tuple[str, str]]:
        """A worker's inputs, as a heading and a text."""
        yield "", _pretty(self.dispatched["intent"]["inputs"])

    @cached_property
    @_readable
    def outputs(self) -> Iterator[tuple[str, str]]:
        """A worker's result or last checkpoint, as a heading and a text."""
        if any(each.kind is Kind.COMPLETED for each in self.entries):
            yield "", _pretty(evidence.result_of(self.entries))
            return
        steps = (parse_entry(each) for each in reversed(self.entries) if each.kind is Kind.STEP and each.body)
        yield from islice((("last checkpoint", _pretty(each["state"])) for each in steps if "state" in each), 1)

    @cached_property
    @_readable
    def ids(self) -> Iterator[tuple[str, str]]:
        """The names under which the task is known elsewhere, each with its label."""
        yield "Last hash", self.verdict.tip.hash
        yield "Handoff", self.dispatched["handoff"]
        yield "Context", self.context or self.dispatched.get("context") or ""
        yield "Caller", self.dispatched["key"]["principal"]
        yield "Tenant", self.dispatched["key"]["tenant"]
        if traceparent := self.dispatched.get("trace"):
            yield "Trace", traceparent.split("-")[1]

    @cached_property
    def effects(self) -> list[Json]:
        """The last known state of each effect, whether a worker, an agent or the recording proxy reported it."""
        with suppress(*UNREADABLE):
            marks = [*evidence.receipts(self.entries), *evidence.effects(self.entries)]
            return [*{mark["step"]: mark for mark in marks}.values()]
        return []

    @cached_property
    def files(self) -> list[tuple[int, str, str]]:
        """The steps that have changed files, each with its moment and its paths."""
        return [(each["step"], each["when"], summary(each, 50)) for each in timeline.file_steps(self.entries)]

    @cached_property
    def relatives(self) -> list[tuple[str, str, str]]:
        """The task's parent, original and children, each as a heading, an id or "", and a description."""
        with suppress(*UNREADABLE):
            ledger, parent = CallLedger(), self.dispatched.get("parent")
            for entry in self.entries:
                if entry.kind is Kind.CALL and entry.body is not None:
                    ledger.apply(parse_entry(entry))
            found = [("Parent", parent.get("public") or parent["task"], step_of(parent["call"]))] if parent else []
            if fork := self.dispatched.get("fork"):
                heading = "Retry of" if RETRY in fork else "Fork of"
                found.append((heading, fork["task"], f"from its {fork['step']}" if "step" in fork else ""))
            return found + [
                ("Child", each["task"], f"{each['call']} {each['state']}") for each in ledger.child_tasks()
            ]
        return []

    @cached_property
    def _handoff(self) -> Handoff:
        return fold_valid_prefix(self.verdict.task, self.entries)[0]

    @property
    def protection(self) -> Protection | None:
        """What a re-run of the task would repeat."""
        return protection_of(self._handoff, self.entries, self.late_uses)

    @property
    def balance(self) -> list[tuple[str, str]]:
        """The lines of ``show`` about the task's calls and kills. A damaged journal has none."""
        if self.verdict.problems:
            return []
        balance = Balance(self._handoff, self.entries, self.history, self.calls.rows, self.protection)
        return [*balance.lines(ITEMS_MAX)]

    @cached_property
    def decisions(self) -> list[Decision]:
        """The last orders that operators have given about the task."""
        found: list[Decision] = []
        with suppress(*UNREADABLE):
            found.extend(decisions_in(self.entries))
        return found[-ITEMS_MAX:]

    @property
    def may_be_forked(self) -> bool:
        """Whether to offer a fork. The sidecar decides."""
        is_at_rest = self.row.ended or self.row.state in (State.SUSPENDED, State.REVIEW)
        return is_at_rest and not (self.row.worker or self.erased)

    @cached_property
    def decision(self) -> ResolvedBody:
        """The operator's decision about the ended task (``bridge.lifecycle.deadletter.settled_by``)."""
        with suppress(*UNREADABLE):
            return (settled_by(self.entries) if self.row.ended else None) or {}
        return {}

    def lines(self, which: str, before: int) -> tuple[list[Line], bool]:
        """Returns a page of the journal, newest first, and whether there are older entries.

        Args:
            which: ``all`` entries, ``failures`` only, or anything else for entries with repetition folded.
            before: the position at which the previous page ended; 0 for the first page.
        """
        runs, warnings = self.history.runs_at, timeline.warnings_of(self.entries)
        failures = {*self.history.failures, *warnings}
        entries = [each for each in self.entries if not before or each.seq < before]
        if which == "failures":
            entries = [each for each in entries if each.seq in failures]
        groups = list(timeline.groups(entries, everything=which in ("all", "failures")))
        lines = []
        for group in reversed(groups[-LINES_PER_PAGE:]):
            first, last = group[0], group[-1]
            texts = [timeline.describe(last, runs.get(last.seq, 0))]
            texts += (text for seq, text in warnings.items() if first.seq <= seq <= last.seq)
            lines.append(Line(first, last, "; ".join(texts), first.seq in failures))
        return lines, len(groups) > LINES_PER_PAGE


class TaskRecords:
    """Reads and verifies journals, two at a time, so that visitors cannot use up the process's threads."""

    def __init__(self, store: StoreInspector, cluster: ClusterAccess | None) -> None:
        self._store, self._cluster, self._turns = store, cluster, asyncio.Semaphore(2)

    async def read(self, name: str) -> TaskRecord:
        """Returns the task with this id, or with an id that starts so.

        Raises:
            NoSuchTask: there is no such task, or more than one.
        """
        async with self._turns:
            try:
                local = await asyncio.to_thread(self._read_locally, name)
            except NoSuchTask:
                task, context = name, ""
                with suppress(StoreError):
                    task = await self._cluster.journal_of(name) if self._cluster else name
                if not (entries := await self._fetch_from_peers(task, ())):
                    raise
            else:
                task, context = local.row.journal, local.context
                if (
                    local.erased
                    or local.verdict.problems
                    or not (entries := await self._fetch_from_peers(task, local.entries))
                ):
                    return local
            return await asyncio.to_thread(lambda: TaskRecord(verify(task, entries), entries, context))

    async def is_current(self, record: TaskRecord) -> bool:
        """Returns whether nothing has been added to a record's journal or removed from it."""
        task, seq = record.row.journal, record.row.seq
        row = await self._store.handoff_row(task)
        if row is not None and (row.voter.committed > seq or row.voter.purged != record.erased):
            return False
        return record.verdict.note != MOVING and not await self._next_entries(task, seq)

    async def forks(self, record: TaskRecord) -> list[str]:
        """Returns the ids of a task's forks."""
        found: dict[int, str] = {}
        with suppress(*UNREADABLE):
            for generation, task in possible_forks(record.dispatched, found) if record.may_be_forked else ():
                if await self._store.handoff_row(task) is not None or await self._next_entries(task, 0):
                    found[generation] = task  # noqa: PERF403 - the search reads it
        return [*found.values()]

    async def relatives(self, record: TaskRecord) -> list[tuple[str, str, str]]:
        """Returns ``TaskRecord.relatives`` with public ids."""
        links = await asyncio.to_thread(lambda: record.relatives)
        return [
            (heading, task and await stored_public_id(self._store, task), text) for heading, task, text in links
        ]

    async def refusal(self, record: TaskRecord) -> str:
        """Returns the notice of a refused effect that may be a task's, or ""."""
        return refusal_notice(await self._store.get_value(REFUSED_KEY + record.row.journal))

    async def late_uses(self, task: str) -> dict[str, int]:
        """See ``inspect.late_uses``."""
        keys = dict.fromkeys(await self._store.value_names(LATE_USE_KEY), LATE_USE_KEY) | {task: LATE_TASK_KEY}
        return {name: int(await self._store.get_value(key + name) or -1) for name, key in keys.items()}

    def _read_locally(self, name: str) -> TaskRecord:
        with asyncio.Runner() as runner:
            reader = JournalReader(self._store, runner)
            task = resolve(reader, name)
            view = reader.view(task)
            return TaskRecord(*read_verified(reader, task, tries=1), view.context_id if view else "")

    async def _fetch_from_peers(self, task: str, known: Sequence[Entry]) -> list[Entry]:
        """Returns the whole journal if other hosts have entries beyond ``known``, else []."""
        entries = [*known]
        while more := await self._next_entries(task, len(entries)):
            entries += more
        return entries if len(entries) > len(known) else []

    async def _next_entries(self, task: str, after: int) -> Sequence[Entry]:
        if self._cluster and _TASK_ID.fullmatch(task):
            with suppress(StoreError):  # without its peers, the console still shows what this host has
                return await self._cluster.entries(task, after)
        return ()


def _pretty(value: object) -> str:
    return json.dumps(json.loads(write(value)), indent=2, ensure_ascii=False)
