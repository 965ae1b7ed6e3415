"""What is known of published coding agents."""

import pytest

from bridge.calls.coding_agents import killing_signal


@pytest.mark.parametrize(("status", "number"), [(-9, 9), (143, 15), (-11, 0), (139, 0), (0, 0), (1, 0), (9, 0)])
def test_a_process_was_killed_only_if_another_may_have_sent_its_signal(status, number):
    assert killing_signal(status) == number
