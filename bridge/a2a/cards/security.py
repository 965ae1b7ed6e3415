"""The security scheme that a served card declares when the sidecar authenticates callers (§7.3).

A card that serves 0.3 clients carries both versions' members side by side, as the SDK's server writes them.
"""

from __future__ import annotations

from dataclasses import dataclass

from bridge.jsontext import Json, object_at, objects_in, without_members

_REQUIREMENTS = ("securityRequirements", "security")  # in 1.0 and in 0.3


@dataclass(frozen=True, slots=True)
class Scheme:
    """A way to authenticate, as a card declares it.

    Attributes:
        name: its key in ``securitySchemes``.
        current, legacy: its declaration in A2A 1.0 and in 0.3.
    """

    name: str
    current: Json
    legacy: Json


@dataclass(frozen=True, slots=True)
class CardSecurity:
    """The authentication that the sidecar enforces.

    Attributes:
        scheme: the sidecar's scheme.
        agent_too: callers' credentials reach the agent, so its own requirements apply as well.
    """

    scheme: Scheme
    agent_too: bool = False

    def declared_in(self, card: Json) -> Json:
        """Returns the card with this authentication declared in place of the agent's, or in addition to it."""
        card = card if self.agent_too else _without_security(card)
        name, legacy = self.scheme.name, "url" in card
        declaration = self.scheme.current | (self.scheme.legacy if legacy else {})
        # Each requirement is an alternative, and a client must satisfy all the schemes in one of them.
        older = objects_in(card.get("security"))
        newer = [object_at(each, "schemes") for each in objects_in(card.get("securityRequirements"))]
        newer = newer or [{key: {"list": scopes} for key, scopes in each.items()} for each in older]
        return {
            **card,
            "securitySchemes": object_at(card, "securitySchemes") | {name: declaration},
            "securityRequirements": [{"schemes": each | {name: {}}} for each in newer or [{}]],
            **({"security": [each | {name: []} for each in older or [{}]]} if legacy else {}),
        }


def bearer(token_format: str = "") -> Scheme:
    """Returns the scheme for a token in ``Authorization: Bearer``."""
    fields = {"scheme": "bearer"} | ({"bearerFormat": token_format} if token_format else {})
    return Scheme("bearer", {"httpAuthSecurityScheme": fields}, {"type": "http", **fields})


def client_certificate() -> Scheme:
    """Returns the scheme for mutual TLS."""
    fields = {"description": "A client certificate from a CA that the server trusts."}
    return Scheme("mtls", {"mtlsSecurityScheme": fields}, {"type": "mutualTLS", **fields})


def proxy_header(header: str) -> Scheme:
    """Returns the scheme for a header in which a trusted proxy names the caller."""
    fields = {"name": header, "description": "Set by the proxy that authenticates clients; not by clients."}
    current = {"apiKeySecurityScheme": {"location": "header", **fields}}
    return Scheme("proxy", current, {"type": "apiKey", "in": "header", **fields})


def _without_security(card: Json) -> Json:
    bare = without_members(card, "securitySchemes", *_REQUIREMENTS)
    skills = objects_in(card.get("skills"))
    return bare | {"skills": [without_members(each, *_REQUIREMENTS) for each in skills]} if skills else bare
