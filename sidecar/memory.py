"""Tuning of the garbage collector and of malloc, so that freed memory returns to the operating system.

After glibc frees one large block, it serves blocks of that size from the heap, where small blocks fragment it.
Untuned, a few large request bodies add 25 MB permanently, which looks like a leak.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import time
from contextlib import suppress

COLLECT_AFTER = (20_000, 10, 5)
"""The garbage collector's thresholds (see ``gc.set_threshold``).

A streamed event allocates a dozen containers and no cycle. At the default of 700, collection takes a quarter of a
stream's time. Errors do create cycles, which retain a task's journal: with full collections twenty times rarer, a
gateway whose hosts keep failing accumulates 30 MB in five minutes.
"""

LARGE_BYTES = 1 << 20
"""Blocks of this size or more are allocated with mmap, and return to the system as soon as they are freed."""

TRIM_EVERY_S = 10.0
"""Free pages between used blocks stay with the process until trimmed: 4 MB in five minutes of mixed requests."""

TRIM_SHARE = 0.002
"""The largest share of the process's time that trimming may take."""

_LIBC = ctypes.CDLL(None)
_M_MMAP_THRESHOLD, _M_ARENA_MAX = -3, -8  # of glibc's malloc.h


def settle() -> None:
    """Configures the collector and malloc. Call it after all imports and before serving."""
    gc.collect()
    gc.freeze()  # exclude imported objects from future collections
    gc.set_threshold(*COLLECT_AFTER)
    with suppress(AttributeError):  # not glibc
        _LIBC.mallopt(_M_MMAP_THRESHOLD, LARGE_BYTES)
        _LIBC.mallopt(_M_ARENA_MAX, 1)  # otherwise each thread's arena keeps its peak size


def trim() -> None:
    """Collects garbage and returns free pages to the operating system."""
    gc.collect()  # the thresholds count allocations, not bytes, so a few cycles can hold megabytes for minutes
    with suppress(AttributeError):
        _LIBC.malloc_trim(0)


async def trim_forever() -> None:
    """Calls ``trim`` periodically."""
    took_s = 0.0
    while True:
        await asyncio.sleep(max(TRIM_EVERY_S, took_s / TRIM_SHARE))
        began = time.thread_time()
        trim()
        took_s = time.thread_time() - began
