"""Misconfigured peers and unsupported requests are rejected, counted and logged without affecting others."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from bridge.consensus.placement import MEMBERS
from sidecar.base.errors import PeerUnavailable
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.transport.handshake import HandshakeConfig
from tests.hosts.membership.test_cluster_show import gauges, report
from tests.hosts.membership.test_logs import address
from tests.hosts.support.cluster import cluster, journal, lose_disk, verify
from tests.hosts.support.rpc_endpoint import TASK, append, entries, identity, link
from tests.integration.ops.test_observability import logged
from tests.integration.support.agents import free_port
from tests.integration.support.stage import SidecarProcess, Stage, wait_for

SECRET = "what all of them know"


async def refused(stage: Stage, at: SidecarProcess, counter: str, code: str) -> float:
    """How often something was refused for this reason."""
    page = (await stage.web.get(f"{at.control}/metrics")).text
    samples = [line for line in page.splitlines() if line.startswith(f"dhp_sidecar_{counter}_total{{")]
    return sum(float(line.rpartition(" ")[2]) for line in samples if f'code="{code}"' in line)


async def done(stage: Stage, at: SidecarProcess) -> str:
    """A task that was completed there; its id."""
    seen = stage.send(at, "steps=3 pace=0.01")
    await seen.ended()
    assert seen.completed
    return seen.task_id


async def completed(stage: Stage, task: str, *hosts: SidecarProcess) -> None:
    for each in hosts:

        async def there(host: SidecarProcess = each) -> bool:
            found = await stage.task(host, task)
            return found.get("status", {}).get("state") == "TASK_STATE_COMPLETED"

        await wait_for(there)


async def _reason(stage: Stage, at: SidecarProcess, words: str) -> str:
    async def said() -> list[str]:
        return [each for each in await stage.reasons(at) if words in each]

    found: list[str] = await wait_for(said, 15)
    return found[0]


def peered(stage: Stage, name: str, port: int, *peers: int) -> SidecarProcess:
    """A sidecar with its own agent and store, and peers on these ports."""
    given: dict[str, Any] = {"lease__ttl_ms": 800, "lease__margin_ms": 100, "peer_port": port}
    urls = ",".join(f"http://127.0.0.1:{each}" for each in peers)
    return stage.sidecar(
        stage.agent("long"), name, store=f"sqlite:///{stage.directory / name}.db", peers=urls, **given
    )


@pytest.mark.matrix
async def test_two_clusters_that_point_at_each_other(stage: Stage) -> None:
    ports = [free_port() for _ in range(5)]
    a, b = (peered(stage, name, port, *ports[:2]) for name, port in zip("ab", ports[:2], strict=True))
    c, d = (peered(stage, name, port, *ports[2:4]) for name, port in zip("cd", ports[2:4], strict=True))
    await stage.ready()
    here, there = await done(stage, a), await done(stage, c)
    b.kill()
    b._env["DHP_SIDECAR_PEERS"] += f",{address(c)}"
    await stage.restart(b)
    await wait_for(
        lambda: logged(b, f"peer at {address(c)} refuses this sidecar: the two sidecars belong to different")
    )
    # The warning about a slow renewal may quote the refusal.
    ((level, told),) = (each for each in logged(b, "different clusters") if each[1].startswith("peer at"))
    assert (level, told.endswith("; remove each sidecar's address from the other's --peers")) == (
        "warning",
        True,
    )
    ((level, _),) = logged(
        c, "which calls itself b, is refused at the peer port: the two sidecars belong to different"
    )
    assert level == "warning"
    assert await refused(stage, b, "peers_refused", "cluster") >= 1
    assert await refused(stage, c, "peers_refused", "cluster") >= 1
    status, found = await report(b)
    assert (status, found["formed"], found["wrong"]) == (1, True, found["wrong"][:1])
    assert f"peer at {address(c)} refuses this sidecar" in found["wrong"][0]

    # A new host that is configured with both joins neither, and writes to neither.
    e = peered(stage, "e", ports[4], *ports)
    told = await _reason(stage, e, "different clusters")
    clusters = [(await report(each))[1]["cluster"] for each in (a, c)]
    assert all(each[:8] in told for each in clusters)
    await wait_for(lambda: logged(e, "this cluster takes no work yet", "different clusters"))
    assert (await gauges(stage, e))["formed"] == 0
    assert [each.alive for each in (a, b, c, d)] == [True] * 4
    await completed(stage, here, a, b)
    await completed(stage, there, c, d)
    await done(stage, a)
    await done(stage, c)
    await verify(stage, [a, b, c, d])


@pytest.mark.matrix
async def test_a_host_that_comes_back_with_an_empty_disk(stage: Stage) -> None:
    a, b, c = cluster(stage, [stage.agent("long") for _ in range(3)])
    await stage.ready()
    before = await done(stage, c)
    await completed(stage, before, a, b, c)
    listed = [entry.kind for entry in await journal(stage, a, MEMBERS)]
    c.kill()
    lose_disk(stage, c)
    c.start()
    told = await _reason(stage, c, "is not a member of cluster")
    assert "its store file is new or a copy" in told
    await wait_for(lambda: logged(c, "is not a member of cluster"))
    for each in (a, b):
        await wait_for(partial(logged, each, "--peers names a sidecar that is not a member"))
        ((level, told),) = logged(each, "--peers names a sidecar that is not a member")
        assert (level, f"c at {address(c)}" in told) == ("warning", True)
        assert await stage.reasons(each) == []  # the two go on
        assert (await gauges(stage, each))["strangers"] == 1
        assert (await gauges(stage, each))["members_reached"] == 2
    assert (await gauges(stage, c))["formed"] == 0
    status, found = await report(a)
    assert (status, len(found["members"])) == (1, 4)
    assert [each["name"] for each in found["members"] if each["reached"] and not each["member"]] == ["c"]
    after = await done(stage, a)
    for task in (before, after):
        await completed(stage, task, a, b, c)  # it serves reads from the others' copies
    for each in (a, b):
        assert [entry.kind for entry in await journal(stage, each, MEMBERS)] == listed
    assert "error" in await stage.rpc(c, "SendMessage", {"message": {
        "messageId": "1", "role": "ROLE_USER", "parts": [{"text": "steps=1"}]}})  # fmt: skip
    await verify(stage, [a, b])


@asynccontextmanager
async def stranger(at: SidecarProcess) -> AsyncIterator[PeerLink]:
    """A peer that knows the cluster's secret and is no member."""
    async with link(address(at), HandshakeConfig(identity("north"), SECRET.encode())) as to:
        yield to


async def test_entries_that_are_no_chain(stage: Stage) -> None:
    a, *_ = hosts = cluster(stage, [stage.agent("long") for _ in range(3)], cluster_secret=SECRET)
    await stage.ready()
    before = await done(stage, a)
    some = entries(3)
    for _ in range(2):  # the log hears of it once, however often it dials
        async with stranger(a) as to:
            with pytest.raises(PeerUnavailable, match="broken_chain: entry 3"):
                await to.append_soon(append([some[0], some[2]]))
            assert await to.row(TASK) is None
            assert to.connected
    assert await refused(stage, a, "peers_malformed", "broken_chain") == 2
    ((level, told),) = logged(a, "broken_chain")
    assert (level, "north" in told) == ("warning", True)
    for task in (before, await done(stage, a)):
        await completed(stage, task, *hosts)
    await verify(stage, hosts)
