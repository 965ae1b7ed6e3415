"""``test --kill`` recovers an application as a real kill does, and a fork of a resumed task repeats no effect."""

import os
import re
import sys
import threading

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.resume.conftest import APPLICATION, shop  # noqa: F401 - a fixture
from tests.integration.support import commands, forking
from tests.integration.support.processes import ROOT

# ruff: noqa: F811
matrix = pytest.mark.matrix


async def run_test(shop, task, *options):
    """Tests a stored task in the application's directory, and returns the command's outcome."""
    arguments = ["test", task, "--store", shop.stage.store_url, "--allow", f"127.0.0.1:{shop.port}", *options]
    agent = [sys.executable, APPLICATION, shop.stage.directory, *shop._arguments]
    env = {name: value for name, value in os.environ.items() if not name.startswith("DHP_")}
    env |= {"PYTHONPATH": str(ROOT)}

    def start(line, **settings):
        return forking.start(line, **settings | {"cwd": shop.stage.directory})

    return await commands.run(start, [*arguments, "--", *agent], env)


async def killed(shop, text, *options):
    """Returns the exit status, each row's recovery and costs, and the output."""
    await shop.answer(task := await shop.open(text))
    before = len(shop.calls), shop.payments
    done = await run_test(shop, task, "--kill", *options)
    assert (len(shop.calls), shop.payments) == before
    rows = re.findall(r"^(?:call-|the pause).*?  (re\w+) +(\d+) +(\d+) +(\d+) +(\w.*)$", done.out, re.MULTILINE)
    return done.status, [" ".join(row) for row in rows], done.out + done.err


async def test_a_finished_round_with_an_unrecorded_tool_is_skipped_in_a_resume(shop):
    await shop.begin("jsonl", "pid", "secret", api="anthropic", reasoning=True)
    status, rows, out = await killed(shop, "do mail:ann pay:5")
    assert (status, rows) == (0, ["resume 0 0 0 same"] * 4), out
    assert f"Not tried: a kill inside a tool that has just used 127.0.0.1:{shop.port}." in out
    assert len(shop.mails) <= 1 + 2 + 4  # once in the task, and once in each trial without and with a kill


async def test_a_kill_inside_a_tool_after_an_unrecorded_write_needs_a_review(shop):
    await shop.begin()
    status, rows, out = await killed(shop, "do mail:ann&pay:5")
    assert (status, rows) == (1, ["replay 0 0 0 same", "review 0 0 1 waits for a review", "resume 0 0 0 same"]), (
        out
    )
    assert re.search(f"cause: .*127.0.0.1:{shop.port}", out)


async def test_bookkeeping_that_start_up_code_repairs_is_written_again(shop):
    await shop.begin("sqlite", "jobs", "fails jobs", "credits")
    status, rows, out = await killed(shop, "do pay:5", "--kills", "2")
    assert (status, rows) == (0, ["resume 0 0 0 same"] * 2), out
    assert "the table jobs of" in out


@matrix
async def test_an_application_that_stores_its_conversation_passes_in_a_later_turn(shop):
    await shop.begin("jsonl", "pid")
    await shop.say("do mail:ann")
    status, rows, out = await killed(shop, "do mail:bob")
    assert (status, len(rows)) == (0, 5), out


@pytest.mark.parametrize("is_outside", [False, True], ids=["in the working directory", "elsewhere"])
async def test_a_directory_that_the_task_has_made_is_made_again(shop, tmp_path_factory, is_outside):
    (chats := (tmp_path_factory.mktemp("home") if is_outside else shop.stage.directory) / ".chats").mkdir()
    shop.setenv("CHATS", str(chats))
    await shop.begin("jsonl", "folder")
    status, rows, out = await killed(shop, "do pay:5", "--kills", "1")
    assert (status, rows) == (0, ["resume 0 0 0 same"]), out
    assert sorted(path.name for path in chats.glob("*/*")) == ["c.jsonl", "settings"]


@pytest.mark.parametrize("trait", ["title", "late title"], ids=["open at the end", "only in the test"])
async def test_a_side_call_without_an_answer_does_not_hinder_the_test(shop, trait):
    asked, ended = threading.Event(), threading.Event()

    def hold_title(transcript):
        if not transcript.tools:
            asked.set()
        if trait == "title":
            (asked if transcript.tools else ended).wait(SLOW_S)

    shop.on_call = hold_title
    await shop.begin(trait)
    try:
        status, rows, out = await killed(shop, "do pay:5", "--kills", "1")
    finally:
        ended.set()
    assert (status, rows) == (0, ["replay 0 0 0 same"]), out


async def test_a_resumed_task_is_no_test_and_its_fork_repeats_no_effect_of_a_skipped_round(shop):
    await shop.begin("secret")
    shop.kills = [2]
    await shop.answer(task := await shop.open("do mail:ann&pay:5 pay:6"))
    done = await run_test(shop, task)
    assert (done.status, "it has resumed after a kill" in done.err) == (2, True), done
    await shop.command("fork", task, "--control-port", str(shop.sidecar.control_port))
    [fork] = {*await shop.stage.task_ids()} - {task}

    async def has_settled():
        return (await shop.handoff(fork)).state in ("completed", "review")

    await wait_for(has_settled, SLOW_S)
    assert shop.payments == ["5", "6"]
