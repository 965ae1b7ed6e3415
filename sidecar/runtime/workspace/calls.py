"""Follows a run's recorded calls with its files: takes snapshots around live calls, and restores replayed ones."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any

from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODELS
from bridge.step_kinds import StepKind
from bridge.steps.kinds.catalog import rules_of
from bridge.workspace import ignored
from bridge.workspace.git import is_bookkeeping
from bridge.workspace.history import MODEL, READ, TOOL, conversation_length
from bridge.workspace.replay import TURN_END, FileReplay, Unused
from bridge.workspace.times import CALL_TIMES_MAX, newer
from bridge.workspace.tree import Exclusions, Tree, changes, differing, escaped, listed, unescaped
from sidecar.base.errors import FilesInDoubt, StoreError, WorkspaceError
from sidecar.base.records import Json
from sidecar.runtime.workspace.files import FileJournal, TaskFiles, read_history


def role_of(call: Call) -> str:
    """Returns a call's role for the files."""
    return MODEL if call.api in MODELS else TOOL if call.effect else READ


class RunFiles:
    """The files of one run. It implements ``runs.CallFiles``.

    Args:
        journal: the task's entries about files.
        reattach: opens the directory of a run that an earlier owner began, with ``follow``.

    Attributes:
        lock: held during each operation on the files.
    """

    def __init__(self, journal: FileJournal, reattach: Callable[[], Awaitable[None]]) -> None:
        self._journal, self._reattach = journal, reattach
        self.lock = asyncio.Lock()
        self._following: tuple[TaskFiles, FileReplay] | None = None
        self._began_s = time.time()
        self._open: set[int] = set()  # the identities of the open calls
        self._asked: set[int] = set()  # the identities of the open model calls that have their snapshots
        self._tools: dict[
            int, tuple[int, frozenset[str]]
        ] = {}  # of open tools: the snapshot, and what it left out
        self._left_count = 0  # of the paths that ``newly_left`` has covered
        self._agents: set[int] = set()  # the ``id`` of each open command that is part of the agent
        self._has_let_go = False
        self._reflogs: dict[str, int] = {}  # before the oldest open call

    def follow(
        self, files: TaskFiles, at: int, extra: Collection[str] = (), *, from_checkpoint: bool = False
    ) -> None:
        """Begins to follow files that equal a snapshot, apart from the ``extra`` paths of ``FileReplay``."""
        replay = FileReplay(self._journal.history, at, files.read, extra)
        if from_checkpoint:
            replay.watch_earlier_changes()
        self._following, self._began_s = (files, replay), time.time()

    @asynccontextmanager
    async def held(self) -> AsyncIterator[tuple[TaskFiles, FileReplay]]:
        """Takes the lock, and turns a failure of the file system into a review."""
        async with self.lock:
            if self._has_let_go:
                raise FilesInDoubt("the run has been stopped")
            try:
                if self._following is None:
                    await self._reattach()
                assert self._following is not None
                yield self._following
            except WorkspaceError as error:
                self._journal.doubt(error.message)

    @contextmanager
    def during(self, call: Call) -> Iterator[None]:
        """See ``CallFiles.during``."""
        if role_of(call) != READ:  # a read may stream for ever
            self._open.add(id(call))
        try:
            yield
        finally:
            self._open.discard(id(call))
            self._asked.discard(id(call))
            self._agents.discard(id(call))
            self._tools.pop(id(call), None)

    def note_agent(self, call: Call) -> None:
        """See ``CallFiles.note_agent``."""
        self._agents.add(id(call))
        self._open.discard(id(call))

    async def root(self) -> str:
        """See ``CallFiles.root``."""
        if self._following is not None:
            return str(self._following[0].root)
        async with self.held() as (files, _):
            return str(files.root)

    def exclusions(self) -> Exclusions:
        """See ``CallFiles.exclusions``."""
        assert self._following is not None
        return self._following[0].exclusions

    def left_by(self, recorded: int) -> Sequence[Sequence[Any]]:
        """See ``CallFiles.left_by``."""
        return self._journal.history.left_by(recorded)

    async def newly_left(self) -> Mapping[int, Sequence[Sequence[Any]]]:
        """See ``CallFiles.newly_left``."""
        journal, count = self._journal, len(self._journal.history.left_out)
        if count != self._left_count:
            self._left_count = count
            with suppress(StoreError, WorkspaceError):  # a re-run then takes all of those files for needed
                await journal.written()
                history = await read_history(journal.store, journal.task)  # the run's own lacks its calls
                own = (call for call, each in history.points.items() if each.run == journal.owned.handoff.attempts)
                return {call: history.left_by(call) for call in own}
        return {}

    def contains(self, path: str) -> bool:
        """See ``CallFiles.contains``."""
        return self._following is not None and f"{path}/".startswith(f"{self._following[0].root}/")

    async def are_as_before(self, recorded: int) -> bool:
        """See ``CallFiles.are_as_before``."""
        async with self.held() as (files, _):
            history = self._journal.history
            if (point := history.points.get(recorded)) is None:
                return False
            return all(map(is_bookkeeping, differing(await files.scan(), history.tree(point.before))))

    @asynccontextmanager
    async def undoing(self) -> AsyncIterator[None]:
        """See ``CallFiles.undoing``."""
        async with self.held() as (files, _):
            before, was_alone = await files.scan(), len(self._open) == 1
        yield
        async with self.held() as (files, replay):
            if was_alone and len(self._open) == 1:
                current = await files.scan()
                await files.restore(current, before, self._journal.history, replay.at, base=current)

    def let_go(self) -> None:
        """See ``CallFiles.let_go``."""
        if self._following is not None and not self.lock.locked() and self._open | self._agents == self._asked:
            self._has_let_go = True
            self._following[0].unlock()

    async def skip_to(self, recorded: int) -> None:
        """See ``CallFiles.skip_to``."""
        async with self.held() as (files, replay):
            history, at, current = self._journal.history, replay.at, await files.scan()
            if (point := history.points.get(recorded)) is None:
                return
            open_files = await files.run(files.inspector.open_for_writing)
            if isinstance(target := replay.skip_to(point, current, open_files), str):
                self._journal.doubt(target)
            await files.restore(current, target, history, at, base=current)

    async def before_match(self, call: Call, recorded: int, unused: Unused) -> None:
        """See ``CallFiles.before_match``."""
        async with self.held() as (files, replay):
            history = self._journal.history
            if (
                point := history.points.get(recorded)
            ) is None or point.run == self._journal.owned.handoff.attempts:
                return
            if recorded in history.half_written:
                self._journal.doubt(f"{call.label} was interrupted, and may have written files that are not saved")
            current = await files.scan()
            is_busy = await self._is_busy(files, changes(current, history.tree(point.before)))
            quiet = not (is_busy or self._overlaps(call))
            request = "" if call.api in MODELS else str((call.address, call.body))
            at_call = partial(replay.at_call, point, current, self.frozen(unused), quiet=quiet, request=request)
            base, target = history.tree(replay.at), await files.run(at_call)
            is_there = quiet and replay.at == point.before
            times = history.fitting_times(replay.at, target, point.times) if is_there else None
            await files.restore(current, target, history, replay.at, base=base, times=times)

    async def before_replay(self, call: Call, recorded: int) -> Json:
        """See ``CallFiles.before_replay``."""
        async with self.held() as (files, replay):
            history = self._journal.history
            point, is_tool = history.points.get(recorded), role_of(call) == TOOL
            if call.kind is not StepKind.COMMAND:
                await self._check_left(call, recorded, files)
            if point is not None and point.run == self._journal.owned.handoff.attempts:
                pass  # the call has changed the files itself
            elif point is not None and point.after not in (0, point.before):
                open_files = await files.run(files.inspector.open_for_writing)
                current = await files.scan()
                target, homes = replay.after_tool(point, current, open_files), history.excluded(point.after)
                times = history.fitting_times(point.after, target)
                await files.restore(current, target, history, replay.at, base=current, homes=homes, times=times)
            elif is_tool and recorded > history.valid_from and not (point and point.after):
                self._check_unanswered(call, replay)
            return self._members(replay)

    async def before_send(self, call: Call, unused: Unused, *, may_be_skipped: bool) -> Json:
        """See ``CallFiles.before_send``."""
        async with self.held() as (files, replay):
            if may_be_skipped:
                self._check_unanswered(call, replay)
            old, role = replay.at, role_of(call)
            messages = conversation_length(call.body) if role == MODEL else 0
            current = await self._save(files)
            overlaps = self._overlaps(call)
            await self._check(files, replay, current, unused, messages, ends_tools=role == MODEL and not overlaps)
            if current is None or not self._commit(files, replay, current):
                return {}
            paths = () if replay.at == old else self._journal.history.snapshots[replay.at].changes
            marks = {"messages": messages, "overlaps": overlaps, "busy": await self._is_busy(files, paths)}
            members: Json = {name: value for name, value in marks.items() if value}
            if times := newer(self._journal.history.times(replay.at), files.directory.times):
                members["times"] = dict(islice(times.items(), CALL_TIMES_MAX))
            if not overlaps:
                self._reflogs = await files.reflogs()
            if role == MODEL and not (overlaps or marks["busy"]):
                members |= await files.run(partial(self._idle_members, files))
            self._asked.update([id(call)] if role == MODEL else ())
            self._tools[id(call)] = replay.at, files.exclusions.left_out
            return self._members(replay, role=role, **members)

    async def after_answer(self, call: Call) -> Json:
        """See ``CallFiles.after_answer``."""
        if role_of(call) == READ or self._following is None or self._has_let_go:
            return {}
        if role_of(call) == MODEL:
            with suppress(WorkspaceError):
                if not await self._following[0].is_being_written():
                    return {}
            return {"files_changed": True}
        async with self.lock:
            files, replay = self._following
            if (current := await self._save(files)) is None or not self._commit(files, replay, current):
                return {}
            with suppress(WorkspaceError):  # the paths then stay unconfirmed
                await files.run(partial(replay.after_live_tool, current))
            members: Json = {"committed": True} if await files.reflogs() != self._reflogs else {}
            before, left_out = self._tools.get(id(call), (0, frozenset[str]()))
            if new := files.exclusions.left_out - left_out:
                self._left_count = 0
                try:
                    members["left"] = await files.run(partial(files.written_in, new, before))
                except WorkspaceError as error:
                    self._journal.unprotect(error.message)
                    return {}
            return self._members(replay, **members)

    async def save_boundary(
        self, files: TaskFiles, replay: FileReplay, unused: Unused, *, is_model_due: bool, **turn: str
    ) -> None:
        """Takes the snapshot that ``begins`` or ``ends`` a turn. The caller holds the lock.

        With ``is_model_due``, a re-run must have made its first recorded model call by now.

        Raises:
            FilesInDoubt: the files are not what the run expects.
        """
        files.directory.check_all_next()
        current = await self._save(files)
        await self._check(files, replay, current, unused, TURN_END if is_model_due else 0, ends_tools=True)
        if current is not None:
            checkouts = await files.checkouts(current) if "begins" in turn else {}
            self._commit(files, replay, current, **turn, **checkouts)

    def frozen(self, unused: Unused) -> Unused:
        """Returns ``unused`` as it is now, for the rules, which run in the directory's thread to read files."""
        return {*filter(unused, self._journal.history.points)}.__contains__

    async def _save(self, files: TaskFiles) -> Tree | None:
        """Returns the files, with their content in the journal, or None if the task is not protected."""
        try:
            return None if self._journal.history.unprotected else await files.save()
        except WorkspaceError as error:
            self._journal.unprotect(error.message)
            return None

    def _commit(self, files: TaskFiles, replay: FileReplay, current: Tree, **members: object) -> bool:
        try:
            replay.at = files.commit(replay.at, replay.to_save(current), None, **members)
        except WorkspaceError as error:
            self._journal.unprotect(error.message)
            return False
        return True

    async def _check(
        self, files: TaskFiles, replay: FileReplay, current: Tree | None, unused: Unused, messages: int, *,
        ends_tools: bool,
    ) -> None:  # fmt: skip
        """Asks for a review if a run must not go on beyond its recordings."""
        if current is None:
            current = await files.scan() if replay.is_unconfirmed else {}
        doubt = partial(replay.doubt, current, self.frozen(unused), ends_tools=ends_tools, messages=messages)
        if reason := await files.run(doubt):
            self._journal.doubt(reason)

    async def _check_left(self, call: Call, recorded: int, files: TaskFiles) -> None:
        """Asks for a review if a tool that does not run again has written files that are left out, and missing."""
        if left := self._journal.history.left_by(recorded):
            written = {unescaped(path): time for path, time in left if time}
            found = await files.run(partial(files.directory.survey_of, written))
            if missing := ignored.missing(written, found):
                self._journal.doubt(f"{call.label} has written files that are not saved: {listed(missing)}")

    def _check_unanswered(self, call: Call, replay: FileReplay) -> None:
        """Asks for a review if a tool that does not run again may have changed files which no snapshot has."""
        if rules_of(call).IS_TOOL or replay.writes_files(call.target):
            self._journal.doubt(f"{call.label} may have changed files, and no snapshot was taken after it")

    def _overlaps(self, call: Call) -> bool:
        return len(self._open) > (role_of(call) != READ)

    async def _is_busy(self, files: TaskFiles, paths: Collection[str]) -> bool:
        """Returns whether a tool may be in the middle of its changes to some paths."""

        def has_writer() -> bool:
            is_open = any(each in paths for each in files.inspector.open_for_writing())
            return is_open or files.inspector.is_busy(self._began_s)

        return files.was_torn or (bool(paths) and await files.run(has_writer))

    def _idle_members(self, files: TaskFiles) -> Json:
        """Returns the members that make a model call a ``history.Wait``, unless a program is at work."""
        if files.inspector.is_busy(self._began_s):
            return {}
        reflogs = {"reflogs": self._reflogs} if self._reflogs else {}
        return {"idle": sorted(map(escaped, files.inspector.open_for_writing())), **reflogs}

    def _members(self, replay: FileReplay, **more: object) -> Json:
        return {"files": {"at": replay.at, **more, **({"unconfirmed": True} if replay.is_unconfirmed else {})}}
