"""Conversion between protobuf messages and A2A JSON at the gRPC boundary.

The rest of the sidecar works on JSON, so protobuf's limits apply only here: unknown members are dropped, and
numbers in free-form data become doubles. A task that protobuf cannot represent still works over the other
bindings.
"""

from __future__ import annotations

from typing import Any

from a2a.types import a2a_pb2
from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message import DecodeError, Message

from bridge import jsontext
from bridge.a2a.faults import A2AFault
from sidecar.records import Json

SERVICE = a2a_pb2.DESCRIPTOR.services_by_name["A2AService"]
MISFITS = (json_format.Error, ValueError, TypeError, OverflowError, RecursionError)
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
    if any(len(getattr(getattr(request, sent, None), held, ())) > PARTS_MAX for sent, held in _PARTS):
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
    except MISFITS as error:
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
    except MISFITS as error:
        raise unsayable(error) from error


def unsayable(error: Exception) -> A2AFault:
    """Returns the error for an answer that protobuf cannot represent."""
    told = f"The agent's answer cannot be carried over gRPC; use another binding: {error}"
    return A2AFault("InvalidAgentResponse", told)
