"""A gateway's knowledge of its group survives a store outage."""

from __future__ import annotations

import asyncio

from sidecar.base.errors import StoreReadOnly
from sidecar.relay.agent import gateway
from sidecar.relay.agent.client import AgentSettings
from sidecar.relay.agent.gateway import GroupLink, GroupView
from tests.integration.support.raw_agent import RawAgent

CARD = {"name": "one"}


async def test_a_store_that_cannot_be_read_does_not_end_the_gateway() -> None:
    changes: asyncio.Queue[None] = asyncio.Queue()
    views: list[GroupView | StoreReadOnly] = [
        GroupView(CARD, "http://a", ""), StoreReadOnly("no"), GroupView(CARD, "http://b", "")
    ]  # fmt: skip
    found: list[str] = []

    async def look() -> GroupView:
        found.append(link.reason)
        view = views.pop(0) if len(views) > 1 else views[0]
        if isinstance(view, StoreReadOnly):
            raise view
        return view

    link = GroupLink(look, AgentSettings(), lambda: changes.put_nowait(None))
    running = asyncio.create_task(link.run_forever())
    async with asyncio.timeout(30):
        await changes.get()
        await changes.get()
    assert found[:3] == ["no sidecar of the group has been seen", "", ""]
    assert link.card == CARD
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_the_client_of_an_earlier_url_is_closed_after_its_last_response(monkeypatch) -> None:
    monkeypatch.setattr(gateway, "POLL_S", 0.01)
    finish, looked = asyncio.Event(), asyncio.Queue()

    async def slowly(exchange) -> None:
        await exchange.head(content_type="text/plain")
        await finish.wait()
        await exchange.chunk(b"whole")
        await exchange.end()

    async def look() -> GroupView:
        looked.put_nowait(None)
        return GroupView(CARD, url)

    async def connections_after_two_looks() -> int:
        for _ in range(looked.qsize() + 2):
            await looked.get()
        return sum(each[2]() for each in link.gauges())

    async with RawAgent(slowly) as first, RawAgent(slowly) as second:
        url, link = first.url, GroupLink(look, AgentSettings(), lambda: None)
        running = asyncio.create_task(link.run_forever())
        await connections_after_two_looks()
        response, url = await link.raw("GET", "/file", []), second.url
        assert await connections_after_two_looks() == 1
        finish.set()
        assert b"".join([each async for each in response.body]) == b"whole"
        await response.close()
        assert (await connections_after_two_looks(), link._clients) == (0, {})
        running.cancel()
