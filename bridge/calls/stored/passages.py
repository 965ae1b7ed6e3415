"""Moves the long texts of a stored request into entries of their own, which a store keeps once.

Each turn of a conversation is a task, whose first prompt repeats all earlier turns. A journal never refers to
another, because that one may be purged or erased. Instead, the text is cut into *passages* at places that depend
only on its content, so that later tasks have the same entries (see ``sidecar.store.shared``).

A passage is a ``content`` entry with a ``text``, which is compressed and in base64 if it has ``zlib``. Passages
follow their intent in the same commit, and the request's delta has ``null`` in place of each. The request's member
``apart`` is the size of their texts.
"""

from __future__ import annotations

import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Any, Final

from bridge.calls.stored.ledger import CallPhase
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, parse_stored, write

_BEGINS: Final = b'{"phase":"content","call":0,"text"'
_TEXT_MIN, _PASSAGE_MIN = 8 << 10, 1 << 10
_SPACINGS: Final = (4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20)
"""The mean distance between the cuts of each rank. A text is stored about once for each rank that it reaches."""
_COMPRESSED_MAX: Final = 512 << 10
"""A longer passage is not compressed, because that would delay each task that has it."""
_AFTER_MESSAGES: Final = re.compile(r'(\],"(?:tools|toolConfig|system)":.*)', re.DOTALL)
_BETWEEN_ITEMS: Final = '},{"'


def is_passage(entry: Entry) -> bool:
    """Returns whether an entry holds a passage."""
    return entry.kind is Kind.CALL and (entry.body or b"").startswith(_BEGINS)


def set_apart(request: Json) -> tuple[Json, list[bytes]]:
    """Returns a ``request`` member without its long texts, and the bodies of the entries that must follow it."""
    delta, bodies, size = list[Any](), list[bytes](), 0
    for part in request.get("body", ()):
        if not isinstance(part, str) or len(part) < _TEXT_MIN:
            delta.append(part)
            continue
        for text in (text for section in _AFTER_MESSAGES.split(part) for text in _passages(section) if text):
            if len(text) < _PASSAGE_MIN:
                delta.append(text)
            else:
                delta.append(None)
                bodies.append(_entry_body(text))
                size += len(text.encode())
    return (request | {"body": delta, "apart": size} if bodies else request), bodies


def text_of(passage: Mapping[str, Any]) -> str:
    """Returns the text in the body of a passage's entry, or "" if that is damaged."""
    if "zlib" not in passage:
        return str(passage["text"])
    try:
        return zlib.decompressobj().decompress(b64decode(passage["text"]), 4 * _COMPRESSED_MAX).decode()
    except (zlib.error, ValueError):
        return ""


def searchable(entry: Entry) -> bytes:
    """Returns an entry's body to search in. Of a passage, that is its text."""
    return text_of(parse_stored(entry.body or b"")).encode() if is_passage(entry) else entry.body or b""


def _entry_body(text: str) -> bytes:
    members: Json = {"text": text}
    if len(text) <= _COMPRESSED_MAX and _BETWEEN_ITEMS in text:  # a single item is seldom stored again
        # The padding keeps the entry large enough for a store to share it.
        packed = zlib.compress(text.encode(), level=3).ljust(_PASSAGE_MIN * 3 // 4, b"\0")
        members = {"text": b64encode(packed).decode(), "zlib": True}
    return write({"phase": CallPhase.CONTENT, "call": 0, **members})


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
    draw = zlib.crc32(item.encode(errors="replace")) / (1 << 32)
    return sum(draw * spacing < len(item) for spacing in _SPACINGS)
