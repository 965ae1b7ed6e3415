"""Keeps excluded paths, such as ``.env``, with their directories when a restore undoes or repeats a rename.

A snapshot has no content of an excluded path, but it notes where each one was, and its inode.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bridge.workspace.tree import Tree, is_directory

Places = Mapping[str, Sequence[int]]
"""The inode and the modification time of paths. A directory has the time 0."""

PLACES_MAX = 1000


def is_cache(path: str) -> bool:
    """Returns whether an excluded path is a cache that its program makes again."""
    name = path.rpartition("/")[2]
    return name == "__pycache__" or (name.startswith(".") and name.endswith("_cache"))


def has_parent(path: str, tree: Tree) -> bool:
    """Returns whether a tree has the directory of a path."""
    return "/" not in path or is_directory(tree.get(path.rpartition("/")[0]))


def moves(homes: Places, present: Places, leaving: Places, target: Tree) -> dict[str, str]:
    """Returns the paths to move before a restore, each with its destination.

    Args:
        homes: the excluded paths at the target's snapshot.
        present: the excluded paths now.
        leaving: the other files that the restore would move away. One of them may have had an excluded name.
        target: the files after the restore.
    """

    def name(path: str) -> str:
        return path.rpartition("/")[2]

    found: dict[str, str] = {}
    wanted = [home for home in homes if has_parent(home, target) and present.get(home, [0])[0] != homes[home][0]]
    for home in wanted:
        inode, time = homes[home]
        for path, identity in {**present, **leaving}.items():  # a new file may have the inode of a deleted one
            if identity[0] == inode and (name(path) == name(home) or identity[1] == time != 0):
                found[path] = home
                break
    # A copy, or a file that an editor has replaced, has another inode.
    stranded = [path for path in present if not has_parent(path, target) and path not in found]
    vacant = [home for home in wanted if home not in present and home not in found.values()]
    for home in vacant:
        namesakes = [path for path in stranded if name(path) == name(home)]
        if len(namesakes) == 1 == sum(name(each) == name(home) for each in vacant):
            found[namesakes[0]] = home
    return found
