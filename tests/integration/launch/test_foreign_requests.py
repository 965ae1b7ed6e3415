"""Another user's request to a route of the agent is sent as it is alone, and is no part of any task."""

import asyncio
import os
import re
import shutil
import signal
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
import pytest_asyncio

from bridge.lifecycle.states import FINAL, State
from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.launch.conftest import Attached, Launched
from tests.integration.support.commands import command
from tests.integration.support.mail_server import mail_server
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message, staged
from tests.matrix import matrix

pytestmark = pytest.mark.asyncio(loop_scope="module")

HERE = Path(__file__).parent
AGENTS = {"python": [sys.executable, HERE / "chatting_agent.py"], "node": ["node", HERE / "chatting_agent.cjs"]}
BOTH = "model pay parallel file socket command program mcp"
ACTIONS = {"python": f"{BOTH} thread sql function mail", "node": f"{BOTH} request"}


class World(SimpleNamespace):
    def paths(self, who):
        return Counter(each.replace(who, "WHO") for each in self.requests if f"/{who}/" in f"{each}/")

    async def post(self, url, text=""):
        assert (await self.web.post(url, content=text)).text == "done", text

    async def chat(self, who, url):
        """Does everything that a chat can, and returns the requests that the shop has got."""
        await self.post(f"{url}/chat", f"{who} {ACTIONS[self.language]}")
        await self.post(f"{url}/stream", f"{who} model pay")
        if self.language == "python":
            await self.post(f"{url}/sync?who={who}")
            paid = self.paths(who)["/pay/WHO"]
            async with httpx.AsyncClient(trust_env=False) as once:
                await once.post(f"{url}/later?who={who}")
            await wait_for(lambda: self.paths(who)["/pay/WHO"] > paid)
            assert who in self.mail.subjects
        return self.paths(who)

    async def begin(self, text):
        """Returns a task that has reached its ``wait``."""
        seen = self.stage.send(self.sidecar, text)
        await wait_for(lambda: seen.task_id and self.paths(text.split()[0])["/waiting/WHO"])
        return seen.task_id

    async def finish(self, task, who):
        (self.stage.directory / f"{who}.go").touch()
        while (handoff := await self.stage.handoff(task)).state not in (*FINAL, State.REVIEW):
            await asyncio.sleep(0.05)
        return handoff

    async def stored(self, task):
        return b"".join(each.body or b"" for each in await self.stage.journal(task)).decode()


@pytest_asyncio.fixture(
    scope="module", loop_scope="module",
    params=matrix(["python-run", "node-run", "python-attach", "node-attach"], ci=["python-run", "node-run"]),
)  # fmt: skip
async def world(request, tmp_path_factory):
    (language, shape), requests = request.param.split("-"), []
    if not (shutil.which(AGENTS[language][0]) and shutil.which("curl")):
        pytest.skip("Node.js or curl is not installed")

    async def shop(exchange):
        assert not [name for name in exchange.headers if name.lower().startswith("dhp")]
        requests.append(exchange.path)
        await exchange.head(200, "application/json")
        await exchange.chunk(b"{}")
        await exchange.end()

    def agent(name, port):
        (directory / name).mkdir()
        words = [*AGENTS[language], port, target.url, mail.ports["plain"], sys.executable]
        return ["env", "-C", directory / name, *words]

    with mail_server(directory := tmp_path_factory.mktemp("foreign")) as mail:
        async with (
            staged(directory) as stage,
            RawAgent(shop) as target,
            httpx.AsyncClient(trust_env=False, timeout=60) as web,
        ):
            stage.store_url = f"sqlite:///{directory}/dhp-sidecar/journal.db"
            world = World(stage=stage, requests=requests, web=web, language=language, mail=mail)
            url = f"http://127.0.0.1:{(port := free_port())}"
            probe = f"{url}/.well-known/agent-card.json"
            stage.processes.append(Process("alone", map(str, agent("alone", port)), {}, directory, probe))
            await stage.ready()
            world.alone_url, world.alone = url, await world.chat("control", url)
            world.url, options = f"http://127.0.0.1:{(port := free_port())}", ["--unrecorded", "review"]
            if shape == "run":
                world.sidecar = Launched(directory, "run", agent("own", port), options)
                stage.processes.append(world.sidecar)
            else:
                world.sidecar = Attached(stage, agent("own", port), options)
            (directory / "front").write_text(world.sidecar.url)
            await stage.ready()
            yield world


