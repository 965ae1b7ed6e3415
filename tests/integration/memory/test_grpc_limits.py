"""The memory budget and the deadlines on the gRPC port."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import grpc.aio
import pytest
from grpc import StatusCode

from sidecar.base.net.server import ClientLimits
from sidecar.base.resources import memory
from sidecar.relay.front.bindings.grpc import flow
from tests.integration.front.test_grpc import asking
from tests.integration.support.grpc_client import V1, GrpcClient
from tests.unit.front.fake_tasks import text_artifact
from tests.unit.front.serving import MESSAGE, until

ESTABLISHED = "01"


def _lines(table):
    path = Path("/proc/net", table)
    return path.read_text().splitlines() if path.exists() else []


@pytest.fixture
def budget(monkeypatch):
    monkeypatch.setattr(memory, "budget", memory.Budget())
    memory.budget.configure(16 << 20, 0.1, int, lambda: True, lambda: None)
    return memory.budget


async def test_a_large_call_is_unavailable_while_the_budget_is_in_use_and_a_small_one_is_served(budget):
    large = {"message": MESSAGE | {"parts": [{"text": "x" * (1 << 20)}]}}
    async with asking() as (_, client):
        other = memory.Reservation()
        await other.grow(20 << 20)
        with pytest.raises(grpc.aio.AioRpcError) as refusal:
            await client.call("SendMessage", large)
        assert refusal.value.code() is StatusCode.UNAVAILABLE
        assert refusal.value.trailing_metadata()["retry-after"] == "1"
        assert "task" in await client("SendMessage", {"message": MESSAGE})
        other.release()
        assert "task" in await client("SendMessage", large)
        await until(lambda: budget.reserved == 0)


async def test_a_request_that_would_expand_when_parsed_is_refused(monkeypatch):
    monkeypatch.setattr(flow, "FIELDS_MAX", 20_000)
    async with asking() as (_, client):
        code, text, _ = await client("SendMessage", {"message": MESSAGE | {"metadata": {"a": [{}] * 10_000}}})
        assert (code, "20,000 fields" in text) == ("INVALID_ARGUMENT", True)
        within = {"metadata": {"a": [0.5] * 9000}, "parts": [{"text": "\n\x02*\x00" * 50_000}]}
        assert "task" in await client("SendMessage", {"message": MESSAGE | within})


async def test_a_call_whose_request_never_comes_is_ended():
    dropped = []
    limits = ClientLimits(body_timeout_s=0.2, dropped=dropped.append)
    async with asking(clients=limits, request_bytes_max=1024) as (_, client), asyncio.timeout(30):
        call = client.channel.stream_unary("/lf.a2a.v1.A2AService/SendMessage")(metadata=V1)
        assert await call.code() is StatusCode.DEADLINE_EXCEEDED
    assert dropped == ["slow_body"]


async def test_a_subscriber_that_has_stopped_reading_is_dropped(budget):
    dropped = []
    async with asking(clients=ClientLimits(reader_timeout_s=0.2, dropped=dropped.append)) as (served, _):
        task, client = served.tasks.add("t"), GrpcClient(served.grpc, [("grpc.http2.bdp_probe", 0)])
        await task.begin()
        call = client.call("SubscribeToTask", {"id": "t"})
        await call.read()

        def connected():
            port = f":{int(served.grpc.rpartition(':')[2]):04X}"
            rows = [line.split() for name in ("tcp", "tcp6") for line in _lines(name)]
            return any(row[1].endswith(port) and row[3] == ESTABLISHED for row in rows)

        assert connected()
        for _ in range(8):
            await task.emit(text_artifact("t", "x" * 200_000, append=True))
        await until(lambda: dropped == ["stalled_reader"] and not served.front.open_responses, 30)
        await memory.Reservation().grow(12 << 20)  # the unsent message is needed elsewhere
        await until(lambda: not connected(), 30)
        with suppress(grpc.aio.AioRpcError):
            while await call.read() is not grpc.aio.EOF:
                pass
        assert await call.code() is not StatusCode.OK
        await client.channel.close()
