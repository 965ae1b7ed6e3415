"""A tool loop goes on from its last model call, and the provider sees the transcript of an unbroken run."""

import json

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.resume.conftest import said
from tests.matrix import matrix

ORDER = "do add:tea mail:ann pay:5 mail:bob checkout:now"
DONE = "Turn 1 is done: add tea, mail ann, pay 5, mail bob, checkout now"
APIS = [
    f"{api}{stream}"
    for api in ("chat", "responses", "stored", "anthropic", "gemini", "converse")
    for stream in ("", " stream")
]


@pytest.mark.parametrize(
    "wire",
    matrix(
        APIS, ci=["chat stream", "responses", "stored stream", "anthropic stream", "gemini", "converse stream"]
    ),
)
async def test_finished_tools_do_not_run_again_and_the_next_turn_has_their_rounds(shop, wire):
    api, *stream = wire.split()
    await shop.begin("jsonl", "pid", *stream, api=api, reasoning=True)
    shop.kills = [5]
    assert await shop.say(ORDER) == DONE
    assert await shop.say("do pay:6") == DONE.replace("1", "2") + ", pay 6"
    assert (shop.mails, shop.payments) == (["ann", "bob"], ["5", "tea", "6"])
    assert shop.notes[:6] == [0, 0, 0, 0, 0, 1]
    assert len(shop.calls) == 8


@pytest.mark.parametrize(
    "kills", matrix([[1], [2], [3], [4], [6], [3, 5], [2, 3, 6]], ci=[[1], [6], [3, 5]]), ids=str
)
async def test_a_kill_in_any_model_call_costs_nothing_and_neither_does_another(shop, kills):
    await shop.begin("jsonl", "pid", api="anthropic", reasoning=True)
    shop.kills = kills
    assert await shop.say(ORDER) == DONE
    assert await shop.say("do pay:6") == DONE.replace("1", "2") + ", pay 6"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann", "bob"], ["5", "tea", "6"], 8)


@pytest.mark.parametrize("call", matrix([1, 3, 5], ci=[3]))
async def test_after_the_sidecars_own_death_only_the_open_call_is_paid_again(shop, call):
    await shop.begin("jsonl", "pid", "secret", api="anthropic", reasoning=True)
    shop.kills, shop.kills_sidecar = [call], True
    task = await shop.open(ORDER)
    await wait_for(lambda: len(shop.calls) == call and shop.calls[-1].reply, SLOW_S)
    shop.stage.processes.clear()
    await shop.again()
    assert said(await shop.answer(task)) == DONE
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann", "bob"], ["5", "tea"], 7)
    assert len({exchange.transcript.system for exchange in shop.calls}) == 1
    assert not any(b"hunter2" in entry.body for entry in await shop.stage.journal(task))


async def test_a_standby_without_the_history_resumes_and_holds_the_next_turn(shop):
    await shop.begin("jsonl", "pid", api="anthropic", reasoning=True, options=["--group", "shop"])
    await shop.say("do mail:ann")
    task = await shop.open("do mail:bob pay:5! mail:eve")
    await shop.sidecar.noted("hold")
    standby, shop.kills_sidecar = await shop.add_standby(), True
    shop.kill()
    shop.sidecar = standby
    await standby.noted("hold")
    shop.kills_sidecar = False
    shop.kill()
    done = "is done: mail ann, mail bob, pay 5!, mail eve"
    assert said(await shop.answer(task)) == f"Turn 2 {done}"
    assert await shop.say("do pay:6") == f"Turn 3 {done}, pay 6"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann", "bob", "eve"], ["5!", "6"], 8)


@pytest.mark.parametrize("trait", ["pid", "digest", "breaker", "reminder"])
async def test_a_prompt_may_differ_in_a_replay(shop, trait):
    await shop.begin(trait, "pid", api="anthropic", reasoning=trait != "reminder")
    shop.kills = [3]
    task = await shop.open("do add:tea pay:5 checkout:now")
    assert said(await shop.answer(task)) == "Turn 1 is done: add tea, pay 5, checkout now"
    assert (shop.payments, shop.notes) == (["5", "tea"], [0] * 4)
    assert shop.calls[3].raw.count(b"Keep to the list") == (trait == "reminder")
    assert len({(exchange.transcript.system, exchange.transcript.model) for exchange in shop.calls}) == 1
    assert not (await shop.handoff(task)).calls.resumed
    assert (await shop.say("do pay:6")).startswith("Turn 2")


async def test_a_cut_tool_runs_again_with_its_steps_replayed(shop):
    await shop.begin("jsonl")
    task = await shop.kill_in_tool("do add:tea mail:ann&write:one pay:5! checkout:now")
    assert said(await shop.answer(task)) == "Turn 1 is done: add tea, mail ann, write one, pay 5!, checkout now"
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann"], ["5!", "tea"], 5)
    assert shop.file("ledger").read_text() == "one\n"


