"""In Chromium, a sidecar's console does and tells what the commands do."""

import asyncio
import re
import signal

import pytest
from playwright.async_api import expect

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import AGENT, SLOW_S, Local
from tests.integration.support import commands
from tests.integration.support.browser import CHROMIUM, WIDE, chromium
from tests.integration.support.puppet import Upstream, command, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message
from tests.matrix import matrix

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not on PATH")
expect.set_options(timeout=30_000)

PRICED = {"model": "gpt-4o", "reply": {"usage": {"prompt_tokens": 4000, "completion_tokens": 0}}}


@pytest.fixture
async def page():
    async with chromium() as browser:
        page, errors = await browser.new_page(viewport=WIDE), []
        page.on("pageerror", errors.append)
        yield page
        assert not errors


@pytest.fixture
async def desk(stage, request):
    """A puppet, its sidecar, their upstream, and the URL of the console."""
    if getattr(request, "param", "") == "postgres":
        stage.store_url = request.getfixturevalue("postgres_url")
    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, takeover__attempts_max=3) as (agent, sidecar),
    ):
        await stage.ready()
        yield agent, sidecar, upstream, f"{sidecar.control}/console"


async def begin(stage, agent, sidecar, *parts):
    params = message("")
    params["message"]["parts"] = parts
    seen = stage.stream(sidecar, "SendStreamingMessage", params)
    run = await agent.next_run()
    return await wait_for(lambda: seen.task_id), run, params["message"]


async def click_twice(page, name):
    """Submits a form again before the first answer can be shown, and after it has been carried out."""
    sent = []

    async def hold_first(route):
        sent.append(route.request)
        await (route.fetch() if len(sent) == 1 else route.continue_())
        if len(sent) == 1:
            clicked.set()

    clicked = asyncio.Event()
    await page.route("**/orders", hold_first)
    box = await page.get_by_role("button", name=name).bounding_box()
    await page.mouse.click(box["x"] + 5, box["y"] + 5)
    await clicked.wait()
    await page.mouse.click(box["x"] + 5, box["y"] + 5)
    await expect(page.locator("#results")).to_be_visible()
    assert len(sent) == 2
    await page.unroute("**/orders")


async def test_a_review_takes_a_whole_response_and_the_task_shows_the_decision(stage, desk, page):
    agent, sidecar, _, url = desk
    task, run, _ = await begin(stage, agent, sidecar, {"text": "pay"})
    await run.call("/shop/pay", {"do": ["drop"]})
    run.crash()
    await page.goto(f"{url}/tasks/{task}")
    await page.get_by_text("The same as commands").click()
    await page.get_by_label("its result").fill(order := "<order>\n  <id>17</id>\n</order>")
    await page.get_by_label("Its HTTP status").fill("201")
    await page.get_by_label("Its headers").fill("Location: /orders/17\n\nX-Total: 5\n")

    await page.locator("h1").evaluate("heading => heading.dataset.stale = ''")
    await expect(page.locator("h1[data-stale]")).to_have_count(0)  # the page has been refreshed
    await expect(page.get_by_text(f"dhp-sidecar fail {task}")).to_be_visible()

    await page.get_by_label("It did not happen").check()
    await page.get_by_role("button", name="Resolve and continue").click()
    await expect(page.locator("main")).to_contain_text("takes no result")
    assert (await stage.handoff(task)).review
    await page.go_back()
    await expect(page.get_by_label("its result")).to_have_value(order)

    await page.get_by_label("It happened").check()
    await page.get_by_role("button", name="Resolve and continue").scroll_into_view_if_needed()
    await click_twice(page, "Resolve and continue")
    await expect(page.locator("h1")).to_contain_text("done for 1 of 1")
    given = await (await agent.next_run()).call("/shop/pay", {"do": ["drop"]})
    assert (given.status_code, given.text) == (201, order)
    assert (given.headers["location"].endswith("/orders/17"), given.headers["x-total"]) == (True, "5")

    await command(
        stage, "fail", task, "--why", "withdrawn", f"--control-port={sidecar.control.rpartition(':')[2]}"
    )
    await page.goto(f"{url}/tasks/{task}")
    decisions = page.locator("#decisions dd")
    await expect(decisions).to_have_text([
        re.compile(r"Did it happen\? \(POST shop/pay\) Yes.*/orders/17.*by console at", re.DOTALL),
        re.compile(r"Ended the task as failed.*by \w+", re.DOTALL),
    ])  # fmt: skip
    await expect(page.locator("#balance")).to_contain_text("a review")


