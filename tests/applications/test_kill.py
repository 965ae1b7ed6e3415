"""One kill of two applications that install and start quickly. ``make applications`` has all of them."""

import json

import pytest

from tests.applications.catalog import QUICK
from tests.published import isolation


@pytest.mark.timeout(900)  # the first run installs the application
@pytest.mark.parametrize("name", QUICK)
def test_a_kill_in_a_tool_changes_no_answer_and_repeats_no_effect(tmp_path, name):
    table = tmp_path / "rows.json"
    isolation.run("tests.applications", name, "--way", "kill", "--at", "tool2", "--json", table)
    rows = json.loads(table.read_text())
    assert [(row["way"], row["holds"]) for row in rows] == [("alone", True), ("kill", True)]
