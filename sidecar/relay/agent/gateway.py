"""The agent link of a gateway, which has no agent of its own.

It behaves like an agent that is always down, so the runtime hands every run to a sidecar that has one. Requests
that are not A2A are proxied to such a sidecar. The card comes from the group, so a gateway needs no agent
configuration.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterable, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import NoReturn
from uuid import uuid4

from bridge.a2a.cards.labels import GRPC
from sidecar.base.errors import AgentUnavailable, StoreError
from sidecar.base.ports import AgentRun, EndedRun, EndKind, Gauge, Probe, RunEnd
from sidecar.base.records import Json
from sidecar.base.responses import CALLER
from sidecar.base.util.background import fair_timeout
from sidecar.relay.agent.address import AgentAddress, UnusableCard, read_card
from sidecar.relay.agent.client import AgentHttpClient, AgentSettings, gauges
from sidecar.relay.agent.dialects import wire_format_for
from sidecar.relay.agent.http_binding import HttpBinding
from sidecar.relay.agent.passthrough import ProxiedResponse, forward, unavailable
from sidecar.relay.agent.responses import NO_SUCH_TASK_TEXT

log = logging.getLogger(__name__)

POLL_S = 2.0
POLL_MISSING_S = 0.1
_ABSENT = "a gateway has no agent of its own"


@dataclass(frozen=True, slots=True)
class GroupView:
    """A gateway's current view of its group.

    Attributes:
        card: the agent card that a sidecar of the group last saved, or None.
        url: the URL of a sidecar with a ready agent, or "" if there is none.
        problem: why the group cannot be determined, or "".
    """

    card: Json | None
    url: str
    problem: str = ""


class GroupLink:
    """Implements ``ports.AgentLink`` for a gateway.

    Args:
        fetch_group: returns the current view of the group.
        settings: limits and timeouts for proxied requests.
        on_change: called when the card or the URL changes.
    """

    port = None

    endpoint = ""
    durable = False
    ready = False
    refused_at = 0

    def __init__(
        self,
        fetch_group: Callable[[], Awaitable[GroupView]],
        settings: AgentSettings,
        on_change: Callable[[], None],
    ) -> None:
        self.card: Json | None = None
        self.reason = "no sidecar of the group has been seen"
        self._fetch_group, self._settings, self._on_change = fetch_group, settings, on_change
        self._url = ""
        self._clients: dict[str, AgentHttpClient] = {}

    async def run_forever(self) -> None:
        """Keeps ``card`` and ``reason`` current until cancelled."""
        last_logged = None
        while True:
            try:
                view = await self._fetch_group()
            except StoreError:  # the store watch reports it; keep the last view
                await asyncio.sleep(POLL_S)
                continue
            # Keep the same card object until it changes: fronts compare by identity before rewriting it.
            changed = view.url != self._url or view.card != self.card
            if view.card is not None and view.card != self.card:
                self.card = view.card
            self._url = view.url
            self.reason = (
                "" if view.url else view.problem or "no sidecar of the group has a reachable agent at the moment"
            )
            if self.reason != last_logged:
                last_logged = self.reason
                if last_logged:
                    log.warning("%s; new messages wait for an agent or are refused", last_logged)
                else:
                    log.info("a sidecar of the group has an agent: %s", view.url)
            await self._close_unused()
            if changed:
                self._on_change()
            await asyncio.sleep(POLL_S if self.card is not None and view.url else POLL_MISSING_S)

    async def _refused_run(self, *_arguments: object, **_keywords: object) -> AgentRun:
        return EndedRun(RunEnd(EndKind.REFUSED, _ABSENT))

    async def _unavailable(self, *_arguments: object, **_keywords: object) -> NoReturn:
        raise AgentUnavailable(_ABSENT)

    # Every operation on a task fails as it would at an agent that is down.
    start = subscribe = _refused_run
    get = cancel = call = _unavailable

    async def extended_card(self, headers: Mapping[str, str], *, tenant: str = "") -> Json | None:  # noqa: ARG002
        """Returns None, so that the front proxies the request to a sidecar that has an agent."""
        return None

    async def listeners(self, min_age_s: float = 0) -> frozenset[object]:  # noqa: ARG002
        """Returns no process, since a gateway has no agent."""
        return frozenset()

    async def probe(self) -> Probe:
        """Returns ``Probe.REFUSED``, since a gateway has no agent."""
        return Probe.REFUSED

    async def runs_command(self, max_age_s: float) -> bool:  # noqa: ARG002
        """Returns False: a gateway has no agent."""
        return False

    async def effort(self, pids: Collection[int]) -> tuple[float, bool]:  # noqa: ARG002
        """Returns none: a gateway has no agent."""
        return 0, False

    def hung(self) -> None:
        """Does nothing: a gateway has no agent that could hang."""

    async def raw(
        self,
        method: str,
        path: str,
        headers: Iterable[tuple[bytes, bytes]],
        body: AsyncIterable[bytes] | bytes | None = None,
    ) -> ProxiedResponse:
        """Proxies a request that is not A2A to a sidecar of the group that has an agent."""
        if not self._url:
            return unavailable(self.reason)
        return await forward(self._http(), method, path, headers, body)

    def translates(self, binding: str, version: str) -> bool:  # noqa: ARG002
        """Returns False: the sidecar that is passed a request translates it, if need be."""
        return False

    async def relay(self, *_arguments: object) -> RunEnd:
        """Fails as at an agent that is down."""
        return RunEnd(EndKind.REFUSED, _ABSENT)

    async def refuses_anonymous(self) -> bool | None:
        """Returns whether the group's agent refuses a GetTask without credentials; None if that is unclear."""
        if not self._url or self.card is None:
            return None
        try:
            view = read_card(self.card)
        except UnusableCard:
            return None
        if view.interface.binding == GRPC:
            return None
        # A sidecar that authenticates callers itself answers this one with 503, so a refusal is the agent's.
        binding = HttpBinding(self._http(), view, await wire_format_for(view.interface))
        with suppress(TimeoutError):
            async with fair_timeout(self._settings.card_timeout_s):
                end = await binding.call("GetTask", view.with_tenant({"id": str(uuid4())}), {CALLER: "anonymous"})
            if isinstance(end, RunEnd) and (end.refuses_caller or NO_SUCH_TASK_TEXT.search(end.detail)):
                return end.refuses_caller
        return None

    def _http(self) -> AgentHttpClient:
        url = self._url
        if url not in self._clients:
            self._clients[url] = AgentHttpClient(AgentAddress.parse(url), self._settings)
        return self._clients[url]

    async def _close_unused(self) -> None:
        """Closes the clients of earlier URLs once their last response has ended."""
        for url in [each for each, http in self._clients.items() if each != self._url and http.is_idle]:
            await self._clients.pop(url).close()

    def gauges(self) -> list[Gauge]:
        """Returns the gauges of the connections to other sidecars; see ``client.gauges``."""
        return gauges(self._clients.values())

    async def close(self) -> None:
        """Closes every connection."""
        for http in self._clients.values():
            await http.close()
