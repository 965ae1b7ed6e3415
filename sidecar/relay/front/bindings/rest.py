"""The HTTP+JSON binding: maps methods and paths to operations (A2A §11).

Bodies and queries are converted to the parameters that JSON-RPC would carry. Results have no envelope, and errors
are ``google.rpc.Status`` objects with the HTTP status from the error table, as in the SDK's server.
"""

from __future__ import annotations

from urllib.parse import quote

from bridge import jsontext
from bridge.a2a.cards.labels import HTTP_JSON
from bridge.a2a.protocol.dialect import V10, Operation
from bridge.a2a.protocol.faults import A2AFault, grpc_status_of, status_object
from bridge.a2a.protocol.params import with_path
from bridge.a2a.protocol.query import params_of_query
from bridge.a2a.protocol.routes import Route, RouteMatch
from bridge.a2a.protocol.shapes import normalise_request
from bridge.errors import MalformedJson
from sidecar.base.errors import RpcError, StoreError
from sidecar.base.records import Json
from sidecar.relay.front.asgi import JSON, Receive, Scope, Send, encode_headers, respond
from sidecar.relay.front.card import CardCache
from sidecar.relay.front.errors import Failure, error_of, refusal, response_of, unusable_card_error
from sidecar.relay.front.request import PATH_CHARACTERS, Arrival, check_params, check_version, query_of
from sidecar.relay.front.responses import Responder, ResponseFormat

A2A_JSON = (b"content-type", b"application/a2a+json")


def failure(error: Exception, status: int | None = None) -> Failure:
    """Encodes an error as a Status, with the error table's HTTP status unless another is given.

    A retryable store error is 503, so that a proxy may try another sidecar.
    """
    if status is None and isinstance(error, StoreError) and error.retryable:
        status = 503
    found, agent = error_of(error), response_of(error)
    payload = status_object(found)
    if agent is not None:
        status = agent.status
        if not agent.rest_only and payload["error"]["status"] == "INTERNAL":
            payload["error"]["status"] = grpc_status_of(status)
    payload["error"]["code"] = code = status or payload["error"]["code"]
    return Failure(code, jsontext.write(payload), refusal(found)[1], agent=agent)


REST_FORMAT = ResponseFormat(b"", b"", A2A_JSON, failure, b"{}")


class Rest:
    """The HTTP+JSON binding.

    Args:
        cards: serves GetExtendedAgentCard.

    Attributes:
        version: the A2A version that requests must declare.
    """

    version = V10

    def __init__(self, answers: Responder, cards: CardCache) -> None:
        self._answers = answers
        self._cards = cards

    async def __call__(self, match: RouteMatch, arrival: Arrival, receive: Receive, send: Send) -> None:
        """Answers one request, whose method and path have been matched to an operation."""
        operation, scope = match.operation, arrival.scope
        self._answers.count_request(operation.name)
        body = await self._answers.read_request(scope, receive, send, lambda error: failure(error, 413).body)
        if body is None:
            return
        wire_format = self._wire_format(operation)
        try:
            check_version(scope, self.version)
            params = {} if operation.kind == "card" else await self._params(match, scope, body)
            check_params(operation, params)
        except (A2AFault, RpcError) as error:
            if arrival.place or arrival.may_proxy(HTTP_JSON, self.version):
                await arrival.proxy(body)
            else:
                await self._answers.refuse(error, wire_format, send)
            return
        try:
            if operation.kind == "card":
                await self._extended_card(match, scope, receive, send)
                return
            route = Route(HTTP_JSON, self.version, quote(self._base(match, arrival), PATH_CHARACTERS))
            call = arrival.call(params, body, self._cards.tenant(HTTP_JSON, scope["path"]), route, self.version)
            del body  # it may be large, and the response may take long
            await self._answers.respond(operation, call, wire_format, receive, send)
        except Exception as error:  # noqa: BLE001 - a client is always answered
            await self._answers.refuse(error, wire_format, send)

    def _base(self, match: RouteMatch, arrival: Arrival) -> str:
        """Returns the interface's path at the agent. The sidecar's own requests put the tenant after it."""
        path = arrival.at_agent["path"].removesuffix("/")
        base = "/".join(path.split("/")[: -match.operation.path.count("/")])
        tenant = f"/{match.variables['tenant']}" if "tenant" in match.variables else ""
        return base.removesuffix(tenant) if base.endswith(tenant) else base.removeprefix(tenant)

    def _wire_format(self, operation: Operation) -> ResponseFormat:  # noqa: ARG002 - used by the 0.3 subclass
        """Returns the encoding of the answers."""
        return REST_FORMAT

    async def _params(self, match: RouteMatch, scope: Scope, body: bytes) -> Json:
        """Returns a request's parameters in A2A 1.0."""
        return with_path(_params(match.operation, scope, body), match.variables)

    async def _extended_card(self, match: RouteMatch, scope: Scope, receive: Receive, send: Send) -> None:
        if self.version == V10:
            translated = await self._cards.fetch_translated(scope, "HTTP+JSON", match.variables.get("tenant", ""))
            if translated is not None:
                await respond(send, 200, translated, (A2A_JSON,))
                return
        answer, value = await self._cards.proxy_extended_card(scope, receive, b"")
        if not isinstance(value, dict) or (answer.status != 200 and "error" not in value):
            raise unusable_card_error(answer.status)
        headers = encode_headers(answer.without_body().headers)
        if answer.status == 200:
            await respond(send, 200, self._cards.rewritten(value, scope), (A2A_JSON, *headers))
        else:
            await respond(send, answer.status, answer.body or b"", (JSON, *headers))


def _params(operation: Operation, scope: Scope, body: bytes) -> Json:
    """Returns the parameters from a POST's body, or from the query of any other request.

    Raises:
        A2AFault: JsonParse or InvalidRequest. As in the SDK's servers, a body of the wrong shape is InvalidRequest
            here, whereas JSON-RPC reports InvalidParams.
    """
    try:
        if scope["method"] != "POST":
            params = params_of_query(operation.name, query_of(scope))
        elif body or operation.kind == "send":
            params = jsontext.parse_request(body)
        else:
            params = {}
        if type(params) is not dict:
            raise A2AFault("InvalidRequest", "Invalid request: not an object")
        return normalise_request(operation.name, params)
    except MalformedJson as error:
        raise A2AFault("JsonParse", f"Invalid JSON payload: {error}") from error
    except A2AFault as fault:
        raise A2AFault("InvalidRequest", fault.message, fault.metadata) from fault
