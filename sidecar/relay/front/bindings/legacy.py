"""Support for A2A 0.3 clients over JSON-RPC and HTTP+JSON.

``sidecar.relay.legacy`` converts requests and answers at the boundary. Operations and the journal use 1.0, so the
same rules apply to clients of both versions.
"""

from __future__ import annotations

import asyncio
from functools import partial

from bridge import jsontext
from bridge.a2a.protocol import legacy as names
from bridge.a2a.protocol.dialect import V03, Operation
from bridge.a2a.protocol.params import with_path
from bridge.a2a.protocol.query import params_of_query
from bridge.a2a.protocol.routes import RouteMatch
from bridge.a2a.protocol.shapes import normalise_request
from sidecar.base.records import Json
from sidecar.relay import legacy
from sidecar.relay.front.asgi import JSON, Scope
from sidecar.relay.front.bindings import envelope
from sidecar.relay.front.bindings.rest import REST_FORMAT, Rest
from sidecar.relay.front.request import query_of
from sidecar.relay.front.responses import ResponseFormat


async def params_of_rpc(body: bytes, *, with_extras: bool = False) -> Json:
    """Converts a 0.3 JSON-RPC request to 1.0 parameters.

    Raises:
        RpcError, A2AFault: the request is invalid; the errors match the SDK server's.
    """
    await legacy.prepare()
    from sidecar.relay.legacy import requests  # noqa: PLC0415 - the SDK

    return await legacy.convert(len(body), requests.of_rpc, jsontext.parse_request(body), with_extras)


def rpc_response_format(id_text: bytes, operation: Operation) -> ResponseFormat:
    """Returns the encoding of answers to a 0.3 JSON-RPC request with this id."""
    failure = partial(envelope.error_response, id_text, convert=names.error_of)
    base_format = envelope.response_format(id_text)
    return base_format._replace(failure=failure, convert=partial(_for_rpc, operation.name), framed=True)


class LegacyRest(Rest):
    """HTTP+JSON in A2A 0.3, which has other paths and members but the same errors."""

    version = V03

    def _wire_format(self, operation: Operation) -> ResponseFormat:
        return REST_FORMAT._replace(media=JSON, convert=partial(_for_rest, operation.name))

    async def _params(self, match: RouteMatch, scope: Scope, body: bytes) -> Json:
        await legacy.prepare()
        from sidecar.relay.legacy import requests  # noqa: PLC0415 - the SDK

        operation = match.operation
        if operation.kind == "send":
            return await asyncio.to_thread(requests.of_message, body)
        if operation.kind == "push" and scope["method"] == "POST":
            return requests.of_receiver(body, match.variables["taskId"])
        params = normalise_request(operation.name, params_of_query(operation.name, query_of(scope)))
        if not params.get("historyLength"):
            params.pop("historyLength", None)  # in 0.3, both 0 and absent mean the whole history
        return with_path(params, match.variables)


async def _for_rpc(operation: str, value: bytes) -> bytes:
    from sidecar.relay.legacy import results  # noqa: PLC0415 - the SDK

    return await legacy.convert(len(value), results.for_rpc, operation, value)


async def _for_rest(operation: str, value: bytes) -> bytes:
    from sidecar.relay.legacy import results  # noqa: PLC0415 - the SDK

    return await legacy.convert(len(value), results.for_rest, operation, value)
