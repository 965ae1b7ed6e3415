"""A DNS resolver that falls back to a recently cached address when the name server is slow or down.

When a container dies, the engine's name server reloads and lookups stall for seconds, just when a standby must
call its agent. Every call still queries the name server, so a changed address is picked up as soon as it responds.
"""

from __future__ import annotations

import asyncio
import socket
import time
from math import inf
from typing import Any

from aiohttp import ThreadedResolver
from aiohttp.abc import AbstractResolver, ResolveResult

from sidecar.base.util.caches import ExpiringCache

SLOW_LOOKUP_S = 0.2
"""The wait for a lookup before a cached address is used. A nearby name server responds within milliseconds."""

STALE_MAX_S = 300.0

LookupKey = tuple[str, int, int]


class FallbackResolver(AbstractResolver):
    """A resolver with a fallback cache, for one HTTP client session on one event loop.

    Args:
        resolver: the underlying resolver; the system's by default.
        fallback_after_s: how long to wait for a lookup when a cached result exists.
    """

    def __init__(self, resolver: AbstractResolver | None = None, fallback_after_s: float = SLOW_LOOKUP_S) -> None:
        self._resolver = resolver or ThreadedResolver()
        self._slow_lookup_s = fallback_after_s
        self._cache = ExpiringCache[LookupKey, list[ResolveResult]](inf, STALE_MAX_S, time.monotonic)
        self._lookups: dict[LookupKey, asyncio.Task[list[ResolveResult]]] = {}

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Returns the addresses of a host.

        Raises:
            OSError: the lookup failed and no recent result is cached.
        """
        key = (host, port, int(family))
        cached = self._cache.get(key)
        lookup = self._lookups.get(key) or self._start_lookup(key, family)
        if cached is None:
            await asyncio.wait((lookup,))
            if lookup.cancelled():
                raise OSError("the DNS resolver is closed")
            return lookup.result()
        done, _ = await asyncio.wait((lookup,), timeout=self._slow_lookup_s)
        if not done or lookup.cancelled() or lookup.exception() is not None:
            return cached
        return lookup.result()

    async def close(self) -> None:
        """Cancels pending lookups and closes the underlying resolver."""
        for lookup in self._lookups.values():
            lookup.cancel()
        await self._resolver.close()

    def _start_lookup(self, key: LookupKey, family: socket.AddressFamily) -> asyncio.Task[list[ResolveResult]]:
        host, port, _ = key
        lookup = self._lookups[key] = asyncio.ensure_future(self._resolver.resolve(host, port, family))
        lookup.add_done_callback(lambda done: self._on_lookup_done(key, done))
        return lookup

    def _on_lookup_done(self, key: LookupKey, done: asyncio.Future[Any]) -> None:
        self._lookups.pop(key, None)
        if not done.cancelled() and done.exception() is None:
            self._cache.put(key, done.result())
