"""Conversion of errors to gRPC statuses with ``google.rpc`` details in the trailing metadata (A2A §10.6).

It uses the same error table as the other bindings, and the SDK's own encoder. Text and details are limited in
size, because a client's library rejects the whole response if its metadata is too large.
"""

from __future__ import annotations

from typing import Any

from a2a.utils.grpc_status import GrpcStatus, status_to_grpc
from google.protobuf import any_pb2, json_format
from google.rpc import error_details_pb2, status_pb2
from grpc import StatusCode

from bridge.a2a.faults import URI_ERROR_INFO, grpc_status_of, status_object
from sidecar.errors import StoreError
from sidecar.front.answers import DRAINED
from sidecar.front.errors import error_of, response_of
from sidecar.records import Json
from sidecar.responses import BUSY

#: Clients accept 8 KiB of metadata by default. The text appears in it twice, once percent-encoded at up to three
#: times its size.
TEXT_BYTES_MAX = 1024
DETAILS_BYTES_MAX = 2048

#: These descriptors must be loaded, so that details can be parsed by type name.
_KNOWN = (error_details_pb2.ErrorInfo, error_details_pb2.BadRequest)


def status_of(error: Exception) -> GrpcStatus:
    """Returns an error's gRPC code, text and trailing metadata.

    A retryable store error or a drain is UNAVAILABLE, like 503 over HTTP+JSON, so that a proxy may try another
    sidecar.
    """
    told = status_object(error_of(error))["error"]
    code = getattr(StatusCode, told["status"])
    agent = response_of(error)
    if agent is not None and not agent.rest_only and (code is StatusCode.INTERNAL or agent.status in BUSY):
        code = getattr(StatusCode, grpc_status_of(agent.status))
    if error is DRAINED or (isinstance(error, StoreError) and error.retryable):
        code = StatusCode.UNAVAILABLE
    text = str(told["message"]).encode("utf-8", "replace")[:TEXT_BYTES_MAX].decode("utf-8", "ignore")
    status = status_pb2.Status(code=code.value[0], message=text)
    for detail in filter(None, map(_packed, told["details"])):
        if status.ByteSize() + detail.ByteSize() < TEXT_BYTES_MAX + DETAILS_BYTES_MAX:
            status.details.append(detail)
    return status_to_grpc(status)


def _packed(detail: Json) -> any_pb2.Any | None:
    """Packs a typed detail of an error object. Returns None if its type is unknown."""
    if detail.get("@type") == URI_ERROR_INFO:
        metadata: Any = detail.get("metadata")
        texts = {name: text for name, text in metadata.items() if isinstance(text, str)} if metadata else {}
        detail = {**detail, "metadata": texts}
    try:
        return json_format.ParseDict(detail, any_pb2.Any(), ignore_unknown_fields=True)
    except (json_format.Error, ValueError, TypeError):
        return None
