"""The manual's table of agents."""

from tests.published import table


def test_the_table_shows_the_stored_results():
    page = table.PAGE.read_text(encoding="utf-8")
    assert page == table.with_table(page), "run python -m tests.published.table"
