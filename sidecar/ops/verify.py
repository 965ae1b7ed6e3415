"""Verification of a journal and of the rows derived from it.

The hash chain, every transition, the envelope's ids, every body and the resulting Task are checked by the rules of
``bridge``. The task view and the final Task are then rebuilt and compared with the stored ones. Verification is
read-only and also works on an export, without a store.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, BinaryIO

from bridge.a2a.task.fold import TaskFold, task_json
from bridge.a2a.task.journal_fold import refold
from bridge.consensus.placement import MEMBERS
from bridge.entries import VotersBody, parse_entry
from bridge.errors import BridgeError
from bridge.journal import REDACTED_LINE, Entry, Kind, Tip, from_line, genesis
from bridge.jsontext import parse
from bridge.lifecycle.envelope import verify_envelope
from bridge.lifecycle.erasure import erased_by, is_erased, outline
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.public_ids import public_in
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work, is_worker_journal
from sidecar.base.records import Caller, TaskView
from sidecar.base.util import text_files
from sidecar.base.util.command_line import visible
from sidecar.ops.timeline import day
from sidecar.runtime.journals.views import UNLOAD_BYTES, row_of


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of verifying one journal.

    Attributes:
        entries: the number of valid entries, counted from the first.
        state: the handoff's state after those entries.
        tip: the end of those entries. Two copies of a journal are compared by its hash.
        problems: descriptions of the problems found; empty if the journal is valid.
        note: a caveat about anything that could not be checked.
        public: the id that clients know; ``task`` is the journal's.
    """

    task: str
    entries: int
    state: State
    tip: Tip
    problems: tuple[str, ...] = ()
    note: str = ""
    public: str = field(default="", kw_only=True)

    def as_json(self) -> dict[str, Any]:
        """Returns the verdict as an object for ``verify --json``."""
        return {
            "task": self.public or self.task,
            "ok": not self.problems,
            "entries": self.entries,
            "state": str(self.state),
            "fence": self.tip.fence.n,
            "hash": self.tip.hash,
            "wrong": list(self.problems),
            "note": self.note or None,
        }


@dataclass(frozen=True, slots=True)
class Stored:
    """The data that a store keeps alongside a journal.

    Attributes:
        tip: the recorded end of the journal, which reveals missing trailing entries.
        shown_seq: the journal position of the task view. A single voter writes the view with the entries; a voter
            in a cluster may receive it later, or never.
    """

    view: TaskView | None
    tip: Tip | None
    shown_seq: int = 0


@dataclass(slots=True)
class Export:
    """The parsed content of an export file.

    Attributes:
        journals: the entries by task id, in file order.
        problems: one message for each line that is not a valid entry.
        redacted: the tasks that ``export --redact`` has rewritten.
    """

    journals: dict[str, list[Entry]] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    redacted: set[str] = field(default_factory=set)


def export_lines(file: BinaryIO) -> list[bytes]:
    """Returns the lines of an export. Raises OSError."""
    return [line.strip() for line in text_files.decoded(file.read()).encode().splitlines()]


def read_export(lines: Iterable[bytes]) -> Export:
    """Parses an export file. Unreadable lines are reported, not skipped."""
    export = Export()
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        is_redacted = line.startswith(REDACTED_LINE)
        try:
            task, entry = from_line(b"{" + line[len(REDACTED_LINE) :] if is_redacted else line)
        except BridgeError as error:
            export.problems.append(f"line {number}: {error}")
            continue
        export.journals.setdefault(task, []).append(entry)
        export.redacted.update([task] if is_redacted else ())
    return export


def verify(task: str, entries: Sequence[Entry], stored: Stored | None = None, *, unreadable: str = "") -> Verdict:
    """Verifies one journal.

    ``stored`` is None for an export. ``unreadable`` is the error message if the entries could not be read.
    """
    if unreadable:
        return _verdict(Handoff.absent(task), unreadable)
    if is_erased(entries):
        return _verify_erased(task, entries, stored)
    found = replace(_verify_journal(task, entries, stored), public=public_in(task, entries))
    return found if found.problems or found.note else replace(found, note=_forced_change_warning(entries))


def fold_valid_prefix(task: str, entries: Sequence[Entry]) -> tuple[Handoff, str]:
    """Folds a journal, erased or not, up to its first invalid entry. Returns the handoff and the error, or ""."""
    handoff = Handoff.absent(task)
    try:
        if is_erased(entries):
            return outline(task, entries), ""
        for entry in entries:
            handoff.apply(entry)
    except BridgeError as error:
        return handoff, str(error)
    return handoff, ""


