"""The messages that the sidecar sends to an agent to start a task, continue it, or resume it after a takeover.

An agent without the durability extension gets the client's original message, as a new task for every run. An agent
with the extension also gets ``/run`` in the metadata, with the checkpoint and the amount of output delivered. It
must not treat a resume as a new message and add the user's turn twice.

The arguments are bodies of journal entries and are never modified.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from bridge.a2a.protocol.extension import RUN, clean, run_metadata
from bridge.a2a.task.ids import IdMap
from bridge.jsontext import Json, parse_request, without_members, write

#: The members of a message that a run may get with other values, each with its other spelling.
_IDS = {
    "taskId": "task_id", "contextId": "context_id", "messageId": "message_id",
    "referenceTaskIds": "reference_task_ids",
}  # fmt: skip
_SECTIONS = frozenset({"configuration", "metadata"})  # empty and absent are the same
_OF_THE_ENTRY = frozenset({"id", "digest", "unary", "headers"})
#: Not forwarded: the sidecar itself delivers webhooks, trims history and decides when to respond.
_NOT_FORWARDED = frozenset({"taskPushNotificationConfig", "historyLength", "returnImmediately"})


@dataclass(frozen=True, slots=True)
class Attempt:
    """The facts about a run that are sent to its agent.

    Attributes:
        number: 1 for the first run.
        fence: the fence number under which the run's output is journalled.
        aware: whether the agent declares the durability extension.
    """

    number: int
    fence: int
    aware: bool


@dataclass(frozen=True, slots=True)
class Progress:
    """A task's earlier progress, for an agent that supports the durability extension.

    Attributes:
        checkpoint: state of the last ``step``, None without one.
        receipts: effect marks so far, oldest first.
        answer: body of the ``input`` entry that answers the question pending at the last step, or None. The
            resumed run has already asked, so it gets this message instead of the original. A step at an unanswered
            question is not resumed: the task waits for its client.
    """

    checkpoint: Any = None
    receipts: Sequence[Json] = ()
    delivered: Json = field(default_factory=dict)
    answer: Json | None = None


def first_message(request: Json, ids: IdMap, attempt: Attempt) -> Json:
    """Builds the SendMessage parameters that start a task at an agent.

    ``request`` has the client's journalled parameters. ``ids`` does not know the agent's task id yet.

    Returns:
        Parameters with the agent's context id, and without a task id, a webhook or client-supplied extension keys.
    """
    return _params(request, ids, attempt, None)


def resume_message(request: Json, ids: IdMap, attempt: Attempt, progress: Progress) -> Json:
    """Builds the SendMessage parameters that run a task again after its run was lost.

    Args:
        request: the client's first parameters as journalled.
        ids: the new run's ids; the agent's task id is still unknown.
        attempt: the run. An agent without the extension always gets the plain original message.
        progress: the state from which an agent with the extension resumes.
    """
    if not attempt.aware:
        return _params(request, ids, attempt, None)
    return _params(progress.answer or request, ids, attempt, progress)


def followup_message(entry: Json, ids: IdMap, attempt: Attempt, progress: Progress | None = None) -> Json:
    """Builds the SendMessage parameters for a follow-up or a replayed answer to the existing run.

    Args:
        entry: body of the ``input`` entry: id, digest, headers?, message, configuration?, metadata?.
        ids: the run's ids; the message names the agent's task.
        attempt: the run.
        progress: the state at the last step, needed because an agent's executor restarts with every turn.
    """
    params = _params(entry, ids, attempt, progress)
    if ids.agent_task:
        params["message"]["taskId"] = ids.agent_task
    if ids.agent_context:
        params["message"]["contextId"] = ids.agent_context
    return params


def as_opening(params: Json, context: str) -> Json:
    """Returns a first message without its context's id, if that is ``TaskRecord.opened_context``.

    An agent that is sent the id would look that conversation up, and not repeat the steps that have opened it.
    """
    if params["message"].get("contextId") != context:
        return params
    return {**params, "message": without_members(params["message"], "contextId")}


def unary_message(params: Json, source: Json) -> Json:
    """Adds the client's own ``returnImmediately`` to the parameters, for a non-streaming SendMessage call.

    Args:
        params: as the functions above return them.
        source: the client's parameters as journalled.
    """
    if "configuration" not in source:
        return params
    waiting = {name: value for name, value in source["configuration"].items() if name == "returnImmediately"}
    return {**params, "configuration": {**params.get("configuration", {}), **waiting}}


def changed_ids(params: Json, source: Json) -> Json | None:
    """Returns the ids in which a message differs from the client's own; None if anything else differs.

    Args:
        params: as the functions above return them.
        source: the client's parameters as journalled.
    """
    message, own = params["message"], source["message"]
    if without_members(message, *_IDS) != without_members(own, *_IDS):
        return None
    if (params.get("metadata") or {}) != (source.get("metadata") or {}):
        return None
    return {name: message.get(name) for name in _IDS if (message.get(name) or None) != (own.get(name) or None)}


def with_ids(body: bytes, ids: Json) -> bytes | None:
    """Returns the body of a client's request with other ids in its message; None if it has no usual shape."""
    request = parse_request(body)
    message = request.get("params", request).get("message")
    if not isinstance(message, dict):
        return None
    for name, value in ids.items():
        message.pop(_IDS[name], None)
        message.pop(name, None)
        if value:
            message[name] = value
    return write(request)


def delivered(task: Json, statuses: int) -> Json:
    """Summarises the output that clients have received: ``{artifacts: {id: {parts, chars}}, statuses}``.

    Args:
        task: the Task as clients see it.
        statuses: the number of status updates shown to them.
    """
    artifacts = {}
    for artifact in task.get("artifacts") or ():
        parts = artifact.get("parts") or ()
        chars = sum(len(part.get("text") or "") for part in parts)
        artifacts[artifact.get("artifactId") or ""] = {"parts": len(parts), "chars": chars}
    return {"artifacts": artifacts, "statuses": statuses}


def _params(source: Json, ids: IdMap, attempt: Attempt, progress: Progress | None) -> Json:
    wanted = without_members(source, *_OF_THE_ENTRY)
    fields = clean({name: value for name, value in wanted.items() if value or name not in _SECTIONS})
    message = without_members(fields["message"], "taskId", "contextId")
    # A task that began with a review shows its id as its context. Its first run got none, so no later one does.
    is_stand_in = ids.public_context == ids.public_task and not fields["message"].get("contextId")
    if context := ids.agent_context or ("" if is_stand_in else ids.public_context):
        message["contextId"] = context
    ids.references_to_agent(message)
    if attempt.aware:
        run = run_metadata(attempt.number, attempt.fence, ids.public_task, _resume(progress))
        message["metadata"] = {**(message.get("metadata") or {}), RUN: run}
    params = {**fields, "message": message}
    if configuration := without_members(fields.get("configuration", {}), *_NOT_FORWARDED):
        params["configuration"] = configuration
    else:
        params.pop("configuration", None)
    return params


def _resume(progress: Progress | None) -> Json | None:
    if progress is None:
        return None
    resume: Json = {"receipts": [*progress.receipts], "delivered": progress.delivered}
    if progress.checkpoint is not None:
        resume["checkpoint"] = progress.checkpoint
    return resume
