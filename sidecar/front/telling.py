"""Ownership metadata for clients that activated the durability extension.

The task's current owner is added to the metadata of a Task, of a stream's first event, and of the first event
after a change of owner. Other clients get the journalled bytes unchanged, at no extra cost.
"""

from __future__ import annotations

from bridge import jsontext
from bridge.a2a.extension import STATUS, URI
from bridge.a2a.holder import NOBODY, Holder
from sidecar.front.frames import task_of
from sidecar.records import Frame, Json
from sidecar.serving import Tasks


class Teller:
    """Adds one task's owner to the answers for one client.

    Args:
        tasks: the runtime.
        task_id: the public task id.
        extensions: the extension URIs that the client activated.
    """

    __slots__ = ("_asked", "_fence", "_task_id", "_tasks", "_told")

    def __init__(self, tasks: Tasks, task_id: str, extensions: tuple[str, ...]) -> None:
        self._tasks, self._task_id = tasks, task_id
        self._asked = URI in extensions
        self._fence = -1
        self._told: Holder | None = None

    async def task(self, task: bytes) -> bytes:
        """Returns the Task, with its owner added if the client activated the extension."""
        if not self._asked:
            return task
        self._told = await self._tasks.holder(self._task_id)
        if self._told == NOBODY:
            return task
        return jsontext.write(_with(jsontext.parse(task), self._told))

    async def frames(self, batch: list[Frame]) -> list[Frame]:
        """Returns the events, with the owner added to the first one and after each change."""
        if not self._asked:
            return batch
        return [each if each.fence == self._fence else await self._frame(each) for each in batch]

    async def _frame(self, frame: Frame) -> Frame:
        self._fence = frame.fence
        holder = await self._tasks.holder(task_of(frame.event, self._task_id))
        if holder in (self._told, NOBODY):
            return frame
        event = jsontext.parse(frame.event)
        if "message" in event:  # a Message has no task, and so no owner
            return frame
        self._told = holder
        event = {kind: _with(update, holder) for kind, update in event.items()}
        return frame._replace(event=jsontext.write(event))


def _with(told: Json, holder: Holder) -> Json:
    return {**told, "metadata": {**(told.get("metadata") or {}), STATUS: holder.status()}}
