"""Loose events of agents are read as their own clients read them, and come out as well-formed A2A 1.0."""

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.a2a.protocol import lenient
from bridge.a2a.protocol.lenient import Layout, read_events, read_result
from bridge.a2a.protocol.shapes import normalise_event
from bridge.a2a.turns.artifact_ids import UnnamedArtifacts

DONE, WORKING = {"state": "TASK_STATE_COMPLETED"}, {"state": "TASK_STATE_WORKING"}
HI = {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "hi"}]}
ARTIFACT = {"artifactId": "a", "parts": [{"text": "hi"}]}


def read(value, layout=Layout.V10):
    return read_events(copy.deepcopy(value), layout)


@pytest.mark.parametrize(
    ("loose", "clean"),
    [
        ({"artifactUpdate": {"taskId": "t", "artifact": ARTIFACT}}, None),
        ({"artifactUpdate": {"artifact": {"artifactId": "a", "parts": [{"data": 1}]}}}, None),
        ({"artifactUpdate": {"artifact": {"artifactId": "a"}}}, None),
        ({"message": {**HI, "newer": 1}, "trace": 2}, None),
        ({"msg": HI}, {"message": HI}),
        ({"kind": "message", "message": HI}, {"message": HI, "kind": "message"}),
        ({"id": "m", "role": "assistant", "content": "hi"}, {"message": HI}),
        ({"message_id": "m", "parts": "hi", "metadata": [], "taskId": None}, {"message": HI}),
        ({"messageId": "m", "message_id": "x", "parts": ["hi", None]}, {"message": HI}),
        ({"id": 7, "status": "done"}, {"task": {"id": "7", "status": DONE}}),
        ({"type": "Task", "taskId": "t", "state": 3}, {"task": {"id": "t", "status": DONE}}),
        ({"status": DONE, "artifact": ARTIFACT}, {"task": {"status": DONE, "artifacts": [ARTIFACT]}}),
        (
            {"artifacts": [ARTIFACT, 5, {**ARTIFACT}, {}]},
            {"task": {"artifacts": [ARTIFACT, {**ARTIFACT, "artifactId": "a-2"}, {}]}},
        ),
        ({"id": "t", "status": DONE, "final": True}, {"statusUpdate": {"taskId": "t", "status": DONE}}),
        ({"kind": "status-update", "final": True}, {"statusUpdate": {"status": DONE}}),
        ({"status_update": {"state": "in progress", "message": HI}},
         {"statusUpdate": {"status": {**WORKING, "message": HI}}}),
        ({"status": {"state": "pondering"}}, {"statusUpdate": {"status": WORKING}}),
        ({"status": WORKING, "final": True}, {"statusUpdate": {"status": WORKING, "final": True}}),
        ({"statusUpdate": {"status": {"state": "TASK_STATE_NEWER"}}}, None),
        ({"status": {"state": "TaskState.cancelled"}},
         {"statusUpdate": {"status": {"state": "TASK_STATE_CANCELED"}}}),
        (
            {"id": "t", "artifact": {"id": "a", "text": "hi", "append": "true", "extensions": "urn:x"}},
            {"artifactUpdate": {"taskId": "t", "artifact": {**ARTIFACT, "extensions": ["urn:x"]}, "append": True}},
        ),
        ({"artifact": "hi"}, {"artifactUpdate": {"artifact": {"parts": [{"text": "hi"}]}}}),
    ],
)  # fmt: skip
def test_events(loose, clean):
    assert read(loose) == [clean or loose]


@pytest.mark.parametrize("value", [None, [], {}, {"ping": 1}, {"task": 5}])
def test_non_a2a_json_gives_no_event(value):
    assert read(value) == []


def test_a_frame_with_two_events_gives_both_with_the_status_last():
    both = {"statusUpdate": {"status": DONE}, "artifactUpdate": {"artifact": ARTIFACT}}
    assert read(both) == [{"artifactUpdate": {"artifact": ARTIFACT}}, {"statusUpdate": {"status": DONE}}]


def test_unknown_members_of_0_3_are_dropped():
    assert read({"kind": "message", **HI, "own": 1}, Layout.V03_RPC) == [{"message": HI}]


def test_a_result_is_a_task_or_a_message():
    assert read_result({"taskId": "t", "status": "completed"}) == {"task": {"id": "t", "status": DONE}}
    assert read_result({**HI}) == {"message": HI}
    assert read_result({"ok": True}) is None


def test_a_message_without_an_id_gets_one_from_its_content():
    one, same, other = (read({"parts": text})[0]["message"]["messageId"] for text in ("a", "a", "b"))
    assert one == same != other


