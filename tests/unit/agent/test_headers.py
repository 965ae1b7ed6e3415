from __future__ import annotations

from sidecar.relay.agent.headers import request_headers

OWN = {"Authorization": "Bearer own"}


def test_end_to_end_headers_travel_and_those_of_a_connection_do_not() -> None:
    given = {
        "authorization": "Bearer caller",
        "traceparent": "00-1",
        "x-custom": "ü",
        "Connection": "close, X-Hop",
        "x-hop": "1",
        "TE": "trailers",
        "Host": "sidecar",
        "Content-Length": "5",
        "Last-Event-ID": "7",
        "a2a-version": "0.3",
        "accept-encoding": "gzip",
        "x-bad": "a\r\nX-Evil: 1",
    }
    assert request_headers(given, durable=False, credentials=OWN) == {
        "authorization": "Bearer caller",
        "traceparent": "00-1",
        "x-custom": "ü",
        "User-Agent": "dhp-sidecar",
        "Content-Type": "application/json",
        "Accept": "text/event-stream, application/json",
        "Accept-Encoding": "identity",
        "A2A-Version": "1.0",
    }


def test_own_credentials_are_for_calls_that_bring_none() -> None:
    assert request_headers({}, durable=False, credentials=OWN)["Authorization"] == "Bearer own"
