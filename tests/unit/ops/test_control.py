"""The control port: liveness, readiness with reasons, and problem responses."""

from __future__ import annotations

from collections.abc import AsyncIterator

import httpx
import pytest

import sidecar
from sidecar.errors import StoreUnavailable
from sidecar.ops.control import control_app
from sidecar.ops.operators import Operators
from sidecar.ops.orders import ClusterEndpointDeps
from sidecar.ops.readiness import NotReady
from sidecar.records import MemberOrder, TaskOrder
from sidecar.telemetry.metrics import Metrics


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


async def test_alive(client: httpx.AsyncClient) -> None:
    answer = await client.get("/healthz")
    assert answer.status_code == 200
    assert answer.json() == {"status": "ok", "version": sidecar.__version__}
    assert answer.headers["cache-control"] == "no-store"


async def test_ready_or_why_not(client: httpx.AsyncClient, health: Health) -> None:
    assert (await client.get("/readyz")).json() == {"status": "ready"}
    health.told = ["messages go to the agent unjournalled"]
    assert (await client.get("/readyz")).json() == {"status": "ready", "warnings": health.told}
    health.reasons = ["the agent at http://127.0.0.1:9000 refuses connections", "the store cannot be written"]
    answer = await client.get("/readyz")
    assert answer.status_code == 503
    assert answer.json() == {"status": "not ready", "reasons": health.reasons, "next": ["mend it"] * 2}
    assert (await client.get("/healthz")).status_code == 200
    health.reasons = []
    assert (await client.get("/readyz")).status_code == 200


async def test_metrics(client: httpx.AsyncClient) -> None:
    answer = await client.get("/metrics")
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert f'dhp_sidecar_build_info{{version="{sidecar.__version__}"}} 1.0' in answer.text


async def test_head_has_no_body(client: httpx.AsyncClient) -> None:
    answer = await client.head("/healthz")
    assert answer.status_code == 200
    assert answer.content == b""
    assert int(answer.headers["content-length"]) > 0


@pytest.mark.parametrize("path", ["/", "/healthz/", "/v1/message:send"])
async def test_other_paths_are_problems(client: httpx.AsyncClient, path: str) -> None:
    answer = await client.get(path)
    assert answer.status_code == 404
    assert answer.headers["content-type"] == "application/problem+json"
    assert answer.json()["status"] == 404
    assert "/readyz" in answer.json()["detail"]


async def test_the_cluster_report(health: Health) -> None:
    reports: list[object] = [{"well": True}, StoreUnavailable("the file cannot be read", "look at the disk")]

    async def report() -> dict[str, object]:
        answer = reports.pop(0)
        if isinstance(answer, Exception):
            raise answer
        assert isinstance(answer, dict)
        return answer

    transport = httpx.ASGITransport(
        app=control_app(health, Metrics(), *DESK, ClusterEndpointDeps(report, no_change))
    )
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        assert (await client.get("/cluster")).json() == {"well": True}
        answer = await client.get("/cluster")
        assert answer.status_code == 503
        assert answer.json()["detail"] == "the file cannot be read (look at the disk)"
        assert (await client.post("/cluster")).status_code == 405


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


async def test_a_reason_that_is_too_long_is_refused_and_not_cut(client: httpx.AsyncClient) -> None:
    order = {"action": "fail", "task": "t", "why": "x" * 2001}
    answer = await client.post("/tasks", json=order, headers={"Host": "127.0.0.1"})
    assert (answer.status_code, answer.json()["code"], answer.json()["changed"]) == (400, "malformed", False)


async def test_a_sidecar_without_peers_knows_no_cluster(client: httpx.AsyncClient) -> None:
    answer = await client.get("/cluster")
    assert answer.status_code == 404
    assert answer.json()["detail"] == "this sidecar has no peers: it was started without --peers"


async def test_writing_is_refused(client: httpx.AsyncClient) -> None:
    answer = await client.post("/readyz")
    assert answer.status_code == 405
    assert answer.headers["allow"] == "GET, HEAD"
    assert answer.json()["title"] == "Method Not Allowed"


async def test_lifespan_is_answered(health: Health) -> None:
    wanted = ["lifespan.startup", "lifespan.shutdown"]
    sent: list[str] = []

    async def receive() -> dict[str, str]:
        return {"type": wanted[len(sent)]}

    async def send(message: object) -> None:
        assert isinstance(message, dict)
        sent.append(message["type"])

    await control_app(health, Metrics(), *DESK)({"type": "lifespan"}, receive, send)
    assert sent == ["lifespan.startup.complete", "lifespan.shutdown.complete"]


@pytest.mark.parametrize("path", ["/healthz%0A", "/tasks%0A", "/tasks/"])
async def test_paths_match_exactly(client: httpx.AsyncClient, path: str) -> None:
    assert (await client.post(path, json={}, headers={"Host": "127.0.0.1"})).status_code == 404


@pytest.mark.parametrize("method", ["GET", "POST", "DELETE"])
async def test_without_peers_every_method_finds_no_member_list(client: httpx.AsyncClient, method: str) -> None:
    answer = await client.request(method, "/cluster/members")
    assert (answer.status_code, answer.json()["code"]) == (404, "no_peers")


async def test_orders_must_be_posted(client: httpx.AsyncClient) -> None:
    answer = await client.get("/tasks")
    assert (answer.status_code, answer.headers["allow"]) == (405, "POST")
