"""The mode ``header``: a proxy authenticates callers and names them in a request header."""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

from bridge.a2a.cards import security
from bridge.principals import principal
from sidecar.base.errors import ConfigError
from sidecar.relay.front.asgi import Scope, client_address
from sidecar.relay.front.auth.authenticator import REALM, Authenticator
from sidecar.relay.front.errors import unauthenticated

CACHED_MAX = 4096

_CHALLENGE = f"Proxy {REALM}"


class ProxyAuthenticator(Authenticator):
    """Believes a header if the connection comes from a listed proxy.

    Args:
        proxies: comma-separated addresses and networks.

    Raises:
        ConfigError: an item of ``proxies`` is malformed.
    """

    def __init__(self, header: str, proxies: str) -> None:
        self.scheme = security.proxy_header(header)
        self.verified_header = header.lower().encode()
        self._networks = [_network(each) for each in proxies.split(",")]
        self._principal_of = lru_cache(maxsize=CACHED_MAX)(self._trusted_principal)

    async def principal(self, scope: Scope) -> str:  # noqa: D102 - see the base class
        values = [value for name, value in scope["headers"] if name == self.verified_header]
        # Two values mean that the proxy added its own to a client's, instead of replacing it.
        return self._principal_of(client_address(scope), values[0] if len(values) == 1 else b"")

    def _trusted_principal(self, address: str, value: bytes) -> str:
        if not self._is_proxy(address):
            raise unauthenticated(f"call through the proxy: {address} is not in auth.trusted_proxies", _CHALLENGE)
        if found := principal("header", value.strip()):
            return found
        reason = f"the proxy must name the caller in one header {self.verified_header.decode()}"
        raise unauthenticated(reason, _CHALLENGE)

    def _is_proxy(self, text: str) -> bool:
        try:
            address = ip_address(text)
        except ValueError:
            return False
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        return any(address in each for each in self._networks)


def _network(text: str) -> IPv4Network | IPv6Network:
    try:
        return ip_network(text.strip("[]"))
    except ValueError as error:
        hint = "list addresses or networks such as 127.0.0.1 or 10.1.0.0/16, not host names"
        raise ConfigError(f"auth.trusted_proxies: {error}", hint) from error
