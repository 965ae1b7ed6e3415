"""Turns of a conversation: reading one to its end, and checking that the agent has seen the earlier ones."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from time import monotonic

from bridge.a2a.protocol.dialect import COMPLETED, state_of
from bridge.a2a.reconciliation.notices import AGENT_RESTARTED, AUTO, OTHER_AGENT, REPLAY
from bridge.a2a.task.ids import IdMap
from bridge.a2a.turns.turn_end import TurnEnd
from sidecar.base.errors import AgentError, StoreError
from sidecar.base.ports import AgentRun, EndKind
from sidecar.base.records import Json, TaskView
from sidecar.base.resources import memory
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.lookups import ContextLookup, has_ended
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.journals.bindings import Binding

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Reads one turn of the agent to its real end: past the terminal event of its stream, then in its stored Task.


AFTER_END_S = 5.0
"""How long a stream is read after its terminal event, however much more it carries."""


class TurnReader:
    """Reads a run's batches with the time limits that ``TurnEnd`` asks for.

    Args:
        turn: holds back the event that would end the turn.

    Attributes:
        done: nothing more will be read.
    """

    def __init__(self, run: AgentRun, turn: TurnEnd) -> None:
        self._run, self._turn = run, turn
        self._batches = run.batches()
        self._pending: asyncio.Future[list[Json] | None] | None = None
        self._left_s = AFTER_END_S
        self._timed_out = self.done = False

    @property
    def closed(self) -> bool:
        """Whether the stream has ended in an orderly way, or counts as ended after a long silence."""
        return self._timed_out or (self._run.end is not None and self._run.end.kind is EndKind.CLEAN)

    async def read(self) -> list[Json] | None:
        """Returns the next batch, or None if the stream has ended or the time limit has passed."""
        limit = self._turn.wait_s
        if self._turn.ended and limit is not None:
            limit = min(limit, self._left_s)
        memory.current().urgent = limit is not None
        if limit is None and self._pending is None:
            batch = await anext(self._batches, None)
        else:
            # A timeout must not cancel the read: that would close the stream.
            self._pending = self._pending or asyncio.ensure_future(anext(self._batches, None))
            if not await self._arrives(self._pending, limit):
                if self._turn.ended or not self._turn.holds:
                    self._timed_out = True
                    await self.close()
                return None
            batch, self._pending = self._pending.result(), None
        self.done = batch is None
        return batch

    async def _arrives(self, batch: asyncio.Future[list[Json] | None], limit_s: float | None) -> bool:
        if limit_s is not None and limit_s <= 0:
            return False
        began = monotonic()
        with suppress(TimeoutError):
            async with fair_timeout(limit_s):
                await asyncio.wait({batch})
        if self._turn.ended and limit_s is not None:
            self._left_s -= min(monotonic() - began, limit_s)
        return batch.done()

    async def peek_for_end(self) -> None:
        """Sets ``done`` if the end of the stream has already arrived: one append then holds the whole turn."""
        if not self.done:
            memory.current().urgent = True  # ``read`` waits for this batch with a time limit
            self._pending = self._pending or asyncio.ensure_future(anext(self._batches, None))
            await asyncio.sleep(0)
            self.done = self._pending.done() and self._pending.result() is None

    async def rest(self) -> AsyncIterator[list[Json]]:
        """Yields the batches that have not been read."""
        if self._pending is not None and (batch := await self._pending) is not None:
            yield batch
        async for batch in self._batches:
            yield batch

    async def close(self) -> None:
        """Stops reading and closes the connection."""
        self.done = True
        await self._run.close()
        if self._pending is not None:
            await asyncio.wait({self._pending})


def completes(end: Json) -> bool:
    """Returns whether the event that ends a turn completes its task."""
    return (state_of(end) or COMPLETED) == COMPLETED


# -----------------------------------------------------------------------------------------------------------------
# Finds out whether the agent process that runs a turn has seen the earlier turns of its context.
#
# A2A gives a process no identity. The evidence is the address at which earlier turns ran, a refused connection at
# this address since then, and whether the agent still knows the previous turn's task. Each turn journals its
# result, so the next one looks back only as far as the newest finished turn.


AGENT_QUERY_TIMEOUT_S = 2.0
"""How long a turn waits for the agent to say whether it knows a task."""


def was_accepted(view: TaskView, bound: Binding) -> bool:
    """Returns whether an agent is known to have had a task's message."""
    return bool(bound.task) or view.task_state == COMPLETED or not view.listed


class _DeferredCheck(Enum):
    """A part of the conversation check that is deferred until the turn ends."""

    KEEPS_TASKS = auto()  # the previous task is missing, which proves nothing if the agent keeps none
    EARLIER_TURNS = auto()  # the store could not be read


