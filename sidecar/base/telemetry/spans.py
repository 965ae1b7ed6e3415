"""The spans of requests, tasks and attempts, with the attributes of OpenTelemetry's conventions for A2A.

The spans of a task and its attempts are derived from its journal: their ids, times and parents are all there. The
sidecar that commits the entry that ends a span exports it, whichever sidecar began it. So a successor reports a
killed attempt, and no span is exported twice. Spans hold ids, states and counts, never content or headers.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any
from weakref import WeakValueDictionary

from opentelemetry.trace import INVALID_SPAN, Span, SpanContext, StatusCode, get_current_span
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from bridge.a2a.protocol.dialect import context_id_of, message_of, state_of, task_id_of
from bridge.a2a.protocol.faults import ERRORS, A2AFault, name_of
from bridge.entries import parse_entry
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import parse_stored, write
from bridge.lifecycle.attempts import PLANNED, STOPPING
from bridge.lifecycle.handoff import Handoff, attempts_delta
from sidecar.base.errors import RpcError, SidecarError
from sidecar.base.records import Frame, Json
from sidecar.base.telemetry.context import shown_id
from sidecar.base.telemetry.export import Tracer
from sidecar.base.telemetry.requests import NOTES, RequestNotes

TEXT_MAX = 256
REFERENCES_MAX = 20
PARSED_BYTES_MAX = 256 << 10
NS_PER_MS = 1_000_000

_W3C = TraceContextTextMapPropagator()
_STOPPING = write(STOPPING)
_WITH_STATE = (b'{"task":', b'{"statusUpdate":')
_ENDS_ATTEMPT = TERMINAL | {Kind.CLAIMED, Kind.ORPHANED, Kind.SUSPENDED, Kind.REVIEW}
_READ = _ENDS_ATTEMPT | {Kind.DISPATCHED, Kind.BOUND}


class Tracing:
    """Creates the spans of one sidecar.

    Args:
        card: returns the agent's card, if it is known.
    """

    def __init__(self, tracer: Tracer, card: Callable[[], Mapping[str, Any] | None]) -> None:
        self.tracer, self._card = tracer, card
        self._tasks: WeakValueDictionary[str, TaskSpans] = WeakValueDictionary()

    def stamp(self, record: logging.LogRecord) -> bool:
        """A log filter that adds the ids of the span of a record's task, or else of the current request."""
        span = self._tasks.get(getattr(record, "task", "")) or NOTES.get()
        vars(record).update(span.log_fields)
        return True

    @contextmanager
    def request(self, traceparent: str | None, server: tuple[str, int | None] | None) -> Iterator[None]:
        """Makes a span for a client's request current (``requests.NOTES``), and exports it afterwards."""
        span = RequestSpan(self, _parse(traceparent), server)
        mark = NOTES.set(span)
        try:
            yield
        finally:
            NOTES.reset(mark)
            span.end()

    def task(self, handoff: Handoff, traceparent: str | None, shown: Callable[[], tuple[str, str]]) -> TaskSpans:
        """Returns the spans of a task that this sidecar owns; see ``TaskSpans``."""
        spans = self._tasks[handoff.task_id] = TaskSpans(self, handoff, _parse(traceparent), shown)
        return spans

    def end(self, span: Span, attributes: Mapping[str, Any], error: str = "", at_ns: int | None = None) -> None:
        """Exports a span, without its empty attributes."""
        if span.is_recording():
            merged = {**attributes, "error.type": error, "gen_ai.agent.name": (self._card() or {}).get("name")}
            span.set_attributes({name: _truncate(value) for name, value in merged.items() if value})
            if error:
                span.set_status(StatusCode.ERROR)
            span.end(at_ns)


