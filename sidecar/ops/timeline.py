"""Rendering of a journal as a timeline: one line per entry, with consecutive events folded into one line.

Text from agents and clients is escaped, so that it cannot inject terminal control codes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import groupby
from typing import Any

from bridge.a2a.protocol import dialect
from bridge.a2a.protocol.extension import ASKED_AGAIN, DISPLACED_FILES
from bridge.a2a.reconciliation.notices import describe_restored
from bridge.a2a.task.journal_fold import OF_CLIENTS, message_of
from bridge.advice import replied
from bridge.calls.log import CallLog, Source
from bridge.calls.stored.bodies import Intent, Miss
from bridge.calls.stored.commands import ending, result_in
from bridge.calls.stored.ledger import REVIEW_ENTRY, step_of
from bridge.calls.stored.passages import is_passage, text_of
from bridge.entries import (
    BoundBody,
    ClaimedBody,
    DispatchedBody,
    PushBody,
    ResolvedBody,
    StepBody,
    TerminalBody,
    parse_entry,
)
from bridge.errors import BridgeError
from bridge.journal import TERMINAL, Entry, Kind, is_bulk
from bridge.lifecycle import answered
from bridge.lifecycle.push import PUSHES
from bridge.review import decisions
from bridge.step_kinds import StepKind, kind_of_entry
from bridge.workspace import history as file_history
from bridge.workspace.steps import steps
from bridge.workspace.tree import listed, unescaped
from sidecar.base.records import Json
from sidecar.base.util.command_line import BOLD, CYAN, DIM, GREEN, RED, YELLOW, counted, paint, visible
from sidecar.ops.history import History

FOLD_FROM = 4
_WARNING_MAX = 200
_CALL_MAX = 1000
_COLOURS: dict[Kind, str] = {
    Kind.CLAIMED: CYAN,
    Kind.BOUND: CYAN,
    Kind.ORPHANED: YELLOW,
    Kind.REWOUND: YELLOW,
    Kind.CANCEL: YELLOW,
    Kind.REVIEW: RED,
    Kind.COMPLETED: GREEN,
    Kind.REPLY: GREEN,
    Kind.FAILED: RED,
    Kind.REJECTED: RED,
    Kind.EXPIRED: RED,
    Kind.CANCELED: YELLOW,
    Kind.STEP: BOLD,
}


def short_state(task_state: str) -> str:
    """Returns an A2A state as people write it, such as ``input-required``."""
    return task_state.removeprefix("TASK_STATE_").lower().replace("_", "-")


def clock(at_ms: int) -> str:
    """Formats a timestamp as a UTC time of day, to the millisecond."""
    try:
        return f"{datetime.fromtimestamp(at_ms / 1000, UTC):%H:%M:%S.%f}"[:-3]
    except (ValueError, OverflowError, OSError):
        return "?"


def day(at_ms: int) -> str:
    """Formats a timestamp as a UTC date and time, to the second."""
    try:
        return f"{datetime.fromtimestamp(at_ms / 1000, UTC):%Y-%m-%d %H:%M:%SZ}"
    except (ValueError, OverflowError, OSError):
        return "?"


def timeline(entries: Sequence[Entry], *, colour: bool = False, everything: bool = False) -> Iterator[str]:
    """Yields the timeline of a journal, line by line.

    Four or more consecutive events share one line, unless ``everything`` is set.
    """
    runs, warnings = History(entries).runs_at, warnings_of(entries)
    for group in groups(entries, everything=everything):
        first, last = group[0], group[-1]
        seq = f"{first.seq}" if first is last else f"{first.seq}-{last.seq}"
        took = f"{(last.at - first.at) / 1000:.1f} s"
        detail = (
            describe(first, runs.get(first.seq, 0))
            if first is last
            else f"{len(group)} passages of the request above"
            if is_passage(first)
            else f"files: {len(group)} entries of content and paths in {took}"
            if is_bulk(first)
            else f"{len(group)} events in {took}: {_artifacts(group)}"
        )
        kind = paint(f"{first.kind:<10}", _COLOURS.get(first.kind, ""), on=colour)
        moment = paint(clock(first.at), DIM, on=colour)
        yield f"{seq:>11}  {moment}  {f'f{first.fence.n}':<4} {kind}  {detail}".rstrip()
        for text in (warnings[entry.seq] for entry in group if entry.seq in warnings):
            yield f"{'':32}{paint('warning   ', YELLOW, on=colour)}  {visible(text, _WARNING_MAX)}"


def rows(entries: Sequence[Entry]) -> list[Json]:
    """Returns all entries as objects for ``show --json``."""
    runs = History(entries).runs_at
    warnings = {seq: {"warning": text} for seq, text in warnings_of(entries).items()}
    return [row(entry, runs.get(entry.seq, 0)) | warnings.get(entry.seq, {}) for entry in entries]


def warnings_of(entries: Iterable[Entry]) -> dict[int, str]:
    """The task's notices (``bridge.a2a.reconciliation.notices``) as text, by the position where each begins."""
    found: dict[int, str] = {}
    seen: list[Json] = []
    changes: list[str] = []
    for entry in entries:
        with suppress(BridgeError, AttributeError, TypeError, KeyError):
            if entry.kind is Kind.CALL and b'"phase":"local"' in (entry.body or b"")[:40]:
                changes.append(visible(parse_entry(entry)["change"], 300))
            for notice, text in _notices_in(entry, " and ".join(changes) or "changed files"):
                if notice not in seen:
                    seen.append(notice)
                    found[entry.seq] = f"{found.get(entry.seq, '')} {text}".lstrip()
    return found


