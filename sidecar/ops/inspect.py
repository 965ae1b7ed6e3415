"""The read-only commands ``tasks``, ``show``, ``verify`` and ``export``.

They read from a ``JournalReader`` and write to the given streams, so tests need neither a process nor a terminal.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from heapq import merge
from typing import BinaryIO, TextIO

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, TASK_STATES
from bridge.calls.stored.ledger import step_of
from bridge.entries import DispatchedBody, parse_entry
from bridge.errors import BridgeError, BrokenChain
from bridge.forks.copies import possible_forks
from bridge.forks.retries import RETRY
from bridge.journal import NO_FENCE, Entry, Tip, tip_of, to_line
from bridge.jsontext import Json, write
from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.public_ids import public_in
from bridge.lifecycle.push import Outbox, Receiver
from bridge.lifecycle.states import FINAL, State
from bridge.lifecycle.work import is_worker_journal, task_of_work
from bridge.protection import LATE_TASK_KEY, LATE_USE_KEY, Protection, last_late_use
from bridge.steps.attribution import REFUSED_KEY
from bridge.workspace.steps import summary
from sidecar.base.errors import ConfigError, SidecarError, StoreCorrupt
from sidecar.base.ports import StoreInspector
from sidecar.base.records import Caller, ListQuery, SessionRow, TaskView
from sidecar.base.util.command_line import (
    BOLD,
    CONTROL,
    CYAN,
    GREEN,
    RED,
    YELLOW,
    counted,
    harmless,
    paint,
    visible,
)
from sidecar.ops.timeline import command_steps, day, file_steps, rows, short_state, timeline
from sidecar.ops.verify import Stored, Verdict, fold_valid_prefix, read_export, verify
from sidecar.runtime.agent_state.contexts import reply_key
from sidecar.runtime.agent_state.task_ids import journal_of, names_of, public_of

# -----------------------------------------------------------------------------------------------------------------
# Listing, display, verification and export of journals.


OK, PROBLEMS_FOUND = 0, 1
PREFIX_SHORTEST = 4
_ASSUMPTIONS_SHOWN = 5
_OUTPUT_LINES = 3
_LISTED_MAX = 10
_PAGE = 1000
_UNFINISHED = (
    "the file ends before the task does, so it cannot show whether later entries are missing (run `dhp-sidecar "
    "verify TASK` against the store to check)"
)
_REDACTED = "it is redacted: a test, and not the journal that was stored"
MOVING = "the task is being written, so its rows were not compared"
_MOVED_TRIES = 20
_COLOUR = re.compile(r"(\x1b\[[\d;]*m)")
_DIFF_COLOURS = {"@": CYAN, "-": RED, "+": GREEN}
_HANDOFF_PREFIX = re.compile(r"[0-9a-f]{8,64}")
_LISTS = "`dhp-sidecar tasks` lists the task ids"


async def stored_public_id(store: StoreInspector, journal: str) -> str:
    """Returns the id by which clients know a journal's task, even an erased one."""
    erased = await store.erased_entries(journal)
    return public_in(journal, erased) if erased else await public_of(store, journal)


