"""JSON as it is on the wire: bytes to values and back, with every value arriving equal.

The data plane works on plain JSON values, so one careless number could change a client's data: the fast parser
turns integers beyond 64 bits into floats without a word. This file knows which texts need the exact, slower way
and which texts are refused because no peer could carry them. It must not know what any member means.

What is promised: every value equal, integers of any size (up to the interpreter's 4,300 digits), any finite
double and decimals of more digits than a double has included; of duplicate keys the last wins. Order and
white space of the text are not promised.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from math import isfinite, isinf
from typing import Any

import orjson

from bridge.errors import MalformedJson

DEPTH_MAX = 200
# What arrives is wrapped before it is stored (a message inside an intent inside a body): what was accepted at the
# limit must stay readable. orjson writes 254 levels.
STORED_DEPTH_MAX = 250

PIECES_MAX = 1_000_000
"""Arrays, objects and strings in one request. Each takes up to thirty times its letters once it is read: a
message of a few million parts stopped a sidecar for seconds, and took 2 GB."""

# Runs of digits are found by mapping every digit to 0 and searching for the run: several times faster than a
# regular expression, and this is looked at for every streamed event. 64 bits hold any 19 digits, behind a minus
# only 18. Times in nanoseconds have 19 in this century: those must not take the slower way.
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789E", b"000000000e")
_NUMBERS_TO_ZERO = bytes.maketrans(b"123456789.eE", b"0" * 12)
_LONG_RUN = b"0" * 19
_DOUBLE_DIGITS = 17
_TOO_LONG = (b"0" * 20, b"-" + _LONG_RUN, b"0" * (_DOUBLE_DIGITS + 1) + b"e")
# 18 digits around a point, leading zeros apart. It begins with the point, which is found fast.
_LONG_DECIMAL = re.compile(
    rb"\.(?:0*+\d{18}|(?<=[1-9]\.)\d{17}|(?<=\d\d\.)(?:%b))"
    % b"|".join(rb"(?<=\d{%d}\.)\d{%d}" % (before, 18 - before) for before in range(2, 18))
)


class LongDecimal(float):
    """A number of more digits than a double has: the nearest double to every rule, and written as it came."""

    __slots__ = ("text",)
    text: str


def parse(data: bytes | bytearray | memoryview | str) -> Any:
    """Read one JSON text from outside.

    Args:
        data: UTF-8 bytes, or text.

    Returns:
        dict, list, str, int, float, bool or None.

    Raises:
        MalformedJson: not JSON (RFC 8259), empty, NaN or Infinity, a number beyond a double's range, a lone
            surrogate, or more than ``DEPTH_MAX`` levels of nesting.
    """
    return _parse(data, DEPTH_MAX)


def parse_request(body: bytes | bytearray) -> Any:
    """Read what anybody may send.

    Raises:
        MalformedJson: as ``parse``, or more than ``PIECES_MAX`` pieces.
    """
    text = bytes(body)
    if _pieces(text) > PIECES_MAX:
        raise MalformedJson(f"more than {PIECES_MAX:,} arrays, objects and strings")
    return _parse(text, DEPTH_MAX)


def parse_stored(body: bytes) -> dict[str, Any]:
    """Read a journal body: an object, and a little deeper than what may come from outside.

    Raises:
        MalformedJson: as ``parse`` (beyond ``STORED_DEPTH_MAX`` levels), or not an object.
    """
    value = _parse(body, STORED_DEPTH_MAX)
    if type(value) is not dict:
        raise MalformedJson("not a JSON object")
    return value


def write(value: Any) -> bytes:
    """Write a value that ``parse`` could have returned, compactly and exactly.

    Raises:
        MalformedJson: a type, key or string that JSON cannot carry.
    """
    try:
        return _trimmed(orjson.dumps(value, _as_it_came))
    except TypeError as error:
        if "64-bit" not in str(error):
            raise MalformedJson(str(error)) from None
    try:
        return _trimmed(orjson.dumps(_spelled_out(value), _as_it_came))
    except (TypeError, ValueError, RecursionError) as error:
        raise MalformedJson(str(error)) from None


def write_given(value: Any) -> bytes:
    """Write a value that somebody's program made, or refuse it: it must come back equal.

    Raises:
        MalformedJson: NaN, infinity, a key that is no string, a lone surrogate, too deep nesting, another type.
    """
    try:
        text = _trimmed(orjson.dumps(value, _as_it_came, option=_AS_IT_IS))
    except TypeError as error:
        if "64-bit" not in str(error):
            raise MalformedJson(str(error)) from None
        text = b"null"  # a large number: looked at below, and written exactly
    if b"null" in text or text.count(b"[") + text.count(b"{") > DEPTH_MAX:
        # The fast writer turns NaN into null without a word.
        _check_given(value, DEPTH_MAX)
        text = write(value)
    return text


def _as_it_came(value: Any) -> orjson.Fragment:
    if type(value) is not LongDecimal:
        raise TypeError
    return orjson.Fragment(value.text)


def _spelled_out(value: Any) -> Any:
    """The same with its large integers as text, which the fast writer takes as it is."""
    if isinstance(value, dict):
        return {name: _spelled_out(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_spelled_out(each) for each in value]
    if isinstance(value, str | LongDecimal) or (isinstance(value, int | float) and abs(value) < 2**63):
        return value
    return orjson.Fragment(_strictly(value))


_strictly = json.JSONEncoder(allow_nan=False).encode


def _trimmed(text: bytes) -> bytes:
    """The same text in a block of its size: the writer's is 4 KB at least, and up to eight times too long.

    Journals, views and answers are kept, by the thousand.
    """
    return b"".join((text, b""))


_AS_IT_IS = orjson.OPT_PASSTHROUGH_DATACLASS | orjson.OPT_PASSTHROUGH_DATETIME


def _check_given(value: Any, depth: int) -> None:
    if isinstance(value, float) and not isfinite(value):
        raise MalformedJson(f"{value!r} is not a JSON number")
    if isinstance(value, dict | list | tuple):
        if depth == 0:
            raise MalformedJson(f"nested deeper than {DEPTH_MAX} levels")
        if isinstance(value, dict):
            for key in value:
                if not isinstance(key, str):
                    raise MalformedJson(f"{key!r} is not a string key")
            value = value.values()
        for item in value:
            _check_given(item, depth - 1)


def _pieces(text: bytes) -> int:
    """How many arrays, objects and strings there are; no fewer than that while it does not matter."""
    found = text.count(b"[") + text.count(b"{") + text.count(b'"') // 2
    if found <= PIECES_MAX:
        return found
    bare = text.replace(b"\\\\", b"").replace(b'\\"', b"")  # a text may have any number of brackets and quotes
    strings = bare.count(b'"') // 2
    if strings > PIECES_MAX:
        return strings
    outside = b"".join(bare.split(b'"')[::2])
    return strings + outside.count(b"[") + outside.count(b"{")


def _parse(data: bytes | bytearray | memoryview | str, depth_max: int) -> Any:
    try:
        text = data.encode() if isinstance(data, str) else bytes(data)
        value = _parse_exactly(text) if _may_not_fit(text) else orjson.loads(text)
    except (ValueError, RecursionError) as error:
        raise MalformedJson(str(error)) from None
    # A text without that many brackets cannot be that deep; most need no walk.
    if text.count(b"[") + text.count(b"{") > depth_max and _deeper_than(value, depth_max):
        raise MalformedJson(f"nested deeper than {depth_max} levels")
    return value


def _may_not_fit(text: bytes) -> bool:
    if _LONG_RUN not in text.translate(_NUMBERS_TO_ZERO):
        return False
    digits = text.translate(_DIGITS_TO_ZERO)
    return any(run in digits for run in _TOO_LONG) or _LONG_DECIMAL.search(text) is not None


def _parse_exactly(text: bytes) -> Any:
    value = json.loads(text.decode(), parse_float=_finite, parse_constant=_no_constant)
    # The standard parser lets lone surrogates pass; only writing them as UTF-8 shows them.
    json.dumps(value, ensure_ascii=False).encode()
    return value


def _finite(number: str) -> float:
    value = float(number)
    if isinf(value):
        raise ValueError("number is infinity when parsed as double")
    if len(number.lower().partition("e")[0].replace(".", "").strip("-0")) <= _DOUBLE_DIGITS:
        return value
    long = LongDecimal(value)
    long.text = number
    return long


def _no_constant(name: str) -> Any:
    raise ValueError(f"{name} is not JSON")


def _deeper_than(value: Any, depth_max: int) -> bool:
    # Level by level instead of recursively: a hostile text may be deeper than the interpreter's stack.
    level = _containers((value,))
    for _ in range(depth_max):
        level = [
            child
            for container in level
            for child in _containers(container.values() if type(container) is dict else container)
        ]
    return bool(level)


def _containers(values: Iterable[Any]) -> list[Any]:
    return [value for value in values if type(value) is dict or type(value) is list]
