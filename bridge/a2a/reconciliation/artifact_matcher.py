"""Heuristics that pair a re-run's artifact with a shown artifact when the agent gives it a new id.

A2A has no identity for an artifact beyond its id, and most agents generate ids, so the guess rests on the form of
the ids, on names and on content. A wrong guess never changes a task's final content: a wrongly paired artifact
is replaced, and one that is left unpaired is withdrawn (``artifact_reconciler``). A right guess spares the client
both.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from itertools import islice
from typing import NamedTuple

from bridge.a2a.reconciliation.shown import ShownArtifact
from bridge.a2a.task.content import ContentMatcher, weight
from bridge.jsontext import Json

REPEAT_MIN = 16
"""The number of characters that must match to pair artifacts by content; shorter prefixes match by chance."""
CANDIDATES_MAX = 32
"""The most pairing candidates per artifact. Some agents send every token as a separate artifact."""
_LABEL_MAX = 256
_DRAWN_MIN = 6
"""A shorter generated part of an id is taken for a counter."""

_TOKEN = re.compile(r"[^\W_]+")
_NUMBERED_WORD = re.compile(r"([A-Za-z]{3,})\d+")
# Too short, hexadecimal, or cased as no word is: such letters occur by chance inside random ids.
_NO_WORD = re.compile(r".{1,2}|[0-9a-fA-F]+|.*[A-Z](?![a-z]{2}).*[a-z].*|.*[a-z].*[A-Z].?")
_CAMEL_PIECE = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_RANDOM_LETTERS = re.compile(r"[^aeiouy]{5}|q[^u]|[jv][^aeiouy]", re.IGNORECASE)


class Label(NamedTuple):
    """An artifact's id or name, split into its fixed words and its generated part.

    Attributes:
        text: the id or name.
        words: its readable words: ``report`` in ``report-9f2c``.
        generated: it has a number or random letters, so another run may choose it differently.
    """

    text: str
    words: frozenset[str]
    generated: bool

    @classmethod
    def parse(cls, text: str) -> Label:
        """Splits an artifact's id or name into a ``Label``."""
        words, generated = set(), False
        for token in _TOKEN.findall(text[:_LABEL_MAX]):
            numbered = _NUMBERED_WORD.fullmatch(token)
            word = numbered[1] if numbered else token
            readable = word.isalpha() and not _is_random(word)
            generated = generated or word != token or not readable
            if readable and not _NO_WORD.fullmatch(word):
                words.add(word.lower())
        return cls(text, frozenset(words), generated)

    def varies_with(self, other: Label) -> bool:
        """Whether both labels look generated. At equal length one suffices: random letters can resemble a word."""
        if len(self.text) == len(other.text):
            return self.generated or other.generated
        return self.generated and other.generated

    def resembles(self, other: Label) -> bool:
        """Whether both labels could come from one template, such as ``report-<uuid>``."""
        return self.varies_with(other) and (self.words <= other.words or other.words <= self.words)


def _series(label: Label) -> frozenset[str]:
    """Returns what the ids of one numbered series share: their words, and their random parts.

    A random id is a series by itself. The hook may replay one and not the next, so its return proves nothing.
    """
    tokens = _TOKEN.findall(label.text[:_LABEL_MAX])
    return label.words | {each for each in tokens if len(each) >= _DRAWN_MIN and not Label.parse(each).words}


def _is_random(letters: str) -> bool:
    if len(letters) < 6 or not letters.isascii():
        return False
    pieces = _CAMEL_PIECE.findall(letters)
    return len(pieces) * 3 > len(letters) or any(map(_RANDOM_LETTERS.search, pieces))


class _Candidate(NamedTuple):
    position: int
    public: str
    id: Label
    name: Label
    shown: ShownArtifact


class ArtifactMatcher:
    """Pairs a re-run's artifacts with the artifacts that clients have seen and the run has not produced yet.

    Args:
        shown: all shown artifacts by public id, in the order in which they appeared.
        claimed: public ids of those that the run has made already.
    """

    __slots__ = ("_by_agent", "_by_name", "_free", "_returned")

    def __init__(self, shown: Mapping[str, ShownArtifact], claimed: Container[str]) -> None:
        self._free: dict[str, _Candidate] = {}
        self._by_name: dict[str, dict[str, _Candidate]] = {}
        self._by_agent: dict[str, list[str]] = {}
        self._returned: dict[frozenset[str], Label] = {}
        for position, (public, known) in enumerate(shown.items()):
            if public not in claimed:
                name = Label.parse(known.first_name)
                self._free[public] = candidate = _Candidate(position, public, Label.parse(public), name, known)
                self._by_name.setdefault(name.text, {})[public] = candidate
                for agent in known.agents:
                    self._by_agent.setdefault(agent, []).append(public)

    def claim(self, chunk: Json) -> str | None:
        """Pairs the first chunk of an artifact with a shown artifact, which cannot be paired again.

        Returns:
            The public id of that artifact, or None if the chunk begins a new one.
        """
        agent = Label.parse(chunk.get("artifactId") or "")
        public = self.claim_by_id(agent.text)
        if public is not None:
            self.note_stable(agent.text)
            return public
        stable = self._returned.get(_series(agent))
        return None if stable and agent.resembles(stable) else self._mark_paired(self._guess(agent, chunk))

    def claim_by_id(self, agent: str) -> str | None:
        """Like ``claim``, but pairs only with a shown artifact that had the same id in an earlier run."""
        return self._mark_paired(
            next((each for each in (agent, *self._by_agent.get(agent, ())) if each in self._free), None)
        )

    def note_stable(self, agent: str) -> None:
        """Records that the agent reused an earlier run's id, so a new id of its series means a new artifact."""
        label = Label.parse(agent)
        self._returned[_series(label)] = label

    def _mark_paired(self, public: str | None) -> str | None:
        if public is not None:
            del self._by_name[self._free.pop(public).name.text][public]
        return public

    def _guess(self, agent: Label, chunk: Json) -> str | None:
        name, parts = Label.parse(chunk.get("name") or ""), chunk.get("parts") or []
        with_name = self._by_name.get(name.text, {})
        ranked = []
        for each in (*islice(with_name.values(), CANDIDATES_MAX), *islice(self._free.values(), CANDIDATES_MAX)):
            same_name = name.text in (each.name.text, each.shown.head.get("name"))
            names_alike = same_name or name.resembles(each.name)
            ids_vary, repeats = agent.varies_with(each.id), _repeats(each.shown, parts)
            if (
                (agent.resembles(each.id) and names_alike)
                or (ids_vary and same_name and name.text)
                or (repeats and (ids_vary or names_alike))
            ):
                ranked.append(
                    (not same_name, agent.words != each.id.words, not repeats, each.position, each.public)
                )
        return min(ranked)[-1] if ranked else None


def _repeats(shown: ShownArtifact, parts: list[Json]) -> bool:
    """Whether the parts match the shown content over their common length, and that length rules out chance."""
    if weight(parts) < REPEAT_MIN:
        return False
    match = ContentMatcher(shown.content)
    length = -match.longer_by
    match.feed(parts)
    return length >= REPEAT_MIN and not match.diverged
