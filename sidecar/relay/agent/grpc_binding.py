"""The gRPC implementation of ``binding.Binding``, imported only for an agent that needs it.

It checks the connection before each call, so that a request that was never sent is distinct from one whose outcome
is unknown. The reconnect backoff is short and fixed, because the library's growing default would be slow to notice
a restarted agent.
"""

from __future__ import annotations

import asyncio
import os
import re
import secrets
import socket
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import grpc.aio
from a2a.types import a2a_pb2, a2a_pb2_grpc
from a2a.utils.grpc_status import status_from_call
from google.protobuf import json_format, message_factory
from google.protobuf.message import DecodeError
from grpc import ChannelConnectivity, StatusCode

from bridge.a2a.protocol.dialect import V10
from bridge.a2a.protocol.faults import error_object, error_of_status
from bridge.a2a.protocol.lenient import Layout, read_events
from sidecar.base.config.options import is_loopback
from sidecar.base.net.tls import certificates
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.resources.limits import SizeLimits
from sidecar.base.responses import AgentResponse, TaskHeaders
from sidecar.base.util.background import cancel_and_wait, fair_timeout, spawn
from sidecar.host.agent_side.namespace import forward_forever
from sidecar.relay.agent.address import CardView
from sidecar.relay.agent.binding import RunEndCallback
from sidecar.relay.agent.client import AgentHttpClient
from sidecar.relay.agent.headers import response_headers
from sidecar.relay.agent.responses import task_or_message
from sidecar.relay.agent.stream import Run

RECONNECT_MS, RETRIES_S = 100, 2.0
_SERVICE = a2a_pb2.DESCRIPTOR.services_by_name["A2AService"]
_CONVERSION_ERRORS = (json_format.Error, ValueError, TypeError, OverflowError, RecursionError)
_KEY = re.compile(r"(?!grpc-)[0-9a-z_.-]+(?<!-bin)\Z")
_TEXT = re.compile(r"[\x20-\x7e]*\Z")
#: grpcio's message when it rejects an oversized answer. That error does not come from the agent.
_TOO_LARGE = re.compile(r"(?i)received message larger than max")
_EMPTY = RunEnd(EndKind.CLEAN, "the agent's stream had no event", empty=True)
#: Headers of HTTP with JSON that are not sent as metadata; grpcio sets its own.
_HTTP_ONLY_HEADERS = frozenset({"accept", "accept-encoding", "content-type", "user-agent"})
#: The HTTP status for a gRPC failure that has no A2A details.
_HTTP = {
    StatusCode.UNAUTHENTICATED: 401,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.UNIMPLEMENTED: 501,
}
_BROKEN = frozenset({StatusCode.UNAVAILABLE, StatusCode.CANCELLED, StatusCode.DEADLINE_EXCEEDED})


