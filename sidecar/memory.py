"""How this process looks after its memory: nothing is looked through for no reason, and what is free goes back.

glibc keeps blocks of any size once it has freed one of that size, and small ones settle between them: a sidecar
that was sent a few large bodies kept 25 MB more from then on. The failure this prevents: a process that grows for
hours by what its clients send, and looks like a leak.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import time
from contextlib import suppress

COLLECT_AFTER = (20_000, 10, 5)
"""Allocations before the cyclic collector looks, and how many looks before it looks at what is older.

A streamed event makes a dozen containers and no cycle: at the interpreter's 700, a quarter of a stream's time went
into looking through folds that are in use. An error makes cycles, and they hold a task's journal: a gateway whose
hosts kept dying had 30 MB of them after five minutes when the old were looked at twenty times more rarely."""

LARGE_BYTES = 1 << 20
"""Blocks from this size are the system's own, and go back to it at once."""

TRIM_EVERY_S = 10.0
"""Free pages between blocks in use stay the process's until it says otherwise: under odd requests of all sizes
they were 4 MB more after five minutes, while what was in use stayed the same."""

TRIM_SHARE = 0.002
"""Of its time, a process with much in use spends no more than this on it."""

_LIBC = ctypes.CDLL(None)
_M_MMAP_THRESHOLD, _M_ARENA_MAX = -3, -8  # of glibc's malloc.h


def settle() -> None:
    """Call this when everything is imported and before anything is served."""
    gc.collect()
    gc.freeze()  # what was imported stays: it is not looked through again
    gc.set_threshold(*COLLECT_AFTER)
    with suppress(AttributeError):  # another C library has its own ways
        _LIBC.mallopt(_M_MMAP_THRESHOLD, LARGE_BYTES)
        _LIBC.mallopt(_M_ARENA_MAX, 1)  # else each thread keeps the most that it has ever needed


def trim() -> None:
    """Give the system back the pages on which nothing is in use."""
    gc.collect()  # the interpreter counts allocations, not bytes: a few cycles hold megabytes for minutes
    with suppress(AttributeError):
        _LIBC.malloc_trim(0)


async def trim_forever() -> None:
    """``trim`` now and then."""
    took_s = 0.0
    while True:
        await asyncio.sleep(max(TRIM_EVERY_S, took_s / TRIM_SHARE))
        began = time.thread_time()
        trim()
        took_s = time.thread_time() - began
