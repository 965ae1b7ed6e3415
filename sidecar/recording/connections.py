"""Records and replays the connections that a hooked client could not make; see ``steps.kinds.connection``."""

from __future__ import annotations

import asyncio

from bridge.steps import actions as do
from bridge.steps import inputs as on
from bridge.steps.kinds import connection
from bridge.steps.model import Outcome
from sidecar.recording.driver import StepDriver
from sidecar.recording.journal import CallJournal
from sidecar.records import Json


async def fail(journal: CallJournal, driver: StepDriver, target: str, *, timed_out: bool = False) -> Json:
    """Commits a failed connection, or the replay of one. Returns the members of its ``failed`` entry.

    Raises:
        CallRefused, StoreError: the journal cannot be used.
    """
    failure, never = connection.failure(timed_out=timed_out), asyncio.Event()
    with driver.begin(connection.describe(target)) as pending:
        pending.tell(on.Requested(request := pending.request))
        while True:
            match await pending.verdict(never):
                case do.Load(_, recording):
                    failure = await journal.read(recording.failed_at)
                    pending.tell(on.Loaded(request))
                case do.Replay(_, entry):
                    if journal.run.journal is not None:
                        await journal.committed(journal.append(entry))
                    pending.tell(on.Delivered(request, is_success=False))
                    return failure
                case do.Prepare():
                    pending.tell(on.Prepared(request))
                case do.Send(_, intent):
                    journal.append(intent | {"outline": {}})
                    await journal.committed(journal.append(pending.finish(Outcome.FAILED, failure).entry))
                    return failure
                case _:
                    return failure
