"""Lets an agent that merges a command's two outputs read them in the recorded order, live and in a replay."""

from __future__ import annotations

import _thread
import os
import stat
import time

from .channel import has_written

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

WAIT_S, POLL_S = 0.1, 0.0005


class OutputOrder:
    """Holds a write back until the agent has read the other output. It gives up on an agent that does not."""

    def __init__(self) -> None:
        self._lock, self._last, self._is_kept = _thread.allocate_lock(), -1, True

    def write(self, descriptor: int, data: bytes, record: Callable[[int, bytes], None] = lambda *_: None) -> bool:
        """Records and writes a piece of output. Returns False if the agent has closed its end."""
        has_turn = self._is_kept = self._is_kept and self._lock.acquire(timeout=WAIT_S)
        deadline = time.monotonic() + WAIT_S
        while self._is_kept and self._last not in (-1, descriptor):
            self._last = self._last if _has_unread(self._last) else descriptor
            time.sleep(POLL_S)  # also for the agent to store what it has read
            self._is_kept &= time.monotonic() < deadline
        self._last = descriptor
        record(descriptor, data)
        is_open = has_written(descriptor, data)
        if has_turn:
            self._lock.release()
        return is_open


def _has_unread(descriptor: int) -> bool:
    import fcntl
    import termios

    try:
        request = termios.FIONREAD if stat.S_ISFIFO(os.fstat(descriptor).st_mode) else termios.TIOCOUTQ
        return any(fcntl.ioctl(descriptor, request, bytes(4)))
    except OSError:
        return False
