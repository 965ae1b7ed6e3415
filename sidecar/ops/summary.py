"""What ``show`` prints in a terminal: one screen with a task's request, state, verdict, kills and next command."""

from __future__ import annotations

import shutil
import sys
import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from itertools import dropwhile, islice, product

from bridge.a2a.protocol.dialect import AUTH_REQUIRED
from bridge.advice import advice, command_line
from bridge.calls.log import CallRow, Source
from bridge.calls.spend import Cost
from bridge.calls.stored.ledger import CallPhase
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind
from bridge.lifecycle.deadletter import dead_letter_info, settled_by
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import FINAL, State
from bridge.protection import PROTECTED, Protection
from bridge.step_kinds import StepKind
from bridge.steps.attribution import REFUSED_KEY
from sidecar.base.util.command_line import BOLD, counted, visible
from sidecar.ops import inspect
from sidecar.ops.calls import call_log
from sidecar.ops.history import History, Interruption
from sidecar.ops.inspect import CommandOutput, JournalReader
from sidecar.ops.reviews import CONTROL_OPTIONS, send_arguments
from sidecar.ops.timeline import day, file_steps, warnings_of
from sidecar.ops.verify import fold_valid_prefix

Line = tuple[str, str]
"""A label, which may be empty, and its text."""
RETRY_WARNING = "a retry repeats work that is not recorded; check that first"
_MARGIN, _NARROWEST, _SHORT_ID = 10, 30, 8
_ITEMS_MAX, _NAMED_MAX = 12, 3
_STATES = {
    State.REPLY: "completed",
    State.SUSPENDED: "waits for a reply",
    State.REVIEW: "waits for your review",
    State.DISPATCHED: "waits to begin",
    State.QUEUED: "waits to begin",
    State.ORPHANED: "waits for an agent or a worker",
    State.CLAIMED: "starting",
}


