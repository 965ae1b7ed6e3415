"""The control port: liveness, readiness with reasons, and problem responses."""

from __future__ import annotations

from collections.abc import AsyncIterator

import httpx
import pytest

from sidecar.base.records import MemberOrder, TaskOrder
from sidecar.base.telemetry.metrics import Metrics
from sidecar.ops.control import control_app
from sidecar.ops.operators import Operators
from sidecar.ops.orders import ClusterEndpointDeps
from sidecar.ops.readiness import NotReady


async def no_change(order: MemberOrder | TaskOrder) -> dict[str, object]:
    raise AssertionError(order)


DESK = no_change, Operators()


class Health:
    def __init__(self) -> None:
        self.reasons: list[str] = []
        self.told: list[str] = []

    def reasons_not_ready(self) -> list[NotReady]:
        return [NotReady(each, "mend it") for each in self.reasons]

    def warnings(self) -> list[str]:
        return self.told


@pytest.fixture
def health() -> Health:
    return Health()


@pytest.fixture
async def client(health: Health) -> AsyncIterator[httpx.AsyncClient]:
    transport = httpx.ASGITransport(app=control_app(health, Metrics(), *DESK))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        yield client


@pytest.mark.parametrize("host", ["[", "a]b", "[x]", "\u2100.com", ""])
async def test_an_order_for_a_host_that_is_none_is_refused(health: Health, host: str) -> None:
    async def report() -> dict[str, object]:
        return {}

    transport = httpx.ASGITransport(
        app=control_app(health, Metrics(), *DESK, ClusterEndpointDeps(report, no_change))
    )
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        answer = await client.post("/cluster/members", json={}, headers={b"Host": host.encode()})
        assert (answer.status_code, answer.json()["code"]) == (403, "not_local")


async def test_orders_must_be_posted(client: httpx.AsyncClient) -> None:
    answer = await client.get("/tasks")
    assert (answer.status_code, answer.headers["allow"]) == (405, "POST")
