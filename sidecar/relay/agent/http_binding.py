"""The HTTP implementation of ``binding.Binding``.

It sends a request and reads the answer, whole or as a stream. A ``WireFormat`` supplies the encoding for the
binding and version.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from http import HTTPStatus

import aiohttp

from bridge.a2a.protocol.dialect import OPERATIONS
from bridge.a2a.protocol.faults import ERRORS
from sidecar.base.exchange import ClientRequest, Relayed, ResponseHead
from sidecar.base.ports import RunEnd
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.responses import AgentResponse, TaskHeaders
from sidecar.relay.agent.address import CardView
from sidecar.relay.agent.binding import Binding, RunEndCallback
from sidecar.relay.agent.client import AgentHttpClient, read_body
from sidecar.relay.agent.dialects import ABOUT_A_TASK, RPC_STYLES, JsonRpc, RpcStyle, WireFormat, run_decoder
from sidecar.relay.agent.headers import relayed_response_headers, response_headers
from sidecar.relay.agent.responses import FAULTS, decode, is_malformed, run_end_for_error
from sidecar.relay.agent.stream import StreamRun

_SENT = ClientRequest("", "", {}, b"")
_UNDERSTOOD = [ERRORS[each].jsonrpc for each in ("TaskNotFound", "TaskNotCancelable", "MethodNotFound")]


class HttpBinding(Binding):
    """Calls the agent over JSON-RPC or HTTP+JSON.

    Args:
        http: the connections to the agent; this binding does not own them.
        view: the chosen interface of the card.
        wire_format: the encoding for that interface's binding and version.
        relayed: a client's own request, which is sent in place of the encoded one.
    """

    def __init__(
        self, http: AgentHttpClient, view: CardView, wire_format: WireFormat, relayed: Relayed | None = None
    ) -> None:
        self._http, self._view, self._wire_format, self._relayed = http, view, wire_format, relayed
        self._tap = relayed.tap if relayed and relayed.tap and relayed.tap.begin() else None

    async def call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a unary HTTP request and returns its result, or a ``RunEnd`` if it failed.

        A read or a cancel is safe to repeat. So if the agent finds it malformed, the other styles are tried.
        """
        used = self._http.style
        first = await self._call(operation, params, headers, used)
        if self._relayed or operation not in ABOUT_A_TASK or not isinstance(self._wire_format, JsonRpc):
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
            body = await read_body(
                response, self._http.settings.answer_bytes_max, self._wire_format.refusal, self._tap
            )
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
        opening = self._send(operation, params, headers, self._http.style)
        return StreamRun(
            opening, self._wire_format, self._http.settings.sizes, on_end, self._http.pacer, self._tap
        )

    async def _send(
        self, operation: str, params: Json, headers: Mapping[str, str], style: RpcStyle
    ) -> aiohttp.ClientResponse:
        """Sends a request and returns when the response headers arrive. Raises ``FAULTS``."""
        if self._relayed is None:
            request = self._wire_format.request(operation, params, style)
            response = await self._http.send(self._view, request, headers, self._wire_format.version)
        else:
            own, self._relayed = self._relayed.request, self._relayed._replace(request=_SENT)  # it may be large
            response = await self._http.relay(own, headers)
        if self._tap is not None:
            self._tap.on_head(_head_of(response, streams=OPERATIONS[operation].streaming))
        if isinstance(headers, TaskHeaders):
            headers_out = response_headers(response.raw_headers, self._http.address.origin)
            headers.received(AgentResponse(response.status, headers_out), to_message=operation.startswith("Send"))
        return response


def _head_of(response: aiohttp.ClientResponse, *, streams: bool) -> ResponseHead:
    """Returns the head for the client. A body of a fixed length cannot go on after a loss, so it is held whole."""
    is_decoded = response.headers.get("Content-Encoding", "").lower() in ("gzip", "deflate")
    of_the_coding = ("content-encoding", "content-length") if is_decoded else ()
    headers, origin = relayed_response_headers(response.raw_headers, *of_the_coding), f"{response.url.origin()}/"
    for at, (name, text) in enumerate(headers):
        if name.lower() == b"location" and text.startswith(origin.encode()):  # as a path, it leads to the sidecar
            headers[at] = name, b"/" + text[len(origin) :].lstrip(b"/")
    is_framed = response.status == HTTPStatus.OK and (is_decoded or response.content_length is None)
    return ResponseHead(
        response.status, headers, is_framed, streams and response.content_type == "text/event-stream"
    )
