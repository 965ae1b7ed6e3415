"""The fold from stream events to a Task, so that GetTask returns exactly what a streaming client has built.

The result equals that of the SDK's task manager (a differential test checks this). The cost of an event does not
grow with the task: an append extends the part list and copies nothing.

There are two deliberate differences from SDK 1.3.0. An ``append`` to an unknown artifact creates it, where the SDK
raises and fails the run. Unknown members are preserved: they stay on their status or artifact, and those of an
appended chunk overwrite the artifact's.

A fold keeps references into events (parts, messages, statuses) and mutates only its own containers. An event may
therefore be journalled before or after it is applied, provided that the caller does not modify it.
"""

from __future__ import annotations

from bridge.a2a.protocol.dialect import ENDS_STREAM, SUBMITTED, UNSPECIFIED
from bridge.a2a.protocol.extension import REVIEW
from bridge.a2a.protocol.shapes import ARTIFACT, TASK
from bridge.a2a.task.listing import visible_artifacts
from bridge.jsontext import Json, write


class TaskFold:
    """A Task built incrementally from events.

    Args:
        initial_message: the client's first message. Becomes the history unless the agent streams its own Task.

    Attributes:
        exists: whether an event has created the task.
        unloaded: ``unload`` has dropped content, so the fold cannot give its Task.
    """

    __slots__ = (
        "_added", "_artifacts", "_by_id", "_head", "_history", "_metadata", "_other_members", "_status", "exists",
        "unloaded",
    )  # fmt: skip

    def __init__(self, initial_message: Json | None = None) -> None:
        self.exists = self.unloaded = False
        self._head: Json = {}
        self._other_members: Json = {}
        self._status: Json = {"state": SUBMITTED}
        self._history: list[Json] = [initial_message] if initial_message else []
        self._artifacts: list[Json] = []
        self._by_id: dict[str, Json] = {}
        self._metadata: Json | None = None
        self._added: dict[str | None, tuple[Json, Json]] = {}  # by messageId: the status before and after

    @classmethod
    def from_task(cls, task: Json) -> TaskFold:
        """Creates a fold from a Task object. The fold never modifies that object."""
        fold = cls()
        fold._replace_task(task)
        return fold

    @property
    def state(self) -> str:
        """The task state; UNSPECIFIED if the status has none."""
        return self._status.get("state") or UNSPECIFIED

    @property
    def status(self) -> Json:
        """The current TaskStatus. Read-only."""
        return self._status

    @property
    def metadata(self) -> Json:
        """The task's metadata. Read-only."""
        return self._metadata or {}

    def artifact(self, artifact_id: str) -> Json | None:
        """Returns a read-only, live view of the artifact with this id: later appends appear in it."""
        return self._by_id.get(artifact_id)

    def apply(self, event: Json) -> None:
        """Applies one StreamResponse; a Message changes nothing.

        Args:
            event: an event with public ids. The fold keeps references into it, so it must not be modified later.
        """
        update = event.get("artifactUpdate")
        if update is not None:
            self._create(update)
            self._apply_artifact(update.get("artifact") or {}, bool(update.get("append")))
            return
        update = event.get("statusUpdate")
        if update is not None:
            self._create(update)
            self._apply_status(update)
            return
        task = event.get("task")
        if task is not None:
            self._replace_task(task)

    def add_message(self, message: Json) -> None:
        """Adds a client's follow-up message to the history once, as the SDK does when the follow-up starts.

        The current status's message (the question) moves to the history first.
        """
        message_id = message.get("messageId")
        if any(each.get("messageId") == message_id for each in self._history):
            self._added.pop(message_id, None)
            return
        before = self._status
        self._retire_status_message()
        self._status = {name: value for name, value in self._status.items() if name != "message"}
        self._history.append(message)
        self._added[message_id] = before, self._status

    def withdraw_message(self, message_id: str) -> None:
        """Undoes ``add_message`` for a message that the agent refused. Restores the question that it answered."""
        if message_id not in self._added:
            return
        before, after = self._added.pop(message_id)
        self._history = [each for each in self._history if each.get("messageId") != message_id]
        if self._status is after:
            self._status = before
            self._history = [each for each in self._history if each is not before.get("message")]

    def apply_review_notice(self, notice: Json | None) -> None:
        """Applies the ``notice`` of a ``review`` or ``resolved`` entry. An older sidecar writes none."""
        if notice is None:
            self._drop_review_notice()
        elif "status" in notice:
            before = self._status
            self._apply_status(notice)
            for message_id, (question, after) in self._added.items():  # the agent may yet refuse an answer
                self._added[message_id] = question, self._status if after is before else after
        else:
            self.patch(notice)

    def patch(self, patch: Json) -> None:
        """Applies the additions from the agent's stored Task at the end of a turn (see ``stored.patch_for``)."""
        if "history" in patch:
            self._history = [self._history[each] if isinstance(each, int) else each for each in patch["history"]]
        if "message" in patch:
            self._status = {**self._status, "message": patch["message"]}
        if "metadata" in patch:
            self._metadata = {**(self._metadata or {}), **patch["metadata"]}
        self._other_members = {**self._other_members, **patch.get("members", {})}

    def unload(self) -> None:
        """Drops the history and the artifacts. The fold goes on tracking the status and the metadata."""
        self.unloaded = True
        self._history, self._artifacts, self._by_id = [], [], {}

    def task(self) -> Json:
        """Returns a copy of the current Task, which later events do not affect.

        This copies every part list; ``task_json`` does not.
        """
        task = self._view()
        if "artifacts" in task:
            task["artifacts"] = [_copy_artifact(each) for each in task["artifacts"]]
        if self._history:
            task["history"] = [*self._history]
        if self._metadata is not None:
            task["metadata"] = {**self._metadata}
        return task

    def _view(self) -> Json:
        if self.unloaded:
            raise RuntimeError("the Task's output is unloaded")
        # Shares the fold's containers, so it is valid only until the next event.
        task = {**self._head, "status": self._status}
        if artifacts := visible_artifacts(self._artifacts, self._metadata):
            task["artifacts"] = artifacts
        if self._history:
            task["history"] = self._history
        if self._metadata is not None:
            task["metadata"] = self._metadata
        task.update(self._other_members)
        return task

    def _create(self, update: Json) -> None:
        if not self.exists:
            self.exists = True
            self._head = {"id": update.get("taskId") or "", "contextId": update.get("contextId") or ""}

    def _apply_status(self, update: Json) -> None:
        self._retire_status_message()
        self._status = update.get("status") or {}
        if self._metadata and self.state in ENDS_STREAM:
            self._drop_review_notice()  # the result is then the same for an older sidecar, which never saw it
        metadata = update.get("metadata")
        if metadata:
            self._metadata = self._metadata or {}
            self._metadata.update(metadata)

    def _drop_review_notice(self) -> None:
        if self._metadata and self._metadata.pop(REVIEW, None) and not self._metadata:
            self._metadata = None

    def _retire_status_message(self) -> None:
        message = self._status.get("message")
        if message is not None and REVIEW not in (message.get("metadata") or ()):
            self._history.append(message)

    def _apply_artifact(self, chunk: Json, append: bool) -> None:
        artifact_id = chunk.get("artifactId") or ""
        artifact = self._by_id.get(artifact_id)
        if artifact is None:
            self._by_id[artifact_id] = artifact = _copy_artifact(chunk)
            self._artifacts.append(artifact)
        elif append:
            _extend(artifact, chunk)
        else:
            # The same object stays in the list and in the index.
            artifact.clear()
            artifact.update(_copy_artifact(chunk))

    def _replace_task(self, task: Json) -> None:
        self.exists = True
        self._head = {"id": task.get("id") or "", "contextId": task.get("contextId") or ""}
        self._other_members = {name: value for name, value in task.items() if name not in TASK}
        self._status = task.get("status") or {}
        self._history = [*(task.get("history") or ())]
        self._artifacts = [_copy_artifact(each) for each in task.get("artifacts") or ()]
        self._by_id = {}
        for artifact in self._artifacts:
            self._by_id.setdefault(artifact.get("artifactId") or "", artifact)
        metadata = task.get("metadata")
        self._metadata = None if metadata is None else {**metadata}


