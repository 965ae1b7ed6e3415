"""``--max-usd`` at a real sidecar, with answers whose cost comes late or never."""

import asyncio
import json

import pytest
import pytest_asyncio

from sidecar.ops import calls
from sidecar.testing.processes import wait_for
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")
QUARTER = {"prompt_tokens": 100_000, "completion_tokens": 0}
"""It costs $0.25."""


class Model(Upstream):
    """A stream sends its ``events`` and then waits for ``go``, unless it is to be cut."""

    async def __call__(self, exchange):
        self.calls.append(exchange)
        body, job = exchange.rpc if exchange.body else {}, exchange.path.partition("/responses/")[2]
        if body.get("background") or job:
            usage = {"input_tokens": 100_000, "output_tokens": 0} if job else None
            answer = {"id": job or f"r{len(self.calls)}", "model": "gpt-4o", "usage": usage}
            return await exchange.answer(json.dumps(answer).encode())
        await exchange.head()
        choices = [{"delta": {"content": "a"}}, {"finish_reason": "stop"}]
        for choice in choices[: body["events"]]:
            await exchange.chunk(b"data: %b\n\n" % json.dumps({"choices": [choice]}).encode())
        if len(self.calls) <= body.get("cuts", 0):
            return exchange.reset()
        await self.go.wait()
        last = {"choices": choices[1:], "usage": QUARTER}
        await exchange.chunk(b"data: %b\n\ndata: [DONE]\n\n" % json.dumps(last).encode())
        return await exchange.end()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with (
        staged(tmp_path_factory.mktemp("caps")) as stage,
        RawAgent(model := Model()) as server,
        puppet_behind_sidecar(stage, server.url, record__max_usd=0.6) as (puppet, sidecar),
    ):
        await stage.ready()
        yield World(stage, sidecar, puppet, model)


@pytest.fixture
def world(shared):
    shared.upstream.calls.clear()
    shared.upstream.go = asyncio.Event()
    shared.puppet.runs.clear()
    yield shared
    shared.upstream.go.set()


async def close_early(run, prompt, events):
    """Reads a stream's first events, and hangs up. Returns the refusal, if there is one."""
    body = {"model": "gpt-4o", "messages": [prompt], "stream": True, "events": events}
    url, headers = f"{run.puppet.proxy}/llm/chat/completions", {"traceparent": run.headers["traceparent"]}
    async with run.puppet.web.stream("POST", url, json=body, headers=headers) as answer:
        if answer.is_error:
            return json.loads(await answer.aread())["error"]
        async for chunk in answer.aiter_bytes():
            if not (events := events - chunk.count(b"data:")):
                break
    return None


@pytest.mark.parametrize(("prompts", "sent"), [("abcd", 1), ("aaaa", 3)])
async def test_streams_that_are_closed_early_have_an_unknown_cost(world, prompts, sent):
    task, run = await world.begin()
    *allowed, refusal = [await close_early(run, each, 1) for each in prompts[: sent + 1]]
    assert (allowed, refusal["code"], "cost is unknown" in refusal["message"]) == ([None] * sent, "max_usd", True)
    await world.reaches(task, "failed")
    assert (len(world.upstream.calls), "unknown spent" in await world.printed(calls.calls, task)) == (sent, True)


async def test_usage_that_comes_after_the_agent_has_hung_up_is_counted(world):
    _, run = await world.begin()
    for prompt in "abc":
        world.upstream.go = asyncio.Event()
        assert await close_early(run, prompt, 2) is None
        world.upstream.go.set()
    assert "has spent $0.7500" in (await close_early(run, "d", 2))["message"]


async def test_a_stream_that_the_provider_cuts_may_be_repeated_and_counts_twice(world):
    _, run = await world.begin()
    world.upstream.go.set()
    options = {"model": "gpt-4o", "stream": True, "events": 1, "cuts": 1}
    await asyncio.gather(run.ask("a", **options), return_exceptions=True)
    assert [(await run.ask(each, **options)).status_code for each in "abc"] == [200, 200, 409]


async def test_background_answers_are_counted_when_they_are_fetched(world):
    task, run = await world.begin()
    for number in range(3):
        job = (await run.call("/llm/responses", {"model": "gpt-4o", "background": True, "input": number})).json()
        for _ in range(2):
            assert (await run.call(f"/llm/responses/{job['id']}", method="GET")).json()["usage"]
    assert "has spent $0.7500" in (await run.ask("more")).json()["error"]["message"]
    assert "$0.7500 spent" in await world.printed(calls.calls, task)


async def test_a_cap_without_recording_says_that_it_has_no_effect(tmp_path):
    async with staged(tmp_path) as stage, RawAgent(Model()) as agent:
        sidecar = stage.sidecar(agent.url, record__max_usd=1)
        await stage.ready()
        assert await wait_for(lambda: any("--max-usd has no effect" in each for each in sidecar.lines()))


class Unknown(Upstream):
    """Reports the usage of a question, and of a finished job, in a form of its own."""

    async def __call__(self, exchange):
        self.calls.append(exchange)
        answer = {"id": "same", "model": "gpt-4o", "metadata": {"usage": QUARTER}}
        await exchange.answer(json.dumps({} if exchange.path == "/pay" else answer).encode())


@pytest.mark.parametrize("cap", [{"record__max_usd": 0.4}, {"record__max_tokens": 150_000}], ids=["usd", "tokens"])
async def test_a_cap_holds_for_an_unknown_provider(tmp_path, cap):
    async with (
        staged(tmp_path) as stage,
        RawAgent(upstream := Unknown()) as server,
        puppet_behind_sidecar(stage, server.url, **cap) as (puppet, sidecar),
    ):
        await stage.ready()
        world = World(stage, sidecar, puppet, upstream)
        task, run = await world.begin()
        for number in range(2):
            assert (await run.call(f"/llm/chats/{number}/ask", {"question": "a"})).status_code == 200
        assert "does not count" not in sidecar.log.read_text()
        assert (await run.call("/shop/pay", {"amount": 1})).status_code == 200
        named = f"does not count a call to {server.url.removeprefix('http://')}"
        await wait_for(lambda: named in sidecar.log.read_text())

        run = await world.again(run)  # the replays are free, and the cap covers all runs
        for number in range(2):
            assert (await run.call(f"/llm/chats/{number}/ask", {"question": "a"})).status_code == 200
        assert (await run.call("/shop/pay", {"amount": 1})).status_code == 200
        refusal = (await run.call("/llm/chats/2/ask", {"question": "a"})).json()["error"]
        assert (f"record__{refusal['code']}", len(upstream.calls)) == (*cap, 3)
        await world.reaches(task, "failed")
        assert "$0.5000 spent" in await world.printed(calls.calls, task)

        task, run = await world.begin()  # a result costs once, however often it is read
        assert [(await run.call("/llm/jobs/1", method="GET")).status_code for _ in range(4)] == [200] * 4
        assert "$0.2500 spent" in await world.printed(calls.calls, task)
