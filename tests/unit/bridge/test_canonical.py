import json
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.canonical import canonical, canonical_items
from bridge.errors import NotCanonical
from bridge.jsontext import STORED_DEPTH_MAX, parse
from tests.unit.bridge.test_jsontext import values

# RFC 8785, appendix B
IEEE = {
    "0000000000000000": "0",
    "8000000000000000": "0",
    "0000000000000001": "5e-324",
    "8000000000000001": "-5e-324",
    "7fefffffffffffff": "1.7976931348623157e+308",
    "ffefffffffffffff": "-1.7976931348623157e+308",
    "4340000000000000": "9007199254740992",
    "c340000000000000": "-9007199254740992",
    "4430000000000000": "295147905179352830000",
    "44b52d02c7e14af5": "9.999999999999997e+22",
    "44b52d02c7e14af6": "1e+23",
    "44b52d02c7e14af7": "1.0000000000000001e+23",
    "444b1ae4d6e2ef4e": "999999999999999700000",
    "444b1ae4d6e2ef4f": "999999999999999900000",
    "444b1ae4d6e2ef50": "1e+21",
    "3eb0c6f7a0b5ed8c": "9.999999999999997e-7",
    "3eb0c6f7a0b5ed8d": "0.000001",
    "41b3de4355555553": "333333333.3333332",
    "41b3de4355555554": "333333333.33333325",
    "41b3de4355555555": "333333333.3333333",
    "41b3de4355555556": "333333333.3333334",
    "41b3de4355555557": "333333333.33333343",
    "becbf647612f3696": "-0.0000033333333333333333",
    "43143ff3c1cb0959": "1424953923781206.2",
}


@pytest.mark.parametrize(("bits", "written"), IEEE.items())
def test_numbers_of_the_rfc(bits: str, written: str) -> None:
    (number,) = struct.unpack(">d", bytes.fromhex(bits))
    assert canonical(number) == written.encode()


def test_the_example_of_the_rfc() -> None:
    value = parse(
        '{"numbers":[333333333.33333329,1E30,4.50,2e-3,0.000000000000000000000000001],'
        r'"string":"\u20ac$\u000F\u000aA'
        "'"
        r'\u0042\u0022\u005c\\\"\/","literals":[null,true,false]}'
    )
    assert canonical(value).decode() == (
        '{"literals":[null,true,false],"numbers":[333333333.3333333,1e+30,4.5,0.002,1e-27],'
        r'"string":"€$\u000f\nA' + "'" + r'B\"\\\\\"/"}'
    )


def test_members_are_sorted_by_utf16_code_units() -> None:
    keys = ["\u20ac", "\r", "\ufb33", "1", "\U0001f600", "\u0080", "\u00f6"]
    found = json.loads(canonical(dict.fromkeys(keys)), object_pairs_hook=list)
    assert [key for key, _ in found] == ["\r", "1", "\u0080", "\u00f6", "\u20ac", "\U0001f600", "\ufb33"]


def test_integers_beyond_doubles_are_written_in_full() -> None:
    assert canonical([2**53 + 1, -(10**30)]) == b"[9007199254740993,-1000000000000000000000000000000]"
    assert canonical(2**53 + 1) != canonical(2**53)


def deep(levels: int) -> Any:
    value: Any = 1
    for _ in range(levels):
        value = [value]
    return value


@pytest.mark.parametrize(
    "value",
    [
        float("nan"),
        float("-inf"),
        "\ud800",
        {"\ud800": 1, "a": 1},
        {1: 1},
        [b""],
        {"a": {1, 2}},
        deep(STORED_DEPTH_MAX + 1),
    ],
    ids=str,
)
def test_values_without_a_canonical_form_are_refused(value: Any) -> None:
    with pytest.raises(NotCanonical):
        canonical(value)


ALL_CHARACTERS = "".join(map(chr, [*range(0xD800), *range(0xE000, 0x10100)]))


@given(values | st.sampled_from([1.0, 1e21, {"\U00010000": 1, "\ue000": 2}, {"b": 1, "a": 2}]))
def test_a_long_array_is_written_like_its_items(value: Any) -> None:
    item = {"role": "user", "content": value}
    assert canonical([item] * 9) == b"[%b]" % b",".join([canonical(item)] * 9)
    assert [*canonical_items([item] * 9)] == [canonical(item)] * 9


@pytest.mark.parametrize("item", [{1: 2}, ["\ud800"], [float("nan")], [{1}]])
def test_a_long_array_without_a_canonical_form_is_refused(item: Any) -> None:
    with pytest.raises(NotCanonical):
        canonical([item] * 9)


def test_a_long_array_has_the_same_depth_limit() -> None:
    item = json.loads("[" * (STORED_DEPTH_MAX - 1) + "]" * (STORED_DEPTH_MAX - 1))
    assert canonical([item] * 9).startswith(b"[" * STORED_DEPTH_MAX)
    with pytest.raises(NotCanonical):
        canonical([[item]] * 9)


@pytest.mark.parametrize("value", [ALL_CHARACTERS, 1 << 70], ids=["text", "integer"])
def test_a_long_array_keeps_escapes_and_large_integers(value: Any) -> None:
    assert canonical([[value]] * 9) == json.dumps([[value]] * 9, ensure_ascii=False, separators=",:").encode()


LONG_TEXT = "x" * 20_000


@given(values)
def test_a_value_beside_a_long_text_is_written_as_it_is_alone(value: Any) -> None:
    assert canonical({"b": value, "a": LONG_TEXT}) == b'{"a":"%b","b":%b}' % (LONG_TEXT.encode(), canonical(value))


def test_a_long_text_changes_neither_the_depth_limit_nor_the_escapes() -> None:
    item = json.loads("[" * (STORED_DEPTH_MAX - 1) + "]" * (STORED_DEPTH_MAX - 1))
    assert canonical([item, LONG_TEXT]).startswith(b"[" * STORED_DEPTH_MAX)
    assert (
        canonical(LONG_TEXT + ALL_CHARACTERS)
        == json.dumps(LONG_TEXT + ALL_CHARACTERS, ensure_ascii=False).encode()
    )
    for refused in ([item], float("nan"), "\ud800", {1: 2}):
        with pytest.raises(NotCanonical):
            canonical([refused, LONG_TEXT])
