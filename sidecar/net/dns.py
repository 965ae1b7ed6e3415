"""A DNS resolver that falls back to a recently cached address when the name server is slow or down.

When a container dies, the engine's name server reloads and lookups stall for seconds, just when a standby must
call its agent. Every call still queries the name server, so a changed address is picked up as soon as it responds.
"""

from __future__ import annotations

import asyncio
import socket
import time
from dataclasses import dataclass
from typing import Any

from aiohttp import ThreadedResolver
from aiohttp.abc import AbstractResolver, ResolveResult

PATIENCE_S = 0.2
"""The wait for a lookup before a cached address is used. A nearby name server responds within milliseconds."""

KEPT_S = 300.0

Asked = tuple[str, int, int]


@dataclass(slots=True)
class _CachedAddresses:
    found: list[ResolveResult]
    at: float


class FallbackResolver(AbstractResolver):
    """A resolver with a fallback cache, for one HTTP client session on one event loop.

    Args:
        asks: the underlying resolver; the system's by default.
        patience_s: how long to wait for a lookup when a cached result exists.
    """

    def __init__(self, asks: AbstractResolver | None = None, patience_s: float = PATIENCE_S) -> None:
        self._asks = asks or ThreadedResolver()
        self._patience_s = patience_s
        self._known: dict[Asked, _CachedAddresses] = {}
        self._asking: dict[Asked, asyncio.Task[list[ResolveResult]]] = {}

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Returns the addresses of a host.

        Raises:
            OSError: the lookup failed and no recent result is cached.
        """
        key = (host, port, int(family))
        cached = self._lately(key)
        lookup = self._asking.get(key) or self._ask(key, family)
        if cached is None:
            await asyncio.wait((lookup,))
            if lookup.cancelled():
                raise OSError("the DNS resolver is closed")
            return lookup.result()
        done, _ = await asyncio.wait((lookup,), timeout=self._patience_s)
        if not done or lookup.cancelled() or lookup.exception() is not None:
            return cached
        return lookup.result()

    async def close(self) -> None:
        """Cancels pending lookups and closes the underlying resolver."""
        for lookup in self._asking.values():
            lookup.cancel()
        await self._asks.close()

    def _lately(self, asked: Asked) -> list[ResolveResult] | None:
        answer = self._known.get(asked)
        return answer.found if answer is not None and time.monotonic() - answer.at < KEPT_S else None

    def _ask(self, asked: Asked, family: socket.AddressFamily) -> asyncio.Task[list[ResolveResult]]:
        lookup = self._asking[asked] = asyncio.ensure_future(self._asks.resolve(asked[0], asked[1], family))
        lookup.add_done_callback(lambda done: self._answered(asked, done))
        return lookup

    def _answered(self, asked: Asked, done: asyncio.Future[Any]) -> None:
        self._asking.pop(asked, None)
        if not done.cancelled() and done.exception() is None:
            self._known[asked] = _CachedAddresses(done.result(), time.monotonic())
