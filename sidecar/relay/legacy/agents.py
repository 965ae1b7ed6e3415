"""Converts requests for an agent that has only A2A 0.3. ``bridge.a2a.protocol.lenient`` reads its answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from a2a.compat.v0_3 import a2a_v0_3_pb2 as wire
from a2a.compat.v0_3 import conversions
from a2a.compat.v0_3.proto_utils import ToProto
from a2a.types import a2a_pb2 as new
from google.protobuf.json_format import Error, MessageToDict, ParseDict
from google.protobuf.message import Message

from bridge.a2a.protocol.legacy import METHODS
from sidecar.base.records import Json
from sidecar.relay.legacy import extras
from sidecar.relay.legacy.numbers import with_exact_numbers

_CONVERSION_ERRORS = (Error, TypeError, OverflowError, RecursionError)
"""The exceptions, besides ValueError, that the SDK raises for a value that one version cannot express."""

_METHODS = {operation: method for method, operation in METHODS.items()}

_REQUEST_CONVERTERS: dict[str, tuple[type[Message], Callable[[Any, int], Any]]] = {
    "SendMessage": (new.SendMessageRequest, conversions.to_compat_send_message_request),
    "SendStreamingMessage": (new.SendMessageRequest, conversions.to_compat_send_message_request),
    "GetTask": (new.GetTaskRequest, conversions.to_compat_get_task_request),
    "CancelTask": (new.CancelTaskRequest, conversions.to_compat_cancel_task_request),
    "SubscribeToTask": (new.SubscribeToTaskRequest, conversions.to_compat_subscribe_to_task_request),
    "ListTaskPushNotificationConfigs": (
        new.ListTaskPushNotificationConfigsRequest,
        conversions.to_compat_list_task_push_notification_config_request,
    ),
}


def for_rpc(operation: str, params: Json) -> Json:
    """Returns the method and parameters of a 0.3 JSON-RPC request.

    Args:
        operation: a key of ``bridge.a2a.protocol.dialect.OPERATIONS`` that the sidecar calls on agents.
        params: its parameters in 1.0.

    Raises:
        ValueError: 0.3 cannot express the request.
    """
    if operation not in _REQUEST_CONVERTERS:
        return {"method": _METHODS[operation]}  # the method has no parameters
    request = _older(operation, params).params.model_dump(mode="json", by_alias=True, exclude_none=True)
    if "configuration" in request:
        # The SDK adds ``blocking`` and drops an empty list. Strict agents need exactly what the client sent.
        configuration = params["configuration"]
        if "returnImmediately" not in configuration:
            del request["configuration"]["blocking"]
        if "acceptedOutputModes" in configuration:
            request["configuration"]["acceptedOutputModes"] = configuration["acceptedOutputModes"]
    if "message" in request:
        extras.restore(request, params)
    return {"method": _METHODS[operation], "params": with_exact_numbers(request, params)}


def for_rest(params: Json) -> Json:
    """Returns the body of ``message:send`` or ``message:stream`` over HTTP+JSON."""
    request = _older("SendMessage", params).params
    body: Json = MessageToDict(
        wire.SendMessageRequest(
            request=ToProto.message(request.message),
            configuration=ToProto.message_send_configuration(request.configuration),
            metadata=ToProto.metadata(request.metadata),
        )
    )
    return body


def _older(operation: str, params: Json) -> Any:
    newer, convert = _REQUEST_CONVERTERS[operation]
    try:
        return convert(ParseDict(params, newer(), ignore_unknown_fields=True), 0)
    except _CONVERSION_ERRORS as fault:
        raise ValueError(str(fault)) from fault
