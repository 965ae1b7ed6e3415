"""A gateway's knowledge of its group survives a store outage."""

from __future__ import annotations

import asyncio

from sidecar.agent.client import AgentSettings
from sidecar.agent.gateway import GroupLink, GroupView
from sidecar.errors import StoreReadOnly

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
    async with asyncio.timeout(5):
        await changes.get()
        await changes.get()
    assert found[:3] == ["no sidecar of the group has been seen", "", ""]
    assert link.card == CARD
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
