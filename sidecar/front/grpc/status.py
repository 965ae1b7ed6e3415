"""Errors as gRPC has them (§10.6): a status, and typed details of ``google.rpc`` in its trailing metadata.

The same table as for the other bindings, written as the SDK's server writes it, by the SDK's own function. This
file must not know when an error is due. The failure it prevents: an error so long that the client's library
refuses the whole answer and the client learns nothing.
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

#: Clients take 8 KiB of metadata by default, and the text stands in it twice, once with up to three bytes for one.
TEXT_BYTES_MAX = 1024
DETAILS_BYTES_MAX = 2048

#: Their descriptors have to be loaded for details to be read by their names.
_KNOWN = (error_details_pb2.ErrorInfo, error_details_pb2.BadRequest)


def status_of(error: Exception) -> GrpcStatus:
    """An error as code, text and trailing metadata.

    What cannot be known or kept at the moment is UNAVAILABLE, as it is 503 over HTTP+JSON: whoever stands between
    may try another sidecar.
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
    """A typed detail of an error object; None where it is of a type that is not known here."""
    if detail.get("@type") == URI_ERROR_INFO:
        metadata: Any = detail.get("metadata")
        texts = {name: text for name, text in metadata.items() if isinstance(text, str)} if metadata else {}
        detail = {**detail, "metadata": texts}
    try:
        return json_format.ParseDict(detail, any_pb2.Any(), ignore_unknown_fields=True)
    except (json_format.Error, ValueError, TypeError):
        return None
