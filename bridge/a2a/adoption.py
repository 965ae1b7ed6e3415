"""A task that its agent had before there was a sidecar, told as the journal that it would have had.

The agent's Task object is all there is. Its history is a conversation: what the client said first, what the agent
answered, what it was told then. Told entry by entry it gives the same Task as the agent's own, and a run that has
to begin again finds the answers that were given before and asks nobody twice. This file must not know who asked
for the task or who will own it. The failure it prevents: a task that is lost with its agent because its client
began it an hour too early.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from bridge.a2a import extension
from bridge.a2a.dialect import INPUT_REQUIRED, SUBMITTED, WORKING
from bridge.a2a.ids import IdMap
from bridge.a2a.outcomes import drafts
from bridge.a2a.reconcile import Run
from bridge.a2a.shapes import settle_task
from bridge.a2a.shown import Shown
from bridge.a2a.statuses import is_bare
from bridge.envelope import ADOPTED_KIND, digest_of_message
from bridge.errors import IdConflict
from bridge.handoff import Handoff
from bridge.journal import Draft, Kind
from bridge.jsontext import write

Json = dict[str, Any]

USER, AGENT = "ROLE_USER", "ROLE_AGENT"


class Adopted(NamedTuple):
    """What an agent's Task says of its past.

    Attributes:
        message: the client's message that began it, None where the history does not go back that far.
        context: its context id.
        entries: what follows the claim: the run that is there, and what it has led to.
    """

    message: Json | None
    context: str
    entries: list[Draft]


def adopted(task_id: str, task: Json, endpoint: str) -> Adopted:
    """Tell a Task object of an agent as a journal.

    Args:
        task_id: that the agent was asked for.
        task: its answer; changed in place.
        endpoint: the agent's address, for the ``bound`` entries.

    Raises:
        A2AFault: it is no Task.
        IdConflict: it is another one.
    """
    settle_task(task)
    if task.get("id") != task_id:
        raise IdConflict(f"the agent was asked for task {task_id!r} and answers with {task.get('id')!r}")
    extension.take({"task": task})
    context = task.get("contextId") or ""
    IdMap(task_id, context, task_id, context).task_to_public(task)
    said, status = task.get("history") or [], task.get("status") or {}
    first, later = (said[0], said[1:]) if _is_whole(said) else (None, [])
    bound = {"endpoint": endpoint, "task": task_id, "context": context}
    begun = Draft(Kind.BOUND, write({**bound, "fresh": True}))
    again = Draft(Kind.BOUND, write({**bound, "fresh": False}))
    run = Run(Shown(), fresh=True)
    opening = {**task, "status": {"state": SUBMITTED}} | ({"history": [first]} if first else {})
    entries = [begun, *drafts(run.receive({"task": opening}))]
    for message, state in _turns(later):
        if message["role"] == USER:
            digest = digest_of_message({"message": message})
            body = {"message": message, "id": message["messageId"], "digest": digest}
            run.shown.apply(Kind.INPUT, body)
            entries += [Draft(Kind.INPUT, write(body)), again]
        else:
            entries += drafts(run.receive(_update(task_id, context, {"state": state, "message": message})))
    if later or not is_bare(status):
        entries += drafts(run.receive(_update(task_id, context, status)))
    return Adopted(first, context, entries)


def adopted_from(handoff: Handoff) -> str:
    """The endpoint of the agent whose run from before the sidecar a task still is; "" for every other task."""
    bound, kind = handoff.bound or {}, handoff.dispatched.get("intent", {}).get("kind")
    return bound.get("endpoint", "") if kind == ADOPTED_KIND and bound.get("task") == handoff.task_id else ""


def _is_whole(history: Sequence[Json]) -> bool:
    """Whether a history goes back to the client's first message, and can be told message by message."""
    ids = {each.get("messageId") for each in history}
    told = all(each.get("role") in (USER, AGENT) for each in history)
    return (
        bool(history) and history[0].get("role") == USER and told and None not in ids and len(ids) == len(history)
    )


def _turns(messages: Sequence[Json]) -> list[tuple[Json, str]]:
    """Messages and the state in which each was said: what a client answered was a question."""
    answered = {at - 1 for at, each in enumerate(messages) if each["role"] == USER}
    return [(each, INPUT_REQUIRED if at in answered else WORKING) for at, each in enumerate(messages)]


def _update(task: str, context: str, status: Json) -> Json:
    return {"statusUpdate": {"taskId": task, "contextId": context, "status": status}}
