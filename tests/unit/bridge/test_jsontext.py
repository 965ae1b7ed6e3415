import copy
import json
import sys
import tracemalloc
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bridge.canonical import canonical
from bridge.errors import MalformedJson
from bridge.jsontext import (
    DEPTH_MAX,
    PIECES_MAX,
    VALUES_MAX,
    parse,
    parse_request,
    value_marks,
    write,
    write_checked,
)

text = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
numbers = st.one_of(
    st.integers(-(2**70), 2**70), st.integers(), st.floats(allow_nan=False, allow_infinity=False), st.booleans()
)
values: st.SearchStrategy[Any] = st.recursive(
    st.one_of(st.none(), numbers, text),
    lambda inner: st.one_of(st.lists(inner, max_size=4), st.dictionaries(text, inner, max_size=4)),
    max_leaves=20,
)


@settings(deadline=None)
@given(values)
def test_every_value_arrives_equal_and_of_the_same_type(value: Any) -> None:
    assert repr(parse(write(value))) == repr(value)


@pytest.mark.parametrize(
    "integer",
    [
        2**63,
        10**19 - 1,
        -(2**63),
        1 - 10**19,
        2**64 - 1,
        2**64,
        -(2**63) - 1,
        10**19,
        10**18,
        -(10**400),
        10**4000,
    ],
)
def test_integers_of_any_size_are_exact(integer: int) -> None:
    found = parse(f'{{"n":[{integer}]}}')
    assert found == {"n": [integer]}
    assert type(found["n"][0]) is int
    assert write(found) == f'{{"n":[{integer}]}}'.encode()


@pytest.mark.parametrize("exponent", ["", "e-7", "E+30"])
@pytest.mark.parametrize("digits", ["123456789012345678", "100000000000000001", "7" * 19, "3" * 60])
def test_a_long_decimal_keeps_its_digits_wherever_its_point_is(digits: str, exponent: str) -> None:
    pointed = [f"{digits[:at]}.{digits[at:]}" for at in range(1, len(digits))]
    for number in (digits, f"0.{digits}", f"-0.000{digits}", *pointed):
        for beside in ("1.5", "null", 2**70):
            sent = f'{{"a":[{number}{exponent},{beside}]}}'.encode()
            assert write(parse(sent)) == write_checked(copy.deepcopy(parse(sent))) == sent


def test_for_rules_and_identities_a_long_decimal_is_the_nearest_double() -> None:
    found = parse("[0.1000000000000000000001]")
    assert (found, canonical(found)) == ([0.1], b"[0.1]")


def test_of_duplicate_keys_the_last_wins_on_both_paths() -> None:
    assert parse('{"a":1,"a":2}') == {"a": 2}
    assert parse(f'{{"a":1,"a":{2**65}}}') == {"a": 2**65}


BROKEN = [
    "",
    " ",
    "{",
    "[1,]",
    "NaN",
    "-Infinity",
    "1e400",
    "01",
    '"\\ud800"',
    "'a'",
    "[1] 2",
    "\ufeff1",
    '"\n"',
]


@pytest.mark.parametrize("broken", BROKEN)
@pytest.mark.parametrize("beside", ["[%s, 1]", "[%s, 12345678901234567890]", "[12345678901234567890, %s]"])
def test_invalid_json_is_refused_on_both_paths(broken: str, beside: str) -> None:
    # Inside a list an empty element or a second value is broken as well, so every case fails in every place.
    with pytest.raises(MalformedJson):
        parse(beside % broken)
    with pytest.raises(MalformedJson):
        parse(broken)


@pytest.mark.parametrize("leaf", ["", "1", "12345678901234567890"])
def test_nesting_is_bounded_by_the_same_number_everywhere(leaf: str) -> None:
    assert parse("[" * DEPTH_MAX + leaf + "]" * DEPTH_MAX)
    assert parse('{"a":' * (DEPTH_MAX - 1) + "[" + leaf + "]" + "}" * (DEPTH_MAX - 1))
    with pytest.raises(MalformedJson):
        parse("[" * (DEPTH_MAX + 1) + leaf + "]" * (DEPTH_MAX + 1))
    with pytest.raises(MalformedJson):
        parse('{"a":' * DEPTH_MAX + "[" + leaf + "]" + "}" * DEPTH_MAX)