class ConversationCheck:
    """Detects whether a run's agent has lost the conversation's earlier turns.

    Args:
        headers: the headers for requests to the agent; None if it must not be asked with them.

    Attributes:
        is_inherited: the loss that ``before_run`` has found is only that of an earlier turn at this process.
    """

    def __init__(
        self, env: Environment, agent: LocalAgent, lookup: ContextLookup, relay: Relay,
        headers: Mapping[str, str] | None,
    ) -> None:  # fmt: skip
        self._env, self._agent, self._lookup = env, agent, lookup
        self._relay, self._headers = relay, headers
        self._deferred: _DeferredCheck | None = None
        self._acts_on_doubt = env.config.restore_mode == REPLAY
        self.is_inherited = False

    async def before_run(self, tasks: Sequence[TaskView] | None, *, rerun: bool) -> str:
        """Checks for lost turns before the message is sent: afterwards, the agent may have reused a task id.

        Args:
            tasks: the context's tasks, newest first; None if they could not be read.
            rerun: an earlier run of this task was lost.

        Returns:
            The reason why the agent lacks earlier turns; "" if it has them, or if only ``before_end`` can tell.
        """
        turns = await self._earlier_turns(tasks, started_since=rerun)
        if turns is None:
            self._deferred = _DeferredCheck.EARLIER_TURNS
            return ""
        if reason := self._proven_loss(turns):
            return reason
        if not await self._lacks_previous(turns):
            return ""
        # In a rerun two tasks are lost, not one. And turns cannot be restored once the message has been sent.
        if rerun or (self._acts_on_doubt and self._agent.keeps_tasks is not False):
            return AGENT_RESTARTED
        self._deferred = _DeferredCheck.KEEPS_TASKS
        return ""

    async def before_end(self, agent_task: str) -> None:
        """Completes the deferred checks before the event that ends the turn is journalled."""
        deferred, self._deferred = self._deferred, None
        if deferred is _DeferredCheck.EARLIER_TURNS:
            context = await self._lookup.context_of(self._relay.journal.handoff, self._relay.viewer.caller)
            turns = await self._earlier_turns(context.views, started_since=True)
            if turns is None:
                text = (
                    "task %s: cannot tell whether its agent has seen the earlier turns: the store did not answer"
                )
                log.warning(text, self._relay.journal.task_id, extra=self._relay.journal.log_extra())
            elif reason := self._proven_loss(turns):
                self._relay.note_forgotten(reason)
            elif await self._lacks_previous(turns):
                deferred = _DeferredCheck.KEEPS_TASKS
        is_unknown = self._acts_on_doubt and self._agent.keeps_tasks is None
        if agent_task and (deferred is _DeferredCheck.KEEPS_TASKS or is_unknown):
            self._agent.keeps_tasks = not await self._agent_lacks_task(agent_task)
        if deferred is _DeferredCheck.KEEPS_TASKS and (self._agent.keeps_tasks or not agent_task):
            self._relay.note_forgotten(AGENT_RESTARTED)

    def _proven_loss(self, turns: Sequence[Binding]) -> str:
        """Returns the reason for a loss of turns that the journals prove, or ""."""
        if self._env.config.restores:  # the agent of the previous turn was given all older ones
            turns = sorted(turns, key=lambda turn: turn.at)[-1:]
        if any(turn.endpoint != self._agent.endpoint for turn in turns):
            return OTHER_AGENT
        if not all(map(self._agent.has_had, turns)):
            return AGENT_RESTARTED
        reason = next((turn.forgotten for turn in turns if turn.forgotten), "")
        self.is_inherited = bool(reason)
        return reason

    async def _lacks_previous(self, turns: Sequence[Binding]) -> bool:
        if self._agent.process.pool.has_several:  # any of the workers may answer
            return False
        previous = max(turns, key=lambda turn: turn.at, default=Binding())
        return bool(previous.task) and await self._agent_lacks_task(previous.task, previous.context)

    async def _earlier_turns(
        self, tasks: Sequence[TaskView] | None, *, started_since: bool
    ) -> list[Binding] | None:
        """Returns where the unfinished turns and the newest finished one ran; None if the store fails."""
        if not tasks:
            return None if tasks is None else []
        own, accepted_at = self._relay.journal.task_id, self._lookup.accepted_at
        turns, has_finished = list[Binding](), False
        try:
            for view in tasks:
                ended = has_ended(view)
                if view.task_id == own or (ended and has_finished):
                    continue
                # The next turn checks only this one, so this must cover later tasks that the agent has lost.
                counts = ended and self._env.config.restore_mode == AUTO
                if started_since and not counts and await accepted_at(view.task_id) > await accepted_at(own):
                    continue
                bound = await self._lookup.bindings.of(view.task_id, ended=ended)
                if was_accepted(view, bound):
                    turns.append(bound)
                    has_finished = has_finished or ended
        except StoreError:
            return None
        return turns

    async def _agent_lacks_task(self, agent_task: str, agent_context: str = "") -> bool:
        """Whether the agent says that it has no such task. An error or silence is no evidence."""
        if self._headers is None:
            return False
        try:
            async with fair_timeout(AGENT_QUERY_TIMEOUT_S):
                task = await self._agent.link.get(
                    agent_task, self._headers, tenant=self._relay.viewer.caller.tenant
                )
        except (AgentError, TimeoutError):
            return False
        return task is None or not IdMap("", self._relay.ids.public_context, "", agent_context).may_name(task)
