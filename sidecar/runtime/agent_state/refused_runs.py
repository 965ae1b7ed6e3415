"""Stores ``LocalAgent.refused_runs`` for the next sidecar, if the agent's runs can outlive this one.

Only an owner can write to a journal, so an agent's latest tokens are one value in the store, separated by spaces.
"""

from __future__ import annotations

import asyncio
import logging

from bridge.lifecycle.handoff import Handoff
from sidecar.base.errors import StoreError
from sidecar.base.ports import KeyValue
from sidecar.runtime.agent_state.local_agent import REFUSED_RUNS_MAX, LocalAgent
from sidecar.runtime.agent_state.runs import token_of_run

log = logging.getLogger(__name__)

SAVE_S = 5.0
_KEY = "refused runs "


async def save_refusal(agent: LocalAgent, store: KeyValue, token: str) -> None:
    """Notes a run's refusal. Call it before the run gets the answer."""
    agent.refused_runs[token] = None
    if agent.runs_end_with_sidecar:
        return
    try:
        async with asyncio.timeout(SAVE_S), agent.saving_refusals:
            stored = await store.get_value(_KEY + agent.endpoint) or ""
            if token not in stored:
                tokens = list(dict.fromkeys([*stored.split(), *agent.refused_runs]))
                await store.put_value(_KEY + agent.endpoint, " ".join(tokens[-REFUSED_RUNS_MAX:]))
    except (StoreError, TimeoutError):
        log.warning("a call's refusal could not be stored; after a restart now, its run would count as unharmed")


async def load_refusal(agent: LocalAgent, store: KeyValue, handoff: Handoff) -> None:
    """Adds a task's last run to ``refused_runs`` if the store names it.

    Raises:
        StoreError: the store cannot be read.
    """
    if agent.runs_end_with_sidecar or handoff.bound is None or handoff.bound["endpoint"] != agent.endpoint:
        return
    token = token_of_run(handoff.task_id, handoff.attempts)
    if token in (await store.get_value(_KEY + agent.endpoint) or ""):
        agent.refused_runs[token] = None
