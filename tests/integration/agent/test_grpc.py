"""How the sidecar interprets the responses of a scripted gRPC-only agent."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc.aio
import pytest
from a2a.types import a2a_pb2 as pb
from a2a.types import a2a_pb2_grpc as generated
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from google.protobuf.json_format import ParseDict

from sidecar.agent.address import AgentAddress, read_card
from sidecar.agent.client import AgentHttpClient, AgentSettings
from sidecar.agent.grpc_binding import GrpcBinding
from sidecar.ports import EndKind, RunEnd
from sidecar.testing import free_port
from tests.integration.support.agent_link import PARAMS, drain, until
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.raw_scripts import silent

Method = Callable[[Any, Any], Awaitable[Any]]
TASK = {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}


def binding(port: int, agent: str = "http://127.0.0.1:1", **settings: Any) -> GrpcBinding:
    card = {
        "supportedInterfaces": [
            {"url": f"elsewhere:{port}", "protocolBinding": "GRPC", "protocolVersion": "1.0", "tenant": "acme"}
        ],
        "capabilities": {"streaming": True},
    }
    wire = AgentHttpClient(AgentAddress.parse(agent), AgentSettings(**settings))
    return GrpcBinding(wire, read_card(card))


@asynccontextmanager
async def serving(
    port: int, credentials: grpc.ServerCredentials | None = None, **methods: Method
) -> AsyncIterator[None]:
    server = grpc.aio.server()
    every = {each.name: None for each in pb.DESCRIPTOR.services_by_name["A2AService"].methods}
    generated.add_A2AServiceServicer_to_server(SimpleNamespace(**every | methods), server)
    address = f"127.0.0.1:{port}"
    _ = server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
    await server.start()
    try:
        yield
    finally:
        await server.stop(None)


async def test_requests_and_answers() -> None:
    heard: list[Any] = []

    async def stream(request: pb.SendMessageRequest, context: Any) -> None:
        heard.append((request.message.message_id, dict(context.invocation_metadata())))
        await context.write(ParseDict({"task": TASK}, pb.StreamResponse()))
        await context.write(ParseDict({"statusUpdate": {"taskId": "t"}}, pb.StreamResponse()))

    async def get(request: pb.GetTaskRequest, _: Any) -> pb.Task:
        return ParseDict(TASK | {"id": request.id}, pb.Task())

    ends: list[RunEnd] = []
    port = free_port()
    async with serving(port, SendStreamingMessage=stream, GetTask=get):
        asked = binding(port)
        given = {"traceparent": "00-1", "Authorization": "Bearer own", "X-Odd": "é", "A2A-Extensions": "urn:x"}
        run = asked.stream("SendStreamingMessage", PARAMS, given, ends.append)
        assert [next(iter(each)) for each in await drain(run)] == ["task", "statusUpdate"]
        assert [run.end] == ends == [RunEnd(EndKind.CLEAN)]
        ((message_id, metadata),) = heard
        assert message_id == "m1"
        assert metadata.pop("user-agent").startswith("grpc-python")
        assert metadata == {
            "traceparent": "00-1", "authorization": "Bearer own", "a2a-extensions": "urn:x", "a2a-version": "1.0",
        }  # fmt: skip
        assert await asked.call("GetTask", {"id": "u"}, {}) == TASK | {"id": "u"}
        await asked.close()


@pytest.mark.matrix
async def test_an_agent_that_is_away_has_seen_nothing_and_is_found_when_it_is_back() -> None:
    async def get(_: Any, __: Any) -> pb.Task:
        return ParseDict(TASK, pb.Task())

    port = free_port()
    asked = binding(port)
    for _ in range(12):  # the library would wait longer after each
        answer = await asked.call("GetTask", {"id": "t"}, {})
        assert isinstance(answer, RunEnd)
        assert answer.kind is EndKind.REFUSED
    async with serving(port, GetTask=get):
        async with asyncio.timeout(30):
            while isinstance(await asked.call("GetTask", {"id": "t"}, {}), RunEnd):
                pass
    async with asyncio.timeout(30):  # a call that meets the end of the old connection may have been seen
        while cast("RunEnd", await asked.call("GetTask", {"id": "t"}, {})).kind is not EndKind.REFUSED:
            pass
    run = asked.stream("SubscribeToTask", {"id": "t"}, {}, lambda _: None)
    assert await drain(run) == []
    assert run.end is not None
    assert run.end.kind is EndKind.REFUSED
    await asked.close()


@pytest.mark.parametrize(
    ("status", "text", "kind", "code"),
    [
        ("UNAVAILABLE", "later", EndKind.BROKEN, 0),
        ("CANCELLED", "", EndKind.BROKEN, 0),
        ("NOT_FOUND", "no such", EndKind.RPC_FAILURE, -32001),
        ("UNAUTHENTICATED", "who?", EndKind.HTTP_FAILURE, 401),
        ("UNKNOWN", "ouch", EndKind.HTTP_FAILURE, 500),
        ("RESOURCE_EXHAUSTED", "Not so fast", EndKind.HTTP_FAILURE, 429),
    ],
)
async def test_how_calls_fail(status: str, text: str, kind: EndKind, code: int) -> None:
    async def fails(_: Any, context: Any) -> None:
        await context.abort(getattr(grpc.StatusCode, status), text, (("grpc-status-details-bin", b"nonsense"),))

    port = free_port()
    async with serving(port, GetTask=fails, SubscribeToTask=fails):
        asked = binding(port)
        run = asked.stream("SubscribeToTask", {"id": "t"}, {}, lambda _: None)
        assert await drain(run) == []
        for end in (run.end, await asked.call("GetTask", {"id": "t"}, {})):
            assert isinstance(end, RunEnd)
            assert (end.kind, end.error["code"] if end.error else end.status) == (kind, code)
            assert text in end.detail
        await asked.close()


async def test_messages_that_do_not_fit_protobuf() -> None:
    """Too large an event, one that is none, and a request that protobuf cannot carry."""

    async def stream(request: pb.SubscribeToTaskRequest, context: Any) -> None:
        await context.write(
            ParseDict({"task": TASK | {"id": "x" * 5000}} if request.id == "big" else {}, pb.StreamResponse())
        )

    port = free_port()
    async with serving(port, SubscribeToTask=stream):
        asked = binding(port, answer_bytes_max=4000)
        for task, kind in (("big", EndKind.TOO_LARGE), ("odd", EndKind.MALFORMED)):
            run = asked.stream("SubscribeToTask", {"id": task}, {}, lambda _: None)
            assert await drain(run) == []
            assert run.end is not None
            assert run.end.kind is kind
        answer = await asked.call("SendMessage", PARAMS | {"metadata": {"n": 10**400}}, {})
        assert isinstance(answer, RunEnd)
        assert answer.error is not None
        assert answer.error["code"] == -32602
        await asked.close()


async def test_a_run_that_is_closed_lets_go_of_its_call() -> None:
    gone = asyncio.Event()

    async def stream(_: Any, context: Any) -> None:
        context.add_done_callback(lambda _: gone.set())
        await context.write(ParseDict({"task": TASK}, pb.StreamResponse()))
        await asyncio.get_running_loop().create_future()

    port = free_port()
    ends: list[RunEnd] = []
    async with serving(port, SubscribeToTask=stream):
        asked = binding(port)
        run = asked.stream("SubscribeToTask", {"id": "t"}, {}, ends.append)
        batches = run.batches()
        assert await anext(batches) == [{"task": TASK}]
        await run.close()
        await until(gone.is_set)
        assert [batch async for batch in batches] == []
        gone.clear()
        unread = asked.stream("SubscribeToTask", {"id": "t"}, {}, ends.append)
        await unread.close()
        assert unread.end == RunEnd(EndKind.CLOSED)
        assert ends == []
        await asked.close()


def certified(directory: Path) -> tuple[bytes, bytes]:
    """A key and a certificate for ``localhost`` that nobody but itself vouches for."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "x")])
    now = datetime.now(UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    made = made.not_valid_before(now - timedelta(hours=1)).not_valid_after(now + timedelta(hours=1))
    made = made.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    certificate = made.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    (directory / "trusted.pem").write_bytes(certificate)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), certificate


