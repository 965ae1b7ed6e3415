"""The Claude Agent SDK and deepagents work under ``run --`` as they do alone."""

import json

import pytest

from tests.matrix import matrix
from tests.published import isolation
from tests.published.coding_agents import comparison
from tests.published.coding_agents.catalog import AGENTS


@pytest.mark.matrix
@pytest.mark.parametrize("kind", matrix(["claude", "deepagents"], ci=["deepagents"]))
def test_a_task_goes_as_it_does_alone_and_its_model_calls_are_recorded(tmp_path, kind):
    AGENTS[kind].install()
    alone, inside = isolation.output_of(comparison.__name__, kind, tmp_path)

    assert (alone["seen"]["state"], alone["seen"]["file"]) == ("TASK_STATE_COMPLETED", "hello\n"), alone["log"]
    assert alone["seen"]["answer"] == [[{"text": comparison.ANSWER}]]
    assert "issue 7" in json.dumps(alone["seen"]["requests"][-1][1]["messages"][-1])
    assert inside["seen"] == alone["seen"]
    assert sum("/v1/" in each for each in inside["calls"]) == len(alone["seen"]["requests"]) == 4
    assert "not protected, because" not in inside["log"]
