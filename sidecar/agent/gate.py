"""The ASGI proxy to the agent for requests that are not A2A.

It does not inspect the traffic. When a client disconnects, the connection to the agent is closed, and a response
that the agent breaks off never looks complete.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping, MutableMapping
from typing import Any, Protocol

from bridge.a2a.dialect import V10
from bridge.a2a.interfaces import interfaces
from bridge.a2a.source import CardSource, split
from sidecar.agent.passthrough import Passed
from sidecar.records import Json

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]


class ClientLeft(Exception):
    """The client went away before its request body was complete."""


class Reached(Protocol):
    """The part of the agent link that the gate uses."""

    card: Json | None

    async def extended_card(self, headers: Mapping[str, str], *, tenant: str = "") -> Json | None:
        """Fetches the extended card."""
        ...

    async def verify(self, binding: str, headers: Mapping[str, str]) -> None:
        """Probes for versions of a binding that the card does not offer."""
        ...

    async def raw(
        self,
        method: str,
        path: str,
        headers: Iterable[tuple[bytes, bytes]],
        body: AsyncIterable[bytes] | bytes | None = None,
    ) -> Passed:
        """Forwards a request."""
        ...


class AgentGate:
    """The front's view of the agent: its card, and a proxy to it.

    Args:
        link: the connection to the agent.
    """

    def __init__(self, link: Reached) -> None:
        self._link = link
        self._seen: Json | None = None
        self._split: tuple[Json | None, CardSource] = (None, CardSource())

    @property
    def card(self) -> Json | None:
        """The last card that was read."""
        return self._current()[0]

    @property
    def source(self) -> CardSource:
        """Where that card was found, and whether it needed credentials."""
        return self._current()[1]

    def _current(self) -> tuple[Json | None, CardSource]:
        card = self._link.card
        if card is not self._seen and card is not None:
            self._seen, self._split = card, split(card)
        return self._split

    def speaks(self, binding: str) -> bool:
        """Returns whether the agent supports this binding in version 1.0, according to a probe or its card."""
        offered = self.source.speaks or [(each.binding, each.version) for each in interfaces(self.card or {})]
        return (binding, V10) in offered

    async def verify(self, binding: str, headers: Mapping[str, str]) -> None:
        """See ``AgentSide``."""
        await self._link.verify(binding, headers)

    async def extended(self, headers: Mapping[str, str], tenant: str) -> Json | None:
        """Fetches the extended card over the interface that the link uses."""
        return await self._link.extended_card(headers, tenant=tenant)

    async def forward(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Proxies a request to the agent unchanged and relays its answer; see ``AgentSide``."""
        path = (scope.get("raw_path") or scope["path"].encode()).decode("latin-1")
        query = scope["query_string"].decode("latin-1")
        names = {name for name, _ in scope["headers"]}
        has_body = b"content-length" in names or b"transfer-encoding" in names
        body = _body(receive) if has_body else None
        try:
            passed = await self._link.raw(
                scope["method"], f"{path}?{query}" if query else path, scope["headers"], body
            )
        except ClientLeft:
            return
        try:
            start = {"type": "http.response.start", "status": passed.status, "headers": passed.headers}
            await send({**start, "agent_origin": passed.origin})
            async for chunk in passed.body:
                await send({"type": "http.response.body", "body": chunk, "more_body": True})
            await send({"type": "http.response.body", "body": b""})
        finally:
            await passed.close()


async def _body(receive: Receive) -> AsyncIterator[bytes]:
    while True:
        message = await receive()
        if message["type"] != "http.request":
            # Abort the request to the agent too, so that a truncated body does not look complete.
            raise ClientLeft
        if message.get("body"):
            yield message["body"]
        if not message.get("more_body"):
            return
