"""An ASGI application that loads the console when it is first used."""

from __future__ import annotations

import asyncio
import logging
from http import HTTPStatus
from typing import TYPE_CHECKING

from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from sidecar.base.errors import SidecarError
from sidecar.base.net.callers import identify
from sidecar.ops.operators import response
from sidecar.ops.orders import problem
from sidecar.ops.web.deps import PEER_REQUEST, PREFIX, ClusterAccess, ConsoleDeps

if TYPE_CHECKING:
    from sidecar.ops.web.app import Console

__all__ = ["PEER_REQUEST", "PREFIX", "ClusterAccess", "ConsoleDeps", "LazyConsole"]

log = logging.getLogger(__name__)


class LazyConsole:
    """The console, which imports nothing and opens no connection to the store until it is used."""

    def __init__(self, deps: ConsoleDeps) -> None:
        self._deps, self._lock = deps, asyncio.Lock()
        self._console: Console | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves a request."""
        await identify(scope)
        try:
            console = await self.load()
        except SidecarError as error:
            text = "the console cannot open the store"  # not authenticated yet, so the reason is only logged
            log.warning("%s: %s", text, error)
            await response(problem(HTTPStatus.SERVICE_UNAVAILABLE, text, error.code))(scope, receive, send)
        else:
            await console(scope, receive, send)

    def routes(self) -> list[Route]:
        """Returns the routes that lead to the console."""
        return [Route(PREFIX, self), Route(PREFIX + "/{rest:path}", self)]

    async def answer_peer(self, request: bytes) -> bytes:
        """Answers another sidecar's ``PEER_REQUEST`` from the local store."""
        return await (await self.load()).answer_peer(request)

    async def load(self) -> Console:
        """Returns the console. Raises StoreError if the store cannot be opened."""
        async with self._lock:
            if self._console is None:
                self._console = await asyncio.to_thread(self._create)
            return self._console

    def _create(self) -> Console:
        from sidecar.ops.web.app import Console  # noqa: PLC0415 - slow to import

        return Console(self._deps)

    def end_streams(self) -> None:
        """Ends the live streams, which would keep a server from shutting down."""
        if self._console is not None:
            self._console.end_streams()

    async def close(self) -> None:
        """Closes the console's connections to the store."""
        if self._console is not None:
            await self._console.close()
