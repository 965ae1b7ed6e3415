"""gRPC clients of real sidecars: agent and sidecar crashes, and invalid requests."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import grpc.aio
import pytest
from a2a.types import a2a_pb2 as pb
from google.protobuf.json_format import MessageToDict

from tests.integration.support.agents import free_port
from tests.integration.support.grpc_client import GrpcClient
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.matrix import matrix

GRPC = "GRPC"
STOCK_CLIENT_WAITS_S = 20
AT_ONCE: dict[str, Any] = {"lease__ttl_ms": 60_000}


def agent(stage: Stage, kind: str, *arguments: str) -> AgentProcess:
    """An agent that offers gRPC too."""
    return stage.agent(kind, "--grpc", f"127.0.0.1:{free_port()}", *arguments)


def sidecar(stage: Stage, of: AgentProcess | str, name: str = "", **options: Any) -> SidecarProcess:
    """A sidecar, or a gateway, whose gRPC port does not meet another's."""
    more = {} if of else {"gateway": True}
    return stage.sidecar(of, name, "", grpc_port=free_port(), **more, **options)


async def address(stage: Stage, of: SidecarProcess) -> str:
    """Return the gRPC address that the sidecar advertises."""
    card = (await stage.web.get(f"{of.url}/.well-known/agent-card.json")).json()
    (found,) = [each["url"] for each in card["supportedInterfaces"] if each["protocolBinding"] == GRPC]
    return str(found)


@asynccontextmanager
async def asking(stage: Stage, of: SidecarProcess) -> AsyncIterator[GrpcClient]:
    """A client of a sidecar's gRPC side."""
    asked = GrpcClient(await address(stage, of))
    try:
        yield asked
    finally:
        await asked.channel.close()


@contextmanager
def refused(code: str) -> Iterator[None]:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        yield
    assert raised.value.code().name == code


async def test_streams_at_a_gateway_outlive_the_agent(stage: Stage) -> None:
    agents = [agent(stage, "long"), agent(stage, "long")]
    for each in agents:
        sidecar(stage, each, **AT_ONCE)
    gateway = sidecar(stage, "", "gate", **AT_ONCE)
    await stage.ready()
    text = "steps=40 pace=0.01 hold=20"
    seen = stage.send(gateway, text, binding=GRPC)
    await seen.at_least(3)
    watching = stage.subscribe(gateway, seen.task_id, binding=GRPC)
    async with asking(stage, gateway) as ask:
        blocking = asyncio.ensure_future(ask("SendMessage", message(text)))
        await seen.at_least(19)
        await watching.at_least(19)
        await wait_for(lambda: sum(len(each.journal()) for each in agents) == 2)
        killed = next(each for each in agents if each.journal())
        other = next(each for each in agents if each is not killed)
        before = len(other.journal())
        killed.kill()
        stage.go()
        await asyncio.gather(seen.ended(), watching.ended())
        as_if_nothing_had_happened(seen, steps(40), whole(40))
        assert watching.text == whole(40)
        assert (watching.replaced, watching.completed) == (0, True)
        answer = await blocking
        assert "".join(part["text"] for part in answer["task"]["artifacts"][0]["parts"]) == whole(40)
        assert len(other.journal()) > before
        for task_id in (seen.task_id, answer["task"]["id"]):
            assert await ask("GetTask", {"id": task_id}) == await stage.task(gateway, task_id)
        page = await ask("ListTasks", {"pageSize": 1})
        rest = await ask("ListTasks", {"pageSize": 1, "pageToken": page["nextPageToken"]})
        assert {each["id"] for found in (page, rest) for each in found["tasks"]} == set(await stage.task_ids())
    await stage.verify()


