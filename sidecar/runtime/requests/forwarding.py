"""Reads, lists and cancels that the agent answers itself, because it still has the tasks.

The agent gets the client's own request. Its response counts only if it agrees with the journal: a restarted agent
may show a dead run, or another task under the same number.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing, suppress
from dataclasses import replace

from bridge.a2a.auth.access import Answer, TaskAccess, tasks_in
from bridge.a2a.protocol.dialect import AUTH_REQUIRED, CANCELED, ENDS_STREAM, SUBMITTED, state_of
from bridge.a2a.protocol.extension import URI
from bridge.a2a.protocol.faults import ERRORS, A2AFault
from bridge.a2a.protocol.params import PAGE_SIZE_MAX
from bridge.entries import parse_entry
from bridge.jsontext import parse
from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.states import FINAL, State
from bridge.principals import is_authenticated
from bridge.run.rules import CANCEL_GRACE_MS
from sidecar.base.exchange import Relayed
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Caller, Json, ListQuery
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.agent_state.inquiries import Reply
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.lookups import has_ended
from sidecar.runtime.journals.bindings import BindingCache
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requests.access import KNOWN_WAITS_S, AccessControl
from sidecar.runtime.requests.listing import note_listed
from sidecar.runtime.requests.reads import RequestStore, TaskQueries

CATCH_UP_S = 1.5
"""How long a read waits for the journal to have the start or the end of a turn. A poll may take a second."""

_INVALID = {ERRORS[name].jsonrpc for name in ("InvalidRequest", "InvalidParams", "VersionNotSupported")}
_NO_RESPONSE = RunEnd(EndKind.BROKEN)


class Forwarder:
    """Sends clients' requests to the local agent. Each method returns whether the client gets its response."""

    def __init__(  # noqa: PLR0913, PLR0917
        self, agent: LocalAgent, store: RequestStore, hub: StreamHub, credentials: ClientCredentials,
        bindings: BindingCache, ownership: OwnerRegistry, reading: TaskQueries, access: AccessControl,
    ) -> None:  # fmt: skip
        self._agent, self._store, self._hub, self._credentials = agent, store, hub, credentials
        self._bindings, self._ownership, self._queries, self._access = bindings, ownership, reading, access

    async def get(self, task: str, public: str, caller: Caller, headers: Mapping[str, str], own: Relayed) -> bool:
        """Forwards a GetTask for the journal ``task``, whose client has named it ``public``."""
        if (run := await self._run_here(task, public, caller)) is None:
            return False
        answer = await self._send("GetTask", own, headers, KNOWN_WAITS_S)
        if isinstance(answer, RunEnd):
            return _rejects_request(answer)
        if not _is_run(answer, run):
            return False
        shown = state_of({"task": answer})
        seq, text, state = await self._queries.snapshot(task, caller, history_length=0)
        is_ahead = shown != state and (shown in ENDS_STREAM or state == SUBMITTED)
        if is_ahead and run.state is State.RUNNING and state != AUTH_REQUIRED:
            with suppress(TimeoutError):
                async with asyncio.timeout(CATCH_UP_S), aclosing(self._hub.tail(task, seq)) as tail:
                    async for _ in tail:
                        if shown not in ENDS_STREAM:
                            break
            _, text, state = await self._queries.snapshot(task, caller, history_length=0)
        agrees = state in (shown, AUTH_REQUIRED) or {shown, state}.isdisjoint(ENDS_STREAM)
        has_notices = URI.encode() in text
        if not agrees or has_notices or answer.get("contextId") not in (None, "", parse(text).get("contextId")):
            return False
        await self._access.note_accepted(task, run, headers)
        return True

    async def cancel(
        self, task: str, public: str, caller: Caller, headers: Mapping[str, str], own: Relayed, body: Json
    ) -> bool:
        """Forwards a CancelTask. If the agent accepts it, journals it with this ``body``."""
        run = await self._run_here(task, public, caller)
        if run is None or (run.reusable_id and run.state is not State.RUNNING):
            return False
        owner = await self._ownership.own(task)
        if owner is None or owner.journal.handoff.cancel is not None:
            return False
        body = body | {"sent": True}
        with owner.expecting_cancel(body):
            answer = await self._send("CancelTask", own, headers, CANCEL_GRACE_MS / 1000)
        if isinstance(answer, RunEnd):
            is_refusal = answer.kind is EndKind.RPC_FAILURE or answer.refuses_caller or _rejects_request(answer)
            return is_refusal and not answer.busy and answer.error_code != ERRORS["TaskNotFound"].jsonrpc
        if state_of({"task": answer}) in ENDS_STREAM - {CANCELED} and not owner.is_dormant:
            return False  # the journal decides whether the task had ended
        owner.note_canceled(answer)
        with suppress(A2AFault):  # the agent's stream has ended the task already
            await self._ownership.cancel(task, body)
        return True

    async def list(
        self, group: str, query: ListQuery, caller: Caller, headers: Mapping[str, str], own: Relayed
    ) -> bool:
        """Forwards a ListTasks, unless the agent's process lacks a journalled task or has it under other ids."""
        process, store = self._agent.process, self._store
        if is_authenticated(caller.principal) or await self._access.has_closed_groups():
            return False
        views, total, more = await store.list_tasks(replace(query, page_size=PAGE_SIZE_MAX), caller, 0)
        if more is not None:
            since = replace(query, page_size=1, status_after_ms=max(process.since, query.status_after_ms or 0))
            if (await store.list_tasks(since, caller, 0))[1] < total:
                return False
        for view in views:
            bound = await self._bindings.of(view.task_id, ended=has_ended(view))
            is_at_process = self._agent.has_had(bound) and bound.context in ("", view.context_id)
            if not is_at_process or bound.task != (bound.named or public_id(view.task_id)):
                return False
        answer = await self._send("ListTasks", own, headers, KNOWN_WAITS_S)
        if isinstance(answer, RunEnd):
            return _rejects_request(answer)
        count = answer.get("totalSize", len(tasks_in(answer)) if "tasks" in answer else 0)
        has_credentials = bool(self._credentials.secrets_of(headers))
        await note_listed(store, group, has_credentials=has_credentials)
        return has_credentials or not isinstance(count, int) or count >= total

    async def judges_answer(self, task: str, public: str, caller: Caller, headers: Mapping[str, str]) -> bool:
        """Returns whether a later message skips the access check, which could spend a single-use credential."""
        if not (self._access.agent_decides and self._agent.link.ready and self._credentials.secrets_of(headers)):
            return False
        run = await self._run_here(task, public, caller)
        if run is None or run.state is not State.SUSPENDED:
            return False
        first = await self._store.entries(task, 0, 1)
        return bool(first) and self._credentials.may_be_same_caller(parse_entry(first[0]), headers)

    async def _run_here(self, task: str, public: str, caller: Caller) -> TaskAccess | None:
        """Returns the facts of a caller's task if the local agent has its run under the public id."""
        creator = await self._access.owners.creator(task)
        await self._ownership.requirement.check()
        if (
            creator is None
            or Caller(creator.tenant, creator.principal) != caller
            or self._access.is_closed(creator)
        ):
            return None
        run = await self._access.owners.current(task, creator)
        is_followed = run.state in (State.RUNNING, State.SUSPENDED) or run.state in FINAL
        return run if is_followed and (run.endpoint, run.agent_task) == (self._agent.endpoint, public) else None

    async def _send(self, method: str, own: Relayed, headers: Mapping[str, str], limit_s: float) -> Json | RunEnd:
        """Returns the agent's answer, or a failure after ``limit_s``, so that the journal answers instead."""
        with suppress(TimeoutError):
            async with fair_timeout(limit_s):
                return await self._agent.link.relay(method, own, headers)
        return _NO_RESPONSE


def _is_run(task: Json, run: TaskAccess) -> bool:
    """Returns whether a Task is the run's. If its id may be reused, its context or first message must match."""
    found = tasks_in(task).get(run.agent_task)
    return run.is_run(found) and not (run.reusable_id and found is not None and not any(found))


def _rejects_request(end: RunEnd) -> bool:
    """Returns whether the agent objects to the request itself, and not to its task or its caller."""
    is_missing = Reply.of_failure(end).answer is Answer.MISSING and "task" in end.detail.lower()
    return (end.error_code in _INVALID or end.status in (402, 415, 422)) and not is_missing