class GrpcBinding:
    """A2A 1.0 over gRPC, with TLS if the agent's configured address is https.

    Args:
        http: supplies the agent's address, limits, timeouts and headers.
        view: the chosen interface of the card.
    """

    def __init__(self, http: AgentHttpClient, view: CardView) -> None:
        self._http, self._view = http, view
        self._target = http.address.host_with_port_of(view.interface.url)
        options: list[tuple[str, object]] = [
            ("grpc.max_receive_message_length", http.settings.answer_bytes_max),
            ("grpc.max_send_message_length", -1),
            ("grpc.enable_retries", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.initial_reconnect_backoff_ms", RECONNECT_MS),
            ("grpc.max_reconnect_backoff_ms", RECONNECT_MS),
        ]
        target, self._forwarder = self._target, None
        if http.settings.namespace() is not None:  # grpcio makes its own sockets, so it gets a forwarder
            name = f"dhp-grpc-{secrets.token_hex(8)}"
            listener = socket.create_server(f"\0{name}", family=socket.AF_UNIX)
            target, self._forwarder = f"unix-abstract:{name}", spawn(forward_forever(listener, self._connect))
            options.append(("grpc.default_authority", self._target))
        if self._forwarder or is_loopback(self._target.rpartition(":")[0]):
            options.append(("grpc.enable_http_proxy", 0))
        if http.address.origin.startswith("https:"):
            credentials = grpc.ssl_channel_credentials(_ca_certificates(http.settings.tls.ca))
            self._channel = grpc.aio.secure_channel(target, credentials, options=options)
        else:
            self._channel = grpc.aio.insecure_channel(target, options=options)
        self._stub: Any = a2a_pb2_grpc.A2AServiceStub(self._channel)  # type: ignore[no-untyped-call]

    async def _connect(self, client: socket.socket) -> socket.socket:
        """Connects in the agent's namespace, for this process only."""
        pid = memoryview(client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)).cast("i")[0]
        if pid != os.getpid() or (namespace := self._http.settings.namespace()) is None:
            raise ConnectionRefusedError
        host, _, port = self._target.rpartition(":")
        lookup = asyncio.get_running_loop().getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
        return await namespace.connect_to_agent(await lookup)

    async def call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Makes a unary gRPC call and returns its result as JSON, or a ``RunEnd`` if it failed."""
        call = await self._start_call(operation, params, headers)
        if isinstance(call, RunEnd):
            return call
        try:
            answer = _json(await call)
        except grpc.aio.AioRpcError as error:
            return _failure(error, self._http.settings.sizes)
        about_task = operation in ("SendMessage", "GetTask", "CancelTask")
        return task_or_message(answer, Layout.V10) if about_task and not isinstance(answer, RunEnd) else answer

    def stream(self, operation: str, params: Json, headers: Mapping[str, str], on_end: RunEndCallback) -> GrpcRun:
        """Starts a server-streaming gRPC call."""
        return GrpcRun(partial(self._start_call, operation, params, headers), self._http.settings.sizes, on_end)

    async def is_reachable(self) -> bool:
        """Returns whether the channel connects. Once it has, a failed call may have reached the agent."""
        state = self._channel.get_state(try_to_connect=True)
        # A channel that has failed keeps that state through its further failures, so it would never change.
        has_failed = state is ChannelConnectivity.TRANSIENT_FAILURE
        with suppress(TimeoutError):
            async with fair_timeout(RETRIES_S if has_failed else self._http.connect_limit_s()):
                while state is not ChannelConnectivity.READY:
                    await self._channel.wait_for_state_change(state)
                    state = self._channel.get_state(try_to_connect=True)
                    if state is ChannelConnectivity.TRANSIENT_FAILURE:
                        break
        return state is ChannelConnectivity.READY

    async def close(self) -> None:
        """Closes the gRPC channel."""
        await self._channel.close()
        if self._forwarder is not None:
            await cancel_and_wait(self._forwarder)

    async def _start_call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Any:
        """Starts a call and returns it, or a ``RunEnd`` if it could not be sent."""
        kind = message_factory.GetMessageClass(_SERVICE.methods_by_name[operation].input_type)
        try:
            request = json_format.ParseDict(params, kind(), ignore_unknown_fields=True)
        except _CONVERSION_ERRORS as error:
            message = f"The agent supports only gRPC, which cannot carry this request: {error}"
            return RunEnd(EndKind.RPC_FAILURE, message, error=error_object("InvalidParams", message))
        if not await self.is_reachable():
            return RunEnd(EndKind.REFUSED, f"no connection to {self._target}")
        metadata = [
            (name, value)
            for key, value in self._http.headers(self._view, headers, V10).items()
            if (name := key.lower()) not in _HTTP_ONLY_HEADERS and _KEY.match(name) and _TEXT.match(value)
        ]
        call = getattr(self._stub, operation)(request, metadata=metadata)
        if isinstance(headers, TaskHeaders):
            try:
                response = _response(200, await call.initial_metadata())
            except asyncio.CancelledError:
                call.cancel()
                raise
            headers.received(response, to_message=operation.startswith("Send"))
        return call


class GrpcRun(Run):
    """A server-streaming call.

    Args:
        opening: starts the call and returns it, or a ``RunEnd``.
    """

    def __init__(self, opening: Callable[[], Awaitable[Any]], sizes: SizeLimits, on_end: RunEndCallback) -> None:
        self._sizes = sizes
        self._call: Any = None
        super().__init__(self._await_open(opening), on_end)

    async def _await_open(self, opening: Callable[[], Awaitable[Any]]) -> RunEnd | None:
        opened = await opening()
        if isinstance(opened, RunEnd):
            return opened
        self._call = opened
        return None

    async def _receive(self) -> AsyncGenerator[list[Json]]:
        failed = await self._wait(self._pending)
        if failed is not None:
            self._ended = failed
            return
        end, reservation = _EMPTY, memory.current()
        try:
            while (message := await self._next(self._call.read())) is not grpc.aio.EOF:
                size = message.ByteSize()
                if size > self._sizes.event and not message.HasField("task"):
                    self._ended = RunEnd(EndKind.TOO_LARGE, self._sizes.event_excess)
                    return
                await reservation.grow(memory.REQUEST_COPIES * size)
                event = _json(message)
                if isinstance(event, RunEnd):
                    self._ended = event
                    return
                if events := read_events(event):
                    end = RunEnd(EndKind.CLEAN)
                    yield events
                elif end is _EMPTY:
                    end = RunEnd(EndKind.MALFORMED, "the answer is not a StreamResponse")
                del message, event, events  # they may be large, and the next one may be hours away
                reservation.release()
        except grpc.aio.AioRpcError as error:
            self._ended = _failure(error, self._sizes)
        else:
            self._ended = end

    def _abandon(self) -> None:
        super()._abandon()
        if self._call is not None:
            self._call.cancel()


def _ca_certificates(ca_file: str) -> bytes | None:
    """Returns the CA certificates that HTTP uses too, or None for the library's defaults."""
    if ca_file:
        return certificates(ca_file)
    file = ssl.get_default_verify_paths().cafile
    return Path(file).read_bytes() if file else None


