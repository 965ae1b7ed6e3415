"""An application's own store needs no person, and its other writes happen once."""

import sqlite3
from contextlib import closing

import pytest

from bridge.a2a.protocol.extension import RESTORED
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.resume.conftest import is_flagged, said
from tests.matrix import matrix


def rows(shop, query):
    with closing(sqlite3.connect(shop.file("app.db"))) as database:
        return [value for (value,) in database.execute(query)]


async def test_a_store_that_nothing_else_touches_is_replayed(shop):
    await shop.begin("sqlite", "jobs", "credits")
    task = await shop.kill_in_tool("do add:tea pay:5! checkout:now")
    assert said(await shop.answer(task)) == "Turn 1 is done: add tea, pay 5!, checkout now"
    assert not (await shop.handoff(task)).calls.resumed
    assert (rows(shop, "SELECT count(*) FROM messages"), rows(shop, "SELECT status FROM jobs")) == ([8], ["done"])
    assert await shop.say("do pay:6") == "Turn 2 is done: add tea, pay 5!, checkout now, pay 6"


@pytest.mark.parametrize("api", ["chat", "anthropic"])
async def test_an_interrupted_result_from_start_up_code_never_reaches_the_model(shop, api):
    await shop.begin("sqlite", "interrupts", "credits", api=api, reasoning=True)
    task = await shop.kill_in_tool("do add:tea insert:jam pay:5! checkout:now")
    assert said(await shop.answer(task)) == "Turn 1 is done: add tea, insert jam, pay 5!, checkout now"
    assert (rows(shop, "SELECT n FROM credits"), rows(shop, "SELECT count(*) FROM orders")) == ([9], [2])
    assert await shop.say("do pay:6") == "Turn 2 is done: add tea, insert jam, pay 5!, checkout now, pay 6"
    assert (shop.payments, len(shop.calls)) == (["5!", "tea", "6"], 7)


async def test_a_new_process_may_set_up_a_table_that_the_task_has_not_written(shop):
    await shop.begin("sqlite", "interrupts", "credits", "sessions")
    task = await shop.kill_in_tool("do insert:tea pay:5!")
    assert said(await shop.answer(task)) == "Turn 1 is done: insert tea, pay 5!"
    assert (rows(shop, "SELECT n FROM credits"), rows(shop, "SELECT count(*) FROM orders")) == ([9], [2])
    assert (rows(shop, "SELECT status FROM jobs"), shop.payments) == (["session"], ["5!"])


async def test_a_new_row_that_is_no_upsert_needs_a_review(shop):
    await shop.begin("sqlite", "interrupts", "refund rows")
    task = await shop.kill_in_tool("do insert:tea pay:5!")
    assert ((await shop.in_review(task))["reason"], rows(shop, "SELECT status FROM jobs")) == ("diverged", [])


async def test_a_history_of_long_rows_is_bookkeeping(shop):
    await shop.begin("sqlite", "interrupts", "long rows")
    task = await shop.kill_in_tool("do pay:4 pay:5!")
    assert said(await shop.answer(task)) == "Turn 1 is done: pay 4, pay 5!"
    assert (await shop.handoff(task)).calls.resumed
    assert shop.payments == ["4", "5!"]


@pytest.mark.parametrize("traits", [(), ("job by message",), ("order first",)], ids=str)
async def test_a_job_that_start_up_code_has_failed_gets_a_new_row(shop, traits):
    await shop.begin("jobs", "fails jobs", "credits", *traits)
    shop.kills = [2]
    task = await shop.answer(await shop.open("do pay:5 pay:6"))
    assert said(task) == "Turn 1 is done: pay 5, pay 6"
    assert [message["role"] for message in task["history"]].count("ROLE_USER") == 1
    assert rows(shop, "SELECT status FROM jobs ORDER BY rowid") == ["failed", "done"]
    assert (rows(shop, "SELECT n FROM credits"), shop.payments, len(shop.calls)) == ([9], ["5", "6"], 3)


@pytest.mark.parametrize("traits", [(), ("one at a time",)], ids=str)
@pytest.mark.parametrize("call", [1, 3])
async def test_a_job_that_start_up_code_continues_has_one_runner(shop, traits, call):
    await shop.begin("sqlite", "jobs", "continues", *traits)
    shop.kills = [call]
    assert await shop.say("do pay:5 mail:ann pay:6") == "Turn 1 is done: pay 5, mail ann, pay 6"
    assert await shop.say("do pay:7") == "Turn 2 is done: pay 5, mail ann, pay 6, pay 7"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann"], ["5", "6", "7"], 6)


async def test_an_agent_that_has_kept_its_history_is_not_flagged(shop):
    await shop.begin("jsonl")
    await shop.say("do mail:ann")
    await shop.restart()
    task = await shop.answer(await shop.open("do pay:5"))
    assert (said(task), is_flagged(task), shop.mails) == ("Turn 2 is done: mail ann, pay 5", False, ["ann"])


