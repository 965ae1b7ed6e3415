"""The members and types of A2A objects, and the strict normalisation of incoming JSON against them.

Other modules read members by their JSON names and trust their types. ProtoJSON allows variants: ``task_id`` for
``taskId``, a number for an enum name, null for absent. This module normalises the variants in place and rejects
wrong types, as the SDK's parser does (a test compares). Unknown members are kept, and required ones are not
checked.

Normalisation must precede access checks: otherwise a client could reach another client's task through a spelling
that the check does not read.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from bridge.a2a.protocol.dialect import PART_KINDS, ROLES, STREAM_KINDS, TASK_STATES
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.params import invalid
from bridge.jsontext import Json

Shape = dict[str, Any]


class ObjectOf(NamedTuple):
    """The type of a member that holds one object of the given shape."""

    shape: Shape


class ListOf(NamedTuple):
    """The type of a member that holds a list of objects of the given shape."""

    shape: Shape


class Names(NamedTuple):
    """An enum member. Numbers are converted to names; unknown names from newer peers are kept."""

    names: tuple[str, ...]


# Member types besides str, bool and dict, which match only values of exactly that type.
INTEGER = "a whole number"
STRINGS = "a list of strings"
ANYTHING = object

PART: Shape = {
    "text": str,
    "raw": str,
    "url": str,
    "data": ANYTHING,
    "metadata": dict,
    "filename": str,
    "mediaType": str,
}
MESSAGE: Shape = {
    "messageId": str,
    "contextId": str,
    "taskId": str,
    "role": Names(ROLES),
    "parts": ListOf(PART),
    "metadata": dict,
    "extensions": STRINGS,
    "referenceTaskIds": STRINGS,
}
STATUS: Shape = {"state": Names(TASK_STATES), "message": ObjectOf(MESSAGE), "timestamp": str}
ARTIFACT: Shape = {
    "artifactId": str,
    "name": str,
    "description": str,
    "parts": ListOf(PART),
    "metadata": dict,
    "extensions": STRINGS,
}
TASK: Shape = {
    "id": str,
    "contextId": str,
    "status": ObjectOf(STATUS),
    "artifacts": ListOf(ARTIFACT),
    "history": ListOf(MESSAGE),
    "metadata": dict,
}
STATUS_UPDATE: Shape = {"taskId": str, "contextId": str, "status": ObjectOf(STATUS), "metadata": dict}
ARTIFACT_UPDATE: Shape = {
    "taskId": str,
    "contextId": str,
    "artifact": ObjectOf(ARTIFACT),
    "append": bool,
    "lastChunk": bool,
    "metadata": dict,
}
STREAM_RESPONSE: Shape = {
    "task": ObjectOf(TASK),
    "message": ObjectOf(MESSAGE),
    "statusUpdate": ObjectOf(STATUS_UPDATE),
    "artifactUpdate": ObjectOf(ARTIFACT_UPDATE),
}
PUSH_CONFIG: Shape = {
    "tenant": str,
    "id": str,
    "taskId": str,
    "url": str,
    "token": str,
    "authentication": ObjectOf({"scheme": str, "credentials": str}),
}
_SEND: Shape = {
    "tenant": str,
    "message": ObjectOf(MESSAGE),
    "configuration": ObjectOf(
        {
            "acceptedOutputModes": STRINGS,
            "taskPushNotificationConfig": ObjectOf(PUSH_CONFIG),
            "historyLength": INTEGER,
            "returnImmediately": bool,
        }
    ),
    "metadata": dict,
}
_PUSH_KEY: Shape = {"tenant": str, "taskId": str, "id": str}

#: Parameters by operation, as in ``dialect.OPERATIONS``.
REQUESTS: dict[str, Shape] = {
    "SendMessage": _SEND,
    "SendStreamingMessage": _SEND,
    "GetTask": {"tenant": str, "id": str, "historyLength": INTEGER},
    "ListTasks": {
        "tenant": str,
        "contextId": str,
        "status": Names(TASK_STATES),
        "pageSize": INTEGER,
        "pageToken": str,
        "historyLength": INTEGER,
        "statusTimestampAfter": str,
        "includeArtifacts": bool,
    },
    "CancelTask": {"tenant": str, "id": str, "metadata": dict},
    "SubscribeToTask": {"tenant": str, "id": str},
    "CreateTaskPushNotificationConfig": PUSH_CONFIG,
    "GetTaskPushNotificationConfig": _PUSH_KEY,
    "ListTaskPushNotificationConfigs": {"tenant": str, "taskId": str, "pageSize": INTEGER, "pageToken": str},
    "DeleteTaskPushNotificationConfig": _PUSH_KEY,
    "GetExtendedAgentCard": {"tenant": str},
}

_INT32 = range(-(2**31), 2**31)
_TYPE_NAMES: dict[Any, str] = {
    str: "a string",
    bool: "true or false",
    dict: "an object",
    ObjectOf: "an object",
    ListOf: "a list of objects",
    INTEGER: INTEGER,
    STRINGS: STRINGS,
}


class _WrongType(Exception):
    """A member has the wrong type. Carries the member's path and the reason."""

    def __init__(self, where: str, reason: str) -> None:
        super().__init__(where, reason)
        self.where, self.reason = where, reason

    def under_path(self, place: str) -> _WrongType:
        return _WrongType(f"{place}.{self.where}" if self.where else place, self.reason)


