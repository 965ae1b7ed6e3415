"""Tenant isolation in a cluster: every request about a task carries its tenant."""

from __future__ import annotations

import pytest

from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.stage import Stage
from tests.integration.support.tenancy import is_seen_by_its_tenant_alone


@pytest.mark.matrix
async def test_another_tenants_task_does_not_exist_at_any_host(stage: Stage) -> None:
    """The tenant is part of every lookup; another tenant gets the same error as for an unknown task."""
    agents = [stage.agent("input", "--by-tenant") for _ in range(2)]
    *_, gateway = hosts = cluster(stage, [*agents, None])
    await stage.ready()
    await is_seen_by_its_tenant_alone(stage, gateway, hosts)
    await verify(stage, hosts)
