"""Stores a text as the parts that are new, and references into earlier texts for the rest.

A delta is a list. A string is new text, and ``[position, start, end]`` stands for those characters of the text
that was stored at an earlier position. Texts are cut at places that depend on their content, so a piece is found
again after text before it was inserted or dropped.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from hashlib import sha256
from itertools import accumulate
from typing import Any, Final, NamedTuple

Delta = Sequence[Any]

_PIECE = re.compile(r".{1,64}[^}]{0,192}[^}\\.]{0,1792}", re.DOTALL)
"""Ends at the end of a JSON object, or after 256 characters also at an escape or a sentence's end."""
_BLOCK: Final = 4096
_TEXTS_MAX: Final = 256
_PIECES_MAX: Final = 16_384
_CHANGED_PIECES: Final = 3
"""A text that a later one holds except for this many pieces is no longer worth remembering."""


class _Index(NamedTuple):
    """The pieces of one text: their digests, their offsets, and the first piece with each digest.

    Attributes:
        blocks: the digests of its stretches of equal length, by which a text with the same start is found.
    """

    digests: list[bytes]
    offsets: list[int]
    first: dict[bytes, int]
    blocks: list[bytes]


class DeltaWriter:
    """Encodes the texts of one journal. It remembers only digests, and only of recent texts."""

    def __init__(self) -> None:
        self._known: OrderedDict[int, _Index] = OrderedDict()

    def encode(self, position: int, text: str, new_max: int) -> Delta | None:
        """Returns the delta to store at a position, or None if more than ``new_max`` characters are new."""
        blocks = [_digest(text[at : at + _BLOCK]) for at in range(0, len(text) - _BLOCK + 1, _BLOCK)]
        shared, source = self._shared_start(blocks)
        digests, offsets = list[bytes](), [0]
        spans: list[list[int]] = []  # position, first piece, end; position 0 is this text
        used: dict[int, set[int]] = {}
        if shared:
            digests, offsets = self._known[source].digests[:shared], self._known[source].offsets[: shared + 1]
            spans, used = [[source, 0, shared]], {source: {*range(shared)}}
        pieces = _PIECE.findall(text, offsets[-1])
        digests += map(_digest, pieces)
        offsets += accumulate(map(len, pieces), initial=offsets.pop())
        first = dict(zip(reversed(digests), reversed(range(len(digests))), strict=True))
        for number, digest in enumerate(digests[shared:], shared):
            source, at = self._find(digest, spans[-1] if spans else None) or (0, number)
            used.setdefault(source, set()).add(at)
            if spans and (spans[-1][0], spans[-1][2]) == (source, at):
                spans[-1][2] += 1
            else:
                spans.append([source, at, at + 1])
        if sum(offsets[at + 1] - offsets[at] for at in used.pop(0, ())) > new_max:
            return None
        delta = [
            [source, self._known[source].offsets[start], self._known[source].offsets[end]]
            if source
            else text[offsets[start] : offsets[end]]
            for source, start, end in spans
        ]
        self._remember(position, _Index(digests, offsets, first, blocks), used)
        return delta

    def _shared_start(self, blocks: list[bytes]) -> tuple[int, int]:
        """Returns the most pieces with which a known text begins as this one does, and that text's position."""
        found = [(0, 0)]
        for position, known in self._known.items():
            pairs = enumerate(zip(blocks, known.blocks, strict=False))
            equal = next((at for at, (new, old) in pairs if new != old), min(len(blocks), len(known.blocks)))
            # The character after a piece decides where it ends, so that must be equal too.
            found.append((bisect_left(known.offsets, equal * _BLOCK) - 1, position))
        return max(found)

    def _find(self, digest: bytes, last: Sequence[int] | None) -> tuple[int, int] | None:
        """Returns a known piece with this digest: the one that continues the last span, or else the newest."""
        if last is not None and last[0] and self._known[last[0]].digests[last[2] : last[2] + 1] == [digest]:
            return last[0], last[2]
        found = ((at, each.first[digest]) for at, each in reversed(self._known.items()) if digest in each.first)
        return next(found, None)

    def _remember(self, position: int, index: _Index, used: Mapping[int, set[int]]) -> None:
        for source, numbers in used.items():
            if len(self._known[source].first) - len(numbers) <= _CHANGED_PIECES:
                del self._known[source]
        if len(index.digests) > 1:
            self._known[position] = index
        pieces = sum(len(each.digests) for each in self._known.values())
        while len(self._known) > _TEXTS_MAX or (pieces > _PIECES_MAX and len(self._known) > 2):
            pieces -= len(self._known.popitem(last=False)[1].digests)


def _digest(text: str) -> bytes:
    return sha256(text.encode()).digest()[:16]


def text_at(position: int, deltas: Mapping[int, Delta]) -> str:
    """Returns the text that was stored at a position.

    Raises:
        LookupError: a delta that it needs is missing, or refers to no earlier one.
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
