"""Measures a directory that is near its size limit, and asks git which paths may be left out.

See ``bridge.workspace.ignored``. The functions raise ``WorkspaceError``.
"""

from __future__ import annotations

from collections.abc import Container
from hashlib import sha256

from bridge.workspace import ignored
from bridge.workspace.history import content_body
from sidecar.host.workspace.directory import NODE_BYTES, Directory

GROWTH_MAX = 1.35
"""Content that does not compress is stored in base64, with its digests."""
ROW_BYTES = 128


def beyond_tree(directory: Directory, bytes_max: int) -> list[str]:
    """Returns the paths to leave out so that the directory is within the limit. It reads no file."""
    sizes = {path: NODE_BYTES + node.size for path, node in directory.survey().items()}
    if sum(sizes.values()) <= bytes_max:
        return []
    found = directory.inspector.ignored_and_tracked(sizes)
    return ignored.choose(sizes, *found, bytes_max, bytes_max * ignored.SMALL_SHARE)


def beyond_snapshots(directory: Directory, bytes_max: int, free: float, stored: Container[str]) -> list[str]:
    """Returns the paths to leave out so that the next snapshot takes at most ``free`` bytes, or as few as it can.

    Args:
        directory: its files are read and compressed if they may be too many.
        bytes_max: nothing helps a larger directory.
        free: the room in the task's snapshots.
        stored: the digests of the chunks that they have.
    """
    tree, seen = directory.survey(), set[str]()
    new = [
        path
        for path, node in tree.items()
        if node.size and not (node.chunks and all(map(stored.__contains__, node.chunks)))
    ]
    fits = GROWTH_MAX * sum(NODE_BYTES + tree[path].size for path in new) <= free
    if fits or sum(NODE_BYTES + each.size for each in tree.values()) > bytes_max:
        return []
    found = directory.inspector.ignored_and_tracked(tree)
    if {*found[0]}.isdisjoint(new):
        return []
    sizes = dict.fromkeys(tree, 0)
    for path in new:
        for chunk in directory.chunks(path):
            if (digest := sha256(chunk).hexdigest()) not in stored and digest not in seen:
                seen.add(digest)
                sizes[path] += ROW_BYTES + len(content_body({digest: chunk}))
    needed = sum(sizes[path] for path in sizes.keys() - {*found[0]}.difference(found[1]))
    return ignored.choose(sizes, *found, max(free, needed), bytes_max * ignored.SMALL_SHARE)
