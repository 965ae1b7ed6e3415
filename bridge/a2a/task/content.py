"""Comparison of artifact and message content, independent of how it is split into chunks.

A re-run splits its text at different places, so parts cannot be compared one by one. Content is treated as a
sequence of *runs* (unrelated to an agent's run). Adjacent text parts that differ only in their text form one run,
with the texts concatenated. Any other part is a run of its own and is compared whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from bridge.jsontext import Json

_NO_MEMBERS: Json = {}


class PartRun(NamedTuple):
    """A sequence of merged text parts, or a single non-text part.

    Attributes:
        rest: the members that the text parts share besides their text; None for a non-text part.
        text: the concatenated text; "" for a non-text part.
        part: the non-text part itself.
    """

    rest: Json | None
    text: str
    part: Json | None


class ContentPosition(NamedTuple):
    """A position in content: the number of runs begun, and the character offset in the last of them."""

    runs: int
    chars: int


START = ContentPosition(0, 0)


def same_json(one: Any, other: Any) -> bool:
    """Whether two JSON values are equal. Unlike in Python, true differs from 1; 1 still equals 1.0."""
    if isinstance(one, bool) or isinstance(other, bool):
        return one is other
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(same_json(value, other[name]) for name, value in one.items())
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(same_json, one, other))
    return bool(one == other)


def changed_members(old: Json, new: Json) -> Json:
    """Returns the members of ``new`` that are missing from ``old`` or have a different value there."""
    return {name: value for name, value in new.items() if name not in old or not same_json(old[name], value)}


def text_of(part: Json) -> str | None:
    """Returns the text of a text part, or None for any other part."""
    text = part.get("text")
    return text if isinstance(text, str) else None


def rest_of(part: Json) -> Json:
    """Returns a text part's members other than its text. Null and empty members count as absent (ProtoJSON)."""
    if len(part) == 1:
        return _NO_MEMBERS
    return {name: value for name, value in part.items() if name != "text" and value not in (None, "", {}, [])}


def weight(parts: Iterable[Json]) -> int:
    """Returns the length of content: its characters of text, plus one for each non-text part."""
    return sum(1 if (text := text_of(part)) is None else len(text) for part in parts)


class Content:
    """An append-only list of parts, whose runs are computed lazily.

    Appending does no extra work, because the hot path (a task's first attempt) never compares. A replacement
    creates a new object, so a recorded length always identifies the same prefix.
    """

    __slots__ = ("_parts_indexed", "_runs", "parts")

    def __init__(self, parts: Iterable[Json] = ()) -> None:
        self.parts: list[Json] = [*parts]
        self._runs: list[PartRun] = []
        self._parts_indexed = 0

    def extend(self, parts: Iterable[Json]) -> None:
        """Appends parts to the content."""
        self.parts.extend(parts)

    def reset(self, parts: Iterable[Json] = ()) -> None:
        """Exchanges the parts in place. It is only for unloading and reloading the same content."""
        self.parts, self._runs, self._parts_indexed = [*parts], [], 0

    def runs(self) -> Sequence[PartRun]:
        """Returns the content as runs. Empty text parts without other members are skipped."""
        if self._parts_indexed == len(self.parts):
            return self._runs
        rest: Json | None = None
        pieces: list[str] = []
        if self._runs and self._runs[-1].rest is not None:
            rest, text, _ = self._runs.pop()
            pieces = [text]
        for part in self.parts[self._parts_indexed :]:
            part_text = text_of(part)
            own = None if part_text is None else rest_of(part)
            if not part_text and own == _NO_MEMBERS:
                continue
            if rest is None or own is None or not same_json(own, rest):
                self._close(rest, pieces)
                rest, pieces = own, []
            if part_text is None:
                self._runs.append(PartRun(None, "", part))
            else:
                pieces.append(part_text)
        self._close(rest, pieces)
        self._parts_indexed = len(self.parts)
        return self._runs

    def _close(self, rest: Json | None, pieces: list[str]) -> None:
        if rest is not None:
            self._runs.append(PartRun(rest, "".join(pieces), None))

    def before(self, place: ContentPosition) -> list[Json]:
        """Returns the content before a position, as one part per run."""
        runs = self.runs()[: place.runs]
        parts = [_as_part(run) for run in runs]
        if runs and runs[-1].rest is not None:
            parts[-1] = {**parts[-1], "text": runs[-1].text[: place.chars]}
        return parts

    def equals(self, other: Content) -> bool:
        """Whether two contents are equal, ignoring chunk boundaries."""
        own_runs, other_runs = self.runs(), other.runs()
        return len(own_runs) == len(other_runs) and all(map(_same_run, own_runs, other_runs))


