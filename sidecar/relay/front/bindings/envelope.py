"""The JSON-RPC 2.0 envelope around parameters and results (A2A §9).

The request id is kept as JSON text, so that it is returned unchanged. Errors for malformed requests match those of
the SDK's server, so that a client sees no difference between the sidecar and its agent.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import orjson

from bridge import jsontext
from bridge.a2a.protocol.faults import A2AFault
from bridge.errors import MalformedJson
from sidecar.base.records import Json
from sidecar.relay.front.asgi import JSON
from sidecar.relay.front.errors import Failure, error_of, refusal, response_of
from sidecar.relay.front.responses import ResponseFormat

NO_ID = b"null"


class Request(NamedTuple):
    """A valid JSON-RPC request.

    Attributes:
        id: the id as JSON text; ``null`` if there was none (such a request is still answered).
        params: the parameters, ``{}`` if there were none; not yet checked to be an object.
    """

    id: bytes
    method: str
    params: Any


class NotARequest(Exception):
    """The body is not a JSON-RPC request.

    Attributes:
        id: the id as JSON text, if one could be read.
        fault: the error for the client.
    """

    def __init__(self, fault: A2AFault, id_text: bytes = NO_ID) -> None:
        super().__init__(fault.message)
        self.fault = fault
        self.id = id_text


def parse(body: bytes) -> Request:
    """Parses one request.

    Raises:
        NotARequest: the body is not JSON (-32700), or is a batch, not an object or not JSON-RPC 2.0 (-32600).
    """
    try:
        value = jsontext.parse_request(body)
    except MalformedJson as error:
        raise NotARequest(A2AFault("JsonParse", f"Invalid JSON payload: {error}")) from error
    if type(value) is not dict:
        if value and isinstance(value, list):
            raise NotARequest(A2AFault("InvalidRequest", "Batch requests are not supported"))
        raise NotARequest(_invalid("not an object"))
    id_text = _id_text(value.get("id"))
    if id_text is None:
        raise NotARequest(_invalid("id must be a string, integer, or null"))
    if value.get("jsonrpc") != "2.0":
        raise NotARequest(_invalid("'jsonrpc' must be exactly '2.0'"), id_text)
    method = value.get("method")
    if not isinstance(method, str) or not method:
        raise NotARequest(A2AFault("InvalidRequest", "Method is required"), id_text)
    return Request(id_text, method, value.get("params", {}))


def response_format(id_text: bytes) -> ResponseFormat:
    """Returns the encoding of answers to a request with this id. Results are spliced in unparsed."""
    before = b'{"jsonrpc":"2.0","id":%b,"result":' % id_text
    return ResponseFormat(before, b"}", JSON, partial(error_response, id_text), b"null")


def error_response(
    id_text: bytes, error: Exception, convert: Callable[[Json], Json] = lambda error: error
) -> Failure:
    """Encodes an error response. Its status is 200 unless the agent's own was different.

    ``convert`` converts the 1.0 ``error`` member to another version.
    """
    error_object = error_of(error)
    status, headers = refusal(error_object)
    agent = response_of(error)
    if agent is not None and not agent.rest_only:
        status = agent.status
    return Failure(status or 200, _response(id_text, convert(error_object)), headers, complete=True, agent=agent)


def failure(id_text: bytes, error: Exception) -> bytes:
    """Returns the body of an error response."""
    return _response(id_text, error_of(error))


def _response(id_text: bytes, error_object: Json) -> bytes:
    return b'{"jsonrpc":"2.0","id":%b,"error":%b}' % (id_text, jsontext.write(error_object))


def _invalid(problem: str) -> A2AFault:
    return A2AFault("InvalidRequest", f"Invalid request: {problem}")


def _id_text(value: Any) -> bytes | None:
    """Returns an id as JSON text, or None if its type is not allowed."""
    kind = type(value)
    if kind is str:
        return orjson.dumps(value)
    if kind is int or isinstance(value, float):
        return jsontext.write(value)
    return NO_ID if value is None else None