@pytest.mark.parametrize(("traits", "text"), [((), "do mail:ann mail:bob!"), (("mails after",), "do mail:ann")])
async def test_an_unrecorded_write_that_would_happen_again_needs_a_review(shop, traits, text):
    await shop.begin("jsonl", *traits)
    task = await shop.kill_in_tool(text)
    review, before = await shop.in_review(task), [*shop.mails]
    assert (review["reason"], review["places"], len(before)) == ("unrecorded", [f"127.0.0.1:{shop.port}"], 2)
    await shop.allow(task)
    assert said(await shop.answer(task)).startswith("Turn 1 is done: mail ann")
    assert shop.mails == [*before, before[-1]]


@pytest.mark.parametrize(("tool", "reason"), [("stamp", "diverged"), ("mail", "unrecorded")])
async def test_plain_code_between_two_calls_is_never_skipped(shop, tool, reason):
    await shop.begin("workflow")
    review = await shop.in_review(await shop.kill_in_tool(tool))
    assert (review["reason"], shop.mails + shop.payments) == (reason, ["5"])


@pytest.mark.parametrize("call", [2, 3])
async def test_a_cart_whose_tool_has_shared_a_skipped_round_is_not_checked_out_unasked(shop, call):
    await shop.begin()
    shop.kills = [call]
    review = await shop.in_review(task := await shop.open("do add:tea&mail:ann add:jam checkout:now"))
    assert (review["cause"], shop.mails, shop.payments) == ("memory", ["ann"], [])
    await shop.allow(task)
    await shop.answer(task)
    assert (shop.mails, shop.payments) == (["ann"], ["jam"])


async def test_a_round_in_which_every_tool_has_left_a_trace_is_skipped(shop):
    await shop.begin()
    shop.kills = [3]
    await shop.say("do add:tea mail:ann&write:one&pay:5 checkout:now")
    assert (shop.mails, shop.payments, shop.file("ledger").read_text()) == (["ann"], ["5", "tea"], "one\n")


async def test_memory_that_a_skipped_round_has_visibly_lost_needs_a_review(shop):
    await shop.begin("mails additions")
    shop.kills = [3]
    review = await shop.in_review(await shop.open("do add:tea list:now checkout:now"))
    assert (review["cause"], shop.mails, shop.payments) == ("memory", ["tea"], [])


async def test_a_finished_round_whose_effect_differs_is_skipped(shop):
    await shop.begin()
    shop.kills = [3]
    assert await shop.say("do add:tea stamp:5 checkout:now") == "Turn 1 is done: add tea, stamp 5, checkout now"
    assert (shop.payments, shop.notes) == (["5", "tea"], [0, 0, 0, 1])


@pytest.mark.parametrize("call", [3, 5])
async def test_a_sub_agent_is_a_loop_inside_its_round(shop, call):
    await shop.begin("pid")
    shop.kills = [call]
    assert (
        await shop.say("do delegate:mail:ann/pay:5 pay:6")
        == "Turn 1 is done: delegate Turn 1 is done: mail ann, pay 5, pay 6"
    )
    assert (shop.mails, shop.payments, len(shop.calls)) == (["ann"], ["5", "6"], 6)


async def test_two_conversations_with_one_text_keep_their_own_transcripts(shop):
    await shop.begin("jsonl", "pid", "title")
    await shop.say("do wait:tea", "ann")
    await shop.say("do wait:jam", "bob")
    tasks = [await shop.open("do mail:both wait:now! pay:5", context) for context in ("ann", "bob")]
    await shop.sidecar.noted("hold", 2)
    shop.kill()
    assert [said(await shop.answer(task)) for task in tasks] == [
        f"Turn 2 is done: wait {item}, mail both, wait now!, pay 5" for item in ("tea", "jam")
    ]
    assert (shop.mails, shop.payments, len(shop.calls)) == (["both"] * 2, ["5"] * 2, 12)


async def test_a_host_without_the_files_of_a_skipped_round_needs_a_review(shop):
    await shop.begin("jsonl")
    task = await shop.open("do write:one wait:now!")
    await shop.sidecar.noted("hold")
    shop.file("ledger").unlink()
    shop.file("c.jsonl").unlink()
    shop.kill()
    assert (await shop.in_review(task))["places"] == [str(shop.file("ledger"))]


async def test_a_workspace_gets_the_files_of_the_checkpoint(shop):
    (shop.stage.directory / "data").mkdir()
    await shop.begin("jsonl", options=["--workspace", shop.stage.directory / "data"])
    shop.kills = [4]
    assert (await shop.say("do write:one write:two&mail:ann write:three write:four")).endswith("write four")
    assert (shop.file("ledger").read_text().split(), shop.mails) == (["one", "two", "three", "four"], ["ann"])
    assert [json.loads(line)["role"] for line in shop.file("c.jsonl").read_text().splitlines()].count("user") == 1
