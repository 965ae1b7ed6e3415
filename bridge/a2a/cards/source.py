"""Facts about an agent's card besides its content: its location and its access rules.

These facts are stored inside the card, under one private member, so that they reach gateways and survive a
restart with it. ``split`` removes the member before the card is served.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from bridge.a2a.protocol.interfaces import interfaces
from bridge.jsontext import Json

MEMBER = "x-dhp-source"
WELL_KNOWN = "/.well-known/agent-card.json"
WELL_KNOWN_OLD = "/.well-known/agent.json"
"""The card's path before A2A 0.3."""


@dataclass(frozen=True, slots=True)
class CardSource:
    """The origin of an agent card: its location and its access rules.

    Attributes:
        path: at which the agent serves it, without the query.
        private: the agent shows it only to authenticated callers.
        cache_control: the agent's ``Cache-Control`` header, "" for none.
        query: the parameters that select the card, as digests of name and value. Either may be a key.
        speaks: the (binding, version) pair that the operator has set in place of the card's, if any.
        is_stand_in: the agent serves no card that the sidecar has found. This one is never shown to clients.
    """

    path: str = WELL_KNOWN
    private: bool = False
    cache_control: str = ""
    query: tuple[tuple[str, str], ...] = ()
    speaks: tuple[tuple[str, str], ...] = ()
    is_stand_in: bool = False

    def names_another(self, query: str) -> bool:
        """Whether a request's query gives one of the selecting parameters a different value."""
        names = {name for name, _ in self.query}
        return any(pair[0] in names and pair not in self.query for pair in digest_query(query))


def digest(text: str) -> str:
    """Returns a short fingerprint of text that must not be stored in clear."""
    return sha256(text.encode(errors="replace")).hexdigest()[:16]


def digest_query(query: str) -> tuple[tuple[str, str], ...]:
    """Returns the parameters of a query, with each name and value replaced by its digest."""
    return tuple((digest(name), digest(value)) for name, value in parse_qsl(query, keep_blank_values=True))


def attach(card: Json, source: CardSource) -> Json:
    """Returns the card with its source attached. A member of that name from the agent itself is dropped."""
    facts = {
        "path": source.path if source.path != WELL_KNOWN else "",
        "private": source.private,
        "cacheControl": source.cache_control,
        "query": [list(pair) for pair in source.query],
        "speaks": [list(pair) for pair in source.speaks],
        "standIn": source.is_stand_in,
    }
    stated = {name: value for name, value in facts.items() if value}
    bare, _ = split(card)
    return {**bare, MEMBER: stated} if stated else bare


def split(card: Json) -> tuple[Json, CardSource]:
    """Separates a card from its source. Returns the same card object if no source is attached."""
    if MEMBER not in card:
        return card, CardSource()
    facts = card[MEMBER] if isinstance(card[MEMBER], dict) else {}
    source = CardSource(
        path=str(facts.get("path") or WELL_KNOWN),
        private=bool(facts.get("private")),
        cache_control=str(facts.get("cacheControl") or ""),
        query=_pairs(facts.get("query")),
        speaks=_pairs(facts.get("speaks")),
        is_stand_in=bool(facts.get("standIn")),
    )
    return {name: value for name, value in card.items() if name != MEMBER}, source


def is_real(card: Json | None) -> bool:
    """Returns whether an agent has served this card."""
    return card is not None and not split(card)[1].is_stand_in


def default_group(card: Json) -> str:
    """Returns the group for a sidecar that has none configured: the card's name.

    Agents that one server tells apart by a query often share a name, so their endpoint is added to it. A card
    without a name is identified by its endpoint, description and skills.
    """
    endpoint = urlsplit(next((each.url for each in interfaces(card)), ""))
    place = endpoint.path + (f"?{digest(endpoint.query)}" if endpoint.query else "")
    if not card.get("name"):
        return "unnamed-" + digest(repr((place, card.get("description"), card.get("skills"))))
    return f"{card['name']} at {place or '/'}" if split(card)[1].query else str(card["name"])


def _pairs(value: Any) -> tuple[tuple[str, str], ...]:
    listed = value if isinstance(value, list) else []
    return tuple((str(each[0]), str(each[1])) for each in listed if isinstance(each, list) and len(each) == 2)
