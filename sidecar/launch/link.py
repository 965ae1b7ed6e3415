"""The link to an agent with a keeper, whose address is known only while it runs and may change."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Mapping
from dataclasses import replace

from bridge.a2a.cards.source import is_real
from sidecar.base.config import Config
from sidecar.base.exchange import Relayed
from sidecar.base.ports import AgentRun, Probe
from sidecar.base.records import Json
from sidecar.base.telemetry.context import PLAIN
from sidecar.host.agent_side import network, workers
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.launch.discovery import MISS_PAUSE_MAX_S, POLL_S, Discovery
from sidecar.relay.agent import AgentSettings, HttpAgentLink
from sidecar.relay.agent.card import CardSearch

log = logging.getLogger(__name__)

UNCOUNTED_HEADER = "dhp-uncounted"
"""Has the hook keep a request out of a worker's limit, unless it is a client's message in a first run."""
REREAD_S = 60.0
"""How often the card is read while the same processes serve it."""
_STARTING = "the agent is starting"
_UNKNOWN_URL = "http://127.0.0.1"  # never called


class LaunchedLink(HttpAgentLink):
    """A link that opens no connection while the agent is down: another program may have taken its port.

    Args:
        changed: called when the agent becomes ready, is lost, or changes its card.

    Attributes:
        is_hung: the watchdog has given the agent up, and it has not answered since.
        before_message: called before each message is sent, so that a test can kill the agent between turns.
        discovery: that of the present supervision.
    """

    def __init__(self, config: Config, side: AgentSideClient, changed: Callable[[], None]) -> None:
        self.settings = replace(AgentSettings.from_config(config), namespace=lambda: side.namespace)
        super().__init__(config.agent.url or _UNKNOWN_URL, self.settings, changed)
        self._name = super().endpoint if config.agent.url else f"command:{config.name}/{config.program}"
        self.side, self._absence = side, _STARTING
        self.reason, self.is_hung = _STARTING, False
        self._http.suspended = True
        self.before_message: Callable[[], None] = lambda: None
        self.discovery: Discovery | None = None
        self._replacing = asyncio.Lock()
        self._workers: set[int] = set()
        self._holders: set[int] = set()
        self.refused_at = time.time_ns() // 1_000_000  # unless a memo says otherwise, the process is new

    @property
    def endpoint(self) -> str:
        """The agent's name in journals. It outlasts a restart, as the agent's own storage may."""
        return self._name

    async def start(
        self,
        params: Json,
        headers: Mapping[str, str] | None = None,
        unary: Json | None = None,
        *,
        relayed: Relayed | None = None,
        needs_events: bool = False,
    ) -> AgentRun:
        """See ``HttpAgentLink.start``."""
        self.before_message()
        return await super().start(params, headers, unary, relayed=relayed, needs_events=needs_events)

    async def attach(self, url: str) -> bool:
        """Calls the agent at this URL from now on, and returns whether it is ready."""
        async with self._read_lock:
            self._stand_in_at = -math.inf  # the discovery has waited
            if (address := self._address_of(url, self._settings)) != self._http.address:
                self._http.move(address)
                self._search, self.chosen = CardSearch(self._http), None
            if self.discovery is not None and self.discovery.private is not None:
                self._search.last = self.discovery.private
            self._http.suspended = False
        return await self.refresh()

    def lacks_card(self) -> bool:
        """Returns whether a client's request may help to find the card."""
        is_private = self.discovery is not None and self.discovery.private is not None
        return not is_real(self.card) or (is_private and not self.ready)

    async def look_for_card(self, path: str, headers: Mapping[str, str]) -> None:
        """Looks for the card with a client's path and headers. If that finds the first, waits until it is read."""
        if self.discovery is not None and self.ready:
            if self.discovery.untried_bases(path, headers):
                await self.replace_stand_in(self.discovery, path, headers)
        elif self.discovery is not None and await self.discovery.suggest(path, headers):
            deadline = time.monotonic() + MISS_PAUSE_MAX_S + self._settings.card_timeout_s
            while not is_real(self.card) and time.monotonic() < deadline:  # noqa: ASYNC110 - readiness has no event
                await asyncio.sleep(POLL_S)

    async def replace_stand_in(
        self, discovery: Discovery, path: str = "", headers: Mapping[str, str] = {}
    ) -> None:
        """Moves to a card if the agent serves one by now. A request waits for a search that may concern it."""
        async with self._replacing:
            found = not is_real(self.card) and await discovery.look_again(self.side, path, headers)
            if found and not self._http.suspended:
                log.info("found the card of the agent %r at %s", found.name, found.url, extra=PLAIN)
                await self.attach(found.url)

    def detach(self, reason: str = _STARTING) -> None:
        """Notes that the agent's process has ended."""
        self._http.suspended, self.is_hung, self._absence = True, False, reason
        self.renew()
        self._lose(self._absence)

    def renew(self) -> None:
        """Notes that the next message reaches a new process."""
        self._note_process_end(max(time.time_ns() // 1_000_000, self.refused_at + 1))

    async def look_for_workers(self, port: int | None) -> bool:
        """Asks the keeper for the workers at the agent's port. Returns whether they are the same as before."""
        found = await self.side.ask_or(set[int](), workers.at_port, self.side.tree, port)
        before, self._workers = self._workers, found
        if found:
            self._http.marks = {UNCOUNTED_HEADER: "1"}
        return bool(found) and found == before

    async def lacks_workers(self) -> bool:
        """Returns whether a master holds the agent's port, and has no worker to answer there."""
        port, side = self.port, self.side
        if not self._http.marks or await self.probe() is Probe.ALIVE:
            return False
        return not await side.ask_or(set[int](), workers.at_port, side.tree, port)

    async def served_subnets(self) -> list[str] | None:
        """Returns the subnets from which other containers can call the agent, or None while it is down."""
        return (
            await self.side.ask_or(None, network.served_subnets, self.side.tree, self.port) if self.ready else None
        )

    async def _is_unchanged(self) -> bool:
        """A read of the card adds a line to the access log, and counts towards a worker's limit of requests."""
        if not self.ready:
            return False
        if self._http.marks:
            return await self.look_for_workers(self.port)
        found = await self.side.ask_or(set[int](), workers.holders, self.side.tree, self.port)
        before, self._holders = self._holders, found
        return bool(found) and found == before and time.monotonic() - self._read_at < REREAD_S

    async def refresh(self) -> bool:
        """Reads the card if the agent runs, and returns ``ready``."""
        if not self._http.suspended:
            await super().refresh()
        if self._http.suspended:  # also if the agent died during the read
            self._lose(self._absence)
        return self.ready

    def hung(self) -> None:
        """Marks the agent as hung, so that the supervision replaces it."""
        self.is_hung = True
        super().hung()

    def _report_gain(self) -> None:
        self.is_hung = False  # the supervision reports each start

    def _report_loss(self, reason: str, kind: str) -> None:
        is_exit = kind == "AgentUnavailable" or self._http.suspended  # the supervision reports each
        if self.side.is_unattached or not is_exit:
            super()._report_loss(reason, kind)
