"""Keeps replayed secrets out of other outputs and other tasks (``bridge.steps.kinds.secret``)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from bridge.steps.kinds.secret import as_text, pieces_of
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.recorder.recording.driver import RELOAD_S, StepDrivers
from sidecar.recorder.recording.journal import CallRefused
from sidecar.recorder.recording.values import ValueJournal
from sidecar.runtime.agent_state.runs import Run

OUTPUT_LABEL = "an output to the client"


class OutputSecrets:
    """Implements ``runs.OutputGuard``."""

    def __init__(self, steps: StepDrivers) -> None:
        self._steps, self._secrets, self._life = steps, steps.secrets, 0

    def _values(self, run: Run) -> ValueJournal:
        return ValueJournal(self._steps.journal(run), self._secrets)

    async def prepare(self, run: Run, life: int) -> None:
        """See ``OutputGuard.prepare``. While the store is down it waits, as the request's entry does."""
        if life != self._life:
            self._life = life
            self._secrets.clear()
        while run.number > 1 and run.is_wanted:
            with suppress(CallRefused, StoreError):
                await self._values(run).load()
                return
            await asyncio.sleep(RELOAD_S)

    def may_begin(self, run: Run, uses: Sequence[tuple[str, str]]) -> bool:
        """See ``OutputGuard.may_begin``."""
        with suppress(CallRefused):  # a run that is lost is given no values
            return not uses or self._values(run).check_unrecorded(" ".join(uses[0]))
        return True

    def note_restored(self, tasks: Sequence[str], conversation: str) -> None:
        """See ``OutputGuard.note_restored``."""
        self._secrets.note_restored(tasks, conversation)

    def check(self, run: Run, event: Json) -> None:
        """See ``OutputGuard.check``."""
        self._steps.catch_up()
        if not (self._secrets or (run.values is not None and run.values.shown.marks)):
            return
        with suppress(CallRefused):  # the run is lost, and so are its events
            values = self._values(run)
            if values.check_output(event, OUTPUT_LABEL) and self._secrets.foreign(run.user):
                text = "\n".join(
                    f"{piece.text(())}\n{as_text([piece.parts, piece.metadata])}" for piece in pieces_of(event)
                )
                if shared := self._secrets.misused(run.user, text, run.messages()):
                    values.note_shared(shared, OUTPUT_LABEL)
