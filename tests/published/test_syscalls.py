"""strace finds no write and no connection of a published agent that its journals leave out."""

import pytest

from tests.matrix import matrix
from tests.published import coding_agents, isolation
from tests.published.coding_agents.catalog import AGENTS as CODING_AGENTS
from tests.published.syscalls import require_strace


@pytest.fixture(scope="module", autouse=True)
def _strace():
    require_strace()


@pytest.mark.parametrize("name", matrix(CODING_AGENTS, ci=["deepagents"]))
def test_the_journal_explains_a_coding_task(tmp_path, name):
    CODING_AGENTS[name].install()
    [row] = isolation.output_of(coding_agents.__name__, name, "--json", "--strace", "--keep", tmp_path)
    assert row["faults"] == []
