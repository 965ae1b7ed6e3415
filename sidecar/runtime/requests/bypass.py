"""Bypass mode: while the store cannot be written, requests go to the agent without a journal."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial

from bridge.a2a.protocol.dialect import (
    TERMINAL_STATES,
    context_id_of,
    ends_stream,
    final_of,
    task_id_of,
    without_final,
)
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.shapes import normalise_event, normalise_task
from bridge.a2a.task.current_owner import NO_HOLDER, Holder
from bridge.a2a.task.fold import with_history
from bridge.jsontext import write
from bridge.principals import is_authenticated
from sidecar.base.errors import AgentError, AgentUnavailable, RpcError, StoreError
from sidecar.base.exchange import ResponseTap
from sidecar.base.ports import AgentLink, AgentRun, EndKind, PushConfigs, RunEnd, TaskCatalog
from sidecar.base.records import (
    NOT_JOURNALLED,
    AcceptedMessage,
    Caller,
    Frame,
    Json,
    KeyRow,
    ListPage,
    ListQuery,
    SendCall,
    Use,
)
from sidecar.base.util.caches import ExpiringCache
from sidecar.runtime.agent_state.contexts import is_foreign
from sidecar.runtime.agent_state.task_ids import was_named_for
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.responses import error_of, unusable_response
from sidecar.runtime.journals.notices import not_found, task_ended_error

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# A periodic write probe of the store.
#
# It turns readiness false before a client's message fails, even on an idle sidecar, and true again after recovery.


PROBE_S = 1.5
PROBE_FAILING_S = 0.5


class StoreHealthCheck:
    """Probes the store periodically.

    Args:
        attempt: makes a write that changes nothing, and returns once it is durable.

    Attributes:
        problem: why the last attempt failed, or "" if it succeeded.
    """

    def __init__(self, attempt: Callable[[], Awaitable[None]]) -> None:
        self._attempt = attempt
        self.problem = ""

    def on_write_failure(self, error: StoreError) -> None:
        """Records a failed write without waiting for the next probe."""
        self.problem = self.problem or f"{error}; retrying"

    async def run_forever(self) -> None:
        """Probes until cancelled."""
        while True:
            try:
                await self._attempt()
                self.problem = ""
            except StoreError as error:
                self.problem = f"{error}; retrying"
            except Exception as error:
                log.exception("the store write check failed; will retry")
                self.problem = f"{type(error).__name__}: {error}; retrying"
            await asyncio.sleep(PROBE_FAILING_S if self.problem else PROBE_S)


# -----------------------------------------------------------------------------------------------------------------
# The switch that lets requests bypass the journal while it cannot be written.
#
# It applies with ``store.on_failure = bypass`` and in observe mode. New messages, and requests about tasks without
# a journal, then go straight to the agent and do not survive its crash. The agent goes on answering for such a
# task, as for any other that only it knows.


CREATORS_MAX, CREATORS_TTL_S = 100_000, 7 * 86_400.0


class Bypass:
    """Decides whether requests bypass the journal.

    Args:
        watch: probes the store.
        kept_from_writing: returns why no task can start here although the store is writable, or "".
    """

    def __init__(
        self, env: Environment, link: AgentLink, store: TaskCatalog, watch: StoreHealthCheck,
        kept_from_writing: Callable[[], str],
    ) -> None:  # fmt: skip
        self._env, self._link, self._store = env, link, store
        self._watch, self._write_obstacle = watch, kept_from_writing
        self._allowed = env.config.store.on_failure == "bypass" or env.config.observes
        self._logged = False
        self._creators = ExpiringCache[tuple[str, str], str](CREATORS_MAX, CREATORS_TTL_S, env.clock.monotonic)

    @property
    def reason(self) -> str:
        """Why messages bypass the journal now, or "" if they do not."""
        return (self._watch.problem or self._write_obstacle()) if self._allowed else ""

    def on_write_failure(self, error: StoreError) -> None:
        """Records a failed journal write, so that the next message bypasses the journal at once."""
        if self._allowed:
            self._watch.on_write_failure(error)

    @property
    def open(self) -> bool:
        """Whether messages bypass the journal now. Logs each change."""
        reason = self.reason
        if bool(reason) != self._logged:
            self._logged = bool(reason)
            if reason:
                log.error("messages go to the agent unjournalled: %s", reason)
            else:
                log.warning("messages are journalled again: the store accepts writes")
        return self._logged

    def service(
        self, receivers: PushConfigs, caller: Caller, headers: Mapping[str, str]
    ) -> UnjournalledTaskService:
        """Returns the task operations for one request that bypasses the journal."""
        return UnjournalledTaskService(self._link, self._store, self, receivers, caller, headers)

    def record_creator(self, caller: Caller, id_: str) -> None:
        """Remembers an authenticated caller as the owner of an unjournalled task or context."""
        if id_ and is_authenticated(caller.principal) and self.creator(caller, id_) is None:
            self._creators.put((caller.tenant, id_), caller.principal)

    def creator(self, caller: Caller, id_: str) -> str | None:
        """Returns the principal that made a task or context of the caller's tenant in bypass mode, if known."""
        return self._creators.get((caller.tenant, id_))


