"""Inspection of journalled events before the front sends them.

The checks look at the raw bytes first, so that most streamed events are never parsed again.
"""

from __future__ import annotations

from bridge import jsontext
from bridge.a2a.dialect import AUTH_REQUIRED, INTERRUPTED, kind_of, state_of, task_id_of
from bridge.a2a.fold import with_history
from sidecar.records import Frame

TASK = b'{"task":'
_MESSAGE = b'{"message":'
_NO_MESSAGE = (TASK, b'{"statusUpdate":', b'{"artifactUpdate":')
_AUTH_REQUIRED = AUTH_REQUIRED.encode()


def is_message(event: bytes) -> bool:
    """Returns whether a StreamResponse is a Message, usually without parsing it."""
    if event.startswith(_MESSAGE):
        return True
    return not event.startswith(_NO_MESSAGE) and kind_of(jsontext.parse(event)) == "message"


def joined(messages: list[bytes]) -> bytes:
    """Returns a series of Message events as one: the last, with the parts of all."""
    if len(messages) == 1:
        return messages[0]
    parsed = [jsontext.parse(each)["message"] for each in messages]
    parts = [part for each in parsed for part in each.get("parts") or ()]
    return jsontext.write({"message": {**parsed[-1], "parts": parts}})


def task_of(event: bytes, task_id: str) -> str:
    """Returns the id of the event's task, which differs if the agent answered within another task."""
    return task_id if task_id.encode() in event else task_id_of(jsontext.parse(event)) or task_id


def interrupts(event: bytes) -> bool:
    """Returns whether a blocking send returns at this event, although a stream would stay open."""
    return _AUTH_REQUIRED in event and state_of(jsontext.parse(event)) in INTERRUPTED


def trimmed(frame: Frame, length: int) -> Frame:
    """Trims the history of a Task frame to ``length`` messages. Other frames are returned unchanged."""
    if not frame.event.startswith(TASK):
        return frame
    event = jsontext.parse(frame.event)
    return frame._replace(event=jsontext.write({**event, "task": with_history(event["task"], length)}))