class JournalReader:
    """Blocking, read-only access to a store's journals. ``runner`` runs the store's coroutines."""

    def __init__(self, reads: StoreInspector, runner: asyncio.Runner) -> None:
        self._reads, self._runner = reads, runner

    def views(self) -> Iterator[TaskView]:
        """Yields all callers' task views: first the tasks that ListTasks omits, then the rest, newest first."""
        for row in self._runner.run(self._reads.open_handoffs()):
            view = self._runner.run(self._reads.view(row.task))
            if view is not None and not view.listed:
                yield view
        for task in self._runner.run(self._reads.ended_work()):
            if (view := self.view(task)) is not None:
                yield view
        per_caller = [self._list_views(caller) for caller in self._runner.run(self._reads.callers())]
        yield from merge(*per_caller, key=lambda view: (view.status_at, view.task_id), reverse=True)

    def earlier_in_context(self, task: str) -> list[str]:
        """Returns the tasks of a task's conversation that began no later, oldest first."""
        view = self.view(task)
        if view is None or not view.context_id:
            return []
        caller = Caller(view.tenant, view.principal)
        views = self._list_views(caller, view.context_id)
        replies = self._runner.run(self._reads.keys(reply_key(caller, view.context_id)))  # no list has these
        began = {
            each: entry.at
            for each in {task, *(each.task_id for each in views), *(each.task_id for each in replies)}
            if (entry := self.first_entry(each))
        }
        return sorted(
            (each for each in began if each != task and began[each] <= began.get(task, 0)), key=began.__getitem__
        )

    def _list_views(self, caller: Caller, context: str | None = None) -> Iterator[TaskView]:
        query: ListQuery | None = ListQuery(context_id=context, page_size=100)
        while query is not None:
            views, _, after = self._runner.run(self._reads.list_tasks(query, caller))
            yield from views
            query = ListQuery(context_id=context, page_size=100, page_after=after) if after is not None else None

    def find(self, prefix: str) -> Sequence[str]:
        """Returns the task ids that start with a prefix, sorted."""
        found: list[str] = []
        if not prefix.isascii() or not prefix.isprintable():
            return found
        # Ids are sorted: everything that begins with the prefix follows the largest string before it.
        after = prefix[:-1] + chr(ord(prefix[-1]) - 1) + chr(0x10FFFF) if prefix else ""
        while True:
            page = self._runner.run(self._reads.task_ids(after, _PAGE))
            found.extend(task for task in page if task.startswith(prefix))
            if len(page) < _PAGE or page[-1] > prefix + chr(0x10FFFF):
                return found
            after = page[-1]

    def journal_of(self, task: str) -> str:
        """Returns the journal that shows a task under this public id, or else the id."""
        return self._runner.run(journal_of(self._reads, task))

    def public_of(self, journal: str) -> str:
        """Returns the id by which clients know a journal's task."""
        return self._runner.run(stored_public_id(self._reads, journal))

    @cached_property
    def _names(self) -> dict[str, str]:
        return names_of(self._runner.run(self._reads.named_keys()))

    def listed_as(self, journal: str) -> str:
        """Like ``public_of``, for many journals: it reads all names once."""
        return self._names.get(journal) or public_id(journal)

    def find_public(self, prefix: str) -> list[str]:
        """Returns the public ids of the tasks for which that id or the journal's starts with a prefix."""
        named = (journal for journal, public in self._names.items() if public.startswith(prefix))
        return sorted({*map(self.listed_as, (*self.find(prefix), *filter(self.find, named)))})

    def first_entry(self, task: str) -> Entry | None:
        """Returns a journal's first entry, or None if it has none that can be read."""
        with suppress(StoreCorrupt):
            return next(iter(self._runner.run(self._reads.entries(task, 0, 1))), None)
        return None

    def push_tasks(self) -> Iterator[str]:
        """Yields the ids of all tasks that have or had a push notification receiver."""
        after = ""
        while page := self._runner.run(self._reads.task_ids(after, _PAGE, with_receivers=True)):
            yield from page
            after = page[-1]

    def live_sessions(self, ttl_ms: int) -> list[SessionRow]:
        """Returns the sessions of the processes that use the store now."""
        sessions = self._runner.run(self._reads.overview().sessions(ttl_ms))
        return [row for row, is_alive in sessions if is_alive]

    def value(self, name: str) -> str | None:
        """Returns a stored value, or None."""
        return self._runner.run(self._reads.get_value(name))

    def value_names(self, prefix: str) -> set[str]:
        """Returns the names of the stored values that start with a prefix, without it."""
        return self._runner.run(self._reads.value_names(prefix))

    def view(self, task: str) -> TaskView | None:
        """Returns a task's view, or None."""
        return self._runner.run(self._reads.view(task))

    def tip(self, task: str) -> Tip | None:
        """Returns the end of the journal's committed part as the store recorded it."""
        row = self._runner.run(self._reads.handoff_row(task))
        if row is None or row.voter.committed >= row.voter.tip.seq:
            return None if row is None else row.voter.tip
        committed = row.voter.committed
        last = self._runner.run(self._reads.entries(task, committed - 1, 1)) if committed else []
        if row.voter.purged:  # erased before this replica learned that its last entry was committed
            last = list(self._runner.run(self._reads.erased_entries(task)))[-1:]
        return tip_of(task, last) if last or not committed else Tip(NO_FENCE, committed, "")

    def shown_seq(self, task: str) -> int:
        """Returns the journal position of a task's view, or 0 if unknown."""
        row = self._runner.run(self._reads.handoff_row(task))
        return row.shown_seq if row is not None else 0

    def entries(self, task: str) -> Sequence[Entry]:
        """Returns a task's whole committed journal, or the remaining entries if it was erased.

        Raises:
            BrokenChain: a stored row is not a valid entry.
        """
        entries: list[Entry] = []
        while True:
            after = entries[-1].seq if entries else 0
            try:
                page = self._runner.run(self._reads.entries(task, after, _PAGE))
            except StoreCorrupt as error:
                raise BrokenChain(
                    after + 1, f"this entry or a later one cannot be read: {error.message}"
                ) from error
            entries.extend(page)
            if len(page) < _PAGE:
                return entries or self._runner.run(self._reads.erased_entries(task))