def _notices_in(entry: Entry, change: str) -> Iterator[tuple[Json, str]]:
    if entry.kind is Kind.BOUND and entry.body:
        body = parse_entry(entry, BoundBody)
        if notice := body.get("files"):
            yield (
                notice,
                (
                    f"files not protected: an earlier run {change}, and that was not undone; "
                    "use --workspace, or list a file that does not matter in --record-repeatable."
                ),
            )
        if notice := body.get("unrecorded"):
            is_memory = notice.get("reason") == "memory"
            yield notice, notice["message"] if is_memory else "this re-run may repeat what is not recorded."
        if notice := body.get("restored"):
            yield notice, describe_restored(notice)
        if notice := body.get("forgotten"):
            why = f" They were not replayed: {notice['obstacle']}" if "obstacle" in notice else ""
            yield notice, f"conversation forgotten ({notice['reason']}): {notice['message']}{why}"
    elif entry.kind is Kind.EVENT and entry.body and ASKED_AGAIN.encode() in entry.body:
        notice = dialect.body_of(parse_entry(entry)["event"])["metadata"][ASKED_AGAIN]
        yield notice, f"question asked again: {notice['message']}"
    if entry.kind is not Kind.CALL and entry.body and DISPLACED_FILES.encode() in entry.body:
        notice = dialect.body_of(parse_entry(entry)["event"])["metadata"][DISPLACED_FILES]
        names = [each["path"] for each in notice["paths"]] + [each["ref"] for each in notice["commits"]]
        text = f"{', '.join(names[:5])}{' and more' * (len(names) > 5)}; the task's metadata names their copies."
        yield notice, f"changes undone and not made again: {text}"


def describe(entry: Entry, runs: int = 0) -> str:
    """Returns a short description of one entry.

    ``runs`` is the number of runs requested up to and including it, or 0 if that is unknown.
    """
    if entry.body is None:
        return "(its content was dropped)"
    try:
        if entry.kind is Kind.CLAIMED:
            return _describe_claimed(parse_entry(entry, ClaimedBody), runs)
        if entry.kind is Kind.BOUND:
            return _bound(parse_entry(entry, BoundBody), runs)
        return _DESCRIBE.get(entry.kind, _describe_fields)(parse_entry(entry))
    except (BridgeError, AttributeError, TypeError, KeyError, ValueError):
        return "(its content cannot be read)"


