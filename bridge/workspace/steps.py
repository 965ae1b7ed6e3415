"""Describes a task's snapshots for an operator: the files that each step has changed."""

from __future__ import annotations

from collections.abc import Iterator

from bridge.calls.stored.ledger import step_of
from bridge.jsontext import Json
from bridge.workspace.history import History, Snapshot
from bridge.workspace.tree import differing, escaped, is_directory, is_git_data

SIGNS = {"added": "+", "changed": "~", "removed": "-"}


def steps(history: History) -> Iterator[Json]:
    """Yields each snapshot that begins a turn or has changes, with its added, changed and removed paths.

    A directory ends in a slash. The first snapshot lists no path, because the task has found those files.
    """
    before = {each.before: each.call for each in reversed(history.points.values())}
    during = {each.after: each.call for each in reversed(history.points.values()) if each.after != each.before}
    for each in history.snapshots.values():
        old, new = history.tree(each.base), history.tree(each.position)
        step: Json = {"step": each.position, "when": _when(each, before, during), "paths": len(new)}
        step |= {name: [] for name in SIGNS}
        paths = differing(old, new) if each.base else []
        for path in paths:
            name = "added" if path not in old else "changed" if path in new else "removed"
            step[name].append(escaped(path) + "/" * is_directory(new.get(path) or old.get(path)))
        if paths or each.begins is not None:
            yield step


def _when(snapshot: Snapshot, before: dict[int, int], during: dict[int, int]) -> str:
    if snapshot.begins is not None:
        return "at the start of a turn"
    if snapshot.ends is not None:
        return "before the end of a turn"
    if snapshot.position in during:
        return f"during {step_of(during[snapshot.position])}"
    return f"before {step_of(before[snapshot.position])}" if snapshot.position in before else "before a call"


def summary(step: Json, maximum: int) -> str:
    """Returns a step's paths on one line. Those inside ``.git``, and those beyond the first few, are counted."""
    paths = [(sign, path) for name, sign in SIGNS.items() for path in step[name]]
    own = [f"{sign} {path}" for sign, path in paths if not is_git_data(path)]
    phrases = own[:maximum] + [f"{len(own) - maximum:,} more"] * (len(own) > maximum)
    phrases += [f"{len(paths) - len(own):,} in .git"] * (len(paths) > len(own))
    return ", ".join(phrases) or f"{step['paths']:,} paths"
