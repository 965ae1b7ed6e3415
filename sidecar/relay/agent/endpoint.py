"""Chooses the binding, version and path by which the agent is called.

The card is believed until there is a reason to doubt it: its labels needed repair, it lies below another path than
the endpoint, the endpoint rejected a request as unknown, or a client uses a binding that the card does not offer.
The endpoint is then probed (``survey``). A well-labelled agent is never probed.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from urllib.parse import urlsplit

from bridge.a2a.cards.labels import GRPC, JSONRPC, add_interface, needs_probe, normalise
from bridge.a2a.cards.source import attach
from bridge.a2a.protocol.interfaces import Interface, interfaces
from bridge.calls.identity.attribution import untagged
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.util.background import fair_timeout
from sidecar.relay.agent.address import (
    SUPPORTED_INTERFACES,
    CardView,
    PrefixMapping,
    UnusableCard,
    base_path,
    check_servable,
    is_below,
    read_card,
    request_target,
    without_queries,
)
from sidecar.relay.agent.card import FoundCard
from sidecar.relay.agent.client import AgentHttpClient
from sidecar.relay.agent.dialects import wire_format_for
from sidecar.relay.agent.http_binding import HttpBinding
from sidecar.relay.agent.responses import NO_SUCH_TASK_TEXT, PARSE_ERROR, is_malformed

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Finds out which bindings and versions an agent's endpoint answers in, and at which path.
#
# The probe is a GetTask for a random id, which starts no work. An endpoint that speaks the binding and version
# answers "task not found"; any other answers "method not found", 404 or the like.


TASK_NOT_FOUND, VERSION_NOT_SUPPORTED = -32001, -32009
INVALID_REQUEST, METHOD_NOT_FOUND, _INTERNAL = -32600, -32601, -32603
_NO_SUCH_METHOD_TEXT = re.compile(r"(-?\d+: )?((unknown|unsupported) method|method not found)", re.IGNORECASE)
_SHIFTS_MAX = 6


class ProbeGrade(IntEnum):
    """The strength of a probe's evidence that an endpoint speaks a binding; higher is better."""

    NO = 0
    UNKNOWN = 1  # no answer, or the credentials were refused
    JSON_RPC = 2  # a JSON-RPC server without this method; many small agents have no GetTask
    LIKELY = 3  # the method exists, but the error is not "task not found"
    YES = 4


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """One probe: the interface and path that were tried, the grade, and the failure if there was one."""

    view: CardView
    grade: ProbeGrade
    end: RunEnd | None = None


@dataclass(frozen=True, slots=True)
class Survey:
    """The probe results for one path prefix, best first; ties keep their original order."""

    findings: tuple[ProbeResult, ...]
    shift: PrefixMapping

    @property
    def best(self) -> ProbeResult:
        """The probe with the highest grade."""
        return self.findings[0]

    @property
    def conclusive(self) -> bool:
        """Whether any probe reached an endpoint. An agent may check credentials only for methods that it has."""
        is_refused = any(each.end is not None and each.end.refuses_caller for each in self.findings)
        return self.best.grade >= (ProbeGrade.LIKELY if is_refused else ProbeGrade.JSON_RPC)

    @property
    def working(self) -> list[CardView]:
        """The interfaces that answered. Without a GetTask in any version, those that may work."""
        least = max(min(self.best.grade, ProbeGrade.LIKELY), ProbeGrade.JSON_RPC)
        is_sure = self.best.grade is ProbeGrade.YES  # then an interface that cannot read the probe is wrong
        return [
            each.view for each in self.findings if each.grade >= least and not (is_sure and is_malformed(each.end))
        ]


async def survey(
    http: AgentHttpClient, views: Sequence[CardView], shifts: Sequence[PrefixMapping], headers: Mapping[str, str]
) -> Survey:
    """Probes every interface under each prefix mapping, until an endpoint answers or the agent refuses."""
    results: list[Survey] = []
    for shift in shifts[:_SHIFTS_MAX]:
        shifted = (replace(view, path=shift.apply(view.path)) for view in views)
        findings = await asyncio.gather(*(probe(http, view, headers) for view in shifted))
        results.append(Survey(tuple(sorted(findings, key=lambda each: -each.grade)), shift))
        if results[-1].best.grade is not ProbeGrade.NO:
            return results[-1]
    return results[0]


async def undeclared_versions(
    http: AgentHttpClient, card: Json, binding: str, headers: Mapping[str, str]
) -> list[Interface]:
    """Returns the versions of a binding that the card omits but the agent answers at the card's address."""
    try:
        view = read_card(card)
    except UnusableCard:
        return []
    if view.interface.binding == GRPC:
        return []
    listed = {each.dialect for each in interfaces(card)}
    others = (view.interface._replace(binding=name, version=version) for name, version in SUPPORTED_INTERFACES)
    missing = (each for each in others if each.binding == binding and each.dialect not in listed)
    findings = await asyncio.gather(*(probe(http, replace(view, interface=each), headers) for each in missing))
    return [each.view.interface for each in findings if each.grade >= ProbeGrade.LIKELY]