class RequestSpan(RequestNotes):
    """Collects the facts of one request. It becomes a server span if the request is an A2A operation.

    The span is created at the end, because its parent is not known before: a request without a ``traceparent``
    goes under the task that it creates. If the request were the root, a kill would leave the trace rootless.
    """

    def __init__(
        self, tracing: Tracing, client: SpanContext | None, server: tuple[str, int | None] | None
    ) -> None:
        self._tracing, self._client, self._began_ns = tracing, client, time.time_ns()
        self._ids = (client.trace_id if client else _random_id(128), _random_id(64))
        self._attributes: Json = dict(zip(("server.address", "server.port"), server or (), strict=False))
        self._new_task: SpanContext | None = None
        self._method, self._error, self._last_status = "", "", b""
        self.log_fields = _log_fields(*self._ids)

    def on_method(self, method: str) -> None:
        """Notes the A2A method."""
        self._method = method

    def on_params(self, params: Json, tenant: str, version: str) -> None:
        """Notes the ids in the parameters."""
        message = message_of(params) if self._method.startswith("Send") else {}
        self._attributes |= {
            "a2a.protocol.version": version,
            "a2a.tenant": tenant,
            "a2a.task.id": message.get("taskId") or params.get("taskId") or params.get("id"),
            "a2a.message.id": message.get("messageId"),
            "a2a.message.reference_task_ids": message.get("referenceTaskIds"),
            "gen_ai.conversation.id": message.get("contextId"),
        }

    def new_task(self) -> Json:
        """Returns the members of a ``dispatched`` entry that place the task's span in this request's trace."""
        span = self._tracing.tracer.start("task", (self._ids[0], _random_id(64)), self._client, self._began_ns)
        self._new_task = span.get_span_context()
        members = {"trace": _traceparent(self._new_task)}
        return members | ({"trace_parent": _traceparent(self._client)} if self._client else {})

    def on_accepted(self, task: str, *, repeated: bool) -> None:
        """Notes the task that the request's message belongs to."""
        self._attributes |= {"a2a.task.id": task, "dhp.repeated": repeated}
        if repeated:
            self._new_task = None

    def on_result(self, task: bytes) -> None:
        """Keeps the Task, unless it is too large to parse again."""
        self._last_status = b'{"task":%b}' % task if len(task) <= PARSED_BYTES_MAX else b""

    def on_events(self, frames: Sequence[Frame]) -> None:
        """Keeps the last event that has a status, unless it is too large to parse again."""
        for frame in frames:
            if frame.event.startswith(_WITH_STATE):
                self._last_status = frame.event if len(frame.event) <= PARSED_BYTES_MAX else b""

    def on_error(self, error: Exception) -> None:
        """Notes the error that the client gets. Its text may quote content, so only its kind is kept."""
        if isinstance(error, A2AFault):
            self._error = error.row.reason
        elif isinstance(error, RpcError):
            status = error.response.status if error.response is not None else 0
            self._error = str(status) if status in (401, 403, 429) else _reason(error.number)
        else:
            self._error = error.code if isinstance(error, SidecarError) else type(error).__name__

    def end(self) -> None:
        """Exports the span."""
        self.log_fields = {}  # background work inherits the request's context
        if not self._method:
            return
        attributes = self._attributes | {"a2a.method.name": self._method}
        if self._last_status:
            event = parse_stored(self._last_status)
            attributes |= {"a2a.task.state": state_of(event), "gen_ai.conversation.id": context_id_of(event)}
            attributes["a2a.task.id"] = task_id_of(event)  # a gateway learns the public id only from an event
        elif isinstance(task := attributes.get("a2a.task.id"), str):
            attributes["a2a.task.id"] = shown_id(task)
        parent = self._client or (self._new_task if attributes.get("a2a.task.id") else None)
        span = self._tracing.tracer.start(self._method, self._ids, parent, self._began_ns, server=True)
        self._tracing.end(span, attributes, self._error)


