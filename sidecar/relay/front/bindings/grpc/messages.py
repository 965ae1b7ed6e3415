"""Conversion at the gRPC edge: protobuf messages to and from JSON, and errors to gRPC statuses."""

from __future__ import annotations

from typing import Any

from a2a.types import a2a_pb2
from a2a.utils.grpc_status import GrpcStatus, status_to_grpc
from google.protobuf import any_pb2, json_format, message_factory
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message import DecodeError, Message
from google.rpc import error_details_pb2, status_pb2
from grpc import StatusCode

from bridge import jsontext
from bridge.a2a.protocol.faults import URI_ERROR_INFO, A2AFault, grpc_status_of, status_object
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.base.responses import BUSY
from sidecar.relay.front.errors import error_of, response_of
from sidecar.relay.front.responses import DRAINED

# -----------------------------------------------------------------------------------------------------------------
# Conversion between protobuf messages and A2A JSON at the gRPC boundary.
#
# The rest of the sidecar works on JSON, so protobuf's limits apply only here: unknown members are dropped, and
# numbers in free-form data become doubles. A task that protobuf cannot represent still works over the other
# bindings.


SERVICE = a2a_pb2.DESCRIPTOR.services_by_name["A2AService"]
CONVERSION_ERRORS = (json_format.Error, ValueError, TypeError, OverflowError, RecursionError)
"""The exceptions that protobuf raises for values it cannot represent."""

PARTS_MAX = 300_000
"""The most parts in one message; about the same limit as for JSON (``jsontext.PIECES_MAX``)."""

_PARTS = (("message", "parts"), ("request", "content"))  # as 1.0 and 0.3 name them


def request_of(service: ServiceDescriptor, method: str, data: bytes) -> Message:
    """Parses the serialized request of a service's method.

    Raises:
        A2AFault: InvalidRequest, if it is malformed or has too many parts.
    """
    kind = message_factory.GetMessageClass(service.methods_by_name[method].input_type)
    try:
        request: Message = kind.FromString(data)
    except DecodeError as error:
        raise A2AFault("InvalidRequest", f"Invalid request: {error}") from error
    if any(len(getattr(getattr(request, sent, None), field, ())) > PARTS_MAX for sent, field in _PARTS):
        raise A2AFault("InvalidRequest", f"Invalid request: a message of more than {PARTS_MAX:,} parts")
    return request


def params_of(operation: str, data: bytes) -> Json:
    """Converts a serialized request to the parameters that JSON-RPC would carry.

    Raises:
        A2AFault: see ``request_of``; InvalidParams, if it holds a value that JSON lacks, such as infinity.
    """
    request = request_of(SERVICE, operation, data)
    try:
        params: Json = json_format.MessageToDict(request)
    except CONVERSION_ERRORS as error:
        raise A2AFault("InvalidParams", f"The request cannot be read as JSON: {error}") from error
    return params


def answer_type(operation: str) -> type[Message]:
    """Returns the message class of an operation's response."""
    found: type[Message] = message_factory.GetMessageClass(SERVICE.methods_by_name[operation].output_type)
    return found


def message_of(text: bytes, kind: type[Message]) -> Message:
    """Converts JSON text to a message. Empty text gives an empty message.

    Raises:
        A2AFault: InvalidAgentResponse, if protobuf cannot represent the agent's output.
    """
    value: Any = jsontext.parse(text) if text else {}
    try:
        return json_format.ParseDict(value, kind(), ignore_unknown_fields=True)
    except CONVERSION_ERRORS as error:
        raise unencodable_error(error) from error


def unencodable_error(error: Exception) -> A2AFault:
    """Returns the error for an answer that protobuf cannot represent."""
    message = f"The agent's answer cannot be carried over gRPC; use another binding: {error}"
    return A2AFault("InvalidAgentResponse", message)


# -----------------------------------------------------------------------------------------------------------------
# Conversion of errors to gRPC statuses with ``google.rpc`` details in the trailing metadata (A2A §10.6).
#
# It uses the same error table as the other bindings, and the SDK's own encoder. Text and details are limited in
# size, because a client's library rejects the whole response if its metadata is too large.


#: Clients accept 8 KiB of metadata by default. The text appears in it twice, once percent-encoded at up to three
#: times its size.
TEXT_BYTES_MAX = 1024
DETAILS_BYTES_MAX = 2048

#: These descriptors must be loaded, so that details can be parsed by type name.
_DETAIL_TYPES = (error_details_pb2.ErrorInfo, error_details_pb2.BadRequest)


def status_of(error: Exception) -> GrpcStatus:
    """Returns an error's gRPC code, text and trailing metadata.

    A retryable store error or a drain is UNAVAILABLE, like 503 over HTTP+JSON, so that a proxy may try another
    sidecar.
    """
    error_object = status_object(error_of(error))["error"]
    code = getattr(StatusCode, error_object["status"])
    agent = response_of(error)
    if agent is not None and not agent.rest_only and (code is StatusCode.INTERNAL or agent.status in BUSY):
        code = getattr(StatusCode, grpc_status_of(agent.status))
    if error is DRAINED or (isinstance(error, StoreError) and error.retryable):
        code = StatusCode.UNAVAILABLE
    text = str(error_object["message"]).encode("utf-8", "replace")[:TEXT_BYTES_MAX].decode("utf-8", "ignore")
    status = status_pb2.Status(code=code.value[0], message=text)
    for detail in filter(None, map(_pack_detail, error_object["details"])):
        if status.ByteSize() + detail.ByteSize() < TEXT_BYTES_MAX + DETAILS_BYTES_MAX:
            status.details.append(detail)
    return status_to_grpc(status)


def _pack_detail(detail: Json) -> any_pb2.Any | None:
    """Packs a typed detail of an error object. Returns None if its type is unknown."""
    if detail.get("@type") == URI_ERROR_INFO:
        metadata: Any = detail.get("metadata")
        texts = {name: text for name, text in metadata.items() if isinstance(text, str)} if metadata else {}
        detail = {**detail, "metadata": texts}
    try:
        return json_format.ParseDict(detail, any_pb2.Any(), ignore_unknown_fields=True)
    except (json_format.Error, ValueError, TypeError):
        return None
