"""Recognition of a caller's credentials in a request, without knowing how the agent authenticates.

Every header, cookie and query parameter counts as a credential unless its name is known to be harmless. Taking a
harmless header for a credential costs a question to the agent; the opposite mistake would merge two callers.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from hashlib import sha256
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from bridge.errors import MalformedJson
from bridge.jsontext import parse
from bridge.secret_names import CALLER_CREDENTIAL

QUERY = "dhp-query"
"""The pseudo-header that carries a request's query, so that it is encrypted and stored with the headers."""

Pairs = list[tuple[str, str]]

_HARMLESS = re.compile(
    r"(^|-)(user-agent|a2a|trace\w*|span\w*|b3|baggage|correlation\w*|(request|req|call|invocation|message)-?id"
    r"|idempotency|nonce|date|time(stamp|out)?|deadline|retry|attempt|version|locale|language)(-|$)"
    r"|^(accept|content|grpc|sec|if|x-stainless|x-datadog|x-envoy|x-request-start|x-goog-api-client|-ga|-gid)(-|$)"
    r"|^(x-)?forwarded(-(for|host|port|proto|scheme|server|prefix))?$"
    r"|^(prefer|origin|referer|via|pragma|priority|dnt|newrelic|x-real-ip|x-requested-with|cf-ray|cdn-loop)$"
    r"|^dhp-(parent|run|rerun|fresh|endpoint)$"  # they differ between the requests of one caller
)
_PROOF = re.compile(r"payment|proof|signature|hmac|digest|^dpop$")
_JWT = re.compile(r"(eyJ[\w-]+\.)([\w-]+)\.([\w-]+)", re.ASCII)


class Credentials(NamedTuple):
    """Digests of a request's credentials. They are stored encrypted, or else salted.

    Attributes:
        exact: one digest for each credential.
        subjects: the same, with each JWT reduced to its issuer and subject, which outlast a refresh.
        salt: "" unless the digests are salted.
    """

    exact: frozenset[str] = frozenset()
    subjects: frozenset[str] = frozenset()
    salt: str = ""

    @classmethod
    def of(cls, found: Pairs) -> Credentials:
        """Returns the digests of the result of ``find``."""
        subjects = ((name, _JWT.sub(_subject, value)) for name, value in found)
        return cls(frozenset(map(digest, found)), frozenset(map(digest, subjects)))

    def salted(self, salt: str) -> Credentials:
        """Returns these unsalted digests with a salt applied, for comparison with digests that have that salt."""
        if not salt:
            return self
        exact, subjects = (frozenset(digest((salt, one)) for one in each) for each in (self.exact, self.subjects))
        return Credentials(exact, subjects, salt)

    def is_subset_of(self, presented: Credentials) -> bool:
        """Returns whether a request has all of these credentials. More do no harm: its sender could omit them."""
        return self.exact <= presented.salted(self.salt).exact


def find(headers: Mapping[str, str], declared: Collection[str] = ()) -> Pairs:
    """Returns the names and values of a request's credentials, sorted.

    Args:
        headers: the end-to-end headers, names in lower case.
        declared: the names that the agent's card gives to its API keys.
    """
    found: Pairs = []
    for name, value in headers.items():
        if name == "cookie":
            cookies = (each.strip().partition("=") for each in value.split(";") if each.strip())
            found += _credential_pairs("cookie", ((key, text) for key, _, text in cookies), declared)
        elif name == QUERY:
            found += _credential_pairs(
                "query", parse_qsl(value, keep_blank_values=True, encoding="latin-1"), declared
            )
        elif name == "authorization":
            scheme, space, rest = value.strip().partition(" ")
            found.append((name, f"{scheme.lower()} {rest.strip()}" if space else scheme))
        elif name in declared or _may_identify(name):
            found.append((name, value))
    return sorted(found)


def differ_only_in_proofs(first: Pairs, later: Pairs) -> bool:
    """Returns whether two requests may be one caller's, who signs or pays for each of them anew."""
    has_same_names = [name for name, _ in first] == [name for name, _ in later]
    changed = sorted({*first} ^ {*later})
    kinds = (f"{value.partition(' ')[0]} scheme" if name == "authorization" else name for name, value in changed)
    return has_same_names and all(map(_PROOF.search, kinds))


def digest(value: object) -> str:
    """Returns a 128-bit digest of a credential, or of the whole result of ``find``."""
    return sha256(ascii(value).encode()).hexdigest()[:32]


def with_broken_signatures(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers with each JWT's signature invalidated. An agent that verifies tokens refuses them."""

    def broken(token: re.Match[str]) -> str:
        return f"{token[1]}{token[2]}.{'B' if token[3][0] == 'A' else 'A'}{token[3][1:]}"

    return {name: _JWT.sub(broken, value) for name, value in headers.items()}


def declared_names(card: Mapping[str, Any] | None) -> frozenset[str]:
    """Returns the names of the API keys in a card of A2A 1.0 or 0.3, in lower case."""
    schemes = (card or {}).get("securitySchemes")
    found = [each for each in schemes.values() if isinstance(each, dict)] if isinstance(schemes, dict) else []
    keys = [each.get("apiKeySecurityScheme", each) for each in found]
    return frozenset(str(each["name"]).lower() for each in keys if isinstance(each, dict) and "name" in each)


def required_by(card: Mapping[str, Any] | None) -> bool:
    """Returns whether a card demands credentials of every caller. An empty requirement admits anonymous ones."""
    listed = (card or {}).get("securityRequirements") or (card or {}).get("security")
    if not isinstance(listed, list):
        return False
    return all(isinstance(each, dict) and each.get("schemes", each) for each in listed)


def _credential_pairs(place: str, pairs: Iterable[tuple[str, str]], declared: Collection[str]) -> Pairs:
    return [(f"{place} {name}", text) for name, text in pairs if name.lower() in declared or _may_identify(name)]


@lru_cache(maxsize=256)
def _may_identify(name: str) -> bool:
    name = name.lower().replace("_", "-")
    return CALLER_CREDENTIAL.search(name) is not None or _HARMLESS.search(name) is None


def _subject(token: re.Match[str]) -> str:
    try:
        claims = parse(urlsafe_b64decode(token[2] + "=="))
    except (ValueError, MalformedJson):
        return token[0]
    if not isinstance(claims, dict) or not claims.get("sub"):
        return token[0]
    # No header can contain a line break, so a caller cannot send this text in place of a token.
    return "\n" + digest([claims.get(name) for name in ("iss", "sub", "aud", "tid", "tenant", "org_id")])
