"""Canonical JSON (RFC 8785), so that equal values hash equally on every sidecar and library version.

Ids are hashes of this form. It deviates from the RFC in one point: integers beyond 2^53 are written in full,
because rounding them would give two different intents the same id.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import chain
from json.encoder import encode_basestring
from math import isfinite
from typing import Any

import orjson

from bridge.errors import NotCanonical
from bridge.incremental import Array, Item, digest_of
from bridge.jsontext import STORED_DEPTH_MAX, exact_copy, levels

_PLAIN_TYPES = frozenset({dict, list, str, int, bool, type(None)})
_LONG_ARRAY = 8
_LONG_TEXT = 1 << 14
"""A shorter text is written here faster than its value is checked for orjson."""
_FAST_LEVELS = 4


def canonical(value: Any) -> bytes:
    """Returns the canonical UTF-8 encoding of a JSON value.

    Args:
        value: dict with string keys, list, str, int, float, bool or None, as ``jsontext.parse`` returns them.

    Raises:
        NotCanonical: NaN, infinity, a lone surrogate, a non-string key, an unsupported type, or nesting too deep.
    """
    if len(text := _written_by_orjson(value)) > _LONG_TEXT and _is_plain([value], STORED_DEPTH_MAX):
        return exact_copy(text)
    del text  # it may be large
    parts: list[str] = []
    try:
        _write(value, parts, STORED_DEPTH_MAX)
        parts[:] = ["".join(parts)]  # frees the pieces before the text is copied again
        return parts[0].encode()
    except UnicodeEncodeError as error:
        raise NotCanonical(f"lone surrogate ({error.reason})") from None


def canonical_digest(value: Any) -> str:
    """Returns the SHA-256 of ``canonical(value)``. Of an ``Array``, it encodes and hashes only what is new."""
    try:
        if scalar := _SCALARS.get(type(value)):  # most of an outline's values
            return sha256(scalar(value).encode()).hexdigest()
        _write(value, parts := _PartsWithArrays(), STORED_DEPTH_MAX)
        return digest_of([*parts.finished, "".join(parts)], _encoded)
    except UnicodeEncodeError as error:
        raise NotCanonical(f"lone surrogate ({error.reason})") from None


class _PartsWithArrays(list[str]):
    finished: tuple[str | Array, ...] = ()


def _encoded(items: list[Item]) -> list[bytes]:
    new = [each for each in items if not each.canonical]
    values = [each.value for each in new]
    texts = canonical_items(values) if len(new) >= _LONG_ARRAY else map(canonical, values)
    for item, text in zip(new, texts, strict=True):
        item.canonical = exact_copy(text)
    return [each.canonical for each in items]


def canonical_items(values: list[Any]) -> Iterator[bytes]:
    """Yields the canonical encoding of each value. For many objects this is faster than a call for each."""
    is_plain = _is_plain(values, STORED_DEPTH_MAX)
    return ((is_plain and _written_by_orjson(each)) or canonical(each) for each in values)


def _written_by_orjson(value: object) -> bytes:
    """Returns the encoding of a plain value, or b"" if it holds a large integer or a lone surrogate."""
    try:
        return orjson.dumps(value, option=orjson.OPT_SORT_KEYS)
    except TypeError:
        return b""


def _is_plain(value: object, depth: int) -> bool:
    """Whether orjson can write a value: it has no floats, only ASCII keys and at most ``depth`` inner levels."""
    with suppress(TypeError):  # a key that is not a string
        return all(
            level <= depth and types <= _PLAIN_TYPES and "".join(chain.from_iterable(objects)).isascii()
            for level, (objects, types) in enumerate(levels(value))
        )
    return False


def _write(value: Any, parts: list[str], depth: int) -> None:
    if depth == 0 and isinstance(value, dict | list | tuple):
        raise NotCanonical(f"nested deeper than {STORED_DEPTH_MAX} levels")
    if isinstance(value, dict):
        _write_object(value, parts, depth - 1)
    elif isinstance(value, list | tuple):
        _write_array(value, parts, depth - 1)
    elif isinstance(value, str):
        parts.append(_quoted(value))
    elif value is None or isinstance(value, bool):
        parts.append({None: "null", True: "true", False: "false"}[value])
    elif isinstance(value, int):
        parts.append(int.__repr__(value))
    elif isinstance(value, float):
        parts.append(_number(value))
    else:
        raise NotCanonical(f"{type(value).__name__} is not a JSON type")


def _write_array(value: Sequence[Any], parts: list[str], depth: int) -> None:
    if isinstance(value, Array) and isinstance(parts, _PartsWithArrays):
        parts.finished += ("".join(parts) + "[", value)
        parts[:] = ["]"]
        return
    # Fast path for arrays of one scalar type: a call per item would take seconds for millions of numbers.
    scalar = _SCALARS.get(type(value[0])) if value else None
    if scalar is not None and len(set(map(type, value))) == 1:
        parts.append(f"[{','.join(map(scalar, value))}]")
        return
    # Fast path for a conversation's messages. Trying it at every depth would take quadratic time.
    is_long = type(value) is list and len(value) >= _LONG_ARRAY
    is_plain = is_long and depth >= STORED_DEPTH_MAX - _FAST_LEVELS and _is_plain(value, depth)
    if is_plain and (text := _written_by_orjson(value)):
        parts.append(text.decode())
        return
    separator = "["
    for item in value:
        parts.append(separator)
        _write(item, parts, depth)
        separator = ","
    parts.append("]" if value else "[]")


def _write_object(value: dict[Any, Any], parts: list[str], depth: int) -> None:
    try:
        plain = "".join(value).isascii()
    except TypeError:
        bad_key = next(key for key in value if not isinstance(key, str))
        raise NotCanonical(f"{bad_key!r} is not a string key") from None
    separator = "{"
    for key in sorted(value) if plain else sorted(value, key=_utf16):
        member = value[key]
        scalar = _SCALARS.get(type(member))
        if scalar is None:
            parts.append(f"{separator}{_quoted(key)}:")
            _write(member, parts, depth)
        else:  # fast path for scalars: calling ``_write`` for each would dominate the run time
            parts.append(f"{separator}{_quoted(key)}:{scalar(member)}")
        separator = ","
    parts.append("}" if value else "{}")


# The standard library escapes exactly as RFC 8785 section 3.2.2.2 asks: short forms, lower-case hex.
_quoted = encode_basestring


def _utf16(key: str) -> bytes:
    # Section 3.2.3 sorts by UTF-16 code units, which differs from code point order beyond the basic plane.
    return key.encode("utf-16-be")


def _number(value: float) -> str:
    """Formats a float like Number::toString (ECMA-262 section 6.1.6.1.20), as RFC 8785 section 3.2.2.3 requires.

    Python's ``repr`` yields the same shortest digits; only their layout differs.
    """
    text = repr(value)
    if "e" not in text and "n" not in text and value:
        return text.removesuffix(".0")
    if not isfinite(value):
        raise NotCanonical(f"{value!r} is not a JSON number")
    if value == 0:
        return "0"
    # D.DDDe±XX, for numbers from 10^16 on and below 10^-4: at most 17 digits, the first of them not 0
    sign = "-" if value < 0 else ""
    mantissa, _, exponent = text.lstrip("-").partition("e")
    digits = mantissa.replace(".", "")
    point = 1 + int(exponent)  # the value is 0.DIGITS * 10^point
    if 0 < point <= 21:
        return sign + digits + "0" * (point - len(digits))
    if -6 < point <= 0:
        return f"{sign}0.{'0' * -point}{digits}"
    tail = f".{digits[1:]}" if len(digits) > 1 else ""
    return f"{sign}{digits[0]}{tail}e{point - 1:+d}"


_SCALARS: dict[type, Callable[[Any], str]] = {
    str: _quoted,
    int: int.__repr__,
    float: _number,
    bool: {True: "true", False: "false"}.__getitem__,
    type(None): {None: "null"}.__getitem__,
}
