"""The queue's entries and order, and the slots of an agent."""

import pytest

from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle import queue
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.queue import CHILDREN, Place, QueuedTask, lane_of
from bridge.lifecycle.slots import Slots
from bridge.lifecycle.states import State

PLACE = Place("g", lane_of("ann"), "c", 5)
ACCEPTED = [
    Draft(Kind.DISPATCHED, write({"task": "t", "handoff": "h"})),
    Draft(Kind.CLAIMED, write({"owner": "a"})),
]
BOUND = Draft(Kind.BOUND, write({"endpoint": "e", "task": "", "fresh": True}))


def folded(drafts):
    return Handoff.fold("t", chain(genesis("t"), Fence(1, "s"), 1, drafts))


def test_a_task_that_is_put_back_has_used_no_attempt():
    handoff = folded([*ACCEPTED, BOUND, *queue.queue_entries(PLACE, "a", unsent=True)])
    assert (handoff.state, handoff.place, handoff.context) == (State.QUEUED, PLACE, "t")
    assert (handoff.attempts, handoff.charged, handoff.tally.excused) == (0, 0, 0)


def rows(caller, *tasks, home=""):
    return [QueuedTask(lane_of(caller, home), at, task) for at, task in enumerate(tasks)]


def taken(tasks, count=9, name="a", others=(), skipped=(), **options):
    return [each.task for each in queue.next_tasks(tasks, count, name, others, skipped, **options)]


def test_children_take_turns_with_callers_unless_they_go_first():
    tasks = [*rows("ann", "a1", "a2", "a3"), *rows("bob", "b1"), *rows(CHILDREN, "c1", "c2")]
    assert taken(tasks) == ["a1", "b1", "c1", "a2", "c2", "a3"]
    assert taken(tasks, children_first=True) == ["c1", "c2", "a1", "b1", "a2", "a3"]
    assert taken(tasks, 2, skipped={"c1", lane_of("ann")}) == ["b1", "c2"]


def test_a_slot_passes_to_those_who_wait_in_order_once_every_holder_has_released_it():
    slots = Slots(1)
    slots.take("a", "", "claim")
    slots.take("a", "", "driver")
    for task in "bcd":
        slots.request(task, "", task)
    slots.release("a", "claim")
    slots.release("b", "an earlier owner")
    slots.release("c", "c")
    assert [*slots.waiting] == ["b", "d"]
    slots.release("a", "driver")
    assert (slots.holds("b"), [*slots.waiting], slots.free) == (True, ["d"], 0)


def test_a_holder_that_joins_keeps_a_slot_as_it_is_and_takes_no_new_one():
    slots = Slots(1)
    assert not slots.join("a", "survivor")
    slots.take("a", "a", "owner")
    slots.lend("a")
    assert slots.join("a", "survivor")
    assert slots.has_other_holder("a", "survivor")
    slots.release("a", "owner")
    assert slots.is_lent("a")
    assert not slots.has_other_holder("a", "survivor")
    slots.release("a", "survivor")
    assert (slots.is_lent("a"), slots.used) == (False, 0)


def test_living_runs_are_counted_above_the_limit():
    slots = Slots(1)
    for task in "ab":
        slots.take(task, "", task)
    assert (slots.holds("b"), slots.may_send("b")) == (True, False)
    slots.request("b", "", "b")
    assert (slots.may_send("a"), slots.holds("b")) == (True, False)
    slots.release("a", "a")
    slots.request("b", "", "b")
    assert (slots.may_send("b"), slots.free) == (True, 0)


def test_a_parent_lends_its_slot_and_waits_to_get_it_back():
    slots = Slots(1)
    slots.take("parent", "", 1)
    slots.request("child", "", 2)
    slots.lend("parent")
    slots.lend("unknown")
    slots.request("parent", "", 1)
    assert (slots.holds("child"), slots.is_lent("parent")) == (True, True)
    slots.release("child", 2)
    assert slots.holds("parent")


@pytest.mark.parametrize(("limit", "most"), [(1, 16), (20, 20)])
def test_parents_are_many_when_they_outnumber_the_slots_and_a_few(limit, most):
    slots = Slots(limit)
    for task in map(str, range(most + 1)):
        slots.take(task, "", task)
        assert not slots.has_many_parents
        slots.lend(task)
    assert slots.has_many_parents


def test_a_resource_serves_one_task_at_a_time_and_holds_up_no_other():
    slots = Slots(0, lambda context: context and f"/repos/{context}")
    for task, context in (("a", "x"), ("b", "x"), ("c", "y")):
        slots.request(task, context, task)
    assert ([*slots.waiting], slots.busy_contexts, bool(slots.free)) == (["b"], ["x", "y"], True)
    slots.lend("a")
    assert not slots.holds("b")
    slots.release("a", "a")
    assert slots.holds("b")


def test_contexts_share_a_resource_only_if_they_need_the_same_one():
    slots = Slots(0, lambda context: context[:1])
    assert [slots.share_resource(*pair) for pair in (("a1", "a2"), ("a", "b"), ("", ""))] == [True, False, False]
    assert not Slots(1).share_resource("a", "a")


def test_a_parent_that_waits_for_another_group_leaves_its_slot_only_to_deeper_tasks():
    slots = Slots(1)
    slots.take("parent", "", 1, depth=1)
    slots.interrupted["root"] = ""
    slots.request("peer", "", 2, depth=1)
    assert (slots.least_depth, slots.free_at(2)) == (0, 0)
    slots.offer("parent")
    slots.offer("parent")
    assert (slots.least_depth, slots.free_at(1), slots.free_at(2), slots.holds("peer")) == (2, 0, 1, False)
    slots.request("descendant", "", 3, depth=3)
    assert (slots.may_send("descendant"), slots.free_at(4)) == (True, 0)
    slots.release("peer", 2)
    assert (slots.end_offer("parent"), slots.end_offer("parent"), slots.end_offer("none")) == (True, False, False)
    slots.request("parent", "", 1, depth=1)
    assert (slots.holds("parent"), slots.awaited_depths) == (False, [2])
    slots.release("descendant", 3)
    assert slots.may_send("parent")
