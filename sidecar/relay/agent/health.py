"""Monitoring of the agent's readiness by rereading its card.

Readiness is measured periodically, so no change can be missed. A slow agent does not count as lost.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import suppress

from bridge.a2a.cards.source import is_real
from sidecar.base.errors import AgentBusy, AgentError, AgentRefuses, AgentTimeout, AgentUnavailable
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.telemetry.context import PLAIN
from sidecar.base.util.background import backoff, wait_for_event
from sidecar.relay.agent.address import CardView, UnusableCard, without_queries
from sidecar.relay.agent.card import STAND_IN_AFTER_S, CardAbsent, CardSearch, FoundCard, stand_in
from sidecar.relay.agent.client import AgentHttpClient
from sidecar.relay.agent.endpoint import Endpoint
from sidecar.relay.agent.responses import CONNECTION_REFUSED

log = logging.getLogger(__name__)

_RECHECK_AFTER = frozenset({EndKind.REFUSED, EndKind.BROKEN})
_REREAD_GAP_S = 0.05
_SILENT = "the agent accepts connections but does not answer"


class AgentMonitor:
    """Keeps one agent's card and readiness current.

    Args:
        on_change: called when the agent becomes ready, changes its card or is lost. It is lost if it refuses or
            breaks connections, is unreachable, or serves an unusable card. A slow agent is not lost; probes and
            the progress limit handle that.

    Attributes:
        card: the last card that was read (see ``Endpoint.card``); it is kept when the agent is lost.
        ready: the last attempt to read the card succeeded.
        reason: why the agent is not ready, or "".
        refused_at: when its address last refused a connection, in milliseconds since 1970 UTC; 0 if never.
        fault: the error behind ``reason``, if there was one.
        chosen: the endpoint chosen from the card; None before any card was read.
        may_lack_card: the agent is served without a card, if it has never had one.
    """

    def __init__(self, http: AgentHttpClient, on_change: Callable[[], None]) -> None:
        self.card: Json | None = None
        self.ready = False
        self.refused_at = 0
        self.reason = "the agent has not answered yet"
        self.fault: Exception | None = None
        self.chosen: Endpoint | None = None
        self.may_lack_card = False
        self._stand_in_at: float | None = None
        self._http = http
        self._search = CardSearch(http)
        self._view: CardView | None = None
        self._last_logged = ""
        self._unreached = False
        self._read_at = float("-inf")  # when the last successful read of the card began
        self._on_change = on_change
        self._recheck = asyncio.Event()
        self._process_ended = asyncio.Event()  # replaced whenever ``refused_at`` moves on
        self._read_lock = asyncio.Lock()

    @property
    def endpoint(self) -> str:
        """The agent's address, as journalled with a run."""
        return self._http.address.name

    @property
    def streaming(self) -> bool:
        """Whether runs are streamed; False too while no card was read."""
        return self._view is not None and self._view.streaming

    @property
    def durable(self) -> bool:
        """Whether the agent declares the durability extension."""
        return self._view is not None and self._view.durable

    async def run_forever(self) -> None:
        """Keeps ``card`` and ``ready`` current.

        An absent agent is retried with jittered backoff. A ready one is checked every ``watch_s``, and at once
        after a refused or broken request.
        """
        settings = self._http.settings
        pauses = backoff(settings.retry_min_s, settings.retry_max_s)
        while True:
            self._recheck.clear()
            if await self.refresh():
                pauses = backoff(settings.retry_min_s, settings.retry_max_s)
                await asyncio.sleep(_REREAD_GAP_S)
                await wait_for_event(self._recheck, settings.watch_s)
                while not self._recheck.is_set() and await self._is_unchanged():
                    await wait_for_event(self._recheck, settings.watch_s)
            else:
                await asyncio.sleep(next(pauses) * random.uniform(0.5, 1.0))  # noqa: S311

    async def refresh(self) -> bool:
        """Reads the card now and returns ``ready``."""
        async with self._read_lock:
            began = time.monotonic()
            try:
                found, chosen = await self._find(), self.chosen
                if chosen is None or not chosen.update(found):
                    chosen = Endpoint(self._http, found)
                if self._unreached and not await self._is_reachable(chosen.view):
                    url = without_queries(self._http.settings.endpoint or chosen.view.interface.url)
                    raise AgentUnavailable(f"the agent's card is readable, but {url} accepts no connections")
            except AgentBusy as fault:
                if not self.ready:
                    self._lose(str(fault), type(fault).__name__)
            except TimeoutError:
                if self._unreached or not self.ready:
                    self._lose(_SILENT)
            except AgentTimeout as fault:
                if self._unreached or not self.ready:
                    self._lose(str(fault), type(fault).__name__)
                self._unreached = True
                self._recheck.set()
            except (AgentError, UnusableCard) as fault:
                self.fault = fault
                self._lose(str(fault), type(fault).__name__)
            else:
                self._read_at = began
                self._gain(chosen)
            return self.ready

    async def _find(self) -> FoundCard:
        """Returns the agent's card, or a stand-in once it is clear that the agent is not just starting."""
        due, self._stand_in_at = self._stand_in_at, None
        try:
            return await self._search.find()
        except CardAbsent as absence:
            if not self.may_lack_card or is_real(self.card):
                raise
            self._stand_in_at = time.monotonic() + STAND_IN_AFTER_S if due is None else due
            if self.card is None and time.monotonic() < self._stand_in_at:
                raise
            if self.chosen is None:
                log.warning("serving the agent without a card, and still looking for one: %s", absence)
            return stand_in(self._http.address)

    def translates(self, binding: str, version: str) -> bool:
        """See ``Endpoint.translates``."""
        return self.chosen is not None and self.chosen.translates(binding, version)

    def own_headers(self) -> dict[str, str]:
        """Returns the sidecar's own credentials, for a request that is not made for a client."""
        with suppress(AgentRefuses):
            if authorization := self._search.authorization():
                return {"authorization": authorization}
        return {}

    def on_run_end(self, end: RunEnd) -> None:
        """Triggers a new check if a request's end suggests that the agent is gone."""
        if end.kind in _RECHECK_AFTER:
            self._unreached |= end.kind is EndKind.REFUSED
            self._recheck.set()

    def watch_work(self, has_work: Callable[[], bool]) -> None:
        """Sets ``AgentHttpClient.has_work``. An idle agent that accepts no connection leaves tasks to others."""
        self._http.has_work = has_work

    def hung(self) -> None:
        """Marks a hung agent as lost until its card can be read again."""
        self._lose(_SILENT)
        self._recheck.set()

    async def _is_reachable(self, view: CardView) -> bool:  # noqa: ARG002
        """Returns whether the chosen interface accepts connections. Checked only after a refusal or timeout."""
        return True

    async def _is_unchanged(self) -> bool:
        """Returns whether the agent is known to serve as before, so that its card need not be read."""
        return False

    def _gain(self, chosen: Endpoint) -> None:
        self.chosen, self.fault, card, view = chosen, None, chosen.card, chosen.view
        changed = not self.ready or card != self.card
        if not self.ready:
            self._report_gain()
        self._last_logged, self._unreached = "", False
        self.card, self._view, self.ready, self.reason = card, view, True, ""
        if changed:
            self._on_change()

    def _lose(self, reason: str, kind: str = "silent") -> None:
        lost, self.ready, self.reason = self.ready, False, reason
        if CONNECTION_REFUSED in reason:
            self._note_process_end(time.time_ns() // 1_000_000)
        self._http.redirects.forget()  # another program may come back
        if kind != self._last_logged:  # log once per kind of failure
            self._last_logged = kind
            self._report_loss(reason, kind)
        if lost:
            self._on_change()

    def _note_process_end(self, at_ms: int) -> None:
        self._process_ended.set()
        self.refused_at, self._process_ended = at_ms, asyncio.Event()

    def _report_gain(self) -> None:
        again = " again" if self._view is not None else ""
        log.info("the agent at %s answers%s", self.endpoint, again, extra=PLAIN)

    def _report_loss(self, reason: str, kind: str) -> None:  # noqa: ARG002
        log.warning(
            "no agent at %s: %s; until it answers, new messages go to other sidecars of the group or are refused",
            self.endpoint, reason,
        )  # fmt: skip
