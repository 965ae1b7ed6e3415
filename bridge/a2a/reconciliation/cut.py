"""The cut: a run's output position at its last committed checkpoint, from which the next run starts.

A run's position can differ from the output that clients have seen: a re-run may checkpoint while it is still
repeating, or while it holds back a difference. The run therefore writes its position into the step entry. The
position refers to the shown output at that point in the journal, and must be resolved there. Otherwise a third run
would start from the second run's state but from the first run's output.

The position, as JSON::

    {"same": true, "pending"?: question}             a first run: its output equals the shown output
    {"status": n, "used": [question…], "pending"?: question, "artifacts": [item…]}
    item = {"public", "count", "agent"?, "head"?, "closed"?} with at most one of
           {"place": [runs, chars]}    the content is a prefix of the shown content
           {"parts": [part…]}          the content differs and is held back
    defaults: content, head and closed as shown; the agent's id equals the public id

Questions are numbered in the order in which they were asked.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from bridge.a2a.task.content import Content, ContentPosition
from bridge.jsontext import Json


@dataclass(frozen=True, slots=True)
class CutArtifact:
    """One of a run's artifacts, as it was at the last committed checkpoint (the cut).

    Attributes:
        count: the number of times the run had replaced it.
        head: all members except id and parts.
        closed: whether its last chunk had arrived.
        source: content of which the run's content is a prefix. It stays one, because content is append-only.
        take: the length of that prefix, as a number of parts or as a position.
    """

    public: str
    agent: str
    count: int
    head: Json
    closed: bool
    source: Content
    take: int | ContentPosition

    def parts(self) -> list[Json]:
        """Returns the artifact's parts as the run had produced them at the checkpoint."""
        if isinstance(self.take, ContentPosition):
            return self.source.before(self.take)
        return self.source.parts[: self.take]


@dataclass(frozen=True, slots=True)
class Cut:
    """The last committed checkpoint, with the run's position at that time.

    Attributes:
        state: the agent's checkpoint state.
        receipts: receipts of the effects since the previous step.
        status: how many of the shown statuses (excluding rewound ones) the run had emitted.
        used: numbers of the questions that the run had asked, or whose answers had been replayed to it.
        pending: number of the question at which the run was waiting.
        artifacts: the artifacts that the run had produced.
    """

    state: Any
    receipts: Sequence[Any]
    status: int
    used: tuple[int, ...]
    pending: int | None
    artifacts: tuple[CutArtifact, ...]


class _Shown(Protocol):
    """The part of ``ShownOutput`` that a position refers to."""

    artifacts: dict[str, Any]
    questions: list[Any]
    statuses: list[Json]


def read_cut(shown: _Shown, state: Any, receipts: Sequence[Any], position: Json) -> Cut:
    """Resolves a step's position against the output shown at the time of its commit."""
    if position.get("same"):
        artifacts = tuple(
            CutArtifact(
                public, each.agents[-1], each.count, each.head, each.closed, each.content, len(each.content.parts)
            )
            for public, each in shown.artifacts.items()
        )
        used = tuple(range(len(shown.questions)))
        return Cut(state, receipts, len(shown.statuses), used, position.get("pending"), artifacts)
    artifacts = tuple(_read_item(shown, item) for item in position["artifacts"])
    return Cut(state, receipts, position["status"], tuple(position["used"]), position.get("pending"), artifacts)


def _read_item(shown: _Shown, item: Json) -> CutArtifact:
    public = item["public"]
    known = shown.artifacts[public]
    source: Content = known.content
    take: int | ContentPosition = len(source.parts)
    if "place" in item:
        runs, chars = item["place"]
        take = ContentPosition(runs, chars)
    elif "parts" in item:
        source = Content(item["parts"])
        take = len(source.parts)
    return CutArtifact(
        public,
        str(item.get("agent", public)),
        item["count"],
        item.get("head", known.head),
        item.get("closed", known.closed),
        source,
        take,
    )
