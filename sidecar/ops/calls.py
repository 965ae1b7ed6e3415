"""A task's calls for people: the parts of one call that the console shows too, and ``dhp-sidecar calls``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice, takewhile

from bridge.calls.content.prompts import Message, pretty, prompt_of, reply_of, settings_of
from bridge.calls.content.streams import events_of
from bridge.calls.log import CallLog, CallRow, Source
from bridge.calls.stored.commands import ending, result_in
from bridge.calls.stored.ledger import content_of, step_of
from bridge.calls.stored.requests import StoredRequest
from bridge.journal import Entry
from bridge.step_kinds import StepKind
from sidecar.base.config.recording import ANSWER_BYTES_LIMIT
from sidecar.base.telemetry.prices import list_price
from sidecar.base.util.command_line import BOLD, visible
from sidecar.base.util.encoding import decoded
from sidecar.ops.inspect import OK, CommandOutput, JournalReader, NoSuchTask, read_journal, resolve
from sidecar.ops.timeline import difference

_COMPARED_PROMPTS = 8
"""How many earlier prompts a call's messages are looked for in. An agent may hold several conversations."""
_NOT_STORED = "not stored; the sidecar ran with --no-record-requests, or without run -- and --record-requests"


class NoSuchCall(NoSuchTask):
    """A task has no call with this step."""

    code = "no_such_call"


def call_log(entries: Iterable[Entry]) -> CallLog:
    """Returns the calls in a journal, at list prices."""
    return CallLog(entries, list_price)


def _why_not_stored(log: CallLog, row: CallRow) -> str:
    if row.kind is StepKind.SQL:
        return "the values of a statement are never stored"
    return (
        "not stored for this call"
        if row.kind is StepKind.COMMAND or any(map(log.request, log.rows))
        else _NOT_STORED
    )


def _continues(new: Message, old: Message) -> bool:
    """Whether two prompts are still one conversation here. Instructions may hold the time, and so differ."""
    return new == old or (new.role == old.role and new.role in ("system", "developer"))


class CallView:
    """One call with its request and its answer.

    Raises:
        NoSuchCall: see ``CallLog.find``.
    """

    def __init__(self, log: CallLog, step: str, entry: int = 0) -> None:
        if (row := log.find(step, entry)) is None:
            raise NoSuchCall(f"the task has no call {step!r}", "`dhp-sidecar calls TASK` lists the steps")
        self.row, self._log = row, log
        self.request = log.request(row) or StoredRequest(row.label, {}, omitted=_why_not_stored(log, row))
        self.difference = log.difference(row)
        self._answer = log.answer(row)

    @property
    def has_diff(self) -> bool:
        """Whether ``difference`` shows any text, and not only places."""
        return not all(each.startswith("@") for each in self.difference)

    @cached_property
    def messages(self) -> tuple[list[Message], list[Message]]:
        """The prompt's messages that are new, and those that an earlier call has sent before them."""
        row, log = self.row, self._log
        prompt = prompt_of(self.request.body) if row.is_model else []
        before = (each for each in reversed(log.rows) if each.is_model and each.call < row.call)
        known: list[int] = []
        for each in islice(before, _COMPARED_PROMPTS if prompt else 0):
            earlier = prompt_of(request.body) if (request := log.request(each)) else []
            shared = [*takewhile(lambda pair: _continues(*pair), zip(prompt[:-1], earlier, strict=False))]
            known = max(known, [at for at, (new, old) in enumerate(shared) if new == old], key=len)
            if known and len(shared) == len(earlier):
                break
        old = set(known)
        return [each for at, each in enumerate(prompt) if at not in old], [prompt[at] for at in known]

    @cached_property
    def arguments(self) -> str:
        """A prompt's settings, an MCP tool's arguments, or else the whole body."""
        body = self.request.body
        if self.messages[0]:
            return pretty(settings_of(body))
        with suppress(LookupError, TypeError):
            if isinstance(body, dict) and body.get("method") == "tools/call":
                return pretty(body["params"]["arguments"])
        return pretty(body)

    @cached_property
    def reply(self) -> list[Message]:
        """A model's answer as messages; none if it is of another kind."""
        return reply_of(self._events) if self.row.is_model else []

    @cached_property
    def result(self) -> str:
        """The answer's body, an MCP tool's result, or a command's output."""
        if self.row.kind is StepKind.COMMAND and (found := result_in(self._answer)):
            _, output, _ = found
            return output.decode(errors="replace")
        with suppress(LookupError, TypeError):
            last = self._events[-1]
            if self.row.kind in (StepKind.MCP, StepKind.STDIO) and isinstance(last, dict) and "jsonrpc" in last:
                parts = (pretty(each.get("text", each)) for each in last["result"]["content"])
                return "\n".join(parts) or pretty(last["result"])
        try:
            return pretty(self._content.decode())
        except UnicodeDecodeError:
            return f"[{len(self._content):,} bytes that are not text]"

    @property
    def missing_answer(self) -> str:
        """The reason why there is no answer to show, or ""."""
        if "text" in self._answer or "base64" in self._answer:
            return ""
        if "sealed" in self._answer:
            return "the answer is stored encrypted, because it may hold a secret"
        return self.row.problem or f"the body of an answer with status {self.row.status} is not stored"

    @cached_property
    def _content(self) -> bytes:
        if self.missing_answer:
            return b""
        encoding = dict(self._answer["headers"]).get("content-encoding", "")
        return decoded(content_of(self._answer), encoding, ANSWER_BYTES_LIMIT) or b""

    @cached_property
    def _events(self) -> list[object]:
        return events_of(dict(self._answer.get("headers", ())).get("content-type", "").lower(), self._content)


