"""The HTTP dialects in which an agent is called: one for each binding and version of A2A."""

from __future__ import annotations

import asyncio
import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote
from uuid import uuid4

from bridge.a2a.protocol import legacy as names
from bridge.a2a.protocol.dialect import EXTRAS, OPERATIONS, V03, V10
from bridge.a2a.protocol.faults import error_of_body
from bridge.a2a.protocol.interfaces import Interface
from bridge.a2a.protocol.lenient import Layout
from bridge.jsontext import write
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.relay import legacy
from sidecar.relay.agent.responses import (
    UnsupportedRequest,
    parse_events,
    rpc_error,
    rpc_result,
    run_end_for_refusal,
    task_or_message,
)

# -----------------------------------------------------------------------------------------------------------------
# Encoding of A2A requests and decoding of answers over HTTP, with one ``WireFormat`` per binding and version.
#
# A ``WireFormat`` does no I/O, so the code that sends requests is the same for all of them.


CARD = "GetExtendedAgentCard"
"""The operation whose answer is a card rather than a Task or Message."""

_RECEIVERS = "ListTaskPushNotificationConfigs"
_AS_WRITTEN = frozenset({CARD, _RECEIVERS, "ListTasks"})

LARGE_BYTES = 1 << 20

Source = TypeVar("Source")
Target = TypeVar("Target")


class RpcStyle(NamedTuple):
    """What a JSON-RPC server demands beyond the standard.

    Attributes:
        numeric_ids: a request's id is a number instead of a UUID, which the SDKs' clients send.
        names_task_id: a request about a task also has its id as ``taskId``.
    """

    numeric_ids: bool = False
    names_task_id: bool = False


STANDARD = RpcStyle()
RPC_STYLES = (STANDARD, RpcStyle(numeric_ids=True), RpcStyle(names_task_id=True), RpcStyle(True, True))
ABOUT_A_TASK = frozenset({"GetTask", "CancelTask", "SubscribeToTask"})


class Request(NamedTuple):
    """An encoded request.

    Attributes:
        verbs: the HTTP methods to try in order; the next is used if the server does not allow one.
        path: the path below the interface's path; "" for the interface itself.
        body: JSON text, or None.
    """

    verbs: tuple[str, ...]
    path: str
    body: bytes | None


class WireFormat(ABC):
    """The encoding of one binding in one version.

    Attributes:
        version: the A2A version that is sent to the agent.
        layout: the layout of the agent's JSON.
    """

    version = V10
    layout = Layout.V10

    @abstractmethod
    def request(self, operation: str, params: Json, style: RpcStyle = STANDARD) -> Request:
        """Encodes an A2A 1.0 operation for this binding."""

    @abstractmethod
    def answer(self, operation: str, value: Any) -> Json | RunEnd:
        """Decodes a unary answer to a Task or ``{"message": …}`` in 1.0 JSON, or to a ``RunEnd``.

        A card or a list stays as the agent wrote it.

        Args:
            operation: the operation's name.
            value: the result of ``decode``: a JSON value, or a ``RunEnd`` if the answer is not JSON.
        """

    @abstractmethod
    def refusal(self, status: int, value: Any) -> RunEnd | None:
        """Returns the A2A error in an answer with a failure status, or None if it holds none."""

    def events(self, payload: bytes) -> tuple[list[Json], RunEnd | None]:
        """Decodes a stream's frame to events in 1.0 JSON, or to a ``RunEnd`` if it is an error."""
        return parse_events(payload, self.layout)


async def run_decoder(meaning: Callable[[Source], Target], params: Source, size: int) -> Target:
    """Calls a ``WireFormat`` method on an answer of ``size`` bytes, in a thread if the answer is large."""
    return meaning(params) if size <= LARGE_BYTES else await asyncio.to_thread(meaning, params)


def path_of(template: str, params: Json) -> str:
    """Returns an operation's HTTP+JSON path."""
    return template.format_map({name: quote(str(params.get(name)), safe="") for name in ("id", "taskId")})


class JsonRpc(WireFormat):
    """JSON-RPC of A2A 1.0."""

    _ids = itertools.count(1)

    def request(self, operation: str, params: Json, style: RpcStyle = STANDARD) -> Request:
        """Encodes a POST to the interface's own path."""
        request = self._method_and_params(operation, params)
        if style.names_task_id and operation in ABOUT_A_TASK:
            request["params"] = {**request["params"], "taskId": params["id"]}
        id_ = next(self._ids) if style.numeric_ids else str(uuid4())
        return Request(("POST",), "", write({"jsonrpc": "2.0", "id": id_, **request}))

    def _method_and_params(self, operation: str, params: Json) -> Json:
        return {"method": operation, "params": _standard(params)}

    def answer(self, operation: str, value: Any) -> Json | RunEnd:
        """Decodes the ``result`` member. A Task or Message may lack the envelope."""
        if operation == _RECEIVERS and isinstance(value, dict) and isinstance(value.get("result"), list):
            return {"configs": value["result"]}  # 0.3 sends a bare list
        is_task = operation not in _AS_WRITTEN
        bare = is_task and isinstance(value, dict) and not value.keys() & {"result", "error"}
        found: Json | RunEnd = value if bare else rpc_result(value)
        return task_or_message(found, self.layout) if is_task and not isinstance(found, RunEnd) else found

    def refusal(self, status: int, value: Any) -> RunEnd | None:  # noqa: ARG002 - the body says more
        """Returns the error in the body. Some servers send JSON-RPC errors with a status other than 200."""
        if not isinstance(value, dict):
            return None
        # Without the envelope it may be a proxy's or a framework's own error, which keeps its own code.
        error = rpc_error(value) if "jsonrpc" in value else value.get("error")
        return run_end_for_refusal(error) if isinstance(error, dict) else None


