"""One artifact of a re-run, compared incrementally with the copy that clients hold.

The artifact *repeats* the shown content until it has reproduced all of it. It is then *live*, and its chunks pass
through. An artifact with different content has *diverged* and is held back until it can replace the shown one in a
single event. ``artifact_reconciler`` pairs the artifacts and decides which events to show.
"""

from __future__ import annotations

from bridge.a2a.reconciliation.cut import CutArtifact
from bridge.a2a.reconciliation.shown import ShownArtifact
from bridge.a2a.task.artifact import Artifact, same_head
from bridge.a2a.task.content import ContentMatcher
from bridge.jsontext import Json


class RerunArtifact(Artifact):
    """An artifact as the current run has produced it.

    Attributes:
        agent: the running agent's id for it.
        live: it has caught up with the shown artifact and shares its content object; further chunks are new.
        match: the comparison with the shown content; None if it is live or has a lower replace count.
    """

    __slots__ = ("agent", "live", "match", "public")

    def __init__(self, public: str, agent: str, chunk: Json, *, last: bool, count: int = 0) -> None:
        super().__init__(chunk, last=last, count=count)
        self.public = public
        self.agent = agent
        self.live = False
        self.match: ContentMatcher | None = None

    @classmethod
    def at_cut(cls, cut: CutArtifact, known: ShownArtifact) -> RerunArtifact:
        """Restores the artifact as the run had it at the last committed checkpoint."""
        parts = cut.parts()
        artifact = cls(cut.public, cut.agent, {**cut.head, "parts": parts}, last=cut.closed, count=cut.count)
        artifact.catch_up(known, parts)
        if artifact.equals_shown(known) and artifact.count >= known.count:
            artifact.join(known)
        return artifact

    @classmethod
    def as_shown(cls, public: str, agent: str, known: ShownArtifact) -> RerunArtifact:
        """Creates a live artifact that equals the shown one."""
        artifact = cls(public, agent, known.head, last=known.closed, count=known.count)
        artifact.join(known)
        return artifact

    def catch_up(self, known: ShownArtifact, parts: list[Json], *, from_start: bool = True) -> list[Json]:
        """Continues the comparison with the shown artifact.

        Args:
            known: the shown artifact.
            parts: the added parts, or the whole content if ``from_start``.
            from_start: restart the comparison with these parts.

        Returns:
            The parts beyond the shown content.
        """
        if from_start:
            self.match = ContentMatcher(known.content) if self.count >= known.count else None
        return [] if self.match is None else self.match.feed(parts)

    def join(self, known: ShownArtifact) -> None:
        """Marks the artifact as live. From now on it shares the shown artifact's content object."""
        self.live = True
        self.content = known.content
        self.match = None

    @property
    def complete(self) -> bool:
        """Whether the re-run has reproduced all of the artifact's content that clients have seen."""
        return self.match is not None and self.match.complete

    @property
    def must_replace(self) -> bool:
        """Whether this artifact must replace the shown one now: it has diverged, and is longer or finished."""
        if self.match is None or not self.match.diverged:
            return False
        return self.closed or self.match.longer_by > 0

    def equals_shown(self, known: ShownArtifact) -> bool:
        """Whether the shown artifact has the same content, metadata and name."""
        return same_head(self.head, known.head) and (self.live or self.content.equals(known.content))

    def to_json(self) -> Json:
        """Returns the artifact as one JSON object with its public id."""
        return {"artifactId": self.public, **self.head, "parts": [*self.content.parts]}

    def item(self, known: ShownArtifact) -> Json:
        """Returns the artifact's item in a step's position (see ``cut``)."""
        item: Json = {"public": self.public, "count": self.count}
        if self.agent != self.public:
            item["agent"] = self.agent
        if not same_head(self.head, known.head):
            item["head"] = self.head
        if self.closed != known.closed:
            item["closed"] = self.closed
        if self.live:
            return item
        if self.match is not None and not self.match.diverged:
            item["place"] = [*self.match.position]
        elif self.match is not None or not self.content.equals(known.content):
            item["parts"] = [*self.content.parts]
        return item