def row(entry: Entry, runs: int = 0) -> Json:
    """Returns one entry as an object for ``show --json``."""
    return {
        "seq": entry.seq,
        "at": day(entry.at)[:-1].replace(" ", "T") + f".{entry.at % 1000:03d}Z",
        "fence": {"n": entry.fence.n, "session": entry.fence.session},
        "kind": str(entry.kind),
        "says": describe(entry, runs),
        "hash": entry.hash,
    }


def groups(entries: Sequence[Entry], *, everything: bool) -> Iterator[list[Entry]]:
    """Yields each entry alone, except consecutive events or saved files, unless ``everything`` is set."""
    for (*folds, _), run in groupby(
        entries, lambda entry: (entry.kind == Kind.EVENT, is_bulk(entry), is_passage(entry), entry.fence)
    ):
        group = list(run)
        if any(folds) and not everything and len(group) >= FOLD_FROM:
            yield group
        else:
            yield from ([entry] for entry in group)


def _artifacts(group: Iterable[Entry]) -> str:
    names = Counter[str]()
    for entry in group:
        fields = describe(entry).split(" ", 2)
        names[" ".join(fields[:2]) if fields[0] in ("artifact", "status") else fields[0]] += 1
    listed = [f"{name} x{count}" if count > 1 else name for name, count in names.items()]
    return ", ".join(listed[:4]) + (f" and {len(listed) - 4} more" if len(listed) > 4 else "")


def _describe_dispatched(body: DispatchedBody) -> str:
    key = body["key"]
    if not (kind := body["intent"]["kind"]).startswith(OF_CLIENTS):
        return f"handoff {body['handoff'][:12]}…  {visible(kind)}"
    text = _parts((message_of(body) or {}).get("parts"))
    return f"handoff {body['handoff'][:12]}…  message {visible(key['messageId'], 40)}  {text}".rstrip()


def _describe_claimed(body: ClaimedBody, runs: int) -> str:
    run_count = f", {counted(runs, 'run')} so far" if runs else ""
    return f"by {visible(body['owner'])}: {visible(str(body.get('reason', '?')))}{run_count}"


def _bound(body: BoundBody, runs: int) -> str:
    if body.get("endpoint") == "" and not body.get("fresh"):
        return "to no agent yet"
    text = f"run {runs or ''}".rstrip() + (" begins" if body.get("fresh") else "")
    return f"{text} at {visible(str(body.get('endpoint')))} {visible(str(body.get('task') or ''), 40)}".rstrip()


def _event(body: Mapping[str, Any]) -> str:
    event = body["event"]
    kind = dialect.kind_of(event)
    inner = dialect.body_of(event)
    if kind == "artifactUpdate":
        artifact = inner["artifact"]
        name = visible(str(artifact.get("artifactId")), 40)
        more = " (append)" if inner.get("append") else ""
        return f"artifact {name}{more} {_parts(artifact.get('parts'))}".rstrip()
    if kind in ("statusUpdate", "task"):
        return f"{kind.removesuffix('Update')} {_status(inner.get('status') or {})}"
    return f"{kind} {_parts(inner.get('parts'))}".rstrip()


def _status(status: Json) -> str:
    state = short_state(str(status.get("state", "?")))
    return f"{visible(state)} {_parts((status.get('message') or {}).get('parts'))}".rstrip()


def _parts(parts: Any) -> str:
    for part in parts or ():
        if isinstance(part, dict) and isinstance(part.get("text"), str):
            return f"“{visible(part['text'])}”"
    return f"({len(parts)} parts without text)" if parts else ""


def _terminal(body: TerminalBody) -> str:
    phrases = [visible(str(body["reason"]))] if body.get("reason") else []
    if isinstance(body.get("event"), dict):
        phrases.append(_event(body))
    if isinstance(body.get("error"), dict):
        phrases.append(f"error {body['error'].get('code')}: {visible(str(body['error'].get('message')))}")
    return "  ".join(phrases)


