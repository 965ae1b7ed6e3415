"""For how long an orphan has been left to others."""

from __future__ import annotations

from bridge.journal import Fence, Tip
from bridge.quorum import VoterView
from sidecar.runtime.orphans import Orphans, own_share_first
from sidecar.store import HandoffRow


def row(committed: int, *, released: bool, task: str = "t") -> HandoffRow:
    voter = VoterView(Fence(1, "s"), Tip(Fence(1, "s"), 3, "00"), committed)
    return HandoffRow(task, voter, "s", released, terminal=False, state="", task_state="", status_at=0)


def test_what_was_given_up_is_an_orphan_from_when_that_is_committed() -> None:
    orphans = Orphans()
    assert orphans.waited_ms(row(0, released=True), 10.0) == 0
    assert orphans.waited_ms(row(0, released=True), 10.25) == 250
    assert orphans.waited_ms(row(3, released=True), 10.5) == 0  # nobody could take it earlier
    assert orphans.waited_ms(row(3, released=True), 10.75) == 250


def test_a_dead_owners_is_one_from_the_first_look() -> None:
    orphans = Orphans()
    assert orphans.waited_ms(row(2, released=False), 10.0) == 0
    assert orphans.waited_ms(row(3, released=False), 10.5) == 500
    orphans.keep(["t"])
    assert orphans.waited_ms(row(3, released=False), 10.75) == 750
    orphans.keep([])
    assert orphans.waited_ms(row(3, released=False), 11.0) == 0


def test_two_standbys_work_towards_each_other_and_leave_nothing_out() -> None:
    rows = [row(3, released=False, task=f"t{n}") for n in range(100)]
    first, second = ([each.task for each in own_share_first(rows, ["a", "b"], name)] for name in "ab")
    assert sorted(first) == sorted(each.task for each in rows)
    assert first == second[::-1]
    assert own_share_first(rows, ["a", "b"], "gateway") == rows
