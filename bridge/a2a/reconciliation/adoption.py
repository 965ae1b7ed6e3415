"""Conversion of a task that began before the sidecar was installed into journal entries.

The only source is the agent's Task object. Its history is converted message by message, so the entries fold to the
same Task as the agent's. A re-run then finds the client's earlier answers and does not ask for them again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from bridge.a2a.protocol import extension
from bridge.a2a.protocol.dialect import INPUT_REQUIRED, SUBMITTED, WORKING, status_event
from bridge.a2a.protocol.shapes import normalise_task
from bridge.a2a.reconciliation.outcomes import drafts
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.task.ids import IdMap
from bridge.a2a.task.statuses import is_bare
from bridge.errors import IdConflict
from bridge.journal import Draft, Kind
from bridge.jsontext import Json, write
from bridge.lifecycle.envelope import ADOPTED_KIND, digest_of_message
from bridge.lifecycle.handoff import Handoff

USER, AGENT = "ROLE_USER", "ROLE_AGENT"


class AdoptedTask(NamedTuple):
    """The journal content derived from an agent's Task.

    Attributes:
        message: the client's first message; None if the history is incomplete.
        entries: the entries that follow the claim: the binding to the existing run, and its output so far.
    """

    message: Json | None
    context: str
    entries: list[Draft]


def adopt_task(task_id: str, task: Json, endpoint: str) -> AdoptedTask:
    """Converts an agent's Task object into journal entries.

    ``task`` is the agent's response to a request for ``task_id``, and is changed in place.

    Raises:
        A2AFault: the response is not a valid Task.
        IdConflict: the Task has a different id.
    """
    normalise_task(task)
    if task.get("id") != task_id:
        raise IdConflict(f"the agent was asked for task {task_id!r} but returned task {task.get('id')!r}")
    extension.take({"task": task})
    context = task.get("contextId") or ""
    IdMap(task_id, context, task_id, context).task_to_public(task)
    history, status = task.get("history") or [], task.get("status") or {}
    first, later = (history[0], history[1:]) if _is_complete_history(history) else (None, [])
    bound = {"endpoint": endpoint, "task": task_id, "context": context}
    first_bound = Draft(Kind.BOUND, write({**bound, "fresh": True}))
    later_bound = Draft(Kind.BOUND, write({**bound, "fresh": False}))
    run = RunReconciler(ShownOutput(), fresh=True)
    opening = {**task, "status": {"state": SUBMITTED}} | ({"history": [first]} if first else {})
    entries = [first_bound, *drafts(run.receive({"task": opening}))]
    for message, state in _turns(later):
        if message["role"] == USER:
            digest = digest_of_message({"message": message})
            body = {"message": message, "id": message["messageId"], "digest": digest}
            run.shown.apply(Kind.INPUT, body)
            entries += [Draft(Kind.INPUT, write(body)), later_bound]
        else:
            entries += drafts(run.receive(status_event(task_id, context, {"state": state, "message": message})))
    if later or not is_bare(status):
        entries += drafts(run.receive(status_event(task_id, context, status)))
    return AdoptedTask(first, context, entries)


def adopted_from(handoff: Handoff) -> str:
    """Returns the agent's endpoint if the task was adopted and is still on its original run, else ""."""
    bound, kind = handoff.binding, handoff.dispatched.get("intent", Json()).get("kind")
    return bound.endpoint if kind == ADOPTED_KIND and bound.task == handoff.task_id else ""


def _is_complete_history(history: Sequence[Json]) -> bool:
    """Whether a history starts with a client message, and every message has a known role and a unique id."""
    ids = {each.get("messageId") for each in history}
    has_unique_ids = None not in ids and len(ids) == len(history)
    roles_known = all(each.get("role") in (USER, AGENT) for each in history)
    return bool(history) and history[0].get("role") == USER and roles_known and has_unique_ids


def _turns(messages: Sequence[Json]) -> list[tuple[Json, str]]:
    """Pairs each message with a task state. A message that precedes a client message counts as a question."""
    answered = {at - 1 for at, each in enumerate(messages) if each["role"] == USER}
    return [(each, INPUT_REQUIRED if at in answered else WORKING) for at, each in enumerate(messages)]
