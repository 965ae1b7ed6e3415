"""A child that waits in another group's queue, where no agent knows it yet, still belongs to its parent."""

import asyncio
import base64
import json
import uuid
from dataclasses import dataclass
from functools import partial

import httpx
import pytest

from sidecar.testing.processes import free_port
from tests.integration.support.busy_agent import BusyAgent, all_complete, gauge, gauge_reaches, submit
from tests.integration.support.scripted import WORKING, status
from tests.integration.support.stage import V1, Stage, message, wait_for


@dataclass
class Family:
    """A parent at work above, and a stranger in the only slot below."""

    stage: Stage
    parent: BusyAgent
    child: BusyAgent
    web: httpx.AsyncClient

    async def start(self, **options):
        stage, port, self.proxy = self.stage, free_port(), free_port()
        self.below = stage.sidecar(self.child.url, port=port, group="below", queue__running_max=1)
        route = f"child=http://127.0.0.1:{port}"
        self.above = stage.sidecar(self.parent.url, group="above", record=route, record_port=self.proxy, **options)
        await stage.ready()
        await submit(stage, self.below, "stranger")
        [self.task] = await submit(stage, self.above, "parent")

    async def is_in_review(self, task):
        return (await self.stage.handoff(task)).review is not None

    def open(self, method, params, **headers):
        """Opens a request of the parent's newest run."""
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        headers |= V1 | {"dhp-run": self.parent.turns[-1].exchange.headers["dhp-run"]}
        return self.web.stream("POST", f"http://127.0.0.1:{self.proxy}/child/rpc", json=body, headers=headers)

    async def call(self, method, params):
        async with self.open(method, params) as answer:
            return json.loads(await answer.aread())["result"]


@pytest.fixture
async def family(stage):
    async with BusyAgent() as a, BusyAgent() as b, httpx.AsyncClient(timeout=60, trust_env=False) as web:
        yield Family(stage, a, b, web)


def refreshed_token():
    """Returns another token of one subject. The agent does not verify it, so it proves nothing to its sidecar."""
    claims = base64.urlsafe_b64encode(json.dumps({"sub": "ann", "jti": str(uuid.uuid4())}).encode())
    return {"authorization": f"Bearer eyJhbGciOiJIUzI1NiJ9.{claims.decode().rstrip('=')}.c2ln"}


async def first_task(lines):
    async for line in lines:
        if line.strip() and not line.startswith((":", "id:")):
            event = json.loads(line.removeprefix("data:"))
            assert "result" in event, event
            return event["result"]["task"]["id"]
    raise AssertionError("the stream has no event")


@pytest.mark.parametrize(
    ("credentials", "is_canceled"), [(dict, True), (refreshed_token, False), (refreshed_token, True)]
)
@pytest.mark.sampled
async def test_a_rerun_and_a_cancel_reach_a_child_that_no_agent_knows_yet(family, credentials, is_canceled):
    await family.start()
    async with family.open("SendStreamingMessage", message("child"), **credentials()) as answer:
        child = await first_task(answer.aiter_lines())
    await gauge_reaches(stage := family.stage, family.below, "queue_length", 1)
    family.parent.forget()
    await family.parent.turn(2)
    async with family.open("SendStreamingMessage", message("child"), **credentials()) as answer:
        assert await first_task(lines := answer.aiter_lines()) == child
        if is_canceled:
            await stage.rpc(family.above, "CancelTask", {"id": family.task})
            await gauge_reaches(stage, family.below, "queue_length", 0)
        await family.child.finish_all()
        assert is_canceled or "did child" in "".join([each async for each in lines])
    await all_complete(stage, family.below, await submit(stage, family.below, "last"))
    assert family.child.texts == ["stranger", *["child"] * (not is_canceled), "last"]


async def outlasts_the_limit(family):
    """Returns once a later task of the parent's sidecar has been silent for long enough to be in review."""
    [idle] = await submit(family.stage, family.above, "idle")
    await wait_for(lambda: family.is_in_review(idle))


@pytest.mark.matrix
async def test_a_parent_is_stalled_only_once_its_child_neither_waits_nor_works(family):
    await family.start(agent__progress_limit_s=2)

    async def delegate(queued, **configuration):
        call = asyncio.create_task(family.call("SendMessage", message("child") | {"configuration": configuration}))
        turn = family.parent.turns[-1]
        while await gauge(family.stage, family.below, "queue_length") < queued:  # until then it needs progress
            for stream in turn.streams:  # the sidecar subscribes after the agent has answered
                await stream.event(status(WORKING, "busy", taskId=turn.task["id"], contextId="c"))
            await asyncio.sleep(0.1)
        return call

    calls = [await delegate(1)]
    parents = [family.task, *await submit(family.stage, family.above, "parent that does not read")]
    calls.append(await delegate(2, returnImmediately=True))
    await outlasts_the_limit(family)
    await (await family.child.turn(1)).end()
    await family.child.turn(2)
    await outlasts_the_limit(family)
    assert [await family.is_in_review(each) for each in parents] == [False, False]
    await family.child.finish_all()
    await asyncio.gather(*calls)
    for each in parents:
        await wait_for(partial(family.is_in_review, each), 30)
