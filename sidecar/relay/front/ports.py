"""The protocol through which a front uses the local agent."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from bridge.a2a.cards.source import CardSource
from sidecar.base.records import Json
from sidecar.relay.front.asgi import Receive, Scope, Send


class AgentSide(Protocol):
    """The front's view of the agent.

    Attributes:
        card: the agent's card, the same object until it changes; None if it was never seen.
        source: where the card was found and whether it is private; ``card`` is a new object when this changes.
    """

    @property
    def card(self) -> Json | None: ...  # noqa: D102

    @property
    def source(self) -> CardSource: ...  # noqa: D102

    @property
    def is_ready(self) -> bool:
        """Whether a proxied request is likely to be answered."""
        ...

    def translates(self, binding: str, version: str) -> bool:
        """Returns whether the sidecar offers clients this binding and version, although the agent lacks it."""
        ...

    async def forward(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Proxies a request to the agent unchanged and relays its answer, even if the client has left.

        The message that starts the response names, under ``agent_origin``, the server that answered.
        """
        ...

    async def extended_card(self, headers: Mapping[str, str], tenant: str) -> Json | None:
        """Fetches the extended card in the agent's own binding and version. Returns None if there is no agent.

        Args:
            headers: the client's headers, which the agent uses to authorize the request.
            tenant: the tenant that the request names.
        """
        ...
