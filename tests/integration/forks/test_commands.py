"""``fork``, its button and ``test``, as a user meets them: a task fails under ``run --``, and is fixed."""

from __future__ import annotations

from contextlib import closing

import pytest
import pytest_asyncio

from tests.integration.forks.project import AGENT, Project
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


async def test_a_file_that_was_changed_is_refused(project, exported):
    (changed := exported.with_name("changed.jsonl")).write_text(exported.read_text().replace("bill", "pill"))
    done = await project.run("test", changed, "--", *AGENT)
    assert (done.status, "does not match its hash" in done.err) == (2, True), done
