"""An owner dies after a majority stored its entry, but before any other host learnt of the commit."""

from __future__ import annotations

from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.stage import Stage, message, wait_for


async def test_an_accepted_but_unanswered_message_is_run_once_by_another_host(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    _, b, _ = hosts = cluster(stage, agents, failpoints={"a": "accept.after_commit=kill"})
    await stage.ready()
    said = message("steps=5 pace=0.01", messageId="4f1a2c60-7c7e-4b7e-9d1c-0c9a54c7f001")
    lost = stage.stream(hosts[0], "SendStreamingMessage", said)
    await wait_for(lambda: not hosts[0].alive)
    again = stage.stream(b, "SendStreamingMessage", said)
    await again.ended()
    assert again.completed
    assert lost.frames == []
    assert sum(len(each.journal()) for each in agents) == 1
    await verify(stage, hosts[1:])