class HttpJson(WireFormat):
    """HTTP+JSON of A2A 1.0 (§11)."""

    def request(self, operation: str, params: Json, style: RpcStyle = STANDARD) -> Request:  # noqa: ARG002
        """Encodes the operation's path, below the tenant's. A GET has no body."""
        row = OPERATIONS[operation]
        tenant = f"/{quote(params['tenant'], safe='')}" if params.get("tenant") else ""
        path = path_of(row.path, params)
        return Request(row.verbs, tenant + path, None if "GET" in row.verbs else write(_standard(params)))

    def answer(self, operation: str, value: Any) -> Json | RunEnd:
        """Decodes the body, which must be a JSON object. It may hold an error in place of a Task or Message."""
        if not isinstance(value, dict | RunEnd):
            return RunEnd(EndKind.MALFORMED, "the answer is not a JSON object")
        if isinstance(value, RunEnd) or operation in _AS_WRITTEN:
            return value
        error = self._error_in(value)
        return task_or_message(value, self.layout) if error is None else run_end_for_refusal(error)

    def refusal(self, status: int, value: Any) -> RunEnd | None:  # noqa: ARG002 - the body says more
        """Decodes the body as a ``google.rpc.Status``."""
        error = error_of_body(value)
        return replace(run_end_for_refusal(error), over_rest=True) if error is not None else None

    def events(self, payload: bytes) -> tuple[list[Json], RunEnd | None]:
        """Decodes a frame as a StreamResponse, or as a Status if the stream failed."""
        return parse_events(payload, self.layout, self._error_in)

    def _error_in(self, value: Json) -> Json | None:
        return error_of_body(value) or rpc_error(value) if "error" in value else None


# -----------------------------------------------------------------------------------------------------------------
# Selection of the ``WireFormat`` for a card's interface, and the wire formats of A2A 0.3.
#
# ``sidecar.relay.legacy`` converts the requests and ``bridge.a2a.protocol.lenient`` the answers. These formats add
# the envelopes and paths.


async def wire_format_for(interface: Interface) -> WireFormat:
    """Returns the wire format for an HTTP interface listed in ``address.SUPPORTED_INTERFACES``."""
    over_rpc = interface.binding.upper() == "JSONRPC"
    if interface.version != V03:
        return JsonRpc() if over_rpc else HttpJson()
    await legacy.prepare()
    return LegacyJsonRpc() if over_rpc else LegacyHttpJson()


class LegacyJsonRpc(JsonRpc):
    """JSON-RPC of A2A 0.3."""

    version = V03
    layout = Layout.V03_RPC

    def _method_and_params(self, operation: str, params: Json) -> Json:
        from sidecar.relay.legacy import agents  # noqa: PLC0415 - the SDK

        return _convert_request(agents.for_rpc, operation, params)


class LegacyHttpJson(HttpJson):
    """HTTP+JSON of A2A 0.3."""

    version = V03
    layout = Layout.V03_REST

    def request(self, operation: str, params: Json, style: RpcStyle = STANDARD) -> Request:  # noqa: ARG002
        """Encodes a request with the paths of 0.3, which have a prefix and no tenant."""
        from sidecar.relay.legacy import agents  # noqa: PLC0415 - the SDK

        row = _ROWS.get(operation)
        if row is None:
            raise UnsupportedRequest(f"The agent supports only HTTP+JSON of A2A 0.3, which has no {operation}")
        path = path_of(row.path, params)
        body = write(_convert_request(agents.for_rest, params)) if row.kind == "send" else None
        return Request(row.verbs, path, body)

    def refusal(self, status: int, value: Any) -> RunEnd | None:
        """Decodes an error from its message and HTTP status, or from a Status as in 1.0."""
        error = names.error_of_answer(status, value)
        return replace(run_end_for_refusal(error), over_rest=True) if error is not None else None

    def _error_in(self, value: Json) -> Json | None:
        if isinstance(value.get("message"), str) and "status" not in value:
            return names.error_of_answer(500, value)
        return super()._error_in(value)


_ROWS = {each.name: each for each in names.PATHS}


def _convert_request(convert: Callable[..., Json], *params: Any) -> Json:
    try:
        return convert(*params)
    except ValueError as fault:
        raise UnsupportedRequest(
            f"The agent supports only A2A 0.3, which cannot carry this request: {fault}"
        ) from fault


def _standard(params: Json) -> Json:
    return {name: value for name, value in params.items() if name != EXTRAS} if EXTRAS in params else params
