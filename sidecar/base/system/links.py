"""Reads the interfaces and routes of this process's network namespace, on Linux."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface, ip_address, ip_interface
from pathlib import Path
from typing import NamedTuple

import psutil

from sidecar.base.system.sockets import Address


class Link(NamedTuple):
    """One address of an interface.

    Attributes:
        is_tunnel: the interface has no hardware address, like that of a VPN.
    """

    address: IPv4Interface | IPv6Interface
    is_tunnel: bool


def links() -> list[Link]:
    """Returns the addresses of all interfaces."""
    found = []
    for addresses in psutil.net_if_addrs().values():
        is_tunnel = all(address.family != psutil.AF_LINK for address in addresses)
        for address in addresses:
            if address.family in (socket.AF_INET, socket.AF_INET6) and address.netmask:
                prefix = int(ip_address(address.netmask)).bit_count()
                found.append(Link(ip_interface(f"{Address(address.address).plain().host}/{prefix}"), is_tunnel))
    return found


def host_addresses() -> set[str]:
    """Returns the addresses from which a container sees its host's calls to a published port.

    That is the gateway, or under rootless podman the container's own address. Behind an interface that is no end
    of a virtual pair, the gateway is a router.
    """
    found = {str(link.address.ip) for link in links()}
    for route in Path("/proc/net/route").read_text().splitlines()[1:]:
        name, _, gateway = route.split()[:3]
        interface = Path("/sys/class/net", name)
        with suppress(OSError):
            if int(gateway, 16) and (interface / "iflink").read_text() != (interface / "ifindex").read_text():
                found.add(str(IPv4Address(int(gateway, 16).to_bytes(4, sys.byteorder))))
    return found