def _step(body: StepBody) -> str:
    phrases = [f"checkpoint {visible(str(body['state']))}"] if "state" in body else []
    marks = (f"effect {mark['step']:.40}: {mark['phase']}" for mark in body.get("receipts") or ())
    return ", ".join([*phrases, *map(visible, marks)])


def _snapshot(body: Json) -> str:
    if "restored" in body:
        return f"files: restored the snapshot at entry {body['base']}"
    moment = " at the start of a turn" if "begins" in body else " at the end of a turn" if "ends" in body else ""
    return (
        f"files: {'part of a ' if 'more' in body else ''}snapshot{moment}, changed paths: {len(body['changes']):,}"
    )


_ABOUT_FILES: dict[str, Callable[[Json], str]] = {
    "files": _snapshot,
    "content": lambda body: (
        f"a passage of the request above: {len(text_of(body)):,} characters"
        if "text" in body
        else f"files: {sum(size for _, size in body['chunks']):,} bytes of new content"
    ),
    "ignored": lambda body: (
        f"files: git-ignored and too large to save: {listed([*map(unescaped, body['paths'])])}"
    ),
    "unprotected": lambda body: f"files: not protected from here on: {body['reason']}",
    "unrecorded": lambda body: f"not recorded: the agent used {body['address']}",
    "outside": lambda body: f"not recorded: the agent {' '.join(body['use'])}",
    "question": lambda body: f"a question may still be open: {body['label']}",
    "doubt": lambda body: f"{body.get('of', 'files')}: in doubt: {body['reason']}",
    "mark": lambda _: "session: noted before the framework changes it",
    "exempt": lambda body: f"exempt: {', '.join(dict.fromkeys(rule for rule, _, _ in body['uses']))}",
    "burst": lambda _: "database: a burst of writes has ended",
    "memory": lambda _: "session: in the agent's memory",
    "closed": lambda body: f"MCP session: closed at {body['target']}",
    "grant": lambda body: f"a token's refresh {'is sent' if body['grant']['is_open'] else 'has ended'}",
    "reads": lambda body: "database: " + ("a read is replayed" if "used" in body else "reads"),
    "effect": lambda body: f"{step_of(body['call'])} is an effect, because {body['use']}",
    "left": lambda body: "commands: " + ("late output" if body.get("late") else "leftovers are gone"),
    "fork": lambda body: f"the copies from the original task {'begin' if 'copying' in body else 'end'}",
    "decided": lambda body: "copied: " + ", ".join(f"{each['step']} {each['phase']}" for each in body["effects"]),
}


def file_steps(entries: Sequence[Entry]) -> list[Json]:
    """Returns the files that each step has changed (``bridge.workspace.steps``); none if they cannot be read."""
    with suppress(BridgeError, AttributeError, TypeError, LookupError, ValueError):
        return [*steps(file_history.History.of("", entries))]
    return []


def command_steps(entries: Sequence[Entry]) -> list[Json]:
    """Returns each command that a task has run, with its end and its output."""
    log, found = CallLog(entries, lambda *_: None), list[Json]()
    for row in (each for each in log.rows if each.kind is StepKind.COMMAND and each.source is not Source.REPLAYED):
        step = {"step": row.step, "command": row.label.partition(" ")[2], "end": row.problem or "encrypted"}
        if row.exit_status is not None and (result := result_in(log.answer(row))):
            _, output, _ = result
            step |= {"end": ending(row.exit_status), "output": output.decode(errors="replace")}
        found.append(step)
    return found


