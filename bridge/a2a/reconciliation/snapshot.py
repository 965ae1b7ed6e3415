"""Conversion of a running agent's Task snapshot into the artifact events that the sidecar has missed.

The sidecar receives whole Tasks after reattaching, and when it polls an agent that cannot stream. A Task is
compared with the current run's output, not with the shown output; the resulting events are then reconciled as
usual. A Task may be older than the stream, so content that it lacks is ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from bridge.a2a.protocol.extension import CONTINUES
from bridge.a2a.reconciliation.cut import CutArtifact
from bridge.a2a.task.artifact import Artifact, changed_metadata, extended_head, head_of, same_head
from bridge.a2a.task.content import ContentMatcher
from bridge.jsontext import Json


class ArtifactState(NamedTuple):
    """A run's state of one artifact.

    Attributes:
        now: the artifact as the run has produced it so far, or None.
        carried: the artifact at the cut; None if this run created it.
    """

    now: Artifact | None
    carried: CutArtifact | None


def artifact_differences(task: Json, state_of_artifact: Callable[[Json], ArtifactState]) -> Iterator[Json]:
    """Yields the artifact events that turn a run's output so far into the artifacts of a Task.

    Args:
        task: a Task object whose artifacts have the agent's ids.
        state_of_artifact: returns the run's state of an artifact. Called lazily, once for each artifact.

    Yields:
        StreamResponse objects.
    """
    ids = {"taskId": task.get("id") or "", "contextId": task.get("contextId") or ""}
    for artifact in task.get("artifacts") or ():
        now, carried = state_of_artifact(artifact)
        update = _difference(_full_artifact(artifact, carried), now)
        if update is not None:
            yield {"artifactUpdate": {**ids, **update}}


def _full_artifact(artifact: Json, carried: CutArtifact | None) -> Json:
    # If the agent resumed inside an artifact, its server stores only the remainder. Prepend the part from the
    # cut.
    metadata = artifact.get("metadata") or {}
    if CONTINUES not in metadata:
        return artifact
    own = {name: value for name, value in metadata.items() if name != CONTINUES}
    rest = {**artifact, "metadata": own}
    if carried is None:
        return rest
    head = extended_head(carried.head, rest)
    return {
        "artifactId": artifact["artifactId"],
        **head,
        "parts": [*carried.parts(), *(artifact.get("parts") or ())],
    }


def _difference(artifact: Json, produced: Artifact | None) -> Json | None:
    whole = {"artifact": artifact}
    if produced is None:
        return whole
    match = ContentMatcher(produced.content)
    beyond = match.feed(artifact.get("parts") or [])
    if match.diverged:
        return whole
    if not match.complete:
        return None
    head = head_of(artifact)
    changed = changed_metadata(head, produced.head)
    chunk: Json = {"artifactId": artifact.get("artifactId") or "", "parts": beyond}
    if changed:
        chunk["metadata"] = changed
    if not same_head(extended_head(produced.head, chunk), head):
        return whole
    return {"artifact": chunk, "append": True} if beyond or changed else None