def whole_request(request: StoredRequest) -> str:
    """Returns a request as text: its line, its headers and its body."""
    head = [request.line, *(f"{name}: {value}" for name, value in request.headers.items())]
    body = f"[the body: {request.omitted}]" if request.omitted else pretty(request.text)
    return "\n".join([*head, "", body]).rstrip()


# -----------------------------------------------------------------------------------------------------------------
# The commands.


def calls(reader: JournalReader, screen: CommandOutput, prefix: str, step: str = "") -> int:
    """Lists a task's calls, or prints one of them."""
    log = call_log(read_journal(reader, resolve(reader, prefix)))
    if step:
        _print_call(screen, CallView(log, step))
    elif screen.json:
        for row in log.rows:
            screen.object(row.as_json())
    elif log.rows:
        _print_table(screen, log.rows)
        screen.line(f"cost at list prices: {log.spent} spent, {log.spend.saved} saved by replay")
    else:
        screen.line("no recorded calls")
    return OK


def print_questioned(screen: CommandOutput, entries: Sequence[Entry], steps: Iterable[str]) -> None:
    """Prints the whole request of each call that a review asks about."""
    log = call_log(entries)
    for view in (CallView(log, step) for step in steps if log.find(step)):
        screen.line()
        _print_section(screen, f"request of {view.row.step}", whole_request(view.request))
        if view.has_diff:
            _print_difference(screen, view)


def _print_table(screen: CommandOutput, rows: Sequence[CallRow]) -> None:
    heads = ("STEP", "RUN", "SOURCE", "STATUS", "TIME", "TOKENS IN/OUT", "COST", "CALL")
    screen.table([(cells, "") for cells in (heads, *map(_cells, rows))])


def _cells(row: CallRow) -> tuple[str, ...]:
    notes = [row.model or row.label, f"({row.problem})" if row.problem else ""]
    if row.miss:
        notes.append(difference(row.miss))
    return (
        row.step, str(row.run), row.source,
        str(row.status or "-") if row.exit_status is None else ending(row.exit_status),
        "-" if row.duration_ms is None else f"{row.duration_ms / 1000:.2f} s",
        "{:,}/{:,}".format(*row.tokens) if row.tokens else "-",
        "-" if row.cost is None else f"{row.cost}{' saved' * (row.source is Source.REPLAYED)}",
        visible(" ".join(filter(None, notes)), 300),
    )  # fmt: skip


def _print_call(screen: CommandOutput, view: CallView) -> None:
    request = view.request
    if screen.json:
        stored = {"line": request.line, "headers": request.headers, "body": request.body}
        whole = {"request": None if request.omitted else stored, "diff": view.difference or None}
        screen.object(view.row.as_json() | whole | {"answer": None if view.missing_answer else view.result})
        return
    _print_table(screen, [view.row])
    _print_difference(screen, view)
    new, earlier = view.messages
    _print_messages(screen, "new", new)
    if not new:
        _print_section(screen, "request", whole_request(request))
    _print_messages(screen, "answer", view.reply)
    if not view.reply:
        _print_section(screen, "answer", view.missing_answer or view.result)
    _print_messages(screen, "earlier", earlier)
    if new:
        _print_section(screen, "settings", json.dumps(settings_of(request.body), ensure_ascii=False))


def _print_messages(screen: CommandOutput, heading: str, messages: Sequence[Message]) -> None:
    for message in messages:
        texts = (
            each.text if each.kind == "text" else f"[{each.kind} {each.name}".rstrip() + f"] {each.text}"
            for each in message.parts
        )
        _print_section(screen, f"{heading}: {visible(message.role)}", "\n".join(texts))


def _print_difference(screen: CommandOutput, view: CallView) -> None:
    if view.difference and view.row.miss:
        heading = f"difference from {step_of(view.row.miss.nearest)}"
        _print_section(screen, heading, "\n".join(view.difference), is_diff=True)


def _print_section(screen: CommandOutput, heading: str, text: str, *, is_diff: bool = False) -> None:
    screen.line(screen.paint(heading, BOLD))
    screen.quote(text, is_diff=is_diff)
