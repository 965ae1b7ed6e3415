"""A host's note about one directory: which task has used it last, and whether that task's turn has ended.

It tells a person's edits between turns from the leftovers of a run that died. It is kept outside the directory,
beside the files that restores have displaced.
"""

from __future__ import annotations

import glob
import json
import os
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Literal

from bridge.workspace.displaced import Change, Displaced
from bridge.workspace.tree import Node
from sidecar.base.errors import WorkspaceError
from sidecar.base.util.files import sync
from sidecar.host.workspace.pulse import Pulse


@dataclass(frozen=True, slots=True)
class Marker:
    """The last use of a directory.

    Attributes:
        inode: the directory's inode. Another directory at the same path has no past.
        id: names the directory in snapshots. It changes when the files are replaced by another directory's.
        task: the task that has used it last, or "".
        state: ``idle`` once that task's turn has ended; ``restored`` if no run has worked since a restore.
        position: in the states ``restoring`` and ``restored``, the snapshot of that restore.
        began: when that task opened it, in seconds since 1970 UTC.
        ended_ns: when the last turn ended, in nanoseconds since 1970 UTC; 0 once its late writes are in ``late``.
        late: the members of ``LateWrites``.
    """

    inode: int
    id: str = field(default_factory=lambda: secrets.token_hex(8))
    task: str = ""
    state: Literal["idle", "restoring", "restored", "running"] = "idle"
    position: int = 0
    began: float = 0
    ended_ns: int = 0
    late: Sequence[Any] = field(default_factory=lambda: [0, {}])

    def renamed(self) -> Marker:
        """Returns it with a new id."""
        return replace(self, id=Marker(0).id)


def displaced_places(state: Path, task: str) -> list[str]:
    """Returns the directories that hold what a task's restores have displaced on this host."""
    return sorted(map(str, state.glob(f"*/displaced/*Z-{glob.escape(task[:8])}-*")))


def forget_restores(state: Path, task: str) -> None:
    """Deletes the lists of what a task's restores have undone on this host."""
    for each in state.glob(f"*/restores/{glob.escape(task)}/*"):
        with suppress(OSError):
            each.unlink()
            each.parent.rmdir()


class Notes:
    """The place in the state directory that belongs to one workspace directory.

    Attributes:
        pulse: the last sign of life of a run in that directory.
    """

    def __init__(self, state: Path, root: Path) -> None:
        self._state, self._place = state, state / sha256(os.fsencode(root)).hexdigest()[:16]
        self.pulse = Pulse(self._place)

    def read(self, inode: int) -> Marker:
        """Returns the marker, or a new one if none can be read."""
        with suppress(OSError, ValueError, TypeError):
            marker = Marker(**json.loads((self._place / "marker.json").read_bytes()))
            if marker.inode == inode:
                return marker
        return Marker(inode)

    def write(self, marker: Marker) -> None:
        """Replaces the marker atomically and durably.

        Raises:
            WorkspaceError: the state directory cannot be written.
        """
        self._write(self._place / "marker.json", asdict(marker))

    def write_restore(self, task: str, displaced: Displaced) -> None:
        """Notes what a restore is about to undo. Raises as ``write``."""
        self._write(self._place / "restores" / task / f"{Path(displaced.place).name}.json", displaced)

    def restores(self, task: str) -> list[Displaced]:
        """Returns what a task's restores have undone here, oldest first.

        Raises:
            WorkspaceError: a note cannot be read.
        """
        try:
            paths = sorted((self._place / "restores" / task).glob("*.json"))
            found = [Displaced(*json.loads(each.read_bytes())) for each in paths]
            return [each._replace(changes=[_change(*row) for row in each.changes]) for each in found]
        except (OSError, ValueError, TypeError) as error:
            raise WorkspaceError(f"cannot read the notes in {self._place}: {error}") from error

    def _write(self, path: Path, value: object) -> None:
        try:
            new_directories = [directory for directory in path.parents if not directory.exists()]
            self._state.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._place.mkdir(mode=0o700, exist_ok=True)
            path.parent.mkdir(parents=True, exist_ok=True)
            with (new := path.with_suffix(".new")).open("w", encoding="utf-8") as file:
                json.dump(value, file)
                file.flush()
                os.fsync(file.fileno())
            new.replace(path)
            for changed in (path, *new_directories):
                sync(changed.parent)
        except OSError as error:
            raise WorkspaceError(
                f"cannot write to {self._place}: {error.strerror}", "set workspace.state_directory"
            ) from error

    def new_aside(self, task: str) -> Path:
        """Returns an unused path for the files that one restore displaces."""
        moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        return self._place / "displaced" / f"{moment}-{task[:8]}-{secrets.token_hex(3)}"


def _change(path: str, *rows: Any) -> Change:
    return Change(path, *(Node(*each) if each else None for each in rows))
