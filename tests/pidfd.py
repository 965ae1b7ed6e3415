"""A descriptor that becomes readable when a process ends. Portable builds of Python lack ``os.pidfd_open``."""

from __future__ import annotations

import ctypes
import os

SYS_PIDFD_OPEN = 434  # on x86 and Arm


def pidfd_open(pid):
    if (handle := ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return handle
