"""Content compares equal however it is chunked."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.a2a.task.content import Content, ContentMatcher, same_json
from tests.unit.bridge.a2a.support.model_agents import said

Json = dict[str, Any]

PARTS = st.lists(
    st.one_of(
        st.builds(lambda text: {"text": text}, st.text("ab", max_size=3)),
        st.builds(lambda text: {"text": text, "mediaType": "x"}, st.text("ab", max_size=2)),
        st.sampled_from([{"data": 1}, {"data": True}, {"data": {"a": [1]}}, {"url": "u"}]),
    ),
    max_size=6,
)


def as_said(parts: list[Json]) -> list[str]:
    return [json.dumps(run, sort_keys=True) for run in said(parts)]


@given(PARTS, PARTS)
def test_contents_are_equal_if_their_text_is_equal(one: list[Json], other: list[Json]) -> None:
    assert Content(one).equals(Content(other)) == (as_said(one) == as_said(other))


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        (1, 1.0, True),
        (1, True, False),
        (False, 0, False),
        ({"a": 1}, {"a": 1}, True),
        ({"a": 1}, {"b": 1}, False),
        ([1, True], [1, 1], False),
        ([1], [1, 2], False),
        ([], {}, False),
        (None, None, True),
    ],
)
def test_json_is_compared_as_json(one: Any, other: Any, same: bool) -> None:
    assert same_json(one, other) is same


def test_another_part_in_the_place_of_one_differs() -> None:
    for known, other in (({"data": 1}, {"data": 2}), ({"data": 1}, {"text": "x"}), ({"text": "x"}, {"data": 1})):
        match = ContentMatcher(Content([known]))
        assert match.feed([other]) == []
        assert match.diverged


def test_another_part_before_the_text_is_complete_differs() -> None:
    match = ContentMatcher(Content([{"text": "abc"}]))
    assert match.feed([{"text": "ab"}]) == []
    assert not match.diverged
    assert match.feed([{"data": 1}]) == []
    assert match.diverged
