"""Lookup of the agent's ids for the context and the other tasks that a message refers to.

When a message names only a context, the agent decides whether it starts a task or continues one that waits in
that context, and its first event shows which. If the agent continues a task that the client already knows, the
message is moved to that task's journal and the client's stream is redirected there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from typing import NamedTuple, Protocol

from bridge.a2a.protocol.dialect import TERMINAL_STATES
from bridge.jsontext import write
from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.envelope import MessageKey, digest_of_message, key_hash
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.push import setting
from bridge.lifecycle.states import State
from bridge.principals import is_authenticated
from sidecar.base.errors import StoreError
from sidecar.base.ports import EntryReader, Inbox, TaskCatalog
from sidecar.base.records import REPLY_KEYS_MAX, Caller, Json, KeyRow, ListQuery, TaskView
from sidecar.runtime.agent_state.contexts import private_id, reply_key, usable_context
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.task_ids import journal_of, was_named_for
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.bindings import Binding, BindingCache
from sidecar.runtime.journals.credentials import HEADERS

BINDING_LOOKUPS_MAX = 20
RESTORED_TASKS_MAX = REPLY_KEYS_MAX
_PAGE_SIZE = 100


class AgentContext(NamedTuple):
    """The local agent's view of a client's context.

    Attributes:
        name: the agent's own context id; "" if it has none or uses the client's.
        tasks: maps the agent's id to the journal's id, for the context's unfinished tasks.
        known: maps the public id to the agent's id, for all tasks that were looked up.
        views: the newest tasks of the context, wherever they ran; None if the store did not answer.
        unproved: the newest of its tasks that the caller may not see and the agent's process has not had, or "".
    """

    name: str = ""
    tasks: Mapping[str, str] = {}
    known: Mapping[str, str] = {}
    views: Sequence[TaskView] | None = ()
    unproved: str = ""


Visibility = Callable[[Sequence[TaskView], Handoff, bool], Awaitable[list[TaskView]]]
"""Filters tasks down to those that the handoff's caller may see; see ``AccessControl.related``."""


class ContextLookup:
    """Finds the other tasks of a conversation, and the local agent's ids for them."""

    def __init__(
        self, env: Environment, agent: LocalAgent, store: TaskCatalog, bindings: BindingCache, related: Visibility
    ) -> None:
        self._env, self._agent, self._store = env, agent, store
        self.bindings, self._related = bindings, related

    async def context_of(self, handoff: Handoff, caller: Caller) -> AgentContext:
        """Looks up the other tasks in the first message's context. The result is empty if the store fails."""
        named = handoff.dispatched.get("context")
        if not named:
            return AgentContext()
        is_private = is_authenticated(caller.principal)
        try:
            found = await self._newest(named, caller, BINDING_LOOKUPS_MAX, int(self._env.config.restores))
            asks_agent = handoff.attempts > 1 or not await self._are_in_place(found, handoff)
            views = await self._related(found, handoff, asks_agent)
            name, tasks, known = "", dict[str, str](), dict[str, str]()
            for view in views:
                ended = has_ended(view)
                if view.task_id == handoff.task_id or (ended and name):
                    continue
                bound = await self.bindings.of(view.task_id, ended=ended)
                if bound.endpoint == self._agent.endpoint and (bound.task or not view.listed):
                    name = name or bound.context
                    known |= await self._local_binding(view, bound)
                    if not ended:
                        tasks[bound.task] = view.task_id
            if not name and (own := await usable_context(self._store, caller, named)) != named:
                name = own
            return AgentContext(name, tasks, known, views, await self._unproved(handoff.task_id, found, views))
        except StoreError:
            return AgentContext(private_id(caller, named) if is_private else "", views=None)

    async def _are_in_place(self, views: Sequence[TaskView], handoff: Handoff) -> bool:
        """Returns whether the agent has the newest of a context's other tasks as its client knows it.

        The message then needs nothing from the sidecar, which must not spend its credentials on a question.
        """
        view = next((each for each in views if each.task_id != handoff.task_id), None)
        if view is None or not has_ended(view):
            return False
        bound = await self.bindings.of(view.task_id, ended=True)
        is_whole = not (bound.forgotten or bound.splices) and bound.context in ("", handoff.context)
        return is_whole and self._agent.has_had(bound)

    async def tasks_in(self, context: str, handoff: Handoff, caller: Caller) -> Sequence[TaskView]:
        """Returns the caller's newest tasks and replies in a context, newest first. Raises the store's errors."""
        return await self._related(await self.all_in(context, caller), handoff, True) if context else ()

    async def all_in(self, context: str, caller: Caller) -> Sequence[TaskView]:
        """Like ``tasks_in``, with the tasks of credentials that are not proved to be the caller's."""
        return await self._newest(context, caller, RESTORED_TASKS_MAX, RESTORED_TASKS_MAX) if context else ()

    async def _unproved(self, own: str, views: Sequence[TaskView], visible: Sequence[TaskView]) -> str:
        process = self._agent.process
        for view in views if len(visible) < len(views) else ():
            bound = await self.bindings.of(view.task_id, ended=has_ended(view))
            if view.task_id != own and view in visible and bound.process == process.id:
                break  # that turn has met the loss, and passes its notice on
            if (
                view not in visible
                and view.task_id not in process.rehearsed
                and bound.process not in ("", process.id)
            ):
                return view.task_id
        return ""

    async def _newest(self, context: str, caller: Caller, tasks_max: int, replies_max: int) -> list[TaskView]:
        query = ListQuery(context, page_size=min(tasks_max, _PAGE_SIZE))
        views, _, after = await self._store.list_tasks(query, caller, 0)
        while after is not None and len(views) < tasks_max:
            page, _, after = await self._store.list_tasks(replace(query, page_after=after), caller, 0)
            views = [*views, *page]
        rows = await self._store.keys(reply_key(caller, context)) if replies_max else []
        replies: list[TaskView] = []
        for task in dict.fromkeys(row.task_id for row in sorted(rows, key=lambda row: -row.generation)):
            if len(replies) < replies_max and (view := await self._store.view(task)) and view.state == State.REPLY:
                replies.append(view)
        return sorted([*views, *replies], key=lambda each: -each.status_at) if replies else [*views]

    async def own_view(self, task: str, handoff: Handoff, caller: Caller) -> TaskView | None:
        """Returns a task's row if the task is the caller's own. Raises the store's errors."""
        view = await self._store.view(await journal_of(self._store, task))
        return view if view is not None and await self._is_callers(view, handoff, caller) else None

    async def stable_context(self, handoff: Handoff, context: str, caller: Caller) -> str:
        """Returns an id for a public context that every agent can be given. Raises the store's errors."""
        named = handoff.dispatched.get("context")
        return await usable_context(self._store, caller, named) if named else context or handoff.task_id

    async def referenced_tasks(self, handoff: Handoff, caller: Caller) -> Mapping[str, str]:
        """Maps the public ids in the messages' ``referenceTaskIds`` to the local agent's ids.

        Omits tasks that this agent did not run, tasks of other callers, and lookups that fail. The agent
        cannot separate authenticated callers. For them, every id that may be another caller's becomes one that the
        agent does not know. The result also has the ended task that the first message continues.
        """
        named = references_of(handoff)
        known = {task: private_id(caller, task) for task in named if is_authenticated(caller.principal)}
        with suppress(StoreError):
            if (earlier := handoff.dispatched.get("follows")) and (view := await self._store.view(earlier)):
                known |= await self._local_binding(view)
        for task in named[:BINDING_LOOKUPS_MAX]:
            with suppress(StoreError):
                view = await self._store.view(await journal_of(self._store, task))
                if view is not None and await self._is_callers(view, handoff, caller):
                    known.pop(task, None)
                    known |= await self._local_binding(view)
                elif view is None and await was_named_for(self._store, task, caller):
                    known.pop(task, None)
        return known

    async def accepted_at(self, task: str) -> int:
        """Returns the time at which a task's first message was journalled, or 0 if the journal is gone."""
        first = await self._store.entries(task, 0, 1, 1)
        return first[0].at if first else 0

    async def begun_before(self, views: Sequence[TaskView], at_ms: int) -> list[TaskView]:
        """Returns the tasks whose first message came before a time. Raises the store's errors."""
        return [each for each in views if await self.accepted_at(each.task_id) < at_ms]

    async def _is_callers(self, view: TaskView, handoff: Handoff, caller: Caller) -> bool:
        return Caller(view.tenant, view.principal) == caller and bool(await self._related([view], handoff, True))

    async def _local_binding(self, view: TaskView, bound: Binding | None = None) -> Mapping[str, str]:
        bound = bound or await self.bindings.of(view.task_id, ended=has_ended(view))
        task = bound.task if bound.endpoint == self._agent.endpoint else ""
        process = self._agent.process
        if view.task_id in process.rehearsed and not (process.id and bound.process == process.id):
            task, _ = process.rehearsed[view.task_id]
        return {bound.named or public_id(view.task_id): task} if task else {}


