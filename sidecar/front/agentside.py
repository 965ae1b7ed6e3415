"""What a front needs of the agent beside its sidecar.

A protocol, as in ``ports``: nothing here does anything.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from bridge.a2a.source import CardSource
from sidecar.front.asgi import Receive, Scope, Send
from sidecar.records import Json


class AgentSide(Protocol):
    """The agent.

    Attributes:
        card: its card, the same object until it changes; None while it was never seen.
        source: where the card was found and who may read it; ``card`` is a new object when it changes.
    """

    @property
    def card(self) -> Json | None: ...  # noqa: D102

    @property
    def source(self) -> CardSource: ...  # noqa: D102

    def speaks(self, binding: str) -> bool:
        """Whether a request of A2A 1.0 over this binding is understood where it is passed on as it came."""
        ...

    async def verify(self, binding: str, headers: Mapping[str, str]) -> None:
        """Probe the agent, and add to ``card`` the versions of a binding that it has but does not declare.

        Args:
            binding: that a client uses; "" to add nothing, and only correct a card whose own labels are wrong.
            headers: of the client's call, for the probes.
        """
        ...

    async def forward(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request through to the agent, untouched, and its answer back, whether its client waits or not.

        The message that starts the response names, under ``agent_origin``, the server that answered.
        """
        ...

    async def extended(self, headers: Mapping[str, str], tenant: str) -> Json | None:
        """Its extended card, asked for in words that it understands; None where there is no agent to be asked.

        Args:
            headers: of the call: the agent decides by them who may see it.
            tenant: that the call names.
        """
        ...
