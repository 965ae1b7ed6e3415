"""Arrays that remember the work done on the array before them.

Each request of a conversation repeats the earlier messages. A pass over them that goes through this module runs
only on the new ones, and returns what it would return for a plain list. Values are shared, so none may be changed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import compress, count
from operator import ne
from typing import Any, Final, NamedTuple

_RUN_MAX: Final = 512

Log = list[Any] | dict[Any, Any]
"""State that a pass carries from one item to the next. Entries are only added, at its end."""


@dataclass(eq=False, slots=True)
class Item:
    """One value. Items are compared by identity, which is quick and tells ``1`` from ``true``."""

    value: Any
    canonical: bytes = b""


class Array(list[Any]):
    """A list that is never changed.

    Attributes:
        items: its values, each in an ``Item`` that it shares with the arrays that repeat that value.
        results: the result of each pass over it, by the pass's key.
        earlier: the ``results`` of the array before it. Older results are forgotten.
    """

    __slots__ = ("earlier", "items", "results")

    def __init__(self, values: Iterable[Any], items: list[Item], similar: Array | None = None) -> None:
        super().__init__(values)
        self.items = items
        self.results: dict[Hashable, Any] = {}
        self.earlier: dict[Hashable, Any] = {} if similar is None else similar.results

    def result(self, key: Hashable) -> Any:
        """Returns the newest result of a pass, or None."""
        return self.results.get(key, self.earlier.get(key))

    def continued(self, kept: int, items: list[Item]) -> Array:
        """Returns an array of its first items and some others."""
        new = Array(self, self.items.copy(), self)
        new[kept:], new.items[kept:] = [each.value for each in items], items
        return new


class _Pass(NamedTuple):
    inputs: list[Item]
    outputs: Array
    logs: list[list[Any]]
    sizes: list[tuple[int, ...]]  # of the logs, before each item and after the last

    def add_entries(self, logs: Sequence[Log], first: int, end: int) -> None:
        for log, entries, low, high in zip(logs, self.logs, self.sizes[first], self.sizes[end], strict=True):
            (log.update if isinstance(log, dict) else log.extend)(entries[low:high])


def equal_start(old: Sequence[object], new: Sequence[object]) -> int:
    """Returns how many items are equal at the start of two sequences."""
    size = min(len(old), len(new))
    most = max(0, size - 8)  # most differences are near the end, and slices compare faster
    start = most if old[:most] == new[:most] else 0
    return next(compress(count(start), map(ne, old[start:], new[start:])), size)


def equal_ends(old: Sequence[object], new: Sequence[object]) -> tuple[int, int]:
    """Returns how many items are equal at the start of two sequences, and how many of the others at their end."""
    start = equal_start(old, new)
    return start, equal_start(old[start:][::-1], new[start:][::-1])


def equal_run(old: Sequence[object], old_at: int, new: Sequence[object], new_at: int) -> int:
    """Like ``equal_start`` from two places. It has a limit, or many short runs would take quadratic time."""
    return equal_start(old[old_at : old_at + _RUN_MAX], new[new_at : new_at + _RUN_MAX])


def mapped(values: Sequence[Any], key: Hashable, change: Callable[[Any], Any], *logs: Log) -> list[Any]:
    """Returns ``[*map(change, values)]``. In an ``Array``, a value stands in for a result equal to it.

    Args:
        values: any sequence.
        key: names the pass, and holds all that ``change`` depends on besides its value and the logs.
        change: has no effect but on the logs.
        logs: get the same entries whether or not ``change`` is called.
    """
    if not isinstance(values, Array):
        return [*map(change, values)]
    old: _Pass | None = values.result(key)
    before = _entries(logs)
    if old is None or before != [each[:size] for each, size in zip(old.logs, old.sizes[0], strict=True)]:
        old = _Pass([], Array((), []), before, [(*map(len, logs),)])
    if old.inputs is values.items:
        old.add_entries(logs, 0, len(values))
        return old.outputs
    new = values.results[key] = _continued(old, values.items, change, logs)
    return new.outputs


def is_unchanged(values: Sequence[Any], result: Sequence[Any]) -> bool:
    """Returns whether ``mapped`` has given an ``Array`` its own items back."""
    return isinstance(values, Array) and isinstance(result, Array) and values.items == result.items


def _continued(old: _Pass, inputs: list[Item], change: Callable[[Any], Any], logs: Sequence[Log]) -> _Pass:
    """Repeats a pass. An item keeps its result, also at another place, if the logs are as they were before it."""
    kept = equal_start(old.inputs, inputs)
    old.add_entries(logs, 0, kept)
    moved, sizes = dict(zip(old.inputs[kept:], count(kept))), old.sizes[: kept + 1]
    outputs: list[Item] = []
    while (at := kept + len(outputs)) < len(inputs):
        if (first := moved.get(item := inputs[at])) is not None and old.sizes[first] == sizes[-1]:
            end = first + equal_run(old.inputs, first, inputs, at)
            old.add_entries(logs, first, end)
            outputs += old.outputs.items[first:end]
            sizes += old.sizes[first + 1 : end + 1]
        else:
            outputs.append(item if (value := change(item.value)) == item.value else Item(value))
            sizes.append((*map(len, logs),))
            if sizes[-1] != sizes[-2]:  # from here on, logs of equal sizes may differ
                moved.clear()
    return _Pass(inputs, old.outputs.continued(kept, outputs), _entries(logs), sizes)


def _entries(logs: Sequence[Log]) -> list[list[Any]]:
    return [[*each.items()] if isinstance(each, dict) else [*each] for each in logs]


def selected(values: Sequence[Any], test: Callable[[Any], bool]) -> list[Any]:
    """Returns ``[*filter(test, values)]``, for a test that depends only on its value."""
    if not isinstance(values, Array):
        return [*filter(test, values)]
    if (key := (selected, test)) not in values.results:
        flags = mapped(values, test, test)
        values.results[key] = Array(compress(values, flags), [*compress(values.items, flags)], values.result(key))
    found: Array = values.results[key]
    return found


def digest_of(parts: Iterable[str | Array], encode: Callable[[list[Item]], Iterable[bytes]]) -> str:
    """Returns the SHA-256 of a text, in which an array stands for its encoded items with commas between them."""
    state = sha256()
    for part in parts:
        if isinstance(part, str):
            state.update(part.encode())
            continue
        key = encode, state.digest()
        inputs, states = part.result(key) or ([], [state])
        kept = equal_start(inputs, part.items)
        states, state = states[: kept + 1], states[kept].copy()
        for at, text in enumerate(encode(part.items[kept:]), kept):
            state.update(b"," + text if at else text)
            states.append(state.copy())
        part.results[key] = part.items, states
    return state.hexdigest()
