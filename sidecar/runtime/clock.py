"""The host's implementation of ``ports.Clock``."""

from __future__ import annotations

import time
from pathlib import Path


class HostClock:
    """Wall time for display, and CLOCK_BOOTTIME for timeouts: it counts during suspend and never jumps.

    Attributes:
        boot: the host's boot id. Readings of ``monotonic`` are comparable only within one boot.
    """

    def __init__(self) -> None:
        self.boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()

    def wall_ms(self) -> int:
        """Returns milliseconds since 1970 UTC."""
        return time.time_ns() // 1_000_000

    def monotonic(self) -> float:
        """Returns seconds since the host booted."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)
