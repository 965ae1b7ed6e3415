"""A message is accepted whole or not at all, and only by its addressee."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.errors import BridgeError
from bridge.gossip.member import MEMBER_BUCKETS
from bridge.gossip.message import (
    Kind,
    Message,
    Updates,
    build,
    parse,
)
from bridge.jsontext import parse as parse_json
from bridge.jsontext import write
from tests.unit.bridge.gossip.records import accused, owned, told

NEWS = Updates((told("m", 1, 2),), (("m", accused(1, 1, "a", "b")),), (owned("t", 1, "m", 3),))
EACH = [
    Message(Kind.PING, "a", "b", NEWS, seq=7),
    Message(Kind.ACK, "a", "b", seq=7),
    Message(Kind.ASK, "a", "b", seq=7, target="c", wait_ms=500),
    Message(Kind.NACK, "a", "b", seq=7),
    Message(Kind.TELL, "a", "b", NEWS),
    Message(Kind.SYNC, "a", "", members=(1,), owners=(2,)),
    Message(Kind.DIGESTS, "a", "b", members=tuple(range(MEMBER_BUCKETS)), owners=()),
    Message(Kind.OFFER, "a", "b", NEWS, members=(0, 63), owners=(255,)),
    Message(Kind.ANSWER, "a", "b", NEWS, more=True),
]


def value_of(kind: Kind) -> dict[str, Any]:
    return build(next(each for each in EACH if each.kind is kind))


@pytest.mark.parametrize("message", EACH, ids=lambda message: message.kind.value)
def test_messages_arrive_as_they_were_sent(message: Message) -> None:
    assert parse(parse_json(write(build(message, "c"))), "b", "c") == message


def test_extra_fields_from_a_newer_release_are_ignored() -> None:
    value = value_of(Kind.TELL)
    value["colour"] = "blue"
    value["told"][0].append({"more": 1})
    assert parse(value, "b") == EACH[4]


def taken(value: object) -> str:
    try:
        return parse(value, "b").kind
    except BridgeError as refused:
        return refused.code


json_values = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 2**60) | st.floats(allow_nan=False) | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=4), inner, max_size=4),
    max_leaves=8,
)


@given(st.sampled_from(EACH), st.data())
def test_any_replaced_field_is_accepted_or_refused_with_a_code(message: Any, data: Any) -> None:
    value = parse_json(write(build(message)))
    field = data.draw(st.sampled_from([*value, "told", "accused", "owned"]))
    value[field] = data.draw(json_values)
    assert taken(value) in (*Kind, "malformed_gossip", "foreign_gossip")
