"""Connects to a server for an agent that has a network namespace of its own.

The agent's namespace decides what a name means and whether the server may be reached. The connection itself leaves
from the sidecar's namespace where it can, so that a call in flight outlives the agent's container.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import Sequence
from contextlib import suppress

from aiohappyeyeballs import start_connection

from sidecar.base.system.links import links
from sidecar.base.util.background import fair_timeout, spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.namespace import Namespace, tcp_address
from sidecar.host.agent_side.network import Route, as_probe, find_routes, network_name
from sidecar.recorder.proxy.messages import DialerFailed

log = logging.getLogger(__name__)

SLOWER_S = 0.5
"""Added to twice the probe's time, the timeout of the sidecar's own attempt. Engines drop packets silently."""
LOOKUPS_MAX = 16
"""Half of the keeper's threads, so that a silent name server does not hold up its other work."""
SERVERS_MAX = 256


class Router:
    """Makes the connections of one keeper's agent."""

    def __init__(self, side: AgentSideClient, namespace: Namespace) -> None:
        self._side, self._namespace = side.pinned(), namespace
        self._lookups = asyncio.Semaphore(LOOKUPS_MAX)
        self._warnings = BoundedDict[str, asyncio.Task[None]](SERVERS_MAX)
        self._reachable = BoundedDict[tuple[str, int], bool](SERVERS_MAX)

    async def connect(self, names: Sequence[str], port: int) -> socket.socket:
        """Returns a connection to one of a server's names or addresses.

        Raises:
            OSError: the agent could not have connected either.
            DialerFailed: the keeper is gone, so that is not known.
        """
        try:
            async with self._lookups:
                routes = await self._side.ask(find_routes, [*names], port)
            return await self._connect([route for route in routes if route.subnet] or routes, port, names[0])
        except OSError:
            try:
                (await self._namespace.new_socket(socket.AF_INET)).close()
            except ConnectionRefusedError:
                raise DialerFailed(f"{names[0]} is not called, because the agent's keeper is gone") from None
            raise

    async def check_route(self, host: str, port: int) -> None:
        """Raises ``OSError`` unless the agent can connect to a server, or could do so at an earlier check."""
        if (host, port) not in self._reachable:
            async with self._lookups:
                routes = await self._side.ask(find_routes, [host], port)
            addresses = [tcp_address(route.address, port) for route in routes]
            with await self._namespace.connect(addresses, as_probe):
                self._reachable[host, port] = True

    async def _connect(self, routes: list[Route], port: int, name: str) -> socket.socket:
        addresses = [tcp_address(route.address, port) for route in routes]
        if any(route.is_private for route in routes):
            return await self._namespace.connect(addresses)
        if all(map(_may_reach, routes)):
            began = time.monotonic()
            with await self._namespace.connect(addresses, as_probe) as probe:
                reached = tcp_address(probe.getpeername()[0], port)
            with suppress(OSError):
                async with fair_timeout(SLOWER_S + 2 * (time.monotonic() - began)):
                    return await start_connection([reached])
        connection = await self._namespace.connect(addresses)
        if name not in self._warnings:
            self._warnings[name] = spawn(self._warn(name, routes[0]))
        return connection

    async def _warn(self, server: str, route: Route) -> None:
        name = await self._side.ask_or("", network_name, route.address) if route.is_direct else ""
        log.warning(
            "the sidecar does not reach %r by itself, so a call in flight there ends with the agent's container; "
            "add the sidecar to the agent's network %s", server,
            f"{name!r} ({route.subnet})" if name else route.subnet,
        )  # fmt: skip


def _may_reach(route: Route) -> bool:
    """False for a server in a subnet that only the agent is in: here, its address may be another server's."""
    return not route.is_direct or any(str(link.address.network) == route.subnet for link in links())