def candidate_prefixes(path: str, base: str, prefix: str, public_prefix: str) -> list[PrefixMapping]:
    """Returns the prefix mappings to try for an endpoint that the card lists at ``path``, likeliest first.

    The alternatives all lie below the place where the card was found. Other paths may belong to other agents.

    Args:
        path: in the card.
        base: the path below which the card was found.
        prefix: the path of ``--agent``.
        public_prefix: the path of ``--public-url``.
    """
    segments = path.partition("?")[0].rstrip("/").split("/")
    leading = ["/".join(segments[:count]) for count in range(1, len(segments) + 1)]
    shifts = [
        PrefixMapping(),
        PrefixMapping(public_prefix, base),
        *(PrefixMapping(each, base) for each in leading),
    ]
    shifts.insert(3, PrefixMapping.between(path, prefix) if prefix else PrefixMapping())
    by_result: dict[str, PrefixMapping] = {}
    for shift in shifts:
        by_result.setdefault(shift.apply(path), shift)
    return list(by_result.values())


async def probe(http: AgentHttpClient, view: CardView, headers: Mapping[str, str]) -> ProbeResult:
    """Probes one interface by requesting a task that does not exist."""
    task = str(uuid.uuid4())
    params = view.with_tenant({"id": task})
    binding = HttpBinding(http, view, await wire_format_for(view.interface))
    try:
        async with fair_timeout(http.settings.card_timeout_s):
            answer = await binding.call("GetTask", params, untagged(headers))  # its cookies are no task's
    except TimeoutError:
        answer = RunEnd(EndKind.BROKEN, f"no answer within {http.settings.card_timeout_s:g} s")
    grade = grade_probe(view.interface.binding, task, answer)
    return ProbeResult(view, grade, answer if isinstance(answer, RunEnd) else None)


def grade_probe(binding: str, task: str, answer: Json | RunEnd) -> ProbeGrade:
    """Grades a binding by its answer to a GetTask for the unknown id ``task``."""
    if not isinstance(answer, RunEnd):
        return ProbeGrade.LIKELY if binding == JSONRPC or answer.get("id") == task else ProbeGrade.NO
    if answer.refuses_caller or answer.status in (429, 502, 503, 504):
        return ProbeGrade.UNKNOWN
    if answer.kind in (EndKind.REFUSED, EndKind.BROKEN):
        return ProbeGrade.UNKNOWN
    # A web server's own 404 page may repeat the path, which has the word "tasks" in it.
    no_such_task = NO_SUCH_TASK_TEXT.search(answer.detail.replace(f"/tasks/{task}", ""))
    if binding != JSONRPC:
        return ProbeGrade.YES if no_such_task else ProbeGrade.NO
    code = code_of(answer)
    if code is None or code == VERSION_NOT_SUPPORTED:
        return ProbeGrade.NO
    if code in (METHOD_NOT_FOUND, INVALID_REQUEST, PARSE_ERROR):
        return ProbeGrade.JSON_RPC
    return ProbeGrade.YES if code == TASK_NOT_FOUND or no_such_task else ProbeGrade.LIKELY


def code_of(end: RunEnd) -> int | None:
    """The JSON-RPC error code that a failure amounts to; None for a web server's error, also one in JSON."""
    code = (end.error or {}).get("code")
    if end.error and _NO_SUCH_METHOD_TEXT.match(end.detail):  # some agents have one code for all errors
        return METHOD_NOT_FOUND
    # Any body with an "error" member is read as an internal error, and a positive code is an HTTP status.
    if not isinstance(code, int) or code >= 0 or (code == _INTERNAL and 400 <= end.status < 500):
        return None
    return code


# -----------------------------------------------------------------------------------------------------------------
# The endpoint in use, and the switch to a better one after a probe.


SURVEY_VALID_S = 30.0
_URLS_MAX = 3