class TaskSpans:
    """Follows a task's committed entries, and exports the spans that they end.

    An attempt's span begins at a ``bound`` entry and lasts while one owner follows one run. It also ends when the
    task waits for its client, so a run has several spans if it has several turns or is reattached to.

    Args:
        handoff: the fold of the journal, which its owner advances.
        client: the client's span, for a task that a sidecar without tracing has accepted.
        shown: returns the context id and the state of the Task.
    """

    def __init__(
        self, tracing: Tracing, handoff: Handoff, client: SpanContext | None, shown: Callable[[], tuple[str, str]]
    ) -> None:
        self._tracing, self._handoff, self._client, self._shown = tracing, handoff, client, shown
        self._task: Span = INVALID_SPAN
        self._attempt: Span | None = None
        self._facts: Json = {}
        self._claim: Json = {}
        self._runs = self._checkpoints = self._last_at = 0
        self._stopping = False

    @property
    def context(self) -> SpanContext:
        """The span that the agent's spans and log lines belong to: the open attempt, or else the task."""
        return (self._attempt or self._task).get_span_context()

    @property
    def log_fields(self) -> Mapping[str, str]:
        """The ids for log lines."""
        return _log_fields(self.context.trace_id, self.context.span_id)

    def headers(self, client_headers: Mapping[str, str]) -> dict[str, str]:
        """Returns the headers of a request to the agent, with the attempt as the parent."""
        headers = {**client_headers, "traceparent": _traceparent(self.context)}
        client = _parse(client_headers.get("traceparent"))
        if client is None or client.trace_id != self.context.trace_id:
            headers.pop("tracestate", None)
        return headers

    def link(self, headers: Mapping[str, str]) -> None:
        """Links the attempt to the span in these headers, if that is in another trace."""
        other = _parse(headers.get("traceparent"))
        if self._attempt is not None and other is not None and other.trace_id != self.context.trace_id:
            self._attempt.add_link(other)

    def load(self, entries: Iterable[Entry], *, claimed: bool) -> None:
        """Applies the journal so far. Only a claim that was just committed can end a span that is not exported."""
        for entry in entries:
            self.follow([entry], export=claimed and entry.fence == self._handoff.fence)

    def follow(self, entries: Iterable[Entry], *, export: bool = True) -> None:
        """Applies the next committed entries."""
        for entry in entries:
            if entry.kind in _READ:
                self._apply(entry, _body(entry), export=export)
            self._checkpoints += entry.kind is Kind.STEP
            self._stopping |= entry.body == _STOPPING
            self._last_at = entry.at

    def _apply(self, entry: Entry, body: Json, *, export: bool) -> None:
        kind, delta = entry.kind, attempts_delta(entry.kind, body)
        if self._attempt is not None and (kind in _ENDS_ATTEMPT or delta):
            if export:
                self._end_attempt(self._attempt, entry, body)
            self._attempt = None
        self._runs += delta
        if kind is Kind.DISPATCHED:
            self._begin_task(entry, body)
        elif kind is Kind.CLAIMED:
            self._claim = {"dhp.owner": body.get("owner"), "dhp.claim.reason": body.get("reason")}
        elif kind is Kind.BOUND and self._attempt is None:
            ids = (0, int(entry.hash[:16], 16))
            self._attempt = self._tracing.tracer.start("attempt", ids, self.context, entry.at * NS_PER_MS)
            self._facts = {**self._claim, "dhp.attempt": self._runs, "dhp.fence": entry.fence.n}
            self._checkpoints, self._stopping = 0, False
        elif kind in TERMINAL and export:
            self._end_task(entry, body)

    def _begin_task(self, entry: Entry, body: Json) -> None:
        if own := _parse(body.get("trace")):
            ids, parent = (own.trace_id, own.span_id), _parse(body.get("trace_parent"))
        else:
            ids, parent = (int(entry.hash[16:48], 16), int(entry.hash[:16], 16)), self._client
        self._task = self._tracing.tracer.start("task", ids, parent, entry.at * NS_PER_MS)

    def _end_attempt(self, span: Span, entry: Entry, body: Json) -> None:
        outcome, error = entry.kind.value, _failure(entry, body)
        if entry.kind is Kind.CLAIMED and self._stopping:
            outcome = "stopped"
        elif entry.kind is Kind.CLAIMED:  # its owner wrote no end, and can no longer write one
            outcome, error = "lost", "owner_lost"
            span.add_event("last journal entry", timestamp=self._last_at * NS_PER_MS)
        elif entry.kind is Kind.BOUND:
            outcome, error = "lost", "run_lost"
        elif entry.kind in (Kind.ORPHANED, Kind.REVIEW) and body.get("reason") not in PLANNED:
            error = body.get("reason", "")
        facts = self._facts | {"dhp.outcome": outcome, "dhp.checkpoints": self._checkpoints}
        if entry.kind in (Kind.ORPHANED, Kind.REVIEW):
            facts["dhp.reason"] = body.get("reason")
        self._end(span, entry, body, facts, error)
        if error:  # export now, in case this sidecar is killed too
            self._tracing.tracer.flush_soon()

    def _end_task(self, entry: Entry, body: Json) -> None:
        key, calls = self._handoff.dispatched.get("key") or {}, self._handoff.calls
        facts: Json = {"dhp.outcome": entry.kind.value, "dhp.attempts": self._runs}
        facts |= {"a2a.message.id": key.get("messageId"), "a2a.tenant": key.get("tenant")}
        if calls is not None:
            facts |= {"dhp.calls.sent": calls.sent, "dhp.calls.replayed": calls.replayed}
        self._end(self._task, entry, body, facts, _failure(entry, body))

    def _end(self, span: Span, entry: Entry, body: Json, facts: Json, error: str) -> None:
        context_id, state = self._shown()
        facts |= {"a2a.task.id": self._handoff.public, "gen_ai.conversation.id": context_id}
        if entry.kind not in (Kind.REPLY, Kind.EXPIRED):
            facts["a2a.task.state"] = body.get("state") if entry.kind is Kind.SUSPENDED else state
        # Entries have whole milliseconds. Rounding the end up keeps a short span from having no duration.
        self._tracing.end(span, facts, error, (entry.at + 1) * NS_PER_MS)


