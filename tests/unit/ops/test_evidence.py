"""Evidence export and replay from the journal alone, and their failures."""

from __future__ import annotations

import io
import json
from typing import Any

from bridge.journal import Draft, Kind, chain, tip_of
from bridge.jsontext import write
from bridge.lifecycle.erasure import erasure_body
from sidecar.ops.evidence import evidence, replay
from sidecar.ops.inspect import CommandOutput, show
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


def test_only_a_terminal_gets_control_characters_escaped() -> None:
    class Terminal(io.BytesIO):
        def isatty(self) -> bool:
            return True

    line, terminal, file = '"é\x9b2J\u202e"'.encode(), Terminal(), io.BytesIO()
    for raw in (terminal, file):
        CommandOutput(io.StringIO(), raw).records([line])
    assert terminal.getvalue().decode() == '"é\\u009b2J\\u202e"\n'
    assert file.getvalue() == line + b"\n"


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


def test_erasure_is_reported_and_the_rest_verifies() -> None:
    end = chain(
        tip_of(TASK, ENTRIES), ENTRIES[-1].fence, 5_000, [Draft(Kind.RESOLVED, write(erasure_body("ada")))]
    )
    left = [entry if entry.kind is Kind.CLAIMED else entry._replace(body=None) for entry in ENTRIES]
    shelf = MemoryReader((TASK, ENTRIES))
    shelf.journals[TASK], shelf.tips[TASK] = [*left, *end], tip_of(TASK, end)
    status, (found,) = run_command(evidence, shelf)
    assert status == 0
    assert (found["state"], found["intent"], found["receipts"]) == ("completed", None, [])
    assert [each["kind"] for each in found["owners"]] == ["claimed", "orphaned", "claimed"]
    assert found["words"][-1]["body"] == {"by": "ada", "erased": True}
    assert "erased by ada at 1970-01-01 00:00:05Z" in found["journal"]["note"]
    status, events = run_command(replay, shelf)
    assert (status, {each["erased"] for each in events}) == (0, {True})
    out = io.StringIO()
    assert show(shelf, CommandOutput(out, io.BytesIO()), TASK) == 0
    assert "content erased" in out.getvalue()
    assert "content erased by ada" in out.getvalue()

    shelf.journals[TASK] = [*left[:4], left[4]._replace(at=1), *left[5:]]
    assert run_command(evidence, shelf)[0] == 1
