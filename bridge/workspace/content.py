"""Compares the content that two runs have given a file.

A size or a name cannot tell a file with another timestamp from one that a parallel tool has not finished. So two
files are *alike* only if they are equal apart from the listed kinds of drawn values. A short number is never one
of them, because it may count a tool's progress.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Callable, Hashable
from contextlib import suppress
from stat import S_ISREG
from typing import Final

from bridge.workspace.tree import Node

Read = Callable[[str, Node], bytes | None]
"""Returns the content of a current or a saved file, or None if it is gone or larger than ``BYTES_MAX``."""

BYTES_MAX: Final = 4 << 20
COUNT_GAP_MAX: Final = 1000
LOCK_SUFFIXES: Final = (".lock", ".pid")
_PID_BYTES_MAX: Final = 8
GIT_OBJECT: Final = re.compile(r"(?<=objects/)[0-9a-f]{2}(?:/[0-9a-f]{38,})?\Z")

_DRAWN: Final = re.compile(
    rb"""(?<![0-9A-Za-z])(?:
        [0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}     # a UUID
      | (?!0000)[0-9a-f]{10,}(?:\.[0-9]+)?              # a hash, or a time since 1970
      | (?=[a-f]*[0-9])(?=[0-9]*[a-f])[0-9a-f]{7,}      # a short hash
      | [0-9]+\.[0-9]{6,}(?:e-[0-9]+)?                  # a clock reading or a random fraction
      | [0-9]+\.[0-9]+\ ?m?s                            # a duration
      | tmp[a-z0-9_]{8}
    )(?![0-9A-Za-z])
    | [0-9]{2}:[0-9]{2}:[0-9]{2}(?:[.,][0-9]+)?""",
    re.VERBOSE,
)
_NUMBER: Final = re.compile(rb"[0-9]{1,18}")


def _masked(data: bytes) -> bytes:
    return _DRAWN.sub(b"#", data)


def is_pid_file(path: str, size: int) -> bool:
    """Returns whether a file is a lock that is too small to hold more than a process id."""
    return path.endswith(LOCK_SUFFIXES) and size <= _PID_BYTES_MAX


def masked_name(path: str) -> bytes:
    """Returns a path without its drawn values."""
    return _masked(GIT_OBJECT.sub("#", path).encode(errors="surrogateescape"))


def likeness(read: Read, path: str, node: Node) -> Hashable:
    """Returns a value that two nodes share if their paths and contents differ only in drawn values."""
    name = masked_name(path)
    if not S_ISREG(node.mode):
        return name, node.mode, _masked(node.content.encode(errors="surrogateescape"))
    if (data := read(path, node)) is None:
        return name, node.mode, node.content
    if GIT_OBJECT.search(path):
        with suppress(zlib.error):
            unpacking = zlib.decompressobj()
            whole = unpacking.decompress(data, BYTES_MAX)
            header, _, inner = whole.partition(b"\0")
            data = data if not unpacking.eof else header if header.startswith(b"tree ") else inner
    return name, node.mode, _masked(data)


def is_alike(read: Read, path: str, base: Node | None, ours: Node, theirs: Node) -> bool:
    """Returns whether two changes are equal, apart from drawn values and the order of appended lines."""
    if likeness(read, path, ours) == likeness(read, path, theirs):
        return True
    old, one, other = (_bytes_of(read, path, each) for each in (base, ours, theirs))
    if old is None or not one or not other or ours.mode != theirs.mode:
        return False
    return one.startswith(old) and other.startswith(old) and _lines(one) == _lines(other)


def may_be_progress(read: Read, path: str, ours: Node, theirs: Node) -> bool:
    """Returns whether two files may be two stages of one tool's work: one has more, or has counted further."""
    one, other = read(path, ours), read(path, theirs)
    if one is None or other is None:
        return ours.size != theirs.size
    one, other = _masked(one), _masked(other)
    if one.startswith(other) or other.startswith(one):
        return True
    if _NUMBER.sub(b"0", one) == _NUMBER.sub(b"0", other):
        pairs = zip(_NUMBER.findall(one), _NUMBER.findall(other), strict=True)
        return any(0 < abs(int(first) - int(second)) <= COUNT_GAP_MAX for first, second in pairs)
    return b"\0" not in one + other and one.count(b"\n") != other.count(b"\n")


def additions(read: Read, path: str, before: Node | None, after: Node | None) -> Counter[bytes] | None:
    """Returns what a change has added to a file, and would add again if it were repeated. None if it is unknown.

    That is its new lines. A line in which only numbers have changed is given without them.
    """
    old, new = _bytes_of(read, path, before), _bytes_of(read, path, after)
    if new == b"":
        return Counter()
    if old is None or new is None:
        return None
    if new.startswith(old):
        return _lines(new[len(old) :])
    counters = {_NUMBER.sub(b"0", line) for line in _lines(old) - _lines(new)}
    added = (_lines(new) - _lines(old)).elements()
    return Counter(bare if (bare := _NUMBER.sub(b"0", line)) in counters else line for line in added)


def is_appended(read: Read, path: str, before: Node | None, after: Node | None) -> bool:
    """Returns whether a change has only added to the end of a file."""
    old, new = _bytes_of(read, path, before), _bytes_of(read, path, after)
    return old is not None and bool(new) and (new or b"").startswith(old)


def contains_change(read: Read, path: str, base: Node | None, node: Node, version: Node) -> bool:
    """Returns whether a version of a file has the lines that a change has added, and lacks the removed ones."""
    if not (S_ISREG(node.mode) and S_ISREG(version.mode)):
        return likeness(read, path, node) == likeness(read, path, version)
    new, other = read(path, node), read(path, version)
    if new is None or other is None or (version.mode != node.mode and (base is None or base.mode != node.mode)):
        return False
    if base is not None and base.content == node.content:
        return True  # only its mode was changed
    old, ours, theirs = (Counter(each.splitlines()) for each in (_bytes_of(read, path, base) or b"", new, other))
    wanted, made = (Counter(map(_masked, (each - old).elements())) for each in (ours, theirs))
    return ours != old and wanted <= made and old - ours <= old - theirs


def _bytes_of(read: Read, path: str, node: Node | None) -> bytes | None:
    return read(path, node) if node is not None and S_ISREG(node.mode) else b""


def _lines(data: bytes) -> Counter[bytes]:
    return Counter(filter(bytes.strip, _masked(data).splitlines()))
