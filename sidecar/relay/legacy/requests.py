"""Conversion of A2A 0.3 client requests to 1.0 parameters.

It accepts and rejects the same requests as a 0.3 agent built on the SDK.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from a2a.compat.v0_3 import a2a_v0_3_pb2 as wire
from a2a.compat.v0_3 import conversions, proto_utils
from a2a.compat.v0_3 import types as old
from a2a.utils.errors import A2AError, InvalidParamsError
from google.protobuf.json_format import Error, MessageToDict, Parse
from google.protobuf.message import Message
from pydantic import BaseModel, ValidationError

from bridge.a2a.protocol.fasta2a import ABOUT_A_TASK
from bridge.a2a.protocol.faults import A2AFault
from sidecar.base.errors import RpcError
from sidecar.base.records import Json
from sidecar.relay.legacy.extras import extras_of
from sidecar.relay.legacy.numbers import with_exact_numbers

#: The id of a webhook whose client gave none; a task has at most one such webhook.
UNNAMED = "default"


class _Row(NamedTuple):
    model: type[BaseModel]
    newer: Callable[[Any], Message]


_ROWS: dict[str, _Row] = {
    "message/send": _Row(old.SendMessageRequest, conversions.to_core_send_message_request),
    "message/stream": _Row(old.SendStreamingMessageRequest, conversions.to_core_send_message_request),
    "tasks/get": _Row(old.GetTaskRequest, conversions.to_core_get_task_request),
    "tasks/cancel": _Row(old.CancelTaskRequest, conversions.to_core_cancel_task_request),
    "tasks/resubscribe": _Row(old.TaskResubscriptionRequest, conversions.to_core_subscribe_to_task_request),
    "tasks/pushNotificationConfig/set": _Row(
        old.SetTaskPushNotificationConfigRequest,
        conversions.to_core_create_task_push_notification_config_request,
    ),
    "tasks/pushNotificationConfig/get": _Row(
        old.GetTaskPushNotificationConfigRequest,
        conversions.to_core_get_task_push_notification_config_request,
    ),
    "tasks/pushNotificationConfig/list": _Row(
        old.ListTaskPushNotificationConfigRequest,
        conversions.to_core_list_task_push_notification_config_request,
    ),
    "tasks/pushNotificationConfig/delete": _Row(
        old.DeleteTaskPushNotificationConfigRequest,
        conversions.to_core_delete_task_push_notification_config_request,
    ),
    "agent/getAuthenticatedExtendedCard": _Row(
        old.GetAuthenticatedExtendedCardRequest, conversions.to_core_get_extended_agent_card_request
    ),
}


def _receiver(request: Any) -> Json:
    """Returns the task id and the configuration id from a call's resource name."""
    found = proto_utils.TASK_PUSH_CONFIG_NAME_MATCH.match(request.name)
    if not found:
        raise InvalidParamsError(message=f"Bad resource name {request.name}")
    return {"id": found.group(1), "push_notification_config_id": found.group(2)}


def _receivers(request: Any) -> Json:
    found = proto_utils.TASK_NAME_MATCH.match(request.parent)
    if not found:
        raise InvalidParamsError(message=f"No task for {request.parent}")
    return {"id": found.group(1)}


#: Maps each gRPC method to its JSON-RPC method and to a function that extracts its parameters.
_CALLS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "SendMessage": ("message/send", proto_utils.FromProto.message_send_params),
    "SendStreamingMessage": ("message/stream", proto_utils.FromProto.message_send_params),
    "GetTask": ("tasks/get", proto_utils.FromProto.task_query_params),
    "CancelTask": ("tasks/cancel", proto_utils.FromProto.task_id_params),
    "TaskSubscription": ("tasks/resubscribe", proto_utils.FromProto.task_id_params),
    "CreateTaskPushNotificationConfig": (
        "tasks/pushNotificationConfig/set",
        proto_utils.FromProto.task_push_notification_config_request,
    ),
    "GetTaskPushNotificationConfig": ("tasks/pushNotificationConfig/get", _receiver),
    "ListTaskPushNotificationConfig": ("tasks/pushNotificationConfig/list", _receivers),
    "DeleteTaskPushNotificationConfig": ("tasks/pushNotificationConfig/delete", _receiver),
}


