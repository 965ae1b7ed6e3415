from __future__ import annotations

import socket
from typing import Any

import aiohttp
import pytest
from aiohttp.http_exceptions import HttpProcessingError

from sidecar.agent.responses import decode, is_event, parse_events, rpc_result, run_end_for_error
from sidecar.ports import EndKind, RunEnd

EVENT = b'{"jsonrpc":"2.0","id":1,"result":{"task":{"id":"t"}}}'


@pytest.mark.parametrize(
    ("fault", "kind"),
    [
        (aiohttp.ConnectionTimeoutError("t"), EndKind.REFUSED),
        (aiohttp.InvalidURL("x"), EndKind.MALFORMED),
        (ValueError("a newline in a header"), EndKind.MALFORMED),
        (aiohttp.ServerDisconnectedError(), EndKind.BROKEN),
        (aiohttp.ClientPayloadError("x"), EndKind.BROKEN),
        (ConnectionResetError(104, "reset"), EndKind.BROKEN),
        (HttpProcessingError(message="bad"), EndKind.MALFORMED),
    ],
)
def test_faults_are_distinguished(fault: Exception, kind: EndKind) -> None:
    assert run_end_for_error(fault).kind is kind
    assert type(fault).__name__ in run_end_for_error(fault).detail


async def test_a_failed_connection_is_described_in_plain_text() -> None:
    with socket.socket() as nobody:  # bound, not listening: it refuses
        nobody.bind(("127.0.0.1", 0))
        port = nobody.getsockname()[1]
        async with aiohttp.ClientSession() as session:
            for host, said in (
                ("127.0.0.1", f"connection refused by 127.0.0.1:{port}"),
                ("no-such-host.invalid", f"no connection to no-such-host.invalid:{port}: "),
            ):
                with pytest.raises(aiohttp.ClientError) as found:
                    await session.get(f"http://{host}:{port}/")
                end = run_end_for_error(found.value)
                assert end.kind is EndKind.REFUSED
                assert end.detail.startswith(said)
                assert "Client" not in end.detail


@pytest.mark.parametrize(
    ("result", "is_one"),
    [
        ({"task": {}}, True),
        ({"message": {}, "unknown": 1}, True),
        ({"task": {}, "message": None}, True),
        ({"task": {}, "message": {}}, False),
        ({"task": 5}, False),
        ({"task": None}, False),
        ({"unknown": {}}, False),
        ({}, False),
    ],
)
def test_stream_responses_are_recognised(result: dict[str, Any], is_one: bool) -> None:
    assert is_event(result) is is_one


@pytest.mark.parametrize(
    ("payload", "kind"),
    [
        (b'{"jsonrpc":"2.0","id":1,"error":{"code":-32001,"message":"no"}}', EndKind.RPC_FAILURE),
        (b'{"jsonrpc":"2.0","id":1,"error":{"code":1},"result":{"task":{}}}', EndKind.RPC_FAILURE),
        (b'{"error":"text"}', EndKind.RPC_FAILURE),
        (b'{"result":{"task"', EndKind.MALFORMED),
    ],
)
def test_events_before_a_bad_answer_are_kept(payload: bytes, kind: EndKind) -> None:
    events, end = parse_events([EVENT, payload, EVENT])
    assert events == [{"task": {"id": "t"}}]
    assert end is not None
    assert end.kind is kind


@pytest.mark.parametrize(
    "payload", [b'{"jsonrpc":"2.0","id":1}', b'{"result":[1]}', b'{"result":{"x":{}}}', b"[]", b"null", b"[DONE]"]
)
def test_a_frame_that_is_not_a2a_is_skipped(payload: bytes) -> None:
    assert parse_events([EVENT, payload, EVENT]) == ([{"task": {"id": "t"}}] * 2, None)


def test_a_frame_may_begin_with_a_record_separator() -> None:
    events, end = parse_events([b"\x1e" + EVENT, b'\x1e{"result":{"task"'])
    assert events == [{"task": {"id": "t"}}]
    assert end is not None
    assert end.kind is EndKind.MALFORMED


def test_json_that_pythons_parser_accepts_is_read() -> None:
    loose = (
        b'\xef\xbb\xbf{"n": NaN, "half": "\\ud83d", "latin": "\xe9", "break": "a\nb", "whole": "\\ud83d\\ude00"}'
    )
    assert decode(loose) == {"n": None, "half": "\ufffd", "latin": "\ufffd", "break": "a\nb", "whole": "😀"}


def test_an_error_of_null_is_none() -> None:
    events, end = parse_events([b'{"jsonrpc":"2.0","id":1,"error":null,"result":{"task":{"id":"t"}}}'])
    assert (events, end) == ([{"task": {"id": "t"}}], None)


def test_numbers_arrive_exactly() -> None:
    number = 2**70 + 1
    events, _ = parse_events([b'{"result":{"task":{"id":"t","metadata":{"n":%d,"m":9007199254740993}}}}' % number])
    assert events[0]["task"]["metadata"] == {"n": number, "m": 9007199254740993}


def test_details_are_short() -> None:
    end = decode(b"x" * 10_000)
    assert isinstance(end, RunEnd)
    assert len(end.detail) < 400
    assert rpc_result(end) is end
