"""The A2A 0.3 names of methods, paths, errors and card members, mapped to those of 1.0.

The journal and all rules use 1.0 only; ``sidecar.relay.legacy`` converts the objects at the boundary. These tables
must be complete, because an unrecognised 0.3 request is passed through to the agent and bypasses the journal.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from bridge.a2a.protocol.dialect import OPERATIONS, V03, Operation
from bridge.a2a.protocol.faults import ERRORS, URI_ERROR_INFO, error_of_body
from bridge.a2a.protocol.interfaces import addresses, minor
from bridge.jsontext import Json

EXTENSIONS_HEADER = "X-A2A-Extensions"

#: The 1.0 operation for each 0.3 JSON-RPC method.
METHODS: dict[str, str] = {
    "message/send": "SendMessage",
    "message/stream": "SendStreamingMessage",
    "tasks/get": "GetTask",
    "tasks/cancel": "CancelTask",
    "tasks/resubscribe": "SubscribeToTask",
    "tasks/pushNotificationConfig/set": "CreateTaskPushNotificationConfig",
    "tasks/pushNotificationConfig/get": "GetTaskPushNotificationConfig",
    "tasks/pushNotificationConfig/list": "ListTaskPushNotificationConfigs",
    "tasks/pushNotificationConfig/delete": "DeleteTaskPushNotificationConfig",
    "agent/getAuthenticatedExtendedCard": "GetExtendedAgentCard",
}

#: The 1.0 operation for each 0.3 gRPC method.
CALLS: dict[str, str] = {
    "SendMessage": "SendMessage",
    "SendStreamingMessage": "SendStreamingMessage",
    "GetTask": "GetTask",
    "CancelTask": "CancelTask",
    "TaskSubscription": "SubscribeToTask",
    "CreateTaskPushNotificationConfig": "CreateTaskPushNotificationConfig",
    "GetTaskPushNotificationConfig": "GetTaskPushNotificationConfig",
    "ListTaskPushNotificationConfig": "ListTaskPushNotificationConfigs",
    "DeleteTaskPushNotificationConfig": "DeleteTaskPushNotificationConfig",
    "GetAgentCard": "GetExtendedAgentCard",
}

#: HTTP+JSON in 0.3 has the 1.0 paths below this prefix, with the exceptions that follow.
PREFIX = "/v1"
_RENAMED_PATHS = {"GetExtendedAgentCard": "/card"}
_ABSENT = ("ListTasks",)

PATHS: tuple[Operation, ...] = tuple(
    each._replace(path=PREFIX + _RENAMED_PATHS.get(each.name, each.path))
    for each in OPERATIONS.values()
    if each.name not in _ABSENT
)

#: Over HTTP+JSON, 0.3 servers identify an error only by its HTTP status and a human-readable text.
_FAULTS: dict[int, str] = {
    400: "InvalidRequest",
    404: "TaskNotFound",
    409: "TaskNotCancelable",
    415: "ContentTypeNotSupported",
    422: "InvalidParams",
    501: "UnsupportedOperation",
    502: "InvalidAgentResponse",
}

#: The error codes that a 0.3 client knows. Any other code is sent as an internal error.
_NUMBERS = frozenset({-32700, -32600, -32601, -32602, -32603, *range(-32007, -32000)})
_INTERNAL = -32603


def error_of(error: Mapping[str, Any]) -> Json:
    """Converts a 1.0 JSON-RPC error to 0.3: a code that 0.3 defines, and data without type or reason.

    Args:
        error: has ``code`` and ``message``. Only the metadata of an ErrorInfo is kept, as in the SDK's server.
    """
    code, data = error["code"], error.get("data")
    if isinstance(data, list):
        infos = [each for each in data if isinstance(each, dict) and each.get("@type") == URI_ERROR_INFO]
        data = (infos[0].get("metadata") or None) if infos else data
    return {"code": code if code in _NUMBERS else _INTERNAL, "data": data, "message": error["message"]}


def error_of_answer(status: int, value: Any) -> Json | None:
    """Converts a 0.3 HTTP+JSON error response to a JSON-RPC error; None if it is not an A2A error."""
    if not isinstance(value, dict) or not isinstance(value.get("message"), str):
        return error_of_body(value)
    return {"code": ERRORS[_FAULTS.get(status, "Internal")].jsonrpc, "message": value["message"]}


def members_of(card: Json, url_of: Callable[[str, Any], str], supported: Collection[tuple[str, str]]) -> Json:
    """Builds the address members of a 0.3 card, for clients that read only that layout.

    Args:
        card: the agent's card.
        url_of: maps one of the agent's URLs and its binding to the URL for clients.
        supported: the (binding, version) pairs that may be listed.

    Returns:
        The members; empty if none of the card's 0.3 interfaces may be listed.
    """
    version = minor(card.get("protocolVersion"), V03)
    more = [
        {**each, "url": url_of(each["url"], each.get("transport"))}
        for each in addresses(card.get("additionalInterfaces"), "transport")
        if (each.get("transport") or "JSONRPC", version) in supported
    ]
    found: Json = {name: card[name] for name in ("protocolVersion", "preferredTransport") if name in card}
    if "additionalInterfaces" in card:
        found["additionalInterfaces"] = more
    if (
        addresses([card], "preferredTransport")
        and (card.get("preferredTransport") or "JSONRPC", version) in supported
    ):
        return {**found, "url": url_of(card["url"], card.get("preferredTransport"))}
    if not more:
        return {}
    return {**found, "url": more[0]["url"], "preferredTransport": more[0].get("transport") or "JSONRPC"}
