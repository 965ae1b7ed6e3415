"""JSON values are preserved across peer connections and a takeover."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest

from tests.hosts.membership.test_join import joined_gateway
from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.raw_agent import Json
from tests.integration.support.stage import SidecarProcess, Stage
from tests.integration.tasks.test_fidelity_over_hops import (
    EVENTS,
    Refused,
    Speaker,
    assert_in_stored_task,
    everything,
    has_arrived,
    streamed,
)

LEASE: Json = {"lease__ttl_ms": 6000, "lease__margin_ms": 300}
"""Four processes read and write 12 MB at once, on what may be one slow core."""


async def start_stream(
    running: AsyncExitStack, at: SidecarProcess, binding: str, sent: Json, tries: int = 5
) -> tuple[Json, AsyncIterator[Json]]:
    """Return the first event and the rest. If voters take over 2 s to write, the client must resend."""
    try:
        events = await running.enter_async_context(streamed(at, binding, sent))
        return await anext(events), events
    except Refused as refusal:
        (error,) = refusal.args
        if not tries or (error.get("data") or error["details"])[0]["metadata"].get("retryable") != "true":
            raise
    return await start_stream(running, at, binding, sent, tries - 1)


@pytest.mark.matrix
async def test_everything_arrives_though_the_owners_host_dies(stage: Stage) -> None:
    """Client, joined gateway, owner, voters; the new owner gets the message only from journal replicas."""
    binding = "HTTP+JSON"  # peers carry every binding alike; test_fidelity_over_hops has the other
    speakers, sent = [Speaker(binding, pause_at=5) for _ in range(3)], everything()
    async with AsyncExitStack() as running:
        agents = [await running.enter_async_context(each.agent()) for each in speakers]
        hosts = cluster(stage, [each.url for each in agents], **LEASE)
        gate = joined_gateway(stage, hosts, **LEASE)
        await stage.ready()
        first, events = await start_stream(running, gate, binding, sent)
        seen = [first, *[await anext(events) for _ in range(4)]]
        owner = max(range(3), key=lambda at: speakers[at].asked_at)
        dead = speakers.pop(owner)
        for each in speakers:
            each.pause_at = len(EVENTS)
        hosts.pop(owner).kill()
        await agents[owner].__aexit__()
        seen += [event async for event in events]
        assert any(each.asked_at > dead.asked_at for each in speakers), "another host has run it"
        has_arrived(sent, [heard for each in (dead, *speakers) for heard in each.heard], seen)
        for at in (gate, *hosts):
            await assert_in_stored_task(stage, at, binding, seen[0]["task"]["id"])
    await verify(stage, hosts)
