"""Tokens with which a gateway vouches for a caller to another sidecar.

A gateway has no agent, so it proxies the extended card and the agent's other routes to a sidecar that has one. It
cannot pass on a client certificate or a proxy's address, so in every mode it sends a short-lived JWT instead.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from sidecar.relay.front.auth.authenticator import invalid_token

HEADER = "dhp-gateway"
ANONYMOUS = "anonymous"
VALID_S = 120
"""Long enough for hosts whose clocks differ."""


class GatewayTokens:
    """Makes and verifies gateways' tokens.

    Args:
        keys: returns the keys that the group's sidecars share, the current one first.
    """

    def __init__(self, keys: Callable[[], Sequence[bytes]]) -> None:
        self._keys = keys

    def vouch(self, principal: str) -> dict[str, str]:
        """Returns the header that proves a caller's principal to another sidecar."""
        import jwt  # noqa: PLC0415 - PyJWT takes 10 MB

        return {HEADER: jwt.encode({"sub": principal, "exp": int(time.time()) + VALID_S}, self._keys()[0])}

    def principal(self, token: bytes) -> str:
        """Returns the principal that a gateway vouches for. ``ANONYMOUS`` needs no proof and opens nothing.

        Raises:
            RpcError: the token is invalid.
        """
        import jwt  # noqa: PLC0415

        with suppress(jwt.PyJWTError):
            # A gateway that does not authenticate is refused as such, whichever key it has.
            if jwt.decode(token, options={"verify_signature": False}).get("sub") == ANONYMOUS:
                return ANONYMOUS
        for key in self._keys():
            with suppress(jwt.PyJWTError):
                return str(jwt.decode(token, key, ["HS256"], {"require": ["exp", "sub"]})["sub"])
        raise invalid_token(
            "the gateway's token is invalid: gateways and sidecars need the same --secret-key-file"
        )
