"""Tasks of which no journal can be kept now: the agent is asked itself, and its own ids and answers are shown.

It is what a front may ask (``serving.Tasks``) once more, so every binding and version passes a store that cannot
be written, whatever the agent speaks. Nothing is kept: what begins here lives as long as its agent and its
client's connection. This file must not know when a request passes (``bypass``). The failure it prevents: an outage
of the store that becomes one of the agent for those clients whose words the agent does not understand.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing

from bridge.a2a.dialect import TERMINAL_STATES, ends_stream
from bridge.a2a.faults import A2AFault
from bridge.a2a.fold import with_history
from bridge.a2a.holder import NOBODY, Holder
from bridge.a2a.shapes import settle_event, settle_task
from bridge.jsontext import write
from sidecar.errors import AgentError, AgentUnavailable, RpcError
from sidecar.ports import AgentLink, AgentRun, EndKind, RunEnd
from sidecar.posting import Receivers
from sidecar.records import UNKEPT, Caller, Frame, Json, KeyRow, ListPage, ListQuery, SendCall, Sent
from sidecar.runtime.endings import error_of, has_ended, unusable
from sidecar.runtime.reading import not_found

_NO_KEY = KeyRow("", 0, "", "", False)


class Unjournalled:
    """Implements ``serving.Tasks`` for what passes the journal.

    Args:
        link: the agent.
        receivers: those of tasks that are journalled: others have none here.
    """

    stale = False
    unjournalled = False

    def __init__(self, link: AgentLink, receivers: Receivers) -> None:
        self._link, self.receivers = link, receivers
        self._runs: dict[str, AgentRun] = {}
        self._numbers = itertools.count()

    @property
    def past(self) -> Unjournalled:
        """There is nothing further past it."""
        return self

    async def passes(self, task_id: str | None) -> bool:  # noqa: ARG002 - it has passed
        """Nothing is left to be passed."""
        return False

    async def send(self, call: SendCall) -> Sent:
        """Give a message to the agent as it is; the answer is read by ``tail``."""
        params = {**call.params, "tenant": call.caller.tenant} if call.caller.tenant else call.params
        name = f"request {next(self._numbers)}"
        self._runs[name] = await self._link.start(params, call.headers, params if call.unary else None)
        return Sent(name, 0, False, call.params["message"]["messageId"], _NO_KEY)

    async def tail(
        self, task_id: str, after: int, *, since: str = "", past_questions: bool = False
    ) -> AsyncIterator[list[Frame]]:
        """What the agent says, as it says it."""
        del after, since, past_questions  # there is one answer, and it is all
        agent_run = self._runs.pop(task_id, None)
        subscribed = agent_run is None
        if agent_run is None:
            agent_run = await self._link.subscribe(task_id)
        try:
            async with aclosing(agent_run.batches()) as batches:  # type: ignore[type-var]
                async for batch in batches:
                    events = [settle_event(event) for event in batch]
                    if subscribed and "task" in events[0]:
                        del events[0]  # the subscription began with it
                    subscribed = False
                    if events:
                        yield [Frame(UNKEPT, write(event), ends_stream(event)) for event in events]
        finally:
            await agent_run.close()
        _raise_for(agent_run.end)

    async def answered(self, sent: Sent) -> None:
        """Nobody remembers."""

    async def get(self, task_id: str, caller: Caller, history_length: int | None = None) -> bytes:
        """The agent's Task."""
        task = await self._link.get(task_id, tenant=caller.tenant)
        if task is None:
            raise not_found(task_id)
        return write(with_history(settle_task(task), history_length))

    async def snapshot(self, task_id: str, caller: Caller) -> tuple[int, bytes]:
        """The same, to subscribe from."""
        task = await self._link.get(task_id, tenant=caller.tenant)
        if task is None:
            raise not_found(task_id)
        state = (settle_task(task).get("status") or {}).get("state", "")
        if state in TERMINAL_STATES:
            raise has_ended(task_id, state)
        return 0, write(task)

    async def holder(self, task_id: str) -> Holder:  # noqa: ARG002
        """Its agent alone: no journal says who."""
        return NOBODY

    async def list(self, query: ListQuery, caller: Caller) -> ListPage:  # noqa: ARG002
        """Lists are read from journals alone."""
        return ListPage([], 0, None)

    async def cancel(self, task_id: str, caller: Caller, params: Json, headers: Mapping[str, str]) -> bytes:
        """Have the agent end it."""
        task = await self._link.cancel(task_id, headers, tenant=caller.tenant, metadata=params.get("metadata"))
        if task is None:
            await self.get(task_id, caller)
            raise A2AFault("TaskNotCancelable", f"Task {task_id} cannot be canceled", {"taskId": task_id})
        return write(settle_task(task))

    async def adopt(self, task_id: str, caller: Caller, headers: Mapping[str, str]) -> bool:  # noqa: ARG002
        """There is no journal to take it into."""
        return False


def _raise_for(end: RunEnd | None) -> None:
    if end is None or end.kind in (EndKind.CLEAN, EndKind.CLOSED):
        return
    if end.error is not None or end.response is not None:
        error = error_of(end)
        told = RpcError(error.get("code", -32603), error.get("message", ""), error.get("data"))
        raise told.with_response(end.response)
    if end.kind is EndKind.REFUSED:
        raise AgentUnavailable(end.detail)
    raise AgentError(unusable(end))
