"""Declaration of the durability extension in an agent's card.

A sidecar sends resume data only to agents that declare the extension. Any other agent is silently run from the
start after a takeover.
"""

from __future__ import annotations

from a2a.types import AgentCard, AgentExtension

from bridge.a2a.protocol.extension import URI


def declare_durable(card: AgentCard) -> AgentCard:
    """Adds the durability extension to a card, unless it is already there.

    Args:
        card: the agent's card, modified in place.

    Returns:
        The same card, so that this call can wrap the card's constructor.
    """
    if all(extension.uri != URI for extension in card.capabilities.extensions):
        card.capabilities.extensions.append(
            AgentExtension(
                uri=URI, description="Continues from its last checkpoint after a takeover.", required=False
            )
        )
    return card
