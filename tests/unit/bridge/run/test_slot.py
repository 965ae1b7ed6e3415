"""A task takes, lends, offers and frees its slot as its run and its children go on."""

import pytest

from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.slots import Slots
from bridge.run.slot import KeptFor, TaskSlot
from bridge.run.state import RunPhase

RUNNING = [
    Draft(Kind.DISPATCHED, write({"task": "t", "handoff": "h"})),
    Draft(Kind.CLAIMED, write({"owner": "a"})),
    Draft(Kind.BOUND, write({"endpoint": "e", "task": "", "fresh": True})),
]
REVIEW = Draft(Kind.REVIEW, write({"reason": "no_progress"}))


def holder(slots, *drafts, child_in=""):
    handoff = Handoff.fold("t", chain(genesis("t"), Fence(1, "s"), 1, [*RUNNING, *drafts]))
    if child_in:
        handoff.calls = CallLedger(children={"call-4": {"group": child_in, "task": "child", "state": ""}})
    return TaskSlot(slots, handoff, lambda: "c", lambda: "here"), handoff


def test_a_parent_lends_its_slot_to_any_task_and_then_waits_for_it():
    slot, _ = holder(slots := Slots(1), child_in="here")
    slot.take()
    slot.follow_children(RunPhase.STREAMING)
    assert (slot.children_at_work, slots.free) == ({"child"}, 1)
    slots.take("other", "o", "other")
    slot.note_child_ended("child")
    slot.follow_children(RunPhase.STREAMING)
    assert "t" in slots.waiting
    slots.release("other", "other")
    assert slots.holds("t")


def test_a_parent_of_another_groups_child_offers_its_slot_only_to_deeper_tasks():
    slot, handoff = holder(slots := Slots(1), child_in="there")
    slot.take()
    slot.follow_children(RunPhase.STREAMING)
    assert (slots.free, slots.free_at(1)) == (0, 1)
    slots.take("deeper", "d", "deeper", 1)
    handoff.calls.children["call-4"]["state"] = "completed"
    slot.follow_children(RunPhase.STREAMING)
    assert "t" in slots.waiting


def test_a_parent_whose_offered_slot_is_unused_goes_on_before_the_tasks_that_wait_for_it():
    slot, handoff = holder(slots := Slots(1), child_in="there")
    slot.take()
    slot.follow_children(RunPhase.STREAMING)
    slots.request("other", "o", "other")
    handoff.calls.children["call-4"]["state"] = "completed"
    slot.follow_children(RunPhase.STREAMING)
    assert [*slots.waiting] == ["other"]


@pytest.mark.parametrize(
    ("drafts", "child_in", "alive", "kept"),
    [
        ([REVIEW], "", True, KeptFor.GIVEN_UP),
        ([REVIEW], "", False, None),
        ([REVIEW], "here", True, None),
        ([REVIEW], "there", True, None),
        ([], "", True, None),
    ],
)
def test_a_run_that_may_outlive_its_task_keeps_its_slot_unless_a_child_needs_it(drafts, child_in, alive, kept):
    slot, _ = holder(Slots(1), *drafts, child_in=child_in)
    assert slot.kept_after_detach(alive=alive) is kept


def test_a_slot_is_kept_for_a_superseded_run_and_for_an_orphan():
    running, _ = holder(Slots(1))
    orphan, _ = holder(Slots(1), Draft(Kind.ORPHANED, write({"reason": "agent_gone"})))
    assert [*map(running.kept_in, (RunPhase.SUPERSEDED, RunPhase.RELEASED))] == [KeptFor.SUPERSEDED, None]
    assert [*map(orphan.kept_in, (RunPhase.RELEASING, RunPhase.RELEASED))] == [None, KeptFor.INTERRUPTED]
