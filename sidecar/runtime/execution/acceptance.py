"""The entries that the owner journals when the agent accepts a message, before any client sees the answer.

- New credentials of a later message become the task's own.
- An authenticated caller's context is reserved for that caller.
- A task that was made with credentials is marked as open if the agent shows it without them. Its clients may then
  change or omit their tokens even while the agent is down.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress

from bridge.a2a.auth.access import OPEN, Answer
from bridge.a2a.auth.credentials import required_by
from bridge.a2a.protocol.dialect import context_id_of, task_id_of
from bridge.calls.identity.attribution import untagged
from bridge.lifecycle import answered
from bridge.lifecycle.states import GIVEN_UP, State
from bridge.principals import is_authenticated
from sidecar.base.ports import AgentRun, RunEnd
from sidecar.base.records import Caller, Json, KeyRow
from sidecar.runtime.agent_state.contexts import reservation
from sidecar.runtime.agent_state.inquiries import Question, Reply, in_tenant, query_local_agent
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import DIGESTS, HEADERS, ClientCredentials
from sidecar.runtime.journals.journal import OwnedJournal

PROBE_WAIT_S = 0.5
"""How long the first event waits for a slow agent to say whether it is open."""

PROTECTED_S = 60.0
"""How long an agent that has refused a request without credentials is not sent another."""


class WatchedRun:
    """A run that calls ``on_accepted`` with its first event, before it yields that event."""

    def __init__(self, run: AgentRun, on_accepted: Callable[[Json], Awaitable[None]]) -> None:
        self._run, self._on_accepted = run, on_accepted

    @property
    def end(self) -> RunEnd | None:
        """How the run ended."""
        return self._run.end

    async def batches(self) -> AsyncIterator[list[Json]]:
        """Yields the run's batches."""
        first = True
        async with aclosing(self._run.batches()) as batches:  # type: ignore[type-var]
            async for batch in batches:
                if first and batch:
                    first = False
                    await self._on_accepted(batch[0])
                yield batch

    async def close(self) -> None:
        """Closes the run."""
        await self._run.close()


class Acceptance:
    """Journals the consequences of accepted messages for one task."""

    def __init__(
        self, env: Environment, agent: LocalAgent, credentials: ClientCredentials, journal: OwnedJournal,
        background: BackgroundTasks,
    ) -> None:  # fmt: skip
        self._env, self._agent, self._credentials = env, agent, credentials
        self._journal, self._background = journal, background
        self._caller = Caller.of(journal.handoff.dispatched)

    def watch_later_message(self, run: AgentRun, grant: answered.CredentialsInForce) -> AgentRun:
        """Returns the run of a message with new credentials, which journals a grant once it is accepted."""

        async def on_accepted(_: Json) -> None:
            self.record(grant)

        return WatchedRun(run, on_accepted)

    def watch_new_run(self, run: AgentRun, headers: Mapping[str, str]) -> AgentRun:
        """Returns the run of a first message that was sent with these headers."""
        if is_authenticated(self._caller.principal):
            return WatchedRun(run, self._reserve_context)
        if not self._may_be_open():
            return run

        async def on_accepted(event: Json) -> None:
            if agent_task := _id_or_empty(task_id_of, event):
                probe = self._background.start(self._probe(agent_task, headers))
                await asyncio.wait([probe], timeout=PROBE_WAIT_S)

        return WatchedRun(run, on_accepted)

    def record(self, record: answered.Record, keys: Sequence[KeyRow] = ()) -> bool:
        """Journals an ``answered`` entry. Returns False if the task has been given up or lost."""
        owned = self._journal.handoff.state not in GIVEN_UP and not self._journal.lost.is_set()
        if owned:
            self._journal.write([answered.draft(record)], keys=keys, may_wait=True)
        return owned

    async def _reserve_context(self, event: Json) -> None:
        if context := _id_or_empty(context_id_of, event):
            self.record(answered.ContextReserved(), [reservation(self._caller, context, self._journal.task_id)])

    def _may_be_open(self) -> bool:
        handoff = self._journal.handoff
        if self._env.config.auth.mode != "agent" or not handoff.dispatched.keys() & {HEADERS, DIGESTS}:
            return False
        if (
            self._env.clock.monotonic() < self._agent.protected_until
            or required_by(self._agent.link.card)
            or OPEN in handoff.grants
        ):
            return False
        owner = self._credentials.stored_credentials(handoff.dispatched)
        return owner is not None and bool(owner.exact)

    async def _probe(self, agent_task: str, headers: Mapping[str, str]) -> None:
        anonymous = await self._get(agent_task, {})
        if anonymous.answer is Answer.FOUND:
            self.record(answered.OpenToAll())
        elif anonymous.answer is Answer.REFUSED:
            self._agent.protected_until = self._env.clock.monotonic() + PROTECTED_S
        elif anonymous.answer is Answer.MISSING:
            self._background.start(self._probe_after_turn(agent_task, headers))

    async def _probe_after_turn(self, agent_task: str, headers: Mapping[str, str]) -> None:
        """Finds out whether the agent hides the task, or stores it late or never. That needs the credentials."""
        journal, refused_at = self._journal, self._agent.link.refused_at
        attempt = journal.handoff.attempts
        while journal.handoff.state is State.RUNNING:
            if not await journal.written(journal.committed + 1):
                return
        if journal.handoff.state in (State.COMPLETED, State.SUSPENDED):
            anonymous = own = await self._get(agent_task, {})
            if anonymous.answer is Answer.MISSING:
                own = await self._get(agent_task, headers)
            same_agent = (self._agent.link.refused_at, journal.handoff.attempts) == (refused_at, attempt)
            if (
                same_agent
                and anonymous.answer in (Answer.FOUND, Answer.MISSING)
                and _replies_match(anonymous, own)
            ):
                self.record(answered.OpenToAll())

    async def _get(self, agent_task: str, headers: Mapping[str, str]) -> Reply:
        params = in_tenant(self._caller.tenant, id=agent_task, historyLength=0)
        return await query_local_agent(self._agent.link, Question("GetTask", params, untagged(headers)))


def _replies_match(one: Reply, other: Reply) -> bool:
    return (one.answer, one.error.get("code")) == (other.answer, other.error.get("code"))


def _id_or_empty(id_of: Callable[[Json], str], event: Json) -> str:
    with suppress(AttributeError, KeyError, TypeError, ValueError):  # not an A2A event: the relay drops it
        return str(id_of(event))
    return ""
