"""Reads one turn of the agent to its real end: past the terminal event of its stream, then in its stored Task."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from time import monotonic

from bridge.a2a.dialect import COMPLETED, state_of, task_id_of
from bridge.a2a.turn_end import TurnEnd
from sidecar.errors import AgentError, AgentLacksOperation, AgentRefuses, AgentUnavailable
from sidecar.ports import AgentRun, EndKind
from sidecar.records import Json
from sidecar.runtime.onbehalf import OnBehalf

AFTER_END_S = 5.0
"""How long a stream is read after its terminal event, however much more it carries."""

STORE_PAUSES_S = (0.05, 0.25, 1.0)
"""Between attempts to read a result that the stream lacked: an agent may announce the end before it stores it."""


class TurnReader:
    """Reads a run's batches with the time limits that ``TurnEnd`` asks for.

    Args:
        run: the request to the agent.
        turn: holds back the event that would end the turn.

    Attributes:
        done: nothing more will be read.
    """

    def __init__(self, run: AgentRun, turn: TurnEnd) -> None:
        self._run, self._turn = run, turn
        self._batches = run.batches()
        self._pending: asyncio.Future[list[Json] | None] | None = None
        self._deadline: float | None = None
        self._gave_up = self.done = False

    @property
    def closed(self) -> bool:
        """Whether the stream has ended in an orderly way, or counts as ended after a long silence."""
        return self._gave_up or (self._run.end is not None and self._run.end.kind is EndKind.CLEAN)

    async def read(self) -> list[Json] | None:
        """Returns the next batch, or None if the stream has ended or the time limit has passed."""
        limit = self._turn.wait_s
        if self._turn.ended and limit is not None:
            self._deadline = self._deadline or monotonic() + AFTER_END_S
            limit = min(limit, self._deadline - monotonic())
        if limit is None and self._pending is None:
            batch = await anext(self._batches, None)
        else:
            # A timeout must not cancel the read: that would close the stream.
            self._pending = self._pending or asyncio.ensure_future(anext(self._batches, None))
            if (limit is not None and limit <= 0) or not (await asyncio.wait({self._pending}, timeout=limit))[0]:
                if self._turn.ended or not self._turn.holds:
                    self._gave_up = True
                    await self.close()
                return None
            batch, self._pending = self._pending.result(), None
        self.done = batch is None
        return batch

    async def look_ahead(self) -> None:
        """Sets ``done`` if the end of the stream has already arrived: one append then holds the whole turn."""
        if not self.done:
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


async def stored_task(agent: OnBehalf, agent_task: str, end: Json, *, has_result: bool) -> Json | None:
    """Returns the agent's own Task for a turn that has ended, or None if it has none in the same state.

    Args:
        agent: asked on behalf of the task's client.
        agent_task: the agent's id of the task, if earlier events have named it.
        end: the event that ends the turn, with the agent's ids.
        has_result: the stream has carried a result.

    Raises:
        AgentError: the task completed without a result in its stream, and the agent's Task cannot be read.
    """
    agent_task, state = task_id_of(end) or agent_task, state_of(end) or COMPLETED
    if not agent_task or (has_result and "task" in end):
        return None
    needed = state == COMPLETED and not has_result
    for pause in (*(STORE_PAUSES_S if needed else ()), None):
        try:
            task = await agent.get(agent_task)
        except AgentError as error:
            lasting = isinstance(error, AgentUnavailable | AgentLacksOperation | AgentRefuses)
            if needed and (pause is None or lasting):
                raise
        else:
            if task is None or task.get("id", agent_task) != agent_task:
                return None
            if state_of({"task": task}) == state:
                return task
        if pause is not None:
            await asyncio.sleep(pause)
    return None