async def test_a_chat_works_while_no_task_runs(world):
    assert await world.chat("early", world.url) == world.alone


async def test_a_limiter_in_middleware_never_sees_time_go_backwards(world):
    task = await world.begin("limited timed wait")
    os.kill(int((world.stage.directory / "pid").read_text()), signal.SIGKILL)
    assert (await world.finish(task, "limited")).state is State.COMPLETED
    assert world.paths("limited")["/pay/WHO"] == 1
    assert not (world.stage.directory / "backwards").exists()


async def test_what_the_agent_does_for_the_sidecars_look_at_a_task_is_no_tasks(world):
    await world.post(f"{world.url}/chat", "checker check")
    held, ended = await world.begin("held wait"), await world.begin("ended wait")
    await world.finish(ended, "ended")
    await wait_for(lambda: world.paths("checker"))
    await world.post(f"{world.url}/chat", "nobody check")
    await world.finish(held, "held")
    assert not re.search("checker|shop.db", await world.stored(held) + await world.stored(ended))


async def test_the_probe_for_a_tasks_visibility_is_no_tasks(world):
    await world.post(f"{world.url}/chat", "prober check")
    seen = world.stage.stream(world.sidecar, "SendStreamingMessage", message("probed wait"), Authorization="Key a")
    await wait_for(lambda: seen.task_id and world.paths("prober") and world.paths("probed"))
    await world.post(f"{world.url}/chat", "nobody check")
    await world.finish(seen.task_id, "probed")
    assert "prober" not in await world.stored(seen.task_id)


async def test_a_chat_beside_a_task_is_not_in_its_journal_and_a_kill_needs_no_review(world):
    task = await world.begin("killed pay wait")
    assert await world.chat("direct", world.url) == world.alone
    assert await world.chat("passed", world.sidecar.url) == world.alone
    os.kill(int((world.stage.directory / "pid").read_text()), signal.SIGKILL)

    handoff = await world.finish(task, "killed")
    assert (handoff.state, handoff.attempts) == (State.COMPLETED, 2), handoff.review
    assert world.paths("killed")["/pay/WHO"] == 1
    stored = await world.stored(task)
    assert not [
        each for each in ("/direct", "/passed", "shop.db", "orders", "smtp", "commands.txt") if each in stored
    ], stored
    shown = await command("show", task, "--store", world.stage.store_url)
    assert re.search(r"(?<!not )protected", shown.out), shown


async def test_an_a2a_request_that_reaches_the_agent_directly_is_not_foreign(world):
    task = await world.begin("beside wait")
    params = {"message": {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "stranger pay"}]}}
    request = {"jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage", "params": params}
    await world.web.post(f"{world.url}/rpc", json=request, headers={"A2A-Version": "1.0"})
    await world.finish(task, "beside")
    assert "/pay/stranger" in await world.stored(task)


async def test_a_request_that_names_a_task_is_not_foreign(world):
    task = await world.begin("named wait")
    await world.post(f"{world.url}/chat?task={task}", "approver pay")
    await world.finish(task, "named")
    assert "/pay/approver" in await world.stored(task)


@pytest.mark.parametrize("way", ["own_socket", "own_front_socket"])
async def test_the_agents_request_to_itself_is_not_foreign_after_a_visitor_has_come_the_same_way(world, way):
    task = await world.begin(f"{way}_beside wait")
    for url in (world.url, world.sidecar.url):
        await world.post(f"{url}/chat", "visitor pay")
    await world.finish(task, f"{way}_beside")
    assert "visitor" not in await world.stored(task)

    task = await world.begin(f"{way} {way} wait")
    await world.finish(task, way)
    assert f"/pay/{way}" in await world.stored(task)


async def test_a_chat_works_after_a_cancel(world):
    task = await world.begin("canceled pay wait")
    await world.stage.rpc(world.sidecar, "CancelTask", {"id": task})
    assert await world.chat("after", world.url) == world.alone


async def test_a_chat_cannot_send_a_secret_that_was_replayed_to_a_task(world):
    task = await world.begin("holder key wait")
    os.kill(int((world.stage.directory / "pid").read_text()), signal.SIGKILL)
    assert (await world.finish(task, "holder")).state is State.COMPLETED
    assert (await world.web.post(f"{world.url}/chat", content="thief key")).text != "done"
    assert not world.paths("thief")
