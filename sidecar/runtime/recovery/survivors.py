"""Counts the runs at this agent that no driver follows, so that the limit holds for them too.

These are the runs of an earlier sidecar process, and those that the agent continues after a cancel, a review or
the loss of a fence.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from bridge.a2a.protocol.dialect import ENDS_STREAM, state_of
from bridge.a2a.task.journal_fold import message_of
from bridge.calls.services.children import result_of, task_with_message
from bridge.errors import BridgeError
from bridge.journal import Fence, Kind
from bridge.jsontext import objects_in, parse, write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.queue import label
from bridge.lifecycle.states import State
from sidecar.base.errors import AgentError, AgentLacksOperation, StoreUnavailable
from sidecar.base.ports import KeyValue, Readiness, WorkScan
from sidecar.base.records import HandoffRow
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.agent_state.inquiries import in_tenant
from sidecar.runtime.agent_state.local_agent import AgentProcess, LocalAgent
from sidecar.runtime.agent_state.openings import Opening
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.calls import StoredHeaders
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.scheduling.scheduler import AgentSlots
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)

CHECK_S = 0.2
SILENT_MS = 100
AGENT_TIMEOUT_S = 2.0
UNSEEN_MS = 10_000
"""How long a run that no driver will follow counts while the agent does not show it, unless it is sure to."""
LISTED = 100


class SurvivorStore(WorkScan, KeyValue, Readiness, Protocol):
    """The store operations that ``Survivors`` uses."""


@dataclass(slots=True)
class _Survivor:
    """A run at the local agent.

    Attributes:
        agent_task: the agent's id for it, or "".
        fence: under which it was bound; None if no driver will follow it again. It then has a slot of its own,
            beside that of a re-run.
        since_ms: when it was found or, without an id, sent.
        seen_ms: when the agent last said that it works.
        opening: its request, while that is open and has had no event.
        process: the agent process that has its message, if that is certain and the run can be expected to get a
            task. While that process lists tasks but not this one, the run has sent no event, and is at work.
    """

    handoff: Handoff
    agent_task: str
    fence: Fence | None
    since_ms: int
    seen_ms: int = 0
    opening: Opening | None = None
    process: AgentProcess | None = None
    is_logged: bool = False


class Survivors:
    """Holds a slot for each such run, until this sidecar follows it or the agent has finished it."""

    def __init__(
        self, env: Environment, lease: OwnLease, agent: LocalAgent, store: SurvivorStore, slots: AgentSlots,
        credentials: ClientCredentials,
    ) -> None:  # fmt: skip
        self._env, self._lease, self._agent = env, lease, agent
        self._store, self._slots, self._credentials = store, slots, credentials
        self._runs: dict[str, _Survivor] = {}
        self._stored: list[list[str]] = []
        self._checked_at = 0.0

    def add_given_up(self, handoff: Handoff, agent_task: str) -> None:
        """Counts a run that its task has left behind, until the agent says that it has ended."""
        if self._env.config.max_running and agent_task:
            self._hold(_Survivor(handoff, agent_task, None, self._env.clock.wall_ms()))

    def add_superseded(self, handoff: Handoff, agent_task: str, fence: Fence) -> None:
        """Keeps the slot of a run whose owner has lost its fence, for as long as the agent is at work on it."""
        if (agent_task or not self._env.config.max_running) and self._slots.join(handoff.task_id, self):
            self._runs[handoff.task_id] = _Survivor(handoff, agent_task, fence, self._env.clock.wall_ms())

    def add_unnamed(self, handoff: Handoff, opening: Opening) -> None:
        """Counts a run that was left before its first event. No owner can reattach to it."""
        calls, group = handoff.calls, self._slots.group_label()
        if calls is not None and (calls.waits_for(group) or calls.waits_beyond(group)):
            opening.is_kept = False  # its child may need the slot
            return
        process = None if self._agent.openings.agent_replies else self._agent.process
        now_ms, kept = self._env.clock.wall_ms(), opening if opening.is_kept else None
        self._hold(_Survivor(handoff, opening.agent_task, None, now_ms, opening=kept, process=process))

    async def count(self, peers: PeerDirectory) -> None:
        """Finds the runs at the first call, and later frees the slots of those that are over.

        Raises:
            StoreError: the journals cannot be read.
        """
        now, config = self._env.clock.monotonic(), self._env.config
        if not self._slots.is_counted:
            with suppress(StoreUnavailable):  # a host whose peer stays away must still take that one's tasks over
                await self._store.wait_started()  # in a pair, the other host stores this one's tasks
            self._stored = parse((await self._store.get_value(self._value_name) or "[]").encode())
            living = {each.session for each in await peers.live_sessions()}
            for row in await self._store.handoffs_at_work():
                with suppress(BridgeError):  # the sweep reports a journal that cannot be read
                    await self._find(row, is_orphan=row.released or row.owner not in living)
            await self._load_given_up()
            self._slots.finish_count()
        elif now - self._checked_at >= CHECK_S:
            self._checked_at, runs = now, [*self._runs.items()]
            alive = await asyncio.gather(*(self._is_unfollowed(run) for _, run in runs))
            oldest_ms = self._env.clock.wall_ms() - 1000 * config.agent.progress_limit_s
            for (name, run), is_alive in zip(runs, alive, strict=True):
                if self._runs[name] is run and (not is_alive or run.since_ms < oldest_ms):
                    del self._runs[name]
                    self._slots.release(name, self)
                    if run.opening is not None:
                        await run.opening.abandon()
            await self._store_given_up()

    def _hold(self, run: _Survivor) -> None:
        name = run.handoff.task_id if run.fence else f"{run.handoff.task_id} {run.agent_task or run.since_ms}"
        self._runs[name] = run
        self._slots.take(name, run.handoff.context, self)

    @property
    def _outlives_sidecar(self) -> bool:
        return bool(self._env.config.agent.url or not self._env.config.has_keeper)

    async def _find(self, row: HandoffRow, *, is_orphan: bool) -> None:
        handoff, found = Handoff.absent(row.task), None
        if row.owner == self._lease.session and not row.released:
            return
        async for entry in entries_of(self._store, row.task):
            attempts = handoff.attempts
            handoff.apply(entry, trusted=True)
            if entry.kind is Kind.BOUND and handoff.binding.endpoint == self._agent.endpoint:
                found = _Survivor(handoff, handoff.binding.task, entry.fence, entry.at)
            elif handoff.attempts < attempts and found is not None and found.fence == entry.fence:
                found = None  # it was never sent
        if handoff.dispatched.get("group") != self._lease.group or handoff.terminal is not None:
            return
        if handoff.attempts and (is_orphan or (found and found.fence and row.owner == found.fence.session)):
            self._slots.keep_for(row.task, handoff.context)
        if found is None or not self._outlives_sidecar:
            return
        if found.agent_task:
            found.since_ms = self._env.clock.wall_ms()
        elif self._env.config.max_running:
            found.fence = None
            if [row.task, ""] in self._stored:
                found.process = await self._process_since(found.since_ms)
        if await self._is_unfollowed(found):
            self._hold(found)

    async def _process_since(self, since_ms: int) -> AgentProcess | None:
        """Returns the agent's process if it is provably older than a message."""
        age_s = max(CHECK_S, (self._env.clock.wall_ms() - since_ms) / 1000)
        return self._agent.process if await self._agent.link.listeners(age_s) else None

    # --- a stored value lists the runs that were given up, and the silent ones that were sent --------------------

    @property
    def _value_name(self) -> str:
        return f"given-up runs {label(self._agent.endpoint)}"

    async def _load_given_up(self) -> None:
        for task, agent_task in self._stored if self._outlives_sidecar else ():
            if entries := [each async for each in entries_of(self._store, task)]:
                with suppress(BridgeError):
                    handoff = Handoff.fold(task, entries)
                    self.add_given_up(handoff, agent_task)
                    if not agent_task and (handoff.terminal or handoff.review):  # ``_find`` has had the others
                        sent_ms = max(each.at for each in entries if each.kind is Kind.BOUND)
                        self._hold(
                            _Survivor(handoff, "", None, sent_ms, process=await self._process_since(sent_ms))
                        )

    async def _store_given_up(self) -> None:
        begun = (run for run in self._runs.values() if (run.seen_ms or run.process) and not run.fence)
        runs = [[run.handoff.task_id, run.agent_task] for run in begun]
        runs += ([task, ""] for task in self._agent.openings.silent(self._env.clock.wall_ms() - SILENT_MS))
        if runs != self._stored:
            await self._store.put_value(self._value_name, write(runs).decode())
            self._stored = runs

    # --- asking the agent -------------------------------------------------------------------------------------

    async def _is_unfollowed(self, run: _Survivor) -> bool:
        """Returns whether a run may be at work although no driver of this process holds its slot."""
        if (opening := run.opening) is not None:
            if not opening.first.done():
                return True
            run.agent_task, run.opening, run.seen_ms = opening.agent_task, None, self._env.clock.wall_ms()
            await opening.abandon()
            if opening.is_over:
                return False
        if run.fence is None:
            return await self._is_working(run) is not False
        row = await self._store.handoff_row(run.handoff.task_id)
        if row is None:
            return False
        if row.owner == self._lease.session and row.state == State.RUNNING:
            return not self._slots.has_other_holder(row.task, self)  # its driver may start well after the claim
        if row.state == State.RUNNING and row.voter.tip.fence == run.fence:
            return True  # the sweep has yet to claim it
        is_working = bool(run.agent_task) and await self._is_working(run)
        return row.state == State.RUNNING and self._agent.link.ready if is_working is None else is_working

    async def _is_working(self, run: _Survivor) -> bool | None:
        """Asks the agent about a run. Returns None if it does not tell, while the run may still be at work."""
        link, headers = self._agent.link, StoredHeaders(self._credentials, run.handoff).headers()
        tenant = run.handoff.dispatched["key"]["tenant"]
        with suppress(AgentError, TimeoutError):
            async with fair_timeout(AGENT_TIMEOUT_S):
                if not run.agent_task:
                    listing = await link.call("ListTasks", in_tenant(tenant, pageSize=LISTED), headers)
                    message = message_of(run.handoff.dispatched) or {}
                    run.agent_task = task_with_message(listing, message.get("messageId", ""))
                    shows_messages = all(
                        each.get("history") for each in objects_in(result_of(listing).get("tasks"))
                    )
                    if not run.agent_task and shows_messages and run.process is self._agent.process:
                        self._note_silent(run)
                        return True
                if run.agent_task:
                    task = None
                    with suppress(AgentLacksOperation):
                        task = await link.get(run.agent_task, headers, tenant=tenant)
                    if is_working := task is not None and state_of({"task": task}) not in ENDS_STREAM:
                        run.seen_ms = self._env.clock.wall_ms()
                    return is_working
        is_recent = self._env.clock.wall_ms() - max(run.since_ms, run.seen_ms) < UNSEEN_MS
        return None if run.fence or is_recent else False

    def _note_silent(self, run: _Survivor) -> None:
        run.seen_ms, task = self._env.clock.wall_ms(), run.handoff.task_id
        if not run.is_logged and run.seen_ms - run.since_ms > UNSEEN_MS:
            run.is_logged = True
            log.warning(
                "task %s: an earlier run has sent no event. It keeps its slot until the agent lists it as ended "
                "or is restarted, or for agent.progress_limit_s", task, extra={"task": task, "fence": 0},
            )  # fmt: skip
