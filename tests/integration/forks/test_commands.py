"""``fork``, its button and ``test``, as a user meets them: a task fails under ``run --``, and is fixed."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest
import pytest_asyncio

from sidecar.testing import SidecarProcess, free_port
from sidecar.testing.nursery import ForkServer
from tests.integration.support import commands, forking
from tests.integration.support.browser import CHROMIUM, NARROW, WIDE, chromium
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message, staged, wait_for

pytestmark = pytest.mark.asyncio(loop_scope="module")
AGENT = [sys.executable, "agent.py"]
BUG = {"prompt": "Sum up, with a bug.", "do": [400] * 9}
HOSTILE = "Sum up.\x1b[31m\x1b]0;title\x07"


class Project:
    """A user's directory, with a sidecar that runs the agent in it."""

    def __init__(self, stage, upstream, url):
        self.stage, self.upstream, self.directory = stage, upstream, stage.directory / "project"
        self.notes, self.mailbox = self.directory / "repo" / "notes.txt", stage.directory / "mailbox"
        self.notes.parent.mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("agent.py"), self.directory)
        self.env = {
            "UPSTREAM": url,
            "MAILBOX": str(self.mailbox),
            "XDG_STATE_HOME": str(stage.directory / "state"),
        }
        self.control_port = str(free_port())
        options = {"port": str(free_port()), "control_port": self.control_port, "store": stage.store_url}
        options |= {"record_port": "0", "grpc_port": "0", "workspace": "repo"}
        self.forks = ForkServer(forking.PRELOADED["sidecar.cli"], cwd=self.directory)
        launched = type("Launched", (SidecarProcess,), {"popen": self.forks.popen})
        env = self.env | {"OPENAI_API_KEY": "the-real-key"}
        self.sidecar = launched("run", options, stage.directory, env=env, command=AGENT)
        stage.processes.append(self.sidecar)

    def edit(self, **behaviour):
        (self.directory / "behaviour.json").write_text(json.dumps(behaviour))

    def copy(self, directory):
        """Makes another checkout, in which an edit has moved the agent's lines."""
        shutil.copytree(self.directory, directory, dirs_exist_ok=True)
        source = (directory / "agent.py").read_text()
        (directory / "agent.py").write_text(source.replace("def work(text):", "\ndef work(text):\n    len(text)"))
        return directory

    async def task(self, text, **behaviour):
        self.edit(**behaviour)
        self.notes.write_text("start\n")
        task = (await self.stage.rpc(self.sidecar, "SendMessage", message(text), 60))["task"]["id"]
        self.sent()
        return task

    def sent(self):
        """Returns the calls and mails since the last time."""
        mails = self.mailbox.read_text().split() if self.mailbox.exists() else []
        paths = [each.path for each in self.upstream.calls]
        self.upstream.calls.clear()
        self.mailbox.unlink(missing_ok=True)
        return [*paths, *mails]

    async def run(self, *arguments):
        env = {name: value for name, value in os.environ.items() if not name.startswith(("DHP_", "OPENAI_"))}
        return await commands.run(self.forks.popen, arguments, env | self.env)

    async def export(self, task):
        (file := self.stage.directory / f"{task}.jsonl").write_text(
            (await self.run("export", task, "--store", self.stage.store_url)).out
        )
        return file

    async def completes(self, task):
        async def state():
            found = (await self.stage.task(self.sidecar, task))["status"]["state"]
            return found not in ("TASK_STATE_SUBMITTED", "TASK_STATE_WORKING") and found

        assert await wait_for(state, 60) == "TASK_STATE_COMPLETED"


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
