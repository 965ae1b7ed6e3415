"""The manual's table of agents."""

import json

from tests.published import table


def test_no_stored_verdict_and_test_are_more_hopeful_than_the_real_kills():
    assert [*filter(table.is_too_hopeful, json.loads(table.RESULTS.read_text()).values())] == []


def test_the_table_shows_the_stored_results():
    page = table.PAGE.read_text(encoding="utf-8")
    assert page == table.with_table(page), "run python -m tests.published.table"
