"""Coding agents with their default providers and log-ins, beside controls without a sidecar."""

import pytest

from tests.matrix import matrix
from tests.published import coding_agents, isolation
from tests.published.coding_agents import control, made_up, unread
from tests.published.coding_agents.defaults import DEFAULTS


@pytest.mark.matrix
@pytest.mark.parametrize("name", DEFAULTS)
def test_alone_an_agent_does_the_task_and_only_codex_uses_a_websocket(tmp_path, name):
    DEFAULTS[name].install()
    alone = isolation.output_of(control.__name__, name, tmp_path)
    assert (alone["paid"], alone["faults"]) == (11, [])
    assert any(each.startswith("WEBSOCKET") for each in alone["others"]) == name.startswith("codex")


@pytest.mark.parametrize("name", matrix(DEFAULTS, ci=["codex-key"]))
def test_a_kill_after_the_push_costs_nothing(tmp_path, name):
    DEFAULTS[name].install()
    [row] = isolation.output_of(coding_agents.__name__, name, "--json", "--keep", tmp_path, "--at", "model:status")
    assert (row["runs"], row["paid"], row["faults"]) == (2, 11, [])


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["claude-key", "codex-key", "gemini-key"])
def test_nor_does_it_after_a_sub_agent_and_a_job_whose_id_the_model_has_used(tmp_path, name):
    DEFAULTS[name].install()
    [row] = isolation.output_of(made_up.__name__, name, tmp_path, "model:status")
    assert (row["runs"], row["faults"]) == (2, [])


@pytest.mark.matrix
@pytest.mark.parametrize("case", ["loop", "computed", "websocket"])
def test_a_command_whose_order_cannot_be_read_is_no_housekeeping(tmp_path, case):
    DEFAULTS["codex-key"].install()
    row = isolation.output_of(unread.__name__, case, tmp_path)
    assert (row["state"], row["pushes"]) == ("completed" if case == "loop" else "review:unknown_effect", 1)
