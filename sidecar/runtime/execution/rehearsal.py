"""Runs an earlier task at the agent again, against its recordings, so that the agent remembers it.

The agent sees an ordinary task in the context. Its events are dropped, nothing is journalled, and the recording
proxy refuses every call that it cannot answer from the task's journal, except a new process's warm-up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress

from bridge.a2a.protocol.dialect import (
    AUTH_REQUIRED,
    COMPLETED,
    ENDS_STREAM,
    INPUT_REQUIRED,
    TERMINAL_STATES,
    context_id_of,
    final_of,
    status_of,
    task_id_of,
)
from bridge.a2a.reconciliation.aliases import PartIds
from bridge.a2a.task.ids import IdMap
from bridge.a2a.turns.conversation import TaskTurns
from bridge.a2a.turns.resume import Attempt, as_opening, followup_message, unary_message
from bridge.a2a.turns.turn_end import TurnEnd
from bridge.calls.identity.attribution import tagged
from bridge.steps.warm_up import has_read
from sidecar.base.errors import AgentError, AgentUnavailable
from sidecar.base.ports import EndKind
from sidecar.base.records import Json
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.agent_state.inquiries import Question, in_tenant, query_local_agent
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import Run, Runs, Zombie
from sidecar.runtime.agent_state.task_ids import id_for_run
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.execution.turns import AGENT_QUERY_TIMEOUT_S, TurnReader

AFTER_MISS_S = 2.0
"""How long a hidden run may take to end by itself after a refused call, before it is cancelled."""

_FIRST_ATTEMPT = Attempt(1, 0, aware=False)
_FULLY_RECORDED_STATES = (COMPLETED, INPUT_REQUIRED)


class Rehearsal:
    """Plays earlier tasks to the agent of a new run.

    Args:
        relay: the new run's relay.
        headers: the request headers of the new run's client.
        on_turn: called after each turn. A long conversation must not look like a run without progress.

    Attributes:
        missed: the last task made a call that has no recording.
        has_played: the agent has been sent a task.
    """

    def __init__(
        self, env: Environment, agent: LocalAgent, runs: Runs, relay: Relay, headers: Mapping[str, str],
        on_turn: Callable[[], None] = lambda: None,
    ) -> None:  # fmt: skip
        self._env, self._agent, self._link, self._runs = env, agent, agent.link, runs
        self._headers, self._tenant = headers, relay.viewer.caller.tenant
        self._process, self._on_turn = agent.process, on_turn
        self._is_fork = relay.journal.handoff.has_own_context
        self._turn_began = 0.0
        self.missed = self.has_played = False

    async def play(self, task: TaskTurns, context: IdMap, prepare: Callable[[Run], None], opened: str) -> str:
        """Plays all turns of a task. Returns why the agent's memory may now differ from the original's, or "".

        ``context`` is given the agent's ids for the context and for the hidden task. ``prepare`` gets its run.
        ``opened`` is the task's ``TaskRecord.opened_context``.

        Raises:
            AgentUnavailable: a supervised agent has ended. Its next process has had none of this.
        """
        self.missed = False
        if any(turn.unasked for turn in task.turns):
            return "a message was sent while the agent worked, at a point that cannot be repeated"
        ids = IdMap(task.public, context.public_context, "", context.agent_context)
        ids.others, self.has_played = context.others, True
        async with self._runs.rehearsal(task.task_id, [turn.params["message"] for turn in task.turns]) as run:
            prepare(run)
            if self._runs.outputs is not None:
                await self._runs.outputs.prepare(run, self._link.refused_at if self._env.is_supervised else 0)
            playing = asyncio.ensure_future(self._send_turns(task, ids, run, opened))
            missed = asyncio.ensure_future(_after_miss(run))
            try:
                limit, now = self._env.config.conversation.replay_timeout_s, self._env.clock.monotonic
                self._turn_began = now()
                while not (playing.done() or missed.done()) and (left_s := self._turn_began + limit - now()) > 0:
                    await asyncio.wait([playing, missed], timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
                failure = playing.result() if playing.done() else f"it did not end within {limit:g} s"
                # Only under the hook does the journal show that its background work had no effect.
                run.rehearsal.is_played = not (failure or run.rehearsal.miss) and self._env.is_supervised
            finally:  # also if the new run is no longer wanted
                missed.cancel()
                run.rehearsal.entries = ()
                if playing.cancel():
                    await self._cancel(run, ids.agent_task)
        if run.history is not None and run.history.sessions and not self._is_fork:
            self._process.sessions[task.task_id] = run.history.sessions
        context.agent_context = ids.agent_context
        if ids.agent_task:
            context.others[ids.public_task] = ids.agent_task
        self.missed = run.rehearsal.missed.is_set()
        # The recordings of a task that failed or was cancelled end early, and so did the original's memory of it.
        return run.rehearsal.miss or failure if task.state in _FULLY_RECORDED_STATES else ""

    async def _send_turns(self, task: TaskTurns, ids: IdMap, run: Run, opened: str) -> str:
        part_ids = PartIds(task.questions, self._env.config.record.rules().masks)
        again, differs = TaskTurns(task.task_id), False
        await self._offer_server_ids(run)
        first_id = ids.others.get(ids.public_task, "") if task.follows else ""
        if task.has_chosen_id and not first_id:
            question = Question("GetTask", in_tenant(self._tenant, id=ids.public_task), self._headers)
            first_id = id_for_run(ids.public_task, (await query_local_agent(self._link, question)).answer)
        for turn in task.turns:
            if self._process.id and self._process is not self._agent.process:
                raise AgentUnavailable("it has been restarted")
            params = followup_message(turn.params, ids, _FIRST_ATTEMPT) | (
                {"tenant": self._tenant} if self._tenant else {}
            )
            params = as_opening(params, opened) if turn is task.turns[0] else params
            if first_id:
                params["message"].setdefault("taskId", first_id)
            delivery, events = self._agent.workers.expect(run), list[Json]()
            params, headers = part_ids.to_agent(params), tagged(self._headers, run.token, rerun=True)
            unary = unary_message(params, turn.params) if turn.params.get("unary", task.is_unary) else None
            try:
                status = await self._send(params, unary, ids, headers, events)
            except AgentError as error:
                if delivery.is_refused:
                    raise AgentUnavailable("its message has reached another worker") from error
                if isinstance(error, AgentUnavailable) and self._env.is_supervised and not ids.agent_task:
                    raise
                return f"the agent did not run it: {error}"
            self._process.has_warmed_up |= run.rehearsal.has_warmed_up
            part_ids.to_public({"statusUpdate": {"status": status}})
            state, wanted = status.get("state"), task.state if turn is task.turns[-1] else INPUT_REQUIRED
            if state != wanted or run.rehearsal.missed.is_set():
                return f"a turn ended in {state} instead of {wanted}"
            if opened and "contextId" not in params["message"] and {*map(context_id_of, events)} - {"", opened}:
                return "the agent has opened another conversation"
            differs |= not again.repeats(turn, events)
            self._turn_began = self._env.clock.monotonic()
            self._agent.activity.note()
            self._on_turn()
        unused = run.history.unused.values() if run.history is not None else ()
        if differs and (self._process.has_warmed_up or has_read(unused)):
            return "the agent's caches were filled at another time, and it gave another answer"
        return ""

    async def _offer_server_ids(self, run: Run) -> None:
        """Gives a task the id that its effects had, if the agent has no such task. A later turn may use it."""
        if self._runs.server_ids is not None and not self._is_fork:
            ids = await self._runs.server_ids(run)
            with suppress(AgentError):
                found = [await self._link.get(each, self._headers, tenant=self._tenant) for each in ids.values()]
                run.server_ids = {} if any(found) else ids

    async def _send(
        self, params: Json, unary: Json | None, ids: IdMap, headers: Mapping[str, str], events: list[Json]
    ) -> Json:
        """Sends one message, collects its events, and returns the status in which its turn ends.

        Raises:
            AgentError: the agent refused the message, or lost its task.
        """
        link, turn, status, named = self._link, TurnEnd(has_task=bool(ids.agent_task)), Json(), False
        agent_run, has_replied = await link.start(params, headers, unary), False
        reader = TurnReader(agent_run, turn)
        try:
            while not reader.done:
                if (batch := await reader.read()) is None:
                    if final_of(turn.release(closed=False) or {}) is False:
                        continue
                    break
                for event in batch:
                    has_replied |= "message" in event
                    if not (named or "message" in event):
                        ids.agent_task = task_id_of(event) or ids.agent_task
                        ids.agent_context, named = context_id_of(event) or ids.agent_context, True
                    if status.get("state") not in TERMINAL_STATES:
                        status = status_of(event) or status
                events += batch
                turn.feed(batch)
        finally:
            await reader.close()
        if has_replied and not named:
            return {"state": COMPLETED}
        while status.get("state") not in (*ENDS_STREAM, AUTH_REQUIRED):
            end = agent_run.end
            if end is not None and end.kind is EndKind.REFUSED:
                raise AgentUnavailable("it cannot be reached")
            if end is not None and end.kind is EndKind.CLEAN and turn.looks_complete:
                return {"state": COMPLETED}
            stored = (
                await link.get(ids.agent_task, headers, tenant=self._tenant) if named and ids.agent_task else None
            )
            if stored is None:
                raise AgentError(f"its request ended as {end.kind if end else EndKind.CLOSED}")
            status, events[:] = stored.get("status") or {}, [{"task": stored}]
            await asyncio.sleep(self._env.config.agent.poll_interval_ms / 1000)
        return status

    async def _cancel(self, run: Run, agent_task: str) -> None:
        """Stops a hidden run, and keeps its later calls from being taken for another run's."""
        self._runs.add_zombie(Zombie(run.task, run.token, run.messages(), agent_task, self._headers, self._tenant))
        with suppress(AgentError, TimeoutError):
            async with fair_timeout(AGENT_QUERY_TIMEOUT_S):
                if agent_task:
                    await self._link.cancel(agent_task, self._headers, tenant=self._tenant)


async def _after_miss(run: Run) -> None:
    await run.rehearsal.missed.wait()
    await asyncio.sleep(AFTER_MISS_S)
