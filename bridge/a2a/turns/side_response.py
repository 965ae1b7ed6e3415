"""The agent's response to a client message that arrives while the task is still running.

Most agents respond within the running task. Some start a new task for every message, and others return a single
Message. The client sees all of this output under the public task id. The public task continues until the last of
the agent's tasks has ended, so an earlier terminal status or question is shown as a working status.
"""

from __future__ import annotations

from bridge.a2a.protocol.dialect import (
    ENDS_STREAM,
    FINAL,
    WORKING,
    body_of,
    state_of,
    status_event,
    status_of,
    task_id_of,
)
from bridge.a2a.task.ids import IdMap
from bridge.jsontext import Json


class SideResponse:
    """One response that runs alongside the task's main run.

    Args:
        run: the ids of the main run.
    """

    __slots__ = ("_ended", "_ids", "_is_separate_task", "_run")

    def __init__(self, run: IdMap) -> None:
        self._run = run
        self._ids = IdMap(run.public_task, run.public_context)
        self._ids.others = run.others
        self._is_separate_task: bool | None = None
        self._ended = False

    @property
    def at_work(self) -> str:
        """The agent's id of the separate task that is still running for this response, or ""."""
        return self._ids.agent_task if self._is_separate_task and not self._ended else ""

    def take(self, event: Json) -> Json | None:
        """Converts an event of the response into the event that clients see.

        Args:
            event: a StreamResponse from the agent; may be changed in place.

        Returns:
            The event with public ids; None if it belongs to the main run, whose own stream delivers it.

        Raises:
            IdConflict: the response names a third task.
        """
        if self._is_separate_task is None:
            known = ("", self._run.agent_task, self._run.public_task)
            self._is_separate_task = "message" in event or task_id_of(event) not in known
        if not self._is_separate_task:
            return None
        self._ids.to_public(event)
        if "message" in event:
            self._ended = True
            status = {"state": WORKING, "message": event["message"]}
            return status_event(self._run.public_task, self._run.public_context, status)
        self._ended = state_of(event) in ENDS_STREAM
        return mark_working(event)

    def follow(self) -> None:
        """Makes this response's task the main run. Called when the main run ends first."""
        self._run.agent_task, self._run.agent_context = self._ids.bound()
        self._is_separate_task = False


def mark_working(event: Json) -> Json:
    """Changes a terminal or input-required status to working, in place, and returns the event."""
    status = status_of(event)
    body_of(event).pop(FINAL, None)
    if status is not None and status.get("state") in ENDS_STREAM:
        status["state"] = WORKING
    return event
