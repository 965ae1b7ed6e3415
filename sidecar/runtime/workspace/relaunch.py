"""Restores a lost run's files before the sidecar starts its agent again.

The agent may load its code from the directory, or open its log or its database there. No sidecar need own the task
at that time, so nothing is journalled. The marker says ``restored``, and the re-run goes on from there.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from contextlib import closing
from functools import partial

from bridge.a2a.turns import repeats
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.review import DONE
from bridge.workspace import git
from bridge.workspace.history import FIRST_TURN
from sidecar.base.config import Config
from sidecar.base.errors import StoreError, WorkspaceError
from sidecar.base.ports import EntryReader
from sidecar.runtime.agent_state.runs import Runs, token_of_run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.workspace.files import FileSource, TaskFiles, read_history
from sidecar.runtime.workspace.restores import Restorer

POLL_S = 0.02


async def restore_before_launch(env: Environment, store: EntryReader, runs: Runs, endpoint: str) -> None:
    """Restores the directory if this sidecar's agent has lost a run in it. Otherwise it is left to the re-run.

    Args:
        env: the environment of a sidecar whose agent has a keeper.
        store: has the task's journal.
        runs: may still have the lost run, whose open calls the sidecar finishes.
        endpoint: the agent's name in journals. Another agent may still be at work on its run.
    """
    config = env.config
    if not config.saves_files or config.workspace.per_context:  # a starting agent knows of no conversation
        return
    root, task = config.workspace_for(""), FileSource("", store)
    deadline = time.monotonic() + config.workspace.wait_s
    try:
        while root.is_dir() and time.monotonic() < deadline:
            with closing(TaskFiles(config.workspace, task, root, env.agent_side)) as files:
                is_locked = files.try_lock()
                if not (holder := files.holder()):
                    return
                if is_locked and holder == task.task:
                    await _restore(files, task, config, endpoint)
                    return
                if is_locked:  # it is opened again with the task's own exclusions
                    task.task, task.history = holder, await read_history(store, holder)
                elif not files.pulse.is_of(os.getpid()):  # this sidecar lets go when the run's calls have ended
                    return
            for run in runs.active.values():
                if run.task == holder and run.halting and run.files is not None:
                    run.files.let_go()
            await asyncio.sleep(POLL_S)
    except (WorkspaceError, StoreError) as error:
        task.log(logging.WARNING, "its files are not restored before the agent starts: %s", error.message)


async def _restore(files: TaskFiles, task: FileSource, config: Config, endpoint: str) -> None:
    history, marker, handoff = task.history, files.marker, Handoff.absent(task.task)
    if marker.state == "restored" or history.last is None:
        return
    record = repeats.TaskRecord(task.task)
    async for entry in entries_of(task.store, task.task):
        record.apply(entry)
        handoff.apply(entry, trusted=True)
    if handoff.terminal or handoff.cancel or handoff.state is State.SUSPENDED or history.last.ends is not None:
        return
    if history.unprotected or history.decision == DONE or history.last.directory != marker.id:
        return
    if (handoff.bound or {}).get("endpoint", endpoint) != endpoint:
        return
    starts = history.starts(FIRST_TURN)
    position = starts[-1].position if starts else 0
    if handoff.cut > history.valid_from:
        position = history.at_checkpoint(handoff.cut, await files.scan())
    if position and _awaits_review(handoff, record, config):
        current = await files.scan()
        if await files.run(partial(git.needed_pins, files.read, current, history.tree(position))):
            return  # its commits may have been pushed, and stay on their branch until an operator decides
    if position:
        tokens = {token_of_run(task.task, each + 1) for each in range(handoff.attempts)}
        last_user = None if history.decision else history
        await Restorer(files, task, tokens, 0).restore(history, position, last_user, FIRST_TURN, "restored")


def _awaits_review(handoff: Handoff, record: repeats.TaskRecord, config: Config) -> bool:
    """Whether a task needs a review of an effect or a question before it runs again."""
    uses = repeats.question_uses(record, None, config.record.rules().repeatable)
    has_question = any(uses.values()) and not record.decision
    return has_question or handoff.state is State.REVIEW or bool(handoff.calls and handoff.calls.review())
