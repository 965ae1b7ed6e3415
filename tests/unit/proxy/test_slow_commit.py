"""A call waits for a slow commit for as long as its agent does."""

import asyncio
from unittest.mock import MagicMock

import pytest

from sidecar.recorder.recording import journal
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.runtime.environment import HostClock


def slow_journal(hung_up, tries):
    """Returns a journal whose commit outlasts ``COMMIT_S`` that many times."""
    left = iter(range(tries))

    async def may_act(_position):
        return next(left, None) is None or await asyncio.Event().wait()

    return CallJournal(MagicMock(journal=MagicMock(may_act=may_act)), None, None, HostClock(), hung_up)


async def test_a_slow_commit_refuses_only_a_call_that_the_agent_has_given_up(monkeypatch):
    hung_up = asyncio.Event()
    monkeypatch.setattr(journal, "COMMIT_S", 0.01)
    await slow_journal(hung_up, 3).committed(1)
    hung_up.set()
    with pytest.raises(CallRefused, match="no commit"):
        await slow_journal(hung_up, 3).committed(1)
    monkeypatch.setattr(journal, "COMMIT_S", 60)
    await slow_journal(hung_up, 0).committed(1)
