"""The front's view of the agent: its card, and the ASGI proxy for requests that are not A2A.

The proxy does not inspect the traffic. When a client disconnects, the connection to the agent is closed, and a
response that the agent breaks off never looks complete.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

from bridge.a2a.cards.source import CardSource, split
from sidecar.base.net.bodies import ClientGone, Message, Receive, Scope
from sidecar.base.records import Json
from sidecar.relay.agent.gateway import GroupLink
from sidecar.relay.agent.link import HttpAgentLink


class AgentGate:
    """Implements ``front.AgentSide`` over an agent link."""

    def __init__(self, link: HttpAgentLink | GroupLink) -> None:
        self._link = link
        self._last_card: Json | None = None
        self._split: tuple[Json | None, CardSource] = (None, CardSource())

    @property
    def card(self) -> Json | None:
        """The last card that was read."""
        return self._current()[0]

    @property
    def source(self) -> CardSource:
        """Where the agent's card was found, and whether fetching it needed credentials."""
        return self._current()[1]

    def _current(self) -> tuple[Json | None, CardSource]:
        card = self._link.card
        if card is not self._last_card and card is not None:
            self._last_card, self._split = card, split(card)
        return self._split

    @property
    def is_ready(self) -> bool:
        """Whether the agent answers or, at a gateway, a sidecar has one that does."""
        return not self._link.reason

    def translates(self, binding: str, version: str) -> bool:
        """Returns whether the sidecar offers clients this binding and version, although the agent lacks it."""
        return self._link.translates(binding, version)

    async def extended_card(self, headers: Mapping[str, str], tenant: str) -> Json | None:
        """Fetches the extended card over the interface that the link uses."""
        return await self._link.extended_card(headers, tenant=tenant)

    async def forward(self, scope: Scope, receive: Receive, send: Callable[[Message], Awaitable[None]]) -> None:
        """Proxies a request to the agent unchanged and relays its answer; see ``AgentSide``."""
        path = (scope.get("raw_path") or scope["path"].encode()).decode("latin-1")
        query = scope["query_string"].decode("latin-1")
        names = {name for name, _ in scope["headers"]}
        has_body = b"content-length" in names or b"transfer-encoding" in names
        body = _request_body(receive) if has_body else None
        try:
            passed = await self._link.raw(
                scope["method"], f"{path}?{query}" if query else path, scope["headers"], body
            )
        except ClientGone:
            return
        try:
            start = {"type": "http.response.start", "status": passed.status, "headers": passed.headers}
            await send({**start, "agent_origin": passed.origin})
            async for chunk in passed.body:
                await send({"type": "http.response.body", "body": chunk, "more_body": True})
            await send({"type": "http.response.body", "body": b""})
        finally:
            await passed.close()


async def _request_body(receive: Receive) -> AsyncIterator[bytes]:
    while True:
        message = await receive()
        if message["type"] != "http.request":
            # Abort the request to the agent too, so that a truncated body does not look complete.
            raise ClientGone
        if message.get("body"):
            yield message["body"]
        if not message.get("more_body"):
            return
