"""A review is stored on several hosts. Each shows it to clients, and one posts it to the chat."""

import pytest

from bridge.a2a.protocol.extension import REVIEW
from tests.hosts.support.cluster import cluster, pair, verify
from tests.integration.support.stage import wait_for
from tests.integration.support.webhook import receiving


@pytest.mark.matrix
@pytest.mark.parametrize(("hosts_of", "count"), [(cluster, 3), (pair, 2)], ids=["three", "two"])
async def test_every_host_shows_a_review_and_one_posts_it(stage, hosts_of, count):
    async with receiving() as chat:
        agents = [stage.agent("long") for _ in range(count)]
        hosts = hosts_of(stage, agents, notify=chat.url, agent__progress_limit_s=2)
        await stage.ready()
        for number, host in enumerate(hosts, 1):
            seen = stage.send(host, "steps=3 pace=0.01 hold=1")
            await wait_for(lambda number=number: len({each.id for each in chat.posts}) == number)
            for other in hosts:

                async def waits(other=other, seen=seen):
                    return (
                        (await stage.task(other, seen.task_id)).get("metadata", {}).get(REVIEW, {}).get("waiting")
                    )

                await wait_for(waits)
        assert len(chat.posts) == count
        await verify(stage, hosts)
