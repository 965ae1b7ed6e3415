"""An in-memory gossip cluster in virtual time, with instant delivery unless a test drops messages."""

from __future__ import annotations

from typing import Any

from bridge.gossip.effect import Effect, Send
from bridge.gossip.message import Kind, Message, Updates, build
from bridge.gossip.swim import Gossip
from tests.unit.bridge.gossip.records import told


def alone(*seeds: str, now_ms: int = 0) -> Gossip:
    """Return a member whose messages the test delivers directly."""
    return Gossip(told("me", 3), seeds, now_ms, 1)


def sends(effects: list[Effect]) -> list[Send]:
    """What is to be sent."""
    return [effect for effect in effects if isinstance(effect, Send)]


def ping(sender: str, *, seq: int = 1, **news: Any) -> dict[str, Any]:
    """Build a ping in which the sender introduces itself."""
    return build(Message(Kind.PING, sender, "me", Updates(**({"statuses": (told(sender),)} | news)), seq=seq))