def _body(entry: Entry) -> Json:
    """Parses an entry's body, unless it may be large and no span needs it."""
    unused = entry.kind in TERMINAL and not (entry.body or b"").startswith(b'{"error":')
    return {} if unused else parse_entry(entry)


def _failure(entry: Entry, body: Json) -> str:
    """Returns the ``error.type`` of a terminal entry, or "" if it is no failure."""
    if entry.kind in (Kind.FAILED, Kind.REJECTED, Kind.EXPIRED):
        return entry.kind.value
    return _reason(body["error"].get("code")) if entry.kind is Kind.REPLY and "error" in body else ""


def _reason(code: object) -> str:
    return ERRORS[name_of(code if isinstance(code, int) else 0)].reason


def _truncate(value: Any) -> Any:
    """Returns an attribute's value with a limited size. A lone surrogate would fail the whole batch."""
    if isinstance(value, list):
        return [_truncate(str(each)) for each in value[:REFERENCES_MAX]]
    return value if isinstance(value, int) else str(value)[:TEXT_MAX].encode(errors="replace").decode()


def _parse(traceparent: str | None) -> SpanContext | None:
    context = get_current_span(_W3C.extract({"traceparent": traceparent or ""})).get_span_context()
    return context if context.is_valid else None


def _traceparent(context: SpanContext) -> str:
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"


def _log_fields(trace_id: int, span_id: int) -> Mapping[str, str]:
    return {"trace_id": f"{trace_id:032x}", "span_id": f"{span_id:016x}"}


def _random_id(bits: int) -> int:
    return secrets.randbits(bits) or 1
