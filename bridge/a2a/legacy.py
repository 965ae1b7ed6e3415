"""A2A 0.3 as far as 1.0 has other names for the same things: methods, paths, errors, members of a card.

What objects look like in 0.3 is not here: the SDK has functions for that, which are used where 0.3 comes in or
goes out (``sidecar.legacy``). The journal and every rule know 1.0 only. The failure this file prevents: a request
of 0.3 that passes through to the agent because nobody recognised it, and leads past the journal.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from bridge.a2a.dialect import OPERATIONS, V03, Operation
from bridge.a2a.faults import ERRORS, URI_ERROR_INFO, error_of_body
from bridge.a2a.interfaces import addresses, minor

Json = dict[str, Any]

EXTENSIONS_HEADER = "X-A2A-Extensions"

#: JSON-RPC methods, and the operation of 1.0 that each one is.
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

#: Methods of the gRPC service, likewise.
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

#: HTTP+JSON: the paths of 1.0 below this one, save for these.
PREFIX = "/v1"
_ELSEWHERE = {"GetExtendedAgentCard": "/card"}
_ABSENT = ("ListTasks",)

PATHS: tuple[Operation, ...] = tuple(
    each._replace(path=PREFIX + _ELSEWHERE.get(each.name, each.path))
    for each in OPERATIONS.values()
    if each.name not in _ABSENT
)

#: HTTP statuses by which servers of that time tell errors apart over HTTP+JSON, beside a text for people.
_FAULTS: dict[int, str] = {
    400: "InvalidRequest",
    404: "TaskNotFound",
    409: "TaskNotCancelable",
    415: "ContentTypeNotSupported",
    422: "InvalidParams",
    501: "UnsupportedOperation",
    502: "InvalidAgentResponse",
}

#: What a client of 0.3 knows; all else is an internal error to it.
_NUMBERS = frozenset({-32700, -32600, -32601, -32602, -32603, *range(-32007, -32000)})
_INTERNAL = -32603


def error_of(error: Mapping[str, Any]) -> Json:
    """A JSON-RPC error of 1.0 as 0.3 has it: a number that it knows, and data without type or reason.

    Args:
        error: with ``code`` and ``message``. Of ErrorInfo only the metadata stays, as the SDK's server has it.
    """
    code, data = error["code"], error.get("data")
    if isinstance(data, list):
        infos = [each for each in data if isinstance(each, dict) and each.get("@type") == URI_ERROR_INFO]
        data = (infos[0].get("metadata") or None) if infos else data
    return {"code": code if code in _NUMBERS else _INTERNAL, "data": data, "message": error["message"]}


def error_of_answer(status: int, value: Any) -> Json | None:
    """The JSON-RPC error that an answer of 0.3 over HTTP+JSON means; None where it is none of A2A's."""
    if not isinstance(value, dict) or not isinstance(value.get("message"), str):
        return error_of_body(value)
    return {"code": ERRORS[_FAULTS.get(status, "Internal")].jsonrpc, "message": value["message"]}


def members_of(card: Json, url_of: Callable[[str, Any], str], spoken: Collection[tuple[str, str]]) -> Json:
    """Where an agent is in the words of 0.3, for clients that read no others.

    Args:
        card: the agent's own.
        url_of: the address that clients get for one of the agent's, by its binding.
        spoken: (binding, version) pairs that may be named.

    Returns:
        The members of a 0.3 card that say so; none where nothing of it may be named.
    """
    version = minor(card.get("protocolVersion"), V03)
    more = [
        {**each, "url": url_of(each["url"], each.get("transport"))}
        for each in addresses(card.get("additionalInterfaces"), "transport")
        if (each.get("transport") or "JSONRPC", version) in spoken
    ]
    found: Json = {name: card[name] for name in ("protocolVersion", "preferredTransport") if name in card}
    if "additionalInterfaces" in card:
        found["additionalInterfaces"] = more
    if (
        addresses([card], "preferredTransport")
        and (card.get("preferredTransport") or "JSONRPC", version) in spoken
    ):
        return {**found, "url": url_of(card["url"], card.get("preferredTransport"))}
    if not more:
        return {}
    return {**found, "url": more[0]["url"], "preferredTransport": more[0].get("transport") or "JSONRPC"}
