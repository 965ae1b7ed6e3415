"""The binding, version and path by which the sidecar itself calls the agent.

About a client's task it calls the way that the client did. The card and the operator's options decide the rest.
"""

from __future__ import annotations

from dataclasses import replace

from bridge.a2a.cards.labels import GRPC, add_interface, is_doubtful, normalise
from bridge.a2a.cards.source import attach
from bridge.a2a.protocol.dialect import V03, V10
from bridge.a2a.protocol.interfaces import Interface, interfaces
from bridge.a2a.protocol.routes import Route
from sidecar.base.records import Json
from sidecar.relay.agent.address import (
    SUPPORTED_INTERFACES,
    CardView,
    PrefixMapping,
    base_path,
    check_servable,
    read_card,
    request_target,
)
from sidecar.relay.agent.card import FoundCard
from sidecar.relay.agent.client import AgentHttpClient


class Endpoint:
    """The interface that the card and the operator's options name.

    Args:
        http: connections to the agent; its settings hold the operator's options.
        found: the card.

    Attributes:
        found: as given.
        card: the card for the rest of the sidecar: also with the operator's interface, and its source.
        view: the interface in use.
        accepted: the bindings and versions that the card lacks, and in which the agent has taken a message.

    Raises:
        UnusableCard: the card has no interface that the sidecar can call.
    """

    def __init__(self, http: AgentHttpClient, found: FoundCard) -> None:
        self._http, self.found = http, found
        self._base = http.address.origin + base_path(found.source.path)
        self._declared = normalise(found.card, self._base)
        self.accepted: set[tuple[str, str]] = set()
        settings = http.settings
        allowed = [
            dialect
            for dialect in SUPPORTED_INTERFACES
            if settings.binding in ("", dialect[0]) and settings.version in ("", dialect[1])
        ]
        self._forced = self._forced_interface(allowed)
        self.card = self._card()
        self.view = read_card(self.card, allowed)
        self._is_doubtful = self._forced is None and is_doubtful(found.card, self._declared)
        self._dialects = {each.dialect for each in interfaces(self._declared)}
        http.redirects.reset(each.url for each in interfaces(self._declared))
        if settings.endpoint and self.view.interface.binding == GRPC:
            self.view = replace(self.view, interface=self.view.interface._replace(url=settings.endpoint))
        elif settings.endpoint:
            self.view = replace(self.view, path=request_target(settings.endpoint))
            http.redirects.shift = PrefixMapping.between(request_target(self.view.interface.url), self.view.path)

    def update(self, found: FoundCard) -> bool:
        """Applies a reread card. Returns False if its interfaces have changed.

        Raises:
            UnusableCard: the new card cannot be served.
        """
        if (found.card, found.source) == (self.found.card, self.found.source):
            return True
        new, old = normalise(found.card, self._base), self._declared
        if found.source.path != self.found.source.path or interfaces(new) != interfaces(old):
            return False
        if new.get("capabilities") != old.get("capabilities"):
            return False
        check_servable(new)
        self.found, self._declared = found, new
        self.card = self._card()
        return True

    def translates(self, binding: str, version: str) -> bool:
        """Returns whether the sidecar offers clients this binding and version, although the agent lacks it."""
        if (binding, version) in self.accepted:
            return False
        if self._forced is not None:
            return (binding, version) != self._forced.dialect
        is_older = version == V10 and (binding, V03) in self._dialects and (binding, V10) not in self._dialects
        return is_older and not self._is_doubtful

    def view_of(self, route: Route, *, as_sent: bool = False) -> CardView:
        """Returns the interface for requests about a client's task; with ``as_sent``, the client's own."""
        binding, version, view = route.binding, route.version, self.view
        if not as_sent and self.translates(binding, version):
            if self._forced is not None:
                return view
            version = V03
        path, (own_path, mark, query) = self._http.redirects.shift.apply(route.path), view.path.partition("?")
        is_cards = path.rstrip("/") == own_path.rstrip("/")
        interface = view.interface._replace(binding=binding, version=version)
        return replace(view, interface=interface, path=(path or "/") + (mark + query if is_cards else ""))

    def _forced_interface(self, allowed: list[tuple[str, str]]) -> Interface | None:
        """Returns the interface that the operator's options ask for, if the card has none such."""
        offered, binding = interfaces(self._declared), self._http.settings.binding
        if len(allowed) == len(SUPPORTED_INTERFACES) or any(each.dialect in allowed for each in offered):
            return None
        ranked = sorted(offered, key=lambda each: (each.binding != binding, each.binding == GRPC))
        declared = ranked[0] if ranked else Interface(self._http.address.origin, *allowed[0])
        binding, version = max(
            allowed, key=lambda pair: (pair[0] == declared.binding, pair[1] == declared.version)
        )
        return declared._replace(binding=binding, version=version)

    def _card(self) -> Json:
        if self._forced is None:
            return attach(self._declared, self.found.source)
        card = add_interface(self._declared, self._forced)
        return attach(card, replace(self.found.source, speaks=(self._forced.dialect,)))
