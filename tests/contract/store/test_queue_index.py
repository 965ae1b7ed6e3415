"""The contract of ``ports.QueueIndex``, for each backend."""

import asyncio

from bridge.consensus.quorum import Append, Claim
from bridge.journal import Draft, Fence, Kind, chain, genesis, tip_of
from bridge.lifecycle.queue import PASSED_OVER_MAX, Place, QueueQuery, queue_entries
from tests.contract.store.test_interface import store
from tests.contract.support.journals import view_of

__all__ = ["store"]

FIRST, SECOND = Fence(1, "aa"), Fence(2, "bb")
CLAIMED = Draft(Kind.CLAIMED, b"{}")
QUERY = QueueQuery("g", "", 9, (), 9, now_ms=100)


async def append(store, task, fence, tip, drafts):
    entries = chain(tip, fence, 1, drafts)
    request = Append(task, fence, tip.seq, tip.hash, entries, tip.seq)
    await (store.voter.append_soon(request) if tip.seq else store.voter.dispatch(request, view_of(task)))
    return tip_of(task, entries)


async def enqueue(store, task, lane, since, group="g", context="", not_before=0):  # noqa: PLR0917
    place = Place(group, lane, context, since, not_before)
    drafts = [Draft(Kind.DISPATCHED, b"{}"), CLAIMED, *queue_entries(place, "a")]
    return await append(store, task, FIRST, genesis(task), drafts)


async def found(store, **changes):
    page = await store.queue_page(QUERY._replace(**changes))
    return [*page.lanes], [each.task for each in page.tasks]


async def test_a_page_has_the_first_tasks_of_the_next_lanes(store):
    for task, lane, since in (("a2", "a:", 2), ("a1", "a:", 1), ("b1", "b:", 5), ("b2", "b:", 5), ("c1", "c:", 3)):
        await enqueue(store, task, lane, since)
    await enqueue(store, "later", "d:", 4, not_before=101)
    await enqueue(store, "busy", "e:", 4, context="x")
    await enqueue(store, "foreign", "a:", 0, group="other")
    assert await store.queue_size("g") == (7, 1)
    assert await found(store, but_contexts=["x"]) == (
        ["a:", "b:", "c:", "d:", "e:"],
        ["a1", "a2", "b1", "b2", "c1"],
    )
    assert await found(store, after="a:", lanes=2, depth=1, also=["a:", "z:"]) == (
        ["b:", "c:"],
        ["a1", "b1", "c1"],
    )
    assert await found(store, after="c:", now_ms=101) == (["d:", "e:"], ["later", "busy"])
    assert await store.handoffs_at_work() == []


async def test_a_claim_takes_a_task_out_and_it_can_be_put_back(store):
    tip = await enqueue(store, "t", "a:", 1)
    await store.voter.claim(Claim("t", SECOND, "bb", FIRST))
    tip = await append(store, "t", SECOND, tip, [CLAIMED])
    assert (await store.queue_size("g"), await found(store)) == ((0, 0), ([], []))
    await append(store, "t", SECOND, tip, queue_entries(Place("g", "b:", "", 1), "b"))
    assert await found(store) == (["b:"], ["t"])


async def test_behind_many_tasks_of_a_busy_context_only_the_first_of_each_other_context_is_read(store):
    busy = range(PASSED_OVER_MAX + QUERY.depth)
    await asyncio.gather(*(enqueue(store, f"busy-{at}", "a:", 2, context="m") for at in busy))
    for task, since in (("z1", 1), ("z2", 1), ("b1", 3), ("b2", 4), ("x1", 5)):
        await enqueue(store, task, "a:", since, context=task[0])
    assert await found(store, but_contexts=["m"]) == (["a:"], ["z1", "z2", "b1", "x1"])
