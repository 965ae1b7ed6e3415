"""The manual's table of agents."""

import json

import pytest

from tests.published import in_image, table


def test_no_stored_verdict_and_test_are_more_hopeful_than_the_real_kills():
    assert [*filter(table.is_too_hopeful, json.loads(table.RESULTS.read_text()).values())] == []


def test_the_table_shows_the_stored_results():
    page = table.PAGE.read_text(encoding="utf-8")
    assert page == table.with_table(page), "run python -m tests.published.table"


@pytest.mark.parametrize(
    ("real", "status", "expected"),
    [
        ({"faults": []}, 0, "agrees"),
        ({"faults": ["a review"]}, 1, "agrees"),
        ({"faults": []}, 1, "false alarm"),
        ({"faults": [], "forgotten": 2}, 0, "false pass"),
        ({"faults": ["a review"]}, 2, "not tested"),
    ],
)
def test_a_test_in_an_image_agrees_only_if_it_fails_where_a_real_kill_costs(real, status, expected):
    assert in_image.agreement(real, {"status": status}) == expected
