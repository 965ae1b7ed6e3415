"""The HTTP implementation of ``binding.Binding``.

It sends a request and reads the answer, whole or as a stream. A ``WireFormat`` supplies the encoding for the
binding and version.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import aiohttp

from bridge.a2a.protocol.faults import ERRORS
from sidecar.base.ports import RunEnd
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.responses import AgentResponse, TaskHeaders
from sidecar.relay.agent.address import CardView
from sidecar.relay.agent.binding import Binding, RunEndCallback
from sidecar.relay.agent.client import AgentHttpClient, read_body
from sidecar.relay.agent.dialects import ABOUT_A_TASK, RPC_STYLES, JsonRpc, RpcStyle, WireFormat, run_decoder
from sidecar.relay.agent.headers import response_headers
from sidecar.relay.agent.responses import FAULTS, decode, is_malformed, run_end_for_error
from sidecar.relay.agent.stream import StreamRun

_UNDERSTOOD = [ERRORS[each].jsonrpc for each in ("TaskNotFound", "TaskNotCancelable", "MethodNotFound")]


class HttpBinding(Binding):
    """Calls the agent over JSON-RPC or HTTP+JSON.

    Args:
        http: the connections to the agent; this binding does not own them.
        view: the chosen interface of the card.
        wire_format: the encoding for that interface's binding and version.
        style: to try instead of the one that the agent has accepted last.
    """

    def __init__(
        self, http: AgentHttpClient, view: CardView, wire_format: WireFormat, style: RpcStyle | None = None
    ) -> None:
        self._http, self._view, self._wire_format, self._style = http, view, wire_format, style

    async def call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a unary HTTP request and returns its result, or a ``RunEnd`` if it failed.

        A read or a cancel is safe to repeat. So if the agent finds it malformed, the other styles are tried.
        """
        used = self._style or self._http.style
        first = await self._call(operation, params, headers, used)
        if operation not in ABOUT_A_TASK or not isinstance(self._wire_format, JsonRpc):
            return first
        for style in (each for each in RPC_STYLES if each != used and is_malformed(first)):
            answer = await self._call(operation, params, headers, style)
            if not isinstance(answer, RunEnd) or (answer.error or {}).get("code") in _UNDERSTOOD:
                self._http.style = style
                return answer
            if answer.refuses_caller or answer.busy:
                return answer
        return first

    async def _call(
        self, operation: str, params: Json, headers: Mapping[str, str], style: RpcStyle
    ) -> Json | RunEnd:
        try:
            response = await self._send(operation, params, headers, style)
        except FAULTS as fault:
            return run_end_for_error(fault)
        reservation = memory.current()
        reserved = reservation.size
        try:
            body = await read_body(response, self._http.settings.answer_bytes_max, self._wire_format.refusal)
            if isinstance(body, RunEnd):
                return body
            return await run_decoder(partial(self._wire_format.answer, operation), decode(body), len(body))
        finally:
            reservation.release(keep=reserved)
            response.close()  # a fully read answer leaves its connection to the pool

    def stream(
        self, operation: str, params: Json, headers: Mapping[str, str], on_end: RunEndCallback
    ) -> StreamRun:
        """Starts an HTTP request whose response is a stream of events."""
        opening = self._send(operation, params, headers, self._style or self._http.style)
        return StreamRun(opening, self._wire_format, self._http.settings.sizes, on_end, self._http.pacer)

    async def _send(
        self, operation: str, params: Json, headers: Mapping[str, str], style: RpcStyle
    ) -> aiohttp.ClientResponse:
        """Sends a request and returns when the response headers arrive. Raises ``FAULTS``."""
        request = self._wire_format.request(operation, params, style)
        response = await self._http.send(self._view, request, headers, self._wire_format.version)
        if isinstance(headers, TaskHeaders):
            headers_out = response_headers(response.raw_headers, self._http.address.origin)
            headers.received(AgentResponse(response.status, headers_out), to_message=operation.startswith("Send"))
        return response
