"""The console in a cluster, also at hosts that store only some tasks, or none."""

from __future__ import annotations

from sidecar.testing import free_port
from tests.hosts.support.cluster import BRIEF, alive, cluster
from tests.integration.support.console import Visitor
from tests.integration.support.puppet import Puppet
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import wait_for


async def test_a_voter_and_a_gateway_without_a_store_show_a_dead_host_and_its_rescued_task(stage):
    async with RawAgent(first := Puppet(stage.web)) as one, RawAgent(second := Puppet(stage.web)) as two:
        a, _, c = cluster(stage, [one.url, two.url, None])
        peers, store = a._env["DHP_SIDECAR_PEERS"], f"sqlite:///{stage.directory}/joined.db"
        joined = stage.gateway("joined", join=peers, peer_port=free_port(), store=store, **BRIEF)
        await stage.ready()
        await wait_for(lambda: alive(stage, c, 4))
        seen = stage.send(a, "write", messageId="the-message")
        await first.next_run()
        await seen.reaches(WORKING)
        a.kill()
        run = await second.next_run()
        await run.finish()

        for host in (c, joined):
            async with Visitor(host.control) as visitor:
                await visitor.shows("", "completed rescued b")
                assert [*await visitor.rows()] == [*await visitor.rows(q="the-message")] == [seen.task_id]
                assert (await visitor.summary())["rescued"] == 1
                assert ("no answer from peer a" in await visitor.text()) == (host is joined)
                await visitor.shows(f"/tasks/{seen.task_id}", "completed rescued")
                assert "verified" in await visitor.text(f"/tasks/{seen.task_id}")
                assert "kill" in (await visitor.lanes(seen.task_id))[0][0]
                await visitor.shows("/hosts", "not reached")
                await visitor.shows("/hosts", "alive")
