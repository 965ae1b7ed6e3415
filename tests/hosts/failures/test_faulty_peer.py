"""Two hosts keep working when the third has another secret or version, or answers slowly or never."""

from __future__ import annotations

import signal
from functools import partial

import pytest

from tests.hosts.membership.test_cluster_show import ALL_WELL, gauges, report
from tests.hosts.membership.test_logs import alarms
from tests.hosts.rpc.test_misconfiguration import _reason, completed, done, refused
from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for

SECRET = "what all of them know"


def refusals(at: SidecarProcess, peer: SidecarProcess) -> list[str]:
    """Return what the sidecar logged about a peer with a different secret."""
    return [line for line in alarms(at) if line.startswith(f"peer {peer.name} at ") and "secret" in line]


@pytest.mark.matrix
async def test_a_member_that_comes_back_with_another_secret(stage: Stage) -> None:
    hosts = a, b, c = cluster(stage, [stage.agent("long") for _ in range(3)], cluster_secret=SECRET)
    await stage.ready()
    before = await done(stage, c)
    c.kill()
    c._env["DHP_SIDECAR_CLUSTER_SECRET"] = "what nobody else knows"
    c.start()
    told = await _reason(stage, c, "different cluster secrets")
    assert told.startswith("the session cannot be renewed: 1 of 3 members confirmed the lease")
    assert "error" in await stage.rpc(c, "SendMessage", message("steps=1"))
    for each in (a, b):
        # Either side may dial and be refused, so a counted refusal does not prove that this host dialled.
        (told,) = await wait_for(partial(refusals, each, c))
        assert "different cluster secrets (secret); give every sidecar of the cluster the same" in told
        assert await refused(stage, each, "peers_refused", "secret") >= 1
        assert await stage.reasons(each) == []
    status, found = await report(a)
    assert (status, len(found["wrong"])) == (1, 1)
    meanwhile = await done(stage, a)
    c.kill()
    c._env["DHP_SIDECAR_CLUSTER_SECRET"] = SECRET
    await stage.restart(c)
    for task in (before, meanwhile):
        await completed(stage, task, *hosts)
    for each in (a, b):

        async def well(host: SidecarProcess = each) -> bool:
            return await gauges(stage, host) == ALL_WELL

        await wait_for(well)
    await verify(stage, list(hosts))


async def test_an_unresponsive_member_blocks_no_other(stage: Stage) -> None:
    hosts = a, b, c = cluster(stage, [stage.agent("long") for _ in range(3)])
    await stage.ready()
    c.signal(signal.SIGSTOP)
    try:
        tasks = [await done(stage, host) for host in (a, b, a, b)]
        assert not [each for each in alarms(a) + alarms(b) if "renewed" in each or "lapsed" in each]
    finally:
        c.signal(signal.SIGCONT)
    for task in tasks:
        await completed(stage, task, *hosts)
    await verify(stage, list(hosts))
