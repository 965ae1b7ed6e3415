"""Takes a directory back to a snapshot after a lost run, unless that would undo a change that is not the run's."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from bridge.workspace import authors, content, git, ignored, outer
from bridge.workspace.displaced import Displaced
from bridge.workspace.history import FIRST_TURN, History
from bridge.workspace.outer import Checkout
from bridge.workspace.tree import Tree, changed, differing, escaped, is_git_data, listed
from sidecar.base.errors import WorkspaceError
from sidecar.host.agent_side import writers
from sidecar.host.agent_side.repository import Repository
from sidecar.runtime.workspace.files import FileSource, TaskFiles

PROCESS_POLL_S = 0.25


async def _has_ended() -> str:
    return ""


class Restorer:
    """Restores one open directory. Its methods raise ``WorkspaceError`` with the reason for a review.

    Args:
        task: the task for which it works.
        tokens: the tokens of that task's lost runs.
        wait_s: how long their processes may go on.
        run_at_work: returns why the agent may still be working on one of them, or "".
        is_after_replay: their programs have been waited for. Newer ones are those of replayed turns, and stay.
    """

    def __init__(
        self, files: TaskFiles, task: FileSource, tokens: Collection[str], wait_s: float,
        run_at_work: Callable[[], Awaitable[str]] = _has_ended, *, is_after_replay: bool = False,
    ) -> None:  # fmt: skip
        self._files, self._task, self._tokens = files, task, tokens
        self._wait_s, self._run_at_work, self._is_after_replay = wait_s, run_at_work, is_after_replay

    async def await_writers(self, paths: Collection[str] = ()) -> None:
        """Waits until a lost run has stopped, its programs have ended, and none of some paths is being written."""
        files, deadline = self._files, time.monotonic() + self._wait_s
        has_no_programs = self._is_after_replay or files.marker.state in ("idle", "restored")
        began_s = None if has_no_programs else files.marker.began

        def find_writer() -> tuple[str, bool]:
            if pids := files.inspector.leftovers(began_s, self._tokens):
                reason = f"the lost run's processes are still at work: {', '.join(map(str, pids))}"
                return reason, files.inspector.call(writers.any_started_by, pids, files.pulse.last_ns() / 10**9)
            held = [(path, pid) for path, pid in files.inspector.open_for_writing().items() if path in paths]
            return f"process {held[0][1]} has {listed([held[0][0]])} open for writing" if held else "", False

        logged, lived = "", False
        while True:
            reason, lives = (said, True) if (said := await self._run_at_work()) else await files.run(find_writer)
            if lives or lived:
                files.pulse.begin()
            if not reason:
                return
            if not logged:
                self._task.log(logging.INFO, "waiting to restore its files: %s", logged := reason)
            if time.monotonic() > deadline:
                raise WorkspaceError(reason)
            lived = lives
            await asyncio.sleep(PROCESS_POLL_S)

    async def check(self, last_user: History | None, target: Tree) -> None:
        """Waits for a lost run's processes, and fails if a restore would undo a change that it cannot have made.

        Args:
            last_user: the task that has used the directory last; None if any change may be undone.
            target: the files after the restore.
        """
        await self.await_writers()
        if last_user is not None:
            await self._files.run(partial(self._check_authors, last_user, await self._files.scan(), target))

    def _check_authors(self, last_user: History, current: Tree, target: Tree) -> None:
        files, marker, moved = self._files, self._files.marker, {*differing(current, target)}
        if not current:  # a new or an emptied volume
            return
        moved -= ignored.parents_of(files.exclusions.left_out & files.directory.excluded.keys()) - target.keys()
        was_lost_here = marker.task and marker.state != "idle"
        when = "after the run had died" if was_lost_here else f"in {files.root} by none of the task's runs"
        waited = self._while_waiting(last_user, current, moved)
        found = {
            f"changes that were made {when}": self._late(last_user, current, target, moved),
            "changes that were made while the run waited for a model": waited,
            "the work in another git worktree": git.other_worktrees(files.read, current, target, str(files.root)),
            "refs whose commits it cannot keep reachable": git.unpinnable(current, target, content.BYTES_MAX),
        }
        for what, paths in found.items():
            if paths:
                raise WorkspaceError(f"a restore would undo {what}: {listed(sorted(paths, key=is_git_data), 10)}")

    def _late(self, last_user: History, current: Tree, target: Tree, moved: Collection[str]) -> list[str]:
        files, own, marker = self._files, self._task.history, self._files.marker
        times, alive_ns = files.directory.change_times, files.pulse.last_ns() if marker.task else 0
        alive_ns = authors.alive_until(last_user, alive_ns)
        seen = authors.last_seen(last_user, marker.id)
        late = authors.after_death(seen, current, times(differing(seen, current)), alive_ns)
        late = [path for path in late if path in moved]
        if marker.state == "restoring" and marker.position in last_user.snapshots:
            aim = last_user.tree(marker.position)
            late = [path for path in late if not authors.is_being_restored(current.get(path), aim.get(path))]
        if not last_user.was_in(marker.id):  # it may be another clone, whose .git differs in any case
            late = [path for path in late if not (is_git_data(path) or authors.is_saved(own, path, current[path]))]
            late += [] if marker.task else git.needed_pins(files.read, current, target)
        starts = own.starts(FIRST_TURN)
        carried = times(files.excluded_moves(current, target, own.excluded(starts[-1].position)) if starts else ())
        return late + [path for path in carried if carried[path] > alive_ns and marker.state == "running"]

    def _while_waiting(self, last_user: History, current: Tree, moved: Collection[str]) -> list[str]:
        marker = self._files.marker
        if last_user.last is None or last_user.last.directory != marker.id or marker.state != "running":
            return []
        paths = authors.while_waiting(last_user, current, self._files.directory.change_times(moved))
        is_own = last_user is self._task.history
        return (
            []
            if is_own and all(authors.comes_back(last_user, each, current.get(each)) for each in paths)
            else paths
        )

    def target(self, source: History, position: int) -> Tree:
        """Returns a snapshot's files with the task's kept changes."""
        if (kept := source.kept_changes(position)) is None:
            raise WorkspaceError("the changes that were made after an earlier restore do not fit the saved files")
        return changed(source.tree(position), kept)

    async def restore(
        self, source: History, position: int, last_user: History | None, turn: str | None = None,
        state: str = "running", *, spared: Collection[str] = (),
    ) -> None:  # fmt: skip
        """Replaces the files with a snapshot's, once nothing writes to them any more.

        Args:
            source: the task that has the snapshot.
            position: the snapshot.
            last_user: see ``check``.
            turn: the turn whose outer repositories are set back too.
            state: the marker's afterwards.
            spared: the paths that stay as they are.
        """
        files, target = self._files, self.target(source, position)
        opened = source.agent_files if files.was_restored else ()  # the agent has opened them as they must be
        opened = [*opened, *spared]
        await self.check(last_user, target)  # at once, although the wait may end in another review
        await self.await_writers({*differing(await files.scan(), target)}.difference(opened))
        current = await files.scan()
        target = changed(target, {path: current.get(path) for path in opened})
        if last_user is not None:
            await files.run(partial(self._check_authors, last_user, current, target))
        if turn is not None:
            await self.rewind_outer(turn, position, current)
        # A file that the task has never had here is missing, not removed.
        base = (
            target if source.was_in(files.marker.id) else {path: target[path] for path in target.keys() & current}
        )
        if source.last is not None and source.last.directory != files.marker.id:
            files.marker = files.marker.renamed()
        times = source.fitting_times(position, git.with_objects(current, target))
        await files.restore(current, target, source, position, base=base, times=times, state=state, fills=True)

    async def rewind_outer(self, turn: str, position: int, current: Tree) -> None:
        """Takes back the commits that a lost run has made in the outer repositories since a turn began."""
        files, task = self._files, self._task
        for repository, old, now in await files.run(partial(self._rewinds, turn, position, current)):
            if not await task.may_act():
                raise WorkspaceError("the run has been stopped")
            if now.commit != old.commit:
                pin = f"{git.PINS}/{now.commit}"
                note = Displaced(
                    str(files.notes.new_aside(task.task)), position, pins=[f"{repository.place}/{pin}"]
                )
                await files.run(partial(files.notes.write_restore, task.task, note))
                task.log(logging.INFO, "setting %s back; its new commits stay at %s", repository.place, pin)
            await files.run(partial(files.inspector.call, repository.rewind, old, now))

    def _rewinds(self, turn: str, position: int, current: Tree) -> list[tuple[Repository, Checkout, Checkout]]:
        """Returns the repositories to set back, each with its earlier and its current state."""
        files, history, call, found = self._files, self._task.history, self._files.inspector.call, []
        directory, states = history.checkouts.get(turn, ("", {}))
        newest, is_decided = history.checkouts.get(history.turn, ("", {}))[1], bool(history.decision)
        for path, repository in files.inspector.repositories(current).items():
            link = f"{path}/.git".lstrip("/")
            if link in current and link not in history.tree(position) and not is_decided:
                raise WorkspaceError(f"a restore would remove {escaped(link)}, but not its repository's changes")
            if not directory or (old := states.get(path)) is None:  # a fork has no claim to it
                continue
            if directory != files.marker.id:  # its reflog is not the one that the task has seen
                old = call(repository.state)._replace(commit=old.commit, staged=old.staged)
            since = call(repository.since, old, files.pulse.last_ns() if directory == files.marker.id else 0)
            if outer.is_unaffected(old, since):
                continue
            is_foreign = since.is_late or authors.moved_while_waiting(history, path, *call(repository.log))
            reason = outer.obstacle(old, since._replace(is_late=is_foreign), is_decided=is_decided)
            if history.tool_committed:
                reason = "a recorded tool has changed it, and would not do so again"
            elif newest.get(path, old).commit != old.commit or history.snapshots[position].begins is None:
                reason = "the re-run does not begin where the lost turn began"
            if not reason:
                found.append((repository, old, since.now))
            elif not is_decided:
                raise WorkspaceError(
                    f"the git repository {escaped(str(repository.place))} is outside the workspace and has "
                    f"changed since {old.commit[:12] or 'the task began'}; it is not set back, because {reason}"
                )
        return found
