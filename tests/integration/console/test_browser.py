"""``dhp-sidecar console`` in headless Chromium, on the store that a killed sidecar has left."""

from __future__ import annotations

import json
import signal
import sys

import pytest
from playwright.async_api import expect

from bridge.lifecycle.work import task_of_work
from sidecar import worker
from sidecar.testing import Process, free_port
from tests.integration.support.browser import CHROMIUM, NARROW, WIDE, chromium
from tests.integration.support.console import HOSTILE, dead_letter
from tests.integration.support.puppet import Puppet
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import message, wait_for

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not on PATH")
expect.set_options(timeout=30_000)

TOKEN = "an-operator-token-of-sufficient-length"
EVENTS = 3_000  # more than the elements that a page may have


async def abandoned_task(stage) -> str:
    """Returns the id of a running task with a long journal, whose sidecar was killed."""
    async with RawAgent(puppet := Puppet(stage.web)) as agent:
        sidecar = stage.sidecar(agent.url, log__level="info")
        await stage.ready()
        stage.stream(sidecar, "SendStreamingMessage", message(HOSTILE + "w" * 300))
        run = await puppet.next_run()
        task = run.id
        for number in range(EVENTS):
            artifact = {"artifactId": "a", "name": HOSTILE, "parts": [{"text": f"{number} "}]}
            update = {"taskId": run.id, "contextId": "c" + run.id, "artifact": artifact, "append": number > 0}
            await run.streams[-1].event({"artifactUpdate": update})

        async def is_stored():
            return any(b'"%d "' % (EVENTS - 1) in entry.body for entry in await stage.journal(task))

        await wait_for(is_stored, 120)
        assert (await stage.task(sidecar, task))["status"]["state"] == WORKING
        sidecar.kill()
        return task


@pytest.fixture
async def console(stage):
    """The URL of a console that needs a login and has no sidecar, and the task that it shows."""
    task, port = await abandoned_task(stage), free_port()
    (tokens := stage.directory / "tokens").write_text(TOKEN)
    command = [sys.executable, "-m", "sidecar.cli", "console", "--store", stage.store_url, f"--port={port}"]
    command += [f"--operator-token-file={tokens}", f"--control-port={free_port()}"]
    url = f"http://127.0.0.1:{port}/console"
    stage.processes.append(process := Process("console", command, {}, stage.directory, f"{url}/login"))
    await stage.ready(process)
    return process, url, task


async def tab_to(page, selector: str) -> None:
    for _ in range(60):
        await page.keyboard.press("Tab")
        if await page.evaluate("selector => document.activeElement.matches(selector)", selector):
            return
    raise AssertionError(f"Tab does not reach {selector}")


async def test_the_console_is_usable_in_a_browser(stage, console):
    process, url, task = console
    assert (await stage.web.get(url, headers={"host": "rebound.example"})).status_code == 421
    async with chromium() as browser:
        page = await browser.new_page(viewport=WIDE)
        problems, requested = [], []
        page.on("pageerror", problems.append)
        page.on(
            "console", lambda output: "Content Security Policy" in output.text and problems.append(output.text)
        )
        page.on("request", lambda request: requested.append(request.url))

        # By keyboard: log in, search, and open the task.
        await page.goto(url)
        await expect(page.get_by_label("Operator token")).to_be_focused()
        await page.keyboard.type(f"{TOKEN}\n")
        await expect(page.locator(f"#task-{task}")).to_contain_text("has no live owner")
        await expect(page.locator("#live")).to_have_text("live")
        await tab_to(page, "[name=q]")
        await page.keyboard.type(task[:4])
        with worker.Store(stage.store_url) as store:
            letter = task_of_work(dead_letter(store, "<i>" + "w" * 100))
        await expect(page.locator(f"#task-{letter}")).to_contain_text("dead letter")  # live, and the focus stays
        await page.keyboard.type(f"{task[4:8]}\n")
        await page.wait_for_url(f"**q={task[:8]}*")
        await expect(page.locator("#tasks tbody tr")).to_have_count(1)
        await tab_to(page, "a.task")
        await page.keyboard.press("Enter")

        # A long journal makes a small page, on which users' text is text.
        await expect(page.locator("#verdict")).to_contain_text("verified")
        await expect(page.locator("#conversation pre").first).to_contain_text(HOSTILE.partition("\u2028")[0])
        await expect(page.locator("#journal")).to_contain_text(f"“{EVENTS - 1} ”")
        assert await page.locator("#journal tbody tr").count() < 20
        await page.get_by_role("link", name="Every entry").click()
        await expect(page.locator("#journal tbody tr")).to_have_count(100)
        assert await page.locator("*").count() < 2000
        async with page.expect_download() as download:
            await page.get_by_role("link", name="Download evidence").click()
        assert json.loads((await (await download.value).path()).read_bytes())["journal"]["ok"]

        # Only a sidecar can end a client's task, but a worker's handoff needs none.
        await page.get_by_role("link", name="Cancel…").click()
        await page.get_by_role("button", name="Cancel the selected tasks").click()
        await expect(page.locator("#results")).to_contain_text("start a sidecar on this store")

        await page.set_viewport_size(NARROW | {"width": 320})
        for path in ("", f"/tasks/{task}", "/hosts", "/confirm?action=cancel", "/dead-letters"):
            await page.goto(url + path)
            assert await page.evaluate("document.documentElement.scrollWidth") <= 320, path
            assert await page.evaluate("window.hacked") is None
        light = await page.evaluate(background := "getComputedStyle(document.body).backgroundColor")
        await page.emulate_media(color_scheme="dark")
        assert await page.evaluate(background) != light
        await page.get_by_role("button", name="Discard").click()
        await expect(page.locator("#results")).to_contain_text("discarded")

        await page.goto(url)
        await expect(page.locator("#live")).to_have_text("live")
        process.signal(signal.SIGTERM)
        await expect(page.locator("#live")).to_contain_text("not current")
        assert await process.exited() == 0
        assert not problems
        assert all(each.startswith(url) for each in requested)
