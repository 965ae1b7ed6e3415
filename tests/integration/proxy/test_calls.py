"""Stored requests, prices and the views of a task's calls, at a real sidecar."""

from __future__ import annotations

import json
import re

import pytest
import pytest_asyncio

from bridge.calls.stored.requests import StoredRequests
from bridge.journal import Kind
from sidecar.ops import calls, inspect
from tests.integration.support.browser import CHROMIUM, NARROW, chromium
from tests.integration.support.console import HOSTILE, Visitor, words
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.scripted import INPUT_REQUIRED
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with (
        staged(tmp_path_factory.mktemp("calls")) as stage,
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, record__requests=True, record__max_usd=1) as (puppet, sidecar),
    ):
        await stage.ready()
        yield World(stage, sidecar, puppet, upstream)
        await stage.verify()


@pytest.fixture
def world(shared):
    shared.upstream.calls.clear()
    shared.puppet.runs.clear()
    return shared


def priced(text, model="gpt-4o", tokens=1000):
    """Returns the members that make the upstream answer like OpenAI. At gpt-4o's prices, that costs $0.003."""
    usage = {"prompt_tokens": tokens, "completion_tokens": 100, "prompt_tokens_details": {"cached_tokens": 400}}
    choices = [{"message": {"role": "assistant", "content": text}}]
    return {"model": model, "reply": {"choices": choices, "usage": usage}}


@pytest_asyncio.fixture(loop_scope="module")
async def visitor(world):
    async with Visitor(world.sidecar.control) as visitor:
        yield visitor


def messages(count):
    return [{"role": "user", "content": " ".join(f"{at}-{n}." for n in range(300))} for at in range(count)]


async def test_requests_are_stored_once_without_credentials_and_are_erased_with_their_task(world):
    async def talk(run, count):
        headers = {"dhp-run": run.headers["dhp-run"], "authorization": "Bearer header-s3cr3t"}
        await run.call("/shop/bot12:PathS3cr3t/send?token=s3cr3t", {"pin": "s3cr3t", "to": "Ann"}, headers=headers)
        for at in range(1, count + 1):
            await run.ask("", messages=messages(at), user="header-s3cr3t", **priced(""))

    task, run = await world.begin()
    await talk(run, 10)
    run = await world.again(run)
    await talk(run, 20)
    await world.finish(task, run)
    requests, size = StoredRequests(), 0
    for entry in await world.stage.journal(task):
        if entry.kind is Kind.CALL:
            requests.apply(entry.seq, body := json.loads(entry.body))
            size += len(json.dumps(body.get("request", "")))
    assert [requests.get(at).body["messages"] for at in requests.prompts] == [*map(messages, range(1, 21))]
    assert size < 1.6 * len(json.dumps(messages(20)))
    exported = await world.printed(inspect.export, task)
    assert "Ann" in exported
    assert "s3cr3t" not in exported.lower()
    await world.order(task, "erase")
    assert "Ann" not in await world.printed(inspect.export, task)


