"""Reconciliation of a re-run's artifacts with the shown artifacts.

Each chunk is mapped to its public artifact, even if the new agent uses a different id. Repeated content is
suppressed, additional content is shown, and different content is held back and replaces the artifact once. No
artifact is shown under two ids, no text is shown twice, and differing text from two runs is never mixed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from bridge.a2a.protocol.extension import ORDER, WITHDRAWN
from bridge.a2a.reconciliation.artifact_matcher import ArtifactMatcher
from bridge.a2a.reconciliation.cut import CutArtifact
from bridge.a2a.reconciliation.narration import Narration, Narrations
from bridge.a2a.reconciliation.outcomes import Outcome, Rewind, Show
from bridge.a2a.reconciliation.shown import ShownArtifact, ShownOutput
from bridge.a2a.task.artifact import Artifact, changed_metadata, extended_head, head_of, same_head
from bridge.a2a.task.content import Content, ContentMatcher, rest_of, text_of
from bridge.a2a.task.listing import is_withdrawn
from bridge.jsontext import Json


class RerunArtifact(Artifact):
    """An artifact as the current run has produced it.

    The artifact *repeats* the shown content until it has reproduced all of it. It is then *live*, and its chunks
    pass through. An artifact with different content has *diverged* and is held back until it can replace the shown
    one in a single event. ``ArtifactReconciler`` pairs the artifacts and decides which events to show.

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


