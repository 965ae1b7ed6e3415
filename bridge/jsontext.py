"""Lossless JSON parsing and serialization.

The fast parser (orjson) silently turns integers beyond 64 bits into floats, which would change a client's data.
This module detects texts that need the slower, exact parser, and rejects texts that no peer could carry.

Every value survives a round trip: integers of any size (up to the interpreter's 4,300 digits), any finite double,
and decimals with more digits than a double holds. Of duplicate keys the last wins. Key order and white space are
not guaranteed.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import chain
from math import isfinite, isinf
from typing import Any

import orjson

from bridge.errors import MalformedJson

Json = dict[str, Any]
"""A JSON object."""

DEPTH_MAX = 200
# Input is wrapped before it is stored (a message in an intent in a body), and input accepted at the limit must
# stay readable. orjson writes at most 254 levels.
STORED_DEPTH_MAX = 250

PIECES_MAX = 1_000_000
"""Maximum number of arrays, objects and strings in one request.

Once parsed, each takes up to thirty times its text size; a few million block a sidecar for seconds and take 2 GB.
"""
VALUES_MAX = 4_000_000
"""Maximum number of values of any type in one request. A parsed number takes up to sixty times its text size."""

# Digit runs are found by mapping every digit to 0 and searching for the run. This runs on every streamed event
# and is several times faster than a regular expression. 64 bits hold any 19 digits, or 18 after a minus sign.
# Nanosecond timestamps have 19 digits in this century and must stay on the fast path.
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789E", b"000000000e")
_NUMBERS_TO_ZERO = bytes.maketrans(b"123456789.eE", b"0" * 12)
_LONG_RUN = b"0" * 19
_DOUBLE_DIGITS = 17
_MAPPED_BYTES = 1 << 20
_COUNTED_BYTES = 1 << 16
_VALUE_MARKS = b',[{"'
_NOT_VALUE_MARKS = bytes(set(range(256)) - set(_VALUE_MARKS))
_TOO_LONG = (b"0" * 20, b"-" + _LONG_RUN, b"0" * (_DOUBLE_DIGITS + 1) + b"e")
# Matches 18 digits around a decimal point, ignoring leading zeros. Starting at the point makes the search fast.
_LONG_DECIMAL = re.compile(
    rb"\.(?:0*+\d{18}|(?<=[1-9]\.)\d{17}|(?<=\d\d\.)(?:%b))"
    % b"|".join(rb"(?<=\d{%d}\.)\d{%d}" % (before, 18 - before) for before in range(2, 18))
)


class LongDecimal(float):
    """A decimal with more digits than a double holds; acts as the nearest double but is written verbatim."""

    __slots__ = ("text",)
    text: str


def parse(data: bytes | bytearray | memoryview | str, *, within: int = 0) -> Any:
    """Parses one JSON text from an external source.

    Args:
        data: UTF-8 bytes, or text.
        within: the levels of nesting around it, if it is part of a larger text.

    Returns:
        dict, list, str, int, float, bool or None.

    Raises:
        MalformedJson: not JSON (RFC 8259), empty, NaN or Infinity, a number beyond a double's range, a lone
            surrogate, or more than ``DEPTH_MAX`` levels of nesting.
    """
    return _parse(data, DEPTH_MAX - within)


def parse_request(body: bytes | bytearray) -> Any:
    """Parses an untrusted request body. A byte order mark is ignored, as by the SDK's server.

    Raises:
        MalformedJson: as for ``parse``, or more than ``PIECES_MAX`` arrays, objects and strings, or
            ``VALUES_MAX`` values.
    """
    text = bytes(body).removeprefix(b"\xef\xbb\xbf")
    pieces, values = _count_values(text)
    if pieces > PIECES_MAX:
        raise MalformedJson(f"more than {PIECES_MAX:,} arrays, objects and strings")
    if values > VALUES_MAX:
        raise MalformedJson(f"more than {VALUES_MAX:,} values")
    return _parse(text, DEPTH_MAX)


def parse_stored(body: bytes) -> dict[str, Any]:
    """Parses a journal body, which must be an object and may nest slightly deeper than external input.

    Raises:
        MalformedJson: as ``parse`` (beyond ``STORED_DEPTH_MAX`` levels), or not an object.
    """
    value = _parse(body, STORED_DEPTH_MAX)
    if type(value) is not dict:
        raise MalformedJson("not a JSON object")
    return value


def write(value: Any) -> bytes:
    """Serializes, compactly and exactly, a value that ``parse`` could have returned.

    Raises:
        MalformedJson: a type, key or string that JSON cannot carry.
    """
    try:
        return exact_copy(orjson.dumps(value, _as_it_came))
    except TypeError as error:
        if "64-bit" not in str(error):
            raise MalformedJson(str(error)) from None
    try:
        return exact_copy(orjson.dumps(_spelled_out(value), _as_it_came))
    except (TypeError, ValueError, RecursionError) as error:
        raise MalformedJson(str(error)) from None


def write_checked(value: Any) -> bytes:
    """Serializes a value supplied by user code, rejecting it unless it would survive a round trip.

    Raises:
        MalformedJson: NaN, infinity, a non-string key, a lone surrogate, nesting too deep, or an unsupported type.
    """
    try:
        text = exact_copy(orjson.dumps(value, _as_it_came, option=_AS_IT_IS))
    except TypeError as error:
        if "64-bit" not in str(error):
            raise MalformedJson(str(error)) from None
        text = b"null"  # a large integer: forces the check and the exact write below
    if b"null" in text or text.count(b"[") + text.count(b"{") > DEPTH_MAX:
        # orjson silently writes NaN as null.
        _check_round_trip(value, DEPTH_MAX)
        text = write(value)
    return text


def object_at(value: object, *path: str) -> dict[str, Any]:
    """Returns a value, or its member at a path of names, if that is an object; otherwise an empty object."""
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else {}


def objects_in(value: object) -> list[dict[str, Any]]:
    """Returns the objects in an array; none if the value is not an array."""
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def without_members(value: Json, *names: str) -> Json:
    """Returns a shallow copy of an object that lacks these members."""
    return {name: each for name, each in value.items() if name not in names}


def value_marks(text: bytes | bytearray) -> bytes:
    """Returns a text's commas, quotes and opening brackets. It skips long stretches without any."""
    windows = (text[at : at + _COUNTED_BYTES] for at in range(0, len(text), _COUNTED_BYTES))
    marked = (window for window in windows if any(mark in window for mark in _VALUE_MARKS))
    return b"".join(window.translate(None, _NOT_VALUE_MARKS) for window in marked)


