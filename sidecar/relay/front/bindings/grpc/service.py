"""The eleven A2A operations as methods of the gRPC service.

Each call is converted to the form of the HTTP bindings (metadata to headers, the message to JSON-RPC parameters)
and then handled by the same code. A client's deadline or disconnect cancels only its own wait, never the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from operator import methodcaller
from typing import Any, TypeVar
from urllib.parse import unquote, urlsplit

import grpc
from a2a.utils.grpc_status import GrpcStatus
from google.protobuf.message import Message
from grpc.aio import ServicerContext

from bridge import jsontext
from bridge.a2a.protocol.dialect import OPERATIONS, V03, V10, VERSION_HEADER, Operation
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.shapes import normalise_request
from sidecar.base.errors import RpcError
from sidecar.base.net.tls import grpc_client_certificate
from sidecar.base.ports import Observer
from sidecar.base.records import AcceptedMessage, Json
from sidecar.base.resources import memory
from sidecar.base.telemetry.requests import request_notes
from sidecar.relay.front.admission import Admission
from sidecar.relay.front.asgi import JSON, Scope, end_to_end, header, metadata_of
from sidecar.relay.front.bindings.grpc.flow import ClientTooSlow, MessageFlow
from sidecar.relay.front.bindings.grpc.messages import SERVICE, answer_type, message_of, params_of, status_of
from sidecar.relay.front.card import CardCache
from sidecar.relay.front.errors import is_final_error, response_of, unusable_card_error
from sidecar.relay.front.keepalive import Outcome, ResponseTracker
from sidecar.relay.front.operations import Call, Operations
from sidecar.relay.front.request import call_of, check_version, extension_echo
from sidecar.relay.front.responses import DRAINED, marks
from sidecar.relay.front.settings import FrontSettings
from sidecar.relay.legacy import convert, event_of

T = TypeVar("T")
Method = Callable[[object, ServicerContext], Awaitable[None]]
VERSION = VERSION_HEADER.lower().encode()
KEEPALIVE_S = 3600.0
"""Silent calls need no keep-alive messages, because HTTP/2 has its own pings; see ``server``."""


class Service:
    """The A2A gRPC service in one protocol version.

    Args:
        admission: authenticates and counts calls.
        response_tracker: tracks the front's long-running responses.
        cards: serves GetExtendedAgentCard.
        settings: supplies the public URL.

    Attributes:
        calls: maps each method to its operation.
    """

    version = V10
    service = SERVICE
    calls: Mapping[str, str] = {name: name for name in OPERATIONS}

    def __init__(
        self,
        operations: Operations,
        admission: Admission,
        response_tracker: ResponseTracker,
        cards: CardCache,
        settings: FrontSettings,
        observer: Observer,
    ) -> None:
        self._operations = operations
        self._admission = admission
        self._response_tracker = response_tracker
        self._cards = cards
        self._prefix = urlsplit(settings.public_url).path.rstrip("/")
        self._observer = observer
        self._tracing, self._address = settings.tracing, (settings.grpc_host, settings.grpc_port)
        self._flow = MessageFlow(settings)

    def handler(self) -> grpc.GenericRpcHandler:
        """Returns the handler. Methods parse their own requests: grpcio would call bad input a server error."""
        # On the wire a single message is a stream of one. As streams, they are read and written when we choose.
        methods = {
            name: grpc.stream_stream_rpc_method_handler(
                self._method(name, OPERATIONS[each]), response_serializer=methodcaller("SerializeToString")
            )
            for name, each in self.calls.items()
        }
        return grpc.method_handlers_generic_handler(self.service.full_name, methods)

    async def _params(self, name: str, request: bytes) -> Json:
        """Converts a request for the gRPC method ``name`` to A2A 1.0 parameters."""
        return normalise_request(name, await convert(len(request), params_of, name, request))

    async def _message(self, operation: Operation, text: bytes) -> Message:
        """Converts a result or an event to the operation's response message."""
        return await convert(len(text), message_of, text, answer_type(operation.name))

    def _refusal(self, error: Exception) -> GrpcStatus:
        return status_of(error)

    def _method(self, name: str, operation: Operation) -> Method:

        async def answer(context: ServicerContext) -> Message | None:
            scope = scope_of(context)
            await self._admission.admit(scope)
            if header(scope, VERSION):
                check_version(scope, self.version)
            request = await self._flow.read(context, self.service.methods_by_name[name].input_type)
            params = await self._params(name, request)
            if operation.kind == "card":
                return await self._message(operation, await self._card(scope, params))
            call = call_of(scope, params, len(request), self._cards.tenant("GRPC"), self.version)
            del request  # it may be large, and the call may take long
            return await self._answer(operation, call, context)

        async def method(_requests: object, context: ServicerContext) -> None:
            self._observer.count("front.requests", method=operation.name)
            request_notes().on_method(operation.name)
            try:
                with memory.Reservation():
                    if (message := await answer(context)) is not None:
                        await self._flow.write(context, message)
            except grpc.aio.InternalError:  # a write after a disconnect fails before the call is cancelled
                return
            except ClientTooSlow as error:
                error.__traceback__ = error.__context__ = None  # they hold the message
                await self._flow.drop(context, str(error))
            except Exception as error:
                self._observer.count("front.errors", kind=type(error).__name__)
                request_notes().on_error(error)
                code, text, details = self._refusal(error)
                agent = response_of(error)
                await context.abort(code, text, (*details, *metadata_of(agent.headers if agent else ())))
                raise  # not reached: abort raises

        async def traced(requests: object, context: ServicerContext) -> None:
            assert self._tracing is not None
            with self._tracing.request(header(scope_of(context), b"traceparent"), self._address):
                await method(requests, context)

        return method if self._tracing is None else traced

    async def _answer(self, operation: Operation, call: Call, context: ServicerContext) -> Message | None:
        """Handles a call. Returns the response of a unary one, and writes those of a streaming one."""
        call, journal = await self._operations.locate(operation, call)
        operations = await self._operations.for_request(operation, call, journal)
        if operation.streaming:
            with call.quota.stream():
                return await self._run_cancellable(
                    "front.streams", self._work(operations, operation, call, context)
                )
        if metadata := self._initial_metadata(operations, call):
            await context.send_initial_metadata(metadata)
        if unary := operations.unary.get(operation.name):
            return await self._message(operation, await unary(call))
        return await self._run_cancellable("front.answers", self._work(operations, operation, call, context))

    async def _work(
        self, operations: Operations, operation: Operation, call: Call, context: ServicerContext
    ) -> Message | None:
        """Runs a streaming or blocking call. A message counts as answered once its client has the outcome."""
        sent = await operations.send(call, unary=not operation.streaming) if operation.kind == "send" else None
        answer = None
        try:
            if operation.streaming:
                await context.send_initial_metadata(self._initial_metadata(operations, call))
                async for batch in operations.events(sent, call):
                    for frame in batch:
                        event = event_of(frame) if self.version == V03 else frame.event
                        await self._flow.write(context, await self._message(operation, event))
            else:
                answer = await self._message(operation, await operations.result(sent, call))
            context.set_trailing_metadata(metadata_of(call.response_headers.relayed))
        except Exception as error:
            if sent is not None and is_final_error(error):
                context.add_done_callback(partial(_mark_answered, operations, sent))
            raise
        if sent is not None:
            context.add_done_callback(partial(_mark_answered, operations, sent))
        return answer

    async def _run_cancellable(self, name: str, work: Awaitable[T]) -> T:
        """Runs long work, which is cancelled when the client's call ends or the front drains."""
        found: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def working() -> None:
            try:
                found.set_result(await work)
            except grpc.aio.InternalError:  # a write after a disconnect fails before the call is cancelled
                raise asyncio.CancelledError from None

        outcome = Outcome.DONE
        try:
            outcome = await self._response_tracker.run_watched(working(), _never_receive, _keepalive_s)
        except asyncio.CancelledError:
            outcome = Outcome.CLIENT_LEFT
            raise
        finally:
            self._observer.count(name, outcome=outcome.value)
        if outcome is Outcome.DRAINED:
            raise DRAINED
        return found.result()

    def _initial_metadata(self, operations: Operations, call: Call) -> tuple[tuple[str, str], ...]:
        """Returns the initial metadata: the extension's confirmation, and the stale and unjournalled flags."""
        pairs = (*extension_echo(call), *marks(operations, self._observer))
        return tuple((name.decode(), value.decode()) for name, value in pairs)

    async def _card(self, scope: Scope, params: Json) -> bytes:
        """Returns the extended card, fetched through the link if the agent has no JSON-RPC 1.0."""
        translated = await self._cards.fetch_translated(scope, "JSONRPC", params.get("tenant", ""))
        if translated is not None:
            return translated
        return await self._extended_card(scope, "GetExtendedAgentCard", params, V10)

    async def _plain_card(self, scope: Scope) -> bytes:
        """Returns the public card, if the agent shows it to this caller."""
        headers = [(name.encode(), value.encode()) for name, value in end_to_end(scope).items()]
        return await self._cards.card_for_caller({**scope, "headers": headers}, _never_receive)

    async def _extended_card(self, scope: Scope, method: str, params: Json, version: str) -> bytes:
        """Fetches the extended card over JSON-RPC with the caller's headers, so that the agent authorizes it."""
        places = self._cards.paths
        if places is None or not places.rpc_paths:
            raise A2AFault(
                "UnsupportedOperation",
                "The agent offers no JSON-RPC interface, which is needed to fetch its card.",
            )
        path = self._prefix + (places.rpc_paths[0] or "/")
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        body = jsontext.write(request)
        headers = [(name.encode(), value.encode()) for name, value in end_to_end(scope).items()]
        headers += [(VERSION, version.encode()), (b"content-type", b"application/json")]
        headers.append((b"content-length", b"%d" % len(body)))
        agent_scope = {**scope, "path": path, "raw_path": path.encode(), "headers": headers}
        answer, value = await self._cards.proxy_extended_card(agent_scope, _never_receive, body)
        if isinstance(value, dict) and isinstance(value.get("result"), dict):
            return self._cards.rewritten(value["result"], scope)
        error = value.get("error") if isinstance(value, dict) else None
        if not isinstance(error, dict) or type(error.get("code")) is not int:
            raise unusable_card_error(answer.status)
        rpc_error = RpcError(error["code"], str(error.get("message", "")), error.get("data"))
        raise rpc_error.with_response(answer if answer.status >= 400 else None)


def _mark_answered(operations: Operations, sent: AcceptedMessage, context: ServicerContext) -> None:
    if context.done():  # neither cancelled nor past its deadline
        operations.answered(sent)


def scope_of(context: ServicerContext) -> Scope:
    """Converts a call's metadata to an ASGI scope. Binary metadata is dropped, since A2A does not use it."""
    metadata = context.invocation_metadata() or ()
    headers = [(name.encode(), value.encode()) for name, value in metadata if isinstance(value, str)]
    address = unquote(context.peer()).partition(":")[2].rpartition(":")[0].strip("[]")  # of ipv6:[::1]:50000
    certificate = grpc_client_certificate(context)
    return {
        "type": "http",
        "method": "POST",
        "query_string": b"",
        "headers": [*headers, JSON],  # the agent gets the message as JSON
        "client": (address, 0),
        "extensions": {"tls": {"client_cert_chain": [certificate] if certificate else []}},
    }


async def _never_receive() -> Any:
    """An ASGI receive that never returns: grpcio reports a disconnect by cancelling the call."""
    await asyncio.get_running_loop().create_future()


async def _keepalive_s() -> float:
    return KEEPALIVE_S
