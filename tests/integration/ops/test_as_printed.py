"""The commands accept what they print, however it was copied or saved, and print users' text as text."""

from __future__ import annotations

import json
import re

import pytest

from sidecar import cli
from sidecar.base.errors import BadInput
from sidecar.cli import main
from sidecar.ops import inspect
from sidecar.worker import Store, claim, dispatch, receive
from tests.matrix import matrix
from tests.unit.config.test_as_typed import SAVED
from tests.unit.ops.test_inspect import screen, text


@pytest.fixture
def command(tmp_path, capsys):
    with Store(tmp_path) as store:
        dispatch(store, "waits", {})
        with claim(store, dispatch(store, "café", {"dish": "crème"}), "w") as work:
            work.complete({})

    def run(*arguments: str) -> str:
        code = main([*arguments, "--store", str(tmp_path)])
        printed = capsys.readouterr()
        assert code == 0, printed
        return printed.out

    return run


@pytest.mark.parametrize("state", matrix(["completed", "COMPLETED", "Completed"], ci=["Completed"]))
def test_every_form_of_an_id_finds_the_task(command, state) -> None:
    task = json.loads(command("tasks", "--json", "--state", state))["task"]
    shown = command("show", task)
    handoff = re.search(r"handoff (\w{12})…", shown)[1]
    whole = json.loads(command("show", "--json", task))["handoff"]
    for form in (task[:8], task.upper(), f" {task}\r", handoff, f"{handoff}…", f"handoff {handoff}:", whole):
        assert command("show", form) == shown


def test_older_than_takes_a_unit(command) -> None:
    command("purge", "--older-than", "30d")
    assert "completed" in command("tasks")
    command("purge", "--older-than", "1ms")
    assert "completed" not in command("tasks")


@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
def test_an_export_however_it_was_saved(command, tmp_path, save) -> None:
    task = json.loads(command("tasks", "--json", "--state", "completed"))["task"]
    exported = command("export", task)
    (tmp_path / "clean").write_text(exported, encoding="utf-8")
    (tmp_path / "saved").write_bytes(save(exported.replace("\n", " \n\n")))
    assert command("verify", "--file", str(tmp_path / "saved")) == command(
        "verify", "--file", str(tmp_path / "clean")
    )
    with Store(tmp_path / "other") as other:
        assert receive(other, save(exported)) in exported


def test_an_export_in_another_encoding_is_refused_with_its_cause(tmp_path, capsys) -> None:
    (tmp_path / "saved").write_text("{}", "utf-16")
    assert cli.main(["verify", "--file", str(tmp_path / "saved")]) == 2
    assert "not UTF-8 text" in capsys.readouterr().err
    with Store(tmp_path / "other") as other, pytest.raises(BadInput, match="not UTF-8 text"):
        receive(other, (tmp_path / "saved").read_bytes())


@pytest.mark.parametrize("colour", [False, True])
def test_control_characters_are_escaped(colour) -> None:
    hostile = "a\x1b]0;title\x07\x9b2J\r\u202e"
    out = screen(colour=colour)
    out.line(hostile)
    out.object({"task": hostile})
    first, second = text(out).splitlines()
    assert first == ascii(hostile)[1:-1]
    assert second.isprintable()
    assert json.loads(second) == {"task": hostile}


def test_an_escaped_id_is_accepted() -> None:
    class Journals:
        def find(self, prefix):
            return [each for each in ("plain-id", "job\x1b[31m\n1") if each.startswith(prefix)]

        find_public, journal_of = find, staticmethod(str)

    assert inspect.resolve(Journals(), r"job\x1b[31m\n1") == "job\x1b[31m\n1"
