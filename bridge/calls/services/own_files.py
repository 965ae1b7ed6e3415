"""Tells a coding agent's own state from its effects, for an agent that no list names."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final

_SHARED: Final = (".config", ".local", ".local/share", ".local/state")
_COMMON: Final = frozenset({"bash", "cli", "config", "index", "local", "main", "node", "python", "run", "test"})
_PREFIX_MIN: Final = 4
_SESSION: Final = re.compile(r"(?:[\da-f]{8}(?:-[\da-f]{4}){3}-|\d{8}[_T-]\d{6})[^/]*")


def _words(text: str) -> set[str]:
    return {*re.findall(r"[a-z]{3,}", text.lower())} - _COMMON


def names_of(programs: Iterable[str]) -> set[str]:
    """Returns the words in the names of some programs, given by their paths, and of their npm packages."""
    names = set[str]()
    for path in programs:
        package = re.findall(r"/node_modules/((?:@[^/]+/)?[^/.]+)", path)[-1:]
        names |= _words(" ".join([path.rpartition("/")[2], *package]))
    return names


def own_directory(path: str, names: Collection[str], env: Mapping[str, str], temporary: Collection[str]) -> str:
    """Returns the place of a program's own state that holds a path, or "".

    It has one of the program's names, and is hidden in the home, temporary, or chosen by a variable ``NAME_HOME``.
    """

    def is_named(text: str) -> bool:  # the package @continuedev/cli has ~/.continue
        pairs = ((word, name) for word in _words(text) for name in names)
        return any(word == name or (len(word) >= _PREFIX_MIN and name.startswith(word)) for word, name in pairs)

    home = env.get("HOME", "").rstrip("/")
    chosen = {name: each.rstrip("/") for name, each in env.items() if name.endswith("_HOME") and each[:1] == "/"}
    shared = [f"{home}/{each}" for each in _SHARED] + [chosen[each] for each in chosen if each.startswith("XDG_")]
    if path in shared:  # the program creates that directory for its own
        return path
    for start in (f"{home}/.", *(f"{each}/" for each in (*shared, *temporary))):
        if path.startswith(start) and is_named(top := path.removeprefix(start).partition("/")[0]):
            return start + top
    return next(
        (each for name, each in chosen.items() if is_named(name) and f"{path}/".startswith(f"{each}/")), ""
    )


def session_root(path: str, directory: str) -> str:
    """Returns the file or directory of one session that holds a path, or "". Its name has a UUID or a time."""
    found = _SESSION.search(path, len(directory))
    return path[: found.end()] if found else ""


def offers_tools(body: object) -> bool:
    """Returns whether a parsed request lets its model call tools."""
    if not isinstance(body, dict):
        return False
    return bool(body.get("tools") or body.get("toolConfig")) or offers_tools(body.get("request"))
