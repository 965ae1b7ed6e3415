"""Serving of the agent's card, with its addresses rewritten so that clients cannot bypass the sidecar.

The last card seen is kept while the agent is down. It defines the endpoints, and reads must work without an agent.
"""

from __future__ import annotations

import asyncio
import logging
import time
from email.utils import formatdate
from hashlib import sha256
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from bridge import jsontext
from bridge.a2a.cards import addresses
from bridge.a2a.cards import card as rules
from bridge.a2a.cards.labels import normalise
from bridge.a2a.cards.source import digest, digest_query
from bridge.a2a.protocol.dialect import V10
from bridge.a2a.protocol.faults import REFUSALS, http_failure_object, refusal_object
from bridge.a2a.protocol.interfaces import interfaces
from bridge.errors import MalformedJson
from sidecar.base.errors import AgentError, AgentTimeout, RpcError
from sidecar.base.net.bodies import ClientGone
from sidecar.base.records import Json
from sidecar.base.responses import AgentResponse
from sidecar.base.util.background import finishes_before
from sidecar.relay.front.asgi import JSON, Headers, Message, Receive, Scope, Send, header, respond
from sidecar.relay.front.keepalive import wait_for_disconnect
from sidecar.relay.front.ports import AgentSide
from sidecar.relay.front.request import headers_for_agent
from sidecar.relay.front.routes import A2APaths
from sidecar.relay.front.settings import FrontSettings

log = logging.getLogger(__name__)

EXTENDED_BYTES_MAX = 2**20
EXTENDED_WITHIN_S = 10.0
REFUSAL_BYTES_MAX = 200
ABSENT_PAUSE_S = 0.1
HOST_NAMES_MAX = 16
SIBLING_CARDS_MAX = 1024
_ABSENT = (502, 503, 504)
_NO_ANSWER = (502, 504)
_NOT_RELAYED = frozenset({"content-length", "date", "server", "etag", "last-modified"})


class ServedCard(NamedTuple):
    """An agent card as JSON text, with its entity tag."""

    text: bytes
    etag: bytes

    @classmethod
    def from_text(cls, text: bytes) -> ServedCard:
        """Builds a ``ServedCard`` from JSON text, using the text's hash as the entity tag."""
        return cls(text, b'"%b"' % sha256(text).hexdigest()[:32].encode())

    async def send(self, scope: Scope, send: Send, headers: Headers) -> None:
        """Sends the card, or 304 if a GET or HEAD already has its tag."""
        headers, if_none_match = [*headers, (b"etag", self.etag)], header(scope, b"if-none-match")
        if (
            if_none_match is not None
            and scope["method"] in ("GET", "HEAD")
            and _matches(if_none_match, self.etag.decode())
        ):
            bodiless = [pair for pair in headers if pair[0].lower() != b"content-type"]
            await send({"type": "http.response.start", "status": 304, "headers": bodiless})
            await send({"type": "http.response.body", "body": b""})
        else:
            await respond(send, 200, self.text, headers)


