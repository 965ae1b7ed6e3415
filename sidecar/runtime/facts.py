"""The facts beyond the journal that ``bridge.recovery`` needs to decide about a handoff."""

from __future__ import annotations

from collections.abc import Sequence

from bridge.handoff import Handoff
from bridge.journal import Entry, Kind
from bridge.jsontext import parse_stored
from bridge.recovery import BoundRun, Limits, Situation, rank
from sidecar.runtime.node import Node


class Facts:
    """Builds the ``Situation`` for a recovery decision.

    Args:
        node: the sidecar's shared state.
        limits: the configured recovery limits.
    """

    def __init__(self, node: Node, limits: Limits) -> None:
        self._node, self._limits = node, limits
        self._absent_since: float | None = None

    def note_agents(self, *, ready: bool) -> None:
        """Records whether any sidecar of the group has a ready agent."""
        if ready:
            self._absent_since = None
        elif self._absent_since is None:
            self._absent_since = self._node.clock.monotonic()

    def of(self, handoff: Handoff, entries: Sequence[Entry], standbys: list[str], orphaned_ms: int) -> Situation:
        """Returns the situation of a claimable handoff, as seen by this sidecar.

        Args:
            handoff: the fold of its journal.
            entries: that journal.
            standbys: the names of the sidecars that could run it.
            orphaned_ms: how long this sidecar has seen it without a live owner.
        """
        node = self._node
        mine = handoff.owner == node.name
        order, given_up, waited_ms = rank(standbys, handoff.task_id), _given_up(entries), orphaned_ms
        if keepers := node.store.keepers(handoff.task_id):  # they see the orphan first, so they rank first
            order.sort(key=lambda name: name not in keepers)
        if not mine and handoff.owner in order and not given_up:
            # The previous owner is back and its run may have survived: give it time to claim first.
            order = [handoff.owner, *(each for each in order if each != handoff.owner)]
            waited_ms = max(0, orphaned_ms - int(node.patience_s * 1000))
        if (chosen := _chosen(entries)) in order and chosen != node.name:
            # The chosen sidecar goes first. If it does not claim, any other may, including the last owner.
            order, mine = [chosen, *(each for each in order if each != chosen)], False
            waited_ms = max(0, orphaned_ms - int(node.patience_s * 1000))
        elif chosen == node.name:
            order = [chosen]
        return Situation(
            claimable=True,
            mine=mine,
            agent_ready=node.link.ready,
            draining=node.draining,
            bound_run=self._bound_run(handoff, entries),
            rank=order.index(node.name) if node.name in order else len(order),
            orphaned_ms=waited_ms,
            unacknowledged_ms=self._unacknowledged_ms(handoff, entries, orphaned_ms),
            absent_ms=0
            if self._absent_since is None
            else int((node.clock.monotonic() - self._absent_since) * 1000),
            repeatable=node.may_repeat(handoff),
        )

    def _bound_run(self, handoff: Handoff, entries: Sequence[Entry]) -> BoundRun:
        # After an ``orphaned`` entry the run is gone, regardless of later claims. Without one, the run may have
        # outlived its sidecar.
        bound = handoff.bound
        reachable = bound is not None and bound["endpoint"] == self._node.endpoint and bound["task"]
        if _given_up(entries) or not reachable or not self._node.link.ready:
            return BoundRun.GONE
        return BoundRun.UNKNOWN

    def _unacknowledged_ms(self, handoff: Handoff, entries: Sequence[Entry], orphaned_ms: int) -> int:
        if handoff.answered or any(entry.kind is Kind.EVENT for entry in entries):
            return 0
        accepted = handoff.dispatched.get("accepted") or {}
        if accepted.get("host", self._node.store.voter_id) != self._node.store.voter_id:
            return orphaned_ms  # another host's clock is not comparable, so use the time without an owner
        if accepted.get("boot") != self._node.clock.boot:
            # The host has rebooted since, so the client saw its connection break long ago.
            return self._limits.dispatch_max_ms + 1
        return max(0, int(self._node.clock.monotonic() * 1000) - int(accepted["ms"]))


def _chosen(entries: Sequence[Entry]) -> str:
    """Returns the sidecar that the task was orphaned for, or "" if there is none or it was claimed since."""
    for entry in reversed(entries):
        if entry.kind is Kind.CLAIMED:
            return ""
        if entry.kind is Kind.ORPHANED and entry.body is not None:
            return str(parse_stored(entry.body).get("to") or "")
    return ""


def _given_up(entries: Sequence[Entry]) -> bool:
    """Returns whether the latest entry about the run says that it is gone or that a new one must start."""
    said = (each.kind for each in reversed(entries) if each.kind in (Kind.BOUND, Kind.ORPHANED, Kind.RESOLVED))
    return next(said, None) in (Kind.ORPHANED, Kind.RESOLVED)
