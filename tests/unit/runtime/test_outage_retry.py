"""An unexpected error in a journal's outage retry wakes those who wait, and background failures are logged."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

from bridge.journal import Draft, Fence, Kind
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from sidecar.base.errors import StoreUnavailable
from sidecar.base.util import background
from sidecar.runtime.journals.journal import OwnedJournal
from tests.unit.runtime.parts import Parts
from tests.unit.runtime.test_new_journal import BODY, TASK


class BrokenVoter:
    def __init__(self):
        self._errors = [StoreUnavailable("the store is away"), OSError(24, "Too many open files")]

    def append_soon(self, *_, **__):
        answer = asyncio.get_running_loop().create_future()
        answer.set_exception(self._errors.pop(0))
        return answer


async def test_the_journal_is_abandoned(caplog) -> None:
    store = SimpleNamespace(voter=BrokenVoter())
    parts = Parts(store)
    journal = OwnedJournal(parts.env, parts.lease, store, Mock(), Handoff.absent(TASK), Fence(1, "aa"))
    journal.write([Draft(Kind.DISPATCHED, write(BODY))])
    async with asyncio.timeout(30):
        assert not await journal.written()
    assert journal.lost.is_set()
    assert "Too many open files" in caplog.text


async def test_a_task_that_is_still_referenced_reports_its_failure(caplog) -> None:
    async def renew():
        raise KeyError("voter")

    before, task = background.failures(), background.spawn(renew())
    await asyncio.wait([task])
    assert background.failures() == before + 1
    assert "renew" in caplog.text
    assert "KeyError: 'voter'" in caplog.text
