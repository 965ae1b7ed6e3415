"""The mode ``jwt``: callers send a token that a configured issuer has signed. PyJWT verifies it."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Any, NamedTuple

import jwt

from bridge.a2a.auth.claims import matches, names_client
from bridge.a2a.cards import security
from bridge.principals import principal
from sidecar.base.config.callers import AuthOptions
from sidecar.base.errors import ConfigError
from sidecar.base.util.caches import BoundedDict
from sidecar.relay.front.asgi import Scope
from sidecar.relay.front.auth.authenticator import Authenticator, bearer_token, invalid_token
from sidecar.relay.front.auth.jwks import ALGORITHMS, IssuerKeys
from sidecar.relay.front.errors import unavailable

log = logging.getLogger(__name__)

CACHED_MAX = 10_000
LEEWAY_S = 30
"""How far a token's ``iat`` and ``nbf`` may lie in the future."""

_REASONS: dict[type[Exception], str] = {
    jwt.ImmatureSignatureError: "the token is not valid yet",
    jwt.MissingRequiredClaimError: "the token lacks one of the claims aud, exp and sub",
}
_EXPIRED = "the token has expired"


class _Verified(NamedTuple):
    """A verified token. It stays valid until it expires or its issuer's keys change."""

    principal: str
    expires_at: float
    issuer: IssuerKeys
    keys_version: int


class JwtAuthenticator(Authenticator):
    """Verifies tokens, and caches the results.

    Raises:
        ConfigError: an algorithm is not a public-key one, or the source of an issuer's keys is unusable.
    """

    scheme = security.bearer("JWT")

    def __init__(self, options: AuthOptions) -> None:
        self._algorithms = [_algorithm(each) for each in options.algorithms.split(",")]
        self._audiences = [*filter(None, options.audience.split(","))]
        self._required = options.jwt.claims
        for each in options.open_issuers:
            log.warning("anybody can get a token from %s and is admitted; set auth.jwt.require", each)
        self._issuers = {
            issuer: IssuerKeys(issuer, source, options.jwks_refresh_s)
            for issuer, source in options.key_sources().items()
        }
        self._verified = BoundedDict[bytes, _Verified](CACHED_MAX)

    @property
    def problem(self) -> str | None:  # noqa: D102 - see the base class
        problems = [each.problem for each in self._issuers.values()]
        return problems[0] if all(problems) else None

    async def run_forever(self) -> None:
        """Keeps the issuers' keys current until cancelled."""
        await asyncio.gather(*(each.run_forever() for each in self._issuers.values()))

    async def principal(self, scope: Scope) -> str:  # noqa: D102 - see the base class
        token = bearer_token(scope)
        known = self._verified.get(token)
        if known is None or known.keys_version != known.issuer.version:
            try:
                known = self._verified[token] = await self._verify(token)
            except (jwt.PyJWTError, ValueError, TypeError, OverflowError, RecursionError) as error:
                raise invalid_token(_REASONS.get(type(error), "the token is not a valid JWT")) from None
        if time.time() >= known.expires_at:
            raise invalid_token(_EXPIRED)
        return known.principal

    async def _verify(self, token: bytes) -> _Verified:
        # The unverified fields only select among configured values. Key addresses in a token are never used.
        unverified = jwt.decode_complete(token, options={"verify_signature": False})
        header, name = unverified["header"], unverified["payload"].get("iss")
        if (issuer := self._issuers.get(name)) is None:
            raise invalid_token("the token's issuer is not accepted")
        algorithm, key_id = header.get("alg"), header.get("kid")
        if algorithm not in self._algorithms:
            raise invalid_token("the token's algorithm is not accepted")
        claims = self._claims(token, issuer, algorithm, key_id)
        if claims is None and not (key_id and issuer.find(algorithm, key_id)):
            await issuer.refresh()  # the issuer may have a new key
            claims = self._claims(token, issuer, algorithm, key_id)
        if claims is None:
            if issuer.problem:
                raise unavailable("The token cannot be checked: its issuer's keys could not be fetched")
            raise invalid_token("the token is not signed by a key of its issuer")
        if "aud" in claims:
            audiences = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
            if not (all(isinstance(each, str) for each in audiences) and {*audiences} & {*self._audiences}):
                raise invalid_token("the token is for another audience")
        elif not names_client(self._required):
            raise invalid_token(_REASONS[jwt.MissingRequiredClaimError])
        if not matches(self._required, claims):
            raise invalid_token("the token lacks a required claim, or has another value in it")
        if (found := principal("jwt", claims["sub"], name)) is None:
            raise invalid_token("the token's sub claim is empty or too long")
        return _Verified(found, int(claims["exp"]), issuer, issuer.version)

    def _claims(self, token: bytes, issuer: IssuerKeys, algorithm: str, kid: str | None) -> dict[str, Any] | None:
        """Returns the checked claims of a token, or None if none of the issuer's keys has signed it."""
        for key in issuer.find(algorithm, kid):
            try:
                # ``principal`` checks the expiry at each use, and without leeway. ``_verify`` checks ``aud``.
                return jwt.decode(
                    token, key, self._algorithms,
                    {"require": ["exp", "sub"], "verify_exp": False, "verify_aud": False},
                    issuer=issuer.name, leeway=LEEWAY_S,
                )  # fmt: skip
            except jwt.InvalidSignatureError:
                continue
        return None


def _algorithm(text: str) -> str:
    for each in ALGORITHMS:
        if each.lower() == text.lower():
            return each
    hint = f"use any of {', '.join(ALGORITHMS)}; for shared secrets, use --auth-mode token"
    raise ConfigError(f"auth.algorithms: {text} is not a public-key signature algorithm", hint)
