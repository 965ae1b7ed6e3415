"""Generated agents keep the promise of replay, and the simulator notices when a rule is taken out."""

import pytest

from tests.simulation.steps.faults import FAULTS
from tests.simulation.steps.simulate import SQL_SEEDS, simulate


def test_a_kill_at_any_entry_ends_in_a_possible_run_or_a_review_and_every_row_is_reached():
    tally = simulate([*range(12), 17, 23, 29, 35])
    assert [text for text, _ in tally.failures] == []
    assert tally.unreached == ["NEW Begun"]  # a burst needs real sockets; see integration/redis/test_bursts.py


def test_no_lost_commit_is_replayed_and_no_write_follows_a_stale_read():
    assert [text for text, _ in simulate(range(SQL_SEEDS, SQL_SEEDS + 4)).failures] == []


@pytest.mark.parametrize("name", [name for name, fault in FAULTS.items() if fault[3]])
def test_the_agent_of_a_fault_keeps_the_promise_with_the_fix(name):
    assert simulate(range(0, 60, 6), FAULTS[name][3]).failures == []
