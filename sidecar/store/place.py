"""File identity and size, read without slowing down the next write to the file.

``os.stat`` also requests timestamps. After that, Linux 6.13 and later must give the next write a newer timestamp,
which updates the inode in the middle of a commit. The store checks its WAL after every commit, so it calls
statx(2) without timestamps. See "Multigrain Timestamps" in the kernel documentation.
"""

from __future__ import annotations

import ctypes
import os
import struct
from pathlib import Path
from typing import Final, NamedTuple

_HERE, _WANTED = -100, 0x100 | 0x200  # AT_FDCWD; STATX_INO | STATX_SIZE (no timestamps)
_BUFFER, _FIELDS = ctypes.c_char * 256, struct.Struct("=32xQQ88xII")  # inode, size; the device's two numbers
_statx: Final = getattr(ctypes.CDLL(None), "statx", None)


class Seen(NamedTuple):
    """A file's identity (device and inode) and its size in bytes."""

    device: int
    inode: int
    size: int

    @property
    def place(self) -> tuple[int, int]:
        """The file's identity: (device, inode)."""
        return self.device, self.inode


def look(path: Path | bytes) -> Seen:
    """Returns the identity and size of the file at a path. Frequent callers pass bytes to skip the encoding.

    Raises:
        OSError: the file is missing or inaccessible.
    """
    buffer = _BUFFER()
    if _statx is None or _statx(_HERE, bytes(path), 0, _WANTED, buffer):
        # statx failed, or libc or the sandbox lacks it. stat either works or raises the real error.
        found = Path(os.fsdecode(path)).stat()
        return Seen(found.st_dev, found.st_ino, found.st_size)
    inode, size, major, minor = _FIELDS.unpack_from(buffer)
    return Seen(os.makedev(major, minor), inode, size)


def place_of(path: Path | bytes) -> tuple[int, int]:
    """Returns (device, inode) of the file at a path. Raises the same errors as ``look``."""
    return look(path).place
