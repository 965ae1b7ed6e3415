"""Parses only the new messages of a request that continues a conversation; see ``bridge.incremental``.

Known bytes are replaced by a random marker. They count as known only if the parser then finds that marker in the
expected place, so a wrong guess costs time and never changes a result.
"""

from __future__ import annotations

import re
import secrets
from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice, pairwise
from typing import Final

from msgspec import DecodeError, Raw
from msgspec.json import Decoder

from bridge.errors import MalformedJson
from bridge.incremental import Array, Item
from bridge.jsontext import Json, object_at, parse
from sidecar.recorder.proxy.inbound.uploads import parsing_cost

BYTES_MIN: Final = 4 << 10
"""A shorter request is parsed whole."""
ITEMS_MAX: Final = 10_000
PER_RUN_MAX: Final = 32
MISSES_MAX: Final = 16
"""A request is forgotten once this many later ones of its run have found no room."""
COPIES, ITEM_BYTES = 2, 4 << 10
"""A request with its passes' results takes about this many times its parsed size, and this much for each item."""
_EDITED_MAX: Final = 4
"""A request replaces the one of which it lacks at most this many messages; in a full cache, at most half."""
_DEPTH: Final = 3
"""The deepest nesting around an item: the body, its ``request`` member and the array."""

_MESSAGES = re.compile(rb'"(messages|input|contents)"\s*:\s*(?=\[\s*\{)')
_MARKER: Final = secrets.token_hex(16)
_members, _items = Decoder(dict[str, Raw]).decode, Decoder(list[Raw]).decode


@dataclass(frozen=True, slots=True)
class _Parsed:
    """An array of objects. ``ends`` has the offsets in its text after the bracket and after each item."""

    text: bytes
    ends: list[int]
    array: Array

    def shared(self, data: bytes, start: int) -> int:
        """Returns how many of its first items begin the array at an offset."""
        view, equal = memoryview(self.text), 0

        def differs(end: int) -> bool:
            nonlocal equal
            if data.startswith(view[equal:end], start + equal):
                equal = end
            return equal != end

        return bisect_left(self.ends, True, 1, key=differs) - 1

    def texts(self, first: int) -> Iterator[bytes]:
        return (self.text[self.text.index(b"{", low) : high] for low, high in pairwise(self.ends[first:]))

    def continued(self, kept: int, text: bytes, pieces: list[bytes]) -> _Parsed:
        """Returns the array with this text, in which these pieces follow its first items."""
        moved = dict(zip(self.texts(kept), self.array.items[kept:], strict=True))
        ends = self.ends[: kept + 1]
        for piece in pieces:
            ends.append(text.index(b"{", ends[-1]) + len(piece))
        items = [moved.get(each) or Item(parse(each, within=_DEPTH)) for each in pieces]
        return _Parsed(text, ends, self.array.continued(kept, items))


_EMPTY: Final = _Parsed(b"[]", [1], Array((), []))


@dataclass(eq=False, slots=True)
class _Request:
    run: str
    arrays: dict[str, _Parsed]
    messages: _Parsed
    misses: int = 0


