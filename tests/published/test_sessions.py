"""A real session of three turns survives a kill in each of them."""

import pytest

from tests.published import isolation
from tests.published.coding_agents import session

pytestmark = [
    pytest.mark.matrix,
    pytest.mark.timeout(1200),
    pytest.mark.parametrize("name", ["claude-key", "codex-key", "gemini-key"]),
]


def outcomes(*arguments):
    return [each["costs"] + each["faults"] for each in isolation.output_of(session.__name__, *arguments)]


def test_the_session_works_without_a_sidecar(tmp_path, name):
    assert outcomes(name, tmp_path, "--alone") == [[]] * 3


def test_a_kill_at_the_end_of_each_turn_costs_nothing(tmp_path, name):
    assert outcomes(name, tmp_path, "--at=agent:ready", "--at=agent:changed", "--at=agent:pushed") == [[]] * 3
