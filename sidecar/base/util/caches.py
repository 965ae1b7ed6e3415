"""Caches of limited size, whose evictions have no side effects."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from math import inf
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class BoundedDict(OrderedDict[K, V]):
    """Holds at most ``size`` items, and evicts the least recently written. Reads cost the same as a dict's."""

    def __init__(self, size: int) -> None:
        super().__init__()
        self._size = size

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self._size:
            self.popitem(last=False)


class ExpiringCache(Generic[K, V]):
    """Keeps at most ``size`` values, each for ``lifetime_s`` of the clock ``now``. The oldest is dropped first.

    Attributes:
        bytes: the sum of the sizes that ``put`` was given for the kept values.
    """

    def __init__(self, size: float, lifetime_s: float = inf, now: Callable[[], float] = float) -> None:
        self._size, self._lifetime_s, self._now = size, lifetime_s, now
        self._items: OrderedDict[K, tuple[V, float, int]] = OrderedDict()
        self.bytes = 0

    def __iter__(self) -> Iterator[K]:
        return iter(self._items)

    def get(self, key: K) -> V | None:
        """Returns a value that has not expired."""
        kept = self._items.get(key)
        return kept[0] if kept is not None and self._now() < kept[1] else None

    def put(self, key: K, value: V, size: int = 0, bytes_max: float = inf) -> None:
        """Stores or replaces a value of ``size`` bytes, and drops values until at most ``bytes_max`` are left."""
        now = self._now()
        self.pop(key)
        self._items[key] = value, now + self._lifetime_s, size
        self.bytes += size
        while self._items:
            oldest, (_, expires, _) = next(iter(self._items.items()))
            if len(self._items) <= self._size and self.bytes <= bytes_max and now < expires:
                break
            self.pop(oldest)

    def pop(self, key: K) -> V | None:
        """Drops a value and returns it, if there is one."""
        value, _, size = self._items.pop(key, (None, 0, 0))
        self.bytes -= size
        return value
