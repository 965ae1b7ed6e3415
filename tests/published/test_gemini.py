"""Gemini CLI's A2A server, a 20 MB bundle that asks before its tools, works under ``run --`` as it does alone."""

import json

import pytest

from tests import runtimes
from tests.published.coding_agents.comparison import ANSWER
from tests.published.gemini import compare


@pytest.mark.matrix
def test_a_task_with_approvals_goes_as_it_does_alone_and_its_calls_are_recorded(tmp_path):
    alone, inside = compare(runtimes.node(24), tmp_path)

    assert alone["seen"]["approved"][-2:] == ["replace", "run_shell_command"]
    assert alone["seen"]["file"] == "hello\n"
    assert "issue 7" in alone["seen"]["requests"][-1][1]
    assert ANSWER in json.dumps(alone["seen"]["turns"][-1])
    assert inside["seen"] == alone["seen"]
    assert len(inside["calls"]) == len(alone["seen"]["requests"]) + 1 == 5  # and the issue
    assert "not protected, because" not in inside["log"]


@pytest.mark.matrix
@pytest.mark.parametrize("moment", ["question", "last"])
def test_an_approval_fits_the_question_of_a_rerun(tmp_path, moment):
    (inside,) = compare(runtimes.node(24), tmp_path, moment)

    assert "the agent was ended by SIGKILL" in inside["log"]
    assert "asked again" not in inside["log"]
    assert inside["seen"]["approved"].count("replace") == 1
    assert inside["seen"]["file"] == "hello\n"
    assert ANSWER in json.dumps(inside["seen"]["turns"][-1])
    assert len(inside["calls"]) == len(inside["seen"]["requests"]) + 1 == 5