def _call(body: Json) -> str:
    if body == REVIEW_ENTRY:
        return "a re-run after an unrecorded use waits for a review"
    if "format" in body:
        return f"recorded in format {body['format']} from here on"
    if "change" in body:
        return f"the agent {visible(body['change'], _CALL_MAX)}"
    if "process" in body:
        return f"{visible(body['refused'], _CALL_MAX)} reuses a secret" if "refused" in body else "drawn values"
    if body["phase"] in _ABOUT_FILES:
        return visible(_ABOUT_FILES[body["phase"]](body), _CALL_MAX)
    phrases = ["copied:" * ("copied" in body), step_of(body["call"]), body["phase"], body.get("label")]
    phrases += (body.get("status"), body.get("reason"), "(withheld)" * ("withheld" in body))
    if "effect" in body and kind_of_entry(body) is not StepKind.COMMAND:
        phrases.append(f"(effect, key {body['idempotency_key']})")
    phrases += (body.get("task"), body.get("state"))
    if "origin" in body:
        phrases.append("(may be another task's)")
    if any(body.get("usage", ())):
        phrases.append(f"{sum(body['usage']):,} tokens")
    if "omitted" in body:
        phrases.append(f"not stored: {body['omitted']}")
    if miss := Intent.of(body).miss:
        phrases.append(f"miss: {difference(miss)}")
    return visible(" ".join(str(each) for each in phrases if each), _CALL_MAX)


def difference(miss: Miss) -> str:
    """Describes the ``miss`` of a call. The miss of a fork's withheld effect has no paths."""
    nearest = step_of(miss.nearest)
    return f"differs from {nearest} at {', '.join(miss.paths)}" if miss.paths else f"repeats {nearest}"


def _push(body: PushBody) -> str:
    if "children" in body:
        return "its children are canceled if it fails" if body["children"] else "its open children were canceled"
    if "set" in body:
        return f"webhook {visible(body['set']['host'], 40)} added ({visible(body['set']['id'], 40)})"
    if "deleted" in body:
        return f"webhook {visible(body['deleted'], 40)} deleted"
    if body.get("lost"):
        until = "permanently" if body.get("final") else "until the task ends"
        return f"webhook {visible(body['id'], 40)} is given up {until}: {visible(body['lost'])}"
    return (
        f"webhook {visible(body['id'], 40)} has received events up to {body['after']}"
        if body
        else "all notifications delivered"
    )


def _describe_resolved(body: ResolvedBody) -> str:
    if body.get("erased"):
        return f"content erased by {visible(str(body['by']))}"
    if not (marks := decisions(body)) or not all("reason" in each for each in marks):
        return _describe_fields(body)
    replies = (f"{visible(each['step'])}: {replied({}, each, each['phase'])}" for each in marks)
    return f"by {visible(str(body['by']))}  {'; '.join(replies)}"


def _describe_answered(body: Json) -> str:
    match answered.decode(body):
        case answered.Hooked():
            return "the hook watches this run"
        case answered.Forwarding(key, stage):
            return f"message {visible(key.partition(' ')[2], 40)} is {visible(stage)}"
        case answered.Unobserved(addresses):
            return visible(f"not recorded: the agent has a connection to {', '.join(addresses)}", _CALL_MAX)
        case _:
            return _describe_fields(body)


def _describe_fields(body: Mapping[str, object]) -> str:
    return "  ".join(f"{visible(str(key))}={visible(str(value), 40)}" for key, value in body.items())


_DESCRIBE: dict[Kind, Callable[[Any], str]] = {
    Kind.DISPATCHED: _describe_dispatched,
    Kind.EVENT: _event,
    Kind.ORPHANED: lambda body: "waits in the queue" if "queue" in body else _describe_fields(body),
    Kind.STEP: _step,
    Kind.CALL: _call,
    Kind.ANSWERED: _describe_answered,
    Kind.RESOLVED: _describe_resolved,
    **dict.fromkeys(PUSHES, _push),
    Kind.INPUT: lambda body: f"message {visible(body['id'], 40)}  {_parts(body['message'].get('parts'))}".rstrip(),
    **dict.fromkeys(TERMINAL, _terminal),
}
