"""Agent addresses that are unique across hosts.

The same loopback address means a different agent on each host. Without a qualifier, a sidecar would ask its own
agent for another host's run.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

from sidecar.options import is_loopback


def reached_as(endpoint: str, boot: str) -> str:
    """Returns the endpoint, with the boot id and network namespace appended if it is a loopback address.

    Args:
        endpoint: the agent's base URL, or "" if there is no agent.
        boot: the host's boot id.
    """
    if not is_loopback(urlsplit(endpoint).hostname or ""):
        return endpoint
    return f"{endpoint}#{boot}/{_network()}"


@cache
def _network() -> int:
    """Returns the id of this process's network namespace. Each container has its own loopback."""
    try:
        return Path("/proc/self/ns/net").stat().st_ino
    except OSError:  # not available: the boot id must suffice
        return 0