class CardCache:
    """Holds the agent's newest card and serves it to clients.

    Args:
        settings: addresses, cache age and signature policy.

    Attributes:
        text: the rewritten card, as JSON.
    """

    def __init__(self, agent: AgentSide, settings: FrontSettings) -> None:
        self._grpc = self._public_grpc = settings.public_grpc if settings.grpc_port else ""
        self._agent, self._signatures = agent, settings.signatures
        self._security = settings.security
        self._absent_s = settings.absent_s
        self._public_url = settings.public_url.rstrip("/")
        self._agent_url, self._follows_host = settings.agent_url, settings.follows_host
        self._max_age_s = settings.card_max_age_s
        self._agent_card: Json | None = None
        self._paths: A2APaths | None = None
        self._unusable = ""
        self.text = b""
        self._card: Json = {}
        self._served: dict[str, ServedCard] = {}
        self._neighbours: dict[str, None] = {}
        self._modified = b""

    @property
    def problem(self) -> str | None:
        """Why the front cannot serve, or serves only an older card. None if all is well."""
        places = self.paths
        if self._unusable:
            return self._unusable
        if places is None:
            return "the agent's card was never seen: the agent has not been reached yet"
        return None if places.usable else "the agent's card has no interface that the sidecar can serve"

    @property
    def paths(self) -> A2APaths | None:
        """The A2A paths of the newest usable card; None before any card was seen."""
        card = self._agent.card
        if card is not self._agent_card and card is not None:
            self._agent_card = card
            try:
                self._update(card)
            except Exception as fault:
                self._unusable = f"the agent's newest card cannot be used: {fault!r}"
                log.exception("%s; keeping the previous card", self._unusable)
            else:
                self._unusable = ""
        return self._paths

    @property
    def legacy(self) -> frozenset[str]:
        """The bindings over which the card offers A2A 0.3."""
        return places.legacy if (places := self.paths) else frozenset()

    @property
    def legacy_declared(self) -> bool:
        """Whether the agent has JSON-RPC 0.3 because its card says so, or because it has nothing newer."""
        return "JSONRPC" in self.legacy and ("url" in (self._agent.card or {}) or self.is_legacy_only)

    @property
    def is_legacy_only(self) -> bool:
        """Whether the agent's card, or its operator, denies it JSON-RPC of A2A 1.0."""
        return not self._has_newest("JSONRPC")

    def _has_newest(self, binding: str) -> bool:
        offered = self._agent.source.speaks or [each.dialect for each in interfaces(self._agent.card or {})]
        return (binding, V10) in offered

    def tenant(self, binding: str, path: str = "") -> str:
        """Returns the default tenant for requests on this binding and path."""
        return places.tenant(binding, path) if (places := self.paths) else ""

    @property
    def offers_grpc(self) -> bool:
        """Whether the agent's own card has an interface that the gRPC port can serve."""
        card = self._agent.card
        offered = interfaces(card) if card is not None else []
        return any((each.binding, each.version) in rules.GRPC for each in offered)

    def serves_grpc(self, served: bool) -> None:
        """Sets whether the card advertises the gRPC port."""
        address = self._public_grpc if served else ""
        if address != self._grpc:
            self._grpc, self._agent_card = address, None

    def depends_on(self, scope: Scope) -> bool:
        """Returns whether the agent might answer this card request with something other than the cached card."""
        source, query = self._agent.source, scope["query_string"].decode("latin-1")
        if source.private or (query and sorted(digest_query(query)) != sorted(source.query)):
            return True
        personal = header(scope, b"authorization") is not None or "private" in source.cache_control.lower()
        return personal and bool(query or not source.query)

    def may_serve_cached(self, scope: Scope) -> bool:
        """Returns whether the cached card may answer this request while the agent is down."""
        source, query = self._agent.source, scope["query_string"].decode("latin-1")
        return not (source.private or source.names_another(query) or digest(query) in self._neighbours)

    def cache_control(self, scope: Scope) -> bytes:
        """Returns the card's Cache-Control: the agent's own, or the default age with ``public`` or ``private``."""
        source = self._agent.source
        scope_of_cache = "private" if source.private or self.depends_on(scope) else "public"
        return (source.cache_control or f"{scope_of_cache}, max-age={self._max_age_s}").encode(
            "latin-1", "replace"
        )

    async def serve(self, scope: Scope, send: Send) -> None:
        """Answers GET or HEAD with the cached card (§8.6)."""
        base = self._base(scope)
        served = self._served.get(base) or ServedCard.from_text(self.rewritten(self._card, scope))
        if len(self._served) < HOST_NAMES_MAX:
            self._served[base] = served
        headers = [JSON, (b"cache-control", self.cache_control(scope)), (b"last-modified", self._modified)]
        await served.send(scope, send, headers)

    def url_rewriter(self, scope: Scope, origin: str) -> addresses.UrlRewriter:
        """Returns the address rewriter for this client. ``origin`` is that of the server that answered."""
        by_host = f"http://{header(scope, b'host')}"  # the agent is sent the client's Host, and may ignore its TLS
        own = [origin, self._agent_url, by_host, *addresses.http_urls(self._card)]
        return addresses.UrlRewriter(self._base(scope), own)

    def rewrite_proxied(self, scope: Scope, origin: str, card: Json) -> Json:
        """Rewrites a card in a proxied response, which may be this agent's or another's on the same server."""
        url_rewriter, places, urls = self.url_rewriter(scope, origin), self._paths, addresses.http_urls(card)
        at_own_path = places is not None and scope["path"] in places.card
        query = scope["query_string"].decode("latin-1")
        if places is not None and any(url_rewriter.is_own(url) and places.serves(url) for url in urls):
            tenants = {each.tenant for each in interfaces(card)} <= {
                each.tenant for each in interfaces(self._card)
            }
            is_own_card = tenants and not self._agent.source.names_another(query)
        else:  # a card without a usable address of its own
            is_own_card = at_own_path and not query and card.get("name") == self._card.get("name")
        if not is_own_card or self._agent.source.is_stand_in:
            if at_own_path and query and len(self._neighbours) < SIBLING_CARDS_MAX:
                self._neighbours[digest(query)] = None
            return url_rewriter.neighbour(card)
        # The known card has the interfaces that are served, with their labels corrected.
        known = {name: value for name, value in self._card.items() if name in rules.ADDRESS_MEMBERS}
        rest = {name: value for name, value in card.items() if name not in rules.ADDRESS_MEMBERS}
        return self._for_client(rest | known, scope, origin)

    async def proxy_extended_card(self, scope: Scope, receive: Receive, body: bytes) -> tuple[AgentResponse, Any]:
        """Proxies GetExtendedAgentCard, so that the agent authorizes it. Waits briefly if the agent is down.

        Returns:
            The agent's response, and its JSON value (None if it is not JSON).

        Raises:
            AgentError: the response is too large or does not finish in time.
            RpcError: the agent answers with an HTTP failure that is not an A2A error.
            ClientGone: the client has disconnected.
        """
        if self._paths is not None:
            scope = self._paths.at_agent(scope)
        return await _proxy_request(self._agent, scope, receive, body, self._absent_s)

    async def card_for_caller(self, scope: Scope, receive: Receive) -> bytes:
        """Returns the card if the agent would show it to this caller. Raises the errors of ``extended_card``."""
        source = self._agent.source
        if source.private:
            agent_scope = {**scope, "method": "GET", "path": source.path, "raw_path": source.path.encode()}
            answer, _ = await _proxy_request(self._agent, agent_scope, receive, b"", self._absent_s)
            if answer.status != HTTPStatus.OK:
                raise AgentError(f"the agent answers a request for its card with HTTP status {answer.status}")
        return self.text

    async def fetch_translated(self, scope: Scope, binding: str, tenant: str) -> bytes | None:
        """Fetches the extended card through the link if the agent lacks 1.0 on this binding; else returns None.

        Raises:
            SidecarError: the agent refuses or is down.
        """
        if self._has_newest(binding):
            return None
        card = await self._agent.extended_card(headers_for_agent(scope), tenant)
        return None if card is None else self.rewritten(card, scope)

    def rewritten(self, card: Json, scope: Scope) -> bytes:
        """Rewrites a card of this agent, such as the extended one, for a request's client."""
        card = normalise(card, self._public_url) if interfaces(card) else card
        return jsontext.write(self._for_client(card, scope, self._agent_url))

    def _for_client(self, card: Json, scope: Scope, agent_url: str) -> Json:
        base, grpc = self._base(scope), self._grpc
        usual, called = (urlsplit(each).netloc.rpartition(":")[0] for each in (self._public_url, base))
        if called and grpc.startswith(f"{usual}:"):
            grpc = called + grpc.removeprefix(usual)
        return self._signatures.apply(card, self._rewrite(card, base, grpc, agent_url))

    def _rewrite(self, card: Json, base: str, grpc: str, agent_url: str) -> rules.RewrittenCard:
        keep = self._signatures.keeps_valid
        return rules.rewrite(card, base, grpc, agent_url, self._security, keep_valid_signature=keep)

    def _base(self, scope: Scope) -> str:
        """Returns the public URL for a request's client."""
        host = header(scope, b"host") if self._follows_host else None
        return addresses.public_url_for_host(self._public_url, host) if host else self._public_url

    def _update(self, card: Json) -> None:
        rewritten = self._rewrite(card, self._public_url, self._grpc, self._agent_url)
        body = jsontext.write(self._signatures.apply(card, rewritten))
        prefix = urlsplit(self._public_url).path
        self._paths = A2APaths(card, rewritten, prefix, self._paths, self._agent.source.path)
        self._card = card
        self._signatures.warn_if_unsigned(rewritten)
        for each in rewritten.dropped:
            log.info(
                "the sidecar does not serve this interface and leaves it out of the card: %s %s",
                each.binding,
                each.version,
            )
        if not self._paths.usable:
            log.error("the agent's card has no interface that the sidecar can serve: no task can be made durable")
        if body != self.text:
            self.text = body
            self._served = {self._public_url: ServedCard.from_text(body)}
            self._modified = formatdate(time.time(), usegmt=True).encode()


