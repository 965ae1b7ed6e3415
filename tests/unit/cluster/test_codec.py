"""Messages round-trip through the codec, and invalid ones are rejected whole."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import Raw
from msgspec.msgpack import decode, encode

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused, VoterView
from bridge.consensus.session import Renewal
from bridge.journal import Draft, Entry, Fence, Kind, Tip, chain, genesis
from sidecar.base.records import AppendMetadata, Caller, HandoffRow, KeyRow, ListQuery, SessionCard, TaskView
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.messages import APPEND_ANSWER, CLAIM_ANSWER, ENTRIES, PREFIX, TaskQuery
from sidecar.cluster.transport.framing import Codec, Malformed

TASK = "0b54c6b8-8f4a-8a5e-9f53-2f1d1c0b7a11"
FENCE = Fence(3, "a" * 32)
TIP = Tip(FENCE, 7, "0f" * 32)
LARGEST = 2**63 - 1


def written_by(codec: Codec[Any], record: object) -> bytes:
    return encode(codec.pack(record))


def entries(count: int = 3) -> list[Entry]:
    drafts = [Draft(Kind.EVENT, b'{"n":%d,"text":"\xc3\xa9"}' % at) for at in range(count)]
    return chain(genesis(TASK), FENCE, 1_700_000_000_000, drafts)


def append(some: list[Entry] | None = None, **other: Any) -> Append:
    given: dict[str, Any] = {
        "task": TASK,
        "fence": FENCE,
        "after_seq": 0,
        "after_hash": genesis(TASK).hash,
        "committed": 2,
    }
    return Append(**(given | {"entries": entries() if some is None else some} | other))


VIEW = TaskView(TASK, "té", "issuer|user", "c 1", "running", "TASK_STATE_WORKING", -5, True, b'{"id":"x"}')
KEY = KeyRow("ab" * 32, 2, TASK, "cd" * 32, True)
CARD = SessionCard("north", "b" * 32, 4, "census", "voter", "http://n:8470", "http://n:8473", True, False, 9)
ROW = HandoffRow(
    TASK, VoterView(FENCE, TIP, 6, purged=True), "a" * 32, True, False, "review", "TASK_STATE_WORKING", 12
)
QUERY = ListQuery("c 1", "TASK_STATE_WORKING", 17, 20, (-3, TASK))
TRAVELS: list[tuple[Codec[Any], Any]] = [
    (methods.CLAIM.request, ("v1", Claim(TASK, Fence(LARGEST, "s"), "s"))),
    (methods.APPEND.request, ("v1", append(), AppendMetadata(VIEW, 3, (KEY, KEY)))),
    (methods.APPEND.request, ("v1", append([]), AppendMetadata())),
    (methods.READ_PREFIX.request, ("v1", TASK, TIP, 3)),
    (methods.RENEW.request, ("v1", Renewal("north", 4, "b" * 32), CARD)),
    (methods.RELEASE.request, ("v1", Renewal("north", 4, "b" * 32))),
    (methods.ENTRIES_OF.request, (TASK, 1, 2, 3)),
    (methods.TAIL.request, (TASK, 9)),
    (methods.DELIVER.request, (TASK, "input", b"{}")),
    (methods.EXTENSION.request, ("something", b"\xff\x00")),
    (methods.LIST.request, TaskQuery(QUERY, Caller("t", "p"), 1 << 20)),
    (methods.LIST.request, TaskQuery(ListQuery(), Caller())),
    (CLAIM_ANSWER, Granted(TIP, 6)),
    (CLAIM_ANSWER, Refused(Refusal.HELD, FENCE, TIP, 6)),
    (APPEND_ANSWER, Appended(FENCE, 7, "1e" * 32, 6)),
    (APPEND_ANSWER, Refused(Refusal.MISPLACED, FENCE, genesis(TASK), 0)),
    (PREFIX, None),
    (PREFIX, tuple(entries())),
    (ENTRIES, [entries(1)[0]._replace(body=None)]),
    (methods.ROW_OF.reply, ROW),
    (methods.ROW_OF.reply, None),
    (methods.VIEW_OF.reply, VIEW),
    (methods.KEYS_OF.reply, [KEY]),
    (methods.LIST.reply, ([VIEW], 40, (-5, TASK))),
    (methods.RENEW.reply, True),
    (methods.RELEASE.reply, None),
]


@pytest.mark.parametrize(("codec", "record"), TRAVELS)
def test_values_round_trip(codec: Codec[Any], record: Any) -> None:
    assert codec.read(written_by(codec, record)) == record
    assert codec.read(Raw(written_by(codec, record))) == record


@pytest.mark.parametrize(("codec", "record"), [each for each in TRAVELS if each[1] is not None])
@settings(max_examples=60, deadline=None)
@given(data=st.data())
def test_changed_bytes_are_refused_or_read_as_something_of_the_same_shape(
    codec: Codec[Any], record: Any, data: st.DataObject
) -> None:
    written = bytearray(written_by(codec, record))
    at = data.draw(st.integers(0, len(written) - 1))
    written[at] = data.draw(st.integers(0, 255))
    try:
        got = codec.read(bytes(written))
    except Malformed:
        return
    assert codec.read(written_by(codec, got)) == got


@settings(max_examples=200, deadline=None)
@given(junk=st.binary(max_size=200), codec=st.sampled_from([codec for codec, _ in TRAVELS[:12]]))
def test_junk_is_refused(junk: bytes, codec: Codec[Any]) -> None:
    with pytest.raises(Malformed):
        codec.read(junk)


def nested(depth: int) -> bytes:
    return b"\x91" * depth + b"\xc0"


def test_deep_nesting_cannot_crash_the_process() -> None:
    with pytest.raises(Malformed):
        ENTRIES.read(nested(200_000))


def test_a_later_version_may_add_fields() -> None:
    longer = [*decode(written_by(CLAIM_ANSWER, Granted(TIP, 6))), "news", {"and": "more"}]
    assert CLAIM_ANSWER.read(encode(longer)) == Granted(TIP, 6)
