"""A published coding agent that is killed pays for no call twice, and commits, files and pushes once."""

import sys

import pytest

from tests.matrix import matrix
from tests.published import coding_agents, isolation
from tests.published.coding_agents import completed, resumed
from tests.published.coding_agents.catalog import AGENTS

WITH_CLI = [name for name, each in AGENTS.items() if each.cli]


def faults(directory, name, *options):
    AGENTS[name].install()
    rows = isolation.output_of(coding_agents.__name__, name, "--json", "--keep", directory, *options)
    assert rows
    sys.stdout.writelines(f"{each}\n" for each in rows if each["faults"])  # pytest abridges a compared list
    if name == "qwen" and {fault for each in rows for fault in each["faults"]} == {"a commit is displaced"}:
        pytest.xfail("a re-run writes Qwen Code's git note again, and the spare one stays in refs/dhp-sidecar")
    return [each for each in rows if each["faults"]]


@pytest.mark.parametrize("name", matrix(AGENTS, ci=["claude"]))
def test_a_kill_after_the_push_costs_nothing(tmp_path, name):
    assert faults(tmp_path, name, "--at", "model:status") == []


@pytest.mark.matrix
@pytest.mark.parametrize("name", AGENTS)
def test_nor_does_it_if_the_sidecar_asks_about_unrecorded_uses(tmp_path, name):
    assert faults(tmp_path, name, "--at", "model:status", "--review") == []


@pytest.mark.matrix
@pytest.mark.parametrize("name", AGENTS)
@pytest.mark.timeout(3600)
def test_the_verdict_of_test_kill_is_that_of_real_kills(tmp_path, name):
    assert faults(tmp_path, name, "--test", 20) == []


@pytest.mark.matrix
@pytest.mark.parametrize("conversations", [1, 2])
@pytest.mark.parametrize("name", AGENTS)
@pytest.mark.timeout(3600)
def test_a_kill_at_any_point_costs_nothing(tmp_path, name, conversations):
    assert faults(tmp_path, name, "--kills", 20, "--seed", conversations, "--conversations", conversations) == []


@pytest.mark.matrix
@pytest.mark.parametrize("name", WITH_CLI)
def test_a_kill_of_only_the_cli_costs_nothing(tmp_path, name):
    assert faults(tmp_path, name, "--kills", 5, "--kill", "cli") == []


@pytest.mark.matrix
@pytest.mark.parametrize("victim", ["agent", "cli"])
@pytest.mark.parametrize("name", ["claude", "codex", "pi"])
def test_a_kill_in_a_resumed_session_costs_nothing(tmp_path, name, victim):
    AGENTS[name].install()
    [row] = isolation.output_of(resumed.__name__, name, victim, tmp_path)
    assert (row["runs"], row["faults"]) == (2, [])


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["claude", "codex", "pi"])
def test_a_kill_before_the_result_is_read_costs_nothing(tmp_path, name):
    AGENTS[name].install()
    [row] = isolation.output_of(completed.__name__, name, tmp_path)
    assert (row["state"], row["faults"]) == ("completed", [])


@pytest.mark.matrix
@pytest.mark.parametrize("victim", ["all", "host"])
@pytest.mark.parametrize("name", AGENTS)
@pytest.mark.timeout(900)
def test_the_death_of_the_sidecar_costs_at_most_the_step_in_flight(tmp_path, postgres_binaries, name, victim):
    assert faults(tmp_path, name, "--kills", 5, "--kill", victim) == []
