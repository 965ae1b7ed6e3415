from __future__ import annotations

import pytest

from sidecar.base.ports import EndKind
from sidecar.relay.agent.responses import decode, parse_events

EVENT = b'{"jsonrpc":"2.0","id":1,"result":{"task":{"id":"t"}}}'


@pytest.mark.parametrize(
    ("payload", "kind"),
    [
        (b'{"jsonrpc":"2.0","id":1,"error":{"code":-32001,"message":"no"}}', EndKind.RPC_FAILURE),
        (b'{"jsonrpc":"2.0","id":1,"error":{"code":1},"result":{"task":{}}}', EndKind.RPC_FAILURE),
        (b'{"error":"text"}', EndKind.RPC_FAILURE),
        (b'{"result":{"task"', EndKind.MALFORMED),
    ],
)
def test_an_error_or_a_broken_object_has_no_events(payload: bytes, kind: EndKind) -> None:
    events, end = parse_events(payload)
    assert not events
    assert end is not None
    assert end.kind is kind


@pytest.mark.parametrize(
    "payload", [b'{"jsonrpc":"2.0","id":1}', b'{"result":[1]}', b'{"result":{"x":{}}}', b"[]", b"null", b"[DONE]"]
)
def test_a_frame_that_is_not_a2a_is_skipped(payload: bytes) -> None:
    assert parse_events(payload) == ([], None)


def test_a_frame_may_begin_with_a_record_separator() -> None:
    assert parse_events(b"\x1e" + EVENT) == ([{"task": {"id": "t"}}], None)
    _, end = parse_events(b'\x1e{"result":{"task"')
    assert end is not None
    assert end.kind is EndKind.MALFORMED


def test_json_that_pythons_parser_accepts_is_read() -> None:
    loose = (
        b'\xef\xbb\xbf{"n": NaN, "half": "\\ud83d", "latin": "\xe9", "break": "a\nb", "whole": "\\ud83d\\ude00"}'
    )
    assert decode(loose) == {"n": None, "half": "\ufffd", "latin": "\ufffd", "break": "a\nb", "whole": "😀"}


def test_numbers_arrive_exactly() -> None:
    number = 2**70 + 1
    events, _ = parse_events(b'{"result":{"task":{"id":"t","metadata":{"n":%d,"m":9007199254740993}}}}' % number)
    assert events[0]["task"]["metadata"] == {"n": number, "m": 9007199254740993}
