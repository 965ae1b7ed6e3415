"""CORS: the sidecar mirrors the agent's policy for browser clients.

Preflights are answered by the agent. For its own responses, the sidecar probes the agent for the origin's CORS
headers and caches them. It therefore needs no CORS settings, and allows only what the agent allows.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from http import HTTPStatus
from urllib.parse import urlsplit

from sidecar.base.errors import AgentError
from sidecar.base.util.caches import BoundedDict
from sidecar.relay.front.asgi import RELAYED, Headers, Message, Scope, Send, header, problem, respond
from sidecar.relay.front.errors import RETRY
from sidecar.relay.front.ports import AgentSide
from sidecar.relay.front.request import is_labelled_json

CACHE_TTL_S = 60.0
"""How long the agent's CORS headers for an origin are cached."""
PROBE_TIMEOUT_S = 2.0
PROBE_PAUSE_S = 5.0
"""Pause in probing after the agent timed out. Without it, every browser request would wait for a probe."""
ORIGINS_MAX = 256
_ALLOWS = b"access-control-"
_METHOD, _HEADERS = b"access-control-request-method", b"access-control-request-headers"
_ORIGIN = b"access-control-allow-origin"
_OF_PREFLIGHTS = (b"access-control-allow-methods", b"access-control-allow-headers", b"access-control-max-age")
_UNAVAILABLE_STATUSES = (502, 503, 504)


@dataclass(slots=True)
class _CorsResponse:
    """The status and CORS headers of an agent's response, with their expiry time."""

    status: int
    headers: Headers
    until: float


class CorsCache:
    """A cache of the agent's CORS headers per origin.

    Args:
        clock: returns monotonic seconds.
    """

    def __init__(self, agent: AgentSide, clock: Callable[[], float] = time.monotonic) -> None:
        self._agent, self._clock = agent, clock
        self._responses = BoundedDict[tuple[str, ...], _CorsResponse](ORIGINS_MAX)
        self._next_request_at = float("-inf")

    async def preflight(self, scope: Scope, send: Send) -> None:
        """Answers a preflight as the agent does, using its last answer if the agent is down."""
        # Forward only the CORS headers. Others could announce a body, and the agent would wait for it.
        cors_headers = [each for each in scope["headers"] if each[0] in (b"origin", _METHOD, _HEADERS)]
        response = await self._fetch({**scope, "headers": cors_headers}, (scope["path"], *map(str, cors_headers)))
        if response.status in _UNAVAILABLE_STATUSES:
            await problem(
                send,
                503,
                "The agent is unavailable",
                "only the agent can answer a CORS preflight request",
                [RETRY],
            )
        elif response.status == HTTPStatus.NO_CONTENT:  # a 204 has no Content-Length
            await send({"type": "http.response.start", "status": response.status, "headers": response.headers})
            await send({"type": "http.response.body", "body": b""})
        else:
            await respond(send, response.status, b"", response.headers)

    async def headers_for(self, scope: Scope, place: str, *, card: bool = False) -> Headers:
        """Returns the agent's CORS headers for the request's origin.

        Args:
            scope: the request's ASGI scope, with the agent's own path.
            place: the path of the card or of the interface; an agent may have different rules for each.
            card: the request is for the card.
        """
        origin = (b"origin", (header(scope, b"origin") or "").encode("latin-1"))
        options_scope = {**scope, "method": "OPTIONS", "headers": [origin]}
        if card:
            probes = [{**options_scope, "method": "GET", "path": place, "raw_path": place.encode()}]
        else:
            # OPTIONS has no side effects. Middleware adds CORS headers to any response, but per-route rules show
            # only in a preflight.
            probes = [options_scope, {**options_scope, "headers": [origin, (_METHOD, scope["method"].encode())]}]
        headers: Headers = []
        for number, probe in enumerate(probes):
            response = await self._fetch(probe, (str(origin), place, probe["method"], str(number)))
            permits = any(name.lower() == _ORIGIN for name, _ in response.headers)
            if not number or (permits and response.status < HTTPStatus.MULTIPLE_CHOICES):
                headers = [each for each in response.headers if card or each[0].lower() not in _OF_PREFLIGHTS]
            if permits or response.status in _UNAVAILABLE_STATUSES:
                break
        return headers

    async def _fetch(self, scope: Scope, key: tuple[str, ...]) -> _CorsResponse:
        known, now = self._responses.get(key), self._clock()
        if known is not None and now < known.until:
            return known
        response = _CorsResponse(504, [], now + CACHE_TTL_S)
        if now < self._next_request_at:
            return known or response

        async def capture(message: Message) -> None:
            if message["type"] == "http.response.start":
                response.status = message["status"]
                response.headers = [
                    each for each in message["headers"] if each[0].lower() == b"vary" or _allows([each])
                ]

        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                await self._agent.forward(scope, _empty_body, capture)
        except AgentError:
            response.status = 504
        except TimeoutError:
            response.status, self._next_request_at = 504, self._clock() + PROBE_PAUSE_S
        if response.status in _UNAVAILABLE_STATUSES:
            return known or response
        self._responses[key] = response
        return response


def with_headers(send: Send, headers: Callable[[], Awaitable[Headers]]) -> Send:
    """Wraps ``send`` so that a response of the sidecar's own carries these CORS headers, unless it has some."""

    async def answer(message: Message) -> None:
        if message["type"] == "http.response.start" and not (RELAYED in message or _allows(message["headers"])):
            message = {**message, "headers": [*message["headers"], *await headers()]}
        await send(message)

    return answer


def is_forged(scope: Scope, public_url: str, granted: Headers) -> bool:
    """Returns whether a page that the agent does not allow has sent a POST that needs no preflight.

    Args:
        scope: the request's ASGI scope.
        public_url: the sidecar's URL; a proxy in front of it may have changed the ``Host`` header.
        granted: the agent's CORS headers for the request's origin.
    """
    if scope["method"] != "POST" or is_labelled_json(scope):
        return False
    origin = (header(scope, b"origin") or "").lower()
    own = (urlsplit(public_url).netloc.lower(), (header(scope, b"host") or "").lower())
    allowed = {value.decode("latin-1").lower() for name, value in granted if name.lower() == _ORIGIN}
    return (origin.partition("://")[2] or origin) not in own and allowed.isdisjoint((origin, "*"))


def is_preflight(scope: Scope) -> bool:
    """Returns whether the request is a CORS preflight, as the Fetch standard defines it."""
    return bool(scope["method"] == "OPTIONS" and header(scope, _METHOD) is not None)


def _allows(headers: Headers) -> bool:
    return any(name.lower().startswith(_ALLOWS) for name, _ in headers)


async def _empty_body() -> Message:
    return {"type": "http.request", "body": b"", "more_body": False}
