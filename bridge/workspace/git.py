"""Keeps the commits of the git repositories in a directory through a restore.

A restore removes no object from a repository that stays. Each commit that it takes out of the refs and reflogs
gets a *pin*: a ref below ``refs/dhp-sidecar``, named by the commit. A pin is an ordinary file, so it needs no git
program.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import sha256
from stat import S_IFDIR, S_IFREG, S_ISREG
from typing import Final

from bridge.workspace.content import Read
from bridge.workspace.tree import Node, Tree, differing, is_directory

PINS: Final = "refs/dhp-sidecar"

_INSIDE: Final = r"\.git/(?:.+/)?"
_STORED: Final = re.compile(
    rf"{_INSIDE}(?:objects/(?:[0-9a-f]{{2}}(?:/[0-9a-f]{{38,}})?|pack(?:/pack-[0-9a-f]+\.\w+)?)"
    rf"|{PINS}(?:/[0-9a-f]+)?)\Z"
)
_BOOKKEEPING: Final = re.compile(
    rf"{_INSIDE}(?:index|FETCH_HEAD|ORIG_HEAD|AUTO_MERGE|COMMIT_EDITMSG|gc\.(?:log|pid)|[^/]+\.lock"
    r"|objects/(?:info/(?:packs|commit-graph.*)|(?:.+/)?tmp_\w+)|refs/remotes(?:/.+)?)\Z"
)
_REFS: Final = re.compile(r"(?:worktrees/[^/]+/)?(?:(?P<log>logs/)?(?:HEAD|refs/(?!remotes/).+)|packed-refs)")
_ID: Final = rb"(?!0{40})([0-9a-f]{64}|[0-9a-f]{40})"
_IN_REF: Final = re.compile(rb"^%b(?:$| refs/(?!remotes/))" % _ID, re.MULTILINE)
_IN_LOG: Final = re.compile(rb"^[0-9a-f]+ %b " % _ID, re.MULTILINE)
_WORKTREE: Final = re.compile(r"(.*\.git/worktrees/[^/]+/)(?:logs/)?HEAD")


def is_stored(path: str) -> bool:
    """Returns whether a path is an object, a pack or a pin. Its name stands for its content."""
    return bool(_STORED.search(path))


def is_bookkeeping(path: str) -> bool:
    """Returns whether git keeps a path for itself, so that its change alone is nobody's work."""
    return is_stored(path) or bool(_BOOKKEEPING.search(path))


def repositories(tree: Tree) -> list[str]:
    """Returns the git directories in a tree, also those of submodules, each with a final slash."""
    found = (path.removesuffix("HEAD") for path in tree if path.endswith("/HEAD") and ".git/" in path)
    return [each for each in found if all(is_directory(tree.get(each + name)) for name in ("objects", "refs"))]


def with_objects(current: Tree, target: Tree) -> Tree:
    """Returns a restore's target with the current objects and pins of the repositories that it has."""
    staying, result = tuple(repositories(target)), dict(target)
    for path in sorted(current.keys() - target.keys()):
        if path.startswith(staying) and is_stored(path) and is_directory(result.get(path.rpartition("/")[0])):
            result[path] = current[path]
    return result


def _named(read: Read, tree: Tree, repository: str, paths: Iterable[str]) -> set[str]:
    """Returns the commits and tags that some of a repository's local refs and reflogs name."""
    found = set[bytes]()
    for path in paths:
        is_ref = path.startswith(repository) and _REFS.fullmatch(path, len(repository))
        if is_ref and path in tree and S_ISREG(tree[path].mode) and not is_bookkeeping(path):
            found.update((_IN_LOG if is_ref["log"] else _IN_REF).findall(read(path, tree[path]) or b""))
    return {each.decode() for each in found}


def needed_pins(read: Read, current: Tree, target: Tree) -> list[str]:
    """Returns the paths of the pins for the commits that a restore would make unreachable."""
    moved, pins = differing(current, target), list[str]()
    for each in repositories(target):
        if tips := _named(read, current, each, moved):
            pins += [f"{each}{PINS}/{tip}" for tip in sorted(tips - _named(read, target, each, target))]
    return pins


def unpinnable(current: Tree, target: Tree, bytes_max: int) -> list[str]:
    """Returns the changed paths that hold refs in a form that ``needed_pins`` cannot read."""
    tables = tuple(f"{each}reftable/" for each in repositories(target))
    return [
        path
        for path in differing(current, target)
        if path.startswith(tables)
        or (path.endswith("/packed-refs") and path in current and current[path].size > bytes_max)
    ]


def spare_pins(read: Read, tree: Tree, pins: Iterable[str]) -> list[str]:
    """Returns those of some pins whose commits are in their repository's refs or reflogs again."""
    split = {pin: pin.rpartition(f"{PINS}/") for pin in pins if pin in tree}
    named = {each: _named(read, tree, each, tree) for each in dict.fromkeys(parts[0] for parts in split.values())}
    return [pin for pin, (repository, _, commit) in split.items() if commit in named[repository]]


def pin_files(pins: Iterable[str]) -> tuple[dict[str, Node], dict[str, bytes]]:
    """Returns the nodes of pins and of their directories, and their chunks by digest."""
    nodes, chunks = dict[str, Node](), dict[str, bytes]()
    for pin in pins:
        above, _, commit = pin.rpartition("/")
        digest = sha256(text := f"{commit}\n".encode()).hexdigest()
        nodes |= {above: Node(S_IFDIR | 0o755), pin: Node(S_IFREG | 0o644, 0, len(text), digest)}
        chunks[digest] = text
    return nodes, chunks


def other_worktrees(read: Read, current: Tree, target: Tree, root: str) -> list[str]:
    """Returns the changed paths that show work in a worktree outside the directory ``root``."""
    found = []
    for path in differing(current, target):
        if (match := _WORKTREE.fullmatch(path)) and (link := current.get(f"{match[1]}gitdir")):
            place = (read(f"{match[1]}gitdir", link) or b"").decode(errors="surrogateescape")
            found += [path] if not place.startswith(f"{root}/") else []
    return found
