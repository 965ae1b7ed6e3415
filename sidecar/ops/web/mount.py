"""The console's dependencies, and an ASGI application that loads the console when it is first used."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from http import HTTPStatus
from importlib import import_module
from typing import Any, NamedTuple, Protocol

from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from bridge.journal import Entry
from sidecar.config import Config
from sidecar.errors import SidecarError
from sidecar.net.callers import identify
from sidecar.ops.operators import Operators, response
from sidecar.ops.orders import CONSOLE, CarryOut, problem
from sidecar.records import TaskOrder

log = logging.getLogger(__name__)

PREFIX = CONSOLE
PEER_REQUEST = "console.tasks"


class ClusterAccess(NamedTuple):
    """What the console uses of a cluster.

    Attributes:
        report: returns this sidecar's view of the members, sessions and gossip.
        dead_sessions: returns the known sessions that have lost their lease.
        entries: returns a task's next entries after a position, from any host.
        query_voters: sends a ``PEER_REQUEST`` to the voters, unless the local store holds every task. Returns each
            reply by the voter's name, or None for a voter that gave none.
    """

    report: Callable[[], Awaitable[Mapping[str, Any]]]
    dead_sessions: Callable[[], Collection[str]]
    entries: Callable[[str, int], Awaitable[Sequence[Entry]]]
    query_voters: Callable[[str, bytes], Awaitable[Mapping[str, bytes | None]]]


class ConsoleDeps(NamedTuple):
    """The console's dependencies.

    Attributes:
        config: names the store, and the limits that decide when a task is stuck.
        order_task: executes an order about a client's task.
        order_work: executes an order about a worker's handoff; it blocks.
        name: the sidecar's name; "" if the console runs on its own.
        cluster: None without peers.
    """

    config: Config
    operators: Operators
    order_task: CarryOut
    order_work: Callable[[TaskOrder], Mapping[str, Any]]
    name: str = ""
    cluster: ClusterAccess | None = None


class _Console(Protocol):
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None: ...

    async def answer_peer(self, request: bytes) -> bytes: ...

    def end_streams(self) -> None: ...

    async def close(self) -> None: ...


class LazyConsole:
    """The console, which imports nothing and opens no connection to the store until it is used."""

    def __init__(self, deps: ConsoleDeps) -> None:
        self._deps, self._lock = deps, asyncio.Lock()
        self._console: _Console | None = None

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

    async def load(self) -> _Console:
        """Returns the console. Raises StoreError if the store cannot be opened."""
        async with self._lock:
            if self._console is None:
                self._console = await asyncio.to_thread(self._create)
            return self._console

    def _create(self) -> _Console:
        console: _Console = import_module("sidecar.ops.web.app").Console(self._deps)
        return console

    def end_streams(self) -> None:
        """Ends the live streams, which would keep a server from shutting down."""
        if self._console is not None:
            self._console.end_streams()

    async def close(self) -> None:
        """Closes the console's connections to the store."""
        if self._console is not None:
            await self._console.close()
