"""The host's monotonic clock, which all its processes share, and its boot id.

CLOCK_BOOTTIME never jumps and keeps running during suspend, so setting the wall clock back cannot extend a lease.
It restarts at each boot, so stored times are comparable only within one boot id.
"""

from __future__ import annotations

import time
from pathlib import Path

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def now_ms() -> int:
    """Returns the milliseconds since the host booted, including suspended time."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


def boot_id() -> str:
    """Returns the kernel's id for the current boot."""
    return _BOOT_ID.read_text(encoding="ascii").strip()
