"""The JSON-RPC binding over HTTP: maps requests to operations and answers malformed ones with errors."""

from __future__ import annotations

import re
from functools import partial
from urllib.parse import quote

from bridge import jsontext
from bridge.a2a.cards.labels import JSONRPC
from bridge.a2a.protocol import fasta2a
from bridge.a2a.protocol.dialect import OPERATIONS, V03, V10, Operation
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.legacy import METHODS
from bridge.a2a.protocol.routes import Route
from bridge.a2a.protocol.shapes import normalise_request
from bridge.errors import MalformedJson
from sidecar.base.errors import RpcError
from sidecar.base.records import Json
from sidecar.relay.front.asgi import JSON, Receive, Scope, Send, encode_headers, header, respond
from sidecar.relay.front.bindings import envelope, legacy
from sidecar.relay.front.card import CardCache
from sidecar.relay.front.errors import unusable_card_error
from sidecar.relay.front.request import PATH_CHARACTERS, Arrival, check_params, check_version
from sidecar.relay.front.responses import Responder, ResponseFormat

_OPERATION = re.compile(rf'"method"\s*:\s*"(?:{"|".join(OPERATIONS)}|message\\?/|tasks\\?/)'.encode())


class JsonRpc:
    """The JSON-RPC endpoint.

    Args:
        cards: serves GetExtendedAgentCard.
    """

    def __init__(self, answers: Responder, cards: CardCache) -> None:
        self._answers = answers
        self._cards = cards

    async def __call__(self, arrival: Arrival, receive: Receive, send: Send) -> None:
        """Answers one POST. One that is no valid operation is proxied, if the agent can decide about it."""
        scope = arrival.scope
        body = await self._answers.read_request(scope, receive, send, partial(envelope.failure, envelope.NO_ID))
        if body is None:
            return
        if arrival.place and not _OPERATION.search(body):
            await arrival.proxy(body)
            return
        try:
            request = envelope.parse(body)
        except envelope.NotARequest as invalid:
            self._answers.count_request("none", is_operation=False)
            if arrival.place or arrival.may_proxy(JSONRPC, "") or _is_foreign(scope, body):
                await arrival.proxy(body)
            else:
                await respond(send, 200, envelope.failure(invalid.id, invalid.fault))
            return
        operation = OPERATIONS.get(METHODS.get(request.method, request.method))
        if operation is None or (arrival.place and operation.kind == "card"):
            self._answers.count_request("unknown", is_operation=False)
            await arrival.proxy(body)
            return
        self._answers.count_request(operation.name)
        request, version, wire_format = self._dialect(arrival, operation, request)
        try:
            params = await self._params(operation, request, version, body)
            check_version(scope, version)
            check_params(operation, params)
        except (A2AFault, RpcError) as error:
            if arrival.may_proxy(JSONRPC, version):
                await arrival.proxy(body)
            else:
                await self._answers.refuse(error, wire_format, send)
            return
        try:
            if operation.kind == "card":
                await self._extended_card(arrival, body, request.id, version, params, receive, send)
            else:
                route = Route(JSONRPC, version, quote(arrival.at_agent["path"], PATH_CHARACTERS))
                call = arrival.call(params, body, self._cards.tenant(JSONRPC, scope["path"]), route, version)
                del body, request  # they may be large, and the response may take long
                await self._answers.respond(operation, call, wire_format, receive, send)
        except Exception as error:  # noqa: BLE001 - a client is always answered
            await self._answers.refuse(error, wire_format, send)

    def _dialect(
        self, arrival: Arrival, operation: Operation, request: envelope.Request
    ) -> tuple[envelope.Request, str, ResponseFormat]:
        """Returns a request as it is to be read, its A2A version, and the format of its answers."""
        wire_format = envelope.response_format(request.id)
        if request.method not in METHODS:
            return request, V10, wire_format
        if arrival.place or self._cards.legacy_declared or not _is_from_fasta2a(request):
            return request, V03, legacy.rpc_response_format(request.id, operation)
        # Its client reads nothing but SSE frames from a stream, so errors are framed too.
        wire_format = wire_format._replace(convert=_for_fasta2a, framed=True)
        return request._replace(params=fasta2a.to_request(request.params)), V10, wire_format

    async def _params(self, operation: Operation, request: envelope.Request, version: str, body: bytes) -> Json:
        """Returns the checked parameters of a request, in 1.0.

        Raises:
            RpcError, A2AFault: they are invalid.
        """
        if version == V03:
            return await legacy.params_of_rpc(body, with_extras=self._cards.is_legacy_only)
        if type(request.params) is not dict:
            raise A2AFault("InvalidParams", "params must be an object")
        return normalise_request(operation.name, request.params)

    async def _extended_card(  # noqa: PLR0913, PLR0917
        self,
        arrival: Arrival,
        body: bytes,
        id_text: bytes,
        version: str,
        params: Json,
        receive: Receive,
        send: Send,
    ) -> None:
        scope, tenant = arrival.scope, params.get("tenant", "")
        if version == V10 and (translated := await self._cards.fetch_translated(scope, JSONRPC, tenant)):
            await respond(send, 200, envelope.response_format(id_text).enclose(translated))
            return
        answer, value = await self._cards.proxy_extended_card(scope, receive, body)
        if not isinstance(value, dict) or not {"result", "error"} & value.keys():
            raise unusable_card_error(answer.status)
        text = answer.body or b""
        if isinstance(value.get("result"), dict):
            text = envelope.response_format(id_text).enclose(self._cards.rewritten(value["result"], scope))
        await respond(send, answer.status, text, (JSON, *encode_headers(answer.without_body().headers)))


def _is_from_fasta2a(request: envelope.Request) -> bool:
    """Whether a request has a trait of fasta2a's client: a message without ``kind``, or a null request id."""
    if type(request.params) is not dict:
        return False
    if request.method in fasta2a.ABOUT_A_TASK:
        return request.id == envelope.NO_ID
    return fasta2a.is_send(request.method, request.params)


async def _for_fasta2a(value: bytes) -> bytes:
    return jsontext.write(fasta2a.from_result(jsontext.parse(value)))


def _is_foreign(scope: Scope, body: bytes) -> bool:
    """Returns whether a body that is not a JSON-RPC request may be for the agent: a form, batch or other JSON."""
    try:
        value = jsontext.parse_request(body)
    except MalformedJson:
        media = (header(scope, b"content-type") or "json").lower()
        return "json" not in media
    if isinstance(value, list):
        return any(isinstance(each, dict) for each in value)
    if not isinstance(value, dict) or not value:
        return False
    method = value.get("method")
    return (
        method not in OPERATIONS and method not in METHODS
        if method and isinstance(method, str)
        else "jsonrpc" not in value
    )