@pytest.mark.parametrize("api", ["chat", "anthropic"])
async def test_the_model_gets_the_turns_that_cannot_be_replayed(shop, api):
    await shop.begin("pid", api=api, reasoning=True)
    await shop.say("do mail:ann")
    await shop.say("do mail:bob", "other")
    for number, said_before in ((2, "mail ann"), (4, "mail ann, pay 2, pay 3")):
        await shop.restart()
        task = await shop.answer(await shop.open(f"do pay:{number}"))
        assert (said(task), is_flagged(task)) == (f"Turn {number} is done: {said_before}, pay {number}", False)
        restored = task["metadata"][RESTORED]
        assert (restored["mode"], restored["turns"]) == ("transcript", number - 1)
        assert (await shop.say(f"do pay:{number + 1}")).startswith(f"Turn {number + 1} is done: {said_before}")
    assert shop.mails == ["ann", "bob"]


@pytest.mark.parametrize("store", ["memory", "sqlite"])
async def test_a_replayed_conversation_may_have_another_prompt(shop, store):
    await shop.begin("pid", store, api="anthropic", reasoning=True)
    await shop.say("do add:tea")
    await shop.restart()
    task = await shop.answer(await shop.open("do checkout:now"))
    assert (said(task), is_flagged(task)) == ("Turn 2 is done: add tea, checkout now", False)
    assert await shop.say("do pay:5") == "Turn 3 is done: add tea, checkout now, pay 5"
    assert (shop.payments, len(shop.calls)) == (["tea", "5"], 6)


async def test_a_replayed_turn_may_begin_to_differ_in_a_later_call(shop):
    await shop.begin("memory")
    await shop.say("do add:tea add:process add:jam")
    await shop.restart()
    task = await shop.answer(await shop.open("do checkout:now"))
    assert (task["metadata"][RESTORED]["mode"], is_flagged(task)) == ("replay", False)
    assert (shop.payments, len(shop.calls)) == (["tea+process+jam"], 6)


@pytest.mark.parametrize("store", ["memory", "jsonl"])
@pytest.mark.parametrize("kills", [[], [4]], ids=str)
async def test_a_turn_that_only_ends_with_input_required_needs_no_review(shop, store, kills):
    await shop.begin("asks", store)
    first = said(await shop.answer(task := await shop.open("do mail:ann")))
    shop.kills = kills
    if not kills:
        await shop.restart()
    await shop.open("do mail:bob pay:5", taskId=task)
    second = await shop.answer(task, after=first)
    assert (said(second), is_flagged(second)) == ("Turn 2 is done: mail ann, mail bob, pay 5", False)
    assert (RESTORED in second.get("metadata", {})) == (store == "memory")
    await shop.open("do pay:6", taskId=task)
    assert said(await shop.answer(task, after=said(second))) == "Turn 3 is done: mail ann, mail bob, pay 5, pay 6"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann", "bob"], ["5", "6"], 7)


async def test_a_history_that_all_conversations_share_is_given_back(shop):
    await shop.begin("jsonl", "shared")
    await shop.say("do mail:anne", "ann")
    await shop.say("do mail:bobby", "bob")
    shop.kills = [7]
    done = "is done: mail anne, mail bobby, mail eve, pay 5"
    task = await shop.answer(await shop.open("do mail:eve pay:5", "ann"))
    assert (said(task), is_flagged(task)) == (f"Turn 3 {done}", False)
    assert await shop.say("do pay:6", "bob") == f"Turn 4 {done}, pay 6"
    assert await shop.say("do pay:7", "new") == f"Turn 5 {done}, pay 6, pay 7"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["anne", "bobby", "eve"], ["5", "6", "7"], 11)


@pytest.mark.parametrize(
    "trait", matrix(["saver", "checkpoints", "lock", "lease", "queue"], ci=["saver", "queue"])
)
async def test_other_bookkeeping_needs_no_review_with_two_conversations(shop, trait):
    await shop.begin("sqlite", trait)
    for name in ("anne", "bobby"):
        await shop.say(f"do pay:{name}", name)
    tasks = [await shop.open(f"do add:tea-{name} pay:{name}! checkout:now", name) for name in ("anne", "bobby")]
    await shop.sidecar.noted("hold", 2)
    await wait_for(lambda: rows(shop, "SELECT count(*) FROM messages") == [16], SLOW_S)
    shop.kill()
    for name, task in zip(("anne", "bobby"), tasks, strict=True):
        done = f"is done: pay {name}, add tea-{name}, pay {name}!, checkout now"
        assert said(await shop.answer(task)) == f"Turn 2 {done}"
        assert await shop.say(f"do pay:{name}-again", name) == f"Turn 3 {done}, pay {name}-again"
    paid = [text for name in ("anne", "bobby") for text in (name, f"{name}!", f"tea-{name}", f"{name}-again")]
    assert (sorted(shop.payments), len(shop.calls)) == (sorted(paid), 16)