# -----------------------------------------------------------------------------------------------------------------
# Task operations that bypass the journal and go straight to the agent, with the agent's own ids.
#
# This is a second implementation of ``ports.TaskOperations``, so bypass works for every binding and version,
# whichever the agent speaks. Nothing is stored: such a task lasts only as long as its agent and its client's
# connection.


_NO_KEY = KeyRow("", 0, "", "", False)


class UnjournalledTaskService:
    """Implements ``ports.TaskOperations`` without a journal, for one request.

    The agent gets the request's headers and decides. It cannot tell authenticated callers apart, so these reach
    only the tasks that they started through this process, and no context of another caller.

    Args:
        bypass: remembers who made which task.
        receivers: the webhooks of journalled tasks; unjournalled tasks have none here.
    """

    def __init__(
        self, link: AgentLink, store: TaskCatalog, bypass: Bypass, receivers: PushConfigs, caller: Caller,
        headers: Mapping[str, str],
    ) -> None:  # fmt: skip
        self._link, self._store, self._bypass, self.receivers = link, store, bypass, receivers
        self._caller, self._headers = caller, headers
        self._start: Callable[[], Awaitable[AgentRun]] | None = None

    async def authorize(self, task_id: str, caller: Caller, headers: Mapping[str, str], use: Use) -> Caller:  # noqa: ARG002
        """Returns the caller.

        Raises:
            A2AFault: the caller is authenticated, and the task is not known to be its own.
        """
        is_own = (
            not is_authenticated(caller.principal) or self._bypass.creator(caller, task_id) == caller.principal
        )
        if not (is_own or await was_named_for(self._store, task_id, caller)):
            raise not_found(task_id)
        return caller

    async def send(self, call: SendCall, tap: ResponseTap | None = None) -> AcceptedMessage:  # noqa: ARG002
        """Accepts a message. ``tail`` sends it, so that no run stays open if the client leaves before that."""
        params = {**call.params, "tenant": call.caller.tenant} if call.caller.tenant else call.params
        if is_authenticated(call.caller.principal):
            params = {**params, "message": await self._scope_to_caller(params["message"])}
        self._start = partial(self._link.start, params, call.headers, params if call.unary else None)
        return AcceptedMessage("unjournalled", 0, False, call.params["message"]["messageId"], _NO_KEY)

    async def _scope_to_caller(self, message: Json) -> Json:
        """Returns an authenticated caller's message without references to tasks that may be another caller's.

        Raises:
            A2AFault: it names another caller's context.
        """
        caller, maker = self._caller, self._bypass.creator
        if (context := message.get("contextId")) and (
            maker(caller, context) not in (None, caller.principal)
            or await is_foreign(self._store, caller, context)
        ):
            raise A2AFault("InvalidParams", f"contextId {context} cannot be used now: choose another, or none")
        if not (named := message.get("referenceTaskIds")):
            return message
        return {**message, "referenceTaskIds": [each for each in named if maker(caller, each) == caller.principal]}

    async def tail(
        self, task_id: str, after: int, *, since: str = "", past_questions: bool = False,
        tap: ResponseTap | None = None,
    ) -> AsyncGenerator[list[Frame], None]:  # fmt: skip
        """Yields the agent's events as they arrive."""
        del after, since, past_questions, tap  # there is only one stream, and it is passed on whole
        start, self._start = self._start, None
        subscribed = start is None
        agent_run = await (
            start() if start else self._link.subscribe(task_id, self._headers, tenant=self._caller.tenant)
        )
        try:
            async with aclosing(agent_run.batches()) as batches:  # type: ignore[type-var]
                async for batch in batches:
                    events = [normalise_event(event) for event in batch]
                    for id_ in (task_id_of(events[0]), context_id_of(events[0])):
                        self._bypass.record_creator(self._caller, id_)
                    if subscribed and "task" in events[0]:
                        del events[0]  # the caller already has the Task from ``snapshot``
                    subscribed = False
                    if events:
                        yield [_frame(event) for event in events]
        finally:
            await agent_run.close()
        _raise_for(agent_run.end)

    async def answered(self, sent: AcceptedMessage) -> None:
        """Does nothing, since there is no journal to record it in."""

    async def get(self, task_id: str, caller: Caller, history_length: int | None = None, seen: int = 0) -> bytes:
        """Returns the agent's Task, which is always current."""
        del seen
        task = await self._link.get(task_id, self._headers, tenant=caller.tenant)
        if task is None:
            raise not_found(task_id)
        return write(with_history(normalise_task(task), history_length))

    async def snapshot(self, task_id: str, caller: Caller) -> tuple[int, bytes]:
        """Returns the agent's Task as the start of a subscription."""
        task = await self._link.get(task_id, self._headers, tenant=caller.tenant)
        if task is None:
            raise not_found(task_id)
        state = (normalise_task(task).get("status") or {}).get("state", "")
        if state in TERMINAL_STATES:
            raise task_ended_error(task_id, state)
        return 0, write(task)

    async def running(self, task_id: str) -> bool:  # noqa: ARG002
        """Returns False: a task without a journal is not followed."""
        return False

    async def holder(self, task_id: str) -> Holder:  # noqa: ARG002
        """Returns ``NO_HOLDER``: a task without a journal has no owner."""
        return NO_HOLDER

    async def list(self, query: ListQuery, caller: Caller, headers: Mapping[str, str]) -> ListPage:  # noqa: ARG002
        """Returns an empty page: only journalled tasks are listed."""
        return ListPage([], 0, None)

    async def cancel(self, task_id: str, caller: Caller, params: Json, headers: Mapping[str, str]) -> bytes:
        """Asks the agent to cancel the task."""
        task = await self._link.cancel(task_id, headers, tenant=caller.tenant, metadata=params.get("metadata"))
        if task is None:
            await self.get(task_id, caller)
            raise A2AFault("TaskNotCancelable", f"Task {task_id} cannot be canceled", {"taskId": task_id})
        return write(normalise_task(task))

    async def locate(self, task_id: str, caller: Caller) -> str:  # noqa: ARG002
        """Returns the id as it is, which is the agent's."""
        return task_id

    async def moved_to(self, task_id: str) -> str:  # noqa: ARG002
        """Returns "": only a journal knows that."""
        return ""

    async def takes_cursor(self, task_id: str) -> bool:  # noqa: ARG002
        """Returns False: the events have no positions."""
        return False


def _frame(event: Json) -> Frame:
    text, is_final = write(without_final(event)), final_of(event) is True
    return Frame(NOT_JOURNALLED, text, ends_stream(event), final=is_final, journal=task_id_of(event))


def _raise_for(end: RunEnd | None) -> None:
    if end is None or end.kind in (EndKind.CLEAN, EndKind.CLOSED):
        return
    if end.error is not None or end.response is not None:
        raise RpcError.of(error_of(end)).with_response(end.response)
    if end.kind is EndKind.REFUSED:
        raise AgentUnavailable(end.detail)
    raise AgentError(unusable_response(end))
