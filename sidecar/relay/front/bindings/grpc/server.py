"""The grpcio server, configured with the same limits as the HTTP side.

The library's defaults would refuse requests above 4 MB, silently share the port with another process, disconnect
clients that ping a silent stream often, and allow unlimited concurrent calls.
"""

from __future__ import annotations

from typing import Any

import grpc.aio
from a2a.compat.v0_3 import a2a_v0_3_pb2
from a2a.utils.grpc_status import GrpcStatus
from google.protobuf.message import Message

from bridge import jsontext
from bridge.a2a.protocol import legacy as names
from bridge.a2a.protocol.dialect import V03, V10, Operation
from bridge.a2a.protocol.faults import A2AFault, name_of
from sidecar.base.net.server import HEAD_BYTES_MAX, HEAD_WITHIN_S
from sidecar.base.net.tls import TlsFiles, read_pem
from sidecar.base.records import Json
from sidecar.base.util.reloading import Reloading
from sidecar.relay import legacy
from sidecar.relay.front.asgi import Scope
from sidecar.relay.front.bindings.grpc.messages import CONVERSION_ERRORS, request_of, status_of, unencodable_error
from sidecar.relay.front.bindings.grpc.service import Service
from sidecar.relay.front.errors import error_of
from sidecar.relay.front.settings import FrontSettings

PING_LEAST_MS = 1000
PING_TIMEOUT_MS = 20_000
IDLE_MS = 300_000
"""A connection without calls is closed after this long. Clients reconnect by themselves."""


async def start_server(parts: tuple[Any, ...], settings: FrontSettings, address: str) -> grpc.aio.Server:
    """Starts a server and returns it.

    Args:
        parts: the constructor arguments of ``Service``.
        settings: limits.
        address: ``host:port``.

    Raises:
        RuntimeError: the address cannot be bound.
    """
    server = grpc.aio.server(options=_options(settings), maximum_concurrent_rpcs=settings.clients.connections)
    server.add_generic_rpc_handlers((Service(*parts).handler(), LegacyService(*parts).handler()))
    if settings.grpc_tls is None:
        server.add_insecure_port(address)
    else:
        server.add_secure_port(address, _credentials(settings.grpc_tls))
    await server.start()
    return server


def _credentials(files: TlsFiles) -> grpc.ServerCredentials:
    """Returns credentials that follow their files. The library asks for changes before each handshake."""

    def load() -> grpc.ServerCertificateConfiguration:
        key, chain, cas = read_pem(files)
        return grpc.ssl_server_certificate_configuration([(key, chain)], cas)

    loaded = Reloading(files.paths, load)
    served = loaded.current()

    def changed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal served
        before, served = served, loaded.current()
        return None if served is before else served

    return grpc.dynamic_ssl_server_credentials(served, changed, files.require_certificate)


def _options(settings: FrontSettings) -> list[tuple[str, int]]:
    ping_ms = max(PING_LEAST_MS, int(settings.keep_alive_s * 1000))
    return [
        ("grpc.so_reuseport", 0),
        ("grpc.max_receive_message_length", settings.request_bytes_max),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_metadata_size", HEAD_BYTES_MAX),
        ("grpc.absolute_max_metadata_size", HEAD_BYTES_MAX),
        ("grpc.max_allowed_incoming_connections", settings.clients.connections),
        ("grpc.server_handshake_timeout_ms", int(HEAD_WITHIN_S * 1000)),
        ("grpc.max_connection_idle_ms", IDLE_MS),
        # Otherwise each call's window grows to megabytes, which a client may fill before the call is admitted.
        ("grpc.http2.bdp_probe", 0),
        # Server pings detect dead clients and show proxies that a call is alive.
        ("grpc.keepalive_time_ms", ping_ms),
        ("grpc.keepalive_timeout_ms", PING_TIMEOUT_MS),
        ("grpc.http2.max_pings_without_data", 0),
        # Client pings are unrestricted, because a stream may be silent for hours.
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.min_ping_interval_without_data_ms", PING_LEAST_MS),
        ("grpc.http2.max_ping_strikes", 0),
    ]


class LegacyService(Service):
    """The gRPC service for A2A 0.3 clients.

    ``sidecar.relay.legacy`` converts the messages, as it does for the other 0.3 bindings.
    """

    version = V03
    service = a2a_v0_3_pb2.DESCRIPTOR.services_by_name["A2AService"]
    calls = names.CALLS

    async def _params(self, name: str, request: bytes) -> Json:
        if "GRPC" not in self._cards.legacy:
            raise A2AFault("VersionNotSupported", "The agent offers gRPC only for A2A 1.0.")
        await legacy.prepare()
        from sidecar.relay.legacy import requests  # noqa: PLC0415 - the SDK

        return await legacy.convert(len(request), requests.of_grpc, name, request_of(self.service, name, request))

    async def _message(self, operation: Operation, text: bytes) -> Message:
        from sidecar.relay.legacy import results  # noqa: PLC0415 - the SDK

        try:
            return await legacy.convert(len(text), results.for_grpc, operation.name, text)
        except CONVERSION_ERRORS as error:
            raise unencodable_error(error) from error

    def _refusal(self, error: Exception) -> GrpcStatus:
        """Encodes an error as 0.3 servers do: its name in the text, and no details."""
        code, text, _ = status_of(error)
        return GrpcStatus(code, f"{name_of(error_of(error)['code'])}Error: {text}", ())

    async def _card(self, scope: Scope, params: Json) -> bytes:
        """Returns the extended card if there is one, else the public card. 0.3 has one method for both."""
        public: Any = jsontext.parse(self._cards.text)
        capabilities: Any = public.get("capabilities") or {}
        if not (public.get("supportsAuthenticatedExtendedCard") or capabilities.get("extendedAgentCard")):
            return await self._plain_card(scope)
        if "JSONRPC" in self._cards.legacy:
            return await self._extended_card(scope, "agent/getAuthenticatedExtendedCard", params, V03)
        return await self._extended_card(scope, "GetExtendedAgentCard", params, V10)
