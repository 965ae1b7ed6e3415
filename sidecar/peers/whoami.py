"""The role and the peer URL that a sidecar advertises. A wildcard listen address is never advertised."""

from __future__ import annotations

import ipaddress
import socket

from sidecar.config import Config


def role_of(config: Config) -> str:
    """Returns the sidecar's role: "gateway", "standby" or "sidecar"."""
    if config.gateway:
        return "gateway"
    return "standby" if config.join else "sidecar"


def url_of(listener: socket.socket, seen_as: str = "") -> str:
    """Returns a listening socket's URL, or "" for a wildcard address if ``seen_as`` is unknown.

    Args:
        listener: the peer port's socket.
        seen_as: this machine's address as peers see it; "" if unknown.
    """
    host, port = listener.getsockname()[:2]
    if ipaddress.ip_address(host).is_unspecified:
        host = seen_as
    return f"http://{f'[{host}]' if ':' in host else host}:{port}" if host else ""
