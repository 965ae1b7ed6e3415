"""While the agent is down clients get clear errors, and the sidecar needs no restart when it appears."""

from __future__ import annotations

import asyncio
import json
import socket

import pytest

from sidecar.relay.agent import AgentSettings, HttpAgentLink
from tests.integration.support.agents import free_port
from tests.integration.support.raw_agent import Exchange, RawAgent, unreachable
from tests.integration.support.raw_scripts import good
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for


async def no_agent(stage: Stage, sidecar: SidecarProcess) -> str:
    """Wait until the sidecar serves and says that it has no agent; its reasons."""

    async def says_so() -> str:
        assert sidecar.alive
        reasons = "; ".join(await stage.reasons(sidecar))
        return reasons if "no agent" in reasons else ""  # before it has looked it says that it has not

    reasons: str = await wait_for(says_so)
    assert (await stage.web.get(sidecar.probe)).status_code == 503
    return reasons


async def test_a_message_waits_for_an_agent_that_is_being_restarted(stage: Stage) -> None:
    port = free_port()
    sidecar = stage.sidecar(f"http://127.0.0.1:{port}", agent__absent_timeout_s=30)
    async with RawAgent(good, port=port):
        await stage.ready()
    seen = stage.send(sidecar, "hello")
    blocked = asyncio.ensure_future(stage.rpc(sidecar, "SendMessage", message("hello")))

    async def both_wait() -> bool:
        return len(await stage.task_ids()) == 2

    await wait_for(both_wait)
    async with RawAgent(good, port=port) as agent:
        await seen.ended()
        assert seen.completed
        assert (await blocked)["task"]["status"]["state"] == COMPLETED
        assert len(agent.messages) == 2
    await stage.verify()


async def test_a_run_that_never_reached_its_agent_is_none(stage: Stage) -> None:
    """Two runs instead of five. The standby's agent was there a moment ago, and no connection can be made now."""
    own, port = stage.agent("long"), free_port()
    a, b = (stage.sidecar(url, group="one", takeover__attempts_max=2) for url in (own, f"http://127.0.0.1:{port}"))
    async with RawAgent(good, port=port):
        await stage.ready()
    seen = stage.send(a, "steps=8 pace=0.01 hold=4")
    await seen.at_least(3)
    with unreachable(port):
        own.kill()
        assert "no agent" in await no_agent(stage, b)
        assert not seen.done
    async with RawAgent(good, port=port) as agent:
        await seen.ended()
        assert seen.completed
        assert len(agent.messages) == 1
    assert await stage.metric(b, "dead_letters") == 0
    await stage.verify()


@pytest.mark.matrix
async def test_an_abandoned_message_runs_when_it_is_sent_again(stage: Stage) -> None:
    """The sidecar died while it waited for an agent, so the client got no response."""
    port, asked = free_port(), message("hello")
    async with RawAgent(good, port=port):
        sidecar = stage.sidecar(f"http://127.0.0.1:{port}", agent__absent_timeout_s=1)
        await stage.ready()
    await no_agent(stage, sidecar)
    waiting = stage.stream(sidecar, "SendStreamingMessage", asked)
    await wait_for(stage.task_ids)
    sidecar.kill()
    await wait_for(lambda: waiting.done)
    sidecar.start()
    (task,) = await stage.task_ids()

    async def given_up() -> bool:
        return "expired" in await stage.kinds(task)

    await wait_for(given_up)
    async with RawAgent(good, port=port) as agent:
        await stage.ready()
        done = await stage.outcome(sidecar, asked)
        assert done["status"]["state"] == COMPLETED
        assert len(agent.messages) == 1
    await stage.verify()


async def test_a_connected_agent_may_be_slow_but_one_unreachable_twice_is_gone() -> None:
    async with RawAgent(good) as agent:
        port = int(agent.url.rpartition(":")[2])
        link = HttpAgentLink(agent.url, AgentSettings(card_timeout_s=0.2, keepalive_s=0))
        assert await link.refresh()
    with unreachable(port):
        first, _, third = [await link.refresh() for _ in range(3)]  # under load, one may count as a slow answer
        assert (first, third) == (True, False)
    async with RawAgent(good, port=port):
        assert await link.refresh()
    with socket.create_server(("127.0.0.1", port)):  # the kernel takes connections, and nobody says a word
        assert [await link.refresh() for _ in range(3)] == [True] * 3
    await link.close()


class Dying(RawAgent):
    """A message breaks its connection and kills it; the probe that follows is the last that it answers."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        method, *head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").lower().split("\r\n")
        if method.startswith("post"):
            self.requests.append(Exchange("POST", "", {}, b"", writer))
        if method.startswith("post") or (self.requests and "accept: */*" not in head):
            writer.transport.abort()
            return False
        if self.requests:
            self._server.close()
        card = json.dumps(self.card).encode()
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(card) + card)
        await writer.drain()
        return False


async def test_a_message_that_kills_agents_gets_no_more_of_them_for_being_sent_again(stage: Stage) -> None:
    """One run instead of five. Sent again it is refused; the first time it was heard."""
    async with Dying(good) as first, RawAgent(good) as second:
        a, _ = (stage.sidecar(each.url, group="one", takeover__attempts_max=1) for each in (first, second))
        await stage.ready()
        seen = stage.send(a, "hello")
        await seen.ended()
        assert first.requests
        assert not second.requests
        assert "Given up after 1 run" in str((await stage.task(a, seen.task_id))["status"])
    await stage.verify()
