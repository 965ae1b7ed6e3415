"""Stores a text as the parts that are new, and references into earlier texts for the rest.

A delta is a list. A string is new text, and ``[position, start, end]`` stands for those characters of the text
that was stored at an earlier position. Texts are cut at places that depend on their content, so a piece is found
again after text before it was inserted or dropped.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import accumulate
from typing import Any, Final, NamedTuple

from bridge.incremental import equal_run

Delta = Sequence[Any]

_PIECE = re.compile(r".{1,64}[^}]{0,192}[^}\\.]{0,1792}", re.DOTALL)
"""Ends at the end of a JSON object, or after 256 characters also at an escape or a sentence's end."""
_BLOCK: Final = 4096
_TEXTS_MAX: Final = 256
_PIECES_MAX: Final = 16_384
_CHANGED_PIECES: Final = 3
"""A text that a later one holds except for this many pieces is no longer worth remembering."""


class Text:
    """A text in blocks, each with its ``text_digest``. A block that is known need not be cut into pieces again."""

    def __init__(self, blocks: list[str], digests: list[bytes], digest: str) -> None:
        self._blocks, self.digests, self.digest = blocks, digests, digest
        self.offsets = [0, *accumulate(map(len, blocks))]

    @classmethod
    def of(cls, text: str) -> Text:
        """Returns a text in blocks of equal length."""
        blocks = [text[at : at + _BLOCK] for at in range(0, len(text), _BLOCK)]
        return cls(blocks, [*map(text_digest, blocks)], sha256(text.encode()).hexdigest())

    def __str__(self) -> str:
        return "".join(self._blocks)

    def between(self, start: int, end: int) -> str:
        """Returns a slice."""
        first = bisect_right(self.offsets, start) - 1
        joined = "".join(self._blocks[first : bisect_left(self.offsets, end)])
        return joined[start - self.offsets[first] : end - self.offsets[first]]


class _Index(NamedTuple):
    """The pieces of one text: their digests, their offsets, and the first piece with each digest."""

    digests: list[bytes]
    offsets: list[int]
    first: dict[bytes, int]
    block_digests: list[bytes]
    block_offsets: list[int]


class DeltaWriter:
    """Encodes the texts of one journal. It remembers only digests, and only of recent texts."""

    def __init__(self) -> None:
        self._known: OrderedDict[int, _Index] = OrderedDict()

    def encode(self, position: int, whole: str | Text, new_max: int) -> Delta | None:
        """Returns the delta to store at a position, or None if more than ``new_max`` characters are new."""
        text = Text.of(whole) if isinstance(whole, str) else whole
        digests, offsets = list[bytes](), [0]
        spans: list[list[int]] = []  # position, first piece, end; position 0 is this text

        def add(source: int, start: int, end: int) -> None:
            if spans and (spans[-1][0], spans[-1][2]) == (source, start):
                spans[-1][2] = end
            else:
                spans.append([source, start, end])

        def cut(until: int) -> None:
            for piece in _PIECE.findall(text.between(offsets[-1], until)):
                digest = text_digest(piece)
                source, at = self._find(digest, spans[-1] if spans else None) or (0, len(digests))
                add(source, at, at + 1)
                digests.append(digest)
                offsets.append(offsets[-1] + len(piece))

        for source, start, end, shift in self._shared(text) if text.offsets[-1] > _BLOCK else ():
            known = self._known[source]
            cut(known.offsets[start] + shift)
            add(source, start, end)
            digests += known.digests[start:end]
            ends = known.offsets[start + 1 : end + 1]
            offsets += [each + shift for each in ends] if shift else ends
        cut(text.offsets[-1])
        if sum(offsets[end] - offsets[start] for source, start, end in spans if not source) > new_max:
            return None
        delta = [
            [source, self._known[source].offsets[start], self._known[source].offsets[end]]
            if source
            else text.between(offsets[start], offsets[end])
            for source, start, end in spans
        ]
        self._remember(
            position, _Index(digests, offsets, _first_places(digests), text.digests, text.offsets), spans
        )
        return delta

    def forget(self, position: int) -> None:
        """Keeps later deltas from referring to a text."""
        self._known.pop(position, None)

    def _shared(self, text: Text) -> Iterator[tuple[int, int, int, int]]:
        """Yields the spans of the most similar known text that lie in equal blocks, and how far each has moved."""
        wanted = {*text.digests}
        counts = [(len(wanted.intersection(each.block_digests)), at) for at, each in self._known.items()]
        if not counts:
            return
        known = self._known[source := max(counts)[1]]
        places, at = _first_places(known.block_digests), 0
        while at < len(text.digests):
            size = 1
            if (there := places.get(text.digests[at])) is not None:
                size = equal_run(known.block_digests, there, text.digests, at)
                low, high = known.block_offsets[there], known.block_offsets[there + size]
                # The character after a piece decides where it ends, so that must be equal too.
                start, end = bisect_left(known.offsets, low), bisect_left(known.offsets, high) - 1
                if start < end:
                    yield source, start, end, text.offsets[at] - low
            at += size

    def _find(self, digest: bytes, last: Sequence[int] | None) -> tuple[int, int] | None:
        """Returns a known piece with this digest: the one that continues the last span, or else the newest."""
        if last is not None and last[0] and self._known[last[0]].digests[last[2] : last[2] + 1] == [digest]:
            return last[0], last[2]
        found = ((at, each.first[digest]) for at, each in reversed(self._known.items()) if digest in each.first)
        return next(found, None)

    def _remember(self, position: int, index: _Index, spans: list[list[int]]) -> None:
        used: dict[int, tuple[int, int]] = {}  # by text, how many of its pieces, and the end of the last
        for source, start, end in sorted(spans):
            count, last = used.get(source, (0, 0))
            used[source] = count + max(0, end - max(start, last)), max(end, last)
        for source, (count, _) in used.items():
            if source and len(self._known[source].first) - count <= _CHANGED_PIECES:
                del self._known[source]
        if len(index.digests) > 1:
            self._known[position] = index
        pieces = sum(len(each.digests) for each in self._known.values())
        while len(self._known) > _TEXTS_MAX or (pieces > _PIECES_MAX and len(self._known) > 2):
            pieces -= len(self._known.popitem(last=False)[1].digests)


def _first_places(digests: list[bytes]) -> dict[bytes, int]:
    return dict(zip(reversed(digests), reversed(range(len(digests))), strict=True))


def text_digest(text: str) -> bytes:
    """Returns the digest of a piece or a block."""
    return sha256(text.encode()).digest()[:16]


def text_at(position: int, deltas: Mapping[int, Delta]) -> str:
    """Returns the text that was stored at a position.

    Raises:
        LookupError: a delta that it needs is missing, lacks a passage, or refers to no earlier one.
    """
    parts: list[str] = []
    wanted: list[str | tuple[int, int, float]] = [(position, 0, float("inf"))]
    while wanted:  # a conversation's chain of references is deeper than the interpreter's stack
        if isinstance(item := wanted.pop(), str):
            parts.append(item)
            continue
        at, start, end = item
        found: list[str | tuple[int, int, float]] = []
        offset = 0
        for each in deltas[at]:
            if each is None:
                raise LookupError(at)
            size = len(each) if isinstance(each, str) else each[2] - each[1]
            low, high = max(start - offset, 0), int(min(end - offset, size))
            offset += size
            if low < high and isinstance(each, str):
                found.append(each[low:high])
            elif low < high:
                if each[0] >= at:
                    raise LookupError(each[0])
                found.append((each[0], each[1] + low, each[1] + high))
        wanted += reversed(found)
    return "".join(parts)
