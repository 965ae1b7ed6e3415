"""Tenant isolation in a cluster: every request about a task carries its tenant."""

from __future__ import annotations

import uuid

import pytest

from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.support.tenancy import ask, is_seen_by_its_tenant_alone
from tests.matrix import matrix


@pytest.mark.matrix
async def test_another_tenants_task_does_not_exist_at_any_host(stage: Stage) -> None:
    """The tenant is part of every lookup; another tenant gets the same error as for an unknown task."""
    agents = [stage.agent("input", "--by-tenant") for _ in range(2)]
    *_, gateway = hosts = cluster(stage, [*agents, None])
    await stage.ready()
    await is_seen_by_its_tenant_alone(stage, gateway, hosts)
    await verify(stage, hosts)


@pytest.mark.parametrize("late", matrix([" late=3", ""]))
async def test_a_message_is_repeated_by_its_own_tenant_alone(stage: Stage, late: str) -> None:
    """Two tenants use one messageId at three hosts at once: two tasks, each begun once.

    If the hosts split their votes, the winner must claim again, but not before the agent has named its task.
    """
    agents = [stage.agent("long", "--by-tenant") for _ in range(2)]
    hosts = cluster(stage, [*agents, None])
    await stage.ready()
    said = message(f"steps=3 pace=0.05 hold=2{late}", messageId=str(uuid.uuid4()))
    sent = [
        (tenant, stage.stream(at, "SendStreamingMessage", {**said, "tenant": tenant}))
        for at in hosts
        for tenant in ("x", "y")
    ]
    await wait_for(lambda: all(each.task_id for _, each in sent))
    stage.go()
    for _, each in sent:
        await each.ended()
    tasks = {tenant: {each.task_id for of, each in sent if of == tenant} for tenant in ("x", "y")}
    (x,), (y,) = tasks.values()
    assert x != y
    assert sorted(line["tenant"] for agent in agents for line in agent.journal()) == ["x", "y"]
    for at in hosts:
        assert (await ask(stage, at, "JSONRPC", "GetTask", "x", {"id": y}))["reason"] == "TASK_NOT_FOUND"
    await verify(stage, hosts)
