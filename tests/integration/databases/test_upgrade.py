"""A single ``run --`` of 0.6.0 is replaced as in docs/reference/upgrades.md, with tasks in flight."""

import json
import signal
import sys

import pytest

from sidecar import __version__
from sidecar.testing.processes import free_port, wait_for
from tests.hosts.support.release import checked_out
from tests.integration.databases.conftest import HERE
from tests.integration.launch.conftest import Launched, running
from tests.integration.local.conftest import SLOW_S
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent

pytestmark = [pytest.mark.matrix, pytest.mark.usefixtures("release")]

CONVERSATIONS = [("first", "second"), ("ask", "answer"), ("wait", "rest")]
"""The items that are ordered before and after the upgrade: in two tasks, in two turns, and in one turn."""


@pytest.fixture(scope="module", params=["0.6.0"])
def release(request, tmp_path_factory):
    """A version, and a directory with its packages."""
    return request.param, checked_out(request.param, tmp_path_factory)


@pytest.fixture
async def upstream():
    async with RawAgent(script := Upstream()) as server:
        script.url = server.url
        yield script


async def version_of(stage, sidecar):
    return (await stage.web.get(f"http://127.0.0.1:{sidecar.control_port}/healthz")).json()["version"]


async def upgraded(request, database, ending):
    """Returns the new sidecar, and the old one's streams of a task that asks and of one that is at work."""
    stage, tasks, upstream, monkeypatch = map(
        request.getfixturevalue, ("stage", "tasks", "upstream", "monkeypatch")
    )
    stage.ready_s = SLOW_S
    version, packages = request.getfixturevalue("release")
    (installed := stage.directory / "installed").symlink_to(packages)
    (home := stage.directory / "agent").mkdir()
    monkeypatch.setattr(Launched, "cwd", home)
    agent = [HERE / "programs" / "ordering_agent.py", free_port(), upstream.url, database.address, home / "go"]
    options, before = ["--store", stage.store_url], ["env", f"PYTHONPATH={installed}"]
    stage.processes.append(sidecar := Launched(stage.directory, "run", [sys.executable, *agent], options, before))
    await stage.ready()
    assert (await version_of(stage, sidecar)).removesuffix("+released") == version
    await tasks.result(stage.send(sidecar, "first", contextId="chat"))
    await (asking := stage.send(sidecar, "ask")).reaches("TASK_STATE_INPUT_REQUIRED")
    await (waiting := stage.send(sidecar, "wait")).at_least(1)

    family = sidecar.family()
    sidecar.signal(signal.Signals[ending])
    assert await sidecar.exited(SLOW_S) == (0 if ending == "SIGTERM" else -signal.SIGKILL)
    await wait_for(lambda: not running(family))
    installed.unlink()
    await stage.restart(sidecar)
    assert await version_of(stage, sidecar) == __version__
    return sidecar, asking, waiting


@pytest.mark.parametrize("kind", ["file", "server"])
@pytest.mark.parametrize("ending", ["SIGKILL", "SIGTERM"])
async def test_a_releases_tasks_go_on_and_nothing_is_done_twice(stage, tasks, upstream, request, ending, kind):
    sidecar, asking, waiting = await upgraded(request, database := request.getfixturevalue(kind), ending)

    await tasks.result(second := stage.send(sidecar, "second", contextId="chat"))
    await tasks.result(answered := stage.send(sidecar, "answer", taskId=asking.task_id))
    await (resumed := stage.subscribe(sidecar, waiting.task_id)).reaches("TASK_STATE_WORKING")
    (sidecar.cwd / "go").touch()
    await tasks.result(resumed)

    items = [item for each in zip(*CONVERSATIONS, strict=True) for item in each]
    assert [each.rpc["item"] for each in upstream.calls if each.path == "/pay"] == database.items == items
    assert database.query("SELECT balance FROM accounts WHERE name = 'ann'") == [(100 - len(items),)]
    prompts = [each.rpc["messages"] for each in upstream.calls if each.path != "/pay"]
    assert len(prompts) == 2 * len(items)
    for seen, ordered in zip((second, answered, resumed), CONVERSATIONS, strict=True):
        sent = [each for each in prompts if each[-1]["content"].split()[1] in ordered]
        assert sent == [json.loads(seen.text)[:length] for length in (1, 3, 5, 7)]
    await tasks.command("verify")


async def test_a_payment_with_another_tasks_cookie_waits_for_a_review(tasks, upstream, request, monkeypatch, file):
    """The re-run lacks that cookie, as it does after a restart of either release."""
    monkeypatch.setenv("SHARED_COOKIES", "1")
    _, _, waiting = await upgraded(request, file, "SIGKILL")

    assert (await tasks.review(waiting))["differs"] == ["(credentials)"]
    assert (len(upstream.calls), file.items) == (9, ["first", "ask", "wait"])
