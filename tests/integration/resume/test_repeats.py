"""By default, a write is replayed, skipped or reviewed. Under ``--unrecorded rerun`` it happens twice."""

import sys

import pytest

from bridge.protection import Protection
from sidecar.testing.processes import wait_for
from tests.integration.conversations.test_show import summary
from tests.integration.local.conftest import SLOW_S
from tests.integration.resume.conftest import APPLICATION, said
from tests.integration.resume.test_bookkeeping import rows
from tests.integration.support.mail_server import PINS, mail_server
from tests.overlay import python_path

RERUN = ["--unrecorded", "rerun"]
WITHOUT_HOOK = ["env", "PYTHONPATH=.", sys.executable, APPLICATION]


def lines(shop):
    return shop.file("ledger").read_text().split() if shop.file("ledger").exists() else []


async def outlook(shop, task):
    return Protection.of(await shop.handoff(task)).recovery


@pytest.mark.parametrize("traits", [("no model",), ("jsonl",)], ids=["plain code", "before a loop"])
@pytest.mark.parametrize("tool", ["mail", "publish", "write"])
async def test_an_unrecorded_write_outside_a_tool_happens_again_only_after_a_review(shop, traits, tool):
    await shop.begin(*traits)
    if traits == ("jsonl",):
        shop.kills = [2]
    task = await (shop.open if shop.kills else shop.kill_in_tool)(
        f"do pay:5\nfirst {tool}:ann" + "!" * (not shop.kills)
    )
    review, once = await shop.in_review(task), shop.mails + lines(shop)
    assert (review["reason"], len(review["places"]), len(once)) == ("unrecorded", 1, 1)
    assert await outlook(shop, task) == "review"
    assert "been repeated" not in await summary(shop, task)
    await shop.allow(task)
    assert (await shop.answer(task))["status"]["state"] == "TASK_STATE_COMPLETED"
    assert shop.mails + lines(shop) == once * 2


@pytest.mark.parametrize("text", ["do \nfirst mail:ann write:bob!", "do mail:ann&write:bob!"])
async def test_the_operator_may_choose_the_repeat(shop, text):
    await shop.begin(options=RERUN)
    await shop.answer(await shop.kill_in_tool(text))
    assert (shop.mails, lines(shop)) == (["ann"] * 2, ["bob!"] * 2)


@pytest.mark.filterwarnings("ignore::DeprecationWarning:aiosmtpd")
async def test_a_mail_by_aiosmtplib_is_not_sent_twice(shop, tmp_path):
    with mail_server(tmp_path) as server:
        shop.setenv("PYTHONPATH", python_path(PINS))
        shop.setenv("SMTP_PORT", str(server.ports["plain"]))
        await shop.begin("no model")
        review = await shop.in_review(await shop.kill_in_tool("do\nfirst smtp:ann wait:!"))
    assert (review["reason"], server.subjects) == ("unrecorded", ["tea"])


@pytest.mark.parametrize("traits", [("jsonl",), ("jsonl", "chat")], ids=str)
async def test_a_history_file_and_a_command_that_reads_need_no_review(shop, traits):
    await shop.begin(*traits)
    shop.on_call = lambda _: len(shop.sidecar.notes("start")) > 1 or shop.kill()
    task = await shop.answer(await shop.open("do pay:5\nfirst read:it"))
    assert (task["status"]["state"], len(shop.sidecar.notes("start"))) == ("TASK_STATE_COMPLETED", 2)


@pytest.mark.parametrize("traits", [("no model",), ("jsonl",)], ids=str)
async def test_finished_commands_that_append_are_replayed(shop, traits):
    await shop.begin(*traits)
    orders = "echo:one echo:two wait:!"
    await shop.answer(await shop.kill_in_tool(f"do {orders}" if traits == ("jsonl",) else f"do\nfirst {orders}"))
    assert lines(shop) == ["one", "two"]


async def test_finished_commands_run_again_for_a_file_that_is_gone(shop):
    await shop.begin("no model")
    task = await shop.open("do\nfirst echo:one echo:two wait:!")
    await shop.sidecar.noted("hold")
    shop.file("ledger").unlink()
    shop.kill()
    await shop.answer(task)
    assert lines(shop) == ["one", "two"]


async def test_a_restored_turn_appends_nothing(shop):
    await shop.begin()
    for turn in ("do echo:one", "do echo:two"):
        await shop.say(turn)
    await shop.restart()
    assert await shop.say("do echo:three") == "Turn 3 is done: echo one, echo two, echo three"
    assert lines(shop) == ["one", "two", "three"]


@pytest.mark.parametrize("options", [[], RERUN], ids=str)
async def test_a_command_that_is_cut_after_a_write_needs_a_review(shop, options):
    await shop.begin("no model", options=options)
    task, shop.kills_sidecar = await shop.open("do\nfirst echo:slowly"), True
    await wait_for(lambda: lines(shop), SLOW_S)
    shop.kill()
    shop.stage.processes.clear()
    await shop.again()
    await (shop.answer(task) if options else shop.in_review(task))
    assert lines(shop) == ["slowly"] * (1 + bool(options))


async def test_an_agent_without_the_hook_is_judged_by_what_the_system_shows(shop):
    await shop.begin("credits", "chat", program=WITHOUT_HOOK)
    await shop.say("do nothing")
    shop.on_call = lambda _: shop.kill()
    review = await shop.in_review(await shop.open("do more"))
    assert (review["reason"], rows(shop, "SELECT count(*) FROM orders")) == ("unrecorded", [2])


async def test_the_payment_that_start_up_code_has_made_is_not_made_again(shop):
    await shop.begin("jobs", "settles")
    shop.kills = [2]
    review = await shop.in_review(await shop.open("do insert:tea pay:tea"))
    assert "by itself" in review["effects"][0]["because"][-1]
    assert (shop.payments, rows(shop, "SELECT item FROM orders")) == (["tea"], ["paid"])


async def test_start_up_code_gets_the_answer_of_the_payment_that_the_task_has_made(shop):
    await shop.begin("jobs", "settles")
    task = await shop.answer(await shop.kill_in_tool("do insert:tea settle:now!"))
    assert said(task) == "Turn 1 is done: insert tea, settle now!"
    assert (shop.payments, rows(shop, "SELECT item FROM orders")) == (["tea"], ["paid"])


async def test_another_effect_of_start_up_code_needs_no_review(shop):
    await shop.begin("jobs", "registers")
    shop.kills = [2]
    assert await shop.say("do insert:tea pay:5") == "Turn 1 is done: insert tea, pay 5"
    assert shop.payments == ["registered", "registered", "5"]


@pytest.mark.parametrize(
    ("kind", "traits"), [("file", ["native"]), ("open file", ["native"]), ("file", []), ("payment", [])], ids=str
)
async def test_a_finished_tool_that_wrote_through_the_agents_own_server_is_not_run_again(shop, kind, traits):
    await shop.begin(*traits, f"own server: {kind}")
    shop.kills = [2]
    task = await shop.answer(await shop.open("do send:tea add:cup"))
    assert (said(task), lines(shop) + shop.payments) == ("Turn 1 is done: send tea, add cup", ["tea"])
