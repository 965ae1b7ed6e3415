"""Output and exit codes of the inspection commands."""

from __future__ import annotations

import io

import pytest

from bridge.journal import Tip
from sidecar.base.util.command_line import visible
from sidecar.ops.inspect import (
    CommandOutput,
    show,
    verify_store,
)
from sidecar.ops.timeline import timeline
from tests.unit.ops.journals import MemoryReader, killed_and_finished

TASK, ENTRIES = killed_and_finished()
OTHER, THEIRS = killed_and_finished("m-2", ended=False)


@pytest.fixture
def shelf() -> MemoryReader:
    return MemoryReader((TASK, list(ENTRIES)), (OTHER, list(THEIRS)))


def screen(*, json: bool = False, colour: bool = False) -> CommandOutput:
    return CommandOutput(io.StringIO(), io.BytesIO(), colour, json)


def text(of: CommandOutput) -> str:
    assert isinstance(of.out, io.StringIO)
    return of.out.getvalue()


@pytest.mark.parametrize(("is_terminal", "height", "times"), [(True, 10, 2), (True, 200, 1), (False, 10, 1)])
def test_a_verdict_that_scrolls_away_is_repeated(shelf, monkeypatch, is_terminal, height, times):
    monkeypatch.setenv("LINES", str(height))
    out = screen()
    out.out.isatty = lambda: is_terminal
    show(shelf, out, TASK)
    assert text(out).count("\nverdict: ") == times


def test_show_says_where_a_journal_is_broken(shelf: MemoryReader) -> None:
    shelf.journals[TASK][4] = ENTRIES[4]._replace(body=b"{}")
    out = screen()
    assert show(shelf, out, TASK) == 1
    assert "WRONG  entry 5" in text(out)


def test_a_text_cannot_take_over_the_terminal() -> None:
    assert visible("a\x1b[2Jb\nc\u202ed") == "a\\x1b[2Jb\\nc\\u202ed"
    assert len(visible("x" * 500)) == 60
    hostile = ENTRIES[3]._replace(body=b'{"event":{"statusUpdate":{"status":{"state":"\\u001b[31m"}}}}')
    assert "\x1b" not in "".join(timeline([hostile]))


@pytest.mark.parametrize(("listed_later", "status"), [([], 0), (["gone"], 1)])
def test_an_empty_journal_is_wrong_unless_its_task_was_deleted_meanwhile(shelf, monkeypatch, listed_later, status):
    monkeypatch.setattr(shelf, "find", lambda prefix: listed_later if prefix else ["gone"])
    monkeypatch.setattr(shelf, "entries", lambda _: [])
    for name in ("tip", "view", "shown_seq"):
        monkeypatch.setattr(shelf, name, lambda _: None)

    assert verify_store(shelf, screen()) == status


def test_a_journal_that_is_being_written_is_not_reported_broken(shelf: MemoryReader) -> None:
    class Busy(MemoryReader):
        reads = 0

        def tip(self, task: str) -> Tip | None:
            self.reads += 1
            found = super().tip(task)
            return found and found._replace(seq=self.reads)

    out = screen()
    assert verify_store(Busy((OTHER, list(THEIRS))), out) == 0
    assert "being written" in text(out)
