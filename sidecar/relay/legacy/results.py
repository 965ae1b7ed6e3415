"""Conversion of A2A 1.0 answers and events for 0.3 clients."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from a2a.compat.v0_3 import a2a_v0_3_pb2 as wire
from a2a.compat.v0_3 import conversions
from a2a.compat.v0_3 import types as old
from a2a.compat.v0_3.proto_utils import ToProto
from a2a.types import a2a_pb2 as new
from google.protobuf.empty_pb2 import Empty
from google.protobuf.json_format import Error, MessageToDict, ParseDict
from google.protobuf.message import Message

from bridge.a2a.protocol.dialect import STREAM_KINDS, body_of, final_of
from bridge.a2a.protocol.faults import A2AFault
from bridge.jsontext import parse, write
from sidecar.relay.legacy.numbers import with_exact_numbers

_CONTENTS = frozenset({"text", "raw", "url", "data"})
_HOLDERS = frozenset({*STREAM_KINDS, "status", "artifact", "artifacts", "history"})


class _Row(NamedTuple):
    """The A2A 0.3 conversion for one kind of result.

    Attributes:
        newer: its message class in 1.0.
        older: converts that message to the 0.3 model, or to a list of models.
        wire: converts the model to the 0.3 protobuf message that HTTP+JSON and gRPC use.
    """

    newer: type[Message]
    older: Callable[[Any], Any]
    wire: Callable[[Any], Message]


def _event(message: new.StreamResponse) -> Any:
    return conversions.to_compat_stream_response(message, "").result


def _receivers(message: new.ListTaskPushNotificationConfigsResponse) -> list[Any]:
    return [conversions.to_compat_task_push_notification_config(each) for each in message.configs]


def _list(items: list[Any]) -> Message:
    return wire.ListTaskPushNotificationConfigResponse(
        configs=[ToProto.task_push_notification_config(each) for each in items]
    )


_TASK = _Row(new.Task, conversions.to_compat_task, ToProto.task)
_EVENT = _Row(new.StreamResponse, _event, ToProto.stream_response)
_RECEIVER = _Row(
    new.TaskPushNotificationConfig,
    conversions.to_compat_task_push_notification_config,
    ToProto.task_push_notification_config,
)

_ROWS: dict[str, _Row] = {
    # A SendMessageResponse is a StreamResponse that is a Task or a Message.
    "SendMessage": _EVENT._replace(wire=ToProto.task_or_message),
    "SendStreamingMessage": _EVENT,
    "SubscribeToTask": _EVENT,
    "GetTask": _TASK,
    "CancelTask": _TASK,
    "CreateTaskPushNotificationConfig": _RECEIVER,
    "GetTaskPushNotificationConfig": _RECEIVER,
    "ListTaskPushNotificationConfigs": _Row(new.ListTaskPushNotificationConfigsResponse, _receivers, _list),
}


def for_rpc(operation: str, value: bytes) -> bytes:
    """Converts a result to the ``result`` member of 0.3 JSON-RPC.

    Args:
        operation: a key of ``bridge.a2a.protocol.dialect.OPERATIONS``.
        value: its result, or one event of its stream, as 1.0 JSON text.

    Raises:
        A2AFault: 0.3 cannot express the value.
    """
    row = _ROWS.get(operation)
    if row is None:
        return value
    older = _older(row, value)
    if isinstance(older, list):
        return write([each.model_dump(mode="json", by_alias=True, exclude_none=True) for each in older])
    if b'"data"' in value or b'"metadata"' in value:
        source = parse(value)
        converted = older.model_dump(mode="json", by_alias=True, exclude_none=True)
        return write(with_exact_numbers(converted, body_of(source) or source))
    text: str = older.model_dump_json(by_alias=True, exclude_none=True)
    return text.encode()


def for_grpc(operation: str, value: bytes) -> Message:
    """Converts a result or event to a 0.3 gRPC message."""
    if operation == "GetExtendedAgentCard":
        return _card(parse(value))
    row = _ROWS.get(operation)
    if row is None:
        return Empty()
    return row.wire(_older(row, value))


def for_receiver(task: bytes) -> bytes:
    """Converts a Task to the body of a 0.3 push notification.

    Raises:
        ValueError: 0.3 cannot express the Task.
    """
    try:
        return for_rpc("GetTask", task)
    except A2AFault as fault:
        raise ValueError(str(fault)) from fault


def for_rest(operation: str, value: bytes) -> bytes:
    """Converts a result or event to 0.3 HTTP+JSON, which names some members differently from JSON-RPC."""
    row = _ROWS.get(operation)
    if row is None:
        return value
    older = _older(row, value)
    return write(MessageToDict(row.wire(older)))


def _older(row: _Row, value: bytes) -> Any:
    try:
        source = _with_content(parse(value))
        older = row.older(ParseDict(source, row.newer(), ignore_unknown_fields=True))
    except (Error, ValueError, TypeError, OverflowError) as fault:
        message = f"The request used A2A 0.3, which cannot carry the agent's result: {fault}"
        raise A2AFault("InvalidAgentResponse", message) from fault
    if isinstance(older, old.TaskStatusUpdateEvent) and final_of(source):
        older.final = True
    return older


def _with_content(value: Any) -> Any:
    """Turns each part that has no content known to 0.3 into a data part, in place."""
    for each in value if isinstance(value, list) else [value]:
        if isinstance(each, dict):
            if isinstance(each.get("parts"), list):
                each["parts"] = [part if part.keys() & _CONTENTS else {"data": part} for part in each["parts"]]
            for name in each.keys() & _HOLDERS:
                _with_content(each[name])
    return value


def _card(card: Any) -> Message:
    """Converts a card of either version to the 0.3 gRPC message."""
    if "url" in card:
        return ToProto.agent_card(old.AgentCard.model_validate(card))
    newer = ParseDict(card, new.AgentCard(), ignore_unknown_fields=True)
    return ToProto.agent_card(conversions.to_compat_agent_card(newer))
