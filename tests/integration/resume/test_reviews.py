"""A kill asks once: one review has every question that is known, and an answer lasts."""

import pytest

from bridge.a2a.reconciliation.notices import WAITS_TEXT
from bridge.advice import advice
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.resume.conftest import said
from tests.integration.resume.test_repeats import lines
from tests.integration.support.stage import message
from tests.matrix import matrix

PAID, CHANGED, LOST = "unknown_effect", "diverged", "stored_session"


async def kill_host(shop, task, *, paid, in_flight):
    """Kills sidecar and agent once the shop has some payments, of which some are not answered."""

    async def is_reached():
        calls = (await shop.handoff(task)).calls
        return len(shop.payments) == paid and calls and len(calls.unsettled) == in_flight

    await wait_for(is_reached, SLOW_S, "the shop has the payments")
    shop.kills_sidecar = True
    shop.kill()
    shop.stage.processes.clear()
    await shop.again()


async def say_yes(shop, task):
    """Gives each question of a task's review its first answer. Returns their causes, and the reminders."""
    review = await shop.in_review(task)
    advised, number = advice(task, review), (await shop.handoff(task)).reviews
    answers = [word for question in advised["questions"] for word in question["choices"][0]["arguments"]]
    port = shop.sidecar.control_port
    await shop.command("review", "resolve", task, *answers, f"--review={number}", f"--control-port={port}")
    causes = [mark.get("cause", mark["reason"]) for mark in review.get("effects") or [review]]
    return causes, len(advised["reminders"])


async def ends(shop, task, *, runs):
    assert (await shop.answer(task))["status"]["state"] == "TASK_STATE_COMPLETED"
    assert (await shop.handoff(task)).attempts == runs


async def test_one_review_has_the_effects_in_flight_and_every_condition_of_a_resume(shop):
    await shop.begin("jsonl", "parallel")
    task = await shop.open("do mail:ann&add:cup write:it&pay:slow1&pay:slow2 pay:9\nfirst mail:bob")
    await wait_for(lambda: lines(shop), SLOW_S)
    await kill_host(shop, task, paid=2, in_flight=2)
    assert await say_yes(shop, task) == ([PAID, PAID, "cut", "memory", "repeat"], 0)
    await ends(shop, task, runs=2)
    assert (sorted(shop.payments), shop.mails, len(shop.calls)) == (
        ["9", "slow1", "slow2"],
        ["bob", "ann", "bob"],
        4,
    )


@pytest.mark.parametrize(
    ("traits", "options", "before", "cause"),
    matrix([
        (["no model"], [], "do\nfirst mail:ann", LOST),
        (["no model"], ["--unrecorded", "review"], "", "unrecorded"),
        (["jobs", "credits", "no order", "refunds", "fails jobs"], [], "", "undone"),
    ]),
)  # fmt: skip
async def test_a_question_that_the_next_run_would_raise_is_asked_at_once(shop, traits, options, before, cause):
    await shop.begin(*traits, options=options)
    if before:
        await shop.say(before)
    orders = "mail:ann " * bool(options) + "pay:slow pay:9"
    task = await shop.open(f"do\nfirst {orders}" if "no model" in traits else f"do {orders}")
    await kill_host(shop, task, paid=1, in_flight=1)
    assert await say_yes(shop, task) == ([PAID, cause], 0)
    await ends(shop, task, runs=2)
    assert shop.payments == ["slow", "9"]


@pytest.mark.matrix
async def test_a_token_that_an_operator_has_allowed_beside_other_questions_is_replayed(shop):
    await shop.begin("no model")
    task = await shop.open("do\nfirst mail:ann token:1 pay:slow pay:9")
    await kill_host(shop, task, paid=2, in_flight=1)
    assert await say_yes(shop, task) == ([PAID, "repeat", "secret_reused"], 0)
    await ends(shop, task, runs=2)
    assert shop.payments == ["1", "slow", "9"]


async def test_answers_outlast_a_second_kill(shop):
    await shop.begin()
    task = await shop.open("do mail:ann&add:cup write:it&pay:slow1 pay:slow2 pay:9")
    await kill_host(shop, task, paid=1, in_flight=1)
    assert await say_yes(shop, task) == ([PAID, "cut", "memory"], 0)
    await kill_host(shop, task, paid=2, in_flight=1)
    assert await say_yes(shop, task) == ([PAID], 0)
    await ends(shop, task, runs=3)
    assert (shop.payments, shop.mails, len(shop.calls)) == (["slow1", "slow2", "9"], ["ann"], 5)


async def test_one_answer_covers_the_calls_that_differ_alike(shop):
    await shop.begin("no model")
    task = await shop.kill_in_tool("do\nfirst stamp:1 stamp:2 stamp:3 wait:! stamp:4")
    assert await say_yes(shop, task) == ([CHANGED], 0)
    await ends(shop, task, runs=3)
    assert shop.payments == ["1", "2", "3", "4"]


@pytest.mark.matrix
async def test_an_answer_covers_no_call_that_differs_elsewhere_and_the_client_is_told_once(shop):
    await shop.begin("no model")
    seen = shop.stage.stream(shop.sidecar, "SendStreamingMessage", message("do\nfirst stamp:1 ship:2 wait:!"))
    await shop.sidecar.noted("hold")
    shop.kill()
    for _ in ("stamp", "ship"):
        await shop.in_review(seen.task_id)
        assert said(await shop.stage.rpc(shop.sidecar, "GetTask", {"id": seen.task_id})) == WAITS_TEXT
        assert await say_yes(shop, seen.task_id) == ([CHANGED], 0)
    await seen.ended(SLOW_S)
    assert (seen.said, shop.payments) == ([WAITS_TEXT, "done"], ["1", "2"])
    assert WAITS_TEXT not in str(await shop.answer(seen.task_id))


@pytest.mark.matrix
async def test_parallel_calls_are_held_together_and_an_allowed_repeat_is_not_asked_about_again(shop):
    await shop.begin("parallel")
    task = await shop.open("do mail:ann&stamp:1&stamp:2&ship:3&wait:! pay:9")
    await wait_for(lambda: shop.mails, SLOW_S)
    await kill_host(shop, task, paid=3, in_flight=0)
    assert await say_yes(shop, task) == (["cut"], 0)
    assert len({mark["key"] for mark in (await shop.in_review(task))["effects"]}) == 3
    assert await say_yes(shop, task) == ([CHANGED] * 3, 1)
    assert (await shop.answer(task))["status"]["state"] == "TASK_STATE_COMPLETED"
    assert (sorted(shop.payments), len(shop.calls)) == (["1", "2", "3", "9"], 3)
