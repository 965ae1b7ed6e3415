"""Reports what a task's restores have undone in a directory. Blocking functions need its thread."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

from bridge.workspace import content, git
from bridge.workspace.displaced import Displaced, left_alone, not_made_again, notice
from bridge.workspace.history import History
from bridge.workspace.tree import Node
from sidecar.errors import StoreError
from sidecar.records import Json
from sidecar.runtime.workspace.files import FileJournal, TaskFiles, read_history
from sidecar.workspace.directory import has_link, is_copy


def drop_spare_pins(files: TaskFiles, history: History) -> None:
    """Deletes the task's pins of commits that the re-run has got back."""
    if pins := {pin for each in files.notes.restores(history.task) for pin in each.pins}:
        files.directory.unlink(git.spare_pins(files.read, files.directory.scan(), pins))


def displaced_notice(files: TaskFiles, history: History) -> Json | None:
    """Returns the notice of the undone changes that the task has not made again, or None."""
    return notice(_left_of(files, history, each) for each in files.notes.restores(history.task))


async def put_back_edits(files: TaskFiles, journal: FileJournal) -> None:
    """Puts back the ``left_alone`` edits, for a re-run that has replayed every step and ends its turn.

    Raises:
        WorkspaceError: the files cannot be changed.
    """
    own, run = journal.history, journal.owned.handoff.attempts
    with suppress(StoreError):  # the notice then names them
        await journal.written()
        history = await read_history(journal.store, journal.task)  # the run's own lacks its calls
        for restore in reversed(await files.run(partial(files.notes.restores, journal.task))):
            left, current = await files.run(partial(_left_of, files, history, restore)), await files.scan()
            edits = {}
            for path, node in left_alone(history, left, current, run).items():
                copy = await files.run(partial(_copy_of, files, restore, path))
                if copy is not None and await files.add_content(copy) == node.chunks:
                    edits[path] = node
            await files.restore(current, {**current, **edits}, own, own.at, base=current)


def _copy_of(files: TaskFiles, restore: Displaced, path: str) -> bytes | None:
    with suppress(OSError), files.directory.user.inside(Path(restore.place)) as place:
        if not has_link(place, path) and (place / path).is_file():
            return (place / path).read_bytes()
    return None


def _left_of(files: TaskFiles, history: History, restore: Displaced) -> Displaced:
    def read(path: str, node: Node) -> bytes | None:
        is_copied = (path, node) in copied and node.size <= content.BYTES_MAX
        copy = _copy_of(files, restore, path) if is_copied else None
        return files.read(path, node) if copy is None else copy

    def is_lost(pin: str) -> bool:
        if not pin.startswith("/"):  # the reflog shows whether an equal commit was made
            return any(".git/" in each.path for each in left) and (files.root / pin).exists()
        place, _, commit = pin.rpartition(f"/{git.PINS}/")
        return not any(
            str(each.place) == place and files.inspector.call(each.has_again, commit)
            for each in files.repositories.values()
        )

    user = files.directory.user
    copied = {(each.path, each.node) for each in restore.changes}
    left = not_made_again(read, history, restore)
    with user.inside(Path(restore.place)) as place:
        lost = [path for path in restore.excluded if not is_copy(place, files.root, path)]
    return restore._replace(changes=left, pins=[*filter(is_lost, restore.pins)], excluded=lost)
