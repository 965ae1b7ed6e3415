"""Generated ids for artifacts that an agent sends without one."""

from __future__ import annotations

from collections.abc import Iterable

from bridge.jsontext import Json

PREFIX = "unnamed-"


class UnnamedArtifacts:
    """Numbers one run's id-less artifacts in order of appearance.

    Numbers make the same artifact get the same id in the stream, in the agent's Task and in a re-run.

    Args:
        known: artifact ids that the run has used already, when a new owner continues to read it.
    """

    def __init__(self, known: Iterable[str] = ()) -> None:
        ids = list(known)
        self._count = sum(each.startswith(PREFIX) for each in ids)
        self._last = ids[-1] if ids else ""

    def name(self, event: Json) -> None:
        """Fills in the missing artifact ids of a StreamResponse. An id-less append continues the last artifact."""
        update = event.get("artifactUpdate")
        if update is not None:
            artifact = update.setdefault("artifact", {})
            if not artifact.get("artifactId"):
                if not (update.get("append") and self._last):
                    self._count += 1
                    self._last = f"{PREFIX}{self._count}"
                artifact["artifactId"] = self._last
            self._last = artifact["artifactId"]
        elif "task" in event:
            unnamed = [each for each in event["task"].get("artifacts") or () if not each.get("artifactId")]
            for number, artifact in enumerate(unnamed, 1):
                artifact["artifactId"] = f"{PREFIX}{number}"
            if len(unnamed) > self._count:
                self._count, self._last = len(unnamed), unnamed[-1]["artifactId"]
