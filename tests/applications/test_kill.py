"""One kill of two applications that install and start quickly. ``make applications`` has all of them."""

import json

import pytest

from tests.applications.catalog import QUICK
from tests.container import engine
from tests.container.daemon import Docker
from tests.published import isolation


@pytest.mark.timeout(900)  # the first run installs the application
@pytest.mark.parametrize("name", QUICK)
def test_a_kill_in_a_tool_changes_no_answer_and_repeats_no_effect(tmp_path, name):
    table = tmp_path / "rows.json"
    isolation.run("tests.applications", name, "--way", "kill", "--at", "tool2", "--json", table)
    rows = json.loads(table.read_text())
    assert [(row["way"], row["holds"]) for row in rows] == [("alone", True), ("kill", True)]


@pytest.mark.matrix
@pytest.mark.timeout(900)
def test_a_command_that_dies_with_its_container_needs_no_review_under_docker(tmp_path):
    try:
        engine.find().build()
        Docker().close()
    except engine.NoEngine as error:
        pytest.skip(str(error))
    table = tmp_path / "rows.json"
    options = "--containers", "--way", "kill", "--at", "tool2", "--json", table
    isolation.run("tests.applications", "agentlings", *options)
    assert [row["holds"] for row in json.loads(table.read_text())] == [True, True]
