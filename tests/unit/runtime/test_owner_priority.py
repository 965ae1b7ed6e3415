"""A standby leaves a returned owner enough time to claim its living runs."""

from unittest.mock import MagicMock

import pytest

from bridge.journal import Kind
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import Limits
from sidecar.runtime.recovery.scanner import SituationBuilder
from tests.unit.bridge.support.journals import TASK, journal


@pytest.mark.parametrize(("back_at", "majority_at", "open_at"), [(0, 0, 7), (20, 0, 27), (0, 20, 26)])
def test_its_priority_outlasts_the_wait_of_restarted_voters(back_at, majority_at, open_at):
    env, lease = MagicMock(**{"config.dead_after_s": 3.3}), MagicMock()
    lease.name = "standby"
    entries = journal(Kind.DISPATCHED, Kind.CLAIMED, (Kind.BOUND, {"endpoint": "elsewhere"}), Kind.EVENT)
    handoff = Handoff.fold(TASK, entries)
    situations = SituationBuilder(env, lease, MagicMock(), MagicMock(), Limits())
    names = [lease.name, handoff.owner]

    for second in range(30):
        env.clock.monotonic.return_value, lease.lapsed = second, second < majority_at
        situations.note_available(names if second >= back_at else names[:1])
        if second >= back_at:
            seen = situations.build(handoff, entries, names, second * 1000)
            assert (seen.rank, seen.orphaned_ms > 0) == (1, second >= open_at)
