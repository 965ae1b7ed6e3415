"""One task's hold on a directory: takes its snapshots into the journal, and restores them from there.

The file system is used from one thread, and chunks pass between it and the journal one entry at a time.
"""

from __future__ import annotations

import asyncio
import glob
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from dataclasses import replace
from functools import lru_cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from bridge.calls.stored.ledger import CallPhase
from bridge.errors import MalformedJson
from bridge.journal import Kind
from bridge.jsontext import write
from bridge.lifecycle.states import TRANSITIONS
from bridge.workspace import content, excluded, git, ignored
from bridge.workspace.displaced import Displaced, undone
from bridge.workspace.excluded import PLACES_MAX, Places
from bridge.workspace.history import History, chunks_of, content_body, ends_pack, snapshot_bodies
from bridge.workspace.times import Times, newer
from bridge.workspace.tree import Exclusions, Node, Tree, changed, changes, escaped, is_below, listed, without
from sidecar.base.config.workspace import WorkspaceOptions
from sidecar.base.errors import FilesInDoubt, StoreError, WorkspaceError, WorkspaceTooLarge
from sidecar.base.failpoints import reach
from sidecar.base.ports import EntryReader
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.host.agent_side import writers
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.repository import Repository
from sidecar.host.workspace import room
from sidecar.host.workspace.directory import CHUNK_BYTES, Digests, Directory
from sidecar.host.workspace.marker import Marker, Notes, displaced_places, forget_restores
from sidecar.runtime.journals.journal import OwnedJournal, entries_of

log = logging.getLogger(__name__)

COMMIT_BYTES = 512 << 10
PACKS_KEPT = 4
STAGED = ".dhp-restoring"
TRANSFER_BYTES = memory.SMALL_BYTES
"""The memory that is reserved while content passes between the directory and the journal."""

Result = TypeVar("Result")

_unfinished: deque[Digests] = deque(maxlen=1)
"""What was read in the directory of the last unfinished turn, so that a re-run need not read it again."""


async def read_history(store: EntryReader, task: str) -> History:
    """Returns a task's snapshots, without the content of their files.

    Raises:
        StoreError: the journal cannot be read.
        WorkspaceError: a snapshot is damaged.
    """
    history = History(task)
    try:
        async for entry in entries_of(store, task):
            history.apply(entry.seq, entry.kind, entry.body, entry.at)
    except MalformedJson as error:
        raise WorkspaceError(f"the snapshots of task {task} cannot be read: {error}") from None
    row = await store.handoff_row(task)
    return History(task) if row is not None and row.voter.purged else history  # its end may not have been read


async def erase_displaced(store: EntryReader, state: Path, task: str) -> list[str]:
    """Deletes the displaced files on this host that a task's snapshots have. Returns the directories that stay.

    The other files may be the only copy of a person's work, so the operator decides about them.
    """

    def erase(place: str) -> None:
        with suppress(WorkspaceError, OSError), closing(Directory(Path(place), Exclusions([]))) as directory:
            directory.delete(lambda path, node: (path, node.content) in saved)
            directory.root.rmdir()

    if places := await asyncio.to_thread(displaced_places, state, task):
        with suppress(WorkspaceError):
            snapshots = (await read_history(store, task)).snapshots.values()
            saved = {(path, node.content) for each in snapshots for path, node in each.changes.items() if node}
            for place in places:
                await asyncio.to_thread(erase, place)
    await asyncio.to_thread(forget_restores, state, task)
    return await asyncio.to_thread(displaced_places, state, task)


class FileSource:
    """Reads one task's files from its journal, which this sidecar need not own.

    Attributes:
        history: the snapshots so far.
    """

    def __init__(self, task: str, store: EntryReader) -> None:
        self.task, self.store, self.history = task, store, History(task)

    async def written(self, position: int | None = None) -> None:
        """Waits until the entries up to a position, or all of them, can be read."""

    async def may_act(self) -> bool:
        """Returns whether the directory may be changed for the task."""
        return True

    def append(self, bodies: Sequence[bytes]) -> int:  # noqa: ARG002
        """Appends entries in one commit, and returns the position of the last.

        Raises:
            WorkspaceError: the run may not write.
        """
        raise WorkspaceError(f"this sidecar does not own task {self.task}")

    def leave_out(self, paths: Sequence[str]) -> None:  # noqa: ARG002
        """Journals git-ignored paths that the task has no room for. Raises as ``append`` does."""
        raise WorkspaceError(f"this sidecar does not own task {self.task}")

    def log(self, level: int, template: str, *arguments: object) -> None:
        """Logs a line about the task."""
        log.log(level, "task %s: %s", self.task, template % arguments, extra={"task": self.task})


