"""An effect whose run is not known: journals it against every run that may have made it.

Its answer is not stored, because it may be another caller's. A re-run of any of these tasks therefore needs an
operator, who says which of them made it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from uuid import uuid4

from bridge.calls.fresh import Fresh
from bridge.calls.headers import own_key
from bridge.calls.keys import Call, Effect, outline
from bridge.calls.ledger import DIVERGED, CallPhase
from bridge.calls.playback import Outcome, Playback, generated_key, is_server_failure, outcome_of
from sidecar.errors import StoreError
from sidecar.ports import EntryReader, Sealer
from sidecar.proxy.attributed import POLL_S, AttributedCall
from sidecar.proxy.exchange import Exchanges
from sidecar.proxy.messages import Reply, Request, Response, Send, UpstreamFailed, forward, with_header
from sidecar.recording.journal import CallJournal, CallRefused, fenced, in_review
from sidecar.records import Json
from sidecar.runtime.environment import Environment
from sidecar.runtime.journal import OwnedJournal
from sidecar.runtime.runs import Run
from sidecar.util.caches import BoundedDict

REPLAY_S = 3.0
"""The effect waits this long for re-runs to use their recordings, which it could otherwise be a repeat of."""
ORIGINS_MAX = 10_000

OwnedJournalOf = Callable[[str], Awaitable[OwnedJournal | None]]
"""Returns the journal of a task that this session owns, and loads it if need be."""


class UnattributedEffects:
    """Sends, answers or holds the effects of unknown origin."""

    def __init__(
        self, env: Environment, shared: Exchanges, store: EntryReader, sealer: Sealer, journal_of: OwnedJournalOf
    ) -> None:
        self._env, self._shared, self._store, self._sealer = env, shared, store, sealer
        self._journal_of = journal_of
        self._recipients = BoundedDict[str, str](ORIGINS_MAX)  # the task that was given each effect's answer
        self._lost_keys = BoundedDict[Hashable, str](ORIGINS_MAX)  # by call and run: added keys without an answer

    def note_taken(self, playback: Playback, task: str, call: Call) -> None:
        """Lets one effect that is in several journals answer only one task, which is about to take it."""
        if self._recipients:
            playback.drop_origin({origin for origin, each in self._recipients.items() if each != task})
        if call.effect and (found := playback.find(call)) and found.origin and found.outcome is Outcome.ANSWERED:
            self._recipients[found.origin] = task

    async def answer(self, runs: Sequence[Run], call: Call, request: Request, send: Send, reply: Reply) -> None:
        """Answers an effect that any of these runs may have made; see ``AttributedCall.answer``."""
        call = replace(call, fresh=Fresh())
        active = [run for run in runs if not run.detached.is_set()]
        journals = [CallJournal(run, self._store, self._sealer, request.hung_up) for run in active]
        playbacks = [await each.playback() for each in journals]
        calls = [
            AttributedCall(self._env, self._shared, journal, playback, call, request)
            for journal, playback in zip(journals, playbacks, strict=True)
        ]
        deadline = time.monotonic() + REPLAY_S
        while True:
            for journal, playback, attributed in zip(journals, playbacks, calls, strict=True):
                if (found := playback.find(call)) and found.resolved and found.is_for(call):
                    self.note_taken(playback, journal.run.task, call)
                    if found.outcome is Outcome.ANSWERED and playback.find(call) is found:
                        return await attributed.answer(send, reply)
            if not self._may_repeat(playbacks, call):
                return await self._send(runs, call, request, send, reply)
            if time.monotonic() > deadline:
                break
            await asyncio.sleep(POLL_S)
        # Any of the runs may be the one that is refused, so none may go on to a result.
        await asyncio.gather(*(self._hold(*each, call) for each in zip(calls, playbacks, strict=True)))
        raise in_review()

    def _may_repeat(self, playbacks: Sequence[Playback], call: Call) -> bool:
        found = [(each, each.find(call)) for each in playbacks]
        if any(earlier and playback.forbids_unattributed(earlier) for playback, earlier in found):
            return True
        for playback, earlier in found:
            if earlier is not None and earlier.resolved and earlier.outcome is Outcome.FAILED:
                playback.take(call)
                return False  # an operator has allowed it
        is_guarded = self._env.config.record.on_divergence != "send"
        return any(
            earlier is None and (playback.diverges(call) if is_guarded else playback.repeats_original(call))
            for playback, earlier in found
        )

    async def _hold(self, attributed: AttributedCall, playback: Playback, call: Call) -> None:
        earlier = playback.find(call)
        with suppress(CallRefused):
            await attributed.hold(
                DIVERGED, None, await attributed.miss([earlier] if earlier else playback.near(call)), is_own=False
            )

    async def _send(self, runs: Sequence[Run], call: Call, request: Request, send: Send, reply: Reply) -> None:
        origin, (name, key) = uuid4().hex, own_key(dict(request.headers))
        added = "" if key else self._take_lost_key(runs, call) or generated_key(origin)
        key, intents, status = key or added, list[tuple[Run, int]](), 0
        try:
            for run in runs:
                if (journal := await self._journal(run, request.hung_up)) is not None:
                    position = journal.next_position
                    intent = Playback(run.number).intent(run.task, position, call, key, None)
                    intent |= {"effect": Effect.ONCE, "origin": origin, "outline": outline(call)}
                    intents.append((run, position))
                    await journal.committed(journal.append_intent(call, intent))
        except (CallRefused, StoreError):
            await self._note(intents, {"phase": CallPhase.FAILED, "reason": "not sent"})
            raise

        @asynccontextmanager
        async def noting(sent: Request) -> AsyncIterator[Response]:
            nonlocal status
            async with send(sent) as response:
                status = response.status
                outcome, body = outcome_of(call.api, status), {"status": status}
                failed = {"phase": CallPhase.FAILED, "unknown": outcome is Outcome.UNKNOWN}
                answered = {"phase": CallPhase.ANSWER, "omitted": "it may be another task's"}
                await self._note(intents, body | (answered if outcome is Outcome.ANSWERED else failed))
                yield response

        self._env.observer.count("calls.sent")
        try:
            await forward(replace(with_header(request, name, key), effect=True), noting, reply)
        except UpstreamFailed as error:
            if added and not is_server_failure(status):
                self._lost_keys |= dict.fromkeys(_names(runs, call), added)
            if not status:
                failure = {"reason": "no answer", "unknown": True} if error.sent else {"reason": "not sent"}
                await self._note(intents, {"phase": CallPhase.FAILED, **failure})
            raise

    def _take_lost_key(self, runs: Sequence[Run], call: Call) -> str:
        """Returns the key of an equal effect of one of these runs whose answer was lost, once; or ""."""
        key = next((self._lost_keys[each] for each in _names(runs, call) if each in self._lost_keys), "")
        for name in [name for name, each in self._lost_keys.items() if each == key] if key else ():
            del self._lost_keys[name]
        return key

    async def _journal(self, run: Run, hung_up: asyncio.Event | None = None) -> CallJournal | None:
        """Returns the journal of a run that may have ended its turn meanwhile, or None if it will not run again.

        Raises:
            CallRefused: another sidecar may run the task again.
        """
        journal = await self._journal_of(run.task)
        if journal is None:
            row = await self._store.handoff_row(run.task)
            if row is None or row.terminal:
                return None
            raise fenced()
        if journal.handoff.terminal is not None or not self._env.may_repeat(journal.handoff):
            return None
        if journal.handoff.attempts != run.number:
            raise fenced()
        owned = Run(run.task, run.number, run.token, run.messages, journal)
        return CallJournal(owned, self._store, self._sealer, hung_up)

    async def _note(self, intents: Sequence[tuple[Run, int]], body: Json) -> None:
        """Appends the effect's outcome wherever that is still possible. Without it, the effect stays unknown."""
        for run, position in intents:
            with suppress(CallRefused, StoreError):
                if (journal := await self._journal(run)) is not None:
                    journal.append({**body, "call": position})


def _names(runs: Sequence[Run], call: Call) -> list[Hashable]:
    return [(run.token, call.key, *call.header_keys[:1], *call.caller_keys[:1]) for run in runs]
