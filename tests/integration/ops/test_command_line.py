"""Output and exit codes of the command line on a real store."""

from __future__ import annotations

import asyncio
import json
import os
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from bridge.consensus.quorum import Append, Appended
from bridge.journal import Entry, genesis
from sidecar.cli import main
from sidecar.store.sqlite.store import SqliteStore
from tests.unit.ops.journals import SECOND, killed_and_finished, row

TASK, ENTRIES = killed_and_finished()


async def write(path: Path, *journals: tuple[str, list[Entry]]) -> None:
    store = await SqliteStore.open(path)
    try:
        for task, entries in journals:
            append = Append(task, SECOND, 0, genesis(task).hash, entries, len(entries))
            answer = await store.voter.append_soon(append, row(task, entries))
            assert isinstance(answer, Appended), answer
    finally:
        await store.close()


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in [name for name in os.environ if name.startswith("DHP_SIDECAR_")]:
        monkeypatch.delenv(name)
    path = tmp_path / "journal.db"
    monkeypatch.setenv("DHP_SIDECAR_STORE", f"sqlite:///{path}")
    asyncio.run(write(path, (TASK, ENTRIES), killed_and_finished("m-2", ended=False)))
    return path


def test_tasks_show_and_verify(store: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["tasks"]) == 0
    assert TASK in capsys.readouterr().out
    assert main(["show", TASK[:8]]) == 0
    shown = capsys.readouterr().out
    assert "by right: orphaned" in shown
    assert "\x1b" not in shown
    assert main(["verify"]) == 0
    assert "2 journals" in capsys.readouterr().out
    assert main(["verify", TASK, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["hash"] == ENTRIES[-1].hash


def test_an_export_stands_alone(store: Path, tmp_path: Path) -> None:
    file = tmp_path / "task.jsonl"
    program = [sys.executable, "-m", "sidecar.cli"]
    with file.open("wb") as out:
        assert subprocess.run([*program, "export", TASK[:8]], stdout=out, check=False).returncode == 0
    elsewhere = {**os.environ, "DHP_SIDECAR_STORE": "sqlite:////nowhere/journal.db"}
    verified = [*program, "verify", "--file"]
    done = subprocess.run([*verified, str(file)], env=elsewhere, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert f"{len(ENTRIES)} entries" in done.stdout
    changed = file.read_bytes().replace(b"page 3", b"page 9", 1)
    refused = subprocess.run([*verified, "-"], env=elsewhere, input=changed, capture_output=True, check=False)
    assert refused.returncode == 1
    assert b"the body does not match its hash" in refused.stdout


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE entries SET fence_n = 1 WHERE seq = 13",
        "UPDATE entries SET fence_session = 'x,y' WHERE seq = 3",
        "UPDATE entries SET kind = 'spend' WHERE seq = 5",
        "UPDATE entries SET kind = 'nothing' WHERE seq = 5",
        "UPDATE entries SET at = at + 1 WHERE seq = 5",
        "UPDATE entries SET body_hash = randomblob(32) WHERE seq = 5",
        "UPDATE entries SET prev = randomblob(32) WHERE seq = 5",
        "UPDATE entries SET hash = randomblob(32) WHERE seq = 15",
        "UPDATE entries SET body = CAST(replace(body, 'page 2', 'page 7') AS BLOB) WHERE seq = 7",
        "UPDATE entries SET body = NULL WHERE seq = 7",
        "DELETE FROM entries WHERE seq = 7",
        "DELETE FROM entries WHERE seq = 15",
        "DELETE FROM entries",
        "UPDATE handoffs SET tip_seq = 3",
        "UPDATE handoffs SET tip_hash = randomblob(32)",
        "UPDATE tasks SET task_state = 'TASK_STATE_FAILED'",
        "UPDATE tasks SET state = 'review'",
        "UPDATE tasks SET context_id = 'other'",
        "UPDATE tasks SET listed = 0",
        "DELETE FROM tasks",
        "UPDATE finished SET body = CAST(replace(body, 'page 2', 'page 7') AS BLOB)",
        "DELETE FROM finished",
    ],
)
def test_a_modified_file_is_detected(store: Path, change: str) -> None:
    connection = sqlite3.connect(store)
    assert connection.execute(change).rowcount
    connection.commit()
    connection.close()
    assert main(["verify"]) == 1