class FileJournal(FileSource):
    """Appends the entries about one task's files.

    Args:
        journal: the task's journal, owned by this session.
        on_unprotected: called with the reason when snapshots stop.
        on_ignored: called with the notice of the paths that they leave out.

    Attributes:
        keys: rows to commit with the next entry.
        is_closed: its run is no longer followed, though the task may have a new one.
    """

    def __init__(
        self, journal: OwnedJournal, store: EntryReader, on_unprotected: Callable[[str], None],
        on_ignored: Callable[[Json], None],
    ) -> None:  # fmt: skip
        super().__init__(journal.task_id, store)
        self._on_ignored = on_ignored
        self.owned, self._on_unprotected, self.is_closed = journal, on_unprotected, False

    @property
    def is_writable(self) -> bool:
        """Whether the run may still append."""
        is_owned = not (self.is_closed or self.owned.lost.is_set())
        return is_owned and Kind.CALL in TRANSITIONS[self.owned.handoff.state]

    async def written(self, position: int | None = None) -> None:
        """See ``FileSource.written``."""
        await self.owned.written(position)

    async def may_act(self) -> bool:
        """See ``FileSource.may_act``."""
        return await self.owned.may_act()

    async def load(self) -> None:
        """Reads the history of earlier runs. Raises the errors of ``read_history``."""
        if self.owned.handoff.calls is not None or self.owned.handoff.attempts > 1:
            await self.owned.written()
            self.history = await read_history(self.store, self.owned.task_id)

    def append(self, bodies: Sequence[bytes]) -> int:
        """See ``FileSource.append``."""
        if not self.is_writable:
            raise WorkspaceError("the run has been stopped")
        last = self.owned.write_calls(*bodies)
        for position, body in enumerate(bodies, last - len(bodies) + 1):
            self.history.apply(position, Kind.CALL, body, int(time.time() * 1000))
        return last

    def leave_out(self, paths: Sequence[str]) -> None:
        """See ``FileSource.leave_out``."""
        body = {"phase": CallPhase.IGNORED, "call": 0, "run": self.owned.handoff.attempts}
        self.append([write(body | {"paths": [*map(escaped, paths)]})])
        text = "these git-ignored paths are not saved, because they would exceed workspace.bytes_max: %s"
        self.log(logging.WARNING, text, listed(paths, 10))
        self.announce_left_out()

    def announce_left_out(self) -> None:
        """Gives the current run the notice of the paths that are left out, if there are any."""
        if self.history.left_out:
            self._on_ignored(ignored.notice([*self.history.left_out]))

    def unprotect(self, reason: str, *, reset: bool = False) -> None:
        """Ends the task's snapshots. It goes on, but is not run again without a review.

        With ``reset``, an operator has declared the files right, and older snapshots are no longer restored.
        """
        if self.is_writable and (reset or not self.history.unprotected):
            body = {"phase": CallPhase.UNPROTECTED, "call": 0, "reason": escaped(reason)}
            self.append([write(body | ({"reset": True} if reset else {}))])
            self.log(logging.WARNING, "its files are not protected, so a re-run needs a review: %s", reason)
            self._on_unprotected(escaped(reason))

    def doubt(self, reason: str) -> NoReturn:
        """Journals that the task needs a review of its files.

        Raises:
            FilesInDoubt: always.
        """
        if self.is_writable:
            self.append([write({"phase": CallPhase.DOUBT, "call": 0, "reason": escaped(reason)})])
            self.log(logging.WARNING, "the state of its files is in doubt: %s", reason)
        raise FilesInDoubt(reason)

    def log(self, level: int, template: str, *arguments: object) -> None:
        """Logs a line about the task."""
        log.log(level, "task %s: %s", self.owned.task_id, template % arguments, extra=self.owned.log_extra())


