"""Learns from inotify in which directories something may have changed, so that a scan can skip the others.

Each file has a watch of its own, which also reports a write through a hard link from outside. A write through a
memory map has no event, so a file counts as changed for as long as it is open or mapped.
"""

from __future__ import annotations

import ctypes
import errno
import os
import select
import struct
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

from sidecar.host.workspace.inspector import Inspector

READS_MAX = 64
"""A program may cause events as fast as they are read."""
WATCHES_SHARE = 1 / 4
"""The agent's own tools need watches too, and the limit is the user's."""

# From linux/inotify.h.
_MODIFY, _ATTRIB, _CLOSE_WRITE, _CLOSE_NOWRITE, _OPEN = 0x2, 0x4, 0x8, 0x10, 0x20
_MOVED_FROM, _MOVED_TO, _CREATE, _DELETE, _DELETE_SELF, _MOVE_SELF = 0x40, 0x80, 0x100, 0x200, 0x400, 0x800
_OVERFLOW, _IGNORED, _DONT_FOLLOW, _MASK_ADD = 0x4000, 0x8000, 0x2000000, 0x20000000
_ANY = _MODIFY | _ATTRIB | _CLOSE_WRITE | _DELETE_SELF | _MOVE_SELF | _DONT_FOLLOW | _MASK_ADD
_OF_FILE = _ANY | _OPEN | _CLOSE_NOWRITE
_OF_DIRECTORY = _ANY | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE
_EVENT = struct.Struct("iIII")
_LOCAL = frozenset({"ext4", "xfs", "f2fs", "tmpfs"})
"""The file systems that report every change. Another host or a lower layer can change the others unseen."""


class Watcher:
    """The watches of one tree. A directory is named by its prefix: its path with a final slash, or "".

    Attributes:
        is_exhausted: it has no room for more watches, so this object should be closed.
    """

    def __init__(self, root: Path, device: int, watches_max: float) -> None:
        self._root, self._device, self._watches_max, self.is_exhausted = root, device, watches_max, False
        libc = ctypes.CDLL(None, use_errno=True)
        self._add_watch = libc.inotify_add_watch
        self._mounts = select.poll()
        with ExitStack() as stack:
            mounts = stack.enter_context(Path("/proc/self/mountinfo").open("rb"))
            self._mounts.register(mounts, select.POLLPRI)  # a new mount hides files, and has no event
            number = f"{os.major(device)}:{os.minor(device)}".encode()
            kinds = {each.partition(b" - ")[2].split()[0].decode() for each in mounts if each.split()[2] == number}
            if not (kinds and kinds <= _LOCAL) or (fd := libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)) < 0:
                raise OSError("inotify cannot watch this file system")
            self._fd: int = fd
            stack.callback(os.close, fd)
            self._stack = stack.pop_all()
        self._prefixes: dict[int, tuple[str, ...]] = {}  # by watch; a file may have several names
        self._open: set[int] = set()

    @classmethod
    def start(cls, root: Path, device: int, paths: int) -> Self | None:
        """Returns a watcher for a tree with that many paths, or None if the system cannot watch it."""
        with suppress(OSError, ValueError, AttributeError):
            watches_max = WATCHES_SHARE * int(Path("/proc/sys/fs/inotify/max_user_watches").read_text())
            if paths <= watches_max:
                return cls(root, device, watches_max)
        return None

    def close(self) -> None:
        """Ends all watches."""
        self._stack.close()

    def watch_directory(self, fd: int, prefix: str) -> bool:
        """Watches an open directory, before it is listed. Returns whether that has succeeded."""
        return os.fstat(fd).st_dev == self._device and self._watch(fd, prefix, ["."], _OF_DIRECTORY)

    def watch_files(self, fd: int, prefix: str, names: Iterable[str]) -> bool:
        """Watches files in an open directory, before they are checked. Returns whether that has succeeded."""
        return self._watch(fd, prefix, names, _OF_FILE)

    def _watch(self, fd: int, prefix: str, names: Iterable[str], mask: int) -> bool:
        above = b"/proc/self/fd/%d/" % fd
        for name in names:
            self.is_exhausted |= len(self._prefixes) >= self._watches_max
            if self.is_exhausted:
                return False
            if (watch := self._add_watch(self._fd, above + os.fsencode(name), mask)) < 0:
                self.is_exhausted |= ctypes.get_errno() in (errno.ENOSPC, errno.ENOMEM)
                return False
            if prefix not in (known := self._prefixes.get(watch, ())):
                self._prefixes[watch] = (*known, prefix)
        return True

    def changed(self) -> set[str] | None:
        """Returns the directories with events since the last call, or None if any may have changed."""
        found, is_lost = set[str](), bool(self._mounts.poll(0))
        with suppress(BlockingIOError):
            for _ in range(READS_MAX):
                data, at = os.read(self._fd, 1 << 16), 0
                while at < len(data):
                    watch, mask, _, size = _EVENT.unpack_from(data, at)
                    at += _EVENT.size + size
                    is_lost |= bool(mask & _OVERFLOW)
                    found.update(
                        self._prefixes.pop(watch, ()) if mask & _IGNORED else self._prefixes.get(watch, ())
                    )
                    if mask & _OPEN:
                        self._open.add(watch)
                    elif mask & (_CLOSE_WRITE | _CLOSE_NOWRITE | _IGNORED):
                        self._open.discard(watch)
            is_lost = True
        return None if is_lost else found

    def in_use(self, inspector: Inspector) -> tuple[set[str], set[int]]:
        """Returns the directories with open files, and the inodes of mapped files. They may change without events.

        Events alone would miss a file that was opened before its watch, or twice.
        """
        prefixes = {each for watch in self._open for each in self._prefixes.get(watch, ())}
        prefixes.update(path[: path.rfind("/") + 1] for path in inspector.open_for_writing())
        return prefixes, inspector.mapped_inodes()
