"""Takes back a conversation's own edits while its tasks are replayed, since they make those edits again."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial

from bridge.workspace import ignored
from bridge.workspace.tree import Tree, changed, without_parent
from bridge.workspace.turns import edits_of
from sidecar.errors import WorkspaceError
from sidecar.runtime.workspace.files import FileSource, TaskFiles, read_history
from sidecar.runtime.workspace.restores import PROCESS_POLL_S

REOPEN_S = 10.0


@asynccontextmanager
async def rewound(
    files: TaskFiles, task: FileSource, position: int, tasks: Sequence[str],
    reopen: Callable[[FileSource], TaskFiles],
) -> AsyncIterator[None]:  # fmt: skip
    """Gives the files that some tasks have edited their earlier content, and in the end that of a snapshot.

    Meanwhile the marker says that this snapshot is being restored. After a crash, the next task completes that.

    Args:
        files: the directory, which ``task`` holds.
        task: the one that has the snapshot at ``position``.
        position: the snapshot with which its run begins.
        tasks: those that are replayed, oldest first.
        reopen: returns the directory for a task that has let go of it.

    Raises:
        StoreError, WorkspaceError: the files cannot be read or changed.
    """
    own = task.history
    start = changed(own.tree(position), own.kept_changes(position) or {})
    paths, old = await _edits(files, task, tasks, start)

    async def set_to(held: TaskFiles, tree: Tree, state: str) -> None:
        current, open_files = await held.scan(), await held.run(held.inspector.open_for_writing)
        target = changed(current, {path: tree.get(path) for path in paths if path not in open_files})
        staying = [path for path in without_parent(target) if path in current] + [*held.directory.excluded]
        target |= {path: current[path] for path in ignored.parents_of(staying) & current.keys()}
        while orphans := without_parent(target):
            target = changed(target, dict.fromkeys(orphans))
        await held.restore(current, target, own, position, base=start, homes={}, state=state)
        await held.mark(state=state)

    async def put_back() -> None:
        try:
            await set_to(files, start, "running")
        except WorkspaceError:  # a canceled task has let go at once
            source, deadline = FileSource(task.task, task.store), time.monotonic() + REOPEN_S
            source.history = own
            with closing(reopen(source)) as again:
                while not again.try_lock():
                    if time.monotonic() > deadline:
                        raise
                    await asyncio.sleep(PROCESS_POLL_S)
                if (again.marker.task, again.marker.state) == (task.task, "restoring"):
                    await set_to(again, start, "running")

    if not paths:
        yield
        return
    try:
        await set_to(files, old, "restoring")
        yield
    finally:
        await asyncio.shield(put_back())


async def _edits(files: TaskFiles, task: FileSource, tasks: Sequence[str], tree: Tree) -> tuple[set[str], Tree]:
    """Returns the paths that a replay brings to ``tree``, and their old files, which ``task`` then has."""
    paths, others, history = set[str](), set[str](), task.history
    try:
        for each in reversed(tasks):
            history = await read_history(task.store, each)
            if (found := await files.run(partial(edits_of, history, tree))) is None:
                return set(), {}
            tree, paths, others = found[0], paths | found[1], others | found[2]
        paths = {path for path in paths - others if not files.exclusions.covers(path)}
        await files.copy_content(history, old := {path: tree[path] for path in paths & tree.keys()})
    except WorkspaceError:  # the replay may do without them, and fails if it does not
        return set(), {}
    await task.written()
    return paths, old
