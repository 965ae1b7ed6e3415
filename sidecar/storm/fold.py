"""A minimal fold of events into a Task, following the A2A specification.

It is independent of the product's fold, so that a bug there cannot hide from the checker.
"""

from __future__ import annotations

from typing import Any

Json = dict[str, Any]
TERMINAL = frozenset({"COMPLETED", "FAILED", "CANCELED", "REJECTED"})


class Folded:
    """A client's view of a task after a sequence of events.

    Attributes:
        texts: each artifact's full text, by artifact id.
        names: each artifact's name, by artifact id.
        said: (message id, text) of each of the agent's status messages, in order.
        state: the task state without its prefix.
        letters: the total length of all artifacts.
        replaced: how often an existing artifact was replaced.
        loose: how many chunks were appended to an unknown artifact.
    """

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}
        self.names: dict[str, str] = {}
        self.said: list[tuple[str, str]] = []
        self.state = ""
        self.replaced = self.loose = 0
        self.letters = 0

    def apply(self, event: Json) -> None:
        """Applies one StreamResponse."""
        if task := event.get("task"):
            history = [each for each in task.get("history", []) if each["role"] == "ROLE_AGENT"]
            self.said = [(each["messageId"], text_of(each)) for each in history]
            self._status(task["status"])
            artifacts = {each["artifactId"]: each for each in task.get("artifacts", [])}
            self.texts = {name: text_of(each) for name, each in artifacts.items()}
            self.names = {name: each.get("name", "") for name, each in artifacts.items()}
            self.letters = sum(map(len, self.texts.values()))
        elif update := event.get("statusUpdate"):
            self._status(update["status"])
        elif update := event.get("artifactUpdate"):
            artifact = update["artifact"]
            name = artifact["artifactId"]
            appended = bool(update.get("append"))
            self.loose += appended and name not in self.texts
            self.replaced += not appended and name in self.texts
            before = self.texts.get(name, "")
            self.texts[name] = (before if appended else "") + text_of(artifact)
            self.letters += len(self.texts[name]) - len(before)
            self.names[name] = artifact.get("name") or self.names.get(name, "")

    def _status(self, status: Json) -> None:
        self.state = state_of(status)
        if message := status.get("message"):
            self.said.append((message["messageId"], text_of(message)))

    @property
    def by_name(self) -> list[tuple[str, str]]:
        """The artifacts as sorted (name, text) pairs."""
        return sorted((self.names[each], text) for each, text in self.texts.items())

    @property
    def size(self) -> tuple[int, int, bool]:
        """The task's progress: the number of status messages, the artifacts' length and whether it has ended."""
        return len(self.said), self.letters, self.state in TERMINAL

    @property
    def whole(self) -> tuple[Any, ...]:
        """Everything that two readers of the same task must agree on."""
        return self.state, self.said, sorted((each, self.names[each], text) for each, text in self.texts.items())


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