def of_rpc(body: Json, with_extras: bool = False) -> Json:
    """Converts a JSON-RPC request to 1.0 parameters.

    Args:
        body: the whole request, whose method is one of ``bridge.a2a.protocol.legacy.METHODS``.
        with_extras: keep the members that 0.3 does not define, for an agent that is called in 0.3.

    Raises:
        RpcError: the parameters are invalid (-32602), or the request is (-32600).
        A2AFault: the request cannot be converted to 1.0.
    """
    row, named = _ROWS[body["method"]], body.get("params")
    if body["method"] in ABOUT_A_TASK and isinstance(named, dict) and "id" not in named:
        # Some servers and their clients have another name for it.
        body = {**body, "params": {**named, "id": named.get("taskId", named.get("task_id"))}}
    try:
        request = row.model.model_validate(body)
    except ValidationError as fault:
        if any("params" in each["loc"] for each in fault.errors()):
            raise RpcError(-32602, "Invalid parameters", str(fault)) from fault
        raise RpcError(-32600, "Invalid Request", str(fault)) from fault
    params: Json = with_exact_numbers(_newer(row.newer, request), body.get("params"))
    if "configuration" in params:
        # Protobuf drops default values, but an agent may need the members that its client sends.
        configuration = request.params.configuration  # type: ignore[attr-defined]
        if configuration.blocking is not None:
            params["configuration"]["returnImmediately"] = not configuration.blocking
        if configuration.accepted_output_modes is not None:
            params["configuration"]["acceptedOutputModes"] = configuration.accepted_output_modes
    return params | extras_of(named) if with_extras and "message" in params else params


def of_grpc(call: str, request: Message, mismatch: str = "Internal") -> Json:
    """Converts a gRPC call to 1.0 parameters.

    Args:
        call: one of ``bridge.a2a.protocol.legacy.CALLS``.
        request: its message.
        mismatch: the fault for a request that cannot be converted.

    Raises:
        A2AFault: see ``of_rpc``.
    """
    if call not in _CALLS:
        return {}
    method, params = _CALLS[call]
    row = _ROWS[method]

    def convert(message: Any) -> Message:
        return row.newer(row.model(id=0, params=params(_not_waiting(message))))

    return _newer(convert, request, mismatch)


def of_message(body: bytes) -> Json:
    """Converts the HTTP+JSON body of ``message:send`` or ``message:stream`` to 1.0 parameters.

    Raises:
        A2AFault: see ``of_rpc``.
    """
    return of_grpc("SendMessage", _parse(body, wire.SendMessageRequest()), "InvalidParams")


def of_receiver(body: bytes, task: str) -> Json:
    """Converts a push notification configuration posted over HTTP+JSON to 1.0 parameters.

    Raises:
        A2AFault: see ``of_rpc``.
    """

    def convert(message: Any) -> Message:
        message.parent = "tasks/-"  # the body need not name the task: the path does
        config = proto_utils.FromProto.task_push_notification_config_request(message)
        return conversions.to_core_task_push_notification_config(config.model_copy(update={"task_id": task}))

    return _newer(convert, _parse(body, wire.CreateTaskPushNotificationConfigRequest()), "InvalidParams")


def _parse(body: bytes, message: Message) -> Message:
    try:
        return Parse(body, message, ignore_unknown_fields=True)
    except (Error, UnicodeDecodeError) as fault:
        raise A2AFault("InvalidRequest", str(fault)) from fault


def _not_waiting(request: Message) -> Message:
    """Gives a send request without a configuration an empty one, which in 0.3's protobuf means non-blocking."""
    if isinstance(request, wire.SendMessageRequest) and not request.HasField("configuration"):
        request.configuration.SetInParent()
    return request


def _normalise_push_config(params: Json) -> Json:
    """Gives a webhook configuration the default id if it has none, and drops an empty ``authentication``."""
    configuration = params.get("configuration", {})
    receiver = params if "url" in params else configuration.get("taskPushNotificationConfig", {"id": ""})
    receiver.setdefault("id", UNNAMED)
    if not receiver.get("authentication"):
        receiver.pop("authentication", None)
    return params


def _newer(convert: Callable[[Any], Message], request: BaseModel | Message, mismatch: str = "Internal") -> Json:
    # The SDK's server reports a failed conversion as an internal error. Over HTTP+JSON that would be a 500.
    try:
        newer: Json = MessageToDict(convert(request))
    except A2AError as fault:
        raise A2AFault("InvalidParams", fault.message) from fault
    except OverflowError as fault:
        raise A2AFault("InvalidParams", f"A number is too large: {fault}") from fault
    except (Error, ValueError, TypeError) as fault:
        raise A2AFault(mismatch, str(fault)) from fault
    return _normalise_push_config(newer)
