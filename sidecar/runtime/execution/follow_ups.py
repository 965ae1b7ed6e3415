"""Forwarding of later messages to a running task, on a request separate from the stream being followed.

The agent answers either within the run or with another task of its own, whose events the relay also journals. The
run's end is held back while an answer may be starting. A message that may have reached a run is never sent to it
again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial

from bridge.a2a.protocol.dialect import COMPLETED, ENDS_STREAM, TERMINAL_STATES, final_of, state_of
from bridge.a2a.reconciliation.shown import ShownOutput, history_contains
from bridge.journal import Draft, Kind
from bridge.lifecycle.answered import Forwarding, ForwardStage, draft, encode, input_key
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import GIVEN_UP, State
from bridge.run import inputs as on
from bridge.run.state import Request, RequestKind
from sidecar.base.ports import AgentRun, EndKind
from sidecar.base.records import Json
from sidecar.base.util.background import fair_timeout
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.execution.calls import TaskAgentClient
from sidecar.runtime.execution.output import OutputUnavailable, TaskOutput
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.journals.journal import OwnedJournal

LATE_EVENTS_S = 5.0
"""How long a stream is still read after its task has ended."""
POLL_S = 1.0
REPLAY_GAP_S = 1.0
"""How long a replayed message waits for the response to the one before it."""
RESPONSE_START_TIMEOUT_S = 5.0
"""How long the end of a turn waits for a message's response. After that the sender is told that it had none."""


class FollowUps:
    """Forwards the later messages of one handoff.

    All runs of the task share ``shown``.

    Attributes:
        feed: gives the run machine an input, while a run is followed.
    """

    def __init__(
        self, client: TaskAgentClient, journal: OwnedJournal, background: BackgroundTasks, output: TaskOutput,
        shown: ShownOutput,
    ) -> None:  # fmt: skip
        self._client, self._journal, self._background, self._output = client, journal, background, output
        self._in_order = asyncio.Lock()
        self._pending_responses: set[asyncio.Event] = set()
        self._unconfirmed: dict[asyncio.Event, tuple[Request, Relay]] = {}
        self.feed: Callable[[on.Input], None] | None = None
        self._shown = shown
        self._inherited = [*marked_forwards(journal.handoff, shown.unasked)]
        self._taken_over: set[int] = set()
        self._carried: set[str] = set()  # keys of the lost run's messages to which this run has not responded

    def begin_run(self) -> None:
        """Notes the messages that a new run has yet to be sent, and those that its checkpoint may lack."""
        self._inherited = []
        shown, uncovered = self._shown, self._shown.uncovered
        marks = [forward_mark(shown, each, "sent") for each in uncovered]
        marks += [forward_mark(shown, each, "held") for each in shown.unasked]
        self._carried = {input_key(each) for each in (*uncovered, *shown.unasked)}
        if marks:
            self._journal.write(marks)

    def mark_inherited(self) -> None:
        """Marks the messages that an older release has left, before a binding counts them as delivered."""
        if unmarked := [(each.input, stage) for each, stage in self._inherited if self._stage(each) is None]:
            self._journal.write([forward_mark(self._shown, body, stage) for body, stage in unmarked])

    def reattach(
        self, due: Sequence[Request], task: Json, relay: Relay, *, ends_turn: bool
    ) -> tuple[Request, ...]:
        """Queues the earlier owner's held messages and tracks its sent ones. Returns the rest that is unsent."""
        inherited, self._inherited = self._inherited, []
        for request, stage in inherited:
            self._taken_over.add(request.position)
            if stage == "held" and not ends_turn and self.feed is not None:
                self.feed(on.Message(request))
            elif stage != "settled" and not history_contains(task, request.input):
                self._unconfirmed[asyncio.Event()] = request, relay
            elif stage == "sent":
                self._mark(request, self._journal.handoff.attempts, "settled")
        others = (each for each in due if each.position not in self._taken_over)
        unsent = (each for each in others if self._stage(each) in (None, "held"))
        return tuple(each for each in unsent if not history_contains(task, each.input))

    def _stage(self, request: Request) -> ForwardStage | None:
        return self._journal.handoff.forwards.get(input_key(request.input))

    def _mark(self, request: Request, attempt: int, stage: ForwardStage) -> bool:
        """Journals a message's stage. Returns False if the run that it is meant for is over."""
        handoff = self._journal.handoff
        if handoff.attempts != attempt or handoff.state in GIVEN_UP or handoff.terminal is not None:
            return False
        self._journal.write([forward_mark(self._shown, request.input, stage)])
        return True

    async def forward(
        self, request: Request, relay: Relay, message: Callable[[], Awaitable[Json]],
        feed: Callable[[on.Input], None],
    ) -> on.Forwarded | None:  # fmt: skip
        """Sends one message to the agent and journals the answer. Returns None if it is too late to send it."""
        side, responded, attempt = relay.open_side_response(), asyncio.Event(), self._journal.handoff.attempts
        settle = cache(partial(self._mark, request, attempt, "settled"))  # once: an equal message may follow
        carried = self._carried  # a late response must not count for the next run

        def take(batch: Sequence[Json]) -> None:
            carried.discard(input_key(request.input))
            relay.take_side_response(side, batch)
            if not side.at_work:
                settle()

        earlier = [*self._pending_responses] if request.unasked else []  # concurrent replays must keep their order
        self._pending_responses.add(responded)
        self._unconfirmed[responded] = request, relay
        try:
            await _await_response_starts(earlier, REPLAY_GAP_S)
            if earlier and (relay.is_terminal or self._journal.handoff.state is State.SUSPENDED):
                return None  # the run has ended, or would mistake this message for an answer
            async with self._in_order:  # a message waits for its commit, and maybe for the output to be loaded
                if not await self._journal.written():  # a replay waits for the binding of its run
                    return None
                params = await message()
                if not self._mark(request, attempt, "sent") or not await self._journal.written():
                    return None
            if responded not in self._unconfirmed:
                return None  # the turn's end has refused it meanwhile
            run = await self._client.start(params, request)
            reading = self._background.start(self._read(run, relay, take, responded, feed))
            while not (reading.done() or relay.is_terminal or self._journal.lost.is_set()):
                await asyncio.wait([reading], timeout=POLL_S)
            await asyncio.wait([reading], timeout=LATE_EVENTS_S)
            await run.close()
        finally:
            responded.set()  # only now, so that a refusal is journalled before the end of the run
            self._pending_responses.discard(responded)
        end = run.end
        refused = end is not None and (end.error is not None or end.response is not None)
        if end is not None and (refused or end.kind is EndKind.CLEAN):
            self._unconfirmed.pop(responded, None)
            if not (refused or side.at_work):
                settle()
        return on.Forwarded(request, self._client.error(end) if end is not None and refused else None)

    async def before_end(
        self, batch: Sequence[Json], relay: Relay, stored: Json | None = None, missing: Sequence[Request] = ()
    ) -> None:
        """If the batch may end the turn, waits for the responses to start, and reports the messages without one.

        Args:
            batch: the events that are about to be journalled.
            relay: the run's relay.
            stored: the agent's Task, whose history also confirms a message.
            missing: messages of an earlier request that are not confirmed either.
        """
        if not (states := _ending_states(batch)):
            return
        if self._pending_responses:
            await _await_response_starts([*self._pending_responses], RESPONSE_START_TIMEOUT_S)
        sent, self._unconfirmed = [each for each, to in self._unconfirmed.values() if to is relay], {}
        if self.feed is not None:
            task = stored or batch[-1].get("task") or {}
            in_doubt = {each.position: each for each in (*self._take_carried(states, relay), *sent)}
            unconfirmed = (each for each in in_doubt.values() if not history_contains(task, each.input))
            self.feed(on.TurnClosing((*missing, *unconfirmed), ends_task=not states.isdisjoint(TERMINAL_STATES)))

    def _take_carried(self, states: set[str | None], relay: Relay) -> list[Request]:
        """Returns the lost run's messages that this turn's result may lack."""
        if not self._carried:
            return []
        asks_client = states.isdisjoint(TERMINAL_STATES) and not relay.run.recalls
        if not (COMPLETED in states or asks_client):
            return []
        carried, self._carried = self._carried, set()
        unsettled = (
            each
            for each, stage in marked_forwards(self._journal.handoff, self._shown.unasked)
            if stage != "settled"
        )
        return [each for each in unsettled if input_key(each.input) in carried]

    async def _read(
        self, run: AgentRun, relay: Relay, take: Callable[[Sequence[Json]], None], responded: asyncio.Event,
        feed: Callable[[on.Input], None],
    ) -> None:  # fmt: skip
        async for batch in run.batches():
            self._unconfirmed.pop(responded, None)
            with suppress(OutputUnavailable):
                await self._output.take(relay.run, batch, take)
            responded.set()
            if relay.is_terminal:
                feed(on.Ended())