async def test_an_agent_that_has_grpc_alone_dies_unnoticed_too(stage: Stage) -> None:
    agents = [agent(stage, "long", "--grpc-alone", *more) for more in ((), ("--no-streaming",))]
    for each in agents:
        sidecar(stage, each, **AT_ONCE)
    gateway = sidecar(stage, "", "gate", **AT_ONCE)
    await stage.ready()
    async with asking(stage, gateway) as ask:
        sent = [message("steps=6 pace=0.01 hold=3") for _ in range(4)]
        answers = [asyncio.ensure_future(ask("SendMessage", each)) for each in sent]
        await wait_for(lambda: sum(len(each.journal()) for each in agents) == len(sent))
        killed = next(each for each in agents if each.journal())
        killed.kill()
        stage.go()
        for answer in await asyncio.gather(*answers):
            assert answer["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
            assert "".join(part["text"] for part in answer["task"]["artifacts"][0]["parts"]) == whole(6)
        assert (await ask("GetExtendedAgentCard", {}))[0] == "FAILED_PRECONDITION"
    card = (await stage.web.get(f"{gateway.url}/.well-known/agent-card.json")).json()
    assert [each["protocolBinding"] for each in card["supportedInterfaces"]] == [GRPC]
    await stage.verify()


@pytest.mark.slow
@pytest.mark.matrix
async def test_a_stock_client_waits_while_there_is_no_agent(stage: Stage) -> None:
    only = agent(stage, "long")
    a = sidecar(stage, only)
    await stage.ready()
    seen = stage.send(a, "steps=6 pace=0.01 hold=3", binding=GRPC)
    await seen.at_least(2)
    async with asking(stage, a) as ask:
        blocking = asyncio.ensure_future(ask("SendMessage", message("steps=6 pace=0.01 hold=3")))
        await wait_for(lambda: len(only.journal()) == 2)
        only.kill()
        await asyncio.sleep(STOCK_CLIENT_WAITS_S)
        assert not seen.done
        stage.go()
        only.start()
        await seen.ended()
        as_if_nothing_had_happened(seen, steps(6), whole(6))
        assert (await blocking)["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
    await stage.verify()


@pytest.mark.parametrize("operation", matrix(["SendMessage", "SendStreamingMessage"], ci=["SendStreamingMessage"]))
@pytest.mark.parametrize("leaves", ["by deadline", "by cancelling", "with its connection"])
async def test_leaving_is_not_canceling(stage: Stage, operation: str, leaves: str) -> None:
    """A message that was not answered is the same message when it is sent again."""
    long = agent(stage, "long")
    a = sidecar(stage, long)
    await stage.ready()
    params = message("steps=6 pace=0.01 hold=3")
    async with asking(stage, a) as ask:
        call = ask.call(operation, params, timeout=0.5 if leaves == "by deadline" else None)
        following = asyncio.ensure_future(_end(call))
        await wait_for(long.journal)
        if leaves == "by cancelling":
            call.cancel()
        elif leaves == "with its connection":
            await ask.channel.close()
        assert await following == ("DEADLINE_EXCEEDED" if leaves == "by deadline" else "CANCELLED")
        await wait_for(lambda: _left(stage, a))
    async with asking(stage, a) as ask:
        again = asyncio.ensure_future(ask("SendMessage", params))
        stage.go()
        assert (await again)["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
    assert (len(long.journal()), long.journal("cancel")) == (1, [])
    assert len(await stage.task_ids()) == 1
    await stage.verify()


async def _end(call: Any) -> str:
    """How a call ends, for its client."""
    try:
        if hasattr(call, "read"):
            while await call.read() is not grpc.aio.EOF:
                pass
        else:
            await call
    except grpc.aio.AioRpcError as error:
        return str(error.code().name)
    except asyncio.CancelledError:
        return "CANCELLED"
    return "OK"


async def _left(stage: Stage, a: SidecarProcess) -> bool:
    page = (await stage.web.get(f"{a.control}/metrics")).text
    return 'outcome="client_left"' in page


async def test_a_stopping_sidecar_notifies_its_streams(stage: Stage) -> None:
    """Until then it serves: what ends within the grace, which a second signal ends, is seen to its end."""
    long = agent(stage, "long")
    a = sidecar(stage, long, drain_s=600)
    await stage.ready()
    async with asking(stage, a) as ask:
        quick = stage.send(a, "steps=30 pace=0.02", binding=GRPC)
        held = ask.call("SendStreamingMessage", message("steps=6 pace=0.01 hold=3"))
        await held.read()
        await quick.at_least(2)
        a.signal(15)
        await quick.ended()
        as_if_nothing_had_happened(quick, steps(30), whole(30))
        a.signal(15)
        with refused("UNAVAILABLE"):
            while await held.read() is not grpc.aio.EOF:
                pass
        assert "again" in await held.details()
    assert await a.exited() == 0
    await stage.verify()


async def test_limits_on_a_requests_content(stage: Stage) -> None:
    """Its size is bounded as on the other bindings; metadata reach the agent; free-form numbers are doubles."""
    echo = agent(stage, "long")
    a = sidecar(stage, echo, front__request_bytes_max="5MiB")
    await stage.ready()
    async with asking(stage, a) as ask:
        above_the_library_s_own_limit = message("steps=1 pace=0 " + "x" * (9 << 19))
        above_the_library_s_own_limit["configuration"] = {"historyLength": 0}
        assert "task" in await ask("SendMessage", above_the_library_s_own_limit)
        assert (await ask("SendMessage", message("x" * (6 << 20))))[0] == "RESOURCE_EXHAUSTED"
        sent = await ask("SendMessage", message("steps=1 pace=0", metadata={"n": 1, "big": 2**53 + 1, "no": None}))
        (said,) = [each for each in sent["task"]["history"] if each["role"] == "ROLE_USER"]
        assert said["metadata"] == {"n": 1.0, "big": 2.0**53, "no": None}
        echoed = ask.call("GetTask", {"id": sent["task"]["id"]}, [("authorization", "x" * 20_000)])
        assert MessageToDict(await echoed)["id"] == sent["task"]["id"]
        known = pb.GetTaskRequest(id=sent["task"]["id"]).SerializeToString()
        newer = known + b"\xfa\x3e\x03new"  # field 1007
        raw = ask.channel.unary_unary("/lf.a2a.v1.A2AService/GetTask")
        assert pb.Task.FromString(await raw(newer)).id == sent["task"]["id"]
    await stage.verify()


async def test_the_extended_card_is_the_agent_s_own_refusal(stage: Stage) -> None:
    asked = agent(stage, "echo")
    a = sidecar(stage, asked)
    await stage.ready()
    direct = GrpcClient(
        (await stage.web.get(f"{asked.url}/.well-known/agent-card.json")).json()["supportedInterfaces"][2]["url"]
    )
    async with asking(stage, a) as ask:
        answers = [await each("GetExtendedAgentCard", {}) for each in (direct, ask)]
    await direct.channel.close()
    assert answers[0] == answers[1]
    assert answers[0][0] == "FAILED_PRECONDITION"


async def test_grpc_is_not_loaded_unless_it_is_offered(stage: Stage) -> None:
    """The port of a sidecar whose agent has no gRPC stays closed and its library unread; so with the port off."""
    plain, offering = stage.agent("long"), agent(stage, "long")
    port = free_port()
    without, off, on = (
        stage.sidecar(plain, grpc_port=port), stage.sidecar(offering, grpc_port=0), sidecar(stage, offering),
    )  # fmt: skip
    await stage.ready()
    for each in (without, off):
        assert not _maps(each, "cygrpc")
        card = (await stage.web.get(f"{each.url}/.well-known/agent-card.json")).json()
        assert [one["protocolBinding"] for one in card["supportedInterfaces"]] == ["JSONRPC", "HTTP+JSON"]
    assert _maps(on, "cygrpc")
    with pytest.raises(OSError):
        await asyncio.open_connection("127.0.0.1", port)


def _maps(process: SidecarProcess, library: str) -> bool:
    with open(f"/proc/{process.pid}/maps") as maps:  # noqa: PTH123
        return any(library in line for line in maps)


@pytest.mark.matrix
async def test_a_port_that_cannot_be_had_is_not_in_the_card_until_it_can(stage: Stage) -> None:
    offering, port = agent(stage, "long"), free_port()
    first = stage.sidecar(offering, "first", grpc_port=port)
    await stage.ready()
    second = stage.sidecar(offering, "second", grpc_port=port)
    await stage.ready()
    card = (await stage.web.get(f"{second.url}/.well-known/agent-card.json")).json()
    assert GRPC not in [one["protocolBinding"] for one in card["supportedInterfaces"]]
    assert sum("choose another port" in line for line in second.lines()) == 1
    assert await address(stage, first) == f"127.0.0.1:{port}"
    first.kill()
    seen = await wait_for(lambda: _offered(stage, second), 20)
    assert seen == f"127.0.0.1:{port}"
    sent = stage.send(second, "steps=2 pace=0", binding=GRPC)
    await sent.ended()
    assert sent.completed


async def _offered(stage: Stage, of: SidecarProcess) -> str:
    card = (await stage.web.get(f"{of.url}/.well-known/agent-card.json")).json()
    return next((one["url"] for one in card["supportedInterfaces"] if one["protocolBinding"] == GRPC), "")


async def test_a_stopping_gateway_sends_channels_elsewhere_and_finishes_their_streams(stage: Stage) -> None:
    sidecar(stage, agent(stage, "long"), **AT_ONCE)
    gateway = sidecar(stage, "", "gate", drain_s=60, **AT_ONCE)
    await stage.ready()
    seen = stage.send(gateway, "steps=6 pace=0 hold=3", binding=GRPC)
    await seen.at_least(2)
    async with asking(stage, gateway) as ask:
        await ask("GetTask", {"id": seen.task_id})
        gateway.signal(signal.SIGTERM)
        await wait_for(lambda: ask.channel.get_state() is not grpc.ChannelConnectivity.READY)
    assert not seen.done
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(6), whole(6))
    assert await gateway.exited() == 0