class Conversations:
    """The latest request of each conversation. A run takes over that of an ended run which it continues.

    Args:
        is_active: returns whether a run may still make requests.

    Attributes:
        size: an estimate of their memory.
    """

    def __init__(self, is_active: Callable[[str], bool] = lambda _: True) -> None:
        self._is_active = is_active
        self._costs: dict[_Request, int] = {}  # the oldest first
        self.size = 0

    def parse(self, run: str, data: bytes, bytes_max: int) -> Json | None:
        """Returns what ``jsontext.parse`` would, or None if the body is no conversation that is worth keeping."""
        if not BYTES_MIN <= len(data) <= bytes_max or (found := _MESSAGES.search(data)) is None:
            return None
        known, cost = [each for each in reversed(self._costs) if each.run == run], COPIES * parsing_cost(data)
        known = known or self._take_over(run, data, found.end())
        old = _predecessor(known, data, found.end()) or _Request(run, {}, _EMPTY)
        if cost > bytes_max - self.size + self._costs.get(old, 0):
            self._note_miss(known)
            return None
        try:
            body, new = _parse(old, data, found[1].decode(), found.end())
        except (DecodeError, MalformedJson, RecursionError, UnicodeError, LookupError):
            return None
        cost += ITEM_BYTES * sum(len(each.array) for each in new.arrays.values())
        is_full = self.size + cost > bytes_max or len(known) >= PER_RUN_MAX
        lacking = len({*old.messages.array.items}.difference(new.messages.array.items))
        if known and (lacking <= _EDITED_MAX or (is_full and 2 * lacking <= len(old.messages.array))):
            self.size -= self._costs.pop(old)
            known.remove(old)
        if self.size + cost > bytes_max or len(known) >= PER_RUN_MAX:
            self._note_miss(known)
            return _with_plain_lists(body)
        self._costs[new] = cost
        self.size += cost
        return body

    def _take_over(self, run: str, data: bytes, start: int) -> list[_Request]:
        for request in islice(reversed(self._costs), PER_RUN_MAX):
            if request.messages.shared(data, start) > _EDITED_MAX and not self._is_active(request.run):
                request.run = run
                return [request]
        return []

    def _note_miss(self, known: list[_Request]) -> None:
        """Evicts only idle conversations. Busy ones that evicted each other would be slower than with no cache."""
        for each in known:
            each.misses += 1
            if each.misses >= MISSES_MAX:
                self.size -= self._costs.pop(each)

    def keep(self, is_wanted: Callable[[str], bool]) -> None:
        """Forgets the requests of all other runs."""
        self._costs = {each: cost for each, cost in self._costs.items() if is_wanted(each.run)}
        self.size = sum(self._costs.values())


def _with_plain_lists(body: Json) -> Json:
    for holder in (body, object_at(body, "request")):
        holder.update({name: [*value] for name, value in holder.items() if isinstance(value, Array)})
    return body


def _predecessor(known: list[_Request], data: bytes, start: int) -> _Request | None:
    """Returns the request with the most messages in common. A clock or a window may have changed the first."""
    shared = {each: each.messages.shared(data, start) for each in known}
    best = max(known, key=shared.__getitem__, default=None)
    if best is None or shared[best] > max(_EDITED_MAX, len(best.messages.array) // 2):
        return best
    late = ((each, len(each.messages.array) - _EDITED_MAX) for each in known)
    return next((each for each, at in late if at > shared[best] and next(each.messages.texts(at)) in data), best)


def _parse(old: _Request, data: bytes, name: str, start: int) -> tuple[Json, _Request]:
    """Parses a request whose messages seem to have this name and offset. Raises ``LookupError`` if they do not."""
    kept = old.messages.shared(data, start)
    cut, opening = (old.messages.ends[kept], b"[{}") if kept else (0, b"")
    rest = b"".join((data[:start], opening, data[start + cut :]))
    members, within = _members(rest), []
    if name not in members:  # Gemini Code Assist
        members, within = _members(members["request"]), ["request"]
    arrays: dict[str, _Parsed] = {}
    for member in (name, *(each for each in ("system", "tools") if each in members)):
        text = bytes(members[member])
        places = (each.end() for each in re.finditer(rb'"%b"\s*:\s*' % member.encode(), rest))
        at = start if member == name else next((each for each in places if rest.startswith(text, each)), 0)
        pieces = _items(text) if text.startswith(b"[") and rest.startswith(text, at) else []
        if not 0 < len(pieces) <= ITEMS_MAX or any(memoryview(each)[0] != ord("{") for each in pieces):
            continue
        rest = b'%b"%b"%b' % (rest[:at], (_MARKER + member).encode(), rest[at + len(text) :])
        if member == name:
            before, shared, pieces = old.messages, kept, pieces[bool(kept) :]
            text = data[start : start + cut + len(text) - len(opening)]
        else:
            before = old.arrays.get(member, _EMPTY)
            pieces = pieces[(shared := before.shared(text, 0)) :]
        arrays[member] = before.continued(shared, text, [*map(bytes, pieces)])
    new = _Request(old.run, arrays, arrays[name])
    holder = object_at(body := parse(rest), *within)
    for member, each in arrays.items():
        if holder[member] != _MARKER + member:
            raise LookupError(member)
        holder[member] = each.array
    return body, new
