"""All subscribers get the same events, ids and order, wherever and whenever they subscribe."""

from __future__ import annotations

import asyncio

from tests.integration.support.recording import Recording
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole


def same(first: Recording, other: Recording) -> int:
    """Assert that both subscribers got the same frame for each id, with no gaps. Returns the count."""
    ours = {frame.id: frame.event for frame in first.frames}
    after = other.frames if "task" not in other.frames[0].event else other.frames[1:]
    for frame in after:
        assert ours[frame.id] == frame.event
    assert [frame.id for frame in after] == [number for number in ours if number and number >= (after[0].id or 0)]
    assert other.ids == sorted(set(other.ids))
    return len(after)


async def test_subscribers_on_both_sidecars_get_the_same_events_through_a_takeover(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    sender = stage.stream(a, "SendStreamingMessage", message("steps=200 pace=0 hold=100"))
    await sender.at_least(20)
    task = {"id": sender.task_id}
    on_a, on_b = (stage.stream(each, "SubscribeToTask", task) for each in (a, b))
    await asyncio.gather(on_a.at_least(99), on_b.at_least(99))
    agents[0].kill()
    await wait_for(agents[1].journal)
    cursor = sender.ids[30]
    with_cursor = [
        stage.stream(each, "SubscribeToTask", task, **{"Last-Event-ID": str(cursor)}) for each in (a, b)
    ]
    strange = [
        stage.stream(b, "SubscribeToTask", task, **{"Last-Event-ID": text})
        for text in ("999999999", "-1", "x", "", "9" * 30)
    ]
    late = [*with_cursor, *strange]
    await wait_for(lambda: all(each.frames for each in late))
    stage.go()
    everybody = [sender, on_a, on_b, *late]
    await asyncio.gather(*(each.ended() for each in everybody))

    as_if_nothing_had_happened(sender, steps(200), whole(200))
    assert sender.ids == sorted(set(sender.ids))
    assert same(sender, on_a) > 200
    assert same(sender, on_b) > 200
    for each in with_cursor:  # exactly the gap, no snapshot
        assert each.ids == [number for number in sender.ids if number > cursor]
        same(sender, each)
    for each in (on_a, on_b, *strange):  # a snapshot, and what follows it
        assert "task" in each.frames[0].event
        assert each.completed
        assert each.text == whole(200)
        assert each.said == steps(200)
    # A cursor of another task is a position in this one at most, and shows this one only.
    other = stage.stream(b, "SendStreamingMessage", message("steps=3 pace=0.01"))
    await wait_for(lambda: other.task_id)
    borrowed = stage.stream(a, "SubscribeToTask", {"id": other.task_id}, **{"Last-Event-ID": str(sender.ids[-1])})
    await other.ended()
    await borrowed.answered()
    assert {frame.event.get("task", {}).get("id", other.task_id) for frame in borrowed.frames} <= {other.task_id}
    await stage.verify()