class NoSuchTask(SidecarError):
    """A task id prefix matches no journal, or more than one."""

    code = "no_such_task"


class Unreadable(SidecarError):
    """The data stored for a task cannot be read as a journal."""

    code = "unreadable_journal"


@dataclass(frozen=True, slots=True)
class CommandOutput:
    """A command's output streams and format.

    Attributes:
        out: the stream for text.
        raw: the stream for bytes that must be written unchanged.
        json: print JSON instead of text.
    """

    out: TextIO
    raw: BinaryIO
    colour: bool = False
    json: bool = False

    @property
    def is_for_a_person(self) -> bool:
        """Whether this is text in a terminal. Programs rely on the form of all other output."""
        return not self.json and self.out.isatty()

    def line(self, text: str = "") -> None:
        """Writes one line of text. Control characters are escaped, apart from colours if those are on."""
        parts = _COLOUR.split(text) if self.colour else [text]
        self.out.write("".join(each if at % 2 else harmless(each) for at, each in enumerate(parts)) + "\n")

    def paint(self, text: str, colour: str) -> str:
        """Returns the text in a colour, if colours are on."""
        return paint(text, colour, on=self.colour)

    def table(self, rows: Sequence[tuple[Sequence[str], str]]) -> None:
        """Writes rows of cells in fitted columns, each row in its colour."""
        widths = [max(map(len, column)) for column in zip(*(cells for cells, _ in rows), strict=True)]
        for cells, colour in rows:
            self.line(self.paint("  ".join(map(str.ljust, cells, widths)).rstrip(), colour))

    def quote(self, text: str, *, is_diff: bool = False, longest: int = sys.maxsize) -> None:
        """Writes untrusted text. It is indented, so that it cannot pass for a heading, and sets no colours."""
        for line in text.expandtabs(4).split("\n"):
            shown = harmless(line[:longest]) + "…" * (len(line) > longest)
            self.line("    " + self.paint(shown, _DIFF_COLOURS.get(line[:1], "") if is_diff else ""))

    def object(self, value: object) -> None:
        """Writes one JSON value on a line."""
        self.out.write(_escape_controls(write(value).decode()) + "\n")

    def records(self, lines: Iterable[bytes]) -> None:
        """Writes lines of JSON. Only a terminal gets them escaped, because hashes cover the exact bytes."""
        for line in lines:
            shown = _escape_controls(line.decode(errors="replace")).encode() if self.raw.isatty() else line
            self.raw.write(shown + b"\n")
        self.raw.flush()


def _escape_controls(json: str) -> str:
    return CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", json)


def resolve(reader: JournalReader, prefix: str) -> str:
    """Returns the journal of the one task whose id, journal's id or handoff id starts with ``prefix``.

    Raises:
        NoSuchTask: the prefix is too short, or matches no task or several.
    """
    if (journal := reader.journal_of(prefix)) in reader.find(journal):
        return journal
    found = reader.find_public(prefix) or _find_as_printed(reader, prefix)
    if found and len(prefix) < min(PREFIX_SHORTEST, len(found[0])):
        raise NoSuchTask(f"{prefix!r} is too short: at least four characters of the id are needed", _LISTS)
    if not found:
        raise NoSuchTask(f"no task's id begins with {prefix!r}", _LISTS)
    if len(found) > 1:
        listed = ", ".join(map(_id, found[:_LISTED_MAX])) + (", …" if len(found) > _LISTED_MAX else "")
        raise NoSuchTask(f"{prefix!r} is ambiguous: it matches {len(found)} task ids", listed)
    return reader.journal_of(found[0])


