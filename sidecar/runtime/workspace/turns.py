"""Begins and ends a run's turns: locks the directory, and gives it the files with which the turn must begin."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from bridge.a2a.protocol.dialect import ENDS_STREAM, TERMINAL_STATES, state_of
from bridge.a2a.task.journal_fold import message_of
from bridge.admission import has_log_name
from bridge.calls.stored.ledger import CallPhase
from bridge.entries import parse_entry
from bridge.lifecycle.states import State
from bridge.review import DONE
from bridge.workspace import content, git, ignored
from bridge.workspace.contexts import directory_name
from bridge.workspace.displaced import Displaced, left_alone, not_made_again, notice
from bridge.workspace.history import FIRST_TURN, History, Snapshot
from bridge.workspace.late import LateWrites
from bridge.workspace.replay import Unused
from bridge.workspace.times import Times
from bridge.workspace.tree import Node, Tree, differing, escaped, listed
from bridge.workspace.turns import common_state, final_snapshot, is_related, next_turn
from sidecar.base.config.workspace import OWN_DIRECTORY
from sidecar.base.errors import AgentError, ConfigError, FilesInDoubt, StoreError, WorkspaceError
from sidecar.base.ports import AgentLink, EntryReader
from sidecar.base.records import Json
from sidecar.base.util.background import fair_timeout
from sidecar.host.agent_side import writers
from sidecar.host.workspace.directory import has_link, is_copy
from sidecar.runtime.agent_state.lookups import ContextLookup
from sidecar.runtime.agent_state.runs import Runs, token_of_run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.workspace.calls import RunFiles
from sidecar.runtime.workspace.files import FileJournal, TaskFiles, read_history
from sidecar.runtime.workspace.restores import PROCESS_POLL_S, Restorer
from sidecar.runtime.workspace.rewind import Rewind

POLL_S = 0.05
AGENT_TIMEOUT_S = 2.0
BEAT_S = 0.05
STALL_S, CATCH_UP_S = 1.0, 0.25
"""After a stall of this process, the connection may have been closed long ago. Reading that takes a moment."""


class Heartbeat:
    """A context manager that calls ``beat`` regularly and at its end, the last moment at which the run lived."""

    def __init__(self, beat: Callable[[], None]) -> None:
        self._beat = beat
        self._timer: asyncio.TimerHandle | None = None
        self._waits = 0
        self._looked_s = self._blind_until_s = 0.0

    def __enter__(self) -> None:
        self._waits += 1  # a wait that was cancelled may end after the next has begun
        if self._timer is None:
            self._looked_s = time.time()  # a monotonic clock would not show that the host has slept
            self._timer = asyncio.get_running_loop().call_later(BEAT_S, self._tick)

    def __exit__(self, *_: object) -> None:
        self._waits -= 1
        self._look()

    def _tick(self) -> None:
        self._timer = None
        if self._waits:
            self._look()
            self._timer = asyncio.get_running_loop().call_later(BEAT_S, self._tick)

    def _look(self) -> None:
        now = time.time()
        if now - self._looked_s > STALL_S:
            self._blind_until_s = now + CATCH_UP_S
        self._looked_s = now
        if now >= self._blind_until_s:
            self._beat()


class TaskWorkspace:
    """The directory of one owned task. Its methods raise ``FilesInDoubt`` after they have journalled the reason.

    Attributes:
        context: the id that names the conversation's own directory, or "".
        calls: follows the current run's calls.
        on_unprotected: called with the reason when snapshots stop.
        on_ignored: called with the notice of the git-ignored paths that they leave out.
        on_displaced: called with the notice of the changes that restores have undone, or None.
        give_way: see ``RunDriver.give_way``.
        heartbeat: notes until when the run is known to live.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, link: AgentLink, runs: Runs, store: EntryReader, lookup: ContextLookup,
        journal: OwnedJournal, viewer: ViewBuilder,
    ) -> None:  # fmt: skip
        self._config, self._options, self._link, self._runs = env.config, env.config.workspace, link, runs
        self._store, self._lookup, self._owned, self._viewer = store, lookup, journal, viewer
        self.context, self._side = "", env.agent_side
        self.on_unprotected: Callable[[str], None] = lambda _: None
        self.on_ignored: Callable[[Json], None] = lambda _: None
        self.on_displaced: Callable[[Json | None], None] = lambda _: None
        self.give_way: Callable[[float, Callable[[], bool]], Awaitable[None]] = lambda s, _: asyncio.sleep(s)
        self.heartbeat = Heartbeat(lambda: self._files.pulse.beat() if self._files else None)
        self._files: TaskFiles | None = None
        self._was_begun = False
        self._begin_run()

    def _begin_run(self) -> None:
        self._journal = FileJournal(
            self._owned, self._store, lambda why: self.on_unprotected(why), lambda notice: self.on_ignored(notice)  # noqa: PLW0108
        )  # fmt: skip
        self.calls = RunFiles(self._journal, partial(self._reattach, self._journal))

    @property
    def obstacle_to_rehearsal(self) -> str:
        """After ``prepare``: why the agent must not run earlier tasks and their tools again, or ""."""
        return "the workspace is not protected" if self._journal.history.unprotected else ""

    async def foreseen_doubt(self) -> Json | None:
        """Returns the ``doubt`` entry that the journal alone makes certain for the next run, or None."""
        await self._owned.written()
        history = await read_history(self._store, self._owned.task_id)
        if history.decision or not history.unprotected:
            return None
        return {"phase": CallPhase.DOUBT, "reason": f"its files are not protected: {history.unprotected}"}

    def release(self) -> None:
        """Lets other tasks use the directory, because the run is no longer followed."""
        if self._files is not None:
            self._files.close()
            self._files = None
        self._journal.is_closed = True
        self._begin_run()

    # --- a new run --------------------------------------------------------------------------------------------

    async def prepare(self, answer: str, *, may_rehearse: bool) -> None:
        """Opens the directory for a new run, and saves the files of a turn that has no snapshot yet.

        Args:
            answer: the id of the client's answer to the task's last question, or "".
            may_rehearse: the agent may run earlier tasks again before the new run.

        Raises:
            ConfigError: the task's context cannot have a directory.
            StoreError: the conversation's earlier tasks cannot be read.
        """
        async with self._failing_to_review():
            was_sent = self._files is not None or self._owned.handoff.attempts > 1
            files = self._files or await self._open(lambda: False)
            history = self._journal.history
            if history.snapshots and not (history.was_in(files.marker.id) or history.decision == DONE):
                await files.make_room()
            was_sent |= bool(self._owned.handoff.fork and (history.snapshots or history.unprotected))
            self._was_begun = was_sent and bool(history.boundaries())
            if history.decision == DONE:
                await self._begin_turn(files, FIRST_TURN, reset=True)
            elif was_sent and not history.decision and (reason := self._obstacle_to_rerun(files)):
                self._journal.doubt(reason)
            elif not (was_sent and history.starts(FIRST_TURN)):
                if was_sent and (history.was_run or history.unprotected):
                    self._journal.doubt("there is no snapshot from before the lost run changed the files")
                await self._begin_turn(files, FIRST_TURN)
            elif answer and history.unsaved_turn and not await self._adopt_turn(files):
                await self._begin_turn(files, answer)
            elif files.marker.state == "restored" and files.marker.task == history.task:
                await self._keep_changes(files)
            elif may_rehearse:  # its tools would hide who has changed the files, and whose programs are at work
                user = await self._last_user(files)
                await self._restorer(files).check(user, history.tree(history.starts(FIRST_TURN)[-1].position))
                files.pulse.begin()

    async def _keep_changes(self, files: TaskFiles) -> None:
        """Saves what the starting agent, or a person, has changed since ``restore_before_launch``."""
        position, current = files.marker.position, await files.save()
        held = await files.run(files.inspector.open_for_writing)
        files.commit(position, current, kept=sorted(escaped(path) for path in held if path in current))
        await files.mark(state="running")
        files.was_restored = True

    @asynccontextmanager
    async def replaying(self, tasks: Sequence[str], is_whole: bool) -> AsyncIterator[Rewind | None]:
        """After ``prepare``: the context in which the agent runs earlier tasks again. See ``Rewind``."""
        files, journal, starts = self._files, self._journal, self._journal.history.starts(FIRST_TURN)
        if files is None or not starts or self._owned.handoff.cut:
            yield None
            return
        reopen = partial(TaskFiles, self._options, root=files.root, side=self._side)
        rewind = Rewind(files, journal, starts[-1].position, reopen)
        async with self._failing_to_review(), rewind.during(tasks, is_whole=is_whole):
            yield rewind

    async def start(self, turn: str, *, checkpoint: int, was_rehearsed: bool) -> None:
        """Gives a new run its files, after ``prepare``.

        Args:
            turn: the turn at which the run begins.
            checkpoint: the position of the checkpoint from which it resumes, or 0.
            was_rehearsed: the agent has run earlier tasks again, and their tools with them.
        """
        async with self._failing_to_review():
            files, history = self._files, self._journal.history
            assert files is not None
            self._journal.announce_left_out()
            is_reset = history.last is not None and history.last.position == history.valid_from
            starts = history.starts(turn) or history.starts(FIRST_TURN)
            if not starts or not (was_rehearsed or (self._was_begun and not is_reset)):
                return
            position, from_checkpoint = starts[-1].position, checkpoint > history.valid_from
            if from_checkpoint and files.was_restored:
                position = files.marker.position
            elif from_checkpoint and not (position := history.at_checkpoint(checkpoint, await files.scan())):
                self._journal.doubt("the run resumes from a checkpoint, and the files have changed around it")
            if history.unprotected and not history.decision:
                self._journal.doubt(f"its files are not protected: {history.unprotected}")
            is_new_fork = bool(self._owned.handoff.fork) and self._owned.handoff.attempts <= 1
            kept = await _in_use(files, history.tree(position)) if was_rehearsed or is_new_fork else []
            if not (was_rehearsed or files.was_restored):
                files = await self._relaunch_if_needed(files, position, kept)
                history = self._journal.history
            if was_rehearsed or not files.was_restored or position != files.marker.position:
                last_user = None if was_rehearsed else await self._last_user(files)
                restorer = self._restorer(files, is_after_replay=was_rehearsed)
                await restorer.restore(history, position, last_user, starts[-1].begins, spared=kept)
            files.was_restored, current = False, await files.scan()
            files.commit(position, history.tree(position), {}, restored=turn, **await files.checkouts(current))
            await files.mark(state="running")
            extra = differing(history.tree(position), current)
            self.calls.follow(files, position, extra, from_checkpoint=from_checkpoint)
            self.on_displaced(await files.run(partial(displaced_notice, files, history)))

    async def _relaunch_if_needed(self, files: TaskFiles, position: int, kept: Sequence[str]) -> TaskFiles:
        """Has a keeper's agent started again on the restored files, if it holds one of them open."""
        if self._side.channel is None or self._options.per_context:
            return files
        target = (restorer := self._restorer(files)).target(self._journal.history, position)
        paths = [path for path in differing(await files.scan(), target) if path not in kept]
        held = await files.run(files.inspector.open_for_writing)
        if not (
            own := await self._side.ask_or([], writers.launched, {held[path] for path in paths if path in held})
        ):
            return files
        await restorer.check(await self._last_user(files), target)
        self._journal.log(logging.INFO, "restarting the agent, which has files open that must be restored")
        await files.mark(state="running")
        await self._owned.written()
        self._files, deadline = None, time.monotonic() + self._options.wait_s
        files.close()
        await self._side.ask_or(None, writers.kill, [*own, self._side.pid])  # a master would live on
        while not (self._link.ready and files.notes.read(files.marker.inode).state == "restored"):
            if time.monotonic() > deadline:
                raise WorkspaceError(f"the agent has not started again on the restored {listed(paths)}")
            await asyncio.sleep(POLL_S)
        await self._keep_changes(files := await self._open(lambda: False))
        return files

    async def _last_user(self, files: TaskFiles) -> History | None:
        """Returns the task that has used the directory last, or None if an operator has asked for the restore."""
        own, handoff = self._journal.history, self._owned.handoff
        if own.decision or (handoff.fork and not own.was_in(files.marker.id) and handoff.attempts <= 1):
            return None
        return own if files.marker.task in ("", own.task) else await read_history(self._store, files.marker.task)

    def _restorer(self, files: TaskFiles, *, is_after_replay: bool = False) -> Restorer:
        handoff = self._owned.handoff
        tokens = {token_of_run(handoff.task_id, each) for each in range(1, handoff.attempts)}
        return Restorer(
            files, self._journal, tokens, self._options.wait_s, self._lost_run_at_work,
            is_after_replay=is_after_replay,
        )  # fmt: skip

    def _obstacle_to_rerun(self, files: TaskFiles) -> str:
        history, marker = self._journal.history, files.marker
        if history.unprotected:
            return f"its files are not protected: {history.unprotected}"
        if self.context and history.contexts - {self.context}:
            return f"the agent has replaced the contextId {self.context}, which names the task's directory"
        if history.last is None or history.last.directory != marker.id or history.last.ends is not None:
            return ""
        return (
            "" if marker.task == history.task else f"task {marker.task} has used {files.root} since the lost run"
        )

    # --- turns ------------------------------------------------------------------------------------------------

    async def continue_with(self, turn: str, is_stopped: Callable[[], bool]) -> None:
        """Prepares the files for a message that begins a further turn of the run, or repeats one.

        Raises:
            ConfigError, StoreError: as ``prepare``.
        """
        async with self._failing_to_review():
            if self._files is None:
                files = await self._open(is_stopped)
                self.calls.follow(files, self._journal.history.at)
        async with self.calls.held() as (files, replay):
            history = self._journal.history
            if not (starts := history.starts(turn)):
                await self._begin_turn(files, turn)
                return
            if files.marker.state == "restoring":
                self._journal.doubt("a restore was interrupted while the agent's run went on")
            if (target := replay.at_turn_start(starts, current := await files.scan())) is None:
                self._journal.doubt("the edits that were made before this turn do not fit the re-run's files")
            times = (
                history.fitting_times(replay.at, target) if replay.at in {each.position for each in starts} else {}
            )
            await files.restore(current, target, history, replay.at, base=current, times=times)
            await files.mark(state="running")
            if any(each.position == replay.at for each in starts):
                files.commit(replay.at, history.tree(replay.at), {}, restored=turn)
            else:
                await self.calls.save_boundary(files, replay, lambda _: False, is_model_due=False, begins=turn)

    async def reattach(self) -> None:
        """Takes the directory of a run that is at work, unless this owner has it already."""
        async with self.calls.held() as (files, _):
            files.pulse.beat()

    async def end_turn(self, unused: Unused, *, repeats_question: bool) -> None:
        """Saves the files with which the agent has ended a turn.

        Args:
            unused: see ``Unused``.
            repeats_question: the turn ends with a question whose recorded answer the run will get.
        """
        if self._files is None:  # an earlier owner began the turn, and may have ended it too
            async with self._failing_to_review():
                await self._journal.load()
            history = self._journal.history
            if history.last is not None and history.last.ends is not None and not history.unsaved_turn:
                return
        async with self.calls.held() as (files, replay):
            history = self._journal.history
            if any(each.ends == history.turn for each in history.boundaries()) and files.marker.state != "idle":
                base, current = history.tree(replay.at), await files.scan()
                target = await files.run(
                    partial(replay.at_turn_end, history.turn, current, self.calls.frozen(unused))
                )
                await files.restore(current, target, history, replay.at, base=base)
            await files.run(partial(drop_spare_pins, files, history))
            calls = self._owned.handoff.calls
            is_on_course = calls is not None and calls.replayed and not (calls.missed or history.unprotected)
            if is_on_course and not any(map(unused, history.points)):
                await put_back_edits(files, self._journal)
            ended_ns = time.time_ns()
            is_due = not (repeats_question and replay.precedes_model_calls(history.turn))
            await self.calls.save_boundary(files, replay, unused, is_model_due=is_due, ends=history.turn)
            if notice := await files.run(partial(displaced_notice, files, history)):
                names = [each["path"] for each in notice["paths"]] + [each["ref"] for each in notice["commits"]]
                shown = listed([*dict.fromkeys(names)])  # several restores may have undone one path
                self._journal.log(logging.WARNING, "restores have undone changes that it lacks: %s", shown)
            self.on_displaced(notice)
            with suppress(WorkspaceError):  # without the note, the next turn reads this task's journal
                await files.mark(state="idle", ended_ns=ended_ns)

    async def _begin_turn(self, files: TaskFiles, turn: str, *, reset: bool = False) -> None:
        """Saves the files with which a turn begins: the conversation's, with the edits that were made here."""
        history = self._journal.history
        is_decided = bool(history.decision)
        if not reset and files.marker.state != "idle":
            await self._clear_lost_run(files, is_decided=is_decided)
        earlier = [] if reset else await self._earlier(files.marker.id)
        if not earlier or (earlier[0][1].directory == files.marker.id and not await files.is_empty()):
            await self._save_start(files, turn, previous=earlier[0][0].task if earlier else "", reset=reset)
        else:
            await files.inherit_left_out([each for each, _ in earlier])
            await files.make_room()
            (source, final), current = earlier[0], await files.scan()
            target = await self._merged(files, current, earlier, is_decided=is_decided)
            base, homes = common_state(files.marker.id, earlier, files.exclusions), source.excluded(final.position)
            base = base if current else {}
            await self._restorer(files).await_writers({*differing(current, target)})
            # The snapshot comes first, so that a crash cannot leave half a merge that looks like a person's edits.
            times = source.fitting_times(final.position, target)
            if await self._save_start(files, turn, (source, target, times)):
                await files.restore(current, target, history, history.at, base=base, homes=homes, times=times)
            else:
                await files.restore(current, target, source, final.position, base=base, times=times)
        await files.mark(state="running")
        self.calls.follow(files, history.at)

    async def _save_start(
        self, files: TaskFiles, turn: str, merged: tuple[History, Tree, Times] | None = None, *,
        previous: str = "", reset: bool = False,
    ) -> bool:  # fmt: skip
        """Commits a turn's first snapshot: the current files, or their merge with those of an earlier task.

        Returns:
            Whether the task is protected.
        """
        history = self._journal.history
        if history.unprotected and not reset:
            return False
        try:
            tree, times = await files.save(), files.directory.times
            more = self._late_writes(files, tree).members(previous, tree)
            if merged is not None:
                source, tree, times = *merged[:2], {**times, **merged[2]}
                await files.copy_content(source, tree)
            more |= {"reset": True} if reset else {}
            more |= await files.checkouts(tree)
            more["place"] = self._options.place  # ``dhp-sidecar test`` puts the files where the agent looks
            more["place"] |= {"cwd": self._side.directory} if self._side.directory else {}
            files.commit(history.at, tree, times, begins=turn, exclude=files.exclusions.patterns, **more)
        except WorkspaceError as error:
            self._journal.unprotect(error.message, reset=reset)
            return False
        return True

    def _late_writes(self, files: TaskFiles, tree: Tree) -> LateWrites:
        """Returns the directory's late writes at the start of a turn. Its next marker keeps them."""
        marker, started_ns = files.marker, self._side.started_ns
        late = LateWrites(*marker.late)
        if marker.state == "idle" and marker.ended_ns:
            until_ns = started_ns if started_ns > marker.ended_ns else time.time_ns()
            late = late.after_pause(marker.task, tree, marker.ended_ns, until_ns)
            files.marker = replace(marker, ended_ns=0, late=[*late])
        return late

    async def _merged(
        self, files: TaskFiles, current: Tree, earlier: Sequence[tuple[History, Snapshot]], *, is_decided: bool
    ) -> Tree:
        previous, final = earlier[0]
        if previous.unprotected and final.directory != files.marker.id and not is_decided:
            self._journal.doubt(f"the files of task {previous.task} were not saved: {previous.unprotected}")
        target, conflicts = next_turn(current, files.marker.id, earlier, files.exclusions)
        if not (conflicts or earlier[-1][0].was_in(files.marker.id)):  # another clone may have commits of its own
            conflicts = await files.run(partial(git.needed_pins, files.read, current, target))
        if conflicts and not is_decided:
            self._journal.doubt(f"files were changed both here and by task {previous.task}: {listed(conflicts)}")
        return next_turn({}, "", earlier, files.exclusions)[0] if conflicts else target

    async def _earlier(self, directory: str) -> list[tuple[History, Snapshot]]:
        """Returns the conversation's tasks with their final snapshots, as ``next_turn`` takes them."""
        own = self._journal.history
        found = [(own, own.last)] if own.last is not None else []
        for view in await self._lookup.tasks_in(self._viewer.context_id, self._owned.handoff, self._viewer.caller):
            here = [final.at for history, final in found if history.was_in(directory)]
            if here and max(here) >= view.status_at:
                break
            if view.task_id != own.task:
                history = await read_history(self._store, view.task_id)
                if (final := final_snapshot(history, ended=view.task_state in TERMINAL_STATES)) is not None:
                    found.append((history, final))
        found.sort(key=lambda each: each[1].at, reverse=True)
        return found[: next((at + 1 for at, each in enumerate(found) if each[0].was_in(directory)), None)]

    async def _clear_lost_run(self, files: TaskFiles, *, is_decided: bool) -> None:
        """Deals with the changes of a turn that has not ended in this directory."""
        marker, own = files.marker, self._journal.history
        lost = own if marker.task == own.task else await read_history(self._store, marker.task)
        if lost.last is None or not lost.boundaries():
            return

        async def restore(position: int, last_user: History | None) -> None:
            await files.inherit_left_out([lost])
            await self._restorer(files).restore(lost, position, last_user)

        last_user = None if is_decided else lost
        if marker.state == "restoring" and marker.position in lost.snapshots:
            await restore(marker.position, last_user)
        elif lost.last.directory != marker.id and lost.was_in(marker.id):
            await restore(lost.boundaries()[-1].position, last_user)
        elif lost is not own and await self._is_unfinished(lost):
            if not is_decided:
                self._journal.doubt(f"{files.root} holds the unfinished changes of task {lost.task}")
            await restore(lost.boundaries()[-1].position, None)

    async def _is_unfinished(self, lost: History) -> bool:
        row = await self._store.handoff_row(lost.task)
        if row is None or row.terminal or row.state == State.SUSPENDED:
            return False
        return lost.was_run or row.state != State.QUEUED  # a busy agent has refused it

    # --- the directory ----------------------------------------------------------------------------------------

    async def _open(self, is_stopped: Callable[[], bool], *, is_at_work: bool = False) -> TaskFiles:
        """Loads the history, and waits until no other task uses the directory or is about to return to it.

        Args:
            is_stopped: ends the wait.
            is_at_work: the agent is in the middle of a turn, so the task must keep its slot.
        """
        journal, handoff = self._journal, self._owned.handoff
        if self._options.per_context:
            context = await self._lookup.stable_context(handoff, self._viewer.context_id, self._viewer.caller)
            self.context = directory_name(context)
        root = self._config.workspace_for(self.context)
        await journal.load()
        waited_s = 0.0  # without the waits for a slot
        parent = (handoff.dispatched.get("parent") or {}).get("task")
        while not (is_stopped() or journal.is_closed):
            files = self._files = TaskFiles(self._options, journal, root, self._side)
            is_locked = files.try_lock()
            if is_locked and (waited_s > self._options.wait_s or not await self._is_awaited(files)):
                return files
            self._files, holder = None, files.marker.task if is_locked else files.holder()
            files.close()
            if holder == parent and not is_locked:
                raise ConfigError(f"its parent holds {root}, and may be waiting for it", OWN_DIRECTORY)
            if not waited_s:
                journal.log(logging.WARNING, "waiting for %s, which task %s is using", root, holder or "unknown")
            pause_s = POLL_S if files.marker.task in ("", handoff.task_id) else PROCESS_POLL_S
            waited_s += pause_s
            if is_locked and not is_at_work:  # the awaited task may need this one's slot
                await self.give_way(pause_s, lambda: is_stopped() or journal.is_closed)
            else:
                await asyncio.sleep(pause_s)
        raise FilesInDoubt("the run has been stopped")

    async def _is_awaited(self, files: TaskFiles) -> bool:
        """Returns whether another task's run was lost in the directory, and may be about to run again here."""
        marker, last = files.marker, self._journal.history.last
        is_lost_too = last is not None and last.ends is None and bool(last.directory)  # a fork's copies name none
        if marker.state == "idle" or marker.task == self._owned.task_id or is_lost_too:
            return False
        row = await self._store.handoff_row(marker.task)
        if row is None or row.terminal or row.state in (State.SUSPENDED, State.REVIEW, State.QUEUED):
            return False
        if row.owner == self._owned.fence.session:
            return True
        newest = (await read_history(self._store, marker.task)).last
        return newest is not None and newest.directory == marker.id

    async def _reattach(self, journal: FileJournal) -> None:
        if journal.is_closed:
            raise WorkspaceError("the run has been stopped")
        try:
            files = await self._open(lambda: False, is_at_work=True)
        except ConfigError as error:
            raise WorkspaceError(error.message) from error
        history, marker = journal.history, files.marker
        if history.unconfirmed or marker.state == "restoring":
            journal.doubt("the sidecar was restarted while it restored the files of a re-run")
        if marker.state == "restored" and marker.task == history.task:
            journal.doubt("the agent still has the run, but its files were restored when the agent died")
        if history.last is None:
            journal.unprotect("the run began without a snapshot")
        elif history.last.directory != marker.id and not is_related(history.tree(history.at), await files.scan()):
            journal.doubt(f"the agent still has the run, but {files.root} does not have its files")
        await self._adopt_turn(files)
        await files.checkouts(history.tree(history.at))
        await files.mark(state="running", **({"began": marker.began} if marker.task == history.task else {}))
        self.calls.follow(files, history.at)

    async def _adopt_turn(self, files: TaskFiles) -> bool:
        """Copies a turn's first snapshot from the task that its message began before it was redirected."""
        turn, other = self._journal.history.unsaved_turn, files.marker.task
        first = await self._store.entries(other, 0, 1) if turn and other else ()
        if not first or (message_of(parse_entry(first[0])) or {}).get("messageId") != turn:
            return False
        source = await read_history(self._store, other)
        if not (starts := source.starts(FIRST_TURN)):
            return False
        position = starts[0].position
        await files.inherit_left_out([source])
        return await self._save_start(files, turn, (source, source.tree(position), source.times(position)))

    async def _lost_run_at_work(self) -> str:
        for zombie in [each for each in self._runs.zombies.values() if each.task == self._owned.task_id]:
            try:
                async with fair_timeout(AGENT_TIMEOUT_S):
                    task = (
                        await self._link.get(zombie.agent_task, zombie.headers, tenant=zombie.tenant)
                        if zombie.agent_task
                        else None
                    )
            except AgentError:
                continue
            except TimeoutError:
                return "the agent does not say whether the lost run has ended"
            if task is not None and state_of({"task": task}) not in ENDS_STREAM:
                return "the agent is still at work on the lost run"
        return ""

    @asynccontextmanager
    async def _failing_to_review(self) -> AsyncIterator[None]:
        journal = self._journal
        async with self.calls.lock:
            try:
                yield
            except WorkspaceError as error:
                journal.doubt(error.message)


async def _in_use(files: TaskFiles, target: Tree) -> list[str]:
    """Returns the paths that earlier turns have left in the agent's use, and that a restore must spare.

    A restart would close them, and lose the conversation. A replaced lock would exclude nobody, and the agent
    would fail in a deleted directory.
    """
    held = await files.run(files.inspector.open_for_writing)
    kept = [each for each in held if has_log_name(each) or each.endswith(content.LOCK_SUFFIXES)]
    directories = await files.run(files.inspector.working_directories) | ignored.parents_of(kept)
    return [*kept, *directories - target.keys()]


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
