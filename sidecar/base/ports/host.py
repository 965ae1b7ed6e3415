"""The clock and the metrics."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol


class Clock(Protocol):
    """The runtime's source of time; tests use a fake.

    Attributes:
        boot: the host's boot id. Readings of ``monotonic`` are comparable only within one boot.
    """

    @property
    def boot(self) -> str: ...

    def wall_ms(self) -> int:
        """Returns Unix time in milliseconds, for timestamps and ages. Leases use ``monotonic`` instead."""
        ...

    def monotonic(self) -> float:
        """Returns monotonic seconds that keep counting while the machine is suspended."""
        ...


class Observer(Protocol):
    """A sink for named counters and timings, which ``ops`` exports as metrics."""

    def count(self, name: str, value: int = 1, **labels: str) -> None: ...

    def observe(self, name: str, seconds: float, **labels: str) -> None: ...


class Gauge(NamedTuple):
    """A metric whose value is read at every scrape."""

    name: str
    text: str
    value: Callable[[], float]