class ArtifactReconciler:
    """Compares the current run's artifacts with the artifacts that clients have seen.

    Args:
        shown: advanced by every outcome that is returned.
        narrations: the text of the rounds that the run skips.

    Attributes:
        artifacts: this run's artifacts by public id, in the order in which it produced them.
    """

    __slots__ = ("_in_order", "_narrations", "_pairing", "_public", "_shown", "artifacts")

    def __init__(self, shown: ShownOutput, narrations: Narrations) -> None:
        self._shown, self._narrations = shown, narrations
        self.artifacts: dict[str, RerunArtifact] = {}
        self._public: dict[str, str] = {}
        for each in shown.cut.artifacts if shown.cut else ():
            self._adopt(RerunArtifact.at_cut(each, shown.artifacts[each.public]))
        for public, agent in shown.own.items():
            if not is_withdrawn(shown.artifacts[public].head):
                self._adopt(RerunArtifact.as_shown(public, agent, shown.artifacts[public]))
        # The journal does not record when a run made an artifact that it only repeated.
        self._in_order = not shown.own
        self._pairing = ArtifactMatcher(shown.artifacts, self.artifacts)

    def _adopt(self, rerun: RerunArtifact) -> None:
        before = self.by_agent_id(rerun.agent)
        if before is not None and before.public != rerun.public:  # it was moved later: see _move_away
            del self.artifacts[before.public]
        if rerun.public in self.artifacts:
            del self._public[self.artifacts[rerun.public].agent]
        self.artifacts[rerun.public] = rerun
        self._public[rerun.agent] = rerun.public

    def by_agent_id(self, agent: str) -> RerunArtifact | None:
        """Returns this run's artifact with the given agent id, or None."""
        return self.artifacts[self._public[agent]] if agent in self._public else None

    @property
    def caught_up(self) -> bool:
        """Whether this run has repeated or replaced every shown artifact."""
        return all(
            self.artifacts[public].live if public in self.artifacts else is_withdrawn(known.head)
            for public, known in self._shown.artifacts.items()
        )

    def needs_content(self, update: Json) -> bool:
        """Whether an artifact update is compared with earlier content even though the run has ``caught_up``."""
        agent = (update.get("artifact") or {}).get("artifactId") or ""
        if agent in self._public or not agent:
            return not update.get("append")
        return agent in self.artifacts

    def update(self, event: Json) -> list[Outcome]:
        """Reconciles an artifact event from the agent and returns its outcomes.

        Args:
            event: StreamResponse; the artifact's id is the agent's.
        """
        update = event["artifactUpdate"]
        chunk = update.get("artifact") or {}
        agent = chunk.get("artifactId") or ""
        moved: list[Outcome] = []
        if agent not in self._public:
            if agent in self.artifacts:
                moved = self._move_away(self.artifacts[agent])
                self._public[agent] = agent
            else:
                paired = self._pairing.claim(chunk)
                self._public[agent] = self._unused_id(agent) if paired is None else paired
        return [*moved, *self._update(self._public[agent], agent, update)]

    def _unused_id(self, agent: str) -> str:
        public, number = agent, 1
        while public in self._shown.artifacts:
            number += 1
            public = f"{agent}-{number}"
        return public

    def _move_away(self, guessed: RerunArtifact) -> list[Outcome]:
        """Undoes a wrong pairing: the agent has used the public id itself, so its ids are stable across runs."""
        self._pairing.note_stable(guessed.public)
        paired = self._pairing.claim_by_id(guessed.agent)
        public = self._public[guessed.agent] = self._unused_id(guessed.agent) if paired is None else paired
        rerun = RerunArtifact(public, guessed.agent, guessed.to_json(), last=guessed.closed, count=guessed.count)
        in_order = [rerun if each is guessed else each for each in self.artifacts.values()]
        self.artifacts = {each.public: each for each in in_order}
        return self.replace(rerun)

    def _update(self, public: str, agent: str, update: Json) -> list[Outcome]:
        chunk = update.get("artifact") or {}
        last = bool(update.get("lastChunk"))
        known = self._shown.artifacts.get(public)
        rerun = self.artifacts.get(public)
        if known is None or is_withdrawn(known.head):
            return self._create(public, agent, update)
        if self._narrations.answers and (rerun is None or update.get("append")):
            chunk = self._with_skipped_text(public, chunk)
        elif self._narrations.answers:
            update = update | {"artifact": self.with_skipped_text(chunk)}
        parts = chunk.get("parts") or []
        if rerun is None:
            rerun = self.artifacts[public] = RerunArtifact(public, agent, chunk, last=last)
            replaces = True
        elif rerun.live:
            return self._pass_on(rerun, known, update)
        elif update.get("append"):
            rerun.append(chunk, last=last)
            replaces = False
        else:
            rerun.count += 1
            rerun.replace(chunk, last=last)
            replaces = True
        beyond = rerun.catch_up(known, parts, from_start=replaces)
        if rerun.complete:
            return self._send_beyond(rerun, known, update, beyond)
        return self.replace(rerun) if rerun.must_replace else []

    def _with_skipped_text(self, public: str, chunk: Json) -> Json:
        """Adds the skipped answers to a chunk of an artifact that repeats a shown text."""
        known, rerun = self._shown.artifacts[public], self.artifacts.get(public)
        narrations = self._narrations.of_artifact
        if rerun is None and len(runs := known.content.runs()) == 1:
            narrations[public] = Narration(runs[0].text, self._narrations.answers)
        match = ContentMatcher(known.content) if rerun is None else rerun.match
        if match is None or match.diverged or public not in narrations:
            return chunk
        return _with_text(chunk, partial(narrations[public].chunk, position=match.position.chars))

    def with_skipped_text(self, artifact: Json) -> Json:
        """Adds the skipped answers to a whole artifact of the agent, once its stream has caught up."""
        rerun = self.by_agent_id(artifact.get("artifactId") or "")
        if rerun is None or not rerun.live or rerun.public not in self._narrations.of_artifact:
            return artifact
        return _with_text(artifact, self._narrations.of_artifact[rerun.public].whole)

    def differing_artifacts(self) -> list[RerunArtifact]:
        """Returns this run's artifacts that differ from the shown ones in content, metadata or name."""
        return [
            rerun
            for rerun in self.artifacts.values()
            if not rerun.equals_shown(self._shown.artifacts[rerun.public])
        ]

    def replace(self, rerun: RerunArtifact) -> list[Outcome]:
        """Records that the shown artifact is superseded, and shows this run's artifact in its place."""
        update: Json = {**self._ids(), "artifact": rerun.to_json()}
        if rerun.closed:
            update["lastChunk"] = True
        outcomes: list[Outcome] = [Rewind(artifact=rerun.public)] if rerun.public in self._shown.artifacts else []
        outcomes += self._show(rerun, update)
        rerun.join(self._shown.artifacts[rerun.public])
        return outcomes

    def align_shown(self) -> list[Outcome]:
        """Makes the shown artifacts equal to this run's output so far."""
        outcomes: list[Outcome] = []
        # Withdrawals come first: some clients take the last artifact event for the answer.
        for public, known in self._shown.artifacts.items():
            if public not in self.artifacts and not is_withdrawn(known.head):
                outcomes += self._withdraw(public, known)
        return [*outcomes, *(outcome for rerun in self.differing_artifacts() for outcome in self.replace(rerun))]

    def finish(self) -> list[Outcome]:
        """Makes the shown artifacts equal to the run's final output, including ``lastChunk`` flags."""
        outcomes = self.align_shown()
        for rerun in self.artifacts.values():
            if rerun.closed and not self._shown.artifacts[rerun.public].closed:
                closing = {"artifactId": rerun.public, "parts": []}
                outcomes += self._show(
                    rerun, {**self._ids(), "artifact": closing, "append": True, "lastChunk": True}
                )
        return outcomes

    def own_repeats(self) -> dict[str, str]:
        """Returns public id to agent id for the artifacts that this run only repeated. Call ``align_shown`` first.

        They are journalled with a question. A sidecar that restarts while the task waits sends the answer without
        reading the agent's Task, and would otherwise withdraw them.
        """
        own = self._shown.own
        repeated = {
            public: rerun.agent for public, rerun in self.artifacts.items() if own.get(public) != rerun.agent
        }
        self._shown.caught_up(repeated)
        return repeated

    def with_order(self, terminal: Json) -> Json:
        """Returns the terminal status event, with this run's artifact order added if clients saw another one."""
        return with_artifact_order(terminal, self._shown, [each.public for each in self._ordered_artifacts()])

    def items(self) -> list[Json]:
        """Returns the artifacts' part of the output position that a checkpoint records."""
        return [rerun.item(self._shown.artifacts[rerun.public]) for rerun in self._ordered_artifacts()]

    def _ordered_artifacts(self) -> list[RerunArtifact]:
        order = self.artifacts if self._in_order else self._shown.artifacts
        return [self.artifacts[public] for public in order if public in self.artifacts]

    def _create(self, public: str, agent: str, update: Json) -> list[Outcome]:
        # Always shown without ``append``: clients' SDKs refuse to append to an unknown artifact.
        chunk = update.get("artifact") or {}
        rerun = self.artifacts[public] = RerunArtifact(public, agent, chunk, last=bool(update.get("lastChunk")))
        creation = {name: value for name, value in update.items() if name != "append" or not value}
        outcomes: list[Outcome] = [Rewind(artifact=public)] if public in self._shown.artifacts else []
        outcomes += self._show(rerun, {**creation, "artifact": {**chunk, "artifactId": public}})
        rerun.join(self._shown.artifacts[public])
        return outcomes

    def _pass_on(self, rerun: RerunArtifact, known: ShownArtifact, update: Json) -> list[Outcome]:
        chunk = update.get("artifact") or {}
        last = bool(update.get("lastChunk"))
        append = bool(update.get("append"))
        if append:
            rerun.annotate(chunk, last=last)
        else:
            rerun.count += 1
            rerun.retitle(chunk, last=last)
        if _changes_nothing(known, chunk, append=append, last=last):
            return []
        outcomes = self._show(rerun, {**update, "artifact": {**chunk, "artifactId": rerun.public}})
        rerun.join(known)
        return outcomes

    def _send_beyond(
        self, rerun: RerunArtifact, known: ShownArtifact, update: Json, beyond: list[Json]
    ) -> list[Outcome]:
        changed = changed_metadata(rerun.head, known.head)
        last = rerun.closed and not known.closed
        outcomes: list[Outcome] = []
        if beyond or changed or last:
            chunk = {**(update.get("artifact") or {}), "artifactId": rerun.public, "parts": beyond}
            chunk.pop("metadata", None)
            if changed:
                chunk["metadata"] = changed
            tail = {**update, "artifact": chunk, "append": True}
            tail.pop("lastChunk", None)
            if last:
                tail["lastChunk"] = True
            outcomes = self._show(rerun, tail)
        rerun.join(known)
        return outcomes

    def _withdraw(self, public: str, known: ShownArtifact) -> list[Outcome]:
        # No part at all: clients skip such an event, but would take an empty text for the answer.
        mark: Json = {"artifactId": public, "parts": [], "metadata": {WITHDRAWN: True}}
        if known.head.get("name"):
            mark["name"] = known.head["name"]
        event = {"artifactUpdate": {**self._ids(), "artifact": mark, "lastChunk": True}}
        self._shown.show(event)
        return [Rewind(artifact=public), Show(event)]

    def _show(self, rerun: RerunArtifact, update: Json) -> list[Outcome]:
        known = self._shown.artifacts.get(rerun.public)
        count = rerun.count if rerun.count != (known.count if known else 0) else None
        agent = rerun.agent if rerun.agent != rerun.public else None
        event = {"artifactUpdate": update}
        self._shown.show(event, agent, count)
        return [Show(event, agent, count)]

    def _ids(self) -> Json:
        return {"taskId": self._shown.task_id, "contextId": self._shown.context_id}


