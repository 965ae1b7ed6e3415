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

    def supports_binding(self, binding: str) -> bool:
        """Returns whether the agent understands an A2A 1.0 request that is proxied unchanged over this binding."""
        ...

    async def verify(self, binding: str, headers: Mapping[str, str]) -> None:
        """Probes the agent, and adds to ``card`` the versions of a binding that it has but does not declare.

        Args:
            binding: the client's binding; "" to add nothing and only correct a card whose labels are wrong.
            headers: the client's headers, used for the probes.
        """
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
