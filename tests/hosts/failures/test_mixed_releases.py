"""Sidecars of release 0.1.0 and of this checkout form one cluster and take over each other's tasks."""

import pytest

from tests.hosts.support.cluster import cluster, verify
from tests.hosts.support.release import run_from
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole


@pytest.mark.parametrize("old", ["a", "bc"], ids=["old to new", "new to old"])
async def test_a_host_of_the_other_release_finishes_a_killed_hosts_task(stage, release_0_1, monkeypatch, old):
    run_from(release_0_1, old, monkeypatch)
    agents = [stage.agent("long") for _ in range(3)]
    a, b, c = hosts = cluster(stage, agents)
    await stage.ready()
    for host in hosts:
        is_new = "results_unread" in (await stage.web.get(f"{host.control}/metrics")).text
        assert is_new == (host.name not in old)
    sent = stage.send(a, "steps=12 pace=0.01 hold=6")
    await sent.at_least(5)
    agents[0].kill()
    stage.go()
    await sent.ended()
    as_if_nothing_had_happened(sent, steps(12), whole(12))

    (stage.directory / "go").unlink()
    await stage.restart(agents[0])
    await stage.ready()
    sent = stage.send(a, "steps=12 pace=0.01 hold=6")
    await sent.at_least(5)
    subscriber = stage.subscribe(b, sent.task_id)
    await subscriber.at_least(1)
    a.kill()
    agents[0].kill()
    stage.go()
    await subscriber.ended()
    assert (subscriber.completed, subscriber.text) == (True, whole(12))
    await verify(stage, [b, c])


@pytest.mark.parametrize("old", ["a", "g"], ids=["old owner", "old gateway"])
async def test_a_gateway_and_an_owner_of_different_releases_share_a_store(stage, release_0_1, monkeypatch, old):
    run_from(release_0_1, old, monkeypatch)
    stage.sidecar(stage.agent("long"), "a")
    gateway = stage.gateway("g")
    await stage.ready()
    for _ in range(2):
        sent = stage.send(gateway, "steps=3 pace=0.01")
        await sent.ended()
        as_if_nothing_had_happened(sent, steps(3), whole(3))
        assert (await stage.kinds(sent.task_id)).count("orphaned") == 1
    assert (await stage.rpc(gateway, "ListTasks", {"pageSize": 1}))["totalSize"] == 2
    assert (await stage.web.get(f"{gateway.url}/their/own/page")).status_code == 404
