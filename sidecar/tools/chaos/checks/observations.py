"""The tasks as clients saw them: an independent fold of events, and each task's progress over time."""

from __future__ import annotations

from typing import Any

from sidecar.tools.chaos.history import Json, Op, Record

# -----------------------------------------------------------------------------------------------------------------
# A minimal fold of events into a Task, following the A2A specification.
#
# It is independent of the product's fold, so that a bug there cannot hide from the checker.


TERMINAL = frozenset({"COMPLETED", "FAILED", "CANCELED", "REJECTED"})
REVIEW = "urn:dhp:a2a:durable-handoff:v1/review"
"""Marks the sidecar's own message that a task waits for a review. That message enters no history."""


class ClientView:
    """A client's view of a task after a sequence of events.

    Attributes:
        texts: each artifact's full text, by artifact id.
        names: each artifact's name, by artifact id.
        messages: (message id, text) of each of the agent's status messages, in order.
        state: the task state without its prefix.
    """

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}
        self.names: dict[str, str] = {}
        self.messages: list[tuple[str, str]] = []
        self.state = ""

    def apply(self, event: Json) -> None:
        """Applies one StreamResponse."""
        if task := event.get("task"):
            history = [each for each in task.get("history", []) if each["role"] == "ROLE_AGENT"]
            self.messages = [(each["messageId"], text_of(each)) for each in history]
            self._status(task["status"])
            artifacts = {each["artifactId"]: each for each in task.get("artifacts", [])}
            self.texts = {name: text_of(each) for name, each in artifacts.items()}
            self.names = {name: each.get("name", "") for name, each in artifacts.items()}
        elif update := event.get("statusUpdate"):
            self._status(update["status"])
        elif update := event.get("artifactUpdate"):
            artifact = update["artifact"]
            name = artifact["artifactId"]
            self.texts[name] = (self.texts.get(name, "") if update.get("append") else "") + text_of(artifact)
            self.names[name] = artifact.get("name") or self.names.get(name, "")

    def _status(self, status: Json) -> None:
        self.state = state_of(status)
        if (message := status.get("message")) and REVIEW not in message.get("metadata", {}):
            self.messages.append((message["messageId"], text_of(message)))

    @property
    def by_name(self) -> list[tuple[str, str]]:
        """The artifacts as sorted (name, text) pairs."""
        return sorted((self.names[each], text) for each, text in self.texts.items())

    @property
    def size(self) -> tuple[int, int, bool]:
        """The task's progress: the number of status messages, the artifacts' length and whether it has ended."""
        return len(self.messages), sum(map(len, self.texts.values())), self.state in TERMINAL

    @property
    def comparable(self) -> tuple[Any, ...]:
        """The parts of the view on which any two clients of the same task must agree."""
        return (
            self.state,
            self.messages,
            sorted((each, self.names[each], text) for each, text in self.texts.items()),
        )


def text_of(content: Json) -> str:
    """Returns the text of a message or an artifact."""
    return "".join(part.get("text", "") for part in content.get("parts", []))


def state_of(status: Json) -> str:
    """Returns a status's state without its prefix."""
    return str(status["state"]).removeprefix("TASK_STATE_")


def terminal(event: Json) -> str:
    """Returns an event's terminal state, or "" if the event is not terminal."""
    status = (event.get("statusUpdate") or event.get("task") or {}).get("status")
    state = state_of(status) if status else ""
    return state if state in TERMINAL else ""


# -----------------------------------------------------------------------------------------------------------------
# Clients' observations of task progress over time, for the invariants about timing and order.


def view_from_task(task: Json) -> ClientView:
    """Returns the ``ClientView`` built from a single Task object."""
    fold = ClientView()
    fold.apply({"task": task})
    return fold


def terminals(record: Record) -> dict[str, float]:
    """Returns the time at which a stream first showed each task's terminal event."""
    return {
        task: min(t for op in ops for t, _, event in op.frames if terminal(event))
        for task, ops in record.streams.items()
        if any(terminal(event) for op in ops for _, _, event in op.frames)
    }


def observations_of(record: Record, task: str) -> list[tuple[float, float, tuple[int, int, bool], Op]]:
    """Returns (request time, response time, progress, operation) for every observation of a task."""
    found = []
    for op in record.streams.get(task, []):
        if "task" not in op.frames[0][2]:
            continue
        fold = ClientView()
        for index, (t, _, event) in enumerate(op.frames):
            fold.apply(event)
            # Only a snapshot is a read: a send starts at the task's beginning, and later frames may lag.
            read = index == 0 and op.method == "SubscribeToTask"
            found.append((op.started_at if read else -1.0, t, fold.size, op))
    gets = record.gets.get(task, [])
    return found + [(op.started_at, op.ended_at, view_from_task(op.end["answer"]).size, op) for op in gets]
