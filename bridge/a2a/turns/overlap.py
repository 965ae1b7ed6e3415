"""Detection of events at the start of a subscription that its first Task may already contain.

Servers (including the Python SDK) subscribe to a run's events first and read its Task afterwards. An event in
between arrives twice: inside the Task, and again as an event. Chunks have no ids, so duplicates cannot be
identified with certainty. The caller therefore discards any *possible* duplicate and subscribes again, and the
next Task supplies the content. A false positive costs one more subscription and never loses output.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from bridge.a2a.protocol.dialect import WORKING
from bridge.jsontext import Json, write

WINDOW = 16 << 10
"""The characters of a chunk that are compared. The filter keeps no more of an artifact's beginning and old end."""


class _Excerpt(NamedTuple):
    """An artifact's beginning, and its end from ``WINDOW`` characters before what is new."""

    head: str
    tail: str
    new_at: int


class OverlapFilter:
    """The duplicate check for one subscription.

    Args:
        before: the agent's Task just before the subscription was requested. Its content is too old to be repeated,
            except for one event that may have been in flight.

    Attributes:
        overlap_ended: an event arrived that the first Task cannot contain, so no later event is a duplicate.
    """

    __slots__ = ("_artifacts", "_before", "_earlier_message_ids", "_status", "overlap_ended")

    def __init__(self, before: Json) -> None:
        contents = _artifacts(before)
        self._before = {name: len(content) for name, content in contents.items()}
        self._artifacts = self._excerpts(contents)
        self._earlier_message_ids = _message_ids(before)
        self._status = before.get("status") or {}
        self.overlap_ended = False

    def safe(self, batch: Sequence[Json]) -> int:
        """Returns how many leading events are certainly not duplicates. Call it before rewriting the events."""
        for number, event in enumerate(batch):
            if self.overlap_ended:
                break
            task = event.get("task")
            if task is not None:
                self._artifacts = self._excerpts(_artifacts(task))
                self._earlier_message_ids, self._status = _message_ids(task), task.get("status") or {}
            elif self._may_repeat(event):
                return number
        return len(batch)

    def _excerpts(self, contents: dict[str, str]) -> dict[str, _Excerpt]:
        excerpts = {}
        for name, whole in contents.items():
            known = self._before.get(name, 0)
            excerpts[name] = _Excerpt(whole[:WINDOW], whole[max(0, known - WINDOW) :], min(known, WINDOW))
        return excerpts

    def _may_repeat(self, event: Json) -> bool:
        update = event.get("artifactUpdate")
        if update is not None:
            chunk = _content(update.get("artifact") or {})
            if not chunk:
                return False  # an empty chunk proves nothing about the overlap
            found = self._holds(update, chunk)
        else:
            update = event.get("statusUpdate") or {}
            found = self._is_known_status(update.get("status") or {})
            if found and _only_says_working(update):
                return False  # a repeat does no harm, and some servers send one to every subscriber
        self.overlap_ended = not found
        return found

    def _holds(self, update: Json, chunk: str) -> bool:
        excerpt = self._artifacts.get(update["artifact"].get("artifactId") or "")
        if excerpt is None:
            return False
        if not update.get("append"):
            return excerpt.head.startswith(chunk[:WINDOW])
        return chunk[-WINDOW:] in excerpt.tail[max(0, excerpt.new_at - len(chunk)) :]

    def _is_known_status(self, status: Json) -> bool:
        message = status.get("message")
        if message:
            return message.get("messageId") in self._earlier_message_ids
        return status.get("state") == self._status.get("state") and not self._status.get("message")


def _only_says_working(update: Json) -> bool:
    status = update.get("status") or {}
    return status.get("state") == WORKING and not (status.get("message") or update.get("metadata"))


def _artifacts(task: Json) -> dict[str, str]:
    return {each.get("artifactId") or "": _content(each) for each in task.get("artifacts") or ()}


def _content(artifact: Json) -> str:
    """Concatenates all parts into one string; non-text parts are serialised as JSON."""
    parts = artifact.get("parts") or ()
    return "".join(part["text"] if "text" in part else write(part).decode() for part in parts)


def _message_ids(task: Json) -> frozenset[Any]:
    messages = [*(task.get("history") or ()), (task.get("status") or {}).get("message") or {}]
    return frozenset(each.get("messageId") for each in messages)
