"""How the sidecar interprets the responses of a scripted gRPC-only agent."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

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

from sidecar.base.ports import EndKind, RunEnd
from sidecar.relay.agent.address import AgentAddress, read_card
from sidecar.relay.agent.client import AgentHttpClient, AgentSettings
from sidecar.relay.agent.grpc_binding import GrpcBinding
from sidecar.testing import free_port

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
