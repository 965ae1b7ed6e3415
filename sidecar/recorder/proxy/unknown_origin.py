"""Carries out the rules of ``bridge.steps.unknown_origin`` for an effect whose run is not known."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import replace
from uuid import uuid4

from bridge.calls.identity.fresh import Fresh
from bridge.calls.identity.keys import Call, outline
from bridge.calls.stored.ledger import CallPhase, is_server_failure
from bridge.steps import unknown_origin as rules
from bridge.steps.history import History, generated_key
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.model import Outcome
from sidecar.base.errors import StoreError
from sidecar.base.ports import EntryReader
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.proxy.messages import UpstreamFailed
from sidecar.recorder.proxy.steps import OpenStep, StepRequest, run_step
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallJournal, CallRefused, fenced, in_review
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal

POLL_S = 0.02
ORIGINS_MAX = 10_000

OwnedJournalOf = Callable[[str], Awaitable[OwnedJournal | None]]
"""Returns the journal of a task that this session owns, and loads it if need be."""


class UnattributedEffects:
    """Sends, answers or holds the effects of unknown origin."""

    def __init__(
        self, env: Environment, store: EntryReader, steps: StepDrivers, journal_of: OwnedJournalOf
    ) -> None:
        self._env, self._store, self._steps, self._journal_of = env, store, steps, journal_of
        self._recipients = BoundedDict[str, str](ORIGINS_MAX)  # the task that was given each effect's answer
        self._lost_keys = BoundedDict[Hashable, str](ORIGINS_MAX)  # by call and run: added keys without an answer
        self._sent = BoundedDict[str, set[str]](ORIGINS_MAX)  # by a run's token, the origins that it may have sent

    def note_taken(self, history: History, run: Run, call: Call) -> None:
        """See ``unknown_origin.note_taken``.

        A history that was loaded after such an effect of its own run must not take an equal one for a repeat.
        A later sidecar still does, because this one's death may have made the agent try again.
        """
        if origins := self._sent.get(run.token):
            history.drop_origin(origins)
        if call.effect or self._recipients:
            rules.note_taken(self._recipients, run.task, history, rules_of(call).describe(call))

    async def answer(self, runs: Sequence[Run], request: StepRequest) -> None:
        """Answers an effect that any of these runs may have made. It raises as ``run_step`` does."""
        call, began = replace(request.call, fresh=Fresh()), self._env.clock.monotonic()
        request = request._replace(call=call)
        journals = [self._steps.journal(run, request.hung_up) for run in runs if not run.detached.is_set()]
        steps = [OpenStep(self._env, each, await self._steps.of(each), request) for each in journals]
        while True:
            candidates = [rules.Candidate(each.run.task, each.driver.history, each.driver.facts) for each in steps]
            waited_ms = int((self._env.clock.monotonic() - began) * 1000)
            choice = rules.choose(self._recipients, candidates, rules_of(call).describe(call), waited_ms)
            if isinstance(choice, rules.Candidate):
                return await run_step(steps[candidates.index(choice)])
            if choice is rules.Choice.SEND:
                if not all(await asyncio.gather(*(run.may_act(call.target, is_step=True) for run in runs))):
                    raise in_review()
                return await self._send(runs, request)
            if choice is rules.Choice.HOLD:
                await asyncio.gather(*map(_hold, steps))
                raise in_review()
            await asyncio.sleep(POLL_S)

    async def _send(self, runs: Sequence[Run], request: StepRequest) -> None:
        call, origin, key = request.call, uuid4().hex, request.call.own_key
        added = "" if key else self._take_lost_key(runs, call) or generated_key(origin)
        key, intents, status = key or added, list[tuple[Run, int]](), 0
        members = {name: request.members[name] for name in request.members.keys() & {"places", "inserts"}}
        members["outline"] = outline(call)
        try:
            for run in runs:
                if (journal := await self.journal(run, request.hung_up)) is not None:
                    position = journal.next_position
                    step = rules_of(call).describe(call)._replace(own_key=key)
                    intent = rules.intent(run.task, run.number, position, step, origin)
                    intents.append((run, position))
                    self._sent.setdefault(run.token, set()).add(origin)
                    await journal.committed(journal.append_intent(intent | members))
        except (CallRefused, StoreError):
            await self._note(intents, {"phase": CallPhase.FAILED, "reason": "not sent"})
            raise

        async def note_status(answered: int) -> None:
            nonlocal status
            status, outcome = answered, rules_of(call).outcome(answered)
            body: Json = {"phase": CallPhase.FAILED, "unknown": outcome is Outcome.UNKNOWN}
            if outcome is Outcome.ANSWERED:
                body = {"phase": CallPhase.ANSWER, "omitted": "it may be another task's"}
            await self._note(intents, {"status": status} | body)

        self._env.observer.count("calls.sent")
        try:
            await request.performer.forward(request, key, note_status)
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

    async def journal(self, run: Run, hung_up: asyncio.Event | None = None) -> CallJournal | None:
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
        return self._steps.journal(owned, hung_up)

    async def _note(self, intents: Sequence[tuple[Run, int]], body: Json) -> None:
        """Appends the effect's outcome wherever that is still possible. Without it, the effect stays unknown."""
        for run, position in intents:
            with suppress(CallRefused, StoreError):
                if (journal := await self.journal(run)) is not None:
                    journal.append({**body, "call": position})


async def _hold(step: OpenStep) -> None:
    with suppress(CallRefused):
        await step.hold()


def _names(runs: Sequence[Run], call: Call) -> list[Hashable]:
    return [(run.token, call.key, *call.header_keys[:1], *call.caller_keys[:1]) for run in runs]
