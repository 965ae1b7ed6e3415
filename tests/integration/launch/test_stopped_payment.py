"""A kill during a payment reaches a person: from the chat, through the console, to the client's answer."""

import asyncio
import re
import sys

import pytest
from playwright.async_api import expect

from bridge.a2a.protocol.extension import REVIEW
from sidecar.testing.processes import free_port, wait_for
from tests.integration.support.browser import CHROMIUM, chromium
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.webhook import receiving

TOKEN = "an-operator-token-of-sufficient-length"
pytestmark = pytest.mark.matrix


async def killed_while_paying(stage, launch, shop, text, *options):
    """Returns the restarted sidecar and the task."""
    agent = [
        sys.executable,
        "-m",
        "tests.integration.support.shop_agent",
        "--port",
        free_port(),
        "--shop",
        shop.url,
    ]
    sidecar = launch(agent, *options)
    await stage.ready()
    first = stage.send(sidecar, text)
    await wait_for(lambda: shop.requests)
    sidecar.kill()
    await asyncio.gather(first.ended(), return_exceptions=True)
    await stage.restart(sidecar)
    [task] = await stage.task_ids()
    return sidecar, task


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not on PATH")
@pytest.mark.parametrize("is_public", [False, True], ids=["loopback", "wildcard"])
async def test_the_link_in_the_chat_leads_to_a_completed_task(stage, launch, is_public):
    (tokens := stage.directory / "tokens").write_text(TOKEN)
    async with RawAgent(Upstream()) as shop, receiving() as chat, chromium() as browser:
        options = ["--notify", f"{chat.url}/services/T0/B0/secret"]
        if is_public:
            port = free_port()
            options += ["--host", "0.0.0.0", "--insecure", "--operator-token-file", tokens, "--port", port]
            options += ["--public-url", f"http://127.0.0.1:{port}"]

        def launch_at(*arguments):
            sidecar = launch(*arguments)
            sidecar.url = f"http://127.0.0.1:{port}" if is_public else sidecar.url
            return sidecar

        sidecar, task = await killed_while_paying(stage, launch_at, shop, "pay", *options)
        [post] = await wait_for(lambda: chat.posts)
        seen = stage.subscribe(sidecar, task)
        await seen.reaches(WORKING)
        assert seen.frames[0].event["task"]["metadata"][REVIEW]["waiting"] is True

        page = await browser.new_page()
        link = re.search(r"http\S+", post.event["text"])[0]
        assert link.endswith(f":{sidecar.control_port}/console/tasks/{task}")
        await page.goto(link)
        if is_public:
            await page.get_by_label("Operator token").fill(TOKEN)
            await page.keyboard.press("Enter")
        await expect(page.locator("#review")).to_contain_text("/pay", timeout=30_000)
        await page.locator("#review input[type=radio][value=done]").check()
        await page.locator("#review [name=result-0]").fill('{"receipt": 17}')
        await page.get_by_role("button", name="Resolve and continue").click()

        await seen.ended()
        assert (seen.completed, seen.text, len(shop.requests), len(chat.posts)) == (True, "receipt 17", 1, 1)
    await stage.verify()
