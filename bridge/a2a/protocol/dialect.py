"""Constants and accessors for A2A 1.0: operations, task states, versions and the members of events.

The error table is re-exported from ``faults``. The SDK has the same tables, but its server modules cost 60 MB, so
the data plane does not import them. A test checks that these tables equal the SDK's.

JSON is ProtoJSON as on the wire: camelCase members, enum names, and ``null`` is the same as absent. Section
numbers refer to the A2A specification 1.0.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from datetime import UTC, datetime, timedelta, timezone
from typing import Literal, NamedTuple

from bridge.a2a.protocol.faults import ERRORS, A2AErrorRow, A2AFault, error_details, error_object  # noqa: F401
from bridge.journal import Kind
from bridge.jsontext import Json

VERSION_HEADER = "A2A-Version"
EXTRAS = "extrasOfV03"
"""The member of 1.0 parameters that carries a 0.3 message's non-standard members, for an agent of 0.3 only."""
EXTENSIONS_HEADER = "A2A-Extensions"
V10 = "1.0"
V03 = "0.3"

OperationKind = Literal["send", "read", "cancel", "push", "card"]


class Operation(NamedTuple):
    """One of the eleven A2A operations (§3.1).

    Attributes:
        name: the JSON-RPC method, which is also the gRPC method.
        streaming: whether the response is a stream of StreamResponse objects.
        kind: ``send`` is journalled before the agent gets it; ``read`` and ``cancel`` go to the agent while it has
            the task; ``push`` is handled by the outbox; ``card`` by the agent.
        verbs: HTTP methods of the HTTP+JSON binding (§11.3).
        path: the HTTP+JSON path below the interface's URL; ``{name}`` is that member of the request.
    """

    name: str
    streaming: bool
    kind: OperationKind
    verbs: tuple[str, ...]
    path: str


_PUSH = "/tasks/{taskId}/pushNotificationConfigs"

OPERATIONS: dict[str, Operation] = {
    each.name: each
    for each in (
        Operation("SendMessage", False, "send", ("POST",), "/message:send"),
        Operation("SendStreamingMessage", True, "send", ("POST",), "/message:stream"),
        Operation("GetTask", False, "read", ("GET",), "/tasks/{id}"),
        Operation("ListTasks", False, "read", ("GET",), "/tasks"),
        Operation("CancelTask", False, "cancel", ("POST",), "/tasks/{id}:cancel"),
        Operation("SubscribeToTask", True, "read", ("GET", "POST"), "/tasks/{id}:subscribe"),
        Operation("CreateTaskPushNotificationConfig", False, "push", ("POST",), _PUSH),
        Operation("GetTaskPushNotificationConfig", False, "push", ("GET",), _PUSH + "/{id}"),
        Operation("ListTaskPushNotificationConfigs", False, "push", ("GET",), _PUSH),
        Operation("DeleteTaskPushNotificationConfig", False, "push", ("DELETE",), _PUSH + "/{id}"),
        Operation("GetExtendedAgentCard", False, "card", ("GET",), "/extendedAgentCard"),
    )
}

UNSPECIFIED = "TASK_STATE_UNSPECIFIED"
SUBMITTED = "TASK_STATE_SUBMITTED"
WORKING = "TASK_STATE_WORKING"
COMPLETED = "TASK_STATE_COMPLETED"
FAILED = "TASK_STATE_FAILED"
CANCELED = "TASK_STATE_CANCELED"
INPUT_REQUIRED = "TASK_STATE_INPUT_REQUIRED"
REJECTED = "TASK_STATE_REJECTED"
AUTH_REQUIRED = "TASK_STATE_AUTH_REQUIRED"

#: In the order of their protobuf numbers, which ProtoJSON allows in place of names.
TASK_STATES: tuple[str, ...] = (
    UNSPECIFIED,
    SUBMITTED,
    WORKING,
    COMPLETED,
    FAILED,
    CANCELED,
    INPUT_REQUIRED,
    REJECTED,
    AUTH_REQUIRED,
)
ROLES: tuple[str, ...] = ("ROLE_UNSPECIFIED", "ROLE_USER", "ROLE_AGENT")

#: The journal entry kind for each terminal task state.
TERMINAL_KIND: dict[str, Kind] = {
    COMPLETED: Kind.COMPLETED,
    FAILED: Kind.FAILED,
    CANCELED: Kind.CANCELED,
    REJECTED: Kind.REJECTED,
}
TERMINAL_STATES: frozenset[str] = frozenset(TERMINAL_KIND)
#: A blocking send returns at these as well as at terminal states (§3.2.2).
INTERRUPTED: frozenset[str] = frozenset({INPUT_REQUIRED, AUTH_REQUIRED})
#: A stream closes after these: credentials may arrive out of band, so auth-required keeps it open.
ENDS_STREAM: frozenset[str] = TERMINAL_STATES | {INPUT_REQUIRED}

