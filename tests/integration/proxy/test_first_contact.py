"""The first call to another agent, whose sidecar may be just restarting."""

import asyncio

import httpx

from sidecar.testing.processes import CARD_PATH, free_port
from tests.integration.support.busy_agent import BusyAgent, submit
from tests.integration.support.stage import V1, message, wait_for

SEND = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage"}


async def test_a_first_message_and_a_card_wait_for_a_sidecar_at_a_recorded_host(stage):
    port, proxy = free_port(), free_port()
    async with BusyAgent() as parent, BusyAgent(turn_s=0.01) as child:
        sidecar = stage.sidecar(parent.url, record__hosts=f"127.0.0.1:{port}", record_port=proxy)
        await stage.ready()
        await submit(stage, sidecar, "parent")

        def client_of(turn):
            headers = V1 | {"dhp-run": turn.exchange.headers["dhp-run"]}
            return httpx.AsyncClient(
                base_url=f"http://127.0.0.1:{port}", proxy=f"http://127.0.0.1:{proxy}", headers=headers,
                timeout=60, trust_env=False,
            )  # fmt: skip

        async with client_of(await parent.turn(1)) as web:
            calls = asyncio.gather(web.post("/rpc", json=SEND | {"params": message("work")}), web.get(CARD_PATH))
            await wait_for(lambda: stage.metric(sidecar, "calls_sent"))
            stage.sidecar(child.url, port=port, group="child", record="unused=" + child.url, record_port=0)
            answer, card = await calls
        assert ("did work" in answer.text, "supportedInterfaces" in card.json()) == (True, True)
        parent.forget()
        async with client_of(await parent.turn(2)) as web:
            again = await web.post("/rpc", json=SEND | {"params": message("work")})
        assert (again.headers["dhp-replayed"], "did work" in again.text, child.texts) == ("true", True, ["work"])


async def test_a_message_and_a_card_wait_for_a_sidecar_that_has_not_seen_its_agent(stage):
    port, proxy, agent_port = free_port(), free_port(), free_port()
    async with BusyAgent() as parent:
        sidecar = stage.sidecar(parent.url, record=f"child=http://127.0.0.1:{port}", record_port=proxy)
        await stage.ready()
        child = stage.sidecar(f"http://127.0.0.1:{agent_port}", port=port, group="child")
        await submit(stage, sidecar, "parent")
        url = f"http://127.0.0.1:{proxy}/child"
        headers = V1 | {"dhp-run": (await parent.turn(1)).exchange.headers["dhp-run"]}

        async def refuses():
            return (await stage.web.get(child.url + CARD_PATH)).status_code == 503

        await wait_for(refuses)
        send = stage.web.build_request(
            "POST", f"{url}/rpc", json=SEND | {"params": message("work")}, headers=headers, timeout=60
        )
        read = stage.web.build_request("GET", url + CARD_PATH, headers=headers, timeout=60)
        # The heads come with the first filler byte, after the child's sidecar has refused each request.
        answer, card = await asyncio.gather(*(stage.web.send(each, stream=True) for each in (send, read)))
        async with BusyAgent(turn_s=0.01, port=agent_port) as agent:
            await asyncio.gather(answer.aread(), card.aread())
        assert ("did work" in answer.text, "supportedInterfaces" in card.json(), agent.texts) == (
            True,
            True,
            ["work"],
        )
