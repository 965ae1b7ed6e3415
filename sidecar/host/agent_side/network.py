"""The keeper's work for a sidecar in another network namespace. ``namespace`` is the sidecar's end."""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import NamedTuple

from sidecar.base.system.links import Link, links
from sidecar.base.system.sockets import Address
from sidecar.base.util.host import set_tcp_options
from sidecar.host.agent_side.tree import ProcessTree

ANY = "0.0.0.0"  # noqa: S104 - compared, not bound
_DOCKERS_RESOLVER = "127.0.0.11"
_PROBE_S = 1.0


class Route(NamedTuple):
    """How the agent reaches one address of a server.

    Attributes:
        subnet: that of the interface through which a connection leaves; "" if there is no route.
        is_private: only the agent's namespace can take this route. It leads to the agent itself, or into a tunnel.
    """

    address: str
    subnet: str = ""
    is_private: bool = True

    @property
    def is_direct(self) -> bool:
        """Whether the server is in that subnet."""
        return ip_address(self.address) in ip_network(self.subnet)


def send_sockets(requests: socket.socket) -> None:
    """Answers each byte, an address family, with a new TCP socket or an error number. Returns at the end."""
    with requests, suppress(OSError):
        while family := requests.recv(1):
            try:
                created = socket.socket(family[0])
            except OSError as error:
                requests.send(bytes([error.errno or errno.EIO]))
            else:
                with created:
                    socket.send_fds(requests, [b"\0"], [created.fileno()])


def find_routes(names: list[str], port: int) -> list[Route]:
    """Resolves host names as the agent does. Raises ``OSError``."""
    try:
        found = [info for name in names for info in socket.getaddrinfo(name, port, type=socket.SOCK_STREAM)]
    except UnicodeError as error:
        raise OSError(errno.EINVAL, str(error)) from None
    own = {str(link.address.ip): link for link in links()}
    return [_route(family, str(address[0]), own) for family, _, _, _, address in found]


def _route(family: int, address: str, own: dict[str, Link]) -> Route:
    with suppress(OSError, KeyError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((address, 1))  # sends nothing
        source, target = Address(probe.getsockname()[0]).plain().host, Address(probe.getpeername()[0]).plain().host
        is_local = target in own or ip_address(target).is_loopback
        return Route(address, str(own[source].address.network), is_local or own[source].is_tunnel)
    return Route(address)


def network_name(address: str) -> str:
    """Returns the name of the network in which another container has an address, or "". Only Docker tells it."""
    with suppress(OSError):
        if _DOCKERS_RESOLVER in Path("/etc/resolv.conf").read_text(errors="replace").split():
            return socket.getnameinfo((address, 0), socket.NI_NAMEREQD)[0].partition(".")[2]
    return ""


def as_probe(created: socket.socket) -> None:
    """Holds back the handshake's last packet and ends with a reset, so that the server accepts no connection."""
    set_tcp_options(created, TCP_QUICKACK=0)
    created.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def listeners(tree: ProcessTree) -> set[tuple[str, int]]:
    """Like ``tree.listeners``. An IPv6 wildcard becomes ``ANY`` if it accepts IPv4 too, and ``::1`` if not."""

    def host_of(port: int) -> str:
        with socket.socket() as probe:
            as_probe(probe)
            probe.settimeout(_PROBE_S)
            return "::1" if probe.connect_ex(("127.0.0.1", port)) == errno.ECONNREFUSED else ANY

    return {(host_of(port) if host == "::" else host, port) for host, port in tree.listeners()}


def outer_address() -> str:
    """Returns an IPv4 address of the agent's that is not loopback, or ""."""
    addresses = (link.address.ip for link in links())
    return next((str(address) for address in addresses if address.version == 4 and not address.is_loopback), "")


def served_subnets(tree: ProcessTree, port: int | None) -> list[str]:
    """Returns the subnets from which other containers can call the agent's port."""
    hosts = {Address(host).plain().host for host, at in listeners(tree) if at == port}
    return [str(link.address.network) for link in links() if hosts & {ANY, str(link.address.ip)}]