class TaskFiles:
    """A directory that one task has opened. Its methods raise ``WorkspaceError``, and must not overlap.

    Attributes:
        root: the directory's path.
        directory, inspector: its files and its processes. Use them in its thread, through ``run``.
        notes: its place in the state directory.
        marker: the note of its last use, once ``try_lock`` has succeeded.
        pulse: the last sign of life of a run in it.
        was_restored: the running agent was started on files that had been restored for this run.
        repositories: the outer ones, once ``checkouts`` has found them.
    """

    def __init__(self, options: WorkspaceOptions, journal: FileSource, root: Path, side: AgentSideClient) -> None:
        self.root, self._journal, self._bytes_max = root, journal, options.bytes_max
        patterns = options.exclusions.patterns if journal.history.exclude is None else journal.history.exclude
        outputs = map(Path, (*writers.own_output(), *side.outputs))
        logs = [str(each.relative_to(root)) for each in outputs if each.is_relative_to(root)]
        own_log = [f"/{glob.escape(each)}" for each in logs if each == escaped(each)]
        exclusions = Exclusions([*dict.fromkeys((*patterns, *own_log))], journal.history.left_out)
        self.directory = Directory(root, exclusions, side.user, side)
        self.inspector = self.directory.inspector
        self.notes = Notes(options.state_path, root)
        self.marker, self._opened_s = Marker(0), time.time()
        self.pulse, self.was_restored = self.notes.pulse, False
        self.repositories: dict[str, Repository] = {}
        self._thread = ThreadPoolExecutor(1, "workspace")
        self._loop = asyncio.get_running_loop()
        self._pack: dict[str, bytes] = {}
        self._pack_bytes = self._flushed_to = 0
        self._packed: set[str] = set()  # the chunks that are not in the journal yet
        self._bodies: list[bytes] = []
        self._load_own = self._loader(journal.history)

    @property
    def exclusions(self) -> Exclusions:
        """The paths that are left alone."""
        return self.directory.exclusions

    @property
    def was_torn(self) -> bool:
        """Whether the files changed during the last scan."""
        return self.directory.was_torn

    def try_lock(self) -> bool:
        """Keeps other tasks out until ``close``. Returns False if one of them holds the directory."""
        if not self.directory.try_lock():
            return False
        self.marker = self.notes.read(self.directory.inode)
        for each in _unfinished:
            self.directory.adopt(each)
        return True

    def unlock(self) -> None:
        """Lets others in before ``close``. The files must not be used afterwards."""
        if not self.directory.stopping.is_set():
            self._leave_digests()
            self.directory.unlock()

    def _leave_digests(self) -> None:
        if (digests := self.directory.digests()).files:
            _unfinished.clear()
            _unfinished.extend([digests] if self.marker.state != "idle" else ())

    def holder(self) -> str:
        """Returns the id of the task that has the directory, after ``try_lock`` has failed, or ""."""
        marker = self.notes.read(self.directory.inode)
        return "" if marker.state == "idle" else marker.task

    def close(self) -> None:
        """Ends the current operation early, and then releases the directory."""
        self.directory.stopping.set()
        self._leave_digests()
        self._thread.submit(self.directory.close)
        self._thread.shutdown(wait=False)

    async def run(self, work: Callable[[], Result]) -> Result:
        """Runs a function in the directory's thread."""
        if self.directory.stopping.is_set():
            raise WorkspaceError("the run has been stopped")
        return await self._loop.run_in_executor(self._thread, work)

    async def _transfer(self, work: Callable[[], Result]) -> Result:
        with memory.Reservation(accepted=True):
            await memory.reserve(TRANSFER_BYTES)
            return await self.run(work)

    def read(self, path: str, node: Node) -> bytes | None:
        """See ``content.Read``. Call it in the directory's thread."""
        history = self._journal.history
        if node.size > content.BYTES_MAX:
            return None
        found = self.directory.content(path, node)
        if found is None and all(digest in history.chunks for digest in node.chunks):
            self._in_loop(self._journal.written())
            found = b"".join(map(self._load_own, node.chunks))
        return found

    async def mark(self, **members: Any) -> None:
        """Notes this task as the directory's last user, with the given members of ``Marker``."""

        def write_marker() -> None:
            own = {"task": self._journal.task, "inode": self.directory.inode, "began": self._opened_s}
            self.marker = replace(self.marker, **{**own, **members})
            self.notes.write(self.marker)
            self.pulse.begin()
            if self.marker.state in ("idle", "restored"):
                self.pulse.end()

        await self.run(write_marker)

    # --- snapshots --------------------------------------------------------------------------------------------

    async def scan(self) -> Tree:
        """Returns the current files, and stores nothing."""
        return await self.run(self.directory.scan)

    async def is_being_written(self) -> bool:
        """Returns whether a file that was changed before the last scan has changed again."""
        return await self.run(self.directory.is_being_written)

    async def checkouts(self, tree: Tree) -> Json:
        """Finds the outer repositories. Returns the member ``git`` of a snapshot that begins a run or a turn."""

        def read() -> Json:
            self.repositories = self.inspector.repositories(tree)
            states = {
                escaped(path): [*self.inspector.call(each.state)] for path, each in self.repositories.items()
            }
            return {"git": states} if states else {}

        return await self.run(read)

    async def reflogs(self) -> dict[str, int]:
        """Returns the sizes of the outer repositories' reflogs."""
        ask_or = self.inspector.side.ask_or
        return {escaped(path): (await ask_or((0, 0), each.log))[0] for path, each in self.repositories.items()}

    async def is_empty(self) -> bool:
        """Returns whether the directory has nothing but excluded names."""
        return await self.run(self.directory.is_empty)

    async def save(self) -> Tree:
        """Returns the current files, whose content is then in the journal."""

        def scan() -> Tree:
            directory, history, bytes_max = self.directory, self._journal.history, self._bytes_max
            free = bytes_max * ignored.STORED_SHARE - history.stored_bytes
            try:
                tree = directory.scan(self._save_chunk, bytes_max, free / room.GROWTH_MAX, history.chunks)
            except WorkspaceTooLarge:
                self._leave_out(room.beyond_tree(directory, bytes_max))
                self._leave_out(room.beyond_snapshots(directory, bytes_max, free, history.chunks))
                tree = directory.scan(self._save_chunk, bytes_max, stored=history.chunks)
            self._flush()
            return tree

        return await self._transfer(scan)

    async def make_room(self) -> None:
        """Leaves git-ignored paths out if the directory is too large, before a restore over unknown files."""
        await self.run(lambda: self._leave_out(room.beyond_tree(self.directory, self._bytes_max)))

    async def inherit_left_out(self, others: Iterable[History]) -> None:
        """Leaves out the same paths as other tasks, whose snapshots this one is about to use."""
        await self.run(partial(self._leave_out, [path for each in others for path in each.left_out]))

    def written_in(self, paths: Collection[str], before: int) -> list[list[Any]]:
        """Returns ``ignored.left`` for some paths that a snapshot still had. Call it in the directory's thread."""
        saved = changed({}, self._journal.history.dropped(before))
        old = {path: node._replace(content="") for path, node in saved.items() if is_below(path, paths)}
        return ignored.left(changes(old, self.directory.survey_of(paths)))

    def _leave_out(self, paths: Sequence[str]) -> None:
        async def append() -> None:
            self._journal.leave_out(new)
            await self._journal.written()

        if new := [path for path in dict.fromkeys(paths) if not is_below(path, self.exclusions.left_out)]:
            self._in_loop(append())
            self.directory.leave_out(new)

    async def copy_content(self, source: History, tree: Tree) -> None:
        """Puts the content that a tree needs from another task's journal into this one."""

        def copy() -> None:
            load, known = self._loader(source), self._journal.history.chunks
            for path in sorted(tree):  # the order of a scan, which gives the same entries
                for digest in tree[path].chunks:
                    if digest not in known:
                        self._save_chunk(digest, load(digest))
            self._flush()

        await self._transfer(copy)

    async def add_content(self, data: bytes) -> list[str]:
        """Commits a file's content, and returns the digests of its chunks."""

        def add() -> list[str]:
            digests = []
            for at in range(0, len(data), CHUNK_BYTES):
                digests.append(sha256(chunk := data[at : at + CHUNK_BYTES]).hexdigest())
                self._save_chunk(digests[-1], chunk)
            self._flush()
            self._in_loop(self._journal.written())
            return digests

        return await self._transfer(add)

    def commit(self, base: int, tree: Tree, times: Times | None = None, **members: Any) -> int:
        """Appends a snapshot, unless it has no change and no members. Returns the position that has its files.

        Its ``times`` are those of the last scan, unless others are given.
        """
        history, left_out = self._journal.history, self.exclusions.left_out
        tree = without(tree, left_out)
        if not ((found := changes(history.tree(base), tree)) or members):
            history.keep(base, tree)
            return base
        present = sorted(self.directory.excluded.items(), key=lambda each: (each[0] in left_out, each[0]))
        known, places = history.excluded(base), dict(present[:PLACES_MAX])
        if moved := [path for path in {**known, **places} if known.get(path) != places.get(path)]:
            members["excluded"] = {escaped(path): places.get(path) for path in moved}
        times = newer(history.times(base), self.directory.times if times is None else times)
        self._append(snapshot_bodies(base, found, {"directory": self.marker.id, **members}, times))
        history.keep(history.at, tree)
        return history.at

    def _save_chunk(self, digest: str, chunk: bytes) -> None:
        if digest in self._journal.history.chunks or digest in self._packed:
            return
        self._packed.add(digest)
        self._pack[digest] = chunk
        self._pack_bytes += len(chunk)
        if ends_pack(digest, len(chunk), self._pack_bytes):
            self._end_pack()
            if sum(map(len, self._bodies)) >= COMMIT_BYTES:
                self._flush()

    def _end_pack(self) -> None:
        if self._pack:
            self._bodies.append(content_body(self._pack))
            self._pack, self._pack_bytes = {}, 0

    def _flush(self) -> None:
        async def append() -> None:
            # One batch at a time, so that a slow store delays the snapshot and not the next call's commit.
            await self._journal.written(self._flushed_to)
            self._flushed_to = self._append(bodies)

        self._end_pack()
        bodies, self._bodies, self._packed = self._bodies, [], set()
        if bodies:
            self._in_loop(append())

    def _append(self, bodies: Sequence[bytes]) -> int:
        if self.directory.stopping.is_set():
            raise WorkspaceError("the run has been stopped")
        if self._journal.history.stored_bytes + sum(map(len, bodies)) > self._bytes_max:
            raise WorkspaceError(f"its snapshots would exceed workspace.bytes_max ({self._bytes_max:,} bytes)")
        return self._journal.append(bodies)

    # --- restoring --------------------------------------------------------------------------------------------

    async def restore(  # noqa: PLR0913
        self, current: Tree, target: Tree, source: History, position: int, *, base: Tree | None = None,
        homes: Places | None = None, times: Times | None = None, state: str = "running", fills: bool = False,
    ) -> None:  # fmt: skip
        """Brings the files to a state. It notes the changes that it undoes, and keeps each commit reachable.

        Args:
            current: the last scan.
            target: the state to reach.
            source: the task whose journal has the content.
            position: the snapshot of that task with which another task may complete an interrupted restore.
            base: the state from which ``current`` was reached, if that is not ``target``.
            homes: the places of the excluded paths in ``target``, if they are not those of that snapshot.
            times: the modification times to give directories and links.
            state: the marker's state afterwards.
            fills: it also creates the missing paths that the snapshot had before they were left out.
        """
        current, target = (without(each, self.exclusions.left_out) for each in (current, target))
        if current != target:
            target = git.with_objects(current, target)
        touched = {each for path in changes(current, target) for each in (path, path.rpartition("/")[0])}
        missing = await self.run(partial(self._missing, source, position)) if fills and source.left_out else {}
        touched.update(path.rpartition("/")[0] for path in missing)
        found = self.directory.times
        times = {path: time for path, time in (times or {}).items() if path in touched or found.get(path) != time}
        if touched:
            if not await self._journal.may_act():
                raise WorkspaceError("the run has been stopped")
            await self.mark(task=source.task, state="restoring", position=position)
            homes = source.excluded(position) if homes is None else homes
            since = position if source is self._journal.history else 0
            base = target if base is None else base
            await self._transfer(partial(self._restore, current, target, source, base, homes, since))
        if missing:
            await self._transfer(partial(self._fill, source, missing))
        if times and (touched or await self._journal.may_act()):
            await self.run(partial(self.directory.set_times, times))
        if touched or state != "running":
            await self.mark(task=source.task, state=state, position=position)

    def _restore(
        self, current: Tree, target: Tree, source: History, base: Tree, homes: Places, since: int
    ) -> None:
        directory, aside, read = self.directory, self.notes.new_aside(self._journal.task), self._loader(source)
        announce = partial(
            self._journal.log, logging.INFO, "restoring %s; replaced files go to %s", self.root, aside
        )
        moves = self.excluded_moves(current, target, homes)
        staying = self.exclusions.left_out.intersection(directory.excluded).difference(moves)
        moves = {path: home for path, home in moves.items() if home not in staying}
        if (whole := ignored.with_parents(staying, current, target)) is None:
            raise WorkspaceError(
                "a restore would replace a directory that has git-ignored files which are not saved"
            )
        target = whole
        noted = [each for each in undone(self.read, base, current, target) if each.path not in moves]
        has_git = any(".git/" in each.path for each in noted)
        pins = git.needed_pins(self.read, current, target) if has_git else []
        lost = [
            path for path in directory.excluded
            if path not in moves and (path in moves.values() or not excluded.has_parent(path, target))
        ]  # fmt: skip
        if noted or lost:
            self.notes.write_restore(self._journal.task, Displaced(str(aside), since, noted, pins, lost))
        if pins:  # first, so that no commit is unreachable at any time
            nodes, chunks = git.pin_files(pins)
            pinned, target = {**current, **nodes}, {**target, **nodes}
            directory.restore(current, pinned, chunks.__getitem__, aside, announce)
            current = pinned
        if moves:
            directory.move(moves, aside, announce)
            current = directory.scan()

        def load(digest: str) -> bytes:
            reach("workspace.restoring")
            return read(digest)

        directory.restore(current, target, load, aside, announce)

    def _missing(self, source: History, position: int) -> dict[str, Tree]:
        """Returns the files of each path that a snapshot had before it was left out, and that is not there."""
        saved, tree = changed({}, source.dropped(position)), source.tree(position)
        tops = (each for each in source.left_out if each in saved and excluded.has_parent(each, tree))
        return {
            top: {path: node for path, node in saved.items() if f"{path}/".startswith(f"{top}/")}
            for top in tops
            if not os.path.lexists(self.root / top)
        }

    def _fill(self, source: History, missing: Mapping[str, Tree]) -> None:
        """Creates each path under another name first, because no later restore would complete it."""
        directory, load, aside = self.directory, self._loader(source), self.notes.new_aside(self._journal.task)
        for top, files in missing.items():
            if not os.path.lexists(self.root / top):  # it may have come back with its directory
                staged = {top + STAGED + path[len(top) :]: node for path, node in files.items()}
                directory.restore({}, staged, load, aside, lambda: None)
                directory.move({top + STAGED: top}, aside, lambda: None)

    def excluded_moves(self, current: Tree, target: Tree, homes: Places) -> dict[str, str]:
        """Returns ``excluded.moves`` after the last scan. Call it in the directory's thread."""
        times = {time for _, time in homes.values() if time}
        leaving = [path for path in current.keys() - target.keys() if current[path].mtime_ns in times]
        return excluded.moves(homes, self.directory.excluded, self.directory.places(leaving), target)

    def _loader(self, source: History) -> Callable[[str], bytes]:
        @lru_cache(PACKS_KEPT)
        def pack(position: int) -> dict[str, bytes]:
            try:
                entries = self._in_loop(self._journal.store.entries(source.task, position - 1, 1))
                return chunks_of(entries[0].body) if entries and entries[0].body else {}
            except (StoreError, MalformedJson) as error:
                raise WorkspaceError(f"the files of task {source.task} cannot be read: {error}") from error

        def load(digest: str) -> bytes:
            if digest not in source.chunks or (chunk := pack(source.chunks[digest]).get(digest)) is None:
                raise WorkspaceError(f"the journal of task {source.task} lacks the content of a file")
            return chunk

        return load

    def _in_loop(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Waits in the directory's thread for work of the event loop, which may end meanwhile."""
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        while not wait([future], 1).done:
            if self.directory.stopping.is_set():
                future.cancel()
                raise WorkspaceError("the run has been stopped")
        return future.result()
