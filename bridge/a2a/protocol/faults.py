"""A2A errors: the table of codes, their form on each transport, and the ``A2AFault`` exception.

Rules raise ``A2AFault``, and the client-facing bindings serialise it with the functions here. A test checks that
the table equals the SDK's. The JSON has the shape that the SDK's server emits.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from bridge.errors import BridgeError
from bridge.jsontext import object_at, objects_in

URI_ERROR_INFO = "type.googleapis.com/google.rpc.ErrorInfo"
URI_BAD_REQUEST = "type.googleapis.com/google.rpc.BadRequest"
ERROR_DOMAIN = "a2a-protocol.org"


REFUSALS: dict[int, str] = {401: "UNAUTHENTICATED", 403: "PERMISSION_DENIED"}
"""The gRPC status for each HTTP status that rejects credentials. A2A has no errors of its own for these (§7.4)."""


class A2AErrorRow(NamedTuple):
    """The codes of one error on each transport (§5.4).

    Attributes:
        http: HTTP status of the HTTP+JSON binding.
        grpc: name of the gRPC status.
        reason: ``google.rpc.ErrorInfo.reason``.
        message: default text.
    """

    jsonrpc: int
    http: int
    grpc: str
    reason: str
    message: str


ERRORS: dict[str, A2AErrorRow] = {
    "TaskNotFound": A2AErrorRow(-32001, 404, "NOT_FOUND", "TASK_NOT_FOUND", "Task not found"),
    "TaskNotCancelable": A2AErrorRow(
        -32002, 400, "FAILED_PRECONDITION", "TASK_NOT_CANCELABLE", "Task cannot be canceled"
    ),
    "PushNotificationNotSupported": A2AErrorRow(
        -32003,
        400,
        "FAILED_PRECONDITION",
        "PUSH_NOTIFICATION_NOT_SUPPORTED",
        "Push Notification is not supported",
    ),
    "UnsupportedOperation": A2AErrorRow(
        -32004, 400, "FAILED_PRECONDITION", "UNSUPPORTED_OPERATION", "This operation is not supported"
    ),
    "ContentTypeNotSupported": A2AErrorRow(
        -32005, 400, "INVALID_ARGUMENT", "CONTENT_TYPE_NOT_SUPPORTED", "Incompatible content types"
    ),
    "InvalidAgentResponse": A2AErrorRow(
        -32006, 500, "INTERNAL", "INVALID_AGENT_RESPONSE", "Invalid agent response"
    ),
    "ExtendedAgentCardNotConfigured": A2AErrorRow(
        -32007,
        400,
        "FAILED_PRECONDITION",
        "EXTENDED_AGENT_CARD_NOT_CONFIGURED",
        "Authenticated Extended Card is not configured",
    ),
    "ExtensionSupportRequired": A2AErrorRow(
        -32008, 400, "FAILED_PRECONDITION", "EXTENSION_SUPPORT_REQUIRED", "Extension support required"
    ),
    "VersionNotSupported": A2AErrorRow(
        -32009, 400, "FAILED_PRECONDITION", "VERSION_NOT_SUPPORTED", "Version not supported"
    ),
    "InvalidParams": A2AErrorRow(-32602, 400, "INVALID_ARGUMENT", "INVALID_PARAMS", "Invalid params"),
    "InvalidRequest": A2AErrorRow(-32600, 400, "INVALID_ARGUMENT", "INVALID_REQUEST", "Invalid Request"),
    "MethodNotFound": A2AErrorRow(-32601, 404, "NOT_FOUND", "METHOD_NOT_FOUND", "Method not found"),
    "Internal": A2AErrorRow(-32603, 500, "INTERNAL", "INTERNAL_ERROR", "Internal error"),
    "JsonParse": A2AErrorRow(-32700, 400, "INVALID_ARGUMENT", "INVALID_REQUEST", "Invalid JSON payload"),
}

#: JSON-RPC envelope errors, which the SDK's server sends without ErrorInfo.
_ENVELOPE_ERRORS: frozenset[str] = frozenset({"MethodNotFound", "JsonParse"})


class A2AFault(BridgeError):
    """An error defined by A2A.

    Attributes:
        name: key into ``ERRORS``.
        message: the text sent to the client.
        metadata: becomes ``ErrorInfo.metadata``; clients see it.
    """

    code = "a2a_fault"

    def __init__(self, name: str, message: str | None = None, metadata: dict[str, Any] | None = None) -> None:
        self.name = name
        self.message = message or ERRORS[name].message
        self.metadata = metadata
        super().__init__(self.message)

    @property
    def row(self) -> A2AErrorRow:
        """Codes of this error on each transport."""
        return ERRORS[self.name]

    def about(self, journal: str, public: str) -> A2AFault:
        """Returns the error with a task's public id in place of its journal's."""
        metadata = self.metadata and {
            key: public if each == journal else each for key, each in self.metadata.items()
        }
        return type(self)(self.name, self.message.replace(journal, public), metadata)

    def error_object(self) -> dict[str, Any]:
        """Returns the JSON-RPC ``error`` member."""
        return error_object(self.name, self.message, self.metadata)


class MayContinue(A2AFault):
    """The error for a message to a task that its agent has ended. The agent may take the message all the same."""


def error_details(name: str, metadata: dict[str, Any] | None = None) -> list[dict[str, Any]]:
    """Builds the typed details that every transport carries: ErrorInfo, plus BadRequest if fields are named.

    Args:
        name: key into ``ERRORS``.
        metadata: for ErrorInfo; ``errors: [{field, message}]`` of InvalidParams also becomes a BadRequest.
    """
    details = [_error_info(ERRORS[name].reason, metadata or {})]
    fields = metadata.get("errors") if metadata and name == "InvalidParams" else None
    if fields:
        violations = [{"field": each["field"], "description": each["message"]} for each in fields]
        details.append({"@type": URI_BAD_REQUEST, "fieldViolations": violations})
    return details


def _error_info(reason: str, metadata: dict[str, Any]) -> dict[str, Any]:
    return {"@type": URI_ERROR_INFO, "reason": reason, "domain": ERROR_DOMAIN, "metadata": metadata}


def error_object(name: str, message: str | None = None, metadata: dict[str, Any] | None = None) -> dict[str, Any]:
    """Builds a JSON-RPC ``error`` member in the shape that the SDK's server emits (§9.5).

    The arguments are those of ``error_details``. ``message`` defaults to the table's.
    """
    row = ERRORS[name]
    error: dict[str, Any] = {"code": row.jsonrpc, "message": message or row.message}
    if name not in _ENVELOPE_ERRORS:
        error["data"] = error_details(name, metadata)
    return error


def refusal_object(status: int, message: str, challenge: str = "") -> dict[str, Any]:
    """Builds a JSON-RPC ``error`` member for rejected credentials, for which A2A defines no error.

    Args:
        status: the HTTP status, a key of ``REFUSALS``.
        message: human-readable text.
        challenge: the value of ``WWW-Authenticate``.
    """
    info = _error_info(REFUSALS[status], {"challenge": challenge} if challenge else {})
    return {"code": ERRORS["Internal"].jsonrpc, "message": message, "data": [info]}


def http_failure_object(status: int, detail: str, retry_after: str = "") -> dict[str, Any]:
    """Builds a JSON-RPC ``error`` member for an agent's HTTP failure that carries no A2A error.

    Clients see it when the failure cannot be forwarded unchanged: over gRPC, and after a response has begun.
    """
    metadata = {"httpStatus": str(status), **({"retryAfter": retry_after} if retry_after else {})}
    text = f"The agent answered with HTTP status {status}"
    return error_object("Internal", f"{text}: {detail}" if detail else text, metadata)


def grpc_status_of(status: int) -> str:
    """Returns the gRPC status name (``google.rpc.Code``) for an HTTP error status."""
    return _GRPC_STATUSES.get(status, "FAILED_PRECONDITION" if status < 500 else "INTERNAL")


def refusal_of(error: dict[str, Any]) -> tuple[int, str]:
    """Returns the HTTP status and challenge of a ``refusal_object``; (0, "") for any other error."""
    data = error.get("data")
    info = data[0] if isinstance(data, list) and data and isinstance(data[0], dict) else {}
    status = next((each for each, reason in REFUSALS.items() if info.get("reason") == reason), 0)
    return status, str((info.get("metadata") or {}).get("challenge") or "") if status else ""


def status_object(error: dict[str, Any]) -> dict[str, Any]:
    """Converts an error to its HTTP+JSON form (§11.6): a ``google.rpc.Status``, as the SDK's server writes it.

    Args:
        error: a JSON-RPC ``error`` member from the sidecar or an agent. Its code selects the status. An ErrorInfo
            is added if it has none, because HTTP+JSON clients use it to distinguish errors.

    Returns:
        ``{"error": {code, status, message, details}}``; ``code`` is the HTTP status.
    """
    name = name_of(error["code"])
    row, data = ERRORS[name], error.get("data")
    details = objects_in(data)
    if not any(each.get("@type") == URI_ERROR_INFO for each in details):
        (info,) = error_details(name)
        details = [info | {"metadata": data} if isinstance(data, dict) else info, *details]
    refusal, _ = refusal_of(error)
    code, status = (refusal, REFUSALS[refusal]) if refusal else (row.http, row.grpc)
    return {"error": {"code": code, "status": status, "message": error["message"], "details": details}}


def name_of(code: int) -> str:
    """Returns the key into ``ERRORS`` for a JSON-RPC error code; "Internal" for an unknown code."""
    return _NAMES.get(code, "Internal")


def error_of_status(status: str, message: str, details: list[dict[str, Any]]) -> dict[str, Any] | None:
    """Converts a gRPC or HTTP+JSON error to a JSON-RPC ``error`` member.

    Args:
        status: name of the gRPC status.
        message: human-readable text.
        details: the typed details. An ErrorInfo takes precedence, because several errors share one status.

    Returns:
        None if no A2A error matches, which indicates a server or network failure.
    """
    reasons = [each.get("reason") for each in details if each.get("@type") == URI_ERROR_INFO]
    name = next((_REASONS[each] for each in reasons if each in _REASONS), _UNEXPLAINED.get(status))
    if name is None:
        return None
    return {"code": ERRORS[name].jsonrpc, "message": message or ERRORS[name].message, "data": details}


def error_of_body(value: Any) -> dict[str, Any] | None:
    """Inverts ``status_object``. Returns None if the body is not a Status or matches no A2A error."""
    error = object_at(value, "error")
    details = [each for each in objects_in(error.get("details")) if isinstance(each.get("reason", ""), str)]
    return error_of_status(str(error.get("status")), str(error.get("message") or ""), details)


_GRPC_STATUSES = {
    **REFUSALS,
    400: "INVALID_ARGUMENT",
    404: "NOT_FOUND",
    408: "DEADLINE_EXCEEDED",
    409: "ABORTED",
    413: "RESOURCE_EXHAUSTED",
    415: "INVALID_ARGUMENT",
    422: "INVALID_ARGUMENT",
    429: "RESOURCE_EXHAUSTED",
    501: "UNIMPLEMENTED",
    502: "UNAVAILABLE",
    503: "UNAVAILABLE",
    504: "DEADLINE_EXCEEDED",
}
_NAMES: dict[Any, str] = {row.jsonrpc: name for name, row in ERRORS.items()}
_REASONS: dict[Any, str] = {row.reason: name for name, row in reversed(ERRORS.items())}
#: The error assumed for a gRPC status that comes without an ErrorInfo reason.
_UNEXPLAINED = {
    "NOT_FOUND": "TaskNotFound",
    "INVALID_ARGUMENT": "InvalidParams",
    "FAILED_PRECONDITION": "UnsupportedOperation",
}
