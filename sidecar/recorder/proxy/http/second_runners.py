"""Gives each loop one runner, although an application may continue an interrupted job by itself at start-up.

The task's re-run is the runner. The application's own waits in its first model call, and then gets only the loop's
final answer. If it keeps the re-run from beginning, as with a lock on the conversation, it gets an error instead.

Start-up code may also make a job's effect, such as the payment of an unpaid order. If the task has made it,
that code gets the recorded answer. Otherwise the effect is sent, and the task's own then needs a review.
"""

from __future__ import annotations

import asyncio
import json
import logging
from contextlib import suppress
from typing import NamedTuple

from bridge.calls.identity.keys import Call
from bridge.errors import FormatNewer
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.resume.loops import Loop, TaskLoops
from bridge.resume.places import continues_job
from bridge.resume.transcript import Transcript
from bridge.step_kinds import StepKind
from sidecar.base.records import Json
from sidecar.base.util.background import wait_for_event
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.http.performers import http_of
from sidecar.recorder.proxy.replay.replies import whole_response
from sidecar.recorder.proxy.steps import StepRequest
from sidecar.recorder.recording.bookkeeping import digest
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallRefused
from sidecar.runtime.agent_state.local_agent import AgentProcess
from sidecar.runtime.agent_state.runs import POLL_S, Run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import entries_of

log = logging.getLogger(__name__)

PATIENCE_S = 3.0
"""How long a re-run may take to reach its first model call while a second runner waits."""
OWN_EFFECTS_MAX = 200
MADE_AT_START = "the restarted agent has made such a call by itself, perhaps for this task"
_OF_STORES = (StepKind.SQL, StepKind.REDIS)
_AT_REST = (State.SUSPENDED, State.QUEUED)


class _Runner(NamedTuple):
    may_go: asyncio.Event
    has_gone: asyncio.Event