def _find_as_printed(reader: JournalReader, text: str) -> Sequence[str]:
    """Finds the tasks for an id that was copied from our output: shortened, escaped, or that of the handoff."""
    text = text.strip().rstrip(".…:,").removeprefix("task ").removeprefix("handoff ")
    if not text:
        return ()
    if not text.isascii() or "\\" in text:
        return [task for task in reader.find_public("") if task.startswith(text) or _id(task).startswith(text)]
    if found := reader.find_public(text) or reader.find_public(text := text.lower()):
        return found
    if not _HANDOFF_PREFIX.fullmatch(text):
        return ()
    # Only a worker's whole handoff id gives its task id. No index has the others, so each first entry is read.
    return reader.find(task_of_work(text)) or [
        task for task in reader.find("") if _handoff_of(reader.first_entry(task)).startswith(text)
    ]


def _handoff_of(first: Entry | None) -> str:
    try:
        return str(parse_entry(first, DispatchedBody)["handoff"]) if first is not None and first.body else ""
    except (BridgeError, ValueError, LookupError, TypeError):
        return ""


def _id(task: str) -> str:
    """Returns a task id for a terminal. An agent or a client may have chosen it."""
    return visible(task, sys.maxsize)


def tasks(
    reader: JournalReader, screen: CommandOutput, *, limit: int, state: str = "", idle_before: int | None = None
) -> int:
    """Lists tasks, newest first; with ``idle_before``, only tasks waiting for their client since before that time.

    Raises:
        ConfigError: ``state`` is neither a handoff state nor a task state.
    """
    handoffs = [str(each) for each in State if each is not State.ABSENT]
    of_tasks = [short_state(each) for each in TASK_STATES]
    requested, state = state, _state_named(state, (*TASK_STATES, *handoffs, *of_tasks))
    if requested and not state:
        raise ConfigError(
            f"--state {requested!r} is not a known state",
            f"handoff states: {', '.join(handoffs)}; task states: {', '.join(of_tasks)}",
        )
    shown = 0
    for view in reader.views():
        task_state = short_state(view.task_state) or "-"
        if state and state not in (view.state, task_state, view.task_state):
            continue
        if idle_before is not None and not (_idles(view) and view.status_at < idle_before):
            continue
        if shown == limit:
            if not screen.json:
                screen.line(f"… and more: --limit {limit * 2}")
            break
        shown += 1
        if screen.json:
            screen.object(
                {
                    "task": reader.listed_as(view.task_id),
                    "context": view.context_id,
                    "state": view.state,
                    "task_state": view.task_state,
                    "status_at": day(view.status_at).replace(" ", "T"),
                    "tenant": view.tenant,
                    "principal": view.principal,
                    "listed": view.listed,
                }
            )
            continue
        if shown == 1:
            screen.line(screen.paint(f"{'TASK':<36}  {'HANDOFF':<10}  {'TASK STATE':<14}  SINCE", BOLD))
        colour = {"completed": GREEN, "failed": RED, "review": RED, "orphaned": YELLOW}.get(view.state, "")
        handoff = screen.paint(f"{view.state:<10}", colour)
        screen.line(
            f"{_id(reader.listed_as(view.task_id)):<36}  {handoff}  {task_state:<14}  {day(view.status_at)}"
        )
    if not shown and not screen.json:
        screen.line("no tasks")
    return OK


def _state_named(text: str, known: Sequence[str]) -> str:
    """Returns the known state that the text names, in any case and with any separator; "" if there is none."""

    def plain(name: str) -> str:
        return re.sub(r"[\W_]", "", name.lower()).replace("cancelled", "canceled")

    return next((each for each in known if plain(each) == plain(text)), "")


def _idles(view: TaskView) -> bool:
    """Returns whether the task waits for its client's input or authorisation."""
    return view.state == State.SUSPENDED or (view.state, view.task_state) == (State.RUNNING, AUTH_REQUIRED)


def _print_commands(screen: CommandOutput, commands: Iterable[Json], *, everything: bool) -> None:
    for each in commands:
        screen.line(visible(f"command {each['step']}: {each['command']} ({each['end']})", 300))
        if lines := each.get("output", "").rstrip().splitlines():
            shown = lines if everything or len(lines) <= _OUTPUT_LINES else ["…", *lines[-_OUTPUT_LINES:]]
            screen.quote("\n".join(shown), longest=sys.maxsize if everything else 200)


