"""Gives a conversation's tasks their old files while they are replayed, since they read and edit those again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial

from bridge.admission import has_log_name
from bridge.workspace import ignored, late
from bridge.workspace.history import FIRST_TURN, History
from bridge.workspace.tree import Changes, Tree, changed, changes, same, without_parent
from bridge.workspace.turns import changes_at, edits_of, has_writing_command
from sidecar.base.errors import WorkspaceError
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.workspace.files import FileSource, TaskFiles, read_history
from sidecar.runtime.workspace.restores import PROCESS_POLL_S

REOPEN_S = 10.0
QUIET_S, QUIET_TRIES = 0.25, 8
LATE_POLL_S = 0.05


class Rewind:
    """The directory during a replay. Its methods raise ``StoreError`` and ``WorkspaceError``.

    Meanwhile the marker says that the run's snapshot is being restored. After a crash, the next task ends that.

    Args:
        files: the directory, which ``task`` holds.
        task: the one that is about to run.
        position: the snapshot with which its run begins.
        reopen: returns the directory for a task that has let go of it.
    """

    def __init__(
        self, files: TaskFiles, task: FileSource, position: int, reopen: Callable[[FileSource], TaskFiles]
    ) -> None:
        self._files, self._task, self._position, self._reopen = files, task, position, reopen
        self._today = changed(task.history.tree(position), task.history.kept_changes(position) or {})
        self._expected = self._today  # any other change is named if it is undone
        self._paths: Collection[str] | None = ()  # the paths that are set back; None stands for all
        self._follows_steps = False
        self._replayed: History | None = None
        self._lock = asyncio.Lock()

    @asynccontextmanager
    async def during(self, tasks: Sequence[str], *, is_whole: bool) -> AsyncIterator[None]:
        """Sets the files back for some tasks, oldest first, and in the end gives them today's content.

        With ``is_whole``, that includes the files which those tasks have not changed.
        """
        try:
            if is_whole:
                self._paths, self._follows_steps = None, True
            else:
                await self._take_back_edits(tasks)
            yield
            await self._await_last_task(tasks[-1])
        finally:
            if self._paths is None or self._paths:
                await asyncio.shield(self._put_back())

    async def before_task(self, task: str) -> None:
        """Gives a task the files with which it began."""
        if self._paths is not None and not self._paths:
            return
        history = await read_history(self._task.store, task)
        if history.unprotected or not (starts := history.starts(FIRST_TURN)):
            if self._follows_steps:
                raise WorkspaceError("its files were not saved")
            return
        if self._replayed is not None and history.late_paths:
            await self._await_late_writes(history)
        if self._replayed is not None and self._follows_steps:
            await self._await_quiet()
        async with self._lock:
            if self._follows_steps or history.late_paths:  # a replay omits a late write that was a person's
                self._end_task(current := await self._files.scan())
                found = changes(current, history.tree(starts[-1].position))
                paths = found.keys() if self._follows_steps else found.keys() & history.late_paths
                await self._apply(history, {path: found[path] for path in paths})
            self._replayed = history

    async def before_step(self, run: Run, call: int) -> None:
        """Brings the files forward to the answer of one of that task's calls, or fails its replay."""
        async with self._lock:
            try:
                if self._follows_steps and (history := self._replayed) is not None and history.task == run.task:
                    await self._apply(history, changes_at(history, call, await self._files.scan()))
            except WorkspaceError:
                run.rehearsal.note_miss("its files cannot be brought forward")

    async def _await_last_task(self, task: str) -> None:
        """Waits for the writes of the last replayed task, so that none comes after the files are put back."""
        own = self._task.history
        if own.late_paths or (own.late_ms and late.has_followed(await read_history(self._task.store, task), own)):
            await self._await_late_writes(own)
        await self._await_quiet()

    async def _await_late_writes(self, following: History) -> None:
        """Waits, for a limited time, until the replay has made the late writes that precede ``following``."""
        deadline = time.monotonic() + late.longest_wait_s(following)
        ended = replayed.tree(max(replayed.snapshots)) if (replayed := self._replayed) is not None else {}
        while not late.are_made(following, ended, await self._files.scan()):
            if time.monotonic() > deadline:
                return
            await asyncio.sleep(LATE_POLL_S)

    async def _await_quiet(self) -> None:
        """Waits until no file changes."""
        before = await self._files.scan()
        for _ in range(QUIET_TRIES):
            await asyncio.sleep(QUIET_S)
            if all(map(has_log_name, changes(before, current := await self._files.scan()))):
                return
            before = current

    def _end_task(self, current: Tree) -> None:
        """Expects those of the replayed task's last changes that its replay has made again."""
        if (history := self._replayed) is not None:
            final = changes(self._expected, history.tree(max(history.snapshots)))
            made = {path: node for path, node in final.items() if same(current.get(path), node)}
            self._expected, self._replayed = changed(self._expected, self._in_scope(made)), None

    async def _take_back_edits(self, tasks: Sequence[str]) -> None:
        """Sets back the paths that a replay brings to today's state. Those of commands need each step's files."""
        paths, others, has_commands = set[str](), set[str](), False
        history = self._task.history
        tree: Tree = self._today
        try:
            for each in reversed(tasks):
                late_paths, history = history.late_paths, await read_history(self._task.store, each)
                if (found := await self._files.run(partial(edits_of, history, tree, late_paths))) is None:
                    return
                tree, paths, others = found[0], paths | found[1], others | found[2]
                has_commands |= has_writing_command(history)
            await self._files.copy_content(history, {path: tree[path] for path in paths & tree.keys()})
        except WorkspaceError:  # the replay may do without them, and fails if it does not
            return
        self._paths, self._follows_steps = paths if has_commands else paths - others, has_commands
        await self._apply(history, {path: tree.get(path) for path in paths})

    def _in_scope(self, found: Changes) -> Changes:
        paths = found.keys() if self._paths is None else found.keys() & self._paths
        return {path: found[path] for path in paths if not self._files.exclusions.covers(path)}

    async def _apply(self, source: History, found: Changes) -> None:
        if found := self._in_scope(found):
            await self._files.copy_content(source, {path: node for path, node in found.items() if node})
            await self._task.written()
            await self._set(self._files, found, "restoring")

    async def _set(self, files: TaskFiles, found: Changes, state: str) -> None:
        current, open_files = await files.scan(), await files.run(files.inspector.open_for_writing)
        target = changed(current, {path: node for path, node in found.items() if path not in open_files})
        staying = [path for path in without_parent(target) if path in current] + [*files.directory.excluded]
        target |= {path: current[path] for path in ignored.parents_of(staying) & current.keys()}
        while orphans := without_parent(target):
            target = changed(target, dict.fromkeys(orphans))
        own = self._task.history
        await files.restore(current, target, own, self._position, base=self._expected, homes={}, state=state)
        self._expected = changed(self._expected, found)

    async def _set_to_today(self, files: TaskFiles) -> None:
        async with self._lock:
            self._end_task(current := await files.scan())
            await self._set(files, self._in_scope(changes(current, self._today)), "running")
        await files.mark(state="running")

    async def _put_back(self) -> None:
        task = self._task
        try:
            await self._set_to_today(self._files)
        except WorkspaceError:  # a canceled task has let go at once
            source, deadline = FileSource(task.task, task.store), time.monotonic() + REOPEN_S
            source.history = task.history
            with closing(self._reopen(source)) as again:
                while not again.try_lock():
                    if time.monotonic() > deadline:
                        raise
                    await asyncio.sleep(PROCESS_POLL_S)
                if (again.marker.task, again.marker.state) == (task.task, "restoring"):
                    await self._set_to_today(again)
