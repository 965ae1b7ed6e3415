"""Finds out which bindings and versions an agent's endpoint answers in, and at which path.

The probe is a GetTask for a random id, which starts no work. An endpoint that speaks the binding and version
answers "task not found"; any other answers "method not found", 404 or the like.
"""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from bridge.a2a.interfaces import Interface, interfaces
from bridge.a2a.labels import GRPC, JSONRPC
from sidecar.agent.card import ASKED, CardView, UnusableCard, read_card
from sidecar.agent.overhttp import HttpBinding
from sidecar.agent.redirects import Shift
from sidecar.agent.wire import AgentWire
from sidecar.agent.wordings import wording_of
from sidecar.ports import EndKind, RunEnd
from sidecar.records import Json

TASK_NOT_FOUND, VERSION_NOT_SUPPORTED = -32001, -32009
INVALID_REQUEST, METHOD_NOT_FOUND, _INTERNAL = -32600, -32601, -32603
_SAYS_NO_SUCH_TASK = re.compile(r"task.{0,80}(not.?found|not exist|unknown)|(no such|unknown) task", re.IGNORECASE)
_SAYS_NO_SUCH_METHOD = re.compile(r"(-?\d+: )?((unknown|unsupported) method|method not found)", re.IGNORECASE)
_SHIFTS_MAX = 6


class Grade(IntEnum):
    """What the answer to a probe shows; higher is better."""

    NO = 0
    UNKNOWN = 1  # no answer, or the credentials were refused
    JSON_RPC = 2  # a JSON-RPC server without this method; many small agents have no GetTask
    LIKELY = 3  # the method exists, but the error is not "task not found"
    YES = 4


@dataclass(frozen=True, slots=True)
class Finding:
    """One probe: the interface and path that were tried, the grade, and the failure if there was one."""

    view: CardView
    grade: Grade
    end: RunEnd | None = None


@dataclass(frozen=True, slots=True)
class Survey:
    """The probes at one path prefix, the best first; among equals, in the order in which they were given."""

    findings: tuple[Finding, ...]
    shift: Shift

    @property
    def best(self) -> Finding:
        """The probe with the highest grade."""
        return self.findings[0]

    @property
    def conclusive(self) -> bool:
        """Whether any probe reached an endpoint."""
        return self.best.grade >= Grade.JSON_RPC

    @property
    def working(self) -> list[CardView]:
        """The interfaces that answered. Without a GetTask in any version, those that may work."""
        least = max(min(self.best.grade, Grade.LIKELY), Grade.JSON_RPC)
        return [each.view for each in self.findings if each.grade >= least]


async def survey(
    wire: AgentWire, views: Sequence[CardView], shifts: Sequence[Shift], headers: Mapping[str, str]
) -> Survey:
    """Probe every view under each shift in turn, until an endpoint answers or the agent refuses to."""
    results: list[Survey] = []
    for shift in shifts[:_SHIFTS_MAX]:
        shifted = (replace(view, path=shift.apply(view.path)) for view in views)
        findings = await asyncio.gather(*(probe(wire, view, headers) for view in shifted))
        results.append(Survey(tuple(sorted(findings, key=lambda each: -each.grade)), shift))
        if results[-1].best.grade is not Grade.NO:
            return results[-1]
    return results[0]


async def undeclared(wire: AgentWire, card: Json, binding: str, headers: Mapping[str, str]) -> list[Interface]:
    """The versions of a binding that a card does not offer, and that answer at the address which it does."""
    try:
        view = read_card(card)
    except UnusableCard:
        return []
    listed = {(each.binding, each.version) for each in interfaces(card)}
    missing = [way for way in ASKED if way[0] == binding and way not in listed and view.interface.binding != GRPC]
    views = (replace(view, interface=view.interface._replace(binding=way[0], version=way[1])) for way in missing)
    findings = await asyncio.gather(*(probe(wire, each, headers) for each in views))
    return [each.view.interface for each in findings if each.grade >= Grade.LIKELY]


def shifts_for(path: str, base: str, prefix: str, public_prefix: str) -> list[Shift]:
    """Where an endpoint may be that the card places at ``path``, the likeliest first.

    The alternatives all lie below the place where the card was found. Other paths may belong to other agents.

    Args:
        path: in the card.
        base: the path below which the card was found.
        prefix: the path of ``--agent``.
        public_prefix: the path of ``--public-url``.
    """
    segments = path.partition("?")[0].rstrip("/").split("/")
    leading = ["/".join(segments[:count]) for count in range(1, len(segments) + 1)]
    shifts = [Shift(), Shift(public_prefix, base), *(Shift(each, base) for each in leading)]
    shifts.insert(3, Shift.between(path, prefix) if prefix else Shift())
    by_result: dict[str, Shift] = {}
    for shift in shifts:
        by_result.setdefault(shift.apply(path), shift)
    return list(by_result.values())


async def probe(wire: AgentWire, view: CardView, headers: Mapping[str, str]) -> Finding:
    """Ask one interface for a task that does not exist."""
    task = str(uuid.uuid4())
    params = {"id": task, "tenant": view.tenant} if view.tenant else {"id": task}
    binding = HttpBinding(wire, view, await wording_of(view.interface))
    try:
        async with asyncio.timeout(wire.settings.card_timeout_s):
            answer = await binding.ask("GetTask", params, dict(headers))  # a copy: its cookies are no task's
    except TimeoutError:
        answer = RunEnd(EndKind.BROKEN, f"no answer within {wire.settings.card_timeout_s:g} s")
    grade = grade_of(view.interface.binding, task, answer)
    return Finding(view, grade, answer if isinstance(answer, RunEnd) else None)


def grade_of(binding: str, task: str, answer: Json | RunEnd) -> Grade:
    """What the answer to a GetTask for the unknown id ``task`` says about a binding."""
    if not isinstance(answer, RunEnd):
        return Grade.LIKELY if binding == JSONRPC or answer.get("id") == task else Grade.NO
    if answer.refuses_caller or answer.status in (429, 502, 503, 504):
        return Grade.UNKNOWN
    if answer.kind in (EndKind.REFUSED, EndKind.BROKEN):
        return Grade.UNKNOWN
    # A web server's own 404 page may repeat the path, which has the word "tasks" in it.
    no_such_task = _SAYS_NO_SUCH_TASK.search(answer.detail.replace(f"/tasks/{task}", ""))
    if binding != JSONRPC:
        return Grade.YES if no_such_task else Grade.NO
    code = code_of(answer)
    if code is None or code == VERSION_NOT_SUPPORTED:
        return Grade.NO
    if code in (METHOD_NOT_FOUND, INVALID_REQUEST):
        return Grade.JSON_RPC
    return Grade.YES if code == TASK_NOT_FOUND or no_such_task else Grade.LIKELY


def code_of(end: RunEnd) -> int | None:
    """The JSON-RPC error code that a failure amounts to; None for a web server's error, also one in JSON."""
    code = (end.error or {}).get("code")
    if end.error and _SAYS_NO_SUCH_METHOD.match(end.detail):  # some agents have one code for all errors
        return METHOD_NOT_FOUND
    # Any body with an "error" member is read as an internal error, and a positive code is an HTTP status.
    if not isinstance(code, int) or code >= 0 or (code == _INTERNAL and 400 <= end.status < 500):
        return None
    return code