def show_summary(
    reader: JournalReader, screen: CommandOutput, prefix: str, options: Sequence[str], *, has_advice: bool = False
) -> int:
    """Prints a task's summary. A damaged journal has none, and gets its timeline.

    ``options`` reach the task's store and sidecar. With ``has_advice``, a review's own commands follow.
    """
    task = inspect.resolve(reader, prefix)
    entries = inspect.read_journal(reader, task)
    handoff, problems = fold_valid_prefix(task, entries)
    if problems or not entries:
        return inspect.show(reader, screen, task)
    summary, size = _Summary(reader, handoff, entries, options), shutil.get_terminal_size()
    commands = [] if has_advice else [*summary.next_commands()]
    commands.append(("more", f"{summary.command('show', '--all')}  # the whole timeline"))
    room = size.lines - 1 - sum(1 + (_MARGIN + len(text) - 1) // size.columns for _, text in commands)
    lines: list[Line] = []
    for height, most in product((4, 2, 1), range(_ITEMS_MAX, 0, -1)):
        lines = [each for line in summary.lines(most) for each in _wrapped(line, size.columns, height)]
        if len(lines) <= room:
            break
    for label, text in (*lines, *commands):  # a command is never cut
        screen.line(screen.paint(label.ljust(_MARGIN), BOLD if label else "") + text)
    return inspect.OK


def _wrapped(line: Line, columns: int, height: int) -> Iterator[Line]:
    label, text = line
    width = max(_NARROWEST, columns - _MARGIN)
    parts = textwrap.wrap(
        visible(text, 2000), width, subsequent_indent="  ", max_lines=height, placeholder=" …",
        break_on_hyphens=False,
    )  # fmt: skip
    return (("" if at else label, each) for at, each in enumerate(parts))


def _first(label: str, texts: Sequence[str], most: int) -> list[Line]:
    more = [("", f"and {len(texts) - most:,} more")] if len(texts) > most else []
    return [(label, each) for each in texts[:most]] + more


class _Summary:
    def __init__(
        self, reader: JournalReader, handoff: Handoff, entries: Sequence[Entry], options: Sequence[str]
    ) -> None:
        self._reader, self._handoff, self._entries, self._options = reader, handoff, entries, options
        self._history = History(entries)
        self._protection = inspect.protection_of(handoff, entries, inspect.late_uses(reader, handoff.task_id))
        self._is_protected = self._protection is not None and self._protection.verdict == PROTECTED
        self._balance = Balance(handoff, entries, self._history, call_log(entries).rows, self._protection)
        refusal = inspect.refusal_notice(reader.value(REFUSED_KEY + handoff.task_id))
        self._warnings = [*filter(None, dict.fromkeys([refusal, *warnings_of(entries).values()]))]
        self._related = [*inspect.relatives(reader, handoff)]
        if files := file_steps(entries) if handoff.calls else []:
            self._related.insert(0, f"its files were saved at {counted(len(files), 'step')}")
        view = reader.view(handoff.task_id)
        self._needs_login = view is not None and view.task_state == AUTH_REQUIRED

    def lines(self, most: int) -> Iterator[Line]:
        """Yields the summary, with at most ``most`` items of each list."""
        yield "task", visible(self._handoff.public, sys.maxsize)
        yield "asked", "(erased)" if is_erased(self._entries) else visible(self._history.title, 130) or "(no text)"
        yield from self._state()
        if (protection := self._protection) is not None:
            assumed = protection.assumptions
            yield "verdict", protection.headline
            yield from _first("", protection.lines, most)
            yield from (("", line) for line in protection.ways)
            if assumed:
                yield "", assumed[0] + f", and {len(assumed) - 1} more" * (len(assumed) > 1)
            if self._is_protected and not protection.is_checked:
                yield "", protection.system_check
        yield from self._balance.lines(most)
        yield from _first("warning", self._warnings, most)
        yield from _first("also", self._related, most)

    def _state(self) -> Iterator[Line]:
        state, history = self._handoff.state, self._history
        words = _STATES.get(state, str(state))
        if self._needs_login and state in (State.RUNNING, State.SUSPENDED):
            words = "waits for its client's authorisation"
        moment = day(history.progress_at)
        yield "state", f"{words} at {moment}" if state in FINAL else f"{words}; last progress at {moment}"
        if state in (State.FAILED, State.REJECTED, State.EXPIRED):
            yield "", "the agent gave no reason; see its log" if history.error == State.FAILED else history.error
        elif history.review:
            yield from _first("", [each["question"] for each in advice("", history.review)["questions"]], 2)

    def next_commands(self) -> Iterator[Line]:
        """Yields what the task needs of its user."""
        state, task = self._handoff.state, self._handoff.public
        if state is State.REVIEW:
            yield "next", self.command("review show")
        elif state is State.SUSPENDED and not self._history.is_worker and not self._handoff.due:
            address = send_arguments(self._reader.value(CONTROL_OPTIONS))
            yield "next", command_line("send", ["--task", task, "TEXT"], address)
        elif state not in FINAL and not self._history.is_worker:
            yield "next", "wait; if its sidecar is down, repeat your dhp-sidecar run command"
        elif dead_letter_info(self._entries) and settled_by(self._entries) is None:
            if not self._is_protected:
                yield "warning", RETRY_WARNING
            deadline = self._history.is_worker and self._handoff.dispatched["intent"]["contract"]["deadline"]
            has_passed = bool(deadline) and datetime.fromisoformat(str(deadline)) < datetime.now(UTC)
            yield "next", self.command("dlq retry", *["--deadline", "YYYY-MM-DDTHH:MM:SSZ"] * has_passed)

    def command(self, action: str, *words: str) -> str:
        """Returns a command about the task, ready to paste."""
        task = self._handoff.public
        name = task[:_SHORT_ID] if len(self._reader.find_public(task[:_SHORT_ID])) == 1 else task
        return command_line(action, [name, *words], self._options)


class Balance:
    """What a task has sent, and what each kill has cost and saved. ``show`` and the console both print it."""

    def __init__(
        self, handoff: Handoff, entries: Sequence[Entry], history: History, rows: Sequence[CallRow],
        protection: Protection | None,
    ) -> None:  # fmt: skip
        self._handoff, self._entries, self._rows = handoff, entries, rows
        self._is_protected = protection is not None and protection.verdict == PROTECTED
        self._kills = [] if is_erased(entries) else history.interruptions

    def lines(self, most: int) -> Iterator[Line]:
        """Yields the totals, and the last ``most`` kills, each labelled with its time."""
        if sent := _totals([each for each in self._rows if each.was_sent]):
            yield "sent", sent
        if earlier := max(0, len(self._kills) - most):
            yield "earlier", counted(earlier, "interruption")
            yield from self._balance(0, earlier)
        for at, kill in enumerate(self._kills[earlier:], earlier):
            yield day(kill.at).split()[-1], kill.cause + f"; run {kill.run} took over" * bool(kill.run)
            yield from self._balance(at, at + 1)

    def _balance(self, first: int, end: int) -> Iterator[Line]:
        """Yields what a range of the kills has cost and saved."""
        bounds, found = [0, *(each.seq for each in self._kills), sys.maxsize], Counter[str]()
        for at in range(first, end):
            found.update(costs(self._rows, previous=bounds[at], seq=bounds[at + 1], following=bounds[at + 2]))
            found.update(self._other_costs(self._kills[at]))
        text = "; ".join(each + f" ({count} times)" * (count > 1) for each, count in found.items())
        is_over = end < len(self._kills) or self._handoff.state in (*FINAL, State.SUSPENDED)
        yield "", f"cost{'' if is_over else ' so far'}: {text or 'nothing was sent twice'}"
        later = (each for each in self._rows if bounds[first + 1] < each.entry < bounds[end + 1])
        if saved := _totals([each for each in later if each.source is Source.REPLAYED]):
            yield "", f"saved by replay: {saved}"

    def _other_costs(self, kill: Interruption) -> Iterator[str]:
        if kill.has_review:
            yield "a review"
        plan = (self._handoff.calls and self._handoff.calls.resumed) or {}
        if kill.run and "places" in plan:
            yield "the agent's own bookkeeping was written again"
        is_skipped = plan and "repeats" not in plan and not self._handoff.coverage.has_gap
        if kill.run and not (self._is_protected or is_skipped or self._was_held_back(kill)):
            yield "work that is not recorded may have been repeated"

    def _was_held_back(self, kill: Interruption) -> bool:
        """Whether a review has stopped the run after a kill before it reached the agent."""
        since = dropwhile(lambda entry: entry.kind is not Kind.BOUND, self._entries[kill.seq :])
        for entry in islice(since, 1, None):
            body = parse_entry(entry) if entry.kind is Kind.CALL and entry.body else {}
            if body.get("phase") not in (CallPhase.FORMAT, CallPhase.RESUME):
                return entry.kind is Kind.REVIEW
        return False


def costs(rows: Sequence[CallRow], previous: int, seq: int, following: int) -> Iterator[str]:
    """Yields what the interruption at ``seq`` has cost in calls, given the positions of its neighbours."""
    sent = [each for each in rows if each.was_sent]
    sent.sort(key=_is_paid)  # a paid try stands for its call, whichever tries were turned away
    replayed = [each for each in rows if each.source is Source.REPLAYED]
    before = {each.call: each for each in sent if each.entry < seq}
    after = {each.call: each for each in sent if seq < each.entry < following}
    again = [each for call, each in after.items() if call in before]
    paid = [each for each in again if _is_paid(each) and _is_paid(before[each.call])]
    nearest = {call: each.miss.nearest for call, each in after.items() if each.miss and call not in before}
    changed = [after[call] for call, old in nearest.items() if old in before]
    repaid = [each for each in changed if _is_paid(each) and _is_paid(before[nearest[each.call]])]
    outdated = {call for each in rows if seq < each.entry < following for call in each.outdated}
    outdated -= {call for each in rows if each.entry < seq for call in each.outdated}
    settled = {each.call for each in (*sent, *replayed) if each.entry > seq}
    unanswered = (each for each in before.values() if not each.answer_at and each.status < 400)
    cut = [each for each in unanswered if each.entry > previous and each.call not in settled]
    lost = [before[call] for call in sorted(outdated) if call in before]
    for calls, noun, text in (
        (paid, "model call", "paid twice"),
        ([each for each in again if each not in paid], "call", "sent again"),
        (repaid, "model call", "changed, and so paid again"),
        ([each for each in changed if each not in repaid], "call", "changed, and so sent again"),
        (lost, "call", "outdated by new instructions, and so not replayed"),
        (cut, "call", "left without an answer"),
    ):
        if calls:
            steps = ", ".join(each.step for each in calls[:_NAMED_MAX]) + ", …" * (len(calls) > _NAMED_MAX)
            yield f"{counted(len(calls), noun)} {text} ({steps}{_usage(calls, ': ')})"


def _is_paid(row: CallRow) -> bool:
    return row.is_model and row.status < 400


def _totals(rows: Sequence[CallRow]) -> str:
    """Returns the numbers of some calls by their kind, with the usage of the models; "" if there are none."""
    models = [each for each in rows if each.is_model]
    commands = sum(row.kind is StepKind.COMMAND for row in rows)  # their requests have rows of their own
    effects = sum(row.is_effect and not row.is_model and row.kind is not StepKind.COMMAND for row in rows)
    others = len(rows) - len(models) - commands - effects
    parts = (
        (len(models), f"{counted(len(models), 'model call')} ({_usage(models)})"),
        (commands, counted(commands, "command")),
        (effects, counted(effects, "effect")),
        (others, counted(others, "other call" if others < len(rows) else "call")),
    )
    return ", ".join(text for number, text in parts if number)


def _usage(rows: Sequence[CallRow], prefix: str = "") -> str:
    """Returns the tokens and the price of the model calls among some calls, as far as they are known."""
    if not (models := [each for each in rows if each.is_model]):
        return ""
    if not (tokens := sum(sum(each.tokens or ()) for each in models)):
        return f"{prefix}tokens unknown"
    is_partial = any(not each.tokens and each.status < 400 for each in models)
    cost = Cost.total(each.cost for each in models if each.cost)
    return prefix + "at least " * is_partial + counted(tokens, "token") + f", {cost}" * bool(cost.usd)