def _print_verdict(screen: CommandOutput, protection: Protection, refusal: str, *, everything: bool) -> None:
    if refusal:
        screen.line(screen.paint(refusal, RED))
    screen.line(f"verdict: {protection.headline}")
    assumed = protection.assumptions
    if not everything and (more := len(assumed[_ASSUMPTIONS_SHOWN:])):
        assumed[_ASSUMPTIONS_SHOWN:] = [f"and {more} more, which --all lists"]
    for text in (*protection.lines, *protection.ways, *assumed, protection.system_check):
        screen.line(f"  {visible(text, 2000)}")


def show(
    reader: JournalReader,
    screen: CommandOutput,
    prefix: str,
    *,
    everything: bool = False,
    more: Json | None = None,
) -> int:
    """Prints one journal as a timeline. Its JSON form also has the members of ``more``."""
    task = resolve(reader, prefix)
    entries = read_journal(reader, task)
    handoff, problems = fold_valid_prefix(task, entries)
    public, children = public_in(task, entries), handoff.calls.child_tasks() if handoff.calls else []
    parent, original = (_link(reader, each) for each in (handoff.dispatched.get("parent"), handoff.fork))
    files, commands = (file_steps(entries), command_steps(entries)) if handoff.calls else ([], [])
    forks, protection = _forks(reader, handoff), protection_of(handoff, entries, late_uses(reader, task))
    refusal = refusal_notice(reader.value(REFUSED_KEY + task))
    if screen.json:
        screen.object(
            {
                "task": public,
                "handoff": handoff.handoff_id,
                "state": str(handoff.state),
                "owner": handoff.owner,
                "fence": handoff.fence.n,
                "attempts": handoff.attempts,
                "cut": handoff.cut,
                "hash": handoff.tip.hash,
                "wrong": problems or None,
                **({"protection": protection.as_json()} if protection else {}),
                **({"refused_effect": refusal} if refusal else {}),
                **({"calls": handoff.calls.totals()} if handoff.calls else {}),
                **({"parent": parent} if parent else {}),
                **({"children": children} if children else {}),
                **({"fork_of": original} if original else {}),
                **({"follows": follows} if (follows := handoff.dispatched.get("follows")) else {}),
                **({"forks": forks} if forks else {}),
                **({"files": files} if files else {}),
                **({"commands": commands} if commands else {}),
                **(more or {}),
                "entries": rows(entries),
            }
        )
        return PROBLEMS_FOUND if problems else OK
    began = f", began {day(entries[0].at)}" if entries else ""
    size = counted(len(entries), "entry", "entries")
    runs = "content erased" if is_erased(entries) else counted(handoff.attempts, "run")
    screen.line(f"{screen.paint('task', BOLD)} {_id(public)}")
    screen.line(
        f"{handoff.state}{began}, {size}, {runs}, owner {handoff.owner or 'none'} at fence {handoff.fence.n}"
    )
    if (calls := handoff.calls) is not None and (calls.sent or calls.replayed):
        tokens = f"{calls.tokens:,} spent, {calls.saved_tokens:,} saved"
        screen.line(
            f"calls: {calls.sent:,} sent, {calls.recorded:,} recorded, {calls.replayed:,} replayed, "
            f"{calls.missed:,} missed; tokens: {tokens if calls.tokens or calls.saved_tokens else 'unknown'}"
        )
    if protection is not None:
        _print_verdict(screen, protection, refusal, everything=everything)
    for text in relatives(reader, handoff):
        screen.line(text)
    _print_commands(screen, commands, everything=everything)
    for step in files:
        paths = summary(step, sys.maxsize if everything else _LISTED_MAX)
        screen.line(visible(f"files at step {step['step']}, {step['when']}: {paths}", sys.maxsize))
    screen.line()
    lines = [*timeline(entries, colour=screen.colour, everything=everything)]
    for text in lines:
        screen.line(text)
    if protection is not None and screen.out.isatty() and len(lines) > shutil.get_terminal_size().lines // 2:
        screen.line()  # the first one may have scrolled away
        _print_verdict(screen, protection, refusal, everything=everything)
    if problems:
        screen.line()
        screen.line(screen.paint(f"WRONG  {problems}", RED))
    return PROBLEMS_FOUND if problems else OK