FINAL = "final"
"""The A2A 0.3 flag that marks a status update as the last event of its stream. It is kept where the state does not
imply it, and journalled beside the event, because A2A 1.0 has no such member."""

#: The members of StreamResponse; an object has exactly one of them.
STREAM_KINDS: tuple[str, ...] = ("artifactUpdate", "statusUpdate", "task", "message")
#: The members of Part that hold its content; a part has at most one of them.
PART_KINDS: tuple[str, ...] = ("text", "raw", "url", "data")


_VERSION = re.compile(r"(\d{1,4})\.(\d{1,4})(?:\.\d+)?\Z", re.ASCII)


def effective_version(header: str | None, query: str | None, supported: Collection[str] = (V10, V03)) -> str:
    """Returns a request's protocol version (§3.6): the header, else the query parameter, else 0.3.

    The header and the query parameter are both named ``A2A-Version``.
    The result is a ``major.minor`` in ``supported``; a patch number is ignored.

    Raises:
        A2AFault: VersionNotSupported.
    """
    requested = (header or "").strip() or (query or "").strip() or V03
    match = _VERSION.match(requested)
    version = f"{int(match[1])}.{int(match[2])}" if match else ""
    if version in supported:
        return version
    expected = "' or '".join(sorted(supported))
    raise A2AFault(
        "VersionNotSupported",
        f"A2A version '{requested}' is not supported by this handler. Expected version '{expected}'.",
    )


def kind_of(event: Json) -> str | None:
    """Returns the member of ``STREAM_KINDS`` that a StreamResponse has, or None."""
    for kind in STREAM_KINDS:
        if event.get(kind) is not None:
            return kind
    return None


def body_of(event: Json) -> Json:
    """Returns the value of a StreamResponse's single member; empty if it has none."""
    kind = kind_of(event)
    return event[kind] if kind else {}


def task_id_of(event: Json) -> str:
    """Returns an event's task id, or ""."""
    kind = kind_of(event)
    return event[kind].get("id" if kind == "task" else "taskId") or "" if kind else ""


def context_id_of(event: Json) -> str:
    """Returns an event's context id, or ""."""
    return body_of(event).get("contextId") or ""


def status_of(event: Json) -> Json | None:
    """Returns an event's TaskStatus; None for artifacts and messages."""
    body = event.get("statusUpdate")
    if body is None:
        body = event.get("task")
    return None if body is None else body.get("status") or {}


def state_of(event: Json) -> str | None:
    """Returns an event's task state; None for artifacts and messages, UNSPECIFIED if the status has none."""
    status = status_of(event)
    return None if status is None else status.get("state") or UNSPECIFIED


def status_event(task: str, context: str, status: Json) -> Json:
    """Returns the StreamResponse that announces a task's status."""
    return {"statusUpdate": {"taskId": task, "contextId": context, "status": status}}


def final_of(event: Json) -> bool | None:
    """Returns a status update's ``FINAL`` flag; None if it has none. False marks an interim input-required."""
    final: bool | None = (event.get("statusUpdate") or {}).get(FINAL)
    return final


def without_final(event: Json) -> Json:
    """Returns the event as A2A 1.0 has it. The argument is not changed."""
    if final_of(event) is None:
        return event
    return {**event, "statusUpdate": {name: each for name, each in event["statusUpdate"].items() if name != FINAL}}


def ends_stream(event: Json) -> bool:
    """Whether a client's stream closes after this event: terminal, input required, or a lone Message."""
    return (state_of(event) in ENDS_STREAM and final_of(event) is not False) or event.get("message") is not None


def message_of(params: Json) -> Json:
    """Returns the Message of SendMessage parameters; empty if there is none."""
    return params.get("message") or {}


_TIMESTAMP = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)(?:\.(\d{1,9}))?(?:Z|([+-])(\d\d):(\d\d))\Z", re.ASCII
)
_UNIX = datetime(1970, 1, 1, tzinfo=UTC)


def parse_timestamp(text: str) -> int:
    """Converts an RFC 3339 timestamp (§5.6.1) to Unix milliseconds, truncating finer digits.

    Raises:
        ValueError: the text is not a valid timestamp.
    """
    match = _TIMESTAMP.match(text)
    if match is None:
        raise ValueError(f"{text!r} is not an RFC 3339 timestamp")
    year, month, day, hour, minute, second, fraction, sign, zone_hour, zone_minute = match.groups()
    offset = timedelta(hours=int(zone_hour), minutes=int(zone_minute)) if sign else timedelta()
    zone = timezone(-offset if sign == "-" else offset)
    at = datetime(int(year), int(month), int(day), int(hour), int(minute), int(second), tzinfo=zone)
    return (at - _UNIX) // timedelta(milliseconds=1) + int(((fraction or "") + "000")[:3])
