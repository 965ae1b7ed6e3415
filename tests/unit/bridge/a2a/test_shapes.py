"""External input is normalised or rejected as by the SDK's parser."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from a2a.types import a2a_pb2
from google.protobuf.json_format import ParseDict, ParseError
from hypothesis import given, settings
from hypothesis import strategies as st

from bridge.a2a.protocol import shapes
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.shapes import (
    REQUESTS,
    normalise_request,
)

Json = dict[str, Any]


ODD: st.SearchStrategy[Any] = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-3, 9),
    st.sampled_from([2**31, -(2**31), 2.0, 2.5, "5", "-5", "x", "", "TASK_STATE_WORKING"]),
    st.just([]),
    st.just(["a"]),
    st.just([1]),
    st.just({}),
    st.just({"x": 1}),
    st.just([{}]),
    st.just([None]),
)


def snake(name: str) -> str:
    return "".join(f"_{each.lower()}" if each.isupper() else each for each in name)


def fitting(kind: Any) -> st.SearchStrategy[Any]:
    match kind:
        case shapes.ObjectOf(shape):
            return objects(shape)
        case shapes.ListOf(shape):
            return st.lists(objects(shape), max_size=2)
        case shapes.Names(names):
            return st.sampled_from(names) | st.integers(0, len(names) - 1)
        case shapes.INTEGER:
            return st.integers(0, 9)
        case shapes.STRINGS:
            return st.lists(st.sampled_from("ab"), max_size=2)
        case _:
            return {str: st.sampled_from(["YWJj", ""]), bool: st.booleans(), dict: st.just({"k": 1})}.get(
                kind, ODD
            )


def objects(shape: shapes.Shape) -> st.SearchStrategy[Json]:
    members: dict[str, st.SearchStrategy[Any]] = {}
    for name, kind in shape.items():
        if name in {"timestamp", "statusTimestampAfter", "raw"}:
            continue  # texts of a form: not a question of shape
        good = fitting(kind)
        members[name] = st.one_of(*[good] * 12, ODD)
    some = st.fixed_dictionaries({}, optional=members)
    return st.builds(
        lambda made, spelled, unknown: (
            {(snake(name) if name in spelled else name): value for name, value in made.items()} | unknown
        ),
        some,
        st.sets(st.sampled_from(sorted(shape)), max_size=1),
        st.just({}) | st.just({}) | st.just({"unknown_member": [1], "$": None}),
    )


def compare(ours: Any, value: Json, message: Any) -> None:
    before = copy.deepcopy(value)
    try:
        theirs = ParseDict(copy.deepcopy(value), type(message)(), ignore_unknown_fields=True)
    except ParseError:
        with pytest.raises(A2AFault):
            ours(value)
        return
    try:
        assert ours(value) is value
    except A2AFault as fault:
        # The SDK takes a list of anything for an empty object, and false for the first name of an enumeration.
        assert "must be an object" in str(fault) or "must be a name" in str(fault)  # noqa: PT017
        return
    assert ParseDict(value, type(message)(), ignore_unknown_fields=True) == theirs
    again = copy.deepcopy(value)
    assert ours(again) == value
    assert value.get("unknown_member") == before.get("unknown_member")


@given(params=objects(REQUESTS["SendMessage"]))
@settings(max_examples=120, deadline=None)
def test_a_send_is_taken_as_the_sdk_takes_it(params: Json) -> None:
    compare(lambda value: normalise_request("SendMessage", value), params, a2a_pb2.SendMessageRequest())


def test_another_spelling_cannot_hide_a_task_from_the_access_check() -> None:
    params = {"message": {"message_id": "m", "task_id": "T", "context_id": None, "role": 1, "my_own": 1}}
    assert normalise_request("SendMessage", params) == {
        "message": {"messageId": "m", "taskId": "T", "role": "ROLE_USER", "my_own": 1}
    }
    with pytest.raises(A2AFault, match=r"message\.taskId: appears twice, also as task_id"):
        normalise_request("SendMessage", {"message": {"taskId": "mine", "task_id": "T"}})
