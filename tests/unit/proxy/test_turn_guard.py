"""An agent may end its turn while its run is being stopped for a review."""

from unittest.mock import AsyncMock, Mock

import pytest

from bridge.calls.stored.ledger import CallLedger
from sidecar.recorder.recording.driver import StepDrivers


@pytest.mark.parametrize("doubt", [None, {}, {"of": "session"}])
async def test_a_turn_that_a_doubt_has_cut_short_does_not_end(doubt):
    journal = Mock(ledger=CallLedger())
    if doubt is not None:
        journal.ledger.apply({"phase": "doubt", "call": 0, "reason": "its session has changed", **doubt})
    run = Mock(halting=True, steps=None, processes=AsyncMock())

    drivers = Mock(journal=lambda _: journal, retries_message=AsyncMock(return_value=False))
    may_end = await StepDrivers.may_end_turn(drivers, run, is_question=False)

    assert may_end is (doubt is None)
    journal.append.assert_not_called()
