"""One true answer finishes a task whose re-run was stopped for a review, and other tasks pay nothing for that."""

import json

import pytest

from bridge.a2a.protocol.extension import UNRECORDED
from tests.integration.conversations.conftest import notices, said


async def stopped_for_review(talk, payment="pid", beside=""):
    """Kills the agent in a second turn, after a payment that has its process id. Returns that turn's stream."""
    model = f"{talk.url}/chat/completions"
    await talk.begin()
    await talk.say(f"one {model}")
    seen = talk.stage.send(talk.sidecar, f"two {model} {payment}:{talk.url}/pay hold {model}", contextId="c")
    await talk.sidecar.noted("hold")
    await talk.kill()
    assert (await talk.in_review(seen.task_id))["reason"] == "diverged"
    if beside:
        await talk.say(beside, "other")
    return seen


async def answer(talk, seen, *words):
    return await talk.command(
        "review", "resolve", seen.task_id, *words, "--control-port", str(talk.sidecar.control_port)
    )


async def finished(talk, seen, starts):
    await talk.result(seen)
    journal = await talk.stage.journal(seen.task_id)
    assert seen.said[-1] == "one two"
    assert (len(talk.calls), [each.kind for each in journal].count("review")) == (4, 1)
    assert len(talk.sidecar.notes("start")) == starts
    assert said(await talk.say("three")) == "one two three"
    return journal


@pytest.mark.parametrize("payment", ["pid", "pidpath"])
async def test_a_task_that_is_alone_gets_a_new_process(talk, payment):
    seen = await stopped_for_review(talk, payment)
    await answer(talk, seen, "--no")
    await finished(talk, seen, starts=3)
    assert (await talk.stage.handoff(seen.task_id)).attempts == 3
    assert json.loads(await talk.command("evidence", seen.task_id))["receipts"] == []
    assert "May it be sent? No" in await talk.command("show", "--all", seen.task_id)


async def test_beside_other_conversations_it_gets_a_new_context(talk):
    seen = await stopped_for_review(talk, beside="mine write:unrecorded")
    await answer(talk, seen, "--no", "--result", "<paid id='é'/>", "--status", "201", "--header", "Location: /17")
    await finished(talk, seen, starts=2)
    got = talk.sidecar.notes("answer")[-1]
    assert (got["status"], got["text"], got["headers"]["location"]) == (201, "<paid id='é'/>", "/17")
    assert got["headers"]["content-type"] == "application/xml; charset=utf-8"
    other = await talk.say("again", "other")
    assert (said(other), notices(other)) == ("mine again", (None, None))
    await talk.kill()
    assert said(await talk.say("four")) == "one two three four"


async def test_a_task_that_needs_its_context_waits_for_the_runs_beside_it(talk):
    seen = await stopped_for_review(talk, "pidorder")
    other = talk.stage.send(talk.sidecar, "mine pause", contextId="other")
    await talk.sidecar.noted("pause")
    await answer(talk, seen, "--no")
    await talk.until_run(seen.task_id, 3)
    (talk.stage.directory / "go").touch()
    await talk.result(other)
    await finished(talk, seen, starts=3)
    assert (await talk.stage.handoff(other.task_id)).attempts == 1
    assert said(await talk.say("again", "other")) == "mine again"


@pytest.mark.matrix
@pytest.mark.timeout(300)
async def test_runs_that_do_not_end_are_moved_without_an_attempt(talk):
    seen = await stopped_for_review(talk, "pidorder")
    other = talk.stage.send(talk.sidecar, "mine pause", contextId="other")
    await talk.sidecar.noted("pause")
    await answer(talk, seen, "--no")
    await seen.ended(200)
    await finished(talk, seen, starts=3)
    (talk.stage.directory / "go").touch()
    await talk.result(other)
    moved = await talk.stage.handoff(other.task_id)
    assert (other.said[-1], moved.attempts, moved.charged) == ("mine", 2, 1)


async def test_a_restart_that_would_cost_a_conversation_is_left_out_with_a_warning(talk):
    seen = await stopped_for_review(talk, "pidorder", "mine write:unrecorded")
    await answer(talk, seen, "--no")
    await talk.result(seen)
    assert (await talk.stage.task(talk.sidecar, seen.task_id))["metadata"][UNRECORDED]["reason"] == "memory"
    assert said(await talk.say("again", "other")) == "mine again"


async def test_a_task_that_is_moved_while_its_conversation_is_restored_needs_no_review(talk):
    await talk.begin("--unrecorded", "review")
    await talk.say("one")
    await talk.say("two pause")
    await talk.kill()
    seen = talk.stage.send(talk.sidecar, "three", contextId="c")
    await talk.sidecar.noted("pause")
    [task] = [
        each["task"]
        for each in map(json.loads, (await talk.command("tasks", "--json")).splitlines())
        if each["state"] == "running"
    ]
    await talk.command("release", task, "--control-port", str(talk.sidecar.control_port))
    (talk.stage.directory / "go").touch()
    await talk.result(seen)
    assert seen.said[-1].endswith("three")