async def test_the_task_page_tells_what_each_kill_has_cost(stage, desk, page):
    agent, sidecar, upstream, url = desk
    task, run, _ = await begin(stage, agent, sidecar, {"text": "think"})
    asking = asyncio.ensure_future(run.ask("plan", do=["hang"], **PRICED))
    await wait_for(lambda: upstream.calls)
    sidecar.kill()
    await asking
    run.crash()
    await stage.restart(sidecar)
    await (run := await agent.next_run()).ask("plan", do=["hang"], **PRICED)
    run.crash()
    await (run := await agent.next_run()).ask("plan", do=["hang"], **PRICED)
    await run.finish()

    await page.goto(f"{url}/tasks/{task}")
    balance = page.locator("#balance")
    await expect(balance).to_contain_text("cost: 1 model call paid twice")
    await expect(balance.locator("dt").filter(has_text=re.compile(r"\d\d:\d\d:\d\d"))).to_have_count(2)
    await expect(page.locator("#attempt-1 .lost")).to_have_text(re.compile(r"lost at \d\d:\d\d:\d\d"))
    await expect(page.locator("#spent")).to_contain_text("$0.0200")
    assert "$0.0200 spent" in await command(stage, "calls", task)


async def test_a_crash_shows_its_exit_status_and_a_retry_warns(stage, page):
    local = Local(stage)
    (config := stage.directory / "sidecar.toml").write_text("[takeover]\nattempts_max = 1\n")
    await local.start(AGENT, "--config", config)
    seen = local.send("import os; os._exit(3)")
    await seen.ended(SLOW_S)
    url = f"http://127.0.0.1:{local.sidecar.control_port}/console"
    await page.goto(f"{url}/tasks/{seen.task_id}")
    await expect(page.locator("#balance")).to_contain_text("exited with status 3")
    await expect(page.locator("#balance")).to_contain_text("nothing was sent twice")

    await page.get_by_role("link", name="Retry…").click()
    await expect(page.locator("#warning")).to_contain_text("repeats work that is not recorded")
    await click_twice(page, "Retry the selected tasks")
    await expect(page.locator("h1")).to_contain_text("done for 1 of 1")
    await page.goto(f"{url}/tasks/{seen.task_id}")
    await expect(page.locator("#decisions")).to_contain_text("Retried the dead letter")


@pytest.mark.parametrize("desk", matrix(["sqlite", "postgres"]), indirect=True)
async def test_every_message_is_listed_and_found_and_a_bulk_action_obeys_the_typed_filter(stage, desk, page):
    agent, sidecar, _, url = desk
    long, _, _ = await begin(stage, agent, sidecar, {"text": "\n" * 300 + "Quarterly report " + "x" * 300_000})
    data, run, sent = await begin(stage, agent, sidecar, {"data": {"sku": "Grüner Tee", "count": 417}})
    copy = sent | {"parts": [{"data": {"count": 417.0, "sku": "Grüner Tee"}}]}
    await run.streams[-1].event({"task": run.task | {"history": [copy]}})
    await run.finish("TASK_STATE_INPUT_REQUIRED")

    await page.goto(url)
    await expect(page.locator(f"#task-{long}")).to_contain_text("Quarterly report")
    for words, found in (("report QUARTERLY", [long]), ("417 grüner", [data]), ("report tee", [])):
        await page.get_by_label("Search").fill(words)
        await page.keyboard.press("Enter")
        await page.wait_for_url(f"**q={words[:3]}*{words[-2:]}&*")
        await expect(page.locator("#tasks code")).to_have_text(found)

    await page.goto(url)
    await page.get_by_label("Search").fill("quarterly")
    await page.get_by_label("With all tasks that match").select_option("cancel")
    await page.get_by_role("button", name="Preview…").click()
    await expect(page.locator("table code")).to_have_text([long])

    await page.goto(f"{url}/tasks/{data}")
    await expect(page.locator("#conversation [data-role=agent]")).to_have_count(1)
    await expect(page.locator("#conversation [data-role=client]")).to_have_count(1)


async def test_a_used_link_and_a_frozen_sidecar_are_explained(stage, page):
    (tokens := stage.directory / "tokens").write_text("an-operator-token-of-sufficient-length")
    async with (
        RawAgent(Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, operator_token_file=tokens) as (_, sidecar),
    ):
        await stage.ready()
        port = sidecar.control.rpartition(":")[2]
        printed = await commands.command(
            "console",
            "--link",
            "--store",
            stage.store_url,
            f"--control-port={port}",
            f"--operator-token-file={tokens}",
        )
        [link] = re.findall(r"http\S+", printed.out)
        await page.goto(link)
        await expect(page.locator("#live")).to_have_text("live")
        sidecar.signal(signal.SIGSTOP)
        await expect(page.locator("#live")).to_contain_text("not current")
        sidecar.signal(signal.SIGCONT)
        await expect(page.locator("#live")).to_have_text("live")

        await page.goto(link)  # the session makes up for it
        await page.get_by_role("button", name="Log out").click()
        await page.goto(link)
        await expect(page.get_by_role("alert")).to_contain_text("it has been used")
