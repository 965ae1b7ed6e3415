"""Answers the hook's requests about a framework's stored sessions (``bridge.calls.stored.sessions``).

The hook posts one of these to ``/.dhp/session``. An answer with ``refused`` keeps it from using the store.

| Request | The sidecar |
|---|---|
| ``notes`` | commits them |
| ``fetch`` | returns the task's ``notes`` |
| ``doubt``: a reason | stops the run for a review |
| ``place``: ``memory`` or ``recorded`` | notes that the agent has a store which needs no undoing |
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from bridge.calls.stored.ledger import CallPhase
from bridge.calls.stored.sessions import UNATTRIBUTED, UNREADABLE, is_read, notes_for, valid_marks
from bridge.workspace.tree import escaped
from sidecar.base.records import Json
from sidecar.base.util.background import wait_for_event
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallJournal, CallRefused, in_review
from sidecar.runtime.agent_state.runs import HALT_S, Run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import entries_of

log = logging.getLogger(__name__)

REASON_CHARACTERS_MAX = 300


class StoredSessions:
    """Keeps the notes about each task's sessions.

    Args:
        late_journal: returns the journal of a run that has ended its turn, or None if it will not run again.
    """

    def __init__(
        self, env: Environment, attribution: Attribution, steps: StepDrivers,
        late_journal: Callable[[Run], Awaitable[CallJournal | None]],
    ) -> None:  # fmt: skip
        self._env, self._attribution = env, attribution
        self._steps, self._late_journal = steps, late_journal

    async def exchange(self, token: str, request: Json) -> Json:
        """Answers one request.

        Raises:
            StoreError: the hook should ask again.
        """
        token, is_doubtful = token.removesuffix("?"), token.endswith("?")
        if (self._env.config.offline and not self._env.config.has_kills) or self._env.config.observes:
            return {}
        active = self._attribution.runs_of("")
        if is_doubtful or "place" in request:
            unsafe = [{"key": each.get("key"), "unsafe": UNATTRIBUTED} for each in _notes(request)]
            for run in (each for each in active if unsafe and each.token != token):
                with suppress(CallRefused):
                    await self._answer(self._steps.journal(run), {"notes": unsafe})
            if all(each.token != token for each in active) and self._attribution.waiting(token) is None:
                return {}
        try:
            return await self._exchange(token, request)
        except CallRefused as refusal:
            return {"refused": refusal.message}

    async def _exchange(self, token: str, request: Json) -> Json:
        while not await self._attribution.is_over(token):
            if (run := await self._attribution.with_token(token)) is None:
                break
            try:
                return await self._answer(self._steps.journal(run), request)
            except CallRefused as refusal:  # the run may have ended just now
                await wait_for_event(run.detached, HALT_S if refusal.reason == "fenced" else 0)
                if refusal.reason != "fenced" or not run.detached.is_set():
                    raise
        # A framework may still be saving when its question has reached the client.
        with suppress(CallRefused):
            if "notes" in request and (run := self._attribution.waiting(token)) is not None:
                return await self._answer(journal, request) if (journal := await self._late_journal(run)) else {}
        return {}

    async def _answer(self, journal: CallJournal, request: Json) -> Json:
        run, ledger = journal.run, journal.ledger
        if run.journal is None:
            return {}
        handoff, place = run.journal.handoff, request.get("place")
        if "doubt" in request:
            await self._review(journal, str(request["doubt"])[:REASON_CHARACTERS_MAX])
        elif "fetch" in request:
            # An agent with a checkpoint resumes by itself, and expects its session as it has left it.
            if ledger is not None and ledger.has_lasting_session and not handoff.cut:
                return {
                    "notes": await self._fetch(
                        journal, len(handoff.inputs) if run.conversation.turn().is_first else 0
                    )
                }
        elif place == CallPhase.MEMORY:
            if ledger is None or not ledger.has_volatile_session:
                journal.append({"phase": CallPhase.MEMORY, "call": 0})
        else:
            body = {"phase": CallPhase.MARK, "call": 0, "run": run.number, "turn": len(handoff.inputs)}
            await journal.committed(journal.append(body, {"notes": _notes(request)}))
        return {}

    async def _fetch(self, journal: CallJournal, from_turn: int) -> list[Json]:
        await journal.committed()
        entries = [each async for each in entries_of(journal.store, journal.run.task) if is_read(each)]
        marks = [*map(journal.opened, valid_marks(entries))]
        if any("sealed" in each for each in marks):
            await self._review(journal, UNREADABLE)
        return notes_for(marks, journal.run.number, from_turn)

    async def _review(self, journal: CallJournal, reason: str) -> None:
        run, reason = journal.run, escaped(reason)
        log.warning("task %s: %s", run.task, reason, extra={"task": run.task, "fence": 0})
        journal.append({"phase": CallPhase.DOUBT, "call": 0, "reason": reason, "of": "session"})
        await run.stop()
        raise in_review()


def _notes(request: Json) -> list[Json]:
    notes = request.get("notes")
    return [each for each in notes if isinstance(each, dict) and "key" in each] if isinstance(notes, list) else []
