"""The slot of a run that no driver follows."""

import itertools
from unittest.mock import AsyncMock, MagicMock

import pytest

from bridge.journal import Fence
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from sidecar.runtime.recovery.survivors import Survivors
from sidecar.runtime.scheduling.scheduler import AgentSlots
from tests.unit.runtime.parts import Parts


@pytest.mark.parametrize("agent_task", ["known", ""])
async def test_a_reclaimed_run_keeps_its_slot_until_its_new_driver_has_it(agent_task):
    row = MagicMock(task="t", owner="mine", state=State.RUNNING)
    clock = MagicMock(monotonic=itertools.count(1).__next__, wall_ms=lambda: 0)
    parts, slots = Parts(MagicMock(handoff_row=AsyncMock(return_value=row)), clock=clock), AgentSlots(1)
    survivors = Survivors(parts.env, parts.lease, parts.agent, parts.store, slots, parts.credentials)
    slots.finish_count()
    slots.take("t", "c", "old driver")
    survivors.add_superseded(Handoff.absent("t"), agent_task, Fence(2, "mine"))
    slots.release("t", "old driver")

    await survivors.count(parts.peers)
    assert not slots.fits("next", "other", new=True)

    slots.take("t", "c", "new driver")
    await survivors.count(parts.peers)
    slots.release("t", "new driver")
    assert slots.fits("next", "other", new=True)


@pytest.mark.parametrize(("owner", "is_kept"), [("dead", True), ("alive", False)])
async def test_a_task_that_was_interrupted_at_another_agent_goes_before_the_queue(monkeypatch, owner, is_kept):
    rows = AsyncMock(return_value=[MagicMock(task="t", owner=owner, released=False)])
    store = AsyncMock(handoffs_at_work=rows, get_value=AsyncMock(return_value=None))
    store.entries.return_value = []
    parts, slots = Parts(store), AgentSlots(1)
    handoff = MagicMock(attempts=1, terminal=None, context="c", dispatched={"group": parts.lease.group})
    monkeypatch.setattr(Handoff, "absent", lambda _: handoff)
    peers = AsyncMock(live_sessions=AsyncMock(return_value=[MagicMock(session="alive")]))
    await Survivors(parts.env, parts.lease, parts.agent, store, slots, parts.credentials).count(peers)

    assert slots.fits("queued", "other", new=True) != is_kept