def task_json(fold: TaskFold, history_length: int | None = None) -> bytes:
    """Serialises a fold's Task as JSON without copying it first. ``history_length`` is as in ``with_history``."""
    return write(with_history(fold._view(), history_length))  # noqa: SLF001  (the view must not leave this module)


def with_history(task: Json, length: int | None) -> Json:
    """Applies ``historyLength`` (§3.2.4): None keeps all messages, 0 keeps none, n keeps the latest n.

    Args:
        task: not changed.
        length: not negative.

    Returns:
        ``task`` itself if nothing is removed, else a shallow copy with a shorter history.
    """
    history = task.get("history")
    if length is None or not history or len(history) <= length:
        return task
    trimmed = {**task, "history": history[len(history) - length :]}
    if not length:
        del trimmed["history"]
    return trimmed


def _copy_artifact(artifact: Json) -> Json:
    copy = {**artifact, "parts": [*(artifact.get("parts") or ())]}
    metadata = artifact.get("metadata")
    if metadata is not None:
        copy["metadata"] = {**metadata}
    return copy


def _extend(artifact: Json, chunk: Json) -> None:
    parts = chunk.get("parts")
    if parts:
        artifact["parts"].extend(parts)
    metadata = chunk.get("metadata")
    if metadata:
        existing = artifact.get("metadata")
        if existing is None:
            artifact["metadata"] = {**metadata}
        else:
            existing.update(metadata)
    for name in chunk:
        if name not in ARTIFACT:
            artifact[name] = chunk[name]
