"""JSON values that careless implementations alter, for every place in A2A that can hold them, and invalid JSON.

Python values cannot express long decimals or duplicate keys, so ``spelled`` writes them into the text and ``read``
finds them there. ``-0`` without a fraction is left out, because JSON implementations disagree on it.
"""

from __future__ import annotations

from typing import Any

from tests.integration.support.raw_agent import Json
from tests.integration.support.scripted import WORKING, task

LONG_DECIMALS = [
    "3.14159265358979323846264338327950288", "-1234567890.123456789", "1.00000000000000001",
    "123456789012345678901234567890.5", "1.234567890123456789E-30",
]  # fmt: skip
VALUES: Json = {
    "decimals": [f"number {each}" for each in LONG_DECIMALS], "twice": {"last": 2}, "\x00": "NUL as a name",
    "n": 1, "z": 0, "f": False, "t": True, "nothing": None, "e": "", "list": [], "object": {},
    "big": 9007199254740993, "huge": 2**70, "negative": -(2**63), "beyond": -(2**70) - 1, "unsigned": 2**64 - 1,
    "whole": 1.0, "minus_zero": -0.0, "third": 0.1 + 0.2, "least": 5e-324, "most": 1.7976931348623157e308,
    "u": "\u00e9\U0001f600",
    "controls": '\x00\x1f\x7f\x85\u2028\u2029\r\n\t"\\/', "e\u0301 \U0001f600": "as a name",
    "deep": [[[{"a": [{"": [None, False, 0, "", [], {}]}]}]]], "taskId": "not an id of ours",
    "event": {"task": {"id": "neither"}}, "digits": "9" * 40, "html": "</script><!--",
}  # fmt: skip


def same(one: Any, other: Any) -> bool:
    """Equal in value and type: 1 is not 1.0, 0 is not False, -0.0 is not 0.0."""
    if type(one) is not type(other):
        return False
    if isinstance(one, dict):
        return one.keys() == other.keys() and all(same(one[name], other[name]) for name in one)
    if isinstance(one, list):
        return len(one) == len(other) and all(map(same, one, other))
    return repr(one) == repr(other)


def differing(value: Json) -> str:
    """Where a value that should be ``VALUES`` is not, for the error message."""
    return ", ".join(
        f"{name}: {VALUES.get(name)!r} is {value.get(name)!r}"
        for name in {**VALUES, **value}
        if not same(VALUES.get(name), value.get(name))
    )


def agent_output(text: str) -> Json:
    """What an agent says, with the values wherever it may put them."""
    part = {"data": VALUES, "metadata": VALUES, "futureField": VALUES}
    parts = [{"text": text}, part]
    return {"messageId": text, "role": "ROLE_AGENT", "parts": parts, "metadata": VALUES, "futureField": VALUES}


def shown() -> list[Json]:
    """The events of a run with the values in every place."""
    ids = {"taskId": "t1", "contextId": "c1"}
    extra = {"metadata": VALUES, "futureField": VALUES}
    artifact = {"artifactId": "a", "name": "a", "parts": agent_output("x")["parts"], **extra}
    speaks = {"state": WORKING, "message": agent_output("one"), "futureField": VALUES}
    return [
        task(WORKING, **extra, history=[agent_output("zero")]),
        {"statusUpdate": {**ids, "status": speaks, **extra}},
        {"artifactUpdate": {**ids, "artifact": artifact, "append": False, "lastChunk": True, **extra}},
    ]


def without_ids(event: Json) -> Json:
    """An event without what the sidecar is there to change."""
    (kind, body), = event.items()  # fmt: skip
    ours = {"id", "taskId", "contextId"}
    return {kind: {name: value for name, value in body.items() if name not in ours}}
