"""Later messages for a run that is at work: its agent gets them beside the stream that is being followed.

What the agent says of one belongs to the run, and is seen there, or it is another task of the agent's, which the
relay takes in as well. This file must not know when a run is followed. The failures it prevents: a message that is
delivered twice, an answer that nobody reads, and a task that ends while its agent begins to answer.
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
    """Delivers them for one handoff.

    Args:
        agent: asked on behalf of the task's client.
        journal: the handoff's journal, owned by this session.
        endings: says that the agent refused one.
        asides: keeps what runs beside.
    """

    def __init__(self, agent: OnBehalf, journal: OwnedJournal, endings: Endings, asides: Asides) -> None:
        self._agent, self._journal, self._endings, self._asides = agent, journal, endings, asides
        self._forwarded: set[int] = set()
        self._unanswered: set[asyncio.Event] = set()
        self._given: list[Json] = []

    def owed_to(self, relay: Relay) -> list[Request]:
        """Another run begins: what it has to be told of what the client said unasked, oldest first."""
        self._given = []
        return [Request(Ask.FOLLOW, body, unasked=True) for body in relay.run.shown.unasked]

    async def forward(self, request: Request, relay: Relay, message: Callable[[Request], Awaitable[Json]]) -> None:
        """Send one to the agent, and read what it answers."""
        if any(each is request.input for each in self._given):
            return  # it came while this run began, and was owed to it as well
        self._given.append(request.input)
        self._forwarded.add(request.position)
        aside, answered = relay.beside(), asyncio.Event()
        earlier = [*self._unanswered] if request.unasked else []  # replays come all at once, and have an order
        self._unanswered.add(answered)
        try:
            await _begin(earlier)
            if earlier and (relay.over or relay.suspended):
                return  # it has ended meanwhile, or would take this for an answer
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
        """Before the run's end is taken: the agent may be about to answer a message within another task."""
        if self._unanswered and _may_end(batch):
            await _begin([*self._unanswered])

    async def _read_out(self, reading: asyncio.Task[None], relay: Relay) -> None:
        while not (reading.done() or relay.over or self._journal.lost.is_set()):
            await asyncio.wait([reading], timeout=LOOK_S)
        await asyncio.wait([reading], timeout=LATE_EVENTS_S)

    def unheard(self, task: Json, due: Mapping[int, Json]) -> list[Request]:
        """What the run was to be told and does not show that it was: an earlier owner may have died over it."""
        return [
            Request(Ask.FOLLOW, body, {}, position)
            for position, body in due.items()
            if position not in self._forwarded and not tells_of(task, body)
        ]


def may_hear(relay: Relay, request: Request) -> bool:
    """Whether a run can be given a later message now."""
    # A run that has just begun is not known by name yet: without one the message would begin another. One that
    # repeats an earlier run would take it for an answer that was given before.
    if not relay.ids.agent_task or relay.run.recalls:
        return False
    # What an earlier run was told unasked answers nothing: this one must not ask, nor have an answer on its way.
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
    except (AttributeError, TypeError):  # no event of A2A: the relay drops it
        return True