async def test_calls_are_listed_and_opened_in_the_terminal_and_the_console(world, visitor):
    def said(*texts):
        return [{"role": "user", "content": each} for each in texts]

    async def money():
        return [*map(float, re.search(r"\$(\S+) spent.*? \$(\S+) saved by replay", await visitor.text()).groups())]

    before = await money()
    evil = f"{HOSTILE}\x1b[31m\x1b]0;title\x07"
    tool = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "pay", "arguments": {"sum": 5}}}
    task, run = await world.begin("Refund the Ökostrom order")
    await run.ask("", messages=said("opening"), **priced("first reply"))
    await run.call("/shop/mcp", tool)
    await run.ask("", messages=said("opening", "old wording"), **priced(evil))
    run = await world.again(run)
    await run.ask("", messages=said("opening"), **priced("first reply"))
    await run.call("/shop/mcp", tool)
    await run.ask("", messages=said("opening", evil), **priced(evil))
    await run.ask("", do=[429])
    await run.finish(INPUT_REQUIRED)
    await world.reaches(task, "suspended")

    rows = [*map(json.loads, (await world.printed(calls.calls, task, json=True)).splitlines())]
    assert [(each["source"], each["model"], each["status"], each["usd"]) for each in rows] == [
        ("live", "gpt-4o", 200, 0.003), ("live", None, 200, None), ("live", "gpt-4o", 200, 0.003),
        ("replayed", "gpt-4o", 200, 0.003), ("replayed", None, 200, None), ("missed", "gpt-4o", 200, 0.003),
        ("live", "m", 429, None),
    ]  # fmt: skip
    steps = [each["step"] for each in rows]
    assert steps[:2] == steps[3:5]
    assert "$0.0090 spent, $0.0030 saved" in await world.printed(calls.calls, task)
    printed = await world.printed(calls.calls, task, steps[5], colour=True)
    assert printed.index("- old wording") < printed.index("new: user") < printed.index("earlier: user")
    assert printed.count("\\x1b[31m\\x1b]0;title\\x07") == 3  # in the diff, the prompt and the answer
    assert json.loads(await world.printed(calls.calls, task, steps[1], json=True))["answer"].startswith("answer-")

    after = await money()
    assert [round(new - old, 4) for old, new in zip(before, after, strict=True)] == [0.009, 0.003]
    assert [*await visitor.rows(q="ökostrom ORDER", state="input-required")] == [task]
    assert not await visitor.rows(q="ökostrom", state="working")
    page = await visitor.text(f"/tasks/{task}")
    assert "input-required" in page
    assert re.search(r"Conversation client \S+ Refund the Ökostrom order agent \S+ said Attempts", page)
    assert "Spent $0.0090" in page
    assert "opening" not in page
    page = await visitor.markup(f"/tasks/{task}/calls/{steps[5]}")
    assert "<script>window" not in page
    assert re.search(r"@ \$.messages\[1\].content - old wording \+ <img.* New messages user <img"
                     r".* Answer assistant <img.* 1 earlier message user opening", words(page))  # fmt: skip
    assert 'Arguments { "sum": 5 } Result answer-' in await visitor.text(f"/tasks/{task}/calls/{steps[1]}")
    assert "status 429 is not stored" in await visitor.text(f"/tasks/{task}/calls/{steps[6]}")
    assert (await visitor.get(f"/console/tasks/{task}/calls/call-1")).status_code == 404


@pytest.mark.matrix
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not on PATH")
async def test_a_browser_finds_a_failed_task_by_a_word_and_opens_its_last_call(world):
    task, run = await world.begin("Book the zeppelin")
    await run.ask(HOSTILE + "w" * 300, **priced(HOSTILE))
    await run.finish("TASK_STATE_FAILED")
    await world.reaches(task, "failed")
    async with chromium() as browser:
        page = await browser.new_page(viewport=NARROW)
        page.set_default_timeout(60_000)
        await page.goto(f"{world.sidecar.control}/console?q=Zeppelin&state=failed")
        await page.locator("a.task").click()
        await page.locator("#calls tbody a").last.click()
        assert "<script>window.hacked" in await page.locator("#answer pre").inner_text()
        assert await page.evaluate("!window.hacked && document.documentElement.scrollWidth <= innerWidth")


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (priced("", tokens=200_000), "has spent $1.00, and record.max_usd is $1.00"),
        (priced("", model="homemade"), "the model 'homemade' has no known price"),
    ],
)
async def test_a_task_fails_at_its_cap_in_money_or_if_its_cost_is_unknown(world, answer, reason):
    task, run = await world.begin()
    await run.ask("one", **priced("", tokens=200_000))
    run = await world.again(run)
    await run.ask("one", **priced("", tokens=200_000))  # a replay is free
    assert (await run.ask("two", **answer)).status_code == 200
    refusal = (await run.ask("three", **answer)).json()["error"]
    assert (refusal["code"], reason in refusal["message"]) == ("max_usd", True)
    await world.reaches(task, "failed")
    assert len(world.upstream.calls) == 2
