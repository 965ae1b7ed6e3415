"""Lookup of the agent's ids for the context and the other tasks that a message refers to.

When a message names only a context, the agent decides whether it starts a task or continues one that waits in that
context, and its first event shows which. If the agent continues a task that the client already knows, the message
is moved to that task's journal and the client's stream is redirected there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import NamedTuple

from bridge.a2a.dialect import TERMINAL_STATES
from bridge.envelope import MessageKey, digest_of_message, key_hash
from bridge.handoff import Handoff
from bridge.jsontext import write
from bridge.push import setting
from sidecar.errors import StoreError
from sidecar.records import Caller, Json, KeyRow, ListQuery, TaskView
from sidecar.runtime.node import Node
from sidecar.runtime.onbehalf import HEADERS

KNOWN_MOST = 20
HOMES_MOST = 3
LOOK_S = 5.0
"""Timeout of a lookup. Only an overloaded machine reaches it, and even there a wrong id is worse than a wait."""


class Context(NamedTuple):
    """The local agent's view of a client's context.

    Attributes:
        name: the agent's own context id; "" if it has none or uses the client's.
        tasks: maps the agent's id to the public id, for the context's unfinished tasks.
        known: maps the public id to the agent's id, for all tasks that were looked up.
        views: the newest tasks of the context, wherever they ran; None if the store did not answer.
    """

    name: str = ""
    tasks: Mapping[str, str] = {}
    known: Mapping[str, str] = {}
    views: Sequence[TaskView] | None = ()


async def context_of(node: Node, handoff: Handoff, caller: Caller) -> Context:
    """Looks up the other tasks in the first message's context. Returns an empty result on a timeout or error."""
    named = handoff.dispatched.get("context")
    if not named:
        return Context()
    try:
        async with asyncio.timeout(LOOK_S):
            views, _, _ = await node.store.list_tasks(ListQuery(named, page_size=KNOWN_MOST), caller, 0)
            name, tasks, known = "", dict[str, str](), dict[str, str]()
            for view in views:
                ended = view.task_state in TERMINAL_STATES
                if view.task_id == handoff.task_id or (ended and name):
                    continue
                bound = await node.bindings.of(node.store, view.task_id, ended=ended)
                if bound.task and bound.endpoint == node.endpoint:
                    name, known[view.task_id] = name or bound.context, bound.task
                    if not ended:
                        tasks[bound.task] = view.task_id
            return Context(name, tasks, known, views)
    except (StoreError, TimeoutError):
        return Context(views=None)


async def home_of(node: Node, context: str | None, caller: Caller) -> str:
    """Returns the name of the other ready sidecar whose agent ran the context's newest task.

    An agent may keep a conversation in memory, so it should get the next task too. Returns "" if that sidecar is
    this one, if there is none, or if the lookup fails. Any agent will do then, as after a crash.
    """
    if not context or node.observes:
        return ""
    try:
        async with asyncio.timeout(LOOK_S):
            sessions = await node.store.sessions.list()
            living = node.alive(sessions)
            fit = {row.name for row in living if row.ready and not row.draining and row.group == node.group}
            if not fit - {node.name}:
                return ""
            names = {row.session: row.name for row in sessions}
            views, _, _ = await node.store.list_tasks(ListQuery(context, page_size=HOMES_MOST), caller, 0)
            for view in views:
                row = await node.store.handoff_row(view.task_id)
                if row is not None and (name := names.get(row.owner, "")) in fit:
                    return "" if name == node.name else name
    except (StoreError, TimeoutError):
        pass
    return ""


async def referred(node: Node, handoff: Handoff, caller: Caller) -> Mapping[str, str]:
    """Maps the public ids in the messages' ``referenceTaskIds`` to the local agent's ids.

    Omits tasks that this agent did not run, tasks of other callers, and lookups that time out.
    """
    bodies = (*reversed(handoff.inputs), handoff.dispatched["intent"]["inputs"])
    said = [(body.get("message") or {}).get("referenceTaskIds") or () for body in bodies]
    named = dict.fromkeys(task for each in said for task in each if task != handoff.task_id)
    known: dict[str, str] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(LOOK_S):
            for task in [*named][:KNOWN_MOST]:
                with suppress(StoreError):
                    known |= await _here(node, task, caller)
    return known


async def _here(node: Node, task: str, caller: Caller) -> Mapping[str, str]:
    view = await node.store.view(task)
    if view is None or (view.tenant, view.principal) != (caller.tenant, caller.principal):
        return {}
    bound = await node.bindings.of(node.store, task, ended=view.task_state in TERMINAL_STATES)
    return {task: bound.task} if bound.task and bound.endpoint == node.endpoint else {}


async def hand_on(node: Node, handoff: Handoff, caller: Caller, task: str) -> Json:
    """Moves a handoff's first message to another task, whose run at the agent has already received it.

    Returns:
        The task and position at which the answer continues, for the handoff's last entry.

    Raises:
        StoreError: the other task's inbox could not be written.
    """
    params = handoff.dispatched["intent"]["inputs"]
    message, digest = params["message"], digest_of_message(params)
    row = await node.store.handoff_row(task)
    key = key_hash(MessageKey(caller.tenant, caller.principal, task, message["messageId"]))
    body: Json = {**params, "id": message["messageId"], "digest": digest}
    if said := handoff.dispatched.get(HEADERS):
        body[HEADERS] = said
    given = {"input": body, "key": asdict(KeyRow(key, 0, task, digest, False)), "given": True}
    for receiver in handoff.push.receivers.values() if handoff.push else ():
        id_ = task if receiver.id == handoff.task_id else receiver.id
        await node.store.inbox_put(task, "push", write(setting(id_, receiver.host, receiver.sealed)))
    await node.store.inbox_put(task, "input", write(given))
    node.kick.set()
    # Nothing follows the tip of a task that has ended meanwhile, so it is shown from its beginning.
    return {"task": task, "after": row.voter.tip.seq if row and not row.terminal else 0}
