"""Gives an agent the earlier turns of a conversation that it has lost (``conversation.restore``).

Earlier turns are those of the caller's earlier tasks in the context, and the task's own up to its last answer. A
transcript puts all of them before the message. A replay rehearses each earlier task (see ``rehearsal``); the
task's own turns are repeated by the ordinary re-run, which may then use only recorded calls.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple
from uuid import uuid4

from bridge.a2a.protocol.dialect import ENDS_STREAM
from bridge.a2a.reconciliation.notices import REPLAY, TRANSCRIPT
from bridge.a2a.turns.conversation import TaskTurns, Transcript, with_transcript
from bridge.run.state import Request
from sidecar.errors import StoreError
from sidecar.ports import AgentLink, EntryReader
from sidecar.records import Json, TaskView
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.rehearsal import Rehearsal
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.journal import OwnedJournal, entries_of
from sidecar.runtime.lookups import RESTORED_TASKS_MAX, ContextLookup
from sidecar.runtime.runs import Runs

log = logging.getLogger(__name__)


class EarlierTasks(NamedTuple):
    """The other tasks of a context.

    Attributes:
        views: the newest ones that belong to this task's creator.
        lost: why the agent lacks them, for the ``/forgotten`` notice; "" if it has them.
    """

    views: Sequence[TaskView] = ()
    lost: str = ""


class ConversationRestorer:
    """Restores the conversation for each new run of one task.

    Args:
        journal: the task's journal, owned by this session.

    Attributes:
        obstacle: why the next run must get a transcript and no replay, or "".
    """

    def __init__(
        self, env: Environment, link: AgentLink, runs: Runs, store: EntryReader, lookup: ContextLookup,
        journal: OwnedJournal,
    ) -> None:  # fmt: skip
        self._env, self._link, self._runs = env, link, runs
        self._store, self._lookup = store, lookup
        self._journal, self._options = journal, env.config.conversation
        self._transcript = self.obstacle = ""
        self._failure = ""  # why a replay has failed after the agent was sent some of its turns

    async def restore(self, relay: Relay, earlier: EarlierTasks, headers: Callable[[], Mapping[str, str]]) -> None:
        """Restores what a new run's agent lacks, or else marks the loss.

        Args:
            relay: the relay of the run, whose first message has not been sent yet.
            earlier: the context's other tasks.
            headers: returns the client's headers, with which the agent is called.
        """
        self._transcript, restoration = "", None
        if self._env.config.restores and (earlier.lost or self._last_answer(relay)):
            try:
                restoration = await self._restore(
                    relay, earlier, Rehearsal(self._env, self._link, self._runs, relay, headers())
                )
            except StoreError as error:
                template = "task %s: cannot read its earlier turns: %s"
                log.warning(template, self._journal.task_id, error, extra=self._journal.log_extra())
        if restoration is not None:
            relay.note_restored(restoration)
        elif earlier.lost:
            relay.note_forgotten(earlier.lost)

    def first_message_params(self, params: Json) -> Json:
        """Returns the run's first message, with the transcript if it needs one."""
        return with_transcript(params, self._transcript) if self._transcript else params

    def replays(self, relay: Relay, request: Request) -> bool:
        """Returns whether a request repeats one of the task's earlier turns, and so must make no live call."""
        if self._options.restore != REPLAY or request.position or self._last_answer(relay) is None:
            return False
        return relay.run.recalls

    def fall_back(self, failure: str) -> None:
        """Makes the next run use a transcript, because a repeated turn has failed."""
        self._failure = failure

    async def _restore(self, relay: Relay, earlier: EarlierTasks, rehearsal: Rehearsal) -> Json | None:
        tasks = await self._oldest_first(earlier.views)
        lost, complete = tasks if earlier.lost else [], len(earlier.views) < RESTORED_TASKS_MAX
        fallback = self._failure
        if self._options.restore == REPLAY and not fallback:
            fallback = self.obstacle or await self._replay_obstacle(lost, complete=complete or not lost)
            if not fallback:
                turns = await self._replay(relay, lost, rehearsal) + relay.run.unused_answers
                if not (fallback := self._failure):
                    return {"mode": REPLAY, "turns": turns} if turns else None
        if self._failure:
            # The agent's context ends in half a turn, on which some frameworks fail from then on.
            relay.ids.agent_context, lost = str(uuid4()), tasks
        restoration = await self._write_transcript(relay, lost, complete=complete or not lost)
        return restoration | {"fallback": fallback} if restoration and fallback else restoration

    async def _replay_obstacle(self, tasks: Sequence[str], *, complete: bool) -> str:
        """Returns why a replay cannot even be tried, or ""."""
        if not self._env.config.recording:
            return "the recording proxy is off"
        if not complete:
            return f"the context has {RESTORED_TASKS_MAX} tasks or more"
        # An agent that bypasses the proxy would make all its calls again, and nothing could stop it.
        if (calls := self._journal.handoff.calls) is not None and calls.sent:
            return ""
        for task in tasks:
            if (await self._turns(task)).recorded:
                return ""
        return "the earlier turns have no recorded calls"

    async def _replay(self, relay: Relay, tasks: Sequence[str], rehearsal: Rehearsal) -> int:
        """Rehearses the tasks, and returns the number of their turns. Sets ``_failure`` if one fails."""
        agent_has_turns = bool(relay.ids.others)
        turns, self._failure = await self._rehearse(tasks, rehearsal)
        if self._failure and rehearsal.missed and (agent_has_turns or not turns):
            # The agent may already have turns in this context: from before a takeover, or in a shared store.
            relay.ids.agent_context = str(uuid4())
            turns, self._failure = await self._rehearse(tasks, rehearsal)
        return turns

    async def _rehearse(self, tasks: Sequence[str], rehearsal: Rehearsal) -> tuple[int, str]:
        played = 0
        for task in tasks:
            turns = await self._turns(task)
            if failure := await rehearsal.play(turns):
                return played, f"task {task}: {failure}"
            played += len(turns.turns)
        return played, ""

    async def _write_transcript(self, relay: Relay, tasks: Sequence[str], *, complete: bool) -> Json | None:
        transcript, answer = Transcript(self._options.transcript_bytes_max), self._last_answer(relay)
        if answer is not None:
            own = (await self._turns(self._journal.task_id)).turns
            current = max(at for at, turn in enumerate(own) if turn.params == answer)
            transcript.add_older(reversed(own[:current]))
        for task in reversed(tasks):
            if not transcript.omits:
                transcript.add_older(reversed((await self._turns(task)).turns))
        if not transcript.turns:
            return None
        transcript.omits = transcript.omits or not complete
        self._transcript = transcript.text()
        if answer is not None:
            relay.run.begin_at_turn()
        return {"mode": TRANSCRIPT, "turns": transcript.turns} | ({"truncated": True} if transcript.omits else {})

    def _last_answer(self, relay: Relay) -> Json | None:
        """Returns the answer with which the task's current turn began, unless the agent resumes by itself."""
        # A fork repeats its own turns as any run does: they may go live, and a transcript matches no recording.
        is_plain = self._link.durable or not self._env.config.restores or self._journal.handoff.fork
        return None if is_plain else relay.run.shown.last_answer

    async def _oldest_first(self, views: Sequence[TaskView]) -> list[str]:
        """Returns the tasks that began before this one, except those that still run beside it."""
        own = self._journal.task_id
        done = [view.task_id for view in views if view.task_id != own and view.task_state in ENDS_STREAM]
        starts = {task: await self._lookup.accepted_at(task) for task in (*reversed(done), own)}
        ordered = sorted(starts, key=starts.__getitem__)
        return ordered[: ordered.index(own)]

    async def _turns(self, task: str) -> TaskTurns:
        turns = TaskTurns(task)
        async for entry in entries_of(self._store, task):
            turns.apply(entry)
        turns.end_turn()
        return turns
