"""The JSON-RPC binding over HTTP: maps requests to operations and answers malformed ones with errors."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from bridge import jsontext
from bridge.a2a.protocol import fasta2a
from bridge.a2a.protocol.dialect import OPERATIONS, V03, V10, Operation
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.legacy import METHODS
from bridge.a2a.protocol.shapes import normalise_request
from bridge.errors import MalformedJson
from sidecar.base.errors import AgentError, RpcError
from sidecar.base.records import Json
from sidecar.relay.front.asgi import JSON, Receive, Scope, Send, encode_headers, header, respond
from sidecar.relay.front.bindings import envelope, legacy
from sidecar.relay.front.card import CardCache
from sidecar.relay.front.errors import unusable_card_error
from sidecar.relay.front.operations import Operations
from sidecar.relay.front.request import call_of, check_version, names_version
from sidecar.relay.front.responses import Responder


class JsonRpc:
    """The JSON-RPC endpoint.

    Args:
        cards: serves GetExtendedAgentCard.
        operations: says which tasks are journalled.
    """

    def __init__(self, answers: Responder, cards: CardCache, operations: Operations) -> None:
        self._answers = answers
        self._cards = cards
        self._operations = operations

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> bytes | None:
        """Answers one POST.

        Returns:
            The request's body if it is not an operation that is served here; the caller then proxies it.
        """
        body = await self._answers.read_request(scope, receive, send, partial(envelope.failure, envelope.NO_ID))
        if body is None:
            return None
        try:
            request = envelope.parse(body)
        except envelope.NotARequest as invalid:
            self._answers.count_request("none", is_operation=False)
            if _is_foreign(scope, body):
                return body
            await respond(send, 200, envelope.failure(invalid.id, invalid.fault))
            return None
        if request.method in METHODS and "JSONRPC" not in self._cards.legacy:
            await self._cards.verify("" if _is_from_fasta2a(request) else "JSONRPC", scope)
        if request.method in METHODS and await self._try_fasta2a(request, len(body), scope, receive, send):
            return None
        name = METHODS.get(request.method, "") if "JSONRPC" in self._cards.legacy else ""
        version, operation = (V03 if name else V10), OPERATIONS.get(name or request.method)
        if operation is None:
            self._answers.count_request("unknown", is_operation=False)
            return body
        self._answers.count_request(operation.name)
        wire_format = (
            legacy.rpc_response_format(request.id, operation) if name else envelope.response_format(request.id)
        )
        try:
            params = await self._params(operation, request, version, body)
            await self._check_version(version, scope, receive, request.id)
            if operation.kind == "card":
                translated = version == V10 and await self._cards.fetch_translated(
                    scope, "JSONRPC", params.get("tenant", "")
                )
                if translated:
                    await respond(send, 200, wire_format.enclose(translated))
                else:
                    await self._extended_card(scope, receive, body, request.id, send)
            else:
                call = call_of(scope, params, len(body), self._cards.tenant("JSONRPC", scope["path"]), version)
                del body, request  # they may be large, and the response may take long
                await self._answers.respond(operation, call, wire_format, receive, send)
        except Exception as error:  # noqa: BLE001 - a client is always answered
            await self._answers.refuse(error, wire_format, send)
        return None

    async def _try_fasta2a(
        self, request: envelope.Request, size: int, scope: Scope, receive: Receive, send: Send
    ) -> bool:
        """Answers a request in the dialect of fasta2a's client, for an agent without 0.3. Returns whether it did.

        A request about a task counts as in the dialect if the task is journalled, because the agent itself does
        not know the sidecar's task ids.
        """
        if self._cards.legacy_declared or type(request.params) is not dict:
            return False
        if "JSONRPC" in self._cards.legacy and not _is_from_fasta2a(request):
            return False
        about_a_task = request.method in fasta2a.ABOUT_A_TASK
        if not about_a_task and not fasta2a.is_send(request.method, request.params):
            return False
        operation = OPERATIONS[METHODS[request.method]]
        # The client reads nothing but SSE frames from a stream, so errors are framed too.
        wire_format = envelope.response_format(request.id)._replace(convert=_for_fasta2a, framed=True)
        try:
            params = normalise_request(operation.name, fasta2a.to_request(request.params))
            call = call_of(scope, params, size, self._cards.tenant("JSONRPC", scope["path"]))
            if about_a_task and not await self._operations.has_journal(call):
                return False
            self._answers.count_request(operation.name)
            await self._answers.respond(operation, call, wire_format, receive, send)
        except Exception as error:  # noqa: BLE001 - a client is always answered
            await self._answers.refuse(error, wire_format, send)
        return True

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

    async def _check_version(self, version: str, scope: Scope, receive: Receive, id_text: bytes) -> None:
        if version == V10 and not names_version(scope):
            with suppress(AgentError, RpcError):
                if await self._cards.version_is_optional(scope, receive, id_text):
                    return
        check_version(scope, version)

    async def _extended_card(
        self, scope: Scope, receive: Receive, body: bytes, id_text: bytes, send: Send
    ) -> None:
        answer, value = await self._cards.proxy_extended_card(scope, receive, body)
        if not isinstance(value, dict) or not {"result", "error"} & value.keys():
            raise unusable_card_error(answer.status)
        text = answer.body or b""
        if isinstance(value.get("result"), dict):
            text = envelope.response_format(id_text).enclose(self._cards.rewritten(value["result"], scope))
        await respond(send, answer.status, text, (JSON, *encode_headers(answer.without_body().headers)))


def _is_from_fasta2a(request: envelope.Request) -> bool:
    """Whether a request has a trait of fasta2a's client: a message without ``kind``, or a null request id."""
    if request.method in fasta2a.ABOUT_A_TASK:
        return request.id == envelope.NO_ID
    return type(request.params) is dict and fasta2a.is_send(request.method, request.params)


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