def _link(reader: JournalReader, link: Json | None) -> Json | None:
    """Returns a reference to another task with that task's public id."""
    if not (isinstance(link, dict) and link):
        return None
    task = link.get("public") or reader.public_of(link["task"])
    return {name: value for name, value in link.items() if name != "public"} | {"task": task}


def relatives(reader: JournalReader, handoff: Handoff) -> Iterator[str]:
    """Yields a line for a task's parent, its original, and each of its forks and children."""
    if parent := _link(reader, handoff.dispatched.get("parent")):
        yield f"parent: {_id(parent['task'])} ({step_of(parent['call'])})"
    if handoff.fork:
        start = f", from its {visible(handoff.fork['step'])}" if "step" in handoff.fork else ""
        original = _id(reader.public_of(handoff.fork["task"]))
        yield f"{RETRY if RETRY in handoff.fork else 'fork'} of: {original}{start}"
    if earlier := handoff.dispatched.get("follows"):
        yield f"its messages before this one: dhp-sidecar show {_id(earlier)}"
    for fork in _forks(reader, handoff):
        yield f"forked as: {fork}"
    for child in handoff.calls.child_tasks() if handoff.calls else ():
        name = child["task"] or "id not known"
        yield visible(f"child: {name} {child['state']} ({child['step']}, {child['call']})", 300)


def refusal_notice(at: str | None) -> str:
    """Returns the notice for a task's value under ``REFUSED_KEY``, or "" if it has none."""
    if not at:
        return ""
    return f"an effect that may be this task's was refused, first at {day(int(at))}; the log names its target"


def late_uses(reader: JournalReader, task: str) -> dict[str, int]:
    """Returns the times under ``LATE_USE_KEY`` by program, and a task's own by its id."""
    keys = dict.fromkeys(reader.value_names(LATE_USE_KEY), LATE_USE_KEY) | {task: LATE_TASK_KEY}
    return {name: int(reader.value(key + name) or -1) for name, key in keys.items()}


def protection_of(
    handoff: Handoff, entries: Sequence[Entry], late: Mapping[str, int] | None = None
) -> Protection | None:
    """Returns a task's verdict. A worker's handoff, an erased task and a damaged journal have none."""
    is_whole = bool(entries) and handoff.tip.seq == len(entries)
    if not is_whole or is_erased(entries) or is_worker_journal(entries):
        return None
    return Protection.of(handoff, has_late_use=entries[0].at <= last_late_use(handoff, late or {}))


def _forks(reader: JournalReader, handoff: Handoff) -> list[str]:
    found: dict[int, str] = {}
    for generation, task in possible_forks(handoff.dispatched, found) if "key" in handoff.dispatched else ():
        found |= {generation: task} if reader.first_entry(task) else {}
    return [*found.values()]


def export(reader: JournalReader, screen: CommandOutput, prefix: str) -> int:
    """Writes one journal as JSON Lines, which ``verify --file`` can check without the store."""
    task = resolve(reader, prefix)
    screen.records(lines_of(task, read_journal(reader, task)))
    return OK


def lines_of(task: str, entries: Sequence[Entry], *, redacted: bool = False) -> Iterator[bytes]:
    """Returns the lines of a journal's export."""
    public = public_in(task, entries)
    return (to_line(task, entry, redacted=redacted, public=public) for entry in entries)


def verify_store(reader: JournalReader, screen: CommandOutput, prefix: str = "") -> int:
    """Verifies one journal of a store, or all of them, including their task views."""
    chosen = [resolve(reader, prefix)] if prefix else reader.find("")
    if not chosen and not screen.json:
        screen.line("no tasks")
    verdicts = ((task, verdict_of(reader, task)) for task in chosen)
    # A task's retention period may end after it was listed.
    kept = (each for task, each in verdicts if each.entries or reader.find(task))
    return _report(screen, kept, [], "chain, transitions and views hold")


def verify_export(screen: CommandOutput, lines: Iterable[bytes]) -> int:
    """Verifies every journal in an export file."""
    export = read_export(lines)
    problems = export.problems or ([] if export.journals else ["the file holds no journal"])
    found = (
        verify(task, entries, unreadable=_REDACTED if task in export.redacted else "")
        for task, entries in export.journals.items()
    )
    verdicts = (
        each if each.problems or each.state in FINAL else replace(each, note=_UNFINISHED) for each in found
    )
    return _report(screen, verdicts, problems, "chain and transitions hold")


