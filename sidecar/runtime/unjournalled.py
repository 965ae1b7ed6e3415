"""Task operations that bypass the journal and go straight to the agent, with the agent's own ids.

This is a second implementation of ``serving.Tasks``, so bypass works for every client binding and version,
whichever the agent speaks. Nothing is stored: such a task lasts only as long as its agent and its client's
connection.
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
    """Implements ``serving.Tasks`` without a journal.

    Args:
        link: the connection to the agent.
        receivers: the webhooks of journalled tasks; unjournalled tasks have none here.
    """

    stale = False
    unjournalled = False

    def __init__(self, link: AgentLink, receivers: Receivers) -> None:
        self._link, self.receivers = link, receivers
        self._runs: dict[str, AgentRun] = {}
        self._numbers = itertools.count()

    @property
    def past(self) -> Unjournalled:
        """This object itself, since it already bypasses the journal."""
        return self

    async def passes(self, task_id: str | None) -> bool:  # noqa: ARG002 - part of the interface
        """Returns False: the request has already bypassed the journal."""
        return False

    async def send(self, call: SendCall) -> Sent:
        """Sends a message to the agent unchanged. ``tail`` reads the answer."""
        params = {**call.params, "tenant": call.caller.tenant} if call.caller.tenant else call.params
        name = f"request {next(self._numbers)}"
        self._runs[name] = await self._link.start(params, call.headers, params if call.unary else None)
        return Sent(name, 0, False, call.params["message"]["messageId"], _NO_KEY)

    async def tail(
        self, task_id: str, after: int, *, since: str = "", past_questions: bool = False
    ) -> AsyncIterator[list[Frame]]:
        """Yields the agent's events as they arrive."""
        del after, since, past_questions  # there is only one stream, and it is passed on whole
        agent_run = self._runs.pop(task_id, None)
        subscribed = agent_run is None
        if agent_run is None:
            agent_run = await self._link.subscribe(task_id)
        try:
            async with aclosing(agent_run.batches()) as batches:  # type: ignore[type-var]
                async for batch in batches:
                    events = [settle_event(event) for event in batch]
                    if subscribed and "task" in events[0]:
                        del events[0]  # the caller already has the Task from ``snapshot``
                    subscribed = False
                    if events:
                        yield [Frame(UNKEPT, write(event), ends_stream(event)) for event in events]
        finally:
            await agent_run.close()
        _raise_for(agent_run.end)

    async def answered(self, sent: Sent) -> None:
        """Does nothing, since there is no journal to record it in."""

    async def get(self, task_id: str, caller: Caller, history_length: int | None = None) -> bytes:
        """Returns the agent's Task."""
        task = await self._link.get(task_id, tenant=caller.tenant)
        if task is None:
            raise not_found(task_id)
        return write(with_history(settle_task(task), history_length))

    async def snapshot(self, task_id: str, caller: Caller) -> tuple[int, bytes]:
        """Returns the agent's Task as the start of a subscription."""
        task = await self._link.get(task_id, tenant=caller.tenant)
        if task is None:
            raise not_found(task_id)
        state = (settle_task(task).get("status") or {}).get("state", "")
        if state in TERMINAL_STATES:
            raise has_ended(task_id, state)
        return 0, write(task)

    async def holder(self, task_id: str) -> Holder:  # noqa: ARG002
        """Returns ``NOBODY``: a task without a journal has no owner."""
        return NOBODY

    async def list(self, query: ListQuery, caller: Caller) -> ListPage:  # noqa: ARG002
        """Returns an empty page: only journalled tasks are listed."""
        return ListPage([], 0, None)

    async def cancel(self, task_id: str, caller: Caller, params: Json, headers: Mapping[str, str]) -> bytes:
        """Asks the agent to cancel the task."""
        task = await self._link.cancel(task_id, headers, tenant=caller.tenant, metadata=params.get("metadata"))
        if task is None:
            await self.get(task_id, caller)
            raise A2AFault("TaskNotCancelable", f"Task {task_id} cannot be canceled", {"taskId": task_id})
        return write(settle_task(task))

    async def adopt(self, task_id: str, caller: Caller, headers: Mapping[str, str]) -> bool:  # noqa: ARG002
        """Returns False: no journal can be created now."""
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