def _with_text(artifact: Json, change: Callable[[str], str]) -> Json:
    """Changes the text of an artifact that has nothing else."""
    runs = Content(artifact.get("parts") or ()).runs()
    if len(runs) != 1 or runs[0].rest is None or (text := change(runs[0].text)) == runs[0].text:
        return artifact
    return artifact | {"parts": [runs[0].rest | {"text": text}]}


def _changes_nothing(known: ShownArtifact, chunk: Json, *, append: bool, last: bool) -> bool:
    if last and not known.closed:
        return False
    parts = chunk.get("parts") or ()
    if append:
        silent = all(text_of(part) == "" and not rest_of(part) for part in parts)
        return silent and same_head(extended_head(known.head, chunk), known.head)
    return Content(parts).equals(known.content) and same_head(head_of(chunk), known.head)


def with_artifact_order(terminal: Json, shown: ShownOutput, order: list[str]) -> Json:
    """Returns a terminal status event, with an order of artifacts added if a client may have seen another one."""
    # A client that subscribed while an artifact was withdrawn has listed that one later.
    revived = len(order) > 1 and any(shown.artifacts[public].was_withdrawn for public in order)
    ordered = set(order)
    if not revived and order == [public for public in shown.artifacts if public in ordered]:
        return terminal
    update = terminal["statusUpdate"]
    return {**terminal, "statusUpdate": {**update, "metadata": {**(update.get("metadata") or {}), ORDER: order}}}