def _as_part(run: PartRun) -> Json:
    return run.part or {} if run.rest is None else {**run.rest, "text": run.text}


def _same_run(one: PartRun, other: PartRun) -> bool:
    if one.rest is None or other.rest is None:
        return one.rest is None and other.rest is None and same_json(one.part, other.part)
    return one.text == other.text and same_json(one.rest, other.rest)


class ContentMatcher:
    """Incremental comparison of new content with known content.

    Each step costs time proportional to the new part only. The known content must not grow during the comparison.

    Attributes:
        position: the position up to which the known content has been repeated.
        diverged: whether the new content differs from the known content. Never reset.
        longer_by: the new content's ``weight`` minus the known content's; negative while it is shorter.
    """

    __slots__ = ("_known_runs", "diverged", "longer_by", "position")

    def __init__(self, known: Content) -> None:
        self._known_runs = known.runs()
        self.longer_by = -sum(1 if run.rest is None else len(run.text) for run in self._known_runs)
        self.position = START
        self.diverged = False

    @property
    def complete(self) -> bool:
        """Whether the known content is a prefix of the new content, or equal to it."""
        return not self.diverged and self.position.runs == len(self._known_runs) and self._run_ended()

    def feed(self, parts: Sequence[Json]) -> list[Json]:
        """Compares the next parts of the new content.

        Returns:
            The parts beyond the end of the known content; empty while they repeat it, and after divergence.
        """
        self.longer_by += weight(parts)
        for index, part in enumerate(parts):
            beyond = self._advance(part)
            if self.diverged:
                break
            if beyond is not None:
                return [beyond, *parts[index + 1 :]]
        return []

    def _advance(self, part: Json) -> Json | None:
        text = text_of(part)
        if text is None:
            return self._new_run(part, None)
        rest = rest_of(part)
        if text == "" and not rest:
            return None
        if self.position.runs:
            run = self._known_runs[self.position.runs - 1]
            if run.rest is not None and same_json(run.rest, rest):
                return self._more_text(part, text)
        return self._new_run(part, rest)

    def _new_run(self, part: Json, rest: Json | None) -> Json | None:
        if not self._run_ended():
            self.diverged = True
            return None
        if self.position.runs == len(self._known_runs):
            return part
        run = self._known_runs[self.position.runs]
        if not _same_run(run, PartRun(rest, run.text, part)):
            self.diverged = True
            return None
        self.position = ContentPosition(self.position.runs + 1, 0)
        return None if rest is None else self._more_text(part, part["text"])

    def _more_text(self, part: Json, text: str) -> Json | None:
        known = self._known_runs[self.position.runs - 1].text
        at = self.position.chars
        repeated = text[: len(known) - at]
        if not known.startswith(repeated, at):
            self.diverged = True
            return None
        self.position = ContentPosition(self.position.runs, at + len(repeated))
        if len(repeated) == len(text):
            return None
        if self.position.runs < len(self._known_runs):
            self.diverged = True
            return None
        return {**part, "text": text[len(repeated) :]}

    def _run_ended(self) -> bool:
        if self.position.runs == 0:
            return True
        run = self._known_runs[self.position.runs - 1]
        return run.rest is None or self.position.chars == len(run.text)
