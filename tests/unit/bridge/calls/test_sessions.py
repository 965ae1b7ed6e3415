"""The entries about the sessions that frameworks keep."""

import pytest

from bridge.calls.ledger import CallLedger


@pytest.mark.parametrize(("phase", "expected"), [("mark", (True, False)), ("memory", (False, True))])
def test_the_ledger_knows_where_a_framework_keeps_its_sessions(phase, expected):
    ledger = CallLedger()
    ledger.apply({"phase": phase, "call": 0})

    assert (ledger.has_lasting_session, ledger.has_volatile_session) == expected
    assert ledger.review() is None