def references_of(handoff: Handoff) -> list[str]:
    """Returns the other tasks that a task's messages name, the newest message's first."""
    inputs = (each for each in reversed(handoff.inputs) if not handoff.was_refused(each))
    bodies = (*inputs, handoff.dispatched["intent"]["inputs"])
    reference_lists = [(body.get("message") or {}).get("referenceTaskIds") or () for body in bodies]
    return [*dict.fromkeys(task for each in reference_lists for task in each if task != handoff.public)]


def has_ended(view: TaskView) -> bool:
    """Returns whether a task has ended, or was answered with a Message."""
    return view.task_state in TERMINAL_STATES or view.state == State.REPLY


class InboxStore(EntryReader, Inbox, Protocol):
    """The store operations that read journals and use their inboxes."""


async def redirect_first_message(
    store: InboxStore, sweep_requested: asyncio.Event, handoff: Handoff, caller: Caller, task: str
) -> Json:
    """Moves a handoff's first message to another task, whose run at the agent has already received it.

    Returns:
        The task and position at which the answer continues, for the handoff's last entry.

    Raises:
        StoreError: the other task's inbox could not be written.
    """
    params = handoff.dispatched["intent"]["inputs"]
    message, digest = params["message"], digest_of_message(params)
    row = await store.handoff_row(task)
    key = key_hash(MessageKey(caller.tenant, caller.principal, task, message["messageId"]))
    body: Json = {**params, "id": message["messageId"], "digest": digest}
    if sealed_headers := handoff.dispatched.get(HEADERS):
        body[HEADERS] = sealed_headers
    item = {"input": body, "key": asdict(KeyRow(key, 0, task, digest, False)), "given": True}
    for receiver in handoff.push.receivers.values() if handoff.push else ():
        id_ = task if receiver.id == handoff.task_id else receiver.id
        await store.inbox_put(task, "push", write(setting(id_, receiver.host, receiver.sealed)))
    await store.inbox_put(task, "input", write(item))
    sweep_requested.set()
    # Nothing follows the tip of a task that has ended meanwhile, so it is shown from its beginning.
    return {"task": task, "after": row.voter.tip.seq if row and not row.terminal else 0}
