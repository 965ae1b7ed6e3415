"""The ASGI application that clients reach instead of the agent.

It recognises an A2A operation by its shape, on any path, and proxies everything else. The card's own paths differ
in two ways: the sidecar translates versions there, and only there does it serve callers whom it has authenticated.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from bridge.a2a.cards.source import digest
from bridge.a2a.protocol import legacy, routes
from sidecar.base.errors import Overloaded, RpcError
from sidecar.base.ports import Observer, TaskService
from sidecar.base.responses import QUERY
from sidecar.relay.front.admission import Admission
from sidecar.relay.front.asgi import Headers, Receive, Scope, Send, has_body, header, problem, respond
from sidecar.relay.front.bindings import envelope
from sidecar.relay.front.bindings.grpc.port import GrpcPort
from sidecar.relay.front.bindings.jsonrpc import JsonRpc
from sidecar.relay.front.bindings.legacy import LegacyRest
from sidecar.relay.front.bindings.rest import Rest
from sidecar.relay.front.bindings.rest import failure as rest_failure
from sidecar.relay.front.card import CardCache
from sidecar.relay.front.cors import CorsCache, is_forged, is_preflight, with_headers
from sidecar.relay.front.keepalive import ResponseTracker
from sidecar.relay.front.operations import Operations
from sidecar.relay.front.passthrough import ReverseProxy
from sidecar.relay.front.ports import AgentSide
from sidecar.relay.front.request import Arrival, headers_for_agent, is_labelled_json
from sidecar.relay.front.responses import Responder
from sidecar.relay.front.routes import A2APaths
from sidecar.relay.front.settings import FrontSettings


class Front:
    """The A2A server for clients.

    Args:
        tasks: the runtime.
        agent: the agent's card, and the proxy to it.

    Attributes:
        grpc: the gRPC port, which the caller must run alongside this application.
    """

    def __init__(self, tasks: TaskService, agent: AgentSide, settings: FrontSettings, observer: Observer) -> None:
        self._agent, self._settings = agent, settings
        self._admission = Admission(settings, observer)
        self._operations = Operations(tasks)
        self._response_tracker = ResponseTracker()
        self._cards = CardCache(agent, settings)
        self._origins = CorsCache(agent)
        answers = Responder(self._operations, self._response_tracker, settings, observer)
        self._rpc = JsonRpc(answers, self._cards)
        self._reverse_proxy = ReverseProxy(tasks, agent, self._cards, settings)
        self._rest = Rest(answers, self._cards)
        self.grpc = GrpcPort(
            self._operations, self._admission, self._response_tracker, self._cards, settings, observer
        )
        self._legacy_rest = LegacyRest(answers, self._cards)

    @property
    def problem(self) -> str | None:
        """For readiness: why the front cannot serve, or serves only an older card. None if all is well."""
        authenticator = self._settings.authenticator
        return self._cards.problem or self.grpc.problem or (authenticator.problem if authenticator else None)

    @property
    def open_responses(self) -> int:
        """The number of open streams and blocking responses."""
        return len(self._response_tracker)

    def drain(self) -> None:
        """Ends every open stream and blocking response. Their tasks continue."""
        self._response_tracker.drain()

    async def close(self) -> None:
        """Waits for the runtime calls that clients have started."""
        await self._operations.close()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handles one HTTP request. The server (``base.net.server``) passes no other kind of ASGI scope."""
        if (tracing := self._settings.tracing) is None:
            await self._http(scope, receive, send)
        else:
            with tracing.request(header(scope, b"traceparent"), scope.get("server")):
                await self._http(scope, receive, send)

    async def _http(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._settings.look_for_card is not None and self._settings.lacks_card():
            with suppress(RpcError, Overloaded):  # only an admitted caller may choose the agent
                await self._admission.admit(admitted := {**scope})
                await self._settings.look_for_card(scope["path"], headers_for_agent(admitted))
        places = self._cards.paths
        if places is None:
            headers = [(b"retry-after", b"1")]
            await problem(send, 503, "The agent is not known yet", self.problem or "", headers)
            return
        path = scope["path"]
        if not path.startswith("/"):  # "*", which addresses the server as a whole
            await problem(send, 400, "Bad request target", "the request target must be a path")
            return
        preflight = is_preflight(scope) and header(scope, b"origin") is not None  # it never has credentials
        for_card = places.is_card_request(scope)
        try:
            await self._admission.admit(scope, public=preflight or (for_card and not self._agent.source.private))
            if preflight and self._admission.authenticates:
                await self._preflight(places, scope, send)
            else:
                await self._route(places, scope, receive, send)
        except (RpcError, Overloaded) as error:
            await self._refuse(places, scope, send, error)

    async def _route(self, places: A2APaths, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers an admitted request.

        Raises:
            RpcError, Overloaded: it may not be proxied, or its body cannot be read; nothing has been sent.
        """
        path, query, method = scope["path"], scope["query_string"].decode("latin-1"), scope["method"]
        is_another = bool(query) and path not in places.card and places.names_another(path, query)
        if places.may_be_a2a(method, path) and not (is_another or self._agent.source.is_stand_in):
            await self._serve_listed(places, scope, receive, send)
        elif is_preflight(scope) and header(scope, b"origin") is not None and places.is_a2a_path(path):
            await self._preflight(places, scope, send)
        elif not self._admission.authenticates:
            await self._serve_unlisted(places, scope, receive, send)
        elif places.is_disguised_a2a(scope) and not is_another:
            detail = (
                "some servers would treat this path as an A2A endpoint: write it exactly as in the agent's card"
            )
            await problem(send, 400, "Ambiguous path", detail)
        else:
            await self._reverse_proxy.forward(places, scope, receive, send)

    async def _serve_listed(self, places: A2APaths, scope: Scope, receive: Receive, plain: Send) -> None:
        """Answers a request whose method and path are those of the card or of one of its interfaces."""
        path, method, send = scope["path"], scope["method"], self._with_cors(places, scope, plain)
        may_be_forged = header(scope, b"origin") is not None and method == "POST" and not is_labelled_json(scope)
        arrival = self._arrival(places, scope, receive, plain)
        if may_be_forged and is_forged(scope, self._settings.public_url, await self._cors_headers(places, scope)):
            detail = "a POST from another origin needs Content-Type: application/json"
            await problem(send, 415, "Unsupported media type", detail)
        elif places.is_card_request(scope):
            await self._reverse_proxy.card(places, scope, receive, send)
        elif method == "POST" and path in places.rpc:
            await self._rpc(arrival, receive, send)
        elif (match := places.legacy_rest.find(method, path)) and not _names_newer(scope):
            await self._legacy_rest(match, arrival, receive, send)
        elif match := places.rest.find(method, path):
            await self._rest(match, arrival, receive, send)
        else:
            await self._reverse_proxy.forward(places, scope, receive, plain)

    async def _serve_unlisted(self, places: A2APaths, scope: Scope, receive: Receive, plain: Send) -> None:
        """Answers a request at another path. It may be for an endpoint that the card omits, or another agent."""
        path, method, send = scope["path"], scope["method"], self._with_cors(places, scope, plain)
        base, match, binding = routes.base_of(path), None, self._rest
        if base is not None and base.endswith(legacy.PREFIX) and not _names_newer(scope):
            base, binding = base.removesuffix(legacy.PREFIX), self._legacy_rest
        if base is not None:
            match = routes.Routes([base], legacy.PATHS if binding is self._legacy_rest else None).find(
                method, path
            )
        is_readable = _is_plain_json(scope, self._settings.request_bytes_max)
        if match is not None and match.operation.kind != "card" and (is_readable or not has_body(scope)):
            await binding(match, self._arrival(places, scope, receive, plain, base), receive, send)
        elif method == "POST" and is_readable:
            await self._rpc(self._arrival(places, scope, receive, plain, path), receive, send)
        else:
            await self._reverse_proxy.forward(places, scope, receive, plain)

    async def _preflight(self, places: A2APaths, scope: Scope, send: Send) -> None:
        """Answers a preflight, and caches the headers that the page's request will need if the agent dies."""
        await self._cors_headers(places, {**scope, "method": header(scope, b"access-control-request-method")})
        await self._origins.preflight(places.at_agent(scope), send)

    def _arrival(
        self, places: A2APaths, scope: Scope, receive: Receive, send: Send, unlisted: str | None = None
    ) -> Arrival:
        """Describes a request. ``unlisted`` is the path of its endpoint, if the card does not have that."""
        place = ""
        if unlisted is not None:  # a query may select the agent, and may hold a key
            query = headers_for_agent(scope).get(QUERY)
            place = (unlisted.rstrip("/") or "/") + (f"?{digest(query)}" if query else "")

        def may_proxy(binding: str, version: str) -> bool:
            is_understood = not self._agent.translates(binding, version)
            return bool(place) or (is_understood and self._agent.is_ready and not self._admission.authenticates)

        proxy = partial(self._reverse_proxy.forward, places, scope, receive, send, call=not place)
        return Arrival(scope, places.at_agent(scope), place, proxy, may_proxy)

    def _with_cors(self, places: A2APaths, scope: Scope, send: Send) -> Send:
        has_origin = header(scope, b"origin") is not None
        return with_headers(send, partial(self._cors_headers, places, scope)) if has_origin else send

    async def _refuse(self, places: A2APaths, scope: Scope, send: Send, error: Exception) -> None:
        """Sends an error in the form of the path's binding. The body is not read, so a JSON-RPC id is unknown."""
        send = self._with_cors(places, scope, send)  # otherwise a page could not see the status
        rpc = scope["method"] == "POST" and scope["path"] in places.rpc
        failure = envelope.error_response(envelope.NO_ID, error) if rpc else rest_failure(error)
        await respond(send, *failure.response())

    async def _cors_headers(self, places: A2APaths, scope: Scope) -> Headers:
        for_card = places.is_card_request(scope)
        place = self._agent.source.path if for_card else places.base_of(scope["path"])
        return await self._origins.headers_for(places.at_agent(scope), place, card=for_card)


def _names_newer(scope: Scope) -> bool:
    """Returns whether a request's header names A2A 1, whose paths may begin like those of 0.3."""
    return (header(scope, b"a2a-version") or "").strip().startswith("1")


def _is_plain_json(scope: Scope, bytes_max: int) -> bool:
    """Returns whether a request's body may be an A2A call, and can be read before it is passed on."""
    length, media = header(scope, b"content-length"), header(scope, b"content-type") or ""
    if header(scope, b"content-encoding") is not None:
        return False
    if length is None:
        return is_labelled_json(scope)
    return length.isdigit() and int(length) <= bytes_max and (not media or is_labelled_json(scope))