def _failure(error: grpc.aio.AioRpcError, sizes: SizeLimits) -> RunEnd:
    end = run_end_for_grpc_error(error)
    return RunEnd(end.kind, sizes.task_excess) if end.kind is EndKind.TOO_LARGE else end


def run_end_for_grpc_error(error: grpc.aio.AioRpcError) -> RunEnd:
    """Returns the ``RunEnd`` for a call that raised ``error``."""
    code, text = error.code(), error.details() or ""
    detail = f"{code.name}: {text}"
    if code in _BROKEN:
        return RunEnd(EndKind.BROKEN, detail)
    if code is StatusCode.RESOURCE_EXHAUSTED and _TOO_LARGE.search(text):
        return RunEnd(EndKind.TOO_LARGE, text)
    try:
        status = status_from_call(error)
        details = json_format.MessageToDict(status)["details"] if status is not None else []
    except (*_CONVERSION_ERRORS, KeyError, DecodeError):
        details = []  # the code and the text are enough
    if refusal := error_of_status(code.name, text, details):
        return RunEnd(EndKind.RPC_FAILURE, detail, error=refusal)
    response = _response(
        _HTTP.get(code, 500), (*(error.initial_metadata() or ()), *(error.trailing_metadata() or ()))
    )
    return RunEnd(EndKind.HTTP_FAILURE, detail, response.status, response=response)


def _response(status: int, metadata: Any) -> AgentResponse:
    """Converts a call's text metadata to the headers of an HTTP response."""
    pairs = ((name.encode(), value.encode()) for name, value in metadata or () if _KEY.match(name))
    return AgentResponse(status, response_headers(pairs, ""))


def _json(message: Any) -> Json | RunEnd:
    try:
        found: Json = json_format.MessageToDict(message)
    except _CONVERSION_ERRORS as error:
        return RunEnd(EndKind.MALFORMED, f"the answer cannot be read as JSON: {error}")
    return found
