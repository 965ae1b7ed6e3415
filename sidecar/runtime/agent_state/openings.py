"""The time between a run's first message and the agent's first event, in which the run has no id to ask for."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

from bridge.a2a.protocol.dialect import ends_stream, task_id_of
from bridge.lifecycle.handoff import Handoff
from sidecar.base.ports import AgentRun, RunEnd
from sidecar.base.records import Json


class Opening:
    """An ``AgentRun`` whose connection can outlive its reader, and so still tell when a silent run ends.

    Attributes:
        first: the agent's first events, or None if the request ends without any.
        agent_task: the id that they name, or "".
        is_reply: the first is a Message.
        is_over: they end the turn, or there are none.
        is_kept: ``close`` leaves the connection open for ``abandon``.
    """

    def __init__(self, run: AgentRun, sent_ms: int) -> None:
        self._run, self._batches, self.sent_ms = run, run.batches(), sent_ms
        self.agent_task, self.is_reply, self.is_over, self.is_kept = "", False, False, False
        self.first = asyncio.ensure_future(self._read_first())

    @property
    def end(self) -> RunEnd | None:
        """See ``AgentRun``."""
        return self._run.end

    async def batches(self) -> AsyncIterator[list[Json]]:
        """See ``AgentRun``."""
        if (batch := await asyncio.shield(self.first)) is not None:
            yield batch
            async for batch in self._batches:
                yield batch

    async def close(self) -> None:
        """See ``AgentRun``."""
        if not self.is_kept:
            await self.abandon()

    async def abandon(self) -> None:
        """Closes the connection."""
        await self._run.close()
        await asyncio.wait({self.first})

    async def _read_first(self) -> list[Json] | None:
        batch = await anext(self._batches, None)
        self.is_over = not batch
        if batch:
            with suppress(AttributeError, KeyError, TypeError, ValueError):  # not an A2A event: the relay drops it
                self.is_reply, self.agent_task = "message" in batch[0], str(task_id_of(batch[0]))
                self.is_over = any(map(ends_stream, batch))
        return batch


class Openings:
    """The runs at the local agent that await their first event. Only a sidecar with a limit tracks them.

    Attributes:
        on_left: called when the sidecar stops following a run that it has no id for.
        agent_replies: the agent's last run began with a Message, which leaves no task to list.
    """

    def __init__(self) -> None:
        self._waiting: dict[str, Opening] = {}
        self.on_left: Callable[[Handoff, Opening], None] = lambda _handoff, _opening: None
        self.agent_replies = False

    def track(self, task: str, run: AgentRun, now_ms: int) -> Opening:
        """Returns the run to read in place of one that was just started."""
        opening = self._waiting[task] = Opening(run, now_ms)

        def answered(_: object) -> None:
            if self._waiting.get(task) is opening:
                del self._waiting[task]
            if opening.is_reply or opening.agent_task:
                self.agent_replies = opening.is_reply

        opening.first.add_done_callback(answered)
        return opening

    def silent(self, since_ms: int) -> list[str]:
        """Returns the tasks whose runs have had no event since before a time, and may yet be listed."""
        tasks = (task for task, each in self._waiting.items() if each.sent_ms < since_ms)
        return [] if self.agent_replies else [*tasks]
