"""The front's gRPC port, opened only if the agent's card offers gRPC.

grpcio and the SDK's messages are imported only then, which saves memory otherwise. While the port cannot be bound,
the served card does not advertise it.
"""

from __future__ import annotations

import asyncio
import logging
from importlib import import_module
from typing import Any

from sidecar.base.config.options import authority
from sidecar.base.errors import ConfigError
from sidecar.base.net.server import CLOSE_WITHIN_S, bind
from sidecar.base.ports import Observer
from sidecar.base.util.background import spawn
from sidecar.relay.front.admission import Admission
from sidecar.relay.front.card import CardCache
from sidecar.relay.front.keepalive import ResponseTracker
from sidecar.relay.front.operations import Operations
from sidecar.relay.front.settings import FrontSettings

log = logging.getLogger(__name__)

RETRY_S = 5.0


class GrpcPort:
    """Serves gRPC clients once the agent offers gRPC.

    Args:
        admission: authenticates and counts calls.
        response_tracker: tracks the front's long-running responses.
        cards: reports whether the agent offers gRPC, and advertises the port.
        settings: the listen address and limits.
    """

    def __init__(
        self,
        operations: Operations,
        admission: Admission,
        response_tracker: ResponseTracker,
        cards: CardCache,
        settings: FrontSettings,
        observer: Observer,
    ) -> None:
        self._parts = (operations, admission, response_tracker, cards, settings, observer)
        self._cards = cards
        self._settings = settings
        self._card_changed = asyncio.Event()
        self._tried = False
        self._server: Any = None
        self._leaving: asyncio.Task[None] | None = None

    @property
    def problem(self) -> str | None:
        """Why the port that the card advertises is not ready, or None."""
        return "the gRPC port is not open yet" if self._should_listen and not self._tried else None

    def on_card_change(self) -> None:
        """Signals that the agent's card may have changed."""
        self._card_changed.set()

    def leave(self, grace_s: float) -> None:
        """Sends clients GOAWAY, so that their next calls use new connections. Open calls get ``grace_s``."""
        if self._server is not None:
            self._leaving = spawn(self._server.stop(grace_s))

    async def run_forever(self) -> None:
        """Waits until the agent offers gRPC, and then serves until cancelled."""
        while not self._should_listen:
            await self._card_changed.wait()
            self._card_changed.clear()
        server = self._server = await self._listen()
        try:
            await server.wait_for_termination()
        finally:
            await server.stop(CLOSE_WITHIN_S)

    async def _listen(self) -> Any:
        """Returns a listening server, retrying until the port can be bound. Meanwhile the card omits the port."""
        while True:
            try:
                server = await self._open()
            except (ConfigError, RuntimeError) as error:
                if not self._tried:
                    log.error("gRPC clients are not served until the port opens: %s", error)  # noqa: TRY400
                self._cards.serves_grpc(False)
                self._tried = True
                await asyncio.sleep(RETRY_S)
            else:
                self._cards.serves_grpc(True)
                self._tried = True
                log.info("gRPC clients are served at %s", self._settings.public_grpc)
                return server

    async def _open(self) -> Any:
        host, port = self._settings.grpc_host, self._settings.grpc_port
        bind(host, port, "the gRPC side").close()  # gives the cause of a failure, which grpcio does not
        # Import in a thread: the first import can take as long as several lease renewal intervals.
        await asyncio.to_thread(import_module, "sidecar.relay.front.bindings.grpc.server")
        from sidecar.relay.front.bindings.grpc.server import start_server  # noqa: PLC0415 - imported above, in a thread

        return await start_server(self._parts, self._settings, authority(host.strip("[]"), port))

    @property
    def _should_listen(self) -> bool:
        return bool(self._settings.grpc_port) and self._cards.offers_grpc