def _matches(if_none_match: str, etag: str) -> bool:
    """Returns whether ``If-None-Match`` matches this entity tag (RFC 9110 §13.1.2, weak comparison)."""
    return any(each.strip().removeprefix("W/") in ("*", etag) for each in if_none_match.split(","))


async def _proxy_request(
    agent: AgentSide, scope: Scope, receive: Receive, body: bytes, absent_s: float
) -> tuple[AgentResponse, Any]:
    """Proxies a request and collects the response, within size and time limits, unless the client leaves."""
    status, headers = 0, list[tuple[str, str]]()
    answer = bytearray()

    async def request() -> Message:
        return {"type": "http.request", "body": body, "more_body": False}

    async def collect(message: Message) -> None:
        nonlocal status, headers
        if message["type"] == "http.response.start":
            status = message["status"]
            pairs = ((key.decode("latin-1").lower(), text.decode("latin-1")) for key, text in message["headers"])
            headers = [pair for pair in pairs if pair[0] not in _NOT_RELAYED]
        elif message["type"] == "http.response.body":
            answer.extend(message.get("body", b""))
            if len(answer) > EXTENDED_BYTES_MAX:
                raise AgentError(f"the agent's extended card is larger than {EXTENDED_BYTES_MAX} bytes")

    async def proxy() -> None:
        until = time.monotonic() + absent_s
        await agent.forward(agent_scope, request, collect)
        while status in _ABSENT and "retry-after" not in dict(headers) and time.monotonic() < until:
            await asyncio.sleep(ABSENT_PAUSE_S)
            answer.clear()
            await agent.forward(agent_scope, request, collect)

    method = "GET" if scope["method"] == "HEAD" else scope["method"]  # HEAD needs the body too, to find the card
    agent_scope = {
        **scope,
        "method": method,
        "headers": [pair for pair in scope["headers"] if pair[0] != b"accept-encoding"],
    }
    try:
        async with asyncio.timeout(EXTENDED_WITHIN_S):
            if not await finishes_before(proxy(), wait_for_disconnect(receive)):
                raise ClientGone
    except TimeoutError:
        raise AgentTimeout(f"the agent's extended card is not complete after {EXTENDED_WITHIN_S:g} s") from None
    return _parse_response(AgentResponse(status, tuple(headers), bytes(answer)))


def _parse_response(answer: AgentResponse) -> tuple[AgentResponse, Any]:
    """Returns a response together with its JSON value.

    Raises:
        RpcError: the agent refused the credentials, or sent an HTTP failure without an error object.
    """
    body = answer.body or b""
    try:
        value = jsontext.parse(body)
    except MalformedJson:
        value = None
    text = body[:REFUSAL_BYTES_MAX].decode(errors="replace")
    if answer.status in REFUSALS:
        challenge = answer.header("www-authenticate")
        error = refusal_object(answer.status, f"The agent refuses the credentials: {text}", challenge)
    elif answer.status < 400 or answer.status in _NO_ANSWER or (isinstance(value, dict) and "error" in value):
        return answer, value
    else:
        error = http_failure_object(answer.status, text, answer.header("retry-after"))
    rpc_error = RpcError(error["code"], error["message"], error["data"])
    raise rpc_error.with_response(answer.without_body() if answer.status in REFUSALS and value is None else answer)
