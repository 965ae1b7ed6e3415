"""What a front has to know of a journalled event before it passes it on: read off its bytes where that is enough.

The failure it prevents: every streamed event parsed once more, for a question whose answer is nearly always no.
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
    """Whether a StreamResponse is a lone Message, without parsing it in the ordinary case."""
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
    """The task that an event is about: another one where the agent has answered a message within that."""
    return task_id if task_id.encode() in event else task_id_of(jsontext.parse(event)) or task_id


def interrupts(event: bytes) -> bool:
    """Whether a blocking send returns at this event although a stream stays open."""
    return _AUTH_REQUIRED in event and state_of(jsontext.parse(event)) in INTERRUPTED


def trimmed(frame: Frame, length: int) -> Frame:
    """A frame whose Task, if it is one, has no more history than the client asked for."""
    if not frame.event.startswith(TASK):
        return frame
    event = jsontext.parse(frame.event)
    return frame._replace(event=jsontext.write({**event, "task": with_history(event["task"], length)}))