async def test_an_agent_at_an_https_address_is_asked_with_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """gRPC trusts exactly the certificates that HTTP trusts."""

    async def get(_: Any, __: Any) -> pb.Task:
        return ParseDict(TASK, pb.Task())

    port = free_port()
    async with serving(port, grpc.ssl_server_credentials([certified(tmp_path)]), GetTask=get):
        for trusted in (False, True):
            if trusted:
                monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted.pem"))
            asked = binding(port, "https://localhost:1")
            answer = await asked.call("GetTask", {"id": "t"}, {})
            assert (answer == TASK) is trusted
            assert trusted or (isinstance(answer, RunEnd) and answer.kind is EndKind.REFUSED)
            await asked.close()


async def test_a_proxy_in_the_environment_is_not_used_on_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    async def get(*_: Any) -> pb.Task:
        return ParseDict(TASK, pb.Task())

    for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy"):
        monkeypatch.delenv(name, raising=False)
    port = free_port()
    async with RawAgent(silent) as proxy, serving(port, GetTask=get):
        for name in ("grpc_proxy", "http_proxy"):
            monkeypatch.setenv(name, proxy.url)
        agent = binding(port)
        assert await agent.call("GetTask", {"id": "t"}, {}) == TASK
        await agent.close()
        assert not proxy.requests