@pytest.mark.parametrize(
    ("loose", "clean"),
    [
        ("2026-01-02T03:04:05.678901", "2026-01-02T03:04:05.678901Z"),
        ("2026-01-02T03:04:05.123456789+02:00", "2026-01-02T03:04:05.123456789+02:00"),
        ("2026-01-02 03:04:05+0200", "2026-01-02T01:04:05Z"),
        ("2026-01-02T03:04:05+00:00Z", "2026-01-02T03:04:05Z"),
        (1767323045, "2026-01-02T03:04:05Z"),
        (1767323045000, "2026-01-02T03:04:05Z"),
        ("yesterday", None),
        ({}, None),
    ],
)
def test_timestamps(loose, clean):
    (event,) = read({"status": {**DONE, "timestamp": loose}})
    assert event["statusUpdate"]["status"].get("timestamp") == clean


@pytest.mark.parametrize(
    ("layout", "loose", "clean"),
    [
        (Layout.V10, {"kind": "text", "text": 5}, [{"text": "5"}]),
        (Layout.V10, {"root": {"type": "text", "text": "a", "data": None}}, [{"text": "a"}]),
        (Layout.V10, {"text": "a", "data": {"b": 1}}, [{"text": "a"}, {"data": {"b": 1}}]),
        (Layout.V10, {"text": {"b": 1}}, [{"data": {"b": 1}}]),
        (Layout.V10, 5, [{"data": 5}]),
        (Layout.V10, {"data": None}, [{"data": None}]),
        (Layout.V10, {"hologram": 1}, [{"hologram": 1}]),
        (Layout.V10, {"raw": "data:image/png;base64,AA\nEC"}, [{"raw": "AAEC"}]),
        (Layout.V10, {"raw": "a b"}, [{"raw": "YSBi"}]),
        (Layout.V03_RPC, {"kind": "tool", "name": "x"}, [{"data": {"kind": "tool", "name": "x"}}]),
        (Layout.V03_RPC, {"kind": "text"}, [{"text": ""}]),
        (Layout.V03_RPC, {"kind": "data", "data": {"n": 2**70}}, [{"data": {"n": 2**70}}]),
        (Layout.V03_RPC, {"data": {"value": [1]}, "metadata": {"data_part_compat": True}}, [{"data": [1]}]),
        (Layout.V03_RPC, {"file": {"uri": "u", "bytes": None, "mime_type": "a/b"}},
         [{"url": "u", "mediaType": "a/b"}]),
        (Layout.V03_RPC, {"kind": "file", "data": "AAEC", "name": "f"}, [{"raw": "AAEC", "filename": "f"}]),
        (Layout.V03_REST, {"data": {"data": {"a": 1}}}, [{"data": {"a": 1}}]),
        (Layout.V03_REST, {"file": {"fileWithBytes": "QUFFQw=="}}, [{"raw": "AAEC"}]),
        (Layout.V03_REST, {"file": {"fileWithBytes": "/9j/"}}, [{"raw": "/9j/"}]),
    ],
)  # fmt: skip
def test_parts(layout, loose, clean):
    assert read({"parts": [loose]}, layout)[0]["message"]["parts"] == clean


MEMBERS = """task message statusUpdate artifactUpdate kind type id taskId task_id contextId status state timestamp
final role parts content text data raw url file bytes uri root artifact artifacts artifactId append history
metadata"""
NAMES = st.sampled_from(MEMBERS.split())
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | NAMES | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=4),
)


@given(st.dictionaries(NAMES, VALUES, max_size=4), st.sampled_from(Layout))
def test_any_json_gives_events_that_pass_the_strict_check(value, layout):
    for event in read_events(value, layout):
        assert normalise_event(copy.deepcopy(event)) == event


def test_artifacts_without_ids_are_numbered_alike_in_the_stream_and_in_the_task():
    names = UnnamedArtifacts()
    chunks = [{"append": True}, {"append": True}, {}, {"artifact": {"artifactId": "own"}}, {"append": True}]
    for chunk in chunks:
        names.name({"artifactUpdate": chunk})
    assert [each["artifact"]["artifactId"] for each in chunks] == [
        "unnamed-1",
        "unnamed-1",
        "unnamed-2",
        "own",
        "own",
    ]
    for count in (1, 3):
        task = {"artifacts": [{"artifactId": "own"}, *({} for _ in range(count))]}
        names.name({"task": task})
        assert task["artifacts"][-1] == {"artifactId": f"unnamed-{count}"}
    names.name({"message": {}})
    UnnamedArtifacts(["own", "unnamed-1"]).name({"artifactUpdate": (later := {})})
    assert later == {"artifact": {"artifactId": "unnamed-2"}}


def test_a_chunk_with_a_member_of_another_type_takes_the_slow_path():
    assert not lenient._is_text_chunk({"artifactUpdate": {"taskId": 7}})
