"""Retries a request with another binding, version or path if the interface in the card is wrong.

A request is repeated only after an answer which shows that the agent did not recognise it (method not found,
version not supported, 404 and the like), so no message runs twice. If no other interface does better, the caller
gets the first answer. Once an interface has answered, the link no longer uses this wrapper.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing
from typing import Any, cast

from bridge.a2a.cards.labels import JSONRPC
from sidecar.base.ports import AgentRun, EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.relay.agent.address import CardView
from sidecar.relay.agent.binding import Binding, RunEndCallback
from sidecar.relay.agent.client import AgentHttpClient
from sidecar.relay.agent.dialects import ABOUT_A_TASK, RpcStyle, wire_format_for
from sidecar.relay.agent.endpoint import (
    INVALID_REQUEST,
    METHOD_NOT_FOUND,
    TASK_NOT_FOUND,
    VERSION_NOT_SUPPORTED,
    Endpoint,
    code_of,
    probe,
)
from sidecar.relay.agent.http_binding import HttpBinding
from sidecar.relay.agent.responses import PARSE_ERROR, is_malformed

_StreamRequest = tuple[str, Json, Mapping[str, str], RunEndCallback]
_Way = tuple[CardView, RpcStyle]
_UNKNOWN_CODES = (METHOD_NOT_FOUND, VERSION_NOT_SUPPORTED, INVALID_REQUEST, PARSE_ERROR)
_UNKNOWN_STATUSES = frozenset({400, 404, 405, 415, 422, 501})
#: Agents may lack the other operations, so a rejection of those says nothing about the interface.
_CORE_OPERATIONS = frozenset({"SendMessage", "SendStreamingMessage", "GetTask", "SubscribeToTask", "CancelTask"})


def is_unrecognised(end: RunEnd | None, binding: str = JSONRPC) -> bool:
    """Whether a request was rejected before any work, in a way that a wrong binding, version or path causes."""
    if end is None or end.kind not in (EndKind.RPC_FAILURE, EndKind.HTTP_FAILURE):
        return False
    code = code_of(end)
    if code in _UNKNOWN_CODES:
        return True
    if code == TASK_NOT_FOUND and binding != JSONRPC:  # over HTTP+JSON, any 404 is read as this
        return "task" not in end.detail.lower()
    return end.status in _UNKNOWN_STATUSES and code is None


class FallbackBinding(Binding):
    """A ``Binding`` for an interface that has not answered yet.

    Args:
        endpoint: lists the alternatives and records which one works.
        view: the interface to try first.
        binding: of that interface.
    """

    def __init__(self, http: AgentHttpClient, endpoint: Endpoint, view: CardView, binding: Binding) -> None:
        self._http, self.endpoint, self.view, self._binding = http, endpoint, view, binding
        self.style = http.style

    async def call(self, operation: str, params: Json, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a unary request, trying other interfaces if the first does not recognise it."""
        first = await self._binding.call(operation, params, headers)
        if not isinstance(first, RunEnd):
            self.endpoint.confirm(self.view)
            return first
        for view, style in await self.alternatives(operation, first, headers):
            answer = await (await self.binding_of(view, style)).call(operation, params, headers)
            if not isinstance(answer, RunEnd):
                self.confirm(view, style)
                return answer
            if not is_unrecognised(answer, view.interface.binding):
                return answer
        return first

    def stream(self, operation: str, params: Json, headers: Mapping[str, str], on_end: RunEndCallback) -> AgentRun:
        """Starts a streaming request that falls back to other interfaces if the first does not recognise it."""
        first = self._binding.stream(operation, params, headers, on_end)
        return _FallbackRun(self, first, (operation, params, headers, on_end))

    async def alternatives(self, operation: str, end: RunEnd | None, headers: Mapping[str, str]) -> list[_Way]:
        """Returns the interfaces and styles to try, given how the request over the first interface ended."""
        if end is None or operation not in _CORE_OPERATIONS:
            return []
        code, is_unread = code_of(end), False
        if is_malformed(end) and self.view.interface.binding == JSONRPC and operation not in ABOUT_A_TASK:
            # The agent's work may end in such an error too. Only a probe shows if the envelope has caused it.
            probed = (await probe(self._http, self.view, headers)).end
            if self._http.style.uuid_ids != self.style.uuid_ids and not is_malformed(probed):
                return [(self.view, self._http.style)]
            is_unread = probed is not None and is_malformed(probed) and code_of(probed) == code
            if code == PARSE_ERROR and not is_unread:
                return []
        if not (is_unread or is_unrecognised(end, self.view.interface.binding)):
            return []
        views = await self.endpoint.alternatives(self.view, headers, by_code=is_unread or code in _UNKNOWN_CODES)
        ways, survey = [(view, self._http.style) for view in views], self.endpoint.survey
        if is_unread and code == PARSE_ERROR and survey is not None:
            # Without a GetTask, no probe can show which ids the agent takes.
            other = self.style._replace(uuid_ids=not self.style.uuid_ids)
            ways += [(each.view, other) for each in survey.findings if is_malformed(each.end)]
        return ways

    async def binding_of(self, view: CardView, style: RpcStyle) -> Binding:
        """Returns the binding for an alternative."""
        return HttpBinding(self._http, view, await wire_format_for(view.interface), style)

    def confirm(self, view: CardView, style: RpcStyle) -> None:
        """Records that a request has succeeded."""
        self._http.style = self._http.style._replace(uuid_ids=style.uuid_ids)
        self.endpoint.confirm(view)


class _FallbackRun:
    """A streamed request that starts again by an alternative if it was rejected before its first event."""

    def __init__(self, fallback: FallbackBinding, first: AgentRun, request: _StreamRequest) -> None:
        self.end: RunEnd | None = None
        self._fallback, self._run, self._request = fallback, first, request

    async def batches(self) -> AsyncIterator[list[Json]]:
        """Yields event batches from the first interface that recognises the request."""
        fallback, first, view, style = self._fallback, self._run, self._fallback.view, self._fallback.style
        operation, _, headers, _ = self._request
        others: list[_Way] | None = None
        try:
            while True:
                answered = False
                async with aclosing(cast("Any", self._run.batches())) as batches:
                    async for batch in batches:
                        if not answered:
                            answered = True
                            fallback.confirm(view, style)
                        yield batch
                if answered or (others is not None and not is_unrecognised(self._run.end, view.interface.binding)):
                    return
                if others is None:
                    others = await fallback.alternatives(operation, first.end, headers)
                if not others:
                    self._run = first
                    return
                view, style = others.pop(0)
                binding = await fallback.binding_of(view, style)
                if self.end is not None:  # closed during the probes
                    return
                self._run = binding.stream(*self._request)
        finally:
            self.end = self.end or self._run.end

    async def close(self) -> None:
        """Ends the current request and releases its connection."""
        self.end = self.end or RunEnd(EndKind.CLOSED)
        await self._run.close()
