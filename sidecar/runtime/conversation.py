"""Finds out whether the agent process that runs a turn has seen the earlier turns of its context.

A2A gives a process no identity. The evidence is the address at which earlier turns ran, a refused connection at
this address since then, and whether the agent still knows the previous turn's task. Each turn journals its result,
so the next one looks back only as far as the newest finished turn.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from enum import Enum, auto

from bridge.a2a.dialect import COMPLETED, TERMINAL_STATES
from bridge.a2a.ids import IdMap
from bridge.a2a.notices import AGENT_RESTARTED, OTHER_AGENT
from sidecar.errors import AgentError, StoreError
from sidecar.records import TaskView
from sidecar.runtime.bindings import Binding
from sidecar.runtime.contexts import LOOK_S, context_of
from sidecar.runtime.node import Node
from sidecar.runtime.relay import Relay

log = logging.getLogger(__name__)

ASK_S = 2.0
"""How long a turn waits for the agent to say whether it knows a task."""


class _Open(Enum):
    """What is left to find out when the turn ends."""

    KEEPS_TASKS = auto()  # the previous task is missing, which proves nothing if the agent keeps none
    EARLIER_TURNS = auto()  # the store could not be read


class ConversationCheck:
    """Checks one run, and reports the result to its relay.

    Args:
        node: the sidecar's shared state.
        relay: of the run.
        headers: with which the agent is asked.
    """

    def __init__(self, node: Node, relay: Relay, headers: Mapping[str, str]) -> None:
        self._node, self._relay, self._headers = node, relay, headers
        self._open: _Open | None = None

    async def before_run(self, tasks: Sequence[TaskView] | None, *, rerun: bool) -> None:
        """Checks before the agent gets the message: an agent that counts its tasks may reuse an id afterwards.

        Args:
            tasks: of the context, newest first; None if they could not be read.
            rerun: an earlier run of this task was lost.
        """
        turns = await self._earlier_turns(tasks, started_since=rerun)
        if turns is None:
            self._open = _Open.EARLIER_TURNS
        elif await self._is_missing(turns):
            if rerun:  # two tasks are lost, not one
                self._relay.note_forgotten(AGENT_RESTARTED)
            else:
                self._open = _Open.KEEPS_TASKS

    async def before_end(self, agent_task: str) -> None:
        """Settles what was left open, before the event that ends the turn is journalled."""
        left, self._open = self._open, None
        if left is _Open.EARLIER_TURNS:
            context = await context_of(self._node, self._relay.journal.handoff, self._relay.viewer.caller)
            turns = await self._earlier_turns(context.views, started_since=True)
            if turns is None:
                task, fence = self._relay.journal.task_id, self._relay.journal.fence.n
                text = (
                    "task %s: cannot tell whether its agent has seen the earlier turns: the store did not answer"
                )
                log.warning(text, task, extra={"task": task, "fence": fence})
            elif await self._is_missing(turns):
                left = _Open.KEEPS_TASKS
        if left is _Open.KEEPS_TASKS and not (agent_task and await self._lacks(agent_task)):
            self._relay.note_forgotten(AGENT_RESTARTED)

    async def _is_missing(self, turns: Sequence[Binding]) -> bool:
        """Reports what the journal proves. Failing that, returns whether the agent lacks the previous task."""
        if not turns:
            return False
        previous = max(turns, key=lambda turn: turn.at)
        if any(turn.endpoint != self._node.endpoint for turn in turns):
            reason = OTHER_AGENT
        elif any(turn.at < self._node.link.refused_at for turn in turns):
            reason = AGENT_RESTARTED
        elif not (reason := next((turn.forgotten for turn in turns if turn.forgotten), "")):
            return bool(previous.task) and await self._lacks(previous.task, previous.context)
        self._relay.note_forgotten(reason)
        return False

    async def _earlier_turns(
        self, tasks: Sequence[TaskView] | None, *, started_since: bool
    ) -> list[Binding] | None:
        """Returns where the unfinished turns and the newest finished one ran; None if the store fails."""
        if not tasks:
            return None if tasks is None else []
        node, own = self._node, self._relay.journal.task_id
        turns, has_finished = list[Binding](), False
        try:
            async with asyncio.timeout(LOOK_S):
                for view in tasks:
                    ended = view.task_state in TERMINAL_STATES
                    if view.task_id == own or (ended and has_finished):
                        continue
                    if started_since and await self._accepted_at(view.task_id) > await self._accepted_at(own):
                        continue
                    bound = await node.bindings.of(node.store, view.task_id, ended=ended)
                    if bound.task or view.task_state == COMPLETED:  # otherwise no agent is known to have had it
                        turns.append(bound)
                        has_finished = has_finished or ended
        except (StoreError, TimeoutError):
            return None
        return turns

    async def _accepted_at(self, task: str) -> int:
        first = await self._node.store.entries(task, 0, 1, 1)
        return first[0].at if first else 0

    async def _lacks(self, agent_task: str, agent_context: str = "") -> bool:
        """Whether the agent says that it has no such task. An error or silence is no evidence."""
        try:
            async with asyncio.timeout(ASK_S):
                task = await self._node.link.get(
                    agent_task, self._headers, tenant=self._relay.viewer.caller.tenant
                )
        except (AgentError, TimeoutError):
            return False
        return task is None or not IdMap("", self._relay.ids.public_context, "", agent_context).may_name(task)