async def test_a_side_call_that_a_turn_has_lacked_does_not_fail_its_replay(shop):
    await shop.begin("late title")
    await shop.say("do add:tea")
    await shop.restart()
    task = await shop.answer(await shop.open("do checkout:now"))
    assert (shop.payments, is_flagged(task)) == (["tea"], False)


@pytest.mark.parametrize("store", ["jsonl", "memory"])
@pytest.mark.parametrize("kills", [True, False], ids=["kill", "control"])
async def test_a_cart_that_a_tool_has_kept_in_memory_is_not_lost_silently(shop, store, kills):
    await shop.begin(store)
    await shop.say("do add:tea" if store == "jsonl" else "do add:tea mail:ann")
    if kills:
        await shop.restart()
    assert (await shop.say("do wait:now")).startswith("Turn 2 is done: add tea")
    task = await shop.open("do checkout:now")
    if kills:
        assert ((await shop.in_review(task))["reason"], shop.payments) == ("stored_session", [])
    else:
        assert (is_flagged(await shop.answer(task)), shop.payments) == (False, ["tea"])


@pytest.mark.parametrize("store", ["jsonl", "memory"])
async def test_a_renewed_token_gets_no_transcript_and_acts_only_on_a_kept_history(shop, store):
    await shop.begin(store, "tokens")
    shop.stage.web.headers["Authorization"] = "Bearer first"
    await shop.say("do mail:ann")
    await shop.restart()
    shop.stage.web.headers["Authorization"] = "Bearer renewed"
    task = await shop.open("do pay:5")
    if store == "jsonl":
        assert said(await shop.answer(task)) == "Turn 2 is done: mail ann, pay 5"
        assert await shop.say("do pay:6") == "Turn 3 is done: mail ann, pay 5, pay 6"
    else:
        assert ((await shop.in_review(task))["reason"], shop.payments) == ("stored_session", [])
        assert b"mail:ann" not in shop.calls[-1].raw


async def test_an_agents_own_history_causes_no_advice_to_restore_or_repeat_it(shop):
    await shop.begin("jsonl")
    await shop.say("do echo:one")
    task = await shop.answer(await shop.kill_in_tool("do echo:two pay:5!"))
    assert "--workspace" not in str(task.get("metadata"))
    assert not shop.sidecar.logged("--workspace") + shop.sidecar.logged("--record-repeatable")


async def test_a_tools_order_that_start_up_code_has_flagged_is_not_written_again(shop):
    await shop.begin("jobs", "flags orders")
    shop.kills = [2]
    await shop.say("do insert:tea pay:5")
    assert (rows(shop, "SELECT item FROM orders"), shop.payments) == (["check"], ["5"])


@pytest.mark.parametrize("between_turns", [False, True])
async def test_a_cart_whose_tool_has_written_a_file_is_not_checked_out_empty(shop, between_turns):
    await shop.begin("notes additions")
    if between_turns:
        await shop.say("do add:tea")
        await shop.restart()
    else:
        shop.kills = [2]
    await shop.in_review(await shop.open("do checkout:now" if between_turns else "do add:tea checkout:now"))
    assert shop.payments == []


@pytest.mark.parametrize(("trait", "count"), [("outbox", 1), ("other outbox", 2)])
@pytest.mark.parametrize("kills", [[], [2]], ids=["first run", "resumed run"])
async def test_a_row_with_the_last_answer_is_written_again_only_if_it_differs(shop, trait, count, kills):
    await shop.begin("sqlite", trait)
    shop.kills = kills
    task = await shop.answer(await shop.kill_in_tool("do mail:ann pay:5"))
    assert (said(task), rows(shop, "SELECT count(*) FROM orders")) == ("Turn 1 is done: mail ann, pay 5", [count])


async def test_a_credit_that_start_up_code_has_refunded_needs_a_review(shop):
    await shop.begin("jobs", "fails jobs", "credits", "refunds")
    shop.kills = [2]
    task = await shop.open("do pay:5 pay:6")
    assert ((await shop.in_review(task))["cause"], shop.payments) == ("undone", ["5"])
    await shop.allow(task)
    assert said(await shop.answer(task)) == "Turn 1 is done: pay 5, pay 6"
    assert (rows(shop, "SELECT n FROM credits"), shop.payments) == ([10], ["5", "6"])


@pytest.mark.parametrize("kills", matrix([[2, 4], [1, 3], [1, 2], [2, 3]]), ids=str)
async def test_a_title_that_is_stored_in_the_background_needs_no_review_after_two_kills(shop, kills):
    await shop.begin("jsonl", "stored title", api="anthropic")
    shop.kills = kills
    assert await shop.say("do mail:ann pay:5 mail:bob") == "Turn 1 is done: mail ann, pay 5, mail bob"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann", "bob"], ["5"], 4)
