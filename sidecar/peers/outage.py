"""Logging of one link's state changes, each reported once.

An immediate reconnect produces one log line. So does a peer's death, combining how the connection was lost with
why redialling fails. A peer that has never been met gets a grace period, because the whole cluster may be
starting. Each warning names the peer and what to do.
"""

from __future__ import annotations

import logging
from typing import NamedTuple

from sidecar.peers.sealing import Rejected, Rejection

log = logging.getLogger("sidecar.peers.line")

GRACE_S = 5.0
"""Grace period before logging that a peer that was never met is unreachable."""


class Fault(NamedTuple):
    """The reason why a link is down.

    Attributes:
        kind: machine-readable category; consecutive faults of one kind are logged once.
        problem: a phrase that starts with a verb and follows the peer's name.
        todo: the operator's remedy, or "" if none is needed.
    """

    kind: str
    problem: str
    todo: str = ""


SILENT, AWAY = "silent", "unreachable"
_DIALLED = "redialling until it answers"

# (reason, remedy) for each code. The reason is worded to fit both the refusing and the refused side.
_WORDS = {
    Rejection.SECRET: (
        "the two sidecars have different cluster secrets",
        (
            "give every sidecar of the cluster the same --cluster-secret-file, and restart the one whose secret "
            "differed"
        ),
    ),
    Rejection.VERSION: (
        "the two sidecars have no common version of the peer protocol",
        "run the same or consecutive releases on all hosts",
    ),
    Rejection.CLUSTER: (
        "the two sidecars belong to different clusters",
        "remove each sidecar's address from the other's --peers",
    ),
    Rejection.LOOPBACK_ONLY: (
        "without a cluster secret only sidecars on the same host can connect",
        "give every sidecar of the cluster the same --cluster-secret-file",
    ),
    Rejection.LOST: (
        "a voter was declared lost, and its cluster has continued without it",
        "move that store aside, start its sidecar with an empty one, and add it as a member (cluster add)",
    ),
    Rejection.OLD_COPY: (
        "a store was rolled back to an older copy and has lost the promises that it made since",
        (
            "restore its newest file; if that is lost, replace the file with a copy of itself (cp and mv), which "
            "makes it a new voter"
        ),
    ),
    Rejection.CROWDED: (
        "the peer port has too many open connections",
        "check what else connects to that peer port",
    ),
    Rejection.LATE: ("the handshake took too long", "check whether either host is short of CPU"),
}

_DETAILED = (Rejection.VERSION, Rejection.CLUSTER, Rejection.LOOPBACK_ONLY, Rejection.OLD_COPY, Rejection.LOST)


def reason(why: Rejected) -> str:
    """Returns a human-readable reason for a refusal, with details that only one side may know."""
    words, _ = _WORDS.get(why.code, ("", ""))
    if not words:
        return str(why)
    detail = why.detail if why.code in _DETAILED else ""
    if detail and why.told:
        detail = f"the peer reports: {detail}"
    return f"{words} ({why.code}{': ' if detail else ''}{detail})"


def remedy(why: Rejected) -> str:
    """Returns the operator's remedy for a refusal, or "" if none is known."""
    return _WORDS.get(why.code, ("", ""))[1]


class Outage:
    """Logs the outages of one link.

    Args:
        url: the peer's URL, as configured.
        now: the current time in seconds, on the clock that all later calls use.
    """

    def __init__(self, url: str, now: float) -> None:
        self._url = url
        self._since = now
        self._met = False
        self._lost = ""
        self._told = ""

    def up(self, name: str, now: float, *, anew: bool) -> None:
        """Logs a connection. ``anew`` means that the peer has restarted since the last one."""
        life = ": it has restarted" if anew else ""
        if self._told:
            again = "again " if self._met else ""
            self._say(logging.INFO, "up", f"connected to {name} {again}after {now - self._since:.1f} s{life}")
        elif self._lost:
            self._say(logging.INFO, "up", f"{name} {self._lost}, and reconnected at once{life}")
        else:
            self._say(logging.INFO, "up", f"connected to {name}")
        self._met, self._lost, self._told = True, "", ""

    def lost(self, name: str, fault: Fault, now: float) -> None:
        """Records a disconnect. Silence is logged now; other causes are logged with the next dial's result."""
        self._since = now
        if fault.kind == SILENT:
            self._told = SILENT
            self._say(logging.WARNING, SILENT, f"{name} {fault.problem}; {_DIALLED}")
        else:
            self._lost = fault.problem

    def down(self, name: str, fault: Fault, now: float, *, refused: bool = False) -> None:
        """Logs a failed dial unless it repeats the last one. A refusal gets no grace period."""
        if fault.kind == self._told or (self._told == SILENT and fault.kind == AWAY):
            return
        if not refused and not self._met and now - self._since < GRACE_S:
            return
        before = f"{self._lost}, and " if self._lost else ""
        self._told, self._lost = fault.kind, ""
        self._say(logging.WARNING, fault.kind, f"{name} {before}{fault.problem}; {fault.todo or _DIALLED}")

    def itself(self, now: float) -> None:
        """Logs once that the URL leads to this sidecar itself, which is not an error."""
        if self._told != Rejection.ITSELF:
            self._say(logging.INFO, str(Rejection.ITSELF), f"{self._url} in --peers is this sidecar itself")
        self._told, self._since = str(Rejection.ITSELF), now

    def _say(self, level: int, why: str, text: str) -> None:
        log.log(level, "%s", text, extra={"peer": self._url, "why": why})
