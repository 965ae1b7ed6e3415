"""``fork``, its button and ``test``, as a user meets them: a task fails under ``run --``, and is fixed."""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import closing
from pathlib import Path

import pytest
import pytest_asyncio

from tests.integration.forks.project import AGENT, Project
from tests.integration.support.browser import CHROMIUM, NARROW, WIDE, chromium
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")
BUG = {"prompt": "Sum up, with a bug.", "do": [400] * 9}
HOSTILE = "Sum up.\x1b[31m\x1b]0;title\x07"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def project(tmp_path_factory):
    async with staged(tmp_path_factory.mktemp("forks")) as stage, RawAgent(upstream := Upstream()) as server:
        project = Project(stage, upstream, server.url)
        with closing(project.forks):
            await stage.ready()
            yield project
            await stage.verify()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def exported(project):
    return await project.export(await project.task("Pay the bill."))


@pytest.mark.matrix
async def test_a_fork_gets_the_old_files_and_ids_keeps_the_persons_edits_and_becomes_a_test(project):
    task = await project.task("Pay the rent.", **BUG)
    project.edit()
    project.notes.write_text("a person's edit")
    done = await project.run(
        "fork", task[:8], "--store", project.stage.store_url, "--control-port", project.control_port
    )
    assert (done.status, "not recorded" in done.err) == (0, True), done
    await project.completes(fork := done.out.strip())
    assert project.sent() == ["/v1/chat/completions"]
    assert project.notes.read_text() == "start\nchecked\n"
    aside = (project.stage.directory / "state").rglob("notes.txt")
    assert "a person's edit" in [each.read_text() for each in aside]

    project.notes.write_text("today's")
    done = await project.run("test", await project.export(fork), "--", *AGENT, "--stray")
    assert (done.status, "5 calls, the same result" in done.out, "not recorded" in done.out) == (0, True, True), (
        done
    )
    assert "refused POST" in done.out
    assert (project.sent(), project.notes.read_text()) == ([], "today's")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("behaviour", "lines"),
    [
        ({"prompt": HOSTILE}, ["@ $.messages[4].content", "- Sum up.\n", "+ Sum up.\\x1b[31m\\x1b]0;title\\x07"]),
        ({"sum": 6}, ["differs from call-", "@ $.sum\n    - 5\n    + 6\n0 passed"]),
        ({"forgets": True}, ["did not make call-", "/pay"]),
        ({"more": True}, ["a call that the task did not make", "/refund"]),
        ({"word": "Owed"}, ["the result differs", "- Paid ", "+ Owed "]),
    ],
)
async def test_a_changed_agent_fails_with_a_diff_and_sends_nothing(project, exported, behaviour, lines):
    project.edit(**behaviour)
    done = await project.run("test", exported, "--", *AGENT)
    assert done.status == 1, done
    assert [each for each in lines if each not in done.out] == [], done.out
    assert "\x1b" not in done.out + done.err
    assert not project.sent()


@pytest.mark.matrix
async def test_the_fixture_passes_and_fails_as_the_command_does(
    project, exported, dhp_replay, monkeypatch, tmp_path
):
    for name, value in project.env.items():
        monkeypatch.setenv(name, value)
    project.edit()
    await asyncio.to_thread(dhp_replay, exported, command=AGENT, cwd=project.copy(tmp_path))
    with pytest.raises(pytest.fail.Exception, match=r"(?s)exited with status 1.*no such module"):
        dhp_replay(exported, command=[sys.executable, "-c", "exit('no such module')"], cwd=project.directory)


async def test_a_file_that_was_changed_is_refused(project, exported):
    (changed := exported.with_name("changed.jsonl")).write_text(exported.read_text().replace("bill", "pill"))
    done = await project.run("test", changed, "--", *AGENT)
    assert (done.status, "does not match its hash" in done.err) == (2, True), done


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not on PATH")
@pytest.mark.matrix
async def test_a_browser_finds_a_failed_task_and_forks_it_after_a_fix(project):
    task = await project.task("Pay for the zeppelin.", **BUG)
    shots = os.environ.get("FORK_SCREENSHOTS")
    async with chromium() as browser:
        page = await browser.new_page(viewport=WIDE)
        page.set_default_timeout(60_000)

        async def look(name):
            for width, size in {"narrow": NARROW, "wide": WIDE}.items():
                await page.set_viewport_size(size | {"height": 1000})
                assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")
                if shots:
                    await page.screenshot(path=Path(shots) / f"console-{name}-{width}.png")

        await page.goto(f"{project.sidecar.control}/console?q=Zeppelin&state=failed")
        await page.locator("a.task").click()
        await page.locator("#calls tbody a").last.click()
        assert "with a bug" in await page.locator("#request").inner_text()
        await look("failed-call")
        project.edit()
        await page.get_by_role("link", name="Fork from here…").click()
        assert "not recorded" in await page.locator("main").inner_text()
        await look("fork")
        await page.get_by_role("button", name="Fork").click()
        await page.locator("#heading").get_by_text("completed").wait_for()
        assert await page.locator("#calls [data-is=replayed]").count() == 4
        assert project.sent() == ["/v1/chat/completions"]
        await look("forked")
        fork = page.url.rpartition("/")[2]
        await page.locator("#relatives").get_by_role("link", name=task).click()
        await page.locator("#relatives").get_by_role("link", name=fork).wait_for()
