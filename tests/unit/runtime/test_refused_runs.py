"""A run whose call was refused while its task had no owner is run again, because the refusal may fail it."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import BoundRun, Limits
from sidecar.base.errors import StoreError
from sidecar.recorder.proxy.admission import attribution
from sidecar.recorder.recording.journal import CallRefused
from sidecar.runtime.agent_state import refused_runs
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import Runs, Zombie, token_of_run
from sidecar.runtime.recovery.scanner import SituationBuilder
from tests.unit.runtime.parts import Parts
from tests.unit.runtime.test_new_journal import BODY, TASK


async def test_a_run_is_not_reattached_to_after_a_refusal_that_cannot_be_stored(monkeypatch, caplog):
    monkeypatch.setattr(attribution, "REATTACH_S", 0)
    parts = Parts(MagicMock(voter_id="v", get_value=AsyncMock(side_effect=StoreError("down"))))
    agent = LocalAgent(parts.env, MagicMock(endpoint="http://agent.test", ready=True))
    body = {**BODY, "intent": {"inputs": {"message": {"messageId": "m"}}}, "accepted": {"boot": "b", "ms": 0}}
    bound = Draft(Kind.BOUND, write({"endpoint": agent.endpoint, "task": "t", "context": "c", "fresh": True}))
    drafts = [*parts.claimer.first_entries(body, None, ready=False, given_up=False), bound]
    entries = chain(genesis(TASK), Fence(1, "aa"), 1, drafts)
    handoff, situations = (
        Handoff.fold(TASK, entries),
        SituationBuilder(parts.env, parts.lease, agent, parts.store, Limits()),
    )
    assert situations.build(handoff, entries, ["n"], 0).bound_run is BoundRun.UNKNOWN
    calls = attribution.Attribution(parts.env, parts.lease, agent, parts.store, MagicMock(), Runs(), MagicMock())
    with pytest.raises(CallRefused):
        await calls.with_token(token_of_run(TASK, 1))
    assert situations.build(handoff, entries, ["n"], 0).bound_run is BoundRun.GONE
    assert "could not be stored" in caplog.text


async def test_the_store_keeps_the_latest_refusals_of_successive_sidecars(monkeypatch):
    monkeypatch.setattr(refused_runs, "REFUSED_RUNS_MAX", 3)
    values = {}
    store = AsyncMock(**{"get_value.side_effect": values.get, "put_value.side_effect": values.__setitem__})
    for run in (1, 2, 3, 3, 4):
        await refused_runs.save_refusal(Parts(store).agent, store, token_of_run(TASK, run))

    agent = Parts(store).agent
    for run in range(1, 6):
        handoff = MagicMock(task_id=TASK, attempts=run, bound={"endpoint": agent.endpoint})
        await refused_runs.load_refusal(agent, store, handoff)

    assert list(agent.refused_runs) == [token_of_run(TASK, run) for run in (2, 3, 4)]


async def test_a_finished_runs_worker_starts_no_command_beside_a_run_that_may_run_again():
    parts, runs, (finished, fenced) = (
        Parts(MagicMock(voter_id="v")),
        Runs(),
        (token_of_run(TASK, n) for n in (1, 2)),
    )
    store = AsyncMock(**{"handoffs_at_work.return_value": [], "open_handoffs.return_value": []})
    agent = LocalAgent(parts.env, MagicMock())
    calls = attribution.Attribution(parts.env, parts.lease, agent, store, MagicMock(), runs, MagicMock())
    runs.ended[finished] = True
    runs.add_zombie(Zombie(TASK, fenced, [], "", {}, ""))

    assert await calls.is_over(finished)
    with pytest.raises(CallRefused):
        await calls.is_over(f"{finished}?")
    runs.closed[fenced] = None
    assert await calls.is_over(f"{finished}?")