def normalise_request(operation: str, params: Json) -> Json:
    """Normalises a client's parameters in place and returns them.

    Args:
        operation: key into ``REQUESTS``.
        params: its parameters, an object.

    Raises:
        A2AFault: InvalidParams, naming the member.
    """
    try:
        _normalise(params, REQUESTS[operation])
    except _WrongType as error:
        raise invalid(error.where, error.reason) from None
    return params


def normalise_event(event: Json) -> Json:
    """Normalises an agent's StreamResponse in place and returns it.

    Raises:
        A2AFault: InvalidAgentResponse, naming the member; also if the event is not exactly one of the four kinds.
    """
    try:
        _normalise(event, STREAM_RESPONSE)
    except _WrongType as error:
        raise A2AFault("InvalidAgentResponse", f"{error.where}: {error.reason}") from None
    if sum([kind in event for kind in STREAM_KINDS]) != 1:
        raise A2AFault("InvalidAgentResponse", f"an event has exactly one of {', '.join(STREAM_KINDS)}")
    return event


def normalise_task(task: Json) -> Json:
    """Normalises an agent's Task in place and returns it.

    Raises:
        A2AFault: InvalidAgentResponse, naming the member.
    """
    normalise_event({"task": task})
    return task


def _normalise(value: Json, shape: Shape) -> None:
    # Hot path: for a well-formed object, the first loop allocates nothing and changes nothing.
    odd: list[str] | None = None
    for name, member in value.items():
        kind: Any = shape.get(name)
        if type(member) is kind or kind is ANYTHING:
            continue
        kind_type = type(kind)
        if kind_type is ObjectOf and type(member) is dict:
            try:
                _normalise(member, kind.shape)
            except _WrongType as error:
                raise error.under_path(name) from None
        elif kind_type is ListOf and type(member) is list:
            _settle_each(name, member, kind.shape)
        elif kind is not None or "_" in name:
            odd = [*(odd or ()), name]
    if odd is not None:
        for name in odd:
            _settle_odd(value, name, shape)
    if shape is PART and len(value) > 1 and sum(name in value for name in PART_KINDS) > 1:
        raise _WrongType("", f"has more than one of {', '.join(PART_KINDS)}")


def _settle_each(name: str, members: list[Any], shape: Shape) -> None:
    for at, member in enumerate(members):
        if type(member) is not dict:
            raise _WrongType(f"{name}[{at}]", "must be an object")
        try:
            _normalise(member, shape)
        except _WrongType as error:
            raise error.under_path(f"{name}[{at}]") from None


def _settle_odd(value: Json, name: str, shape: Shape) -> None:
    kind = shape.get(name)
    if kind is None:
        head, *tail = name.split("_")
        json_name = head + "".join(word.capitalize() for word in tail)
        if json_name not in shape:
            return
        if json_name in value:
            raise _WrongType(json_name, f"appears twice, also as {name}")
        _normalise(renamed := {json_name: value.pop(name)}, shape)
        value.update(renamed)
    elif value[name] is None:
        del value[name]
    else:
        value[name] = _scalar(name, value[name], kind)


def _scalar(name: str, member: Any, kind: Any) -> Any:
    if type(kind) is Names:
        if type(member) is int and member in _INT32:
            return kind.names[member] if 0 <= member < len(kind.names) else member
        if type(member) is str:
            return member
        raise _WrongType(name, f"must be a name such as {kind.names[1]}")
    if kind is INTEGER:
        number = _as_int32(member)
        if number is not None:
            return number
    elif kind is STRINGS and type(member) is list and all(type(each) is str for each in member):
        return member
    raise _WrongType(
        name, f"must be {_TYPE_NAMES[kind if type(kind) is type or type(kind) is str else type(kind)]}"
    )


def _as_int32(member: Any) -> int | None:
    # ProtoJSON also takes 5.0, "5" and "5.0".
    if type(member) is str:
        member = int(float(member)) if re.fullmatch(r"-?[0-9]{1,10}(\.0+)?", member) else None
    elif type(member) is float and member.is_integer():
        member = int(member)
    return member if type(member) is int and member in _INT32 else None