def _verify_erased(task: str, entries: Sequence[Entry], stored: Stored | None) -> Verdict:
    handoff, problems = fold_valid_prefix(task, entries)
    if problems:
        return _verdict(handoff, problems)
    author = "; this copy does not say by whom"
    if erasure := erased_by(entries):
        operator, at_ms = erasure
        author = f"by {visible(operator)} at {day(at_ms)}"
    found = _verdict(handoff, *_cut_off(handoff, stored))
    return replace(
        found, note=f"its content was erased {author}: hashes, order and transitions hold".replace(" ;", ";")
    )


def _forced_change_warning(entries: Sequence[Entry]) -> str:
    """Returns a warning if a forced voter change may have lost committed entries, otherwise ""."""
    for entry in entries:
        if entry.kind is Kind.VOTERS and (body := parse_entry(entry, VotersBody)).get("forced"):
            author = visible(str(body["forced"]))
            return (
                f"entry {entry.seq} was forced by {author}: a majority was lost, so entries just before it may be "
                "missing"
            )
    return ""


def _verify_journal(task: str, entries: Sequence[Entry], stored: Stored | None) -> Verdict:
    handoff = Handoff.absent(task)
    try:
        for entry in entries:
            handoff.apply(entry)
        if not entries and stored is not None and stored.tip == genesis(task):
            return replace(_verdict(handoff), note="promised to a candidate, but no entry is stored here")
        if not entries:
            return _verdict(handoff, "the journal is empty")
        if handoff.cut and handoff.step is None:
            return _verdict(handoff, f"entry {handoff.cut}: the newest checkpoint has no content")
        if task == MEMBERS:  # the member list's journal has no client message or Task
            return _verdict(handoff, *_cut_off(handoff, stored))
        verify_envelope(handoff.dispatched)
        if is_worker_journal(entries):
            Work.fold(task, entries)  # raises for a journal that a worker would refuse to claim
        fold = refold(entries)
    except BridgeError as error:
        return _verdict(handoff, str(error))
    except (TypeError, ValueError, KeyError, AttributeError) as error:
        return _verdict(
            handoff, f"the journal up to entry {handoff.tip.seq} does not fold to a valid task: {error!r}"
        )
    if stored is None:
        return _verdict(handoff)
    problems = _cut_off(handoff, stored)
    if handoff.dispatched.get("voters") in (None, ["self"]):
        return _verdict(handoff, *problems, *_differences(handoff, fold, stored.view))
    if stored.view is not None and 0 < stored.shown_seq <= len(entries):
        shown = entries[: stored.shown_seq]
        problems += _differences(Handoff.fold(task, shown), refold(shown), stored.view)
    return _verdict(handoff, *problems)


def _verdict(handoff: Handoff, *problems: str) -> Verdict:
    return Verdict(handoff.task_id, handoff.tip.seq, handoff.state, handoff.tip, problems, public=handoff.public)


def _cut_off(handoff: Handoff, stored: Stored | None) -> list[str]:
    if stored is None or stored.tip == handoff.tip:
        return []
    known = f"entry {stored.tip.seq} with hash {stored.tip.hash[:12]}…" if stored.tip else "nothing"
    return [f"the journal ends at entry {handoff.tip.seq}, but the store records {known}"]


def _differences(handoff: Handoff, fold: TaskFold, view: TaskView | None) -> list[str]:
    if view is None:
        return ["the task's view row is missing"]
    context = fold.task().get("contextId") if fold.exists else None
    context = context or handoff.dispatched.get("context") or ""
    expected = row_of(handoff, fold, Caller.of(handoff.dispatched), context, 0, with_task=False)
    problems = [
        f"the row says {name} {getattr(view, name)!r}, the journal {getattr(expected, name)!r}"
        for name in ("tenant", "principal", "context_id", "state", "task_state", "listed")
        if getattr(view, name) != getattr(expected, name)
    ]
    if view.finished is None and handoff.size >= UNLOAD_BYTES:
        return problems
    has_task = expected.listed and handoff.terminal is not None  # an earlier release has stored larger ones
    return problems + _finished_differences(task_json(fold) if has_task else None, view.finished)


def _finished_differences(expected: bytes | None, stored: bytes | None) -> list[str]:
    if expected is None:
        return [] if stored is None else ["a finished task is stored, but the journal has no terminal entry"]
    if stored is None:
        return ["the finished task is missing"]
    try:
        same = parse(stored) == parse(expected)
    except BridgeError as error:
        return [f"the finished task cannot be read: {error}"]
    return [] if same else ["the stored finished task differs from the one that the journal folds to"]
