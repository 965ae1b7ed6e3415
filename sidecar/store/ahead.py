"""Preallocation of the WAL file, so that a commit does not have to extend it.

A commit that extends a file costs two disk writes: the data and the file system's record of the new length. So the
WAL is padded with zeros, one chunk at a time, until it reaches its usual size. The padding is safe because SQLite
ignores whatever follows the last commit.

Measured on ext4 with a worker's 100-byte checkpoints: 2,500 per second without preallocation, 3,000 with it and
``place``.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from sidecar.store.connect import CHECKPOINT_PAGES
from sidecar.store.place import Seen

PART_BYTES: Final = 256 << 10
LOG_BYTES: Final = CHECKPOINT_PAGES * (4096 + 24)
"""The WAL size at which SQLite checkpoints it into the database and starts again from the beginning."""


def write_ahead(path: Path, log: Seen) -> None:
    """Pads the WAL with zeros to the next chunk boundary if a commit has written past the previous one.

    Call this only inside a write transaction, so that no other process extends the WAL at the same time.

    Args:
        path: the WAL file.
        log: its identity and size after the last commit. A different file at ``path`` is left alone.
    """
    if log.size % PART_BYTES == 0 or log.size >= LOG_BYTES:
        return
    with suppress(OSError):  # the commit reports a full disk if it needs the space
        file = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            now = os.fstat(file)
            if (now.st_dev, now.st_ino) == log.place:
                os.pwrite(file, bytes(-now.st_size % PART_BYTES), now.st_size)
        finally:
            os.close(file)
