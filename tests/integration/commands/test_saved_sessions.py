"""A session that a coding agent has saved in its home directory is set back with the files."""

import json
import re
import uuid

import pytest

from sidecar.testing.processes import wait_for

SESSION = str(uuid.UUID(int=7))
CLI = """\
#!/bin/sh
mkdir -p "${file%/*}"
[ "$1" != --session-id ] || [ ! -e "$file" ] || exit 1
echo step >> "$file"; cat "$file"
"""


def prepare(bench, *words, earlier=""):
    """Returns the session's file, and a step that appends to it and prints it."""
    home = bench.outside / ".claude"
    (file := home / "projects" / "any" / f"{SESSION}.jsonl").parent.mkdir(parents=True)
    if earlier:
        file.write_text(earlier)
    (cli := bench.stage.directory / "claude").write_text(CLI)
    return file, {"sh": [str(cli), *words], "env": {"HOME": str(bench.outside), "file": str(file)}}


@pytest.mark.parametrize(
    ("option", "earlier"),
    [("--resume", "first turn\n"), pytest.param("--session-id", "", marks=pytest.mark.matrix)],
)
async def test_a_rerun_begins_with_the_session_as_its_turn_did(bench, option, earlier):
    file, step = prepare(bench, option, SESSION, earlier=earlier)
    (other := file.with_name("other.jsonl")).write_text("a")
    await bench.start("--record-repeatable=claude")  # it calls no model
    await bench.send(step, step | {"sh": [step["sh"][0], f"--resume={SESSION}"]}, "hold")
    other.write_text("ab")
    bench.kill_agent()

    results = await bench.results()

    assert [each[1] for each in results] == [f"{earlier}step\n", f"{earlier}step\nstep\n"]
    assert [each.read_text() for each in file.parent.glob("*.before-*")] == [f"{earlier}step\nstep\n"]
    assert other.read_text() == "ab"


@pytest.mark.matrix
async def test_a_rerun_does_not_continue_a_session_that_the_lost_run_has_begun(bench):
    file, step = prepare(bench, "--continue")
    slug = re.sub("[^a-zA-Z0-9]", "-", str(bench.files))
    step["env"]["file"] = str(file.parent.with_name(slug) / file.name)
    await bench.start()
    await bench.send(step, "hold")
    bench.kill_agent()
    await bench.allow_repeat()  # a CLI that calls no model is an unrecorded program

    assert [each[1] for each in await bench.results()] == ["step\n"]


@pytest.mark.matrix
async def test_a_rerun_on_a_host_without_the_session_needs_a_review(bench):
    file, step = prepare(bench, "--resume", SESSION, earlier="first turn\n")
    await bench.start()
    await bench.send(step, "hold")
    file.unlink()
    bench.kill_agent()
    await bench.allow_repeat()

    review = await bench.review()

    assert (review["reason"], "is not on this host" in json.dumps(review)) == ("workspace", True)
    await bench.resolve("--not-done", "workspace", "--review=2")
    await wait_for(file.exists)
