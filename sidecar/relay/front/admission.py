"""Admission of a request: authenticates its caller, applies the rate limit and rewrites headers for the agent.

Every HTTP request and gRPC call passes through here before it is parsed or proxied.
"""

from __future__ import annotations

from collections.abc import Hashable

from bridge.a2a.protocol.dialect import V03, V10
from bridge.a2a.protocol.routes import ROUTE
from bridge.calls.identity.attribution import AFTER_HEADER, RERUN_HEADER, RUN_HEADER
from sidecar.base.config.options import is_loopback
from sidecar.base.errors import RequirementUnmet, RpcError
from sidecar.base.ports import Observer
from sidecar.base.responses import CALLER
from sidecar.relay.front.asgi import Scope, client_address, header
from sidecar.relay.front.auth import gateways
from sidecar.relay.front.errors import unavailable
from sidecar.relay.front.quotas import Quotas
from sidecar.relay.front.request import PRINCIPAL, QUOTA, WITHHELD, version_in_query
from sidecar.relay.front.settings import FrontSettings

_CALLER, _GATEWAY = CALLER.encode(), gateways.HEADER.encode()
_CREDENTIALS = (b"authorization", b"x-api-key")


class Admission:
    """Authenticates requests and counts them against their callers' limits.

    Attributes:
        authenticates: the sidecar authenticates callers; otherwise they are all anonymous here.
    """

    def __init__(self, settings: FrontSettings, observer: Observer) -> None:
        self._authenticator, self._gateways = settings.authenticator, settings.gateway_tokens
        self._options, self._observer = settings.auth, observer
        self._exposure, self._check_requirement = settings.exposure, settings.check_requirement
        self._quotas = Quotas(settings.limits, observer)
        self.authenticates = self._authenticator is not None
        self._verified = self._authenticator.verified_header if self._authenticator else b""
        # Only the sidecar may tell the agent who is calling, and for which run.
        self._identities = {_CALLER, _GATEWAY, *map(str.encode, (RUN_HEADER, RERUN_HEADER, AFTER_HEADER, ROUTE))}
        if self.authenticates:
            self._identities.add(_normalise_header_name(self._options.header.lower().encode()))

    async def admit(self, scope: Scope, *, public: bool = False) -> None:
        """Admits a request: adds its principal and quota to the scope, and rewrites its headers for the agent.

        Args:
            scope: the request's ASGI scope.
            public: the request needs no credentials, and goes on without any.

        Raises:
            RpcError: the request is refused with status 401, 403, 429 or 503.
        """
        if self._check_requirement is not None:
            try:
                await self._check_requirement()
            except RequirementUnmet as error:
                raise unavailable(error.message, error.code) from error
        if self._exposure is not None:
            self._exposure.check(scope)
        caller: Hashable
        if not self.authenticates:
            caller = self._unverified_caller(scope)
        elif public:
            caller = client_address(scope)
            self._rewrite_headers(scope, "")
        else:
            caller = scope[PRINCIPAL] = await self._principal(scope)
            self._rewrite_headers(scope, caller)
        if (address := client_address(scope)) and not is_loopback(address):  # the agent sees only the sidecar's
            scope["headers"] = [*scope["headers"], (b"x-forwarded-for", address.encode())]
        if scope.get("scheme") == "https" and header(scope, b"x-forwarded-proto") is None:
            scope["headers"] = [*scope["headers"], (b"x-forwarded-proto", b"https")]
        if (version := version_in_query(scope)) in (V03, V10) and header(scope, b"a2a-version") is None:
            scope["headers"] = [*scope["headers"], (b"a2a-version", version.encode())]
        quota = scope[QUOTA] = self._quotas.for_caller(caller)
        quota.request()

    async def _principal(self, scope: Scope) -> str:
        assert self._authenticator is not None
        try:
            for name, value in scope["headers"]:
                if name == _GATEWAY and self._gateways is not None:
                    return self._vouched_for(self._gateways.principal(value))
            return await self._authenticator.principal(scope)
        except RpcError:
            self._observer.count("front.refusals", reason="credentials")
            raise

    def _vouched_for(self, principal: str) -> str:
        if not principal.startswith(f"{self._options.mode}:"):
            # Not 401, which a gateway of an earlier release takes as proof that the agent authenticates.
            raise unavailable(f"The gateway must have auth.mode={self._options.mode} too", RequirementUnmet.code)
        return principal

    def _unverified_caller(self, scope: Scope) -> Hashable:
        """Returns the quota key of a caller without a principal: its credentials, or else its address."""
        credentials = b""
        for name, value in scope["headers"]:
            if name in _CREDENTIALS:
                credentials += value
            elif name.startswith(b"dhp") and _normalise_header_name(name) in self._identities:
                scope["headers"] = [each for each in scope["headers"] if each[0] != name]
        return hash(credentials) if credentials and self._options.mode == "agent" else client_address(scope)

    def _rewrite_headers(self, scope: Scope, principal: str) -> None:
        """Replaces the caller's credentials and claims of identity with its principal, if it has one."""
        headers_out = [(_CALLER, principal.encode())] if principal else []
        for pair in scope["headers"]:
            name, value = pair
            if name == b"authorization" and not (principal and self._options.forward_credentials):
                scope[WITHHELD] = value
            elif name == b"connection" and _CALLER in value.lower():
                pass  # it would remove that header on the way to the agent
            elif _normalise_header_name(name) not in self._identities or (principal and name == self._verified):
                headers_out.append(pair)
        scope["headers"] = headers_out


def _normalise_header_name(name: bytes) -> bytes:
    """Returns a lower-case header name as CGI, WSGI and PHP servers see it: ``a_b`` and ``a.b`` are ``a-b``."""
    return name.translate(_HYPHENS)


_HYPHENS = bytes.maketrans(b"_.", b"--")
