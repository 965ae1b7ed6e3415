"""An agent with one history for all conversations gets it back after a kill, or its task waits for a review."""

import os
from subprocess import Popen

import pytest

from bridge.a2a.reconciliation.notices import WAITS_TEXT
from tests.integration.conversations.conftest import AGENTS, notices, said
from tests.integration.support import commands
from tests.integration.support.stage import message, wait_for

matrix = pytest.mark.matrix


def turn(talk, word, *more):
    return " ".join([word, "shared", f"{talk.url}/v1/chat/completions {talk.url}/pay", *more])


async def accepted_without_history(talk, seen):
    """Returns why a task is in review, and lets it run."""
    effect = await talk.review(seen)
    await talk.resolve(seen, "--done", effect["step"])
    await talk.result(seen)
    assert notices(await talk.stage.task(talk.sidecar, seen.task_id))[1]
    return effect["call"]


async def test_the_history_comes_back_in_its_order_and_no_call_is_repeated(talk):
    await talk.begin()
    await talk.say(turn(talk, "one"), context="a")
    await talk.say(turn(talk, "two", "reply"), context="")
    seen = talk.stage.send(talk.sidecar, turn(talk, "three", "hold"), contextId="b")
    await talk.kill_agent(seen)
    await talk.result(seen)
    assert (seen.said, len(talk.calls)) == (["one two three"], 6)

    await talk.kill()
    fourth = await talk.say(turn(talk, "four"), context="a")
    assert (said(fourth), notices(fourth)[1], len(talk.calls)) == ("one two three four", None, 8)

    await talk.kill()
    assert said(await talk.say(turn(talk, "new"), context="d")) == "new"
    seen = talk.stage.send(talk.sidecar, turn(talk, "five"), contextId="b")
    assert "already served other tasks" in await accepted_without_history(talk, seen)
    assert (seen.said, talk.heard()) == ([WAITS_TEXT, "new five"], ["new", "five"])
    await talk.stage.verify()


async def test_interrupted_tasks_come_back_in_their_order(talk):
    await talk.begin()
    await talk.say(turn(talk, "one"), context="a")
    await talk.say(turn(talk, "two"), context="b")
    earlier = talk.stage.send(talk.sidecar, f"three shared {talk.url}/v1/chat/completions hold", contextId="a")
    await talk.sidecar.noted("hold")
    later = talk.stage.send(talk.sidecar, "four shared hold", contextId="b")
    await talk.kill_agent(earlier, later)
    await talk.result(earlier)
    await talk.result(later)
    assert (earlier.said, later.said) == (["one two three"], ["one two three four"])


@matrix
async def test_a_message_that_waits_for_a_slow_restart_gets_the_history(talk):
    await talk.begin()
    for context in "ab":
        await talk.say(turn(talk, context), context=context)
    (importing := talk.stage.directory / "importing").touch()
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, turn(talk, "two"), contextId="b")
    await wait_for(lambda: seen.frames, 30, "the task is queued")
    importing.unlink()
    await talk.result(seen)
    assert (seen.said, len(talk.calls)) == (["a b two"], 6)


@matrix
async def test_no_other_callers_turn_is_replayed(talk):
    await talk.begin()
    await talk.say(turn(talk, "one"), context="a")
    await talk.stage.rpc(talk.sidecar, "SendMessage", message(turn(talk, "secret")) | {"tenant": "other"})
    await talk.say(turn(talk, "two"), context="b")
    await talk.kill()
    assert said(await talk.say(turn(talk, "three"), context="a")) == "one three"
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, turn(talk, "four"), contextId="b")
    assert "other callers" in await accepted_without_history(talk, seen)
    assert talk.heard() == ["four"]


@matrix
async def test_a_history_that_shows_only_in_the_new_process_needs_a_review(talk):
    await talk.begin()
    await talk.say(turn(talk, "one"), context="a")
    await talk.kill()
    await talk.say(turn(talk, "new"), context="b")
    seen = talk.stage.send(talk.sidecar, turn(talk, "two"), contextId="a")
    assert "cannot be rebuilt" in await accepted_without_history(talk, seen)


@matrix
async def test_a_history_that_may_be_in_a_file_needs_a_review_if_the_prompt_lacks_it(talk):
    await talk.begin()
    for context in "ab":
        await talk.say(turn(talk, context, "write:memory"), context=context)
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, turn(talk, "two"), contextId="b")
    assert "--record-repeatable" in await accepted_without_history(talk, seen)
    assert ({*talk.heard()}, len(talk.calls)) == ({"two"}, 6)


@matrix
async def test_kills_are_tested_with_the_history_and_cannot_be_without_it(talk, tmp_path):
    await talk.begin()
    await talk.say(turn(talk, "one"), context="a")
    task = (await talk.say(turn(talk, "two"), context="b"))["id"]
    (project := tmp_path / "project").mkdir()

    async def command(*arguments):
        return await commands.run(lambda line, **how: Popen(line, **how | {"cwd": project}), arguments, os.environ)

    agent = ["--", *map(str, AGENTS["python"]), "."]
    done = await command("test", "--kill", task, "--store", talk.stage.store_url, *agent)
    assert (done.status, "one history for all conversations" in done.out) == (0, True), done
    (export := tmp_path / "task.jsonl").write_text(await talk.command("export", task))
    done = await command("test", "--kill", str(export), "--kills", "1", *agent)
    assert (done.status, "cannot be tested: the test lacks earlier tasks" in done.out) == (2, True), done
    export.write_text(await talk.command("export", "--for-test", task))
    done = await command("test", "--kill", str(export), "--kills", "1", *agent)
    assert (done.status, "1 kill out of 2" in done.out) == (0, True), done