def _as_it_came(value: Any) -> orjson.Fragment:
    if type(value) is not LongDecimal:
        raise TypeError
    return orjson.Fragment(value.text)


def _spelled_out(value: Any) -> Any:
    """Returns the value with large integers replaced by text fragments, which orjson writes verbatim."""
    if isinstance(value, dict):
        return {name: _spelled_out(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_spelled_out(each) for each in value]
    if isinstance(value, str | LongDecimal) or (isinstance(value, int | float) and abs(value) < 2**63):
        return value
    return orjson.Fragment(_strictly(value))


_strictly = json.JSONEncoder(allow_nan=False).encode


def exact_copy(text: bytes) -> bytes:
    """Copies the text into an exactly sized buffer; orjson's is at least 4 KB and up to eight times too large.

    This matters because thousands of journals, views and responses stay in memory. The unused pages of a large
    buffer are never touched, so a copy would only double its size.
    """
    return b"".join((text, b"")) if len(text) < _MAPPED_BYTES else text


_AS_IT_IS = orjson.OPT_PASSTHROUGH_DATACLASS | orjson.OPT_PASSTHROUGH_DATETIME


def _check_round_trip(value: Any, depth: int) -> None:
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
            _check_round_trip(item, depth - 1)


def _count_values(text: bytes) -> tuple[int, int]:
    """Counts arrays, objects and strings, and values; may overcount while both stay within their limits."""
    if len(text) <= PIECES_MAX:
        return 0, 0
    marks = value_marks(text)
    pieces, values = marks.count(b"[") + marks.count(b"{") + marks.count(b'"') // 2, marks.count(b",")
    if pieces <= PIECES_MAX and values <= VALUES_MAX:
        return pieces, values
    bare = text.replace(b"\\\\", b"").replace(b'\\"', b"")  # strings may contain any brackets and quotes
    strings = bare.count(b'"') // 2
    if strings > PIECES_MAX:
        return strings, 0
    outside = b"".join(bare.split(b'"')[::2])
    return strings + outside.count(b"[") + outside.count(b"{"), outside.count(b",")


def _parse(data: bytes | bytearray | memoryview | str, depth_max: int) -> Any:
    try:
        text = data.encode() if isinstance(data, str) else bytes(data)
        if len(text) > _COUNTED_BYTES:
            return _parse_long(text, depth_max)
        value = _parse_exactly(text) if _may_not_fit(text) else orjson.loads(text)
    except (ValueError, RecursionError) as error:
        raise MalformedJson(str(error)) from None
    if text.count(b"[") + text.count(b"{") > depth_max:  # most texts cannot be too deep, and skip the walk
        _types_in(value, depth_max)
    return value


def _parse_long(text: bytes, depth_max: int) -> Any:
    """Searches a text for long numbers only if it has a float, because that search takes longer than the parse."""
    try:
        value = orjson.loads(text)
    except ValueError:
        if not _may_not_fit(text):
            raise
    else:
        if float not in _types_in(value, depth_max) or not _may_not_fit(text):
            return value
        del value
    _types_in(value := _parse_exactly(text), depth_max)
    return value


def _may_not_fit(text: bytes) -> bool:
    if _LONG_RUN not in text.translate(_NUMBERS_TO_ZERO):
        return False
    digits = text.translate(_DIGITS_TO_ZERO)
    return any(run in digits for run in _TOO_LONG) or _LONG_DECIMAL.search(text) is not None


def _parse_exactly(text: bytes) -> Any:
    value = json.loads(text.decode(), parse_float=_finite, parse_constant=_no_constant)
    # The standard parser accepts lone surrogates; encoding them as UTF-8 raises.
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


def _types_in(value: Any, depth_max: int) -> set[type]:
    """Returns the types of a value and of all inside it. Raises ``MalformedJson`` if it is nested too deeply."""
    found = {type(value)}
    for depth, (_, types) in enumerate(levels(value), 1):
        if depth > depth_max:
            raise MalformedJson(f"nested deeper than {depth_max} levels")
        found |= types
    return found


def levels(value: Any) -> Iterator[tuple[list[dict[Any, Any]], set[type]]]:
    """Yields, for each level of nesting, its objects and the types of the values in its objects and arrays.

    It does not recurse, because a hostile text may be deeper than the interpreter's stack.
    """
    objects: list[dict[Any, Any]] = []
    arrays, types = [[value]], {type(value)}
    while dict in types or list in types:
        objects, arrays = (
            [each for each in _values(objects, arrays) if type(each) is dict] if dict in types else [],
            [each for each in _values(objects, arrays) if type(each) is list] if list in types else [],
        )
        types = set(map(type, _values(objects, arrays)))
        yield objects, types


def _values(objects: list[dict[Any, Any]], arrays: list[list[Any]]) -> Iterator[Any]:
    return chain.from_iterable(chain(map(dict.values, objects), arrays))
