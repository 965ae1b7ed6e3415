"""Reports what a task's restores have undone in a directory. Call these functions in the directory's thread."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from bridge.workspace import content, git
from bridge.workspace.displaced import Displaced, not_made_again, notice
from bridge.workspace.history import History
from bridge.workspace.tree import Node
from sidecar.records import Json
from sidecar.runtime.workspace.files import TaskFiles
from sidecar.workspace.directory import has_link, is_copy


def drop_spare_pins(files: TaskFiles, history: History) -> None:
    """Deletes the task's pins of commits that the re-run has got back."""
    if pins := {pin for each in files.notes.restores(history.task) for pin in each.pins}:
        files.directory.unlink(git.spare_pins(files.read, files.directory.scan(), pins))


def displaced_notice(files: TaskFiles, history: History) -> Json | None:
    """Returns the notice of the undone changes that the task has not made again, or None."""
    return notice(_left_of(files, history, each) for each in files.notes.restores(history.task))


def _left_of(files: TaskFiles, history: History, restore: Displaced) -> Displaced:
    def read(path: str, node: Node) -> bytes | None:
        with suppress(OSError):
            if (path, node) in copied and node.size <= content.BYTES_MAX:
                with user.inside(Path(restore.place)) as place:
                    if not has_link(place, path) and (place / path).is_file():
                        return (place / path).read_bytes()
        return files.read(path, node)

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
