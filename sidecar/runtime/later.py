"""Forwarding of later messages to a running task, on a request separate from the stream being followed.

The agent answers either within the run or with another task of its own, whose events the relay also journals. Each
message is delivered once, and the run's end is held back briefly while an answer may be starting.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress

from bridge.a2a.aside import Aside
from bridge.a2a.dialect import ENDS_STREAM, state_of
from bridge.a2a.shown import tells_of
from sidecar.ports import AgentRun
from sidecar.records import Json
from sidecar.runtime.asides import Asides
from sidecar.runtime.endings import LATE_EVENTS_S, Endings
from sidecar.runtime.onbehalf import OnBehalf
from sidecar.runtime.owned import OwnedJournal
from sidecar.runtime.relay import Relay
from sidecar.runtime.requests import Ask, Request

LOOK_S = 1.0
ANSWER_BEGINS_S = 1.0


class LaterMessages:
    """Forwards the later messages of one handoff.

    Args:
        agent: calls the agent with the client's credentials.
        journal: the handoff's journal, owned by this session.
        endings: records a message that the agent refuses.
        asides: holds the background tasks.
    """

    def __init__(self, agent: OnBehalf, journal: OwnedJournal, endings: Endings, asides: Asides) -> None:
        self._agent, self._journal, self._endings, self._asides = agent, journal, endings, asides
        self._forwarded: set[int] = set()
        self._unanswered: set[asyncio.Event] = set()
        self._given: list[Json] = []

    def owed_to(self, relay: Relay) -> list[Request]:
        """Returns the client's unprompted messages that a new run must be sent again, oldest first."""
        self._given = []
        return [Request(Ask.FOLLOW, body, unasked=True) for body in relay.run.shown.unasked]

    async def forward(self, request: Request, relay: Relay, message: Callable[[Request], Awaitable[Json]]) -> None:
        """Sends one message to the agent and journals the answer."""
        if any(each is request.input for each in self._given):
            return  # it arrived while this run was starting, and was also queued for replay
        self._given.append(request.input)
        self._forwarded.add(request.position)
        aside, answered = relay.beside(), asyncio.Event()
        earlier = [*self._unanswered] if request.unasked else []  # concurrent replays must keep their order
        self._unanswered.add(answered)
        try:
            await _begin(earlier)
            if earlier and (relay.over or relay.suspended):
                return  # the run has ended, or would mistake this message for an answer
            agent_run = await self._agent.start(await message(request), request)
            reading = self._asides.start(_read(agent_run, relay, aside, answered))
            await self._read_out(reading, relay)
        finally:
            answered.set()
            self._unanswered.discard(answered)
        await agent_run.close()
        end, waited_for = agent_run.end, not request.unasked and not relay.over
        if waited_for and end is not None and (end.error is not None or end.response is not None):
            self._endings.refuse_input(relay, request, self._endings.error(end), "")

    async def begun(self, batch: Sequence[Json]) -> None:
        """If the batch may end the run, waits briefly for the answers to forwarded messages to start."""
        if self._unanswered and _may_end(batch):
            await _begin([*self._unanswered])

    async def _read_out(self, reading: asyncio.Task[None], relay: Relay) -> None:
        while not (reading.done() or relay.over or self._journal.lost.is_set()):
            await asyncio.wait([reading], timeout=LOOK_S)
        await asyncio.wait([reading], timeout=LATE_EVENTS_S)

    def unheard(self, task: Json, due: Mapping[int, Json]) -> list[Request]:
        """Returns the due messages that the agent's Task does not show: the last owner may not have sent them."""
        return [
            Request(Ask.FOLLOW, body, {}, position)
            for position, body in due.items()
            if position not in self._forwarded and not tells_of(task, body)
        ]


def may_hear(relay: Relay, request: Request) -> bool:
    """Returns whether a later message can be sent to the run now."""
    # Without the agent's task id, the message would start another task. A run that is still repeating an earlier
    # one would mistake the message for a recorded answer.
    if not relay.ids.agent_task or relay.run.recalls:
        return False
    # A replayed unprompted message answers no question, so the run must not be waiting for an answer.
    return not request.unasked or (relay.heard > 0 and not relay.settled)


async def _begin(answers: Sequence[asyncio.Event]) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWER_BEGINS_S):
            for each in answers:
                await each.wait()


async def _read(agent_run: AgentRun, relay: Relay, aside: Aside, answered: asyncio.Event) -> None:
    try:
        async for batch in agent_run.batches():
            relay.take_aside(aside, batch)
            answered.set()
    finally:
        answered.set()


def _may_end(batch: Sequence[Json]) -> bool:
    try:
        return any(state_of(event) in ENDS_STREAM for event in batch)
    except (AttributeError, TypeError):  # not an A2A event: the relay drops it
        return True
