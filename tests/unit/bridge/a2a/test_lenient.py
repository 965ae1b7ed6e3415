"""Loose events of agents are read as their own clients read them, and come out as well-formed A2A 1.0."""

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.a2a.protocol import lenient
from bridge.a2a.protocol.lenient import Layout, read_events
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


def test_a_frame_with_two_events_gives_both_with_the_status_last():
    both = {"statusUpdate": {"status": DONE}, "artifactUpdate": {"artifact": ARTIFACT}}
    assert read(both) == [{"artifactUpdate": {"artifact": ARTIFACT}}, {"statusUpdate": {"status": DONE}}]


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


@pytest.mark.parametrize("start", ["", "QUJD" * 16_383, "QUJD" * 16_384, "QUJD" * 40_000], ids=len)
@pytest.mark.parametrize(
    ("end", "is_kept"),
    [("", True), ("QQ==", True), ("-_8", True), ("Q", False), ("QQ===", False), ("Q=Q=", False), ("QUJé", False)],
)
def test_a_file_of_any_size_is_kept_only_if_it_is_base64(start, end, is_kept):
    [event] = read({"message": {**HI, "parts": [{"raw": start + end}]}})
    assert (event["message"]["parts"] == [{"raw": start + end}]) == is_kept
