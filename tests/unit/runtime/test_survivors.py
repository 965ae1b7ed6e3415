"""The slot of a run whose sidecar has lost its fence and claimed the task again."""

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

    await survivors.count()
    assert not slots.fits("next", "other", new=True)

    slots.take("t", "c", "new driver")
    await survivors.count()
    slots.release("t", "new driver")
    assert slots.fits("next", "other", new=True)
