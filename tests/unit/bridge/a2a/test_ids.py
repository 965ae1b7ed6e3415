"""Id translation covers both directions and every id field; conflicts change nothing."""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

import pytest
from a2a.types import a2a_pb2
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.json_format import ParseDict

from bridge.a2a.task.ids import IdConflict, IdMap

Json = dict[str, Any]


def bound(**others: str) -> IdMap:
    ids = IdMap("T", "C", "agent-t", "agent-c")
    ids.others.update(others)
    return ids


def message(task: str, context: str) -> Json:
    return {
        "messageId": "m",
        "role": "ROLE_AGENT",
        "taskId": task,
        "contextId": context,
        "parts": [{"text": "about agent-t in agent-c"}],
        "metadata": {"taskId": "agent-t"},
        "referenceTaskIds": [task, "agent-other", "agent-unknown"],
    }


def status_event(task: Any = "agent-t", context: Any = "agent-c") -> Json:
    return {
        "statusUpdate": {
            "taskId": task,
            "contextId": context,
            "status": {"state": "TASK_STATE_WORKING", "message": message(task, context)},
        }
    }


def artifact_event(task: Any = "agent-t", context: Any = "agent-c") -> Json:
    artifact = {"artifactId": "agent-t", "parts": [{"data": {"taskId": "agent-t"}}], "metadata": {"id": "agent-t"}}
    return {"artifactUpdate": {"taskId": task, "contextId": context, "artifact": artifact, "append": True}}


def task_event(task: Any = "agent-t", context: Any = "agent-c") -> Json:
    return {
        "task": {
            "id": task,
            "contextId": context,
            "status": {"state": "TASK_STATE_WORKING", "message": message(task, context)},
            "history": [message(task, context), message(task, context)],
            "artifacts": [{"artifactId": "agent-t", "parts": [{"text": "agent-t"}]}],
        }
    }


def message_event(task: Any = "agent-t", context: Any = "agent-c") -> Json:
    return {"message": message(task, context)}


EVENTS: list[Callable[..., Json]] = [status_event, artifact_event, task_event, message_event]
OTHERS = {"T2": "agent-other"}


@pytest.mark.parametrize("make", EVENTS)
def test_an_event_of_the_agent_reads_as_if_the_agent_used_the_public_ids(make: Callable[..., Json]) -> None:
    event = make()
    expected = make("T", "C")
    for each in messages_in(expected):
        each["referenceTaskIds"] = ["T", "T2", "agent-unknown"]
    assert bound(**OTHERS).to_public(event) is event
    assert event == expected


def messages_in(value: Any) -> list[Json]:
    if isinstance(value, list):
        return [each for item in value for each in messages_in(item)]
    if not isinstance(value, dict):
        return []
    found = [value] if "messageId" in value else []
    return found + [each for item in value.values() for each in messages_in(item)]


def id_paths(descriptor: Descriptor, path: str = "") -> set[str]:
    found: set[str] = set()
    for field in descriptor.fields:
        here = f"{path}.{field.json_name}"
        if field.json_name in {"taskId", "contextId", "referenceTaskIds"} or here.endswith("task.id"):
            found.add(here)
        if field.type == FieldDescriptor.TYPE_MESSAGE and field.message_type.full_name.startswith("lf.a2a"):
            found |= id_paths(field.message_type, here)
    return found


def test_these_events_hold_every_field_where_the_protocol_puts_an_id() -> None:
    held: set[str] = set()
    for make in EVENTS:
        event = ParseDict(make(), a2a_pb2.StreamResponse())
        for path in id_paths(a2a_pb2.StreamResponse.DESCRIPTOR):
            holders: list[Any] = [event]
            for name in path.split(".")[1:]:
                snake = "".join(f"_{each.lower()}" if each.isupper() else each for each in name)
                values = [getattr(each, snake) for each in holders]
                holders = [item for value in values for item in (value if hasattr(value, "extend") else [value])]
            if any(holders):
                held.add(path)
    assert held == id_paths(a2a_pb2.StreamResponse.DESCRIPTOR)


@pytest.mark.parametrize("make", EVENTS)
@pytest.mark.parametrize(("task", "context"), [("other", "agent-c"), ("agent-t", "other"), ("", "other")])
def test_another_task_or_context_is_a_conflict_that_changes_nothing(
    make: Callable[..., Json], task: str, context: str
) -> None:
    ids, event = bound(), make(task, context)
    before = copy.deepcopy(event)
    with pytest.raises(IdConflict, match="other"):
        ids.to_public(event)
    assert event == before
    assert ids.bound() == ("agent-t", "agent-c")


def test_an_agent_that_takes_another_id_on_every_turn_keeps_one_public_id() -> None:
    ids = IdMap("T", "C")
    seen = set()
    for turn in range(4):
        agent = f"a{turn}"
        for event in (task_event(agent, f"c{turn}"), status_event(agent, f"c{turn}"), artifact_event(agent, "")):
            body = next(iter(ids.to_public(event).values()))
            seen.add((body.get("taskId", body.get("id")), body["contextId"]))
        assert ids.bound() == (agent, f"c{turn}")
        ids.rebind()
    assert seen == {("T", "C")}


def test_a_clients_references_are_translated_to_the_agents() -> None:
    sent = {"referenceTaskIds": ["T", "T2", "unknown"]}
    bound(**OTHERS).references_to_agent(sent)
    assert sent == {"referenceTaskIds": ["agent-t", "agent-other", "unknown"]}


def test_a_message_that_was_sent_under_a_new_id_is_shown_under_the_clients():
    ids = IdMap("T", "C", "t", "c")
    ids.renamed["second"] = "first"
    task = {"id": "t", "contextId": "c", "history": [{"messageId": "second"}, {"messageId": "other"}]}
    assert [each["messageId"] for each in ids.task_to_public(task)["history"]] == ["first", "other"]
