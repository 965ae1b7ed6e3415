"""A2A over gRPC behind the same interface as the HTTP bindings.

It uses only the SDK's message classes, which are compiled from the normative a2a.proto.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import chain, islice
from typing import Any

import grpc
import httpx
from a2a.types import a2a_pb2
from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message_factory import GetMessageClass
from google.rpc import error_details_pb2, status_pb2

from tests.conformance.wire import V1, Answer, Binding, Events, Json

SERVICE = "lf.a2a.v1.A2AService"
METHODS = a2a_pb2.DESCRIPTOR.services_by_name["A2AService"].methods_by_name
#: Their descriptors have to be loaded for details to be read.
DETAILS = (error_details_pb2.ErrorInfo, error_details_pb2.BadRequest)
UNKNOWN_FIELD = b"\xc0\x3e\x01"
"""Number 1000 with the value 1: what stands for parameters that have no number."""
EMPTY_PAGE: Json = {"tasks": [], "nextPageToken": "", "pageSize": 0, "totalSize": 0}
"""Protobuf does not send these values, and its readers find them there all the same."""


class Grpc(Binding):
    """A gRPC interface of an agent.

    Args:
        url: as in the card.
        web: its time-out holds here, too.
        channel: to that address; the caller closes it.
        ours: as for the other bindings.
    """

    def __init__(self, url: str, web: httpx.Client, channel: grpc.Channel, *, ours: bool) -> None:
        super().__init__("GRPC", url, web, ours=ours)
        self._channel = channel

    def ask(self, operation: str, headers: Mapping[str, str] = V1, /, **params: Any) -> Answer:
        try:
            result = MessageToDict(self._call(operation, headers, params))
        except grpc.RpcError as error:
            return _refusal(error)
        result = EMPTY_PAGE | result if operation == "ListTasks" else result
        return Answer(0, httpx.Headers(), result, result, None)

    @contextmanager
    def events(self, operation: str, headers: Mapping[str, str] = V1, /, **params: Any) -> Iterator[Events]:
        call = self._call(operation, headers, params)
        try:
            events = Events(map(MessageToDict, chain(list(islice(call, 1)), call)), httpx.Headers())
        except grpc.RpcError as error:
            events = Events(iter(()), httpx.Headers(), _refusal(error))
        try:
            yield events
        finally:
            call.cancel()

    def code_for(self, content: bytes) -> str:
        """The status that SendMessage ends with, given these bytes as they are."""
        call = self._channel.unary_unary(f"/{SERVICE}/SendMessage")
        return str(call.future(content, **self._options(V1)).code().name)

    def _call(self, operation: str, headers: Mapping[str, str], params: Json) -> Any:
        method = METHODS[operation]
        request = ParseDict(params, GetMessageClass(method.input_type)(), ignore_unknown_fields=True)
        unknown = UNKNOWN_FIELD if params.keys() - {each.json_name for each in method.input_type.fields} else b""
        kind = self._channel.unary_stream if method.server_streaming else self._channel.unary_unary
        call = kind(f"/{SERVICE}/{operation}", None, GetMessageClass(method.output_type).FromString)
        return call(request.SerializeToString() + unknown, **self._options(headers))

    def _options(self, headers: Mapping[str, str]) -> Json:
        metadata = [(name.lower(), value) for name, value in {**self.credentials, **headers}.items()]
        return {"metadata": metadata, "timeout": self.web.timeout.read}


def _refusal(call: Any) -> Answer:
    """The call's own code and text as the error; the google.rpc.Status of its trailer as the body (§10.6)."""
    trailer = dict(call.trailing_metadata() or ())
    status = MessageToDict(status_pb2.Status.FromString(trailer.get("grpc-status-details-bin", b"")))
    error = {"code": call.code().name, "message": call.details(), "details": status.get("details", [])}
    return Answer(call.code().value[0], httpx.Headers(), status, None, error)