def read_journal(reader: JournalReader, task: str) -> Sequence[Entry]:
    """Returns a task's journal, or raises ``Unreadable``."""
    try:
        return reader.entries(task)
    except BridgeError as error:
        raise Unreadable(
            f"task {reader.listed_as(task)}: {error}", "`dhp-sidecar verify` checks the other journals"
        ) from error


def verdict_of(reader: JournalReader, task: str) -> Verdict:
    """Verifies one journal of a store against the rows stored with it."""
    return read_verified(reader, task)[0]


def read_verified(reader: JournalReader, task: str, tries: int = _MOVED_TRIES) -> tuple[Verdict, Sequence[Entry]]:
    """Returns ``verdict_of`` and the entries that it is about, which are none if they cannot be read."""
    # A running task may advance between reads. The view and the journal match only if the tip did not move.
    entries: Sequence[Entry] = ()
    for _ in range(tries):
        tip, view, shown_seq = reader.tip(task), reader.view(task), reader.shown_seq(task)
        try:
            entries = reader.entries(task)
        except BridgeError as error:
            return replace(verify(task, (), unreadable=str(error)), public=reader.listed_as(task)), ()
        if reader.tip(task) == tip:
            return verify(task, entries, Stored(view, tip, shown_seq)), entries
    return replace(verify(task, entries), note=MOVING), entries


def _report(screen: CommandOutput, verdicts: Iterable[Verdict], problems: Sequence[str], success_text: str) -> int:
    journals = entries = bad = 0
    for verdict in verdicts:
        journals, entries, bad = journals + 1, entries + verdict.entries, bad + bool(verdict.problems)
        if screen.json:
            screen.object(verdict.as_json())
            continue
        mark = screen.paint("WRONG", RED) if verdict.problems else screen.paint("ok   ", GREEN)
        size = counted(verdict.entries, "entry", "entries")
        screen.line(f"{mark}  {_id(verdict.public)}  {verdict.state}, {size}, fence {verdict.tip.fence.n}")
        screen.line(f"       {verdict.tip.hash}")
        for problem in filter(None, (*verdict.problems, verdict.note)):
            screen.line(f"       {problem}")
    for problem in problems:
        if screen.json:
            screen.object({"ok": False, "wrong": [problem]})
        else:
            screen.line(f"{screen.paint('WRONG', RED)}  {problem}")
    if not screen.json and journals:
        found = f"{bad} of them wrong" if bad else success_text
        screen.line(f"{counted(journals, 'journal')}, {counted(entries, 'entry', 'entries')}: {found}")
    return PROBLEMS_FOUND if bad or problems else OK


# -----------------------------------------------------------------------------------------------------------------
# The ``dhp-sidecar tasks --untold`` command, which lists undelivered push notifications.
#
# A failing webhook blocks nothing and is eventually abandoned, so an operator would not otherwise notice it. The
# task's journal keeps only the last failure reason.


def list_undelivered(reader: JournalReader, screen: CommandOutput) -> int:
    """Lists every push notification receiver that has undelivered events, with the reason."""
    found = 0
    for task in reader.push_tasks():
        try:
            outbox = Handoff.fold(task, reader.entries(task)).push or Outbox()
        except BridgeError as error:
            screen.line(f"{_id(reader.listed_as(task))}  cannot be read, see `dhp-sidecar verify`: {error}")
            continue
        for receiver in outbox.receivers.values():
            if receiver.after < outbox.shown:
                found += 1
                _write(screen, reader.listed_as(task), receiver, outbox)
    if not found and not screen.json:
        screen.line("no undelivered notifications")
    return OK


def _write(screen: CommandOutput, task: str, receiver: Receiver, outbox: Outbox) -> None:
    waits = receiver in outbox.pending_receivers
    if screen.json:
        screen.object(
            {
                "task": task,
                "receiver": receiver.id,
                "host": receiver.host,
                "after": receiver.after,
                "shown": outbox.shown,
                "given_up": not waits,
                "reason": receiver.lost or None,
            }
        )
        return
    label = screen.paint("waits   ", YELLOW) if waits else screen.paint("given up", RED)
    reason = f": {visible(receiver.lost)}" if receiver.lost else ""
    has = f"has received events up to {receiver.after} of {outbox.shown}"
    screen.line(f"{_id(task)}  {label}  {visible(receiver.host, 40)} ({visible(receiver.id, 40)}) {has}{reason}")
