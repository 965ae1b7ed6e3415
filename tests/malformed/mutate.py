"""Seeded corruption of JSON values and bytes.

It starts from valid input, because wholly invalid input is rejected before it reaches deeper code.
"""

from __future__ import annotations

import json
from random import Random
from typing import Any

RAW = "\ue000"
"""Begins a string that stands in the text as it is: what no JSON library would write."""

ODD: tuple[Any, ...] = (
    None, True, False, 0, -1, 1, 2**31, 2**53 + 1, 2**64, 2**70, -(2**63), 10**400, 1.5, -0.0, 5e-324, 1e308,
    "", " ", "x", "1", "true", "null", ".", "..", "a/b", "a\0b", "\x7f", "é", "\U0001f600", "\u2028",
    "%2e%2f", "%",
    "' OR 1=1 --", "{}", "x" * 300, "x" * 70_000, "é" * 5000,
    [], {}, [[]], [{}], {"": None}, [None], ["x"], [1] * 50,
    RAW + "1e400", RAW + "-0", RAW + "NaN", RAW + '"\\ud800"', RAW + '"\\udfff\\ud800"', RAW + '"\\u0000"',
    RAW + '"\0"', RAW + "9" * 5000, RAW + "", RAW + "1,", RAW + "01", RAW + "'x'", RAW + '{"a":1,"a":2}',
    RAW + "tru",
    RAW + "[" * 1000 + "]" * 1000, RAW + '{"a":' * 1000 + "1" + "}" * 1000, RAW + "[" * 199 + "]" * 199,
    RAW + '"\xff"',
)  # fmt: skip


def text_of(value: Any) -> bytes:
    """A JSON text, with what is to stand there raw."""
    if isinstance(value, dict):
        return b"{%b}" % b",".join(b"%b:%b" % (text_of(name), text_of(each)) for name, each in value.items())
    if isinstance(value, list):
        return b"[%b]" % b",".join(map(text_of, value))
    if isinstance(value, str) and value.startswith(RAW):
        return value[1:].encode("latin-1")
    return json.dumps(value, ensure_ascii=False).encode("utf-8", "surrogatepass")


def changed(value: Any, dice: Random, among: tuple[Any, ...] = ODD) -> Any:
    """The same JSON value with something odd in one place: another value, name or number of members."""
    if isinstance(value, dict) and value and dice.random() < 0.85:
        name = dice.choice(list(value))
        return {each: changed(kept, dice, among) if each == name else kept for each, kept in value.items()}
    if isinstance(value, list) and value and dice.random() < 0.85:
        at = dice.randrange(len(value))
        return [*value[:at], changed(value[at], dice, among), *value[at + 1 :]]
    if isinstance(value, dict):
        return _member_changed(value, dice, among)
    if isinstance(value, list):
        return value * dice.choice((0, 2, 100)) or [dice.choice(among)]
    return dice.choice(among)


def _member_changed(value: dict[str, Any], dice: Random, among: tuple[Any, ...]) -> Any:
    names = list(value)
    match dice.randrange(5):
        case 0 if names:
            gone = dice.choice(names)
            return {name: each for name, each in value.items() if name != gone}
        case 1 if names:
            old = dice.choice(names)
            snake = "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in old)
            new = dice.choice((snake, old.upper(), old + " ", "", old + "\0"))
            return {new if name == old else name: each for name, each in value.items()}
        case 2:
            return value | {dice.choice(("task_id", "taskId", "tenant", "id", "x", "")): dice.choice(among)}
        case 3:
            return [value]
        case _:
            return dice.choice(among)


def damaged(data: bytes, dice: Random) -> bytes:
    """The same bytes with a piece lost, doubled, replaced or added."""
    if not data:
        return dice.randbytes(dice.randrange(20))
    begin = dice.randrange(len(data))
    end = min(len(data), begin + dice.choice((1, 1, 2, 10, 1000)))
    piece = dice.choice(
        (b"", data[begin:end] * 2, dice.randbytes(end - begin), b"\0", b"\r\n", b"\xff", b"}", b'"')
    )
    return data[:begin] + piece + data[end:]
