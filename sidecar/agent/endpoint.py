"""Chooses the binding, version and path by which the agent is called.

The card is believed until there is a reason to doubt it: its labels needed repair, the endpoint rejected a request
as unknown, or a client uses a binding that the card does not offer. The endpoint is then probed (``survey``).
A well-labelled agent is never probed.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from urllib.parse import urlsplit

from bridge.a2a.interfaces import Interface, interfaces
from bridge.a2a.labels import GRPC, is_doubtful, normalise, offering
from bridge.a2a.source import attach
from sidecar.agent.card import ASKED, CardView, base_of, check_servable, read_card, target_of, without_queries
from sidecar.agent.cardsearch import FoundCard
from sidecar.agent.redirects import Shift, is_below
from sidecar.agent.survey import Grade, Survey, probe, shifts_for, survey
from sidecar.agent.wire import AgentWire
from sidecar.records import Json

log = logging.getLogger(__name__)

SURVEY_VALID_S = 30.0
_URLS_MAX = 3


class Endpoint:
    """How the agent of one card is called.

    Args:
        wire: connections to the agent; its settings hold the operator's overrides.
        found: the card.
        on_change: called when ``card`` or ``view`` has changed.

    Attributes:
        found: as given.
        declared: the card with standard labels.
        card: the card for the rest of the sidecar: also with the interfaces that were discovered, and its source.
        view: the interface in use.
        proven: that interface has answered, so requests need no fallback.
        survey: the newest probes, None before any.

    Raises:
        UnusableCard: the card has no interface that the sidecar can call.
    """

    def __init__(self, wire: AgentWire, found: FoundCard, on_change: Callable[[], None]) -> None:
        self._wire, self.found, self._on_change = wire, found, on_change
        self._base = base_of(found.source.path)
        self.declared = normalise(found.card, wire.address.origin + self._base)
        self._discovered: dict[Interface, bool] = {}  # and whether each replaces the card's preferred binding
        self.proven = False
        self.survey: Survey | None = None
        self._surveyed_at = 0.0
        self._surveying = asyncio.Lock()
        self._speaks: tuple[tuple[str, str], ...] = ()
        settings = wire.settings
        self._ways = [
            way for way in ASKED if settings.binding in ("", way[0]) and settings.version in ("", way[1])
        ]
        self.view = self._first_view()
        self._views = {self.view}
        wire.redirects.reset(each.url for each in interfaces(self.declared))
        if settings.endpoint and self.view.interface.binding != GRPC:
            wire.redirects.shift = Shift.between(target_of(self.view.interface.url), self.view.path)
        self.card = self._card()

    @property
    def doubtful(self) -> bool:
        """Whether to probe before the first request."""
        interface, public = self.view.interface, self._wire.redirects.public_prefix
        if interface.binding == GRPC or (len(self._ways) == 1 and self._wire.settings.endpoint):
            return False
        behind_balancer = public and is_below(urlsplit(interface.url).path, public)
        return bool(behind_balancer and not is_below(self._base, public)) or is_doubtful(
            self.found.card, self.declared
        )

    def update(self, found: FoundCard) -> bool:
        """Take a card that was read again, and keep what probes found. False if its interfaces have changed.

        Raises:
            UnusableCard: the new card cannot be served.
        """
        if (found.card, found.source) == (self.found.card, self.found.source):
            return True
        new, old = normalise(found.card, self._wire.address.origin + self._base), self.declared
        if found.source.path != self.found.source.path or interfaces(new) != interfaces(old):
            return False
        if new.get("capabilities") != old.get("capabilities"):
            return False
        check_servable(new)
        self.found, self.declared = found, new
        self.card = self._card()
        return True

    def current(self, view: CardView) -> CardView:
        """The view to use in place of one that a run started with: the corrected one, if it is of this card."""
        return self.view if view in self._views else view

    def doubt(self) -> None:
        """Check the interface again at the next request, unless it was probed a moment ago."""
        if not self._survey_is_fresh():
            self.proven = False

    def restarted(self) -> None:
        """The agent was away and may be another program now."""
        self.proven, self._surveyed_at = False, 0.0
        self._wire.redirects.forget()

    async def examine(self, headers: Mapping[str, str], *, keep: bool = False) -> Survey:
        """Probe every binding and version, and switch to the best. A recent conclusive survey is reused.

        Args:
            headers: of the probes.
            keep: stay with the interface in use if it answers at all, since nothing speaks against it.
        """
        async with self._surveying:
            if self.survey is None or not self._survey_is_fresh():
                self.survey = await survey(self._wire, self._candidates(), self._shifts(), headers)
                self._surveyed_at = time.monotonic() if self.survey.conclusive else 0.0
                if self.survey.conclusive and not self.proven:
                    self._speaks = tuple(dict.fromkeys(_way(each) for each in self.survey.working))
            result = self.survey
            if result.conclusive and not self.proven:
                if not self._fixed:
                    self._wire.redirects.shift = result.shift
                self._use(self.view if keep and self.view in result.working else result.best.view)
            return result

    async def alternatives(
        self, rejected: CardView, headers: Mapping[str, str], *, by_code: bool
    ) -> list[CardView]:
        """Other interfaces for a request that this one rejected as unknown; none if the interface is right.

        Args:
            rejected: the interface.
            headers: of the request.
            by_code: the rejection was a JSON-RPC error such as -32601. A bare HTTP status may be the agent's
                verdict on the message, and counts only if the interface does not answer a probe either.
        """
        right = Grade.YES if by_code else Grade.UNKNOWN
        if rejected == self.view and not self._survey_is_fresh():
            grade = (await probe(self._wire, rejected, headers)).grade
            if grade >= right:
                self.proven = self.proven or grade >= Grade.LIKELY
                return []
        result = await self.examine(headers, keep=not by_code)
        if not result.conclusive or any(each.view == rejected and each.grade >= right for each in result.findings):
            return []
        if result.best.grade > Grade.JSON_RPC or self.proven:
            return [self.view] if self.view != rejected else []
        return [view for view in result.working if view != rejected]

    def confirm(self, view: CardView) -> None:
        """A request by this interface succeeded."""
        if view == self.view:
            self.proven = True
        elif self.survey is not None and view in self.survey.working and not self.proven:
            self._speaks, self.proven = (_way(view),), True
            self._use(view)

    async def offer(self, binding: str, headers: Mapping[str, str]) -> None:
        """Add to the card every version of a binding that the agent answers in without declaring it.

        With "" for the binding, only make sure that the interface in use is right.
        """
        if self.view.interface.binding == GRPC or (self.proven and not binding):
            return
        working = (await self.examine(headers, keep=True)).working
        listed = {(each.binding, each.version) for each in interfaces(self.card)}
        for view in working:
            if view.interface.binding == binding and _way(view) not in listed:
                listed.add(_way(view))
                self._discovered[view.interface] = False
                if self._speaks and _way(view) not in self._speaks:
                    self._speaks += (_way(view),)
                self._publish()

    @property
    def _fixed(self) -> bool:
        return bool(self._wire.settings.endpoint)

    def _survey_is_fresh(self) -> bool:
        return self._surveyed_at > 0 and time.monotonic() - self._surveyed_at < SURVEY_VALID_S

    def _first_view(self) -> CardView:
        """The interface that the card and the operator's overrides name."""
        settings = self._wire.settings
        offered = interfaces(self.declared)
        if not any((each.binding, each.version) in self._ways for each in offered) and len(self._ways) < len(
            ASKED
        ):
            fitting = sorted(offered, key=lambda each: (each.binding != settings.binding, each.binding == GRPC))
            named = fitting[0] if fitting else Interface(self._wire.address.origin, *self._ways[0])
            binding, version = max(self._ways, key=lambda way: (way[0] == named.binding, way[1] == named.version))
            forced = named._replace(binding=binding, version=version)
            self._discovered[forced] = True
            self._speaks = ((binding, version),)
        view = read_card(self._offered(), self._ways)
        if settings.endpoint and view.interface.binding == GRPC:
            return replace(view, interface=view.interface._replace(url=settings.endpoint))
        return replace(view, path=target_of(settings.endpoint)) if settings.endpoint else view

    def _candidates(self) -> list[CardView]:
        """Each permitted HTTP binding and version at the card's addresses; the one in use comes first."""
        ways = [way for way in self._ways if way[0] != GRPC]
        declared = [each for each in interfaces(self.declared) if (each.binding, each.version) in ASKED]
        used = self.view.interface
        places = list({each.url: each for each in (used, *declared) if each.binding != GRPC}.values())
        others = [each._replace(binding=way[0], version=way[1]) for each in places[:_URLS_MAX] for way in ways]
        others.sort(key=lambda each: (each != used, each not in declared, each.version != used.version))
        return [
            replace(self.view, interface=each, path=self._path(each), tenant=each.tenant)
            for each in dict.fromkeys([used, *others])
        ]

    def _path(self, interface: Interface) -> str:
        path = target_of(interface.url)
        if not self._fixed:
            return path
        return (
            self.view.path if interface.url == self.view.interface.url else self._wire.redirects.shift.apply(path)
        )

    def _shifts(self) -> list[Shift]:
        if self._fixed:
            return [Shift()]
        if self.proven:
            return [self._wire.redirects.shift]
        address = self._wire.address
        prefix = "" if address.prefix == self.found.source.path.rstrip("/") else address.prefix
        return shifts_for(
            target_of(self.view.interface.url), self._base, prefix, self._wire.redirects.public_prefix
        )

    def _use(self, view: CardView) -> None:
        if view != self.view:
            log.warning(
                "the agent's card says %s %s at %s, but the agent answers %s %s at %s; using that",
                *_way(self.view), without_queries(self.view.path), *_way(view), without_queries(view.path),
            )  # fmt: skip
            self.view = view
            self._views.add(view)
            self._discovered.setdefault(view.interface, True)
        self._publish()

    def _publish(self) -> None:
        if (card := self._card()) != self.card:
            self.card = card
        self._on_change()

    def _offered(self) -> Json:
        card = self.declared
        for interface, preferred in self._discovered.items():
            card = offering(card, interface, preferred=preferred)
        return card

    def _card(self) -> Json:
        card = self._offered()
        listed = {(each.binding, each.version) for each in interfaces(card) if each.binding != GRPC}
        # Recorded only if the card lists something that the agent does not answer in.
        speaks = self._speaks if listed - set(self._speaks) else ()
        return attach(card, replace(self.found.source, speaks=speaks))


def _way(view: CardView) -> tuple[str, str]:
    return view.interface.binding, view.interface.version
