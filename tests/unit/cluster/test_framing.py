"""Framing batches small messages, splits long ones, lets urgent ones overtake and preserves order."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.msgpack import decode

from sidecar.cluster.transport import framing
from sidecar.cluster.transport.framing import (
    FRAME_BYTES_MAX,
    PART_BYTES,
    Answer,
    Malformed,
    Message,
    Reassembler,
    SendQueue,
)


def sent(outbox: SendQueue) -> list[bytes]:
    payloads = []
    while (frame := outbox.frame()) is not None:
        payloads.append(frame[0])
    return payloads


def test_an_urgent_message_overtakes_a_long_one() -> None:
    outbox, inbox = SendQueue(), Reassembler()
    long = b"x" * (10 * PART_BYTES)
    outbox.put(framing.encode_request(1, "append", long))
    outbox.put(framing.encode_request(2, "append", b"after it"))
    first = outbox.frame()
    assert first is not None
    assert inbox.messages(first[0]) == []
    outbox.put(framing.encode_request(3, "renew", None), urgent=True)
    order = [each.id for payload in sent(outbox) for each in inbox.messages(payload)]
    assert order == [3, 1, 2]


@settings(max_examples=60, deadline=None)
@given(
    sizes=st.lists(st.tuples(st.integers(0, 5 * PART_BYTES // 2), st.booleans()), min_size=1, max_size=20),
)
def test_every_message_arrives_whole_once_and_in_the_order_of_its_lane(sizes: list[tuple[int, bool]]) -> None:
    outbox, inbox = SendQueue(), Reassembler()
    told: list[int] = []
    for at, (size, urgent) in enumerate(sizes):
        body = bytes([at % 251]) * size
        outbox.put(framing.answer(at, body), urgent=urgent, sent=lambda at=at: told.append(at))  # type: ignore[misc]
    assert outbox.bytes_queued == sum(len(framing.answer(at, b"\0" * size)) for at, (size, _) in enumerate(sizes))
    got: list[Message] = []
    while (frame := outbox.frame()) is not None:
        assert len(frame[0]) <= FRAME_BYTES_MAX
        for whole in frame[1]:
            assert whole.sent is not None
            whole.sent()
        got += inbox.messages(frame[0])
    assert outbox.bytes_queued == 0
    assert sorted(told) == list(range(len(sizes)))
    for each in got:
        assert isinstance(each, Answer)
        assert decode(each.body) == bytes([each.id % 251]) * sizes[each.id][0]
    for lane in (True, False):
        ids = [
            each.id
            for each in got
            if (sizes[each.id][1] and len(framing.answer(0, b"")) + sizes[each.id][0] + 8 <= PART_BYTES) is lane
        ]
        assert ids == sorted(ids)


@settings(max_examples=150, deadline=None)
@given(junk=st.binary(max_size=120))
def test_junk_is_refused_or_is_nothing(junk: bytes) -> None:
    try:
        got = Reassembler().messages(junk)
    except Malformed:
        return
    assert all(hasattr(each, "id") for each in got)