class SecondRunners:
    """Recognises the model calls with which a new process goes on with the loops of a dead one."""

    def __init__(self, env: Environment, attribution: Attribution, steps: StepDrivers) -> None:
        self._env, self._attribution, self._steps = env, attribution, steps
        self._agent, self._store = attribution.agent, attribution.store
        self._process: AgentProcess | None = None
        self._interrupted: dict[str, TaskLoops] = {}
        self._waiting: dict[_Runner, str] = {}
        self._loading, steps.before_turn_ends = asyncio.Lock(), self.release
        self._key, self._given = f"own-effects/{env.config.program}", set[tuple[str, int]]()

    async def answer(self, asked: StepRequest) -> bool:
        """Answers a model call without a run's token if it is a second runner's. Returns whether it is.

        Raises:
            CallRefused: it is, and gets no final answer.
            StoreError: the journals cannot be read.
        """
        request = Transcript.of(asked.path, asked.call.body)
        if request is None or not self._env.is_supervised or self._env.config.offline:
            return False
        found = [
            (task, loop)
            for task, loops in (await self._tasks()).items()
            for loop in loops.of_turn(loops.turn)
            # Without a token in the first run, the re-run's own calls look like this one.
            if (loop.calls[0].has_token or self._run_of(task) is None) and continues_job(loops, loop, request)
        ]
        if not found:
            return False
        task = found[0][0]
        log.info(
            "task %s: the agent continues it by itself too, and that runner waits",
            task,
            extra={"task": task, "fence": 0},
        )
        runner = _Runner(asyncio.Event(), asyncio.Event())
        self._waiting[runner] = task
        try:
            if len(found) == 1 and await self._has_ended(task, asked.hung_up, runner.may_go):
                await self._give_final_answer(asked, *found[0])
                return True
        finally:
            del self._waiting[runner]
            runner.has_gone.set()
        raise CallRefused("second_runner", "the sidecar has sent this job's message again, and that run does it")

    async def release(self, task: str) -> None:
        """Answers a task's second runners before its turn ends, so that they store nothing into the next turn."""
        for runner in [runner for runner, its_task in self._waiting.items() if its_task == task]:
            runner.may_go.set()
            await wait_for_event(runner.has_gone, PATIENCE_S)

    async def answer_effect(self, asked: StepRequest) -> bool:
        """Takes an effect while no run is at work. Returns whether it has got an interrupted task's answer.

        Raises:
            StoreError: the store cannot be used.
        """
        call, resumes = asked.call, self._steps.resumes
        if call.kind in _OF_STORES or not self._env.config.guards_repeats or self._env.config.offline:
            return False
        tasks = [task for task in await self._tasks() if await self._is_open(task)]
        self._agent.process.has_own_effect |= bool(tasks)
        for task in tasks if call.kind is StepKind.HTTP else ():
            position = (await resumes.effects(task)).get(call.key, 0)
            stored = await resumes.entry(task, position) if position else {}
            if ("text" in stored or "base64" in stored) and (task, position) not in self._given:
                self._given.add((task, position))
                await _reply(asked, stored)
                return True
        if tasks:
            known = await self._own_effects()
            known = {**known, digest(call.label): sorted({*known.get(digest(call.label), ()), *tasks})}
            await self._store.put_value(self._key, json.dumps(dict([*known.items()][-OWN_EFFECTS_MAX:])))
        return False

    async def may_have_made(self, run: Run, call: Call) -> bool:
        """Returns whether start-up code may have made a re-run's effect, after reading what the task has stored.

        Raises:
            StoreError: the store cannot be read.
        """
        calls = run.journal.handoff.calls if run.journal is not None and run.number > 1 else None
        if (
            calls is None
            or call.kind in _OF_STORES
            or not (call.effect.guarded and self._env.config.guards_repeats)
        ):
            return False
        has_stored = bool(calls.affected or calls.unrecorded or calls.outside)
        return has_stored and run.task in (await self._own_effects()).get(digest(call.label), ())

    async def _own_effects(self) -> dict[str, list[str]]:
        """Returns by the digest of such an effect's label the tasks that were interrupted then."""
        return json.loads(await self._store.get_value(self._key) or "{}")  # type: ignore[no-any-return]

    async def _is_open(self, task: str) -> bool:
        row = await self._store.handoff_row(task)
        return row is not None and not row.terminal

    async def _tasks(self) -> dict[str, TaskLoops]:
        """Returns the tasks that an earlier process has left at work, as they were at this one's first call."""
        async with self._loading:
            if (process := self._agent.process) is not self._process:
                rows = [row for row in await self._store.open_handoffs() if row.state not in _AT_REST]
                tasks = [row.task for row in rows if await self._was_interrupted(row.task, process)]
                self._interrupted = {task: await self._steps.resumes.loops(task) for task in tasks}
                self._process = process
        return self._interrupted

    async def _was_interrupted(self, task: str, process: AgentProcess) -> bool:
        if (run := self._run_of(task)) is not None:
            return run.number > 1
        handoff = Handoff.absent(task)
        with suppress(FormatNewer):
            async for entry in entries_of(self._store, task):
                handoff.apply(entry, trusted=True)
        bound = handoff.binding
        is_elsewhere = handoff.state is State.RUNNING and bound.endpoint != self._agent.endpoint
        is_first_here = handoff.attempts == 1 and bound.process == process.id
        return handoff.calls is not None and not (is_elsewhere or is_first_here)

    def _run_of(self, task: str) -> Run | None:
        runs = self._attribution.runs_of("")
        return next((run for run in runs if run.task == task and run.journal and not run.halting), None)

    async def _has_ended(self, task: str, hung_up: asyncio.Event, is_ending: asyncio.Event) -> bool:
        """Waits for the end of a task's turn. Returns False if its re-run does not begin the loop."""
        deadline, has_begun, now = float("inf"), False, self._env.clock.monotonic
        while not hung_up.is_set() and (has_begun or now() < deadline):
            if (run := self._run_of(task)) is not None and run.number > 1:
                deadline = min(deadline, now() + PATIENCE_S)
                has_begun |= run.conversation.has_called_model
            elif (row := await self._store.handoff_row(task)) is None or row.terminal or row.state in _AT_REST:
                return True
            await wait_for_event(is_ending, POLL_S)
            if is_ending.is_set():
                return True
        return False

    async def _give_final_answer(self, asked: StepRequest, task: str, interrupted: Loop) -> None:
        first = interrupted.calls[0].call
        loops = (await self._steps.resumes.loops(task)).loops
        ended = next((loop for loop in loops if loop.calls[0].call == first and loop.final_text), None)
        stored = await self._steps.resumes.entry(task, ended.calls[-1].answered_at) if ended else {}
        if "text" not in stored and "base64" not in stored:
            raise CallRefused("second_runner", "this job's task has ended without an answer")
        await _reply(asked, stored)


async def _reply(asked: StepRequest, stored: Json) -> None:
    http = http_of(asked)
    await http.reply(whole_response(asked.call, http.request.method, dict(http.request.headers), stored))
