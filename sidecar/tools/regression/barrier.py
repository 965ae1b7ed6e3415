"""Has the kernel keep a test from changing the user's files, whatever the path and the library.

In a mount namespace, every directory gets a copy-on-write overlay, and what cannot have one is read-only. Without
overlays, Landlock denies all writes outside the test's own directory.
"""

from __future__ import annotations

import ctypes
import os
import re
import stat
import struct
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

BIND, RECURSIVE = 0x1000, 0x4000
_MOUNT_SETATTR, _CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 442, 444, 445, 446
_AT_CWD, _AT_RECURSIVE, _NO_NEW_PRIVILEGES = -100, 0x8000, 38
_LANDLOCK_VERSION = 3
"""The first that can deny truncation, in Linux 6.2."""
_WRITES, _FILE_WRITES = 0x7FF2, 0x4002
"""Landlock's rights to change something in a directory, and those of them that apply to a single file."""
_SYSTEM = (Path("/proc"), Path("/sys"), Path("/dev"))
_DEPTH_MAX = 4
"""A host of containers has thousands of directories beside deeper mounts."""


def call(function: str, *arguments: int | bytes | None) -> int:
    """Returns the result of a function of libc, or raises OSError."""
    words = (ctypes.c_long(each) if isinstance(each, int) else each for each in arguments)
    if (result := getattr(ctypes.CDLL(None, use_errno=True), function)(*words)) < 0:
        raise OSError(number := ctypes.get_errno(), f"{function}: {os.strerror(number)}")
    return int(result)


class Overlay(NamedTuple):
    """A real directory, and the temporary one that takes its changes."""

    target: Path
    upper: Path

    def create(self, written: Collection[Path] = (), hidden: Collection[Path] = ()) -> Overlay:
        """Makes its directories, also down to ``written``: an ordinary user's overlay cannot copy root's."""
        hidden = [path for path in hidden if self.target in path.parents and path.is_dir()]
        below = {each for path in (*written, *hidden) for each in (path, *path.parents)}
        below = {path for path in below if self.target in path.parents}
        below -= {path for path in below if any(map(path.is_relative_to, hidden))}
        for real in sorted({self.target, *filter(os.path.isdir, below)}):
            (made := self.upper / real.relative_to(self.target)).mkdir(parents=True)
            made.chmod((found := real.stat()).st_mode | stat.S_IRWXU)
            with suppress(OSError):
                os.chown(made, found.st_uid, found.st_gid)
        for path in hidden:
            os.mknod(self.upper / path.relative_to(self.target), stat.S_IFCHR)  # an overlay's mark of a removal
        self.upper.with_name("work").mkdir()
        return self


def overlays_in(root: Path, written: Collection[Path], hidden: Collection[Path] = ()) -> list[Overlay]:
    """Creates overlays for the largest directories that contain no mount, since an overlay would hide that."""
    lines = Path("/proc/self/mounts").read_bytes().splitlines()
    points = (re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), each.split()[1]) for each in lines)
    above_mounts = {parent for each in points for parent in Path(os.fsdecode(each)).parents}

    def largest(path: Path) -> Iterator[Path]:
        with suppress(OSError):
            if path in _SYSTEM or not stat.S_ISDIR(path.lstat().st_mode):
                return
            if path not in above_mounts:
                yield from () if os.statvfs(path).f_flag & os.ST_RDONLY else [path]
            elif len(path.parts) <= _DEPTH_MAX or any(each.is_relative_to(path) for each in written):
                for each in path.iterdir():
                    yield from largest(each)

    found = [*largest(Path("/")), *largest(Path("/dev/shm"))]  # noqa: S108
    targets = (each for each in found if each != root)
    overlays = (Overlay(target, root / f"overlay{at}" / "upper") for at, target in enumerate(targets))
    return [overlay.create(written, hidden) for overlay in overlays]


def unix_sockets() -> list[Path]:
    """Returns the paths at which this machine's servers listen. A network namespace does not hide them."""
    found = re.findall(rb"(?m) (/.*)$", Path("/proc/net/unix").read_bytes())
    return [Path(os.fsdecode(each)) for each in {*found}]


def mount_overlays(overlays: Sequence[Overlay], real: Sequence[Path], sockets: Sequence[Path]) -> None:
    """Leaves only the paths in ``real`` writable. Call it in a new mount namespace."""

    def opened(path: Path) -> bytes:
        return b"/proc/self/fd/%d" % os.open(path, os.O_PATH)  # an overlay is about to hide the path

    for each in real:
        call("mount", bytes(each), bytes(each), None, BIND | RECURSIVE, None)
    _set_read_only(Path("/"), is_read_only=True)
    for each in (*real, Path("/proc")):
        _set_read_only(each, is_read_only=False)
    kept = {each: opened(each) for each in real}
    layers = {target: (opened(target), opened(upper.parent)) for target, upper in overlays}
    for target, (lower, own) in layers.items():
        options = b"lowerdir=%s,upperdir=%s/upper,workdir=%s/work,volatile,metacopy=off," % (lower, own, own)
        for more in (b"redirect_dir=on", b"userxattr"):  # only root can have renamed directories
            with suppress(OSError):  # it stays read-only
                call("mount", b"overlay", bytes(target), b"overlay", 0, options + more)
                break
    for each in sockets:
        if os.path.exists(each) and os.statvfs(each).f_flag & os.ST_RDONLY:  # noqa: PTH110 - does not raise
            call("mount", os.devnull.encode(), bytes(each), None, BIND, None)  # an overlay cuts the others off
    for each, source in kept.items():
        call("mount", source, bytes(each), None, BIND | RECURSIVE, None)


def _set_read_only(path: Path, *, is_read_only: bool) -> None:
    attributes = struct.pack("4Q", is_read_only, not is_read_only, 0, 0)
    flags = _AT_RECURSIVE if is_read_only else 0
    call("syscall", _MOUNT_SETATTR, _AT_CWD, bytes(path), flags, attributes, len(attributes))


def has_landlock() -> bool:
    """Returns whether ``deny_writes`` works here."""
    with suppress(OSError):
        return sys.platform == "linux" and call("syscall", _CREATE_RULESET, None, 0, 1) >= _LANDLOCK_VERSION
    return False


def deny_writes(writable: Sequence[Path]) -> None:
    """Lets this process and its descendants change only some paths, devices and shared memory, for good."""
    rules = call("syscall", _CREATE_RULESET, struct.pack("Q", _WRITES), 8, 0)
    for each in (*writable, Path("/dev"), Path("/proc")):
        rule = struct.pack("=Qi", _WRITES if each.is_dir() else _FILE_WRITES, os.open(each, os.O_PATH))
        call("syscall", _ADD_RULE, rules, 1, rule, 0)
    call("prctl", _NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    call("syscall", _RESTRICT_SELF, rules, 0)