async def _await_response_starts(responses: Sequence[asyncio.Event], limit_s: float) -> None:
    with suppress(TimeoutError):
        async with fair_timeout(limit_s):
            for each in responses:
                await each.wait()


def _ending_states(batch: Sequence[Json]) -> set[str | None]:
    states = set[str | None]()
    for event in batch:
        with suppress(AttributeError, TypeError):  # not an A2A event: the relay drops it
            if "artifactUpdate" not in event and state_of(event) in ENDS_STREAM and final_of(event) is not False:
                states.add(state_of(event))
    return states


def forward_mark(shown: ShownOutput, body: Json, stage: ForwardStage) -> Draft:
    """Moves the message of an ``input`` entry to a stage, and returns the entry that the caller must journal."""
    record = Forwarding(input_key(body), stage)
    shown.apply(Kind.ANSWERED, encode(record))
    return draft(record)


def marked_forwards(handoff: Handoff, unasked: Sequence[Json]) -> Iterator[tuple[Request, ForwardStage]]:
    """Yields the unprompted messages of the newest run's turn. ``unasked`` is ``ShownOutput.unasked``."""
    replays = {input_key(body): body for body in unasked}  # a re-run recognises these objects in its queue
    newest = {input_key(body): at for at, body in zip(handoff.input_positions, handoff.inputs, strict=True)}
    for at, body in zip(handoff.input_positions, handoff.inputs, strict=True):
        key = input_key(body)
        stage = handoff.forwards.get(key)
        if stage is None and at in handoff.due and handoff.state is not State.SUSPENDED:
            is_unprompted = at < handoff.cut or key in replays
            stage = "sent" if is_unprompted else None  # before 0.5.0 there were no marks
        if stage is None or handoff.was_refused(body):
            continue
        if at != newest[key]:  # an equal message counts as new only after the response to this one
            stage = "settled"
        yield Request(RequestKind.FOLLOW, replays.get(key, body), position=at, unasked=True), stage
