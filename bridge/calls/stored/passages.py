"""Moves the long texts of a stored request into entries of their own, which a store keeps once.

Each turn of a conversation is a task, whose first prompt repeats all earlier turns. A journal never refers to
another, because that one may be purged or erased. Instead, the text is cut into *passages* at places that depend
only on its content, so that later tasks have the same entries (see ``sidecar.store.shared``).

A passage is a ``content`` entry with a ``text``. Passages follow their intent in the same commit, and the
request's delta has ``null`` in place of each. The request's member ``apart`` is the size of their entries.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import accumulate
from typing import Any, Final
from zlib import crc32

from bridge.calls.stored.ledger import CallPhase
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, write

_BEGINS: Final = b'{"phase":"content","call":0,"text"'
_TEXT_MIN, _PASSAGE_MIN = 8 << 10, 1 << 10
_SPACINGS: Final = (2 << 10, 16 << 10, 128 << 10, 1 << 20)
"""The mean distance between the cuts of each rank. A text is stored about once for each rank that it reaches."""
_AFTER_MESSAGES: Final = re.compile(r'(\],"(?:tools|toolConfig|system)":.*)', re.DOTALL)
_BETWEEN_ITEMS: Final = '},{"'


def is_passage(entry: Entry) -> bool:
    """Returns whether an entry holds a passage."""
    return entry.kind is Kind.CALL and (entry.body or b"").startswith(_BEGINS)


def set_apart(request: Json) -> tuple[Json, list[bytes]]:
    """Returns a ``request`` member without its long texts, and the bodies of the entries that must follow it."""
    delta, bodies = list[Any](), list[bytes]()
    for part in request.get("body", ()):
        if not isinstance(part, str) or len(part) < _TEXT_MIN:
            delta.append(part)
            continue
        for text in (text for section in _AFTER_MESSAGES.split(part) for text in _passages(section) if text):
            if len(text) < _PASSAGE_MIN:
                delta.append(text)
            else:
                delta.append(None)
                bodies.append(write({"phase": CallPhase.CONTENT, "call": 0, "text": text}))
    return (request | {"body": delta, "apart": sum(map(len, bodies))} if bodies else request), bodies


def _passages(text: str) -> Iterator[str]:
    """Cuts a text between the items of its arrays: seldom in its middle, and more often towards its ends.

    A conversation grows at its end, and a clock or a window changes its start. Neither moves the other cuts.
    """
    items = text.split(_BETWEEN_ITEMS)
    ranks = [*map(_rank, items[:-1])]
    highest_after = [*accumulate(reversed(ranks), max)][::-1]
    start = end = highest = 0
    for item, rank, later in zip(items, ranks, highest_after, strict=False):
        end += len(item) + len(_BETWEEN_ITEMS)
        if rank > highest or rank == later > 0:
            yield text[start:end]
            start, highest = end, max(highest, rank)
    yield text[start:]


def _rank(item: str) -> int:
    """Returns the rank of the cut after an item. A longer item is more likely to have a high one."""
    draw = crc32(item.encode(errors="replace")) / (1 << 32)
    return sum(draw * spacing < len(item) for spacing in _SPACINGS)
