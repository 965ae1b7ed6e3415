"""Journals one stream of the agent, and reports its progress as inputs of the run machine."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from copy import deepcopy

from bridge.a2a.protocol.dialect import (
    CANCELED,
    COMPLETED,
    INPUT_REQUIRED,
    SUBMITTED,
    TERMINAL_STATES,
    context_id_of,
    final_of,
    state_of,
    status_of,
    task_id_of,
)
from bridge.a2a.reconciliation.stored_task import take_status_message
from bridge.a2a.turns.overlap import OverlapFilter
from bridge.a2a.turns.side_response import mark_working
from bridge.a2a.turns.turn_end import INTERIM, TurnEnd, closing_event
from bridge.lifecycle.states import State
from bridge.run import inputs as on
from bridge.run.state import Close, StreamEnd, TurnShape
from sidecar.base.errors import (
    AgentError,
    AgentLacksOperation,
    AgentRefuses,
    AgentRejects,
    AgentTooLarge,
    AgentUnavailable,
)
from sidecar.base.ports import AgentRun, EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import TaskAgentClient
from sidecar.runtime.execution.follow_ups import LATE_EVENTS_S, FollowUps
from sidecar.runtime.execution.output import TaskOutput
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.execution.turns import ConversationCheck, TurnReader, completes
from sidecar.runtime.journals.views import FINISHED_BYTES_MAX

_CLOSES = {
    EndKind.CLEAN: Close.CLEAN,
    EndKind.BROKEN: Close.BROKEN,
    EndKind.REFUSED: Close.UNREACHABLE,
    EndKind.TOO_LARGE: Close.TOO_LARGE,
}
_READ_ERRORS: dict[type[AgentError], on.ReadError] = {
    AgentUnavailable: on.ReadError.UNAVAILABLE,
    AgentRefuses: on.ReadError.REFUSED,
    AgentTooLarge: on.ReadError.TOO_LARGE,
    AgentLacksOperation: on.ReadError.UNSUPPORTED,
    AgentRejects: on.ReadError.UNSUPPORTED,
}
_SPENT = (on.ReadError.REFUSED, on.ReadError.UNSUPPORTED)
"""How a read fails whose credentials were good for one request only."""


def read_error(error: AgentError) -> on.ReadError:
    """Classifies a failed GetTask."""
    return _READ_ERRORS.get(type(error), on.ReadError.OTHER)


class TurnStream:
    """The response to one message or subscription.

    Args:
        overlap: for a subscription, finds the events that the Task read before it may have contained.
        conversation: completes its checks before the turn's end is journalled.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment,  run: AgentRun, overlap: OverlapFilter | None, *, relay: Relay,
        client: TaskAgentClient, output: TaskOutput, follow_ups: FollowUps,
        conversation: ConversationCheck | None, background: BackgroundTasks,
    ) -> None:  # fmt: skip
        self._env, self._run, self._overlap, self._relay = env, run, overlap, relay
        self._client, self._output, self._follow_ups = client, output, follow_ups
        self._conversation, self._background, self._journal = conversation, background, relay.journal
        agent_task = "" if overlap is None else relay.ids.agent_task
        self._turn = TurnEnd(
            has_task=relay.run.shown.begun, public_task=relay.ids.public_task, agent_task=agent_task
        )
        self._reader = TurnReader(run, self._turn)
        self._ready: list[Json] = []  # events that can be journalled now
        self.final_event: Json | None = None  # the event that ends the turn, until ``finish`` journals it
        self._has_written = self._close_seen = False
        self._tap = client.tap if overlap is None else None

    @property
    def subscribed(self) -> bool:
        """Whether it is a subscription."""
        return self._overlap is not None

    @property
    def server_is_alive(self) -> bool:
        """Whether the process that served the stream provably still runs."""
        return self._run.end is not None and self._run.end.server_is_alive()

    @property
    def proxied(self) -> bool:
        """Whether the response came through a proxy that declared itself."""
        return self._run.end is not None and self._run.end.proxied

    def close(self) -> None:
        """Closes the connection, unless nothing more is read from it anyway."""
        if not self._reader.done:
            self._background.start(self._run.close())

    async def read(self) -> on.Input:
        """Journals the next events, up to the one that ends the turn."""
        relay, reader, turn = self._relay, self._reader, self._turn
        await self._make_room()
        while not reader.done and not self._ready and self.final_event is None:
            await self._receive()
        if not self._ready and self.final_event is None and self._closed_at_question():
            self.final_event, self._close_seen = closing_event(relay.ids.agent_task), True
        if self.final_event is not None:
            if self.final_event.get(INTERIM):
                return await self.finish(read_task=False)
            if turn.dropped:
                self._env.observer.count("events_after_terminal", turn.dropped)
            # The clients of a fork or a re-run may have a Task, although the agent has only replied.
            has_task = turn.has_task and bool(relay.ids.agent_task or "message" not in self.final_event)
            if self._is_first_response and turn.has_result and self._client.has_credentials:
                has_task = has_task and self._tap is not None and self._tap.has_unparsed  # no read with those
            return on.TurnEnding(turn.has_result, has_task, state_of(self.final_event) == CANCELED)
        if not self._ready:
            if self._has_written:
                self._release()
            if self._tap is not None:
                self._tap.stop()
            return relay.outcome or on.StreamEnded(self._end())
        self._client.note_output()
        entries_before = relay.entry_count
        await self._append_ready()
        self._release()
        return self._outcome() or on.Events(relay.entry_count > entries_before)

    async def finish(self, *, read_task: bool) -> on.Input:
        """Journals the event that ends the turn, and with ``read_task`` what only the agent's stored Task has."""
        relay, last, handoff, entries_before = (
            self._relay,
            self.final_event,
            self._journal.handoff,
            self._relay.entry_count,
        )
        assert last is not None
        if self._conversation is not None and not handoff.cancel_pending:
            await self._conversation.before_end(self._task_of(last))
        # The end of a turn writes the whole Task, unless it is too large for its row.
        loads = read_task or handoff.output <= FINISHED_BYTES_MAX or not self._output.unloaded
        if loads:
            await self._output.reserve()
        if read_task:
            await self._append_ready()
            self._release()
        else:
            async with self._output.loaded(relay.run) if loads else nullcontext():
                self._ready.append(last)
                await self._append_ready()
        if read_task and not isinstance(relay.outcome, on.Misdirected):
            # Parsing the stored Task takes three copies of the output, so ours is loaded only afterwards.
            stored = await self._stored_task(last)
            if isinstance(stored, on.ResultUnread) and self._has_spent_credentials(stored):
                stored = None  # the client has the result that it would have had without a sidecar
            if isinstance(stored, on.ResultUnread):
                await self._name_task(last)
                return stored
            async with self._output.loaded(relay.run):
                await self._follow_ups.before_end([last], relay, stored)
                relay.take([last], stored)
        self.final_event = None
        self._release(ends_turn=relay.is_terminal or handoff.state is State.SUSPENDED)
        return self._outcome() or on.Events(relay.entry_count > entries_before)

    @property
    def _is_first_response(self) -> bool:
        """Whether it is the response to a client's own request, in the task's first run."""
        return self._tap is not None and self._tap.tries == 1 and self._journal.handoff.attempts == 1

    def _has_spent_credentials(self, unread: on.ResultUnread) -> bool:
        """Returns whether the agent has answered a message, and refuses a read with the same credentials."""
        if self._is_first_response:
            return unread.error in _SPENT
        return unread.error is on.ReadError.REFUSED and unread.has_result and not self.subscribed

    def _release(self, *, ends_turn: bool = False) -> None:
        """Lets the client have the frames whose events have been written."""
        relay, tap = self._relay, self._tap
        self._client.note_run_id(relay.ids)
        if tap is not None and tap.is_open and relay.is_verbatim:
            has_all = not self._turn.holds and self.final_event is None
            tap.release(relay.positions, self._journal.handoff.tip.seq, has_all=has_all, ends_turn=ends_turn)
        elif tap is not None and tap.is_open:
            tap.close()
        relay.positions = {}

    async def _receive(self) -> None:
        reader, turn = self._reader, self._turn
        batch = await reader.read()
        await self._client.name_task(self._relay, batch or ())
        if self._tap is not None and self._tap.has_event_ids:
            self._relay.note_stream("has_event_ids")
        if self._tap is not None and self._tap.has_unparsed:
            self._relay.note_stream("unparsed")
        taken = batch if batch is None or self._overlap is None else batch[: self._overlap.safe(batch)]
        self._ready = turn.feed(taken or ())
        if len(taken or ()) < len(batch or ()):
            await reader.close()
        elif turn.holds:
            await reader.peek_for_end()
        if batch is None or reader.done:
            held = turn.release(closed=reader.closed)
            if held is not None and self._is_interim(held):
                self._ready.append(held)
            else:
                self.final_event = held
        (batch or []).clear()  # it may be large, and each generator between here and the agent refers to it

    def _is_interim(self, event: Json) -> bool:
        """Returns whether an event is an interim input-required, or a Task that follows one in that state."""
        if "task" in event:
            return state_of(event) == INPUT_REQUIRED and self._relay.run.at_interim_question
        return final_of(event) is False

    def _closed_at_question(self) -> bool:
        """Returns whether the agent has no more events after an interim input-required."""
        end, relay = self._run.end, self._relay
        if self._close_seen or end is None or relay.outcome or self._journal.handoff.state is not State.RUNNING:
            return False
        has_no_stream = self.subscribed and end.error is not None and not end.busy
        return (end.kind is EndKind.CLEAN or has_no_stream) and relay.run.at_interim_question

    async def _append_ready(self) -> None:
        ready, self._ready, self._has_written = self._ready, [], True
        if ready:
            await self._follow_ups.before_end(ready, self._relay)
            await self._output.take(self._relay.run, ready, self._relay.take)

    def keep_result(self) -> None:
        """Carries out ``KeepResult``."""
        if (last := self.final_event) is not None and "message" in (status_of(last) or ()):
            self._relay.take([mark_working(last)])

    def _task_of(self, event: Json) -> str:
        """Returns the agent's id of an event's task. An event without a context may have a made-up one."""
        named, known = task_id_of(event), self._relay.ids.agent_task
        return (named or known) if context_id_of(event) else (known or named)

    async def _stored_task(self, last: Json) -> Json | on.ResultUnread | None:
        """Returns the agent's Task if it shows the end of the turn; None if ``last`` is that Task."""
        ids, has_result, state = self._relay.ids, self._turn.has_result, state_of(last) or COMPLETED
        agent_task = self._task_of(last)
        handoff = self._journal.handoff
        asked = handoff.inputs[-1] if handoff.inputs else handoff.dispatched["intent"]["inputs"]
        is_whole = has_result and "task" in last and "historyLength" not in (asked.get("configuration") or ())
        if not agent_task or is_whole:
            return None
        try:
            # The history grows with each turn, and is not used while answers are replayed.
            stored = await self._client.get(agent_task, history=not self._relay.run.has_answer_to(last))
        except AgentError as error:
            return self._unread(last, read_error(error), error.message)
        if stored is None or stored.get("id", agent_task) != agent_task or not ids.may_name(stored):
            return self._unread(last, on.ReadError.MISSING, "GetTask: the agent does not know the task")
        stored_state = state_of({"task": stored}) if "status" in stored else ""
        if stored_state == state:
            take_status_message(last, stored, has_result=has_result)
            return stored
        if stored_state in TERMINAL_STATES and state == COMPLETED:  # the first terminal state stands
            return {**stored, "status": {"state": state}}
        if not stored_state:
            return self._unread(last, on.ReadError.UNSUPPORTED, "GetTask: the answer is not a Task")
        is_untouched = stored_state == SUBMITTED and not stored.get("artifacts")
        lag = on.ReadError.UNTOUCHED if is_untouched else on.ReadError.LAGGING
        return self._unread(last, lag, f"GetTask: the Task is still {stored_state}")

    def _unread(self, last: Json, error: on.ReadError, detail: str) -> on.ResultUnread:
        is_alive = self._run.end is not None and self._run.end.peer_is_alive()
        return on.ResultUnread(error, detail, completes(last), self._turn.has_result, is_alive)

    async def _name_task(self, last: Json) -> None:
        """Names a task whose only event is held back, for clients and the next owner."""
        if completes(last) and not self._relay.ids.agent_task:
            working = mark_working(deepcopy(last))
            (status_of(working) or {}).pop("message", None)
            await self._output.take(self._relay.run, [working], self._relay.take)
            self._relay.positions = {}

    async def _make_room(self) -> None:
        """Waits until the store and the memory budget can take the next events."""
        if self._has_written:
            await self._journal.room()
            self._output.free_memory(self._relay.run)

    def _outcome(self) -> on.Input | None:
        """Returns the relay's outcome. With one, the rest of the stream is of no use."""
        outcome = self._relay.outcome
        if outcome is not None and not self._reader.done:
            self._reader.done = True
            self._background.start(self._run.close() if isinstance(outcome, on.Misdirected) else self._drain())
        return outcome

    async def _drain(self) -> None:
        """Reads the stream to its end for a limited time, so that its connection can be reused."""
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(LATE_EVENTS_S):
                    async for batch in self._reader.rest():
                        self._env.observer.count("events_after_terminal", len(batch))
        finally:
            await self._run.close()

    def _end(self) -> StreamEnd:
        end, turn = self._run.end or RunEnd(EndKind.CLOSED), self._turn
        if self._reader.closed and end.kind is EndKind.CLOSED:
            end = RunEnd(EndKind.CLEAN)
        return StreamEnd(
            _CLOSES.get(end.kind, Close.FAILED),
            TurnShape(turn.has_result, turn.looks_complete, len(turn.artifact_ids)),
            error=self._client.error(end),
            agent_error=end.error,
            detail=end.detail,
            busy=end.busy,
            retry_after_ms=int(end.retry_after_s * 1000),
            refuses_caller=end.needs_client,
        )
