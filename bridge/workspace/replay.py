"""Decides which state a re-run's files are brought to, and when that state is in doubt.

A re-run begins with the files of its first snapshot. Its local tools run again and make their own changes. A
replayed tool does not run, so the changes between its two snapshots are applied for it. At a replayed call, all
files are brought to that call's snapshot, if no tool is at work and nothing that the re-run has done is undone.

A snapshot does not show who made a change. An applied change may therefore be that of a local tool which ran in
parallel, and which is about to make it again, so its path is *unconfirmed*. If the run leaves its recordings with
an unconfirmed path that has changed again, its files are in doubt. That does not apply to a path that is as the
recorded run had it at the missed model call, since both runs have then made the same changes.

A model call shows that the tools have ended, unless the task is known to do work beside its model calls. A
replayed one then corrects what a tool has repeated. Afterwards the path is only *watched*: it may change, but not
get the same lines again. A change that no replayed tool explains stays unconfirmed for the whole run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from itertools import takewhile
from stat import S_ISREG
from typing import Final, NamedTuple

from bridge.admission import has_log_name
from bridge.workspace.content import GIT_OBJECT, Read, additions, is_alike, is_appended, likeness, may_be_progress
from bridge.workspace.git import is_bookkeeping, is_stored
from bridge.workspace.history import MODEL, READ, TOOL, CallPoint, History, Snapshot
from bridge.workspace.tree import (
    Node,
    Tree,
    changed,
    changes,
    differing,
    is_directory,
    is_git_data,
    listed,
    same,
    without_parent,
)

Unused = Callable[[int], bool]
"""Returns whether a recorded call is still expected from this run."""

TURN_END: Final = 1 << 30


class _Unconfirmed(NamedTuple):
    """A change that was applied for the run.

    Attributes:
        is_local: no replayed tool explains it, so a local tool may make it at any later time.
        is_final: a tool without an answer may have made it, and may be sent again.
        is_watched: the tools that ran beside it have ended.
        changes: the path's nodes before and after each replayed tool that has changed it.
    """

    node: Node | None
    is_local: bool = False
    is_final: bool = False
    is_watched: bool = False
    changes: tuple[tuple[Node | None, Node | None], ...] = ()

    @property
    def may_change(self) -> bool:
        """Whether a change of the path is no sign of a repeat by itself."""
        return self.is_watched and not self.is_local


class _Behind(NamedTuple):
    """The paths that a re-run has not changed yet, and its own whose names were drawn otherwise."""

    paths: list[str]
    replaced: list[str]


class _Window(NamedTuple):
    """The changes between two snapshots that nothing in the re-run will make."""

    before: int
    after: int
    paths: list[str]
    is_final: bool = False


class FileReplay:
    """The state of one run's files against its task's history. The caller restores each returned tree.

    Args:
        at: the snapshot that the files equal now.
        read: see ``content.Read``. Any method may call it.
        extra: the paths at which the files differ from that snapshot: git objects that a restore has left, and
            kept changes. Those are never brought forward.

    Attributes:
        at: the snapshot that the files were last equal to.
    """

    def __init__(self, history: History, at: int, read: Read, extra: Collection[str] = ()) -> None:
        self._history, self.at, self._read = history, at, read
        self._objects = {*filter(is_stored, extra)}
        self._kept = {path for path in extra if not is_bookkeeping(path)}
        self._unconfirmed: dict[str, _Unconfirmed] = {}
        self._waiting: list[_Window] = []  # their paths are not in the state that their tools found
        self._applied: dict[str, int] = {}  # the snapshots from which windows have set paths
        self._stale: set[str] = set()  # replayed calls have named them, and were recorded with other content
        self._skipped = 0  # the first recorded model call, if a later one was matched before it
        self._start, self._newest_call = at, 0
        models = (each for each in history.points.values() if each.role == MODEL and each.begun_at > at)
        self._first_model_call = next((each for each in models if history.follows(each.before, at)), None)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the run's files cannot be trusted without this object."""
        is_settled = all(each.may_change for each in self._unconfirmed.values())
        return bool(self._waiting or self._skipped or self._stale) or not is_settled

    def to_save(self, current: Tree) -> Tree:
        """Returns the files for a snapshot. The objects that a restore has left are no reason for a new one."""
        tree = self._history.tree(self.at)
        return tree if self._objects and changes(tree, current).keys() <= self._objects else current

    def watch_earlier_changes(self) -> None:
        """Watches the turn's changes so far, for a run that resumes from a checkpoint.

        An agent may send a checkpoint late, after a call whose snapshot has changes that the run will make again.
        """
        history = self._history
        for each in takewhile(lambda each: each.begins is None, history.lineage(self.at)):
            before = history.tree(each.base)
            for path in (path for path in each.changes if not is_git_data(path)):
                known = self._unconfirmed.get(path) or _Unconfirmed(each.changes[path], is_watched=True)
                change = before.get(path), each.changes[path]
                self._unconfirmed[path] = known._replace(changes=(*known.changes, change))

    # --- calls that match a recording -------------------------------------------------------------------------

    def at_call(self, point: CallPoint, current: Tree, unused: Unused, *, quiet: bool, request: str = "") -> Tree:
        """Returns the files for a call that has matched a recording.

        Args:
            point: the recording's snapshots.
            current: the files now.
            unused: see ``Unused``.
            quiet: no other call is open, and no program is at work on the files.
            request: the text of a call to a tool, which may read the files that it names.
        """
        self._newest_call = max(self._newest_call, point.call)
        earlier = self._unused_before(point.before, point.call, unused)
        if point.role == MODEL and (first := self._first_model_call) is not None:
            self._first_model_call = None
            self._skipped = first.call if first.call in earlier and self._has_changes_after(first) else 0
        may_restore = quiet and not (point.busy or earlier)
        if (
            may_restore
            and (new := self._advance(point.before, current, ends_tools=point.role == MODEL)) is not None
        ):
            return new
        if request and not earlier:
            self._stale.update(self._read_otherwise(point, current, request))
        return current

    def skip_to(self, point: CallPoint, current: Tree, open_files: Collection[str]) -> Tree | str:
        """Returns the files for a call after skipped rounds, whose changes no tool makes again; or why not."""
        target = self._with_kept(point.before, current)
        if target is None or not self._history.follows(point.before, self.at):
            return "the files of the skipped rounds do not fit those of the re-run"
        in_use = [path for path in differing(current, target) if path in open_files]
        if needed := [path for path in in_use if not has_log_name(path)]:
            return f"the skipped rounds have changed files that the agent has open: {listed(needed)}"
        self._objects.update(filter(is_stored, current.keys() - target.keys()))
        self.at, self._waiting, self._applied, self._stale, self._unconfirmed = point.before, [], {}, set(), {}
        self._first_model_call, self._newest_call = None, max(self._newest_call, point.call)
        return changed(target, {path: current.get(path) for path in in_use})

    def after_tool(self, point: CallPoint, current: Tree, open_files: Collection[str]) -> Tree:
        """Returns the files with the changes of a replayed tool. ``open_files`` are being written, and stay."""
        history = self._history
        is_final = any(
            each.role == TOOL and each.run == point.run and each.begun_at < point.ended_at and not each.ended_at
            for each in history.points.values()
        )
        if paths := differing(history.tree(point.before), history.tree(point.after)):
            self._waiting.append(_Window(point.before, point.after, paths, is_final))
        for window in sorted(self._waiting, key=lambda each: each.after):
            is_open = any(each in open_files for each in window.paths)
            if not is_open and (new := self._apply(window, current)) is not None:
                self._waiting.remove(window)
                current = new
                for path in window.paths:
                    if self._applied.get(path, 0) <= window.after:
                        self._applied[path] = window.after
                        known = self._unconfirmed.get(path, _Unconfirmed(None))
                        states = (*known.changes, (history.tree(window.before).get(path), current.get(path)))
                        self._unconfirmed[path] = _Unconfirmed(
                            current.get(path), known.is_local, window.is_final, changes=states
                        )
        return current

    def writes_files(self, target: str) -> bool:
        """Returns whether files have changed during a recorded call to a target."""
        return any(
            each.target == target and each.after not in (0, each.before) for each in self._history.points.values()
        )

    # --- turns that are repeated ------------------------------------------------------------------------------

    def at_turn_end(self, turn: str, current: Tree, unused: Unused) -> Tree:
        """Returns the files for the end of a turn, which an earlier run may have reached too."""
        for each in reversed(self._history.boundaries()):
            if each.ends == turn and not self._unused_before(each.position, each.position, unused):
                position = each.position if each.changes else each.base
                if (new := self._advance(position, current, ends_tools=True)) is not None:
                    return new
        return current

    def at_turn_start(self, starts: list[Snapshot], current: Tree) -> Tree | None:
        """Returns the files with the edits that were made before a repeated turn, or None if they do not fit."""
        history, first = self._history, starts[0]
        own = {*differing(history.tree(self.at), current)} - self._objects - self._kept
        for each in reversed(starts):
            is_free = self._kept.isdisjoint(each.changes.keys() - history.agent_files)
            new = self._with_kept(each.position, current) if each.base == self.at and is_free and not own else None
            if new is not None:
                self.at = each.position
                return new
        paths = differing(history.tree(first.base), history.tree(first.position))
        paths = [path for path in paths if path not in history.agent_files]
        return self._apply(_Window(first.base, first.position, paths), current)

    # --- calls that are sent ----------------------------------------------------------------------------------

    def precedes_model_calls(self, turn: str) -> bool:
        """Returns whether the recorded run has ended a turn before its first model call."""
        first, ends = self._first_model_call, (each for each in self._history.boundaries() if each.ends == turn)
        return first is not None and any(each.position < first.begun_at for each in ends)

    def doubt(self, current: Tree, unused: Unused, *, ends_tools: bool, messages: int = 0) -> str:
        """Returns why the run must not go on beyond its recordings, or "".

        Args:
            current: the files now.
            unused: see ``Unused``.
            ends_tools: the run is making a model call beside no other call, or has ended its turn.
            messages: the length of a model call's conversation, ``TURN_END``, or 0 if no model call is due.
        """
        if messages and (first := self._first_model_call) is not None:
            self._first_model_call = None
            self._skipped = first.call if messages > first.messages and self._has_changes_after(first) else 0
        if self._skipped and unused(self._skipped):  # as an agent does that keeps its own checkpoints
            return "the re-run has skipped its first recorded calls, so its files may lack their changes"
        self._skipped = 0
        if self._waiting:
            return f"the changes of a replayed tool do not fit the files: {listed(self._waiting[0].paths)}"
        if self._stale:
            return f"a replayed tool may have read other content of: {listed(sorted(self._stale))}"
        missed = self._next_model_call(unused) if ends_tools and self._unconfirmed else None
        paths = []
        for path, each in sorted(self._unconfirmed.items()):
            node = current.get(path)
            may_repeat_later = each.is_local or self._history.parallel
            if missed is not None and same(node, missed.get(path)) and not may_repeat_later:
                self._unconfirmed[path] = each._replace(node=node)
                continue
            is_expected = same(node, each.node) and (
                missed is None or each.is_watched or same(node, missed.get(path))
            )
            is_suspect = self._is_repeated(path, node, by_tool=False) if each.may_change else not is_expected
            is_suspect &= not _is_refreshed_index(path, node, each.node)
            if is_suspect and not (node and each.node is None and is_stored(path)):  # a restore leaves objects
                paths.append(path)
        if paths:
            return f"a local tool may have repeated a change that was restored for the re-run: {listed(paths)}"
        if ends_tools and not self._history.parallel:
            self._unconfirmed = {path: each._replace(is_watched=True) for path, each in self._unconfirmed.items()}
        return ""

    def after_live_tool(self, current: Tree) -> None:
        """Accepts a tool's changes to the paths that replayed tools have set, unless they look like a repeat."""
        for path, each in self._unconfirmed.items():
            node = current.get(path)
            if each.may_change or not (
                each.is_local or each.is_final or self._is_repeated(path, node, by_tool=True)
            ):
                self._unconfirmed[path] = each._replace(node=node)

    # --- the rules --------------------------------------------------------------------------------------------

    def _has_changes_after(self, point: CallPoint) -> bool:
        return any(each.changes and each.base >= point.before for each in self._history.snapshots.values())

    def _read_otherwise(self, point: CallPoint, current: Tree, request: str) -> list[str]:
        """Returns the files that a request names, and to which the two runs have given different content."""
        old, recorded = self._history.tree(self.at), self._history.tree(point.before)
        return [
            path
            for path in differing(current, recorded)
            if path.rpartition("/")[2] in request and path not in self._unconfirmed and not is_git_data(path)
            if (ours := current.get(path)) and (theirs := recorded.get(path)) and not same(ours, old.get(path))
            if not is_alike(self._read, path, old.get(path), ours, theirs)
        ]

    def _unused_before(self, snapshot: int, position: int, unused: Unused) -> list[int]:
        """Returns the calls on the way to a snapshot that began before a position, and are still unused."""
        way = {each.position for each in self._history.lineage(snapshot)}
        points = self._history.points.values()
        return [
            each.call
            for each in points
            if self._start < each.call < position
            and each.role != READ
            and each.before in way
            and unused(each.call)
        ]

    def _next_model_call(self, unused: Unused) -> Tree | None:
        """Returns the files at the model call that the run would make next if it followed its recordings."""
        history = self._history
        for each in history.points.values():
            if each.role == MODEL and each.call > self._newest_call and unused(each.call):
                return history.tree(each.before) if history.follows(each.before, self.at) else None
        return None

    def _apply(self, window: _Window, current: Tree) -> Tree | None:
        """Returns the files with a window's changes, or None unless each path is in a state that it had in it."""
        history = self._history
        before, after = history.tree(window.before), history.tree(window.after)
        steps = [each.changes for each in history.lineage(window.after) if each.position > window.before]
        paths = [path for path in window.paths if self._applied.get(path, 0) <= window.after]
        for path in paths:
            states = [before.get(path), *(step[path] for step in steps if path in step)]
            if not any(same(current.get(path), each) for each in states):
                return None
        new = changed(current, {path: after.get(path) for path in paths})
        return None if without_parent(new) else new

    def _advance(self, position: int, current: Tree, *, ends_tools: bool) -> Tree | None:
        """Returns a snapshot's files, or None if restoring them would go backwards."""
        history, unconfirmed = self._history, self._unconfirmed
        newest = max([0, *self._applied.values(), *(each.after for each in self._waiting)])
        if position < newest or not history.follows(position, self.at):
            return None
        target, expires = self._with_kept(position, current), ends_tools and not history.parallel
        if target is None or any(self._kept.intersection(each.paths) for each in self._waiting):
            return None
        found = self._behind(current, target, corrects=expires)
        restores = found is not None and (ends_tools or not found.paths)
        for path, each in [*unconfirmed.items()]:
            if restores or same(current.get(path), target.get(path)):
                node, is_given = target.get(path), not same(current.get(path), target.get(path))
                states = (*each.changes, (each.node, node)) if is_given else each.changes
                unconfirmed[path] = each._replace(node=node, is_watched=expires or each.is_watched, changes=states)
        if found is None or not restores:
            return None
        for path in sorted({path for each in self._waiting for path in each.paths} - unconfirmed.keys()):
            change = history.tree(self.at).get(path), target.get(path)
            unconfirmed[path] = _Unconfirmed(target.get(path), is_watched=expires, changes=(change,))
        unconfirmed |= {
            path: _Unconfirmed(target.get(path), is_local=True) for path in (*found.paths, *found.replaced)
        }
        self._objects.update(filter(is_stored, current.keys() - target.keys()))
        self.at, self._waiting, self._applied, self._stale = position, [], {}, set()
        return target

    def _with_kept(self, position: int, current: Tree) -> Tree | None:
        """Returns a snapshot's files with the kept paths as they are, or None if the two do not fit together."""
        tree = self._history.tree(position)
        if not self._kept:
            return tree
        new = changed(tree, {path: current.get(path) for path in self._kept})
        return None if any(map(is_git_data, self._kept)) or without_parent(new) else new

    def _behind(self, current: Tree, target: Tree, *, corrects: bool) -> _Behind | None:
        """Compares the files with a snapshot's. Returns None if the re-run has made changes of its own.

        With ``corrects``, all tools have ended, so a change that one of them has repeated may be undone.
        """
        old, waiting = self._history.tree(self.at), {path for each in self._waiting for path in each.paths}
        behind, own = list[str](), list[str]()
        spare = self._objects - old.keys()  # they are not the re-run's work
        current = changed(current, dict.fromkeys(spare))
        for path in differing(current, target):
            ours, theirs, applied = current.get(path), target.get(path), self._unconfirmed.get(path)
            base = old.get(path) if applied is None else applied.node
            if GIT_OBJECT.search(path) and is_directory(ours or theirs):
                continue
            if path in waiting and corrects and self._has_part_of(path, base, ours, theirs):
                continue
            if _is_refreshed_index(path, ours, theirs):
                continue
            if same(ours, base):
                behind.append(path)
            elif corrects and applied is not None and self._has_only_repeats(path, ours, theirs):
                continue
            elif applied is None and base is None and theirs is None:
                own.append(path)
            elif not self._is_same_change(
                path, base, ours, theirs, corrects=corrects and not (applied or path in waiting)
            ):
                return None
        ahead, left = Counter(likeness(self._read, path, current[path]) for path in own), list[str]()
        for path in behind:  # a file with a drawn name takes the place of the re-run's
            is_new = ahead.total() and path in target and path not in current
            if is_new and ahead[key := likeness(self._read, path, target[path])]:
                ahead[key] -= 1
            elif path not in spare:
                left.append(path)
        return None if ahead.total() else _Behind(left, [path for path in own if not is_git_data(path)])

    def _is_same_change(
        self, path: str, base: Node | None, ours: Node | None, theirs: Node | None, *, corrects: bool
    ) -> bool:
        """Returns whether both runs have changed a path, and the recorded content may replace the re-run's."""
        if ours is None or theirs is None or same(base, theirs):
            return False
        if is_alike(self._read, path, base, ours, theirs):
            return True
        is_file = ours.mode == theirs.mode and S_ISREG(ours.mode)
        return corrects and is_file and not may_be_progress(self._read, path, ours, theirs)

    def _has_part_of(self, path: str, base: Node | None, ours: Node | None, theirs: Node | None) -> bool:
        """Returns whether the re-run has done nothing to a file but append lines that a snapshot has too."""
        if same(ours, base):
            return True
        own, recorded = (additions(self._read, path, base, each) for each in (ours, theirs))
        return is_appended(self._read, path, base, ours) and (own or Counter()) <= (recorded or Counter())

    def _has_only_repeats(self, path: str, ours: Node | None, theirs: Node | None) -> bool:
        """Returns whether all that a local tool has done to a replayed tool's file is to append recorded lines."""
        each = self._unconfirmed[path]
        if each.is_local or each.is_watched or not is_appended(self._read, path, each.node, ours):
            return False
        recorded = additions(self._read, path, each.changes[0][0], theirs)
        return recorded is not None and (additions(self._read, path, each.node, ours) or Counter()) <= recorded

    def _is_repeated(self, path: str, node: Node | None, *, by_tool: bool) -> bool:
        """Returns whether a path may have got the lines of a replayed tool again.

        Args:
            path: an unconfirmed path.
            node: its state now.
            by_tool: a live tool may have made the change, so a line that several calls have added is no sign.
        """
        each = self._unconfirmed[path]
        if same(node, each.node):
            return False
        new = additions(self._read, path, each.node, node)
        given = [additions(self._read, path, *change) for change in each.changes] if new else []
        known = [lines for lines in given if lines is not None]
        if new is None or len(known) < len(given):
            return True
        if by_tool:
            return any(sum(line in lines for lines in known) == 1 for line in new)
        if is_appended(self._read, path, each.node, node):
            return any(lines & new for lines in known)
        return any(lines and lines <= new for lines in known)  # two edits of a program often share some line


def _is_refreshed_index(path: str, ours: Node | None, theirs: Node | None) -> bool:
    """Git rewrites its index whenever it looks. The objects show what was added to it."""
    return bool(is_git_data(path) and path.endswith("/index") and ours and theirs and ours.size == theirs.size)
