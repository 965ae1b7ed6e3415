"""An agent asked over HTTP, in whatever wording: ``binding.Binding`` on the wire.

Lives here: sending a request and reading its answer, whole or as a stream. The file must not know operations, nor
how they are written. It prevents that an answer is read in one way where it is awaited and in another where it is
streamed.
"""

from __future__ import annotations

from collections.abc import Mapping

import aiohttp

from sidecar.agent.answers import FAULTS, decode, end_of
from sidecar.agent.binding import Noticed
from sidecar.agent.card import CardView
from sidecar.agent.headers import response_headers
from sidecar.agent.run import StreamRun
from sidecar.agent.wire import AgentWire, read_body
from sidecar.agent.wording import CARD, LIST, RECEIVERS, Wording, understood
from sidecar.ports import RunEnd
from sidecar.records import Json
from sidecar.responses import AgentResponse, TaskHeaders


class HttpBinding:
    """JSON-RPC or HTTP+JSON.

    Args:
        wire: connections to the agent; they are its, not this binding's.
        view: what the card says.
        wording: of the binding and version that the card offers.
    """

    def __init__(self, wire: AgentWire, view: CardView, wording: Wording) -> None:
        self._wire, self._view, self._wording = wire, view, wording

    async def ask(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """See ``Binding``."""
        try:
            response = await self._send(operation, params, headers)
        except FAULTS as fault:
            return end_of(fault)
        try:
            body = await read_body(response, self._wire.settings.answer_bytes_max, self._wording.refusal)
            if isinstance(body, RunEnd):
                return body
            others = {CARD: self._wording.card, RECEIVERS: self._wording.receivers, LIST: self._wording.card}
            meaning = others.get(operation, self._wording.result)
            return await understood(meaning, decode(body), len(body))
        finally:
            response.close()  # a fully read answer has given its connection back already

    def stream(self, operation: str, params: Json, headers: Mapping[str, str], noticed: Noticed) -> StreamRun:
        """See ``Binding``."""
        opening = self._send(operation, params, headers)
        return StreamRun(opening, self._wording, self._wire.settings.sizes, noticed)

    async def reached(self) -> bool:
        """See ``Binding``: the card has come by the same way."""
        return True

    async def close(self) -> None:
        """See ``Binding``."""

    async def _send(self, operation: str, params: Json, headers: Mapping[str, str]) -> aiohttp.ClientResponse:
        """Returns when the answer's header is there. Raises ``FAULTS``."""
        request = self._wording.request(operation, params)
        response = await self._wire.send(self._view, request, headers, self._wording.version)
        if isinstance(headers, TaskHeaders):
            kept = response_headers(response.raw_headers, self._wire.address.origin)
            headers.received(AgentResponse(response.status, kept), to_message=operation.startswith("Send"))
        return response
