from __future__ import annotations

import itertools
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.sse import Splitter
from sidecar.base.resources.limits import SizeLimits
from sidecar.relay.agent.sse import BodyParser

LIMIT = 2**20
ENDS = [b"\n", b"\r\n", b"\r"]


def parser_for(limit: int) -> BodyParser:
    return BodyParser(SizeLimits(limit, limit))


def texts(pieces):
    return [text for text, _ in pieces if text]


def parse(*chunks: bytes, limit: int = LIMIT) -> list[bytes]:
    parser = parser_for(limit)
    return [event for chunk in chunks for event in texts(parser.feed(chunk))]


def stream(end: bytes) -> bytes:
    lines = [b": hello", b'data: {"n":1}', b"", b"event: x", b"id: 7", b'data:{"n":2,', b'data: "m":3}', b""]
    return end.join([*lines, b"retry: 10", b"data: 3", b"", b""])


WANTED = [b'{"n":1}', b'{"n":2,\n"m":3}', b"3"]


@given(st.lists(st.integers(0, 120), max_size=12), st.sampled_from(ENDS), st.booleans())
def test_any_chunking_gives_the_same_events(cuts: list[int], end: bytes, bom: bool) -> None:
    whole = (b"\xef\xbb\xbf" if bom else b"") + stream(end)
    edges = [0, *sorted(min(cut, len(whole)) for cut in cuts), len(whole)]
    assert parse(*(whole[a:b] for a, b in itertools.pairwise(edges))) == WANTED


def test_mixed_line_ends() -> None:
    assert parse(b"data: 1\r\n\ndata: 2\r\rdata: 3\n\r\n") == [b"1", b"2", b"3"]


def test_events_without_data_are_no_events() -> None:
    assert parse(b"event: x\n\n", b"data\n\n", b"data:\n\n", b"data:   \n\n", b"data: 1\n\n") == [b"1"]


def test_a_byte_order_mark_counts_only_at_the_very_start() -> None:
    assert parse(b"\xef", b"\xbb\xbfdata: 1\n\n", b"\xef\xbb\xbfdata: 2\n\n") == [b"1"]


def test_an_endless_line_is_bounded_and_events_before_it_are_returned() -> None:
    parser = parser_for(10_000)
    assert texts(parser.feed(b"data: 1\n\ndata: ")) == [b"1"]
    fed = 0
    while not parser.excess:
        assert parser.feed(b"x" * 1000) == []
        fed += 1000
    assert fed == 10_000
    assert not parser.buffered


def test_an_endless_event_of_short_lines_is_bounded() -> None:
    parser = parser_for(1000)
    while not parser.excess:
        assert parser.feed(b"data: x\n" * 10) == []
    assert not parser.buffered


@pytest.mark.parametrize(
    ("cut_off", "left"),
    [
        (b"data: 1", b"1"),
        (b"data: 1\n", b"1"),
        (b"data: 1\ndata: 2", b"1\n2"),
        (b"data: 1\n\n", b""),
        (b": ping", b""),
        (b"", b""),
        (b"\xef\xbb\xbfdata: 1", b"1"),
    ],
)
def test_an_event_truncated_by_the_end_of_the_stream(cut_off: bytes, left: bytes) -> None:
    parser = parser_for(LIMIT)
    parser.feed(cut_off)
    assert b"".join(texts(parser.finish())) == left


def test_a_long_line_in_small_chunks_costs_linear_time() -> None:
    def cpu(size: int) -> float:
        chunk = b"x" * 100
        parser = parser_for(16 * 2**20)
        begun = time.process_time()
        parser.feed(b"data: ")
        for _ in range(size // 100):
            parser.feed(chunk)
        assert len(texts(parser.feed(b"\n\n"))[0]) == size
        return time.process_time() - begun

    small = min(cpu(500_000) for _ in range(3))
    assert cpu(4_000_000) < 8 * 4 * small + 0.05  # quadratic: 64 times


def test_a_json_sequence_is_split_into_its_texts() -> None:
    parser = BodyParser(SizeLimits(LIMIT, LIMIT))
    frames = [frame for byte in b'\x1e{"n":1}\n\x1e{"n":2}\n' for frame in texts(parser.feed(bytes([byte])))]
    assert frames == [b'{"n":1}', b'{"n":2}']


@given(st.lists(st.sampled_from([*ENDS, b"data: 1", b"id: 2", b":", b"\xef\xbb\xbf"])), st.integers(1, 20))
def test_the_frames_hold_every_byte_once(parts: list[bytes], size: int) -> None:
    whole, splitter = b"".join(parts), Splitter()
    frames = [frame for at in range(0, len(whole), size) for frame in splitter.feed(whole[at : at + size])]
    assert b"".join(frame.raw for frame in frames + splitter.finish()) == whole
