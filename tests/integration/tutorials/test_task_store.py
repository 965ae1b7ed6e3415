"""An agent that has stored its task, but not its question, still understands the answer after a kill."""

import sys
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from sidecar.testing.processes import Process, free_port, wait_for
from tests.frameworks.environments import python_of
from tests.integration.conversations.conftest import said
from tests.integration.launch.conftest import Launched, running
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message
from tests.matrix import matrix

AGENT = Path(__file__).parent / "agents" / "with_task_store.py"


@pytest.mark.timeout(300)
@pytest.mark.parametrize("killed", matrix(["agent", "both", "control"]))
async def test_the_answer_meets_its_question(stage, killed):
    [packages] = python_of("langgraph").parents[1].glob("lib/*/site-packages")
    async with RawAgent(lambda exchange: exchange.answer(b"{}")) as shop:
        words = [*map(str, (AGENT, stage.directory, shop.url, port := free_port()))]
        command = ["sh", "-c", f'PYTHONPATH=$PYTHONPATH:{packages} exec "$@"', "sh", sys.executable, *words]
        if killed == "control":
            url = f"http://127.0.0.1:{port}"
            front = Process("alone", command, {}, stage.directory, f"{url}/.well-known/agent-card.json")
            front.url, front.rpc_path = url, "/rpc"
        else:
            front = Launched(stage.directory, "sidecar", command, ["--store", stage.store_url])
        stage.processes.append(front)
        stage.ready_s = 120
        await stage.ready()
        task = (await stage.rpc(front, "SendMessage", message("tea")))["task"]
        if killed == "agent":
            [agent] = [each for each in running(front.family()) if each.cmdline()[1:] == words]
            agent.kill()
            await wait_for(lambda: not running([agent]))
            await wait_for(lambda: is_serving(stage, port), 120)
        else:
            front.kill()
            await stage.restart(front)
        answer = (await stage.rpc(front, "SendMessage", message("yes", taskId=task["id"]), timeout_s=120))["task"]

    if killed == "control":
        assert said(answer) == "What would you like me to do?"
    else:
        assert (said(answer), [each.path for each in shop.requests]) == ("Paid.", ["/reserve", "/pay"])
        assert shop.requests[0].body == shop.requests[1].body


async def is_serving(stage, port):
    with suppress(httpx.TransportError):
        return await stage.web.get(f"http://127.0.0.1:{port}/")