@pytest.mark.parametrize("tail", ["", "12345678901234567890"])
def test_a_hostile_depth_is_refused_without_harm(tail: str) -> None:
    with pytest.raises(MalformedJson):
        parse("[" * 200_000 + tail)


@pytest.mark.parametrize(
    "value",
    [
        float("nan"), [float("inf")], {"a": {"b": float("-inf")}}, {1: 2}, [2**80, {1: 2}], "\ud800", {1}, b"",
        [[None], float("nan")], json.loads("[" * (DEPTH_MAX + 5) + "]" * (DEPTH_MAX + 5)),
    ],
)  # fmt: skip
def test_values_that_would_not_round_trip_are_not_written(value: Any) -> None:
    with pytest.raises(MalformedJson):
        write_checked(value)


@pytest.mark.parametrize("piece", [b"{}", b"[]", b'"x"', b'{"text":"x"}'])
def test_a_request_has_no_more_pieces_than_can_be_read_at_once(piece: bytes) -> None:
    """A message of a few million parts stopped a sidecar for seven seconds and took 2 GB."""
    text = b"[%b]" % b",".join([piece] * PIECES_MAX)
    with pytest.raises(MalformedJson, match="1,000,000 arrays, objects and strings"):
        parse_request(text)


def test_a_request_has_a_limit_on_numbers_but_not_on_commas_in_a_text() -> None:
    numbers = b"0," * (VALUES_MAX + 1)
    with pytest.raises(MalformedJson, match="4,000,000 values"):
        parse_request(b"[%b0]" % numbers)
    assert parse_request(b'"%b"' % numbers) == numbers.decode()


def test_brackets_inside_strings_are_not_counted() -> None:
    told = "[{" * PIECES_MAX + '"' * 3 * PIECES_MAX + "\\"
    assert parse_request(write({"text": told, "data": [0] * PIECES_MAX})) == {
        "text": told,
        "data": [0] * PIECES_MAX,
    }


@pytest.mark.parametrize("writer", [write, write_checked])
def test_written_text_takes_no_spare_memory(writer: Callable[[Any], bytes]) -> None:
    """The library writes into blocks of 4 KB and more, and a thousand events of 60 bytes kept 4 MB."""
    tracemalloc.start()
    try:
        kept = [writer({"text": "x" * 50}) for _ in range(1000)]
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < sum(map(sys.getsizeof, kept)) * 1.2


def test_a_request_may_begin_with_a_byte_order_mark() -> None:
    assert parse_request('{"text":"\ufeff"}'.encode("utf-8-sig")) == {"text": "\ufeff"}


def test_a_long_request_with_few_values_is_parsed() -> None:
    assert parse_request(write({"text": "x" * PIECES_MAX})) == {"text": "x" * PIECES_MAX}


@pytest.mark.parametrize("number", ["1", "0.5", str(2**70), "-" + "9" * 400, "0.12345678901234567890123"])
def test_a_number_is_as_exact_in_a_long_text(number: str) -> None:
    text = f'["{"x" * 100_000}",{{"deep":[{number}]}}]'.encode()
    assert write(parse(text)) == text


@pytest.mark.parametrize("broken", ["1e999", "NaN", '"\\ud800"', "[" * DEPTH_MAX + "]" * DEPTH_MAX])
@pytest.mark.parametrize("beside", ["1", str(2**70)])
def test_a_long_text_is_refused_like_a_short_one(broken: str, beside: str) -> None:
    with pytest.raises(MalformedJson):
        parse(f'["{"x" * 100_000}",{beside},{broken}]')


@pytest.mark.parametrize("gap", [0, 65_533, 65_534, 65_535, 200_000])
def test_value_marks_are_found_around_a_long_stretch_without_any(gap: int) -> None:
    assert value_marks(b'["%b",{}]' % (b"x" * gap)) == b'["",{'
