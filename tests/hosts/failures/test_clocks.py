"""Wrong, skewed and jumping wall clocks cause no false takeovers and prevent no real ones."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from bridge.journal import Kind
from bridge.jsontext import parse
from sidecar.tools.chaos import clocks
from tests.hosts.support.cluster import BRIEF, cluster, completed, verify
from tests.integration.support.stage import Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

HOUR_S, APART_S = 3600, 600
LONGER_S = clocks.CHECK_EVERY_S + 2 * (BRIEF["lease__ttl_ms"] + BRIEF["lease__margin_ms"]) / 1000
"""Long enough for a process to reread its clock offset, and for wall-clock leases to expire."""


@pytest.mark.matrix
async def test_leases_are_not_counted_by_clocks_that_jump_and_differ(stage: Stage) -> None:
    """Kind 21, among sidecars."""
    library = clocks.library()
    if not library:
        pytest.skip("no libfaketime here")
    agents = [stage.agent("long") for _ in range(3)]
    a, b, c = hosts = cluster(stage, agents)
    right = {"a": APART_S, "b": -APART_S, "c": 0}
    given = clocks.variables(library, stage.directory, [*right])
    for host in hosts:  # again, with clocks of their own
        host.kill()
        clocks.move(stage.directory, host.name, right[host.name])
        host._env.update(given[host.name])
        host.start()
    await stage.ready()
    seen = stage.send(a, "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    for by_s in (HOUR_S, -HOUR_S):  # the owner's one way, a standby's the other
        clocks.move(stage.directory, "a", right["a"] + by_s)
        clocks.move(stage.directory, "b", right["b"] - by_s)
        await asyncio.sleep(LONGER_S)
        assert [len(each.journal()) for each in agents] == [1, 0, 0], by_s
        assert all([await stage.reasons(host) == [] for host in hosts])
    agents[0].kill()
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    a.kill()
    for host in (b, c):
        await wait_for(partial(completed, stage, host, seen.task_id))
    stage.store = stage.directory / "b.db"
    journal = await stage.journal(seen.task_id)
    first, *later = [parse(entry.body or b"")["reason"] for entry in journal if entry.kind is Kind.CLAIMED]
    assert first == "accepted"
    assert {"released"} <= {*later} <= {"released", "fenced"}, "no lease ran out while its owner lived"
    await verify(stage, hosts)
