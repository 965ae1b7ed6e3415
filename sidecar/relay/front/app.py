"""The ASGI application that clients reach instead of the agent.

It routes four kinds of path, as the agent's card defines them: the JSON-RPC endpoint, the card, the HTTP+JSON
operations, and everything else, which is proxied. Every address that works at the agent must work here, and no
spelling of an A2A path may bypass the journal.
"""

from __future__ import annotations

from contextlib import suppress

from sidecar.base.errors import Overloaded, RpcError
from sidecar.base.ports import Observer, TaskService
from sidecar.relay.front.admission import Admission
from sidecar.relay.front.asgi import Headers, Receive, Scope, Send, header, problem, respond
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
from sidecar.relay.front.passthrough import BypassGate, ReverseProxy, replay_body
from sidecar.relay.front.ports import AgentSide
from sidecar.relay.front.request import headers_for_agent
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
        self._rpc = JsonRpc(answers, self._cards, self._operations)
        self._reverse_proxy = ReverseProxy(agent, self._cards, settings)
        self._bypass = BypassGate(tasks, agent, self._reverse_proxy, settings.request_bytes_max)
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
                await self._origins.preflight(places.at_agent(scope), send)
            else:
                await self._route(places, scope, receive, send)
        except (RpcError, Overloaded) as error:
            await self._refuse(places, scope, send, error)

    async def _route(self, places: A2APaths, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers an admitted request.

        Raises:
            RpcError, Overloaded: it may not be proxied, or its body cannot be read; nothing has been sent.
        """
        path, query, method = scope["path"], scope["query_string"], scope["method"]
        if method == "POST" and (binding := places.undeclared_binding(path)):
            await self._cards.verify(binding, scope)
            places = self._cards.paths or places
        if query and path not in places.card and places.names_another(path, query.decode("latin-1")):
            await self._reverse_proxy.forward(places, scope, receive, send, call=places.may_be_a2a(method, path))
        elif places.may_be_a2a(method, path):
            await self._serve(places, scope, receive, send)
        elif is_preflight(scope) and header(scope, b"origin") is not None and places.is_a2a_path(path):
            await self._origins.preflight(places.at_agent(scope), send)
        elif places.is_disguised_a2a(scope):
            detail = (
                "some servers would treat this path as an A2A endpoint: write it exactly as in the agent's card"
            )
            await problem(send, 400, "Ambiguous path", detail)
        else:
            call = method == "POST" and places.bypass.fullmatch(path) is not None
            await self._reverse_proxy.forward(places, scope, receive, send, call=call)

    async def _serve(self, places: A2APaths, scope: Scope, receive: Receive, plain: Send) -> None:
        """Answers a request whose method and path are A2A."""
        path, method, send = scope["path"], scope["method"], plain
        for_card = places.is_card_request(scope)
        if header(scope, b"origin") is not None:
            granted = await self._cors_headers(places, scope)
            send = with_headers(plain, granted)
            if is_forged(scope, self._settings.public_url, granted):
                detail = "a POST from another origin needs Content-Type: application/json"
                await problem(send, 415, "Unsupported media type", detail)
                return
        if for_card:
            await self._reverse_proxy.card(places, scope, receive, send)
            return
        if self._operations.may_bypass and not self._admission.authenticates:  # the runtime separates callers
            rest = await self._bypass.try_bypass(places, scope, receive, send)
            if rest is None:
                return
            receive = rest
        if method == "POST" and path in places.rpc:
            if (body := await self._rpc(scope, receive, send)) is not None:
                await self._reverse_proxy.forward(places, scope, replay_body(body, receive), plain, call=True)
        elif match := places.legacy_rest.find(method, path):
            await self._legacy_rest(match, scope, receive, send)
        elif match := places.rest.find(method, path):
            await self._rest(match, scope, receive, send)

    async def _refuse(self, places: A2APaths, scope: Scope, send: Send, error: Exception) -> None:
        """Sends an error in the form of the path's binding. The body is not read, so a JSON-RPC id is unknown."""
        if header(scope, b"origin") is not None:  # otherwise a page could not see the status
            send = with_headers(send, await self._cors_headers(places, scope))
        rpc = scope["method"] == "POST" and scope["path"] in places.rpc
        failure = envelope.error_response(envelope.NO_ID, error) if rpc else rest_failure(error)
        await respond(send, *failure.response())

    async def _cors_headers(self, places: A2APaths, scope: Scope) -> Headers:
        for_card = places.is_card_request(scope)
        place = self._agent.source.path if for_card else places.base_of(scope["path"])
        return await self._origins.headers_for(places.at_agent(scope), place, card=for_card)
