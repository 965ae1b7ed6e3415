"""A run whose call was refused while its task had no owner is run again, because the refusal may fail it."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from bridge.journal import Draft, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import BoundRun, Limits
from sidecar.proxy.admission import attribution
from sidecar.recording.journal import CallRefused
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import Runs, Zombie, token_of_run
from sidecar.runtime.recovery.scanner import SituationBuilder
from tests.unit.runtime.parts import Parts
from tests.unit.runtime.test_new_journal import BODY, TASK


async def test_a_run_is_not_reattached_to_after_a_refusal(monkeypatch):
    monkeypatch.setattr(attribution, "REATTACH_S", 0)
    parts = Parts(MagicMock(voter_id="v"))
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
