"""What the agent knows of contexts and tasks that a message names beside the one that it belongs to.

Only the agent decides whether a message with a context alone begins a task or belongs to one that waits there; its
first answer tells. Nothing is guessed before. Where it names a task that the client knows already, the message is
handed to that one, and whoever waits for its answer is led there. This file must not know how a task is followed.
The failures it prevents: a task that waits for ever because its answer went to another one, and an agent that
loses the thread because it calls a conversation, or an earlier task, something else than its client does.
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
"""Nobody waits so long but on a machine that is short of everything: a wrong name would be worse there, too."""


class Context(NamedTuple):
    """What the agent beside this sidecar knows of a client's context.

    Attributes:
        name: the agent's own, "" where it has none, or the client's.
        tasks: of the tasks there that have not ended, the agent's id and the public one.
        known: of all tasks there that were looked at, the public id and the agent's.
        views: the newest tasks of the context, wherever they ran; None if the store did not answer.
    """

    name: str = ""
    tasks: Mapping[str, str] = {}
    known: Mapping[str, str] = {}
    views: Sequence[TaskView] | None = ()


async def context_of(node: Node, handoff: Handoff, caller: Caller) -> Context:
    """Look at the other tasks of the context that a first message names; nothing is known that takes too long."""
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
    """Name of the other sidecar whose agent had the newest task of a context, as long as it takes new ones.

    An agent may remember a conversation: who has it goes on with it. "" where that is this sidecar or nobody, and
    where finding out fails: then any agent will do, as after a death.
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
    """What the agent calls the tasks that a handoff's messages refer to: of each public id its own.

    Left out are tasks that it does not have, those of other callers, and what takes too long.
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
    """Give the first message of a handoff to another task, whose run at the agent has it already.

    Returns:
        Where that goes on: what the handoff's last entry says.

    Raises:
        StoreError: it could not be handed on.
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
    # Nothing follows the tip of a task that has ended meanwhile: that one is shown from its beginning.
    return {"task": task, "after": row.voter.tip.seq if row and not row.terminal else 0}
