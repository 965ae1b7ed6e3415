"""A parent that waits for a child in its own group holds no slot."""

import asyncio
import json
from contextlib import asynccontextmanager

import httpx
import pytest

from sidecar.testing.processes import free_port
from tests.integration.support.busy_agent import BusyAgent, all_complete, gauge, gauge_reaches, submit
from tests.integration.support.stage import V1, message


@pytest.mark.parametrize("method", ["SendStreamingMessage", "SendMessage"])
async def test_a_tree_runs_in_one_slot_and_a_parent_goes_on_only_when_it_has_it_back(stage, method):
    port, proxy = free_port(), free_port()
    async with BusyAgent() as agent, httpx.AsyncClient(timeout=30, trust_env=False) as web:
        sidecar = stage.sidecar(
            agent.url, port=port, queue__running_max=1, record=f"self=http://127.0.0.1:{port}", record_port=proxy
        )
        await stage.ready()

        def delegate(turn, text):
            body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": message(text)}
            headers = V1 | {"dhp-run": turn.exchange.headers["dhp-run"]}
            return asyncio.create_task(web.post(f"http://127.0.0.1:{proxy}/self/rpc", json=body, headers=headers))

        tasks = await submit(stage, sidecar, "root")
        child_answer = delegate(root := await agent.turn(1), "child")
        grandchild_answer = delegate(child := await agent.turn(2), "grandchild")
        grandchild = await agent.turn(3)
        tasks += await submit(stage, sidecar, "stranger")
        await grandchild.end()
        stranger = None
        await asyncio.wait(
            [grandchild_answer, fourth := asyncio.create_task(agent.turn(4))], return_when="FIRST_COMPLETED"
        )
        if fourth.done():  # the freed slot went to the queue before the parent heard of its child's end
            stranger = fourth.result()
            await gauge_reaches(stage, sidecar, "queue_resuming", 1)
            assert not grandchild_answer.done()
            await stranger.end()
        assert "did grandchild" in (await grandchild_answer).text
        assert await gauge(stage, sidecar, "queue_slots_used") == 1
        agent.turn_s = 0.02
        await child.end()
        assert "did child" in (await child_answer).text
        await root.end()
        await all_complete(stage, sidecar, tasks)
        await fourth
        assert agent.texts == ["root", "child", "grandchild", "stranger"]


@asynccontextmanager
async def parent_at_work(stage, **options):
    """Yields an agent, its sidecar, and a function with which its first task opens a request to that sidecar."""
    port, proxy = free_port(), free_port()
    async with BusyAgent() as agent, httpx.AsyncClient(timeout=30, trust_env=False) as web:
        route = f"self=http://127.0.0.1:{port}"
        sidecar = stage.sidecar(agent.url, port=port, record=route, record_port=proxy, **options)
        await stage.ready()
        await submit(stage, sidecar, "parent", contextId="own")
        headers = V1 | {"dhp-run": (await agent.turn(1)).exchange.headers["dhp-run"]}

        def request(method, params):
            body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            return web.stream("POST", f"http://127.0.0.1:{proxy}/self/rpc", json=body, headers=headers)

        yield agent, sidecar, request


async def send_without_waiting(request, text, **fields):
    params = message(text, **fields) | {"configuration": {"returnImmediately": True}}
    async with request("SendMessage", params) as answer:
        return json.loads(await answer.aread())


async def test_a_polling_parent_is_kept_alive_until_it_has_its_slot_back(stage):
    async with parent_at_work(stage, queue__running_max=1) as (agent, sidecar, request):
        child = (await send_without_waiting(request, "child"))["result"]["task"]["id"]
        turn = await agent.turn(2)
        await submit(stage, sidecar, "stranger")
        await turn.end()
        stranger = await agent.turn(3)
        await all_complete(stage, sidecar, [child])
        async with request("GetTask", {"id": child}) as answer:
            chunks = answer.aiter_bytes()
            assert (await anext(chunks)).isspace()
            await stranger.end()
            task = json.loads(b"".join([each async for each in chunks]))["result"]
        assert task["status"]["state"] == "TASK_STATE_COMPLETED"
        assert await gauge(stage, sidecar, "queue_slots_used") == 1


async def test_a_child_that_needs_its_parents_directory_is_refused(stage, tmp_path_factory):
    files = tmp_path_factory.mktemp("files")
    options = {"workspace": f"{files}/{{context}}", "workspace__state_directory": str(files / "state")}
    async with parent_at_work(stage, **options) as (agent, _, request):
        refusal = await send_without_waiting(request, "same", contextId="own")
        assert refusal["error"]["code"] == "workspace_in_use"
        await send_without_waiting(request, "other")
        assert (await agent.turn(2)).text == "other"


async def test_a_parent_that_never_asks_for_its_childs_result_is_counted_again(stage):
    async with parent_at_work(stage, queue__running_max=1) as (agent, sidecar, request):
        child = (await send_without_waiting(request, "child"))["result"]["task"]["id"]
        await (await agent.turn(2)).end()
        await all_complete(stage, sidecar, [child])
        await gauge_reaches(stage, sidecar, "queue_slots_used", 1)
        await submit(stage, sidecar, "stranger")
        await gauge_reaches(stage, sidecar, "queue_length", 1)
        assert (agent.texts, await gauge(stage, sidecar, "queue_slots_used")) == (["parent", "child"], 1)