class Endpoint:
    """The binding, version and path used to call the agent, chosen from its card and corrected by probes.

    Args:
        http: connections to the agent; its settings hold the operator's overrides.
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

    def __init__(self, http: AgentHttpClient, found: FoundCard, on_change: Callable[[], None]) -> None:
        self._http, self.found, self._on_change = http, found, on_change
        self._base = base_path(found.source.path)
        self.declared = normalise(found.card, http.address.origin + self._base)
        self._discovered: dict[Interface, bool] = {}  # and whether each replaces the card's preferred binding
        self.proven = False
        self.survey: Survey | None = None
        self._surveyed_at = 0.0
        self._surveying = asyncio.Lock()
        self._supported: tuple[tuple[str, str], ...] = ()
        settings = http.settings
        self._has_fixed_endpoint = bool(settings.endpoint)
        self._interfaces = [
            dialect
            for dialect in SUPPORTED_INTERFACES
            if settings.binding in ("", dialect[0]) and settings.version in ("", dialect[1])
        ]
        self.view = self._first_view()
        self._views = {self.view}
        http.redirects.reset(each.url for each in interfaces(self.declared))
        if settings.endpoint and self.view.interface.binding != GRPC:
            http.redirects.shift = PrefixMapping.between(request_target(self.view.interface.url), self.view.path)
        self.card = self._card()

    @property
    def needs_probe(self) -> bool:
        """Whether the chosen interface must be probed before the first request."""
        interface, public = self.view.interface, self._http.redirects.public_prefix
        if interface.binding == GRPC or (len(self._interfaces) == 1 and self._has_fixed_endpoint):
            return False
        path = urlsplit(interface.url).path
        is_behind_balancer = public and is_below(path, public) and not is_below(self._base, public)
        # A message at a wrong path would pass the agent's middleware, whose calls are then steps of its task.
        may_be_mounted = self._base and not self._has_fixed_endpoint and not is_below(path, self._base)
        return bool(is_behind_balancer or may_be_mounted) or needs_probe(self.found.card, self.declared)

    def update(self, found: FoundCard) -> bool:
        """Applies a reread card, keeping the probe results. Returns False if its interfaces have changed.

        Raises:
            UnusableCard: the new card cannot be served.
        """
        if (found.card, found.source) == (self.found.card, self.found.source):
            return True
        new, old = normalise(found.card, self._http.address.origin + self._base), self.declared
        if found.source.path != self.found.source.path or interfaces(new) != interfaces(old):
            return False
        if new.get("capabilities") != old.get("capabilities"):
            return False
        check_servable(new)
        self.found, self.declared = found, new
        self.card = self._card()
        return True

    def current(self, view: CardView) -> CardView:
        """Returns the corrected view if ``view`` came from the current card, or else ``view`` itself."""
        return self.view if view in self._views else view

    def schedule_probe(self) -> None:
        """Schedules a probe of the interface for the next request, unless it was probed recently."""
        if not self._survey_is_fresh():
            self.proven = False

    def on_restart(self) -> None:
        """Notes that the agent was unreachable and may have been replaced by a different program."""
        self.proven, self._surveyed_at = False, 0.0
        self._http.redirects.forget()

    async def examine(self, headers: Mapping[str, str], *, keep: bool = False) -> Survey:
        """Probe every binding and version, and switch to the best. A recent conclusive survey is reused.

        Args:
            headers: of the probes.
            keep: stay with the interface in use if no other answers better, since nothing speaks against it.
        """
        async with self._surveying:
            if self.survey is None or not self._survey_is_fresh():
                self.survey = await survey(self._http, self._candidates(), self._shifts(), headers)
                self._surveyed_at = time.monotonic() if self.survey.conclusive else 0.0
                if self.survey.conclusive and not self.proven:
                    self._supported = tuple(dict.fromkeys(each.interface.dialect for each in self.survey.working))
            result = self.survey
            if result.conclusive and not self.proven:
                if not self._has_fixed_endpoint:
                    self._http.redirects.shift = result.shift
                best = [each.view for each in result.findings if each.grade == result.best.grade]
                self._use(self.view if keep and self.view in best else best[0])
            return result

    async def alternatives(
        self, rejected: CardView, headers: Mapping[str, str], *, by_code: bool
    ) -> list[CardView]:
        """Returns the interfaces to try after the chosen one rejected a request; none if it is correct.

        Args:
            rejected: the interface.
            headers: of the request.
            by_code: the rejection was a JSON-RPC error such as -32601. A bare HTTP status may be the agent's
                verdict on the message, and counts only if the interface does not answer a probe either.
        """
        required_grade = ProbeGrade.YES if by_code else ProbeGrade.UNKNOWN
        if rejected == self.view and not self._survey_is_fresh():
            grade = (await probe(self._http, rejected, headers)).grade
            if grade >= required_grade:
                self.proven = self.proven or grade >= ProbeGrade.LIKELY
                return []
        result = await self.examine(headers, keep=not by_code)
        if not result.conclusive or any(
            each.view == rejected and each.grade >= required_grade for each in result.findings
        ):
            return []
        if result.best.grade > ProbeGrade.JSON_RPC or self.proven:
            return [self.view] if self.view != rejected else []
        return [view for view in result.working if view != rejected]

    def confirm(self, view: CardView) -> None:
        """Records that a request over this interface succeeded."""
        if view == self.view:
            self.proven = True
        elif self.survey is not None and view in self.survey.working and not self.proven:
            self._supported, self.proven = (view.interface.dialect,), True
            self._use(view)

    async def offer(self, binding: str, headers: Mapping[str, str]) -> None:
        """Add to the card every version of a binding that the agent answers in without declaring it.

        With "" for the binding, only make sure that the interface in use is right.
        """
        if self.view.interface.binding == GRPC or (self.proven and not binding):
            return
        working = (await self.examine(headers, keep=True)).working
        listed = {each.dialect for each in interfaces(self.card)}
        for interface in (view.interface for view in working):
            if interface.binding == binding and interface.dialect not in listed:
                listed.add(interface.dialect)
                self._discovered[interface] = False
                if self._supported and interface.dialect not in self._supported:
                    self._supported += (interface.dialect,)
                self._publish()

    def _survey_is_fresh(self) -> bool:
        return self._surveyed_at > 0 and time.monotonic() - self._surveyed_at < SURVEY_VALID_S

    def _first_view(self) -> CardView:
        """The interface that the card and the operator's overrides name."""
        settings = self._http.settings
        offered = interfaces(self.declared)
        is_restricted = len(self._interfaces) < len(SUPPORTED_INTERFACES)
        if is_restricted and not any(each.dialect in self._interfaces for each in offered):
            ranked = sorted(offered, key=lambda each: (each.binding != settings.binding, each.binding == GRPC))
            declared = ranked[0] if ranked else Interface(self._http.address.origin, *self._interfaces[0])
            binding, version = max(
                self._interfaces, key=lambda pair: (pair[0] == declared.binding, pair[1] == declared.version)
            )
            forced = declared._replace(binding=binding, version=version)
            self._discovered[forced] = True
            self._supported = ((binding, version),)
        view = read_card(self._card_with_probed_interfaces(), self._interfaces)
        if settings.endpoint and view.interface.binding == GRPC:
            return replace(view, interface=view.interface._replace(url=settings.endpoint))
        return replace(view, path=request_target(settings.endpoint)) if settings.endpoint else view

    def _candidates(self) -> list[CardView]:
        """Each permitted HTTP binding and version at the card's addresses; the one in use comes first."""
        candidates = [dialect for dialect in self._interfaces if dialect[0] != GRPC]
        declared = [each for each in interfaces(self.declared) if each.dialect in SUPPORTED_INTERFACES]
        used = self.view.interface
        places = list({each.url: each for each in (used, *declared) if each.binding != GRPC}.values())
        others = [
            each._replace(binding=dialect[0], version=dialect[1])
            for each in places[:_URLS_MAX]
            for dialect in candidates
        ]
        others.sort(key=lambda each: (each != used, each not in declared, each.version != used.version))
        return [
            replace(self.view, interface=each, path=self._path(each), tenant=each.tenant)
            for each in dict.fromkeys([used, *others])
        ]

    def _path(self, interface: Interface) -> str:
        path = request_target(interface.url)
        if not self._has_fixed_endpoint:
            return path
        return (
            self.view.path if interface.url == self.view.interface.url else self._http.redirects.shift.apply(path)
        )

    def _shifts(self) -> list[PrefixMapping]:
        if self._has_fixed_endpoint:
            return [PrefixMapping()]
        if self.proven:
            return [self._http.redirects.shift]
        address = self._http.address
        prefix = "" if address.prefix == self.found.source.path.rstrip("/") else address.prefix
        return candidate_prefixes(
            request_target(self.view.interface.url), self._base, prefix, self._http.redirects.public_prefix
        )

    def _use(self, view: CardView) -> None:
        if view != self.view:
            log.warning(
                "the agent's card says %s %s at %s, but the agent answers %s %s at %s; using that",
                *self.view.interface.dialect, without_queries(self.view.path), *view.interface.dialect,
                without_queries(view.path),
            )  # fmt: skip
            self.view = view
            self._views.add(view)
            self._discovered.setdefault(view.interface, True)
        self._publish()

    def _publish(self) -> None:
        if (card := self._card()) != self.card:
            self.card = card
        self._on_change()

    def _card_with_probed_interfaces(self) -> Json:
        card = self.declared
        for interface, preferred in self._discovered.items():
            card = add_interface(card, interface, preferred=preferred)
        return card

    def _card(self) -> Json:
        card = self._card_with_probed_interfaces()
        listed = {each.dialect for each in interfaces(card) if each.binding != GRPC}
        # Recorded only if the card lists something that the agent does not answer in.
        supported = self._supported if listed - set(self._supported) else ()
        return attach(card, replace(self.found.source, speaks=supported))
