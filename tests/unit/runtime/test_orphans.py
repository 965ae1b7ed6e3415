"""How long an orphan has been left for other sidecars to claim."""

from __future__ import annotations

from bridge.consensus.quorum import VoterView
from bridge.journal import Fence, Tip
from sidecar.base.records import HandoffRow
from sidecar.runtime.recovery.scanner import OrphanTracker


def row(committed: int, *, released: bool) -> HandoffRow:
    voter = VoterView(Fence(1, "s"), Tip(Fence(1, "s"), 3, "00"), committed)
    return HandoffRow("t", voter, "s", released, terminal=False, state="", task_state="", status_at=0)


def test_a_relinquished_task_is_an_orphan_from_its_commit() -> None:
    orphans = OrphanTracker()
    assert orphans.waited_ms(row(0, released=True), 10.0) == 0
    assert orphans.waited_ms(row(0, released=True), 10.25) == 250
    assert orphans.waited_ms(row(3, released=True), 10.5) == 0  # nobody could take it earlier
    assert orphans.waited_ms(row(3, released=True), 10.75) == 250


def test_a_dead_owners_task_is_an_orphan_from_the_first_sweep() -> None:
    orphans = OrphanTracker()
    assert orphans.waited_ms(row(2, released=False), 10.0) == 0
    assert orphans.waited_ms(row(3, released=False), 10.5) == 500
    orphans.keep(["t"])
    assert orphans.waited_ms(row(3, released=False), 10.75) == 750
    orphans.keep([])
    assert orphans.waited_ms(row(3, released=False), 11.0) == 0
