"""The HTTP implementation of ``binding.Binding``.

It sends a request and reads the answer, whole or as a stream. A ``WireFormat`` supplies the encoding for the
binding and version.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import aiohttp

from sidecar.agent.address import CardView
from sidecar.agent.binding import Binding, RunEndCallback
from sidecar.agent.client import AgentHttpClient, read_body
from sidecar.agent.dialects import WireFormat, run_decoder
from sidecar.agent.headers import response_headers
from sidecar.agent.responses import FAULTS, decode, run_end_for_error
from sidecar.agent.stream import StreamRun
from sidecar.ports import RunEnd
from sidecar.records import Json
from sidecar.resources import memory
from sidecar.responses import AgentResponse, TaskHeaders


class HttpBinding(Binding):
    """Calls the agent over JSON-RPC or HTTP+JSON.

    Args:
        http: the connections to the agent; this binding does not own them.
        view: the chosen interface of the card.
        wire_format: the encoding for that interface's binding and version.
    """

    def __init__(self, http: AgentHttpClient, view: CardView, wire_format: WireFormat) -> None:
        self._http, self._view, self._wire_format = http, view, wire_format

    async def call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a unary HTTP request and returns its result, or a ``RunEnd`` if it failed."""
        try:
            response = await self._send(operation, params, headers)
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
        opening = self._send(operation, params, headers)
        return StreamRun(opening, self._wire_format, self._http.settings.sizes, on_end, self._http.pacer)

    async def _send(self, operation: str, params: Json, headers: Mapping[str, str]) -> aiohttp.ClientResponse:
        """Sends a request and returns when the response headers arrive. Raises ``FAULTS``."""
        request = self._wire_format.request(operation, params)
        response = await self._http.send(self._view, request, headers, self._wire_format.version)
        if isinstance(headers, TaskHeaders):
            headers_out = response_headers(response.raw_headers, self._http.address.origin)
            headers.received(AgentResponse(response.status, headers_out), to_message=operation.startswith("Send"))
        return response
