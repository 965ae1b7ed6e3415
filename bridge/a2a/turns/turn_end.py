"""Detection of the end of an agent's turn in its stream.

By the specification, a terminal status, a question or a Message is the last event of a stream. Some agents send
more: the result after ``completed``, or one Message per sentence. A journal takes nothing after its terminal
entry, so such an event is held back until the stream closes or falls silent, and later events go ahead of it.

In A2A 0.3, input-required with ``final: false`` is interim. Some agents report progress that way, and others ask
their questions that way. It ends the turn only if the agent then closes the stream.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.a2a.protocol.dialect import (
    ENDS_STREAM,
    INPUT_REQUIRED,
    TERMINAL_STATES,
    WORKING,
    body_of,
    context_id_of,
    final_of,
    state_of,
    status_of,
    task_id_of,
    without_final,
)
from bridge.a2a.task.statuses import same_message
from bridge.jsontext import Json

INTERIM = "interim"
"""Marks a Message event that does not end the turn."""

CLOSING = "closing"
"""Marks the event that stands for the close of a stream after an interim input-required."""

BRIEF_WAIT_S = 0.05
"""The wait for more events after a question or task-less Message: such streams often stay open as clients wait."""

WAIT_S = 1.0
NO_RESULT_WAIT_S = 3.0
MESSAGE_SILENCE_S = 300.0
"""A stream that has only carried Messages and never closes counts as complete after this much silence."""


def closing_event(agent_task: str) -> Json:
    """Returns the event that turns the interim input-required which clients see into the turn's question."""
    return {"statusUpdate": {"taskId": agent_task, "status": {"state": INPUT_REQUIRED}}, CLOSING: True}


class TurnEnd:
    """Filters one stream so that the event that ends the turn comes last.

    Args:
        has_task: the client has already been shown a Task.
        public_task: the public task id, which some agents adopt.
        agent_task: the agent's id of the task if the stream must be about it; "" if its first event decides.

    Attributes:
        has_task: as given, or the stream has begun a task.
        has_result: the stream has carried an artifact, a Message, or an ending with a message.
        looks_complete: its last event was a whole artifact, a Message, or a status marked ``final``.
        artifact_ids: the ids of the artifacts that it has updated.
        dropped: the number of statuses that followed the ending and carried nothing new.
    """

    def __init__(self, *, has_task: bool, public_task: str = "", agent_task: str = "") -> None:
        self.has_task, self._public_task, self._agent_task = has_task, public_task, agent_task
        self._held_event: Json | None = None
        self.has_result = self.looks_complete = self._has_artifact = False
        self.artifact_ids: set[str] = set()
        self.dropped = 0

    @property
    def holds(self) -> bool:
        """Whether the filter is holding back an event that may end the turn."""
        return self._held_event is not None

    @property
    def ended(self) -> bool:
        """Whether the agent has sent a terminal status."""
        return self._held_event is not None and state_of(self._held_event) in TERMINAL_STATES

    @property
    def wait_s(self) -> float | None:
        """How long to wait for the next event before calling ``release``; None for no limit."""
        if self._held_event is None:
            return MESSAGE_SILENCE_S if self.has_result and not self.has_task else None
        if not self.has_task or state_of(self._held_event) == INPUT_REQUIRED:
            return BRIEF_WAIT_S
        return WAIT_S if self._has_artifact else NO_RESULT_WAIT_S

    def feed(self, events: Sequence[Json]) -> list[Json]:
        """Takes the next events of the stream and returns those that can be journalled now."""
        ready: list[Json] = []
        for event in events:
            update = event.get("artifactUpdate")
            if update is not None and self._held_event is None and self._agent_task:
                self._note_artifact(update)
                ready.append(event)
            elif self._is_foreign(event):
                ready.append(event)  # the relay drops and counts it
            else:
                self._feed_one(event, ready)
        return ready

    def release(self, *, closed: bool) -> Json | None:
        """Returns the event that was held back, if any.

        Args:
            closed: the agent has closed the stream in an orderly way. Otherwise neither a Message nor an interim
                input-required ends the turn.
        """
        pending, self._held_event = self._held_event, None
        if pending is None:
            return None
        if closed:
            return without_final(pending) if final_of(pending) is False else pending
        if "message" in pending:
            pending[INTERIM] = True
        return pending

    def _is_foreign(self, event: Json) -> bool:
        """Some agents make up an id for every update. As in the relay, another task's event names a context."""
        task_id, names_context = task_id_of(event), bool(context_id_of(event))
        if names_context or "task" in event:
            self._agent_task = self._agent_task or task_id
        return names_context and task_id not in ("", self._agent_task, self._public_task)

    def _note_artifact(self, update: Json) -> None:
        self.has_task = self.has_result = self._has_artifact = True
        self.looks_complete = bool(update.get("lastChunk", not update.get("append")))
        self.artifact_ids.add(str((update.get("artifact") or {}).get("artifactId")))

    def _feed_one(self, event: Json, ready: list[Json]) -> None:
        body, state = body_of(event), state_of(event)
        if "artifactUpdate" in event:
            self._note_artifact(body)
        elif "message" in event:
            self.has_result = self.looks_complete = True
        else:
            self.has_task = True
            self.looks_complete = final_of(event) is True and state not in ENDS_STREAM
            answers = state in ENDS_STREAM and "message" in body["status"]
            self._has_artifact = self._has_artifact or bool(body.get("artifacts"))
            self.has_result = self.has_result or answers or self._has_artifact
        pending = self._held_event
        restates = pending is not None and "task" in event and state == state_of(pending)
        if pending is not None and (self.ended or (restates and final_of(pending) is not False)):
            self._held_event = self._merge(pending, event, ready)
            return
        if (released := self.release(closed=False)) is not None:
            ready.append(released)
        if "message" in event or state in ENDS_STREAM:
            self._held_event = event
        else:
            ready.append(event)

    def _merge(self, end: Json, late: Json, ready: list[Json]) -> Json:
        """Moves an event that followed the ending ahead of it, and returns the ending with its original state."""
        if "artifactUpdate" in late:
            ready.append(late)
            return end
        status, late_status = body_of(end)["status"], status_of(late) or {}
        message = late.get("message") or late_status.get("message")
        if message is not None and not same_message(message, status.get("message")):
            if "message" in late or late_status.get("state") == status["state"]:
                message, status["message"] = status.get("message"), message
            if message is not None:
                ready.append({"statusUpdate": {"status": {"state": WORKING, "message": message}}})
        elif "task" not in late:
            self.dropped += 1
        if "task" not in late:
            return end
        task = {**(end.get("task") or {}), **late["task"], "status": status}
        if metadata := body_of(end).get("metadata"):
            task["metadata"] = {**metadata, **task.get("metadata", {})}
        return {"task": task}
