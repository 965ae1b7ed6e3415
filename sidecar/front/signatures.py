"""Handling of the agent card's signatures when the card is rewritten (A2A §8.4).

A signature covers the whole card, so rewriting an address invalidates the agent's. Invalid signatures are removed
by default, and the sidecar can add its own.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from bridge.a2a.card import Rewritten
from sidecar.records import Json

log = logging.getLogger(__name__)

Sign = Callable[[Json], list[Json]]


@dataclass(frozen=True, slots=True)
class Signatures:
    """The operator's policy for card signatures.

    Attributes:
        leave: keep invalidated signatures; a client that verifies them will reject the card.
        sign: signs a card with the sidecar's key; None if it has no key.
    """

    leave: bool = False
    sign: Sign | None = None

    def on(self, own: Json, rewritten: Rewritten) -> Json:
        """Returns the card to serve, with the signatures that the policy calls for.

        Args:
            own: the agent's card.
            rewritten: the card for clients; it still has its signatures only if nothing had to change.
        """
        served = rewritten.card
        kept = own["signatures"] if rewritten.signature_stripped and self.leave else served.get("signatures") or []
        signed = self.sign(served) if self.sign is not None else []
        return {**served, "signatures": [*kept, *signed]} if kept or signed else served

    def tell(self, rewritten: Rewritten) -> None:
        """Logs a warning if a signed card is served without a valid signature."""
        if rewritten.signature_stripped and self.sign is None:
            told = "with signatures that no longer verify" if self.leave else "without signatures"
            log.warning(
                "the agent's card is signed; its URLs had to change, so clients get it %s. To re-sign it, give "
                "--front-card-key-file",
                told,
            )


STRIPPED = Signatures()
