"""Evidence export and replay from the journal alone, and their failures."""

from __future__ import annotations

import io
import json
from typing import Any

from sidecar.ops.evidence import evidence, replay
from sidecar.ops.inspect import CommandOutput
from tests.unit.ops.journals import MemoryReader, killed_and_finished

TASK, ENTRIES = killed_and_finished()


def run_command(command: Any, shelf: MemoryReader) -> tuple[int, list[dict[str, Any]]]:
    raw = io.BytesIO()
    status = command(shelf, CommandOutput(io.StringIO(), raw), TASK[:8])
    return status, [json.loads(line) for line in raw.getvalue().splitlines()]


def test_a_document_names_the_owners_and_the_outcome() -> None:
    status, (found,) = run_command(evidence, MemoryReader((TASK, ENTRIES)))
    assert status == 0
    assert [each["kind"] for each in found["owners"]] == ["claimed", "orphaned", "claimed"]
    assert (found["state"], found["attempts"], found["message"]) == ("completed", 2, "m-1")
    assert found["intent"]["inputs"]["message"]["parts"] == [{"text": "count the pages"}]
    assert found["result"]["id"] == TASK
    assert found["journal"]["ok"]
    assert found["journal"]["hash"] == ENTRIES[-1].hash


def test_a_history_is_the_same_each_time() -> None:
    shelf = MemoryReader((TASK, ENTRIES))
    status, events = run_command(replay, shelf)
    assert (status, events) == run_command(replay, shelf)
    assert [each["seq"] for each in events] == sorted(each["seq"] for each in events)
    pages = [each["artifactUpdate"]["artifact"]["parts"][0]["text"] for each in events if "artifactUpdate" in each]
    assert pages[:2] == ["page 0. ", "page 1. "]
    assert "statusUpdate" in events[-1]


def test_an_invalid_journal_is_omitted_and_sets_the_exit_status() -> None:
    shelf = MemoryReader((TASK, ENTRIES))
    shelf.journals[TASK] = [*ENTRIES[:5], ENTRIES[5]._replace(body=b'{"event":{}}'), *ENTRIES[6:]]
    status, (found,) = run_command(evidence, shelf)
    assert status == 1
    assert found["journal"]["entries"] == 5
    assert found["journal"]["wrong"]
    assert found["state"] == "running"
