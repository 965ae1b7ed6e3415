"""The selection and order of the artifacts that a Task lists after a re-run.

A2A has no event that deletes or moves an artifact. A stream can only empty one, so the sidecar marks the emptied
artifact as withdrawn, and names the final order on the terminal status. The Tasks that it serves follow both.
"""

from __future__ import annotations

from bridge.a2a.protocol.extension import ORDER, WITHDRAWN
from bridge.jsontext import Json


def is_withdrawn(artifact: Json) -> bool:
    """Whether an artifact, or its head, was emptied because the current run did not make it."""
    return WITHDRAWN in (artifact.get("metadata") or ())


def visible_artifacts(artifacts: list[Json], metadata: Json | None) -> list[Json]:
    """Returns the artifacts that are not withdrawn, in the order given by the Task's metadata."""
    visible = [each for each in artifacts if not is_withdrawn(each)]
    if metadata and ORDER in metadata:
        places = {public: place for place, public in enumerate(metadata[ORDER])}
        visible.sort(key=lambda each: places.get(each.get("artifactId") or "", len(places)))
    return visible
