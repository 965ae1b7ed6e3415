"""A published agent that is killed at any step pays once, remembers, and gives the same result."""

import pytest

from tests.published import agents, isolation
from tests.published.agents.catalog import AGENTS


@pytest.mark.matrix
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("name", AGENTS)
def test_a_kill_at_any_step_costs_nothing_and_test_kill_agrees(tmp_path, name):
    AGENTS[name].install(name)
    row = isolation.output_of(agents.__name__, name, "--json", "--keep", tmp_path)
    assert (row["faults"], row["test_kill"], row["forgotten"]) == ([], 0, 0)
    assert row["kills"] >= 5
    assert row["verdict"] == ("protected_except" if AGENTS[name].resumes else "protected")


@pytest.mark.matrix
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("name", [name for name, each in AGENTS.items() if not each.resumes][::6])
def test_asking_about_unrecorded_uses_costs_no_review_and_no_conversation(tmp_path, name):
    AGENTS[name].install(name)
    row = isolation.output_of(agents.__name__, name, "--json", "--review", "--keep", tmp_path)
    assert (row["faults"], row["forgotten"], row["kills"]) == ([], 0, 1)
