"""The interface of the authentication modes."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod

from bridge.a2a.cards.security import Scheme
from sidecar.base.errors import RpcError
from sidecar.relay.front.asgi import Scope
from sidecar.relay.front.errors import unauthenticated

REALM = 'realm="a2a"'


class Authenticator(ABC):
    """Identifies the caller of a request.

    Attributes:
        scheme: the declaration for the card.
        verified_header: the name of the request header that it vouches for, which the agent may therefore see.
    """

    scheme: Scheme
    verified_header = b""

    @abstractmethod
    async def principal(self, scope: Scope) -> str:
        """Returns the caller's principal.

        Raises:
            RpcError: the credentials are missing or invalid (401), or cannot be checked now (503).
        """

    @property
    def problem(self) -> str | None:
        """For readiness: why no caller can be authenticated now, or None."""
        return None

    async def run_forever(self) -> None:
        """Does the mode's background work, if it has any, until cancelled."""
        await asyncio.Event().wait()


def bearer_token(scope: Scope) -> bytes:
    """Returns the token in a request's ``Authorization: Bearer`` header (RFC 6750).

    Raises:
        RpcError: there is no such header, or more than one.
    """
    values: list[bytes] = [value for name, value in scope["headers"] if name == b"authorization"]
    fields = values[0].split() if len(values) == 1 else ()
    if len(fields) != 2 or fields[0].lower() != b"bearer":
        raise unauthenticated("send one header 'Authorization: Bearer TOKEN'", f"Bearer {REALM}")
    return fields[1]


def invalid_token(reason: str) -> RpcError:
    """Returns the refusal of a bearer token. The reason must not quote the token."""
    return unauthenticated(reason, f'Bearer {REALM}, error="invalid_token"')
