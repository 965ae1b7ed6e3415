"""The addresses that webhooks may be sent to: the public internet, plus the operator's allow list.

Clients choose webhook URLs, and the sidecar can reach internal services that they cannot, such as cloud metadata,
databases and consoles (server-side request forgery). The check applies to the IP address that is dialled and not
to the host name, because a name can resolve differently after it was checked.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from sidecar.base.errors import ConfigError

_NAT64: Final = IPv6Network("64:ff9b::/96")

Address = IPv4Address | IPv6Address


@dataclass(frozen=True, slots=True)
class AllowList:
    """The operator's allow list, in addition to the public internet.

    Attributes:
        hosts: host names in lower case; any address that they resolve to is allowed.
        networks: allowed address ranges, under any host name.
    """

    hosts: frozenset[str] = frozenset()
    networks: tuple[IPv4Network | IPv6Network, ...] = ()

    @classmethod
    def parse(cls, text: str) -> AllowList:
        """Parses a comma-separated list of host names, addresses and networks (``10.1.0.0/16``).

        Raises:
            ConfigError: an item is malformed.
        """
        hosts, networks = set(), []
        for each in text.replace(",", " ").split():
            try:
                networks.append(ip_network(each.strip("[]")))
            except ValueError as error:
                if "/" in each or ":" in each or each.replace(".", "").isdigit():
                    hint = "list host names, addresses or networks such as 10.1.0.0/16"
                    raise ConfigError(f"push.allow: {error}", hint) from error
                hosts.add(each.lower())
        return cls(frozenset(hosts), tuple(networks))

    def address(self, text: str) -> bool:
        """Whether the sidecar may connect to an IP address.

        Args:
            text: the address as dialled; a zone (``%eth0``) is ignored.
        """
        found = ip_address(text.partition("%")[0])
        inside = _embedded_ipv4(found)
        if any(each in network for network in self.networks for each in (found, inside)):
            return True
        return _public(inside)


def _public(address: Address) -> bool:
    special = address.is_multicast or address.is_reserved or address.is_link_local or address.is_unspecified
    return address.is_global and not special


def _embedded_ipv4(address: Address) -> Address:
    """Returns the IPv4 address embedded in an IPv6 one (mapped, NAT64 or 6to4), else the address itself."""
    if isinstance(address, IPv4Address):
        return address
    if address in _NAT64:
        return IPv4Address(int(address) & 0xFFFFFFFF)
    return address.ipv4_mapped or address.sixtofour or address
