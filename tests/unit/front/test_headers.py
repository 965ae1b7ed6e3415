"""Client headers reach the agent unchanged."""

from __future__ import annotations

from sidecar.relay.front.asgi import end_to_end


def test_values_are_read_as_utf_8_where_they_are() -> None:
    headers = [(b"x-name", "J\u00fcrgen \u2603".encode()), (b"x-old", b"J\xfcrgen"), (b"host", b"here")]
    assert end_to_end({"headers": headers}) == {"x-name": "J\u00fcrgen \u2603", "x-old": "J\u00fcrgen"}
