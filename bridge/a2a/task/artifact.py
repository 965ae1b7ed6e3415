"""One artifact, folded from its chunks. Used both for the clients' copy and for a run's own copy.

The rules are those of the Task fold: ``append`` adds parts and merges metadata, and any other chunk replaces the
artifact. Reconciliation also needs two facts that a Task lacks: the replace count, and whether the last chunk
came.
"""

from __future__ import annotations

from typing import Any

from bridge.a2a.protocol.extension import URI
from bridge.a2a.protocol.shapes import ARTIFACT
from bridge.a2a.task.content import Content, changed_members, same_json
from bridge.jsontext import Json

_EMPTY: tuple[Any, ...] = (None, "", {}, [])


class Artifact:
    """An artifact that grows by chunks.

    Attributes:
        content: its parts. A replacement creates a new object, so existing references keep the old content.
        head: all members except id and parts. Never changed in place.
        count: the number of times it has been replaced.
        closed: whether its last chunk has arrived.
    """

    __slots__ = ("closed", "content", "count", "head")

    def __init__(self, chunk: Json, *, last: bool, count: int = 0) -> None:
        self.count = count
        self.replace(chunk, last=last)

    def replace(self, chunk: Json, *, last: bool) -> None:
        """Replaces the artifact with this chunk. The caller updates ``count``."""
        self.content = Content(chunk.get("parts") or ())
        self.retitle(chunk, last=last)

    def append(self, chunk: Json, *, last: bool) -> None:
        """Appends a chunk to the artifact."""
        parts = chunk.get("parts")
        if parts:
            self.content.extend(parts)
        self.annotate(chunk, last=last)

    def retitle(self, chunk: Json, *, last: bool) -> None:
        """Applies a replacing chunk's members other than its parts."""
        self.head = head_of(chunk)
        self.closed = last

    def annotate(self, chunk: Json, *, last: bool) -> None:
        """Applies an appended chunk's members other than its parts."""
        if last:
            self.closed = True
        for name in chunk:
            if name == "metadata" or name not in ARTIFACT:
                self.head = extended_head(self.head, chunk)
                return


def head_of(artifact: Json) -> Json:
    """Returns an artifact's head: all members except id and parts."""
    return {name: value for name, value in artifact.items() if name not in ("artifactId", "parts")}


def extended_head(head: Json, chunk: Json) -> Json:
    """Returns the head after an appended chunk: metadata is merged, name and description are kept."""
    extended = {**head, **{name: value for name, value in chunk.items() if name not in ARTIFACT}}
    metadata = chunk.get("metadata")
    if metadata:
        extended["metadata"] = {**(head.get("metadata") or {}), **metadata}
    return extended


def same_head(one: Json, other: Json) -> bool:
    """Whether two artifacts have equivalent heads (all members except id and parts).

    Null and empty members count as absent. Metadata of the durability extension describes a run and is ignored.
    """
    return same_json(_visible_head(one), _visible_head(other))


def changed_metadata(head: Json, known: Json) -> Json:
    """Returns the metadata of ``head`` that is missing from ``known`` or has a different value there."""
    return changed_members(_metadata_without_marks(known), _metadata_without_marks(head))


def _visible_head(head: Json) -> Json:
    members = {name: value for name, value in head.items() if value not in _EMPTY}
    if "metadata" in members:
        members["metadata"] = _metadata_without_marks(head)
        if not members["metadata"]:
            del members["metadata"]
    return members


def _metadata_without_marks(head: Json) -> Json:
    return {name: value for name, value in (head.get("metadata") or {}).items() if not name.startswith(URI)}
