"""Which file stands under a path, and how long it is, asked so that the next write to it costs no more.

``os.stat`` asks for a file's times, too, and whoever was told a time must see a later one after the next write:
Linux (6.13 and later) then writes the inode anew for it, in the middle of a commit. The store looks at its log
after each one. Source: statx(2); "Multigrain Timestamps" in the kernel's documentation.
"""

from __future__ import annotations

import ctypes
import os
import struct
from pathlib import Path
from typing import Final, NamedTuple

_HERE, _WANTED = -100, 0x100 | 0x200  # AT_FDCWD; STATX_INO | STATX_SIZE: nothing that changes with a write
_BUFFER, _FIELDS = ctypes.c_char * 256, struct.Struct("=32xQQ88xII")  # inode, size; the device's two numbers
_statx: Final = getattr(ctypes.CDLL(None), "statx", None)


class Seen(NamedTuple):
    """What was found: the device and the inode are the file, whatever it is called; its length is in bytes."""

    device: int
    inode: int
    size: int

    @property
    def place(self) -> tuple[int, int]:
        """Which file it is."""
        return self.device, self.inode


def look(path: Path | bytes) -> Seen:
    """Look at the file under a path; who does so at each commit has it encoded once.

    Raises:
        OSError: there is none, or it cannot be seen.
    """
    buffer = _BUFFER()
    if _statx is None or _statx(_HERE, bytes(path), 0, _WANTED, buffer):
        # There is none, or the C library or a container's sandbox does not know the call: this one tells.
        found = Path(os.fsdecode(path)).stat()
        return Seen(found.st_dev, found.st_ino, found.st_size)
    inode, size, major, minor = _FIELDS.unpack_from(buffer)
    return Seen(os.makedev(major, minor), inode, size)


def place_of(path: Path | bytes) -> tuple[int, int]:
    """Which file stands under a path: (device, inode). Errors as ``look``."""
    return look(path).place
