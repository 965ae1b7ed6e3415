"""The link to the local agent: the implementation of ``ports.AgentLink``.

Maps each operation to a request and translates failures into the sidecar's errors. Callers need not know whether
the agent streams or which binding and HTTP library are used.
"""

from __future__ import annotations

import asyncio
import re
import time
import uuid
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from bridge.a2a.protocol.dialect import COMPLETED, V03, state_of
from bridge.a2a.protocol.faults import refusal_object
from bridge.a2a.protocol.routes import ROUTE, Route, own_tenant
from bridge.calls.identity.attribution import POLL_HEADER, RUN_HEADER
from sidecar.base.errors import (
    AgentBusy,
    AgentError,
    AgentLacksOperation,
    AgentRefuses,
    AgentRejects,
    AgentTimeout,
    AgentTooLarge,
    AgentUnavailable,
    RpcError,
)
from sidecar.base.exchange import Relayed
from sidecar.base.ports import AgentRun, EndedRun, EndKind, Gauge, Probe, RunEnd
from sidecar.base.records import Json
from sidecar.base.resources.limits import AdaptiveTimeouts
from sidecar.base.responses import TaskHeaders
from sidecar.base.system.processes import process_clock
from sidecar.base.util.background import fair_timeout
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.listeners import Effort, effort_of, has_young_child, listener_ids
from sidecar.relay.agent.address import AgentAddress, CardView, loopback_port
from sidecar.relay.agent.binding import Binding
from sidecar.relay.agent.client import AgentHttpClient, AgentSettings, gauges
from sidecar.relay.agent.dialects import CARD, wire_format_for
from sidecar.relay.agent.health import AgentMonitor
from sidecar.relay.agent.http_binding import HttpBinding
from sidecar.relay.agent.passthrough import ProxiedResponse, forward
from sidecar.relay.agent.poll import PendingCall, PollRun
from sidecar.relay.agent.responses import FAULTS, is_unrecognised, run_end_for_error


class SecondTry:
    """A run that is replaced by another if the agent does not recognise its request, and so has done no work.

    Args:
        second: starts the other run.
        on_accepted: called for each batch of the other run.
    """

    def __init__(
        self, run: AgentRun, second: Callable[[], Awaitable[AgentRun]], on_accepted: Callable[[], object] = bool
    ) -> None:
        self._run, self._second, self._on_accepted = run, second, on_accepted
        self._is_closed = False

    @property
    def end(self) -> RunEnd | None:
        """How the last request has ended."""
        return self._run.end

    async def batches(self) -> AsyncIterator[list[Json]]:
        """Yields the batches of the run that the agent has accepted."""
        has_events = False
        async for batch in self._run.batches():
            has_events = True
            yield batch
        if has_events or self._is_closed or not is_unrecognised(self._run.end):
            return
        self._run = await self._second()
        if self._is_closed:
            await self._run.close()
        async for batch in self._run.batches():
            self._on_accepted()
            yield batch

    async def close(self) -> None:
        """Ends the current request and releases its connection."""
        self._is_closed = True
        await self._run.close()


FROZEN_S = 30.0
"""A keeper that is as silent as its agent for this long is in a paused container."""
TASK_NOT_FOUND, _NOT_CANCELABLE = -32001, -32002
_UNSUPPORTED_CODES = {-32601, -32004}
_INT32_MAX = 2**31 - 1
_NO_ROUTE = {405, 501}
_INVALID_REQUEST = {-32700, -32600, -32602, -32005, -32008, -32009}
_NOT_IMPLEMENTED = re.compile(r"(?i)not ?implemented")
_MAY_FOLLOW_CRASH = {TASK_NOT_FOUND, -32603}


class HttpAgentLink(AgentMonitor):
    """An A2A agent at a URL, called over the best interface in its card (``address.SUPPORTED_INTERFACES``).

    ``ready`` stays current only while ``run_forever`` runs. Everything else works without it.

    Args:
        url: the agent's configured URL; the card is read below it.
        on_change: see ``AgentMonitor``.

    Raises:
        ConfigError: the URL is invalid.
    """

    def __init__(
        self, url: str, settings: AgentSettings | None = None, on_change: Callable[[], None] = lambda: None
    ) -> None:
        settings = settings or AgentSettings()
        super().__init__(AgentHttpClient(self._address_of(url, settings), settings), on_change)
        self._settings, self.side = settings, AgentSideClient()
        self._deadlines = AdaptiveTimeouts(settings.call_timeout_s)
        self._channels: dict[tuple[CardView, bool], Binding] = {}  # of gRPC, and whether in this namespace
        self._shows_tasks: bool | None = None  # whether a poll has ever found its task; None before the first
        self._grpc: Any = None  # the ``grpc_binding`` module, imported on first use

    @staticmethod
    def _address_of(url: str, settings: AgentSettings) -> AgentAddress:
        # Only the port of a gRPC endpoint is used; HTTP requests still go to the card's origin.
        return AgentAddress.parse(url, "" if settings.binding == "GRPC" else settings.endpoint)

    async def start(
        self,
        params: Json,
        headers: Mapping[str, str] | None = None,
        unary: Json | None = None,
        *,
        relayed: Relayed | None = None,
        needs_events: bool = False,
    ) -> AgentRun:
        """Sends a message. The request is under way when this returns, and the run yields its answer.

        Args:
            params: SendMessageRequest (message, configuration, metadata) with the agent's own ids.
            headers: the client's end-to-end headers, including ``A2A-Extensions``.
            unary: the parameters of the client's SendMessage call; None if the client asked for a stream.
            relayed: the client's own request, which is sent unless the agent lacks its version or its method.
            needs_events: a stream is tried even for a blocking call, as a webhook needs.
        """
        task_headers = TaskHeaders.wrap(headers)
        if (view := await self._view_for(task_headers)) is None or (chosen := self.chosen) is None:
            return EndedRun(RunEnd(EndKind.REFUSED, self.reason))

        async def send(view: CardView, relayed: Relayed | None = None) -> AgentRun:
            binding, request = await self._binding(view, relayed), unary or _not_waiting(view, params)
            first = binding.call("SendMessage", view.with_tenant(request), task_headers)
            return self._poll(view, first, task_headers, params.get("tenant") or "", may_subscribe=view.streaming)

        async def stream(view: CardView, relayed: Relayed | None = None) -> AgentRun:
            binding = await self._binding(view, relayed)
            return binding.stream("SendStreamingMessage", view.with_tenant(params), task_headers, self.on_run_end)

        if unary is not None and view.streaming and (view.durable or needs_events):
            return SecondTry(await stream(view), partial(send, view))
        is_at_card = own_tenant(params.get("tenant") or "") == (params.get("tenant") or "")
        if unary is None and not view.streaming and is_at_card:
            return await send(view)  # the sidecar's card has offered the stream
        call = stream if unary is None else send
        if relayed is None or ROUTE not in task_headers:
            return await call(view)
        route = Route.parse(task_headers[ROUTE])
        if not (is_at_card and chosen.translates(route.binding, route.version)):
            return await call(chosen.view_of(route, as_sent=True), relayed)
        as_sent = partial(call, chosen.view_of(route, as_sent=True), relayed)  # in case the card is wrong
        return SecondTry(await call(view), as_sent, partial(chosen.accepted.add, (route.binding, route.version)))

    async def subscribe(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = ""
    ) -> AgentRun:
        """Follows a live run, starting with its current Task."""
        task_headers = TaskHeaders.wrap(headers)
        if (view := await self._view_for(task_headers)) is None:
            return EndedRun(RunEnd(EndKind.REFUSED, self.reason))
        binding, params = await self._binding(view), view.with_tenant(_task_params(agent_task, tenant))
        if view.streaming:
            return binding.stream("SubscribeToTask", params, task_headers, self.on_run_end)
        return self._poll(view, binding.call("GetTask", params, task_headers), task_headers, tenant)

    async def get(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = "", history: bool = True
    ) -> Json | None:
        """Returns the agent's Task, or None if the agent does not know the id.

        Raises:
            AgentUnavailable: the agent refuses connections.
            AgentTimeout: no answer within the call timeout.
            AgentError: any other failure.
        """
        params = _task_params(agent_task, tenant) | ({} if history else {"historyLength": 0})
        task = await self._call("GetTask", params, headers, {TASK_NOT_FOUND})
        lacks_history = history and task and not task.get("history") and state_of({"task": task}) == COMPLETED
        if lacks_history and (view := await self._view_for(headers)) is not None and view.interface.version == V03:
            # The JavaScript SDK 0.3 shows a history only if it is given a length. Other servers limit that.
            whole = await self.call("GetTask", params | {"historyLength": _INT32_MAX}, headers)
            return task if isinstance(whole, RunEnd) else whole
        return task

    async def cancel(
        self,
        agent_task: str,
        headers: Mapping[str, str] | None = None,
        *,
        tenant: str = "",
        metadata: Json | None = None,
    ) -> Json | None:
        """Cancels a task. Returns None if it is unknown or not cancelable. Raises the errors of ``get``."""
        params = _task_params(agent_task, tenant) | ({"metadata": metadata} if metadata else {})
        return await self._call("CancelTask", params, headers, {TASK_NOT_FOUND, _NOT_CANCELABLE})

    async def listeners(self, min_age_s: float = 0) -> frozenset[object]:
        """Returns the processes that listen at the agent's port; see ``ports.AgentLink``."""
        born_before = process_clock() - min_age_s if min_age_s else None  # now: the thread may start late
        return await self.side.ask_or(frozenset(), listener_ids, self.port, born_before)

    async def runs_command(self, max_age_s: float) -> bool:
        """Returns whether the agent has started a command that still runs; see ``ports.AgentLink``."""
        age_s = min(max_age_s, time.monotonic() - self._read_at)  # it has served its card beside an older one
        port, born_after = self.port, process_clock() - age_s
        with suppress(TimeoutError):
            async with fair_timeout(FROZEN_S):
                return await self.side.ask_or(False, has_young_child, port, born_after)
        return False

    async def effort(self, pids: Collection[int]) -> tuple[float, bool]:
        """Returns the agent's CPU time, and whether it sleeps; see ``ports.AgentLink``."""
        with suppress(TimeoutError):
            async with fair_timeout(FROZEN_S):
                return await self.side.ask_or(Effort(), effort_of, [*pids], self.port)
        return Effort()

    @property
    def port(self) -> int | None:
        """The agent's port on this machine."""
        address, view = self._http.address, self._view
        over_grpc = view is not None and view.interface.binding.upper() == "GRPC"
        url = address.host_with_port_of(view.interface.url) if view and over_grpc else address.origin
        return loopback_port(url)

    async def extended_card(self, headers: Mapping[str, str], *, tenant: str = "") -> Json | None:
        """Returns the extended card for the caller that sent these headers.

        Raises:
            RpcError: the agent refuses the request.
            AgentError: the agent gives no usable answer.
        """
        if (view := await self._view_for(headers)) is None:
            raise AgentUnavailable(self.reason)
        answer = await self._call_with_timeout(view, CARD, {"tenant": tenant} if tenant else {}, headers)
        if not isinstance(answer, RunEnd):
            return answer
        error = answer.error
        if answer.refuses_caller:
            error = refusal_object(
                answer.status, f"The agent refuses the credentials: {answer.detail}", answer.challenge
            )
        if error is not None:
            rpc_error = RpcError(error.get("code", -32603), str(error.get("message", "")), error.get("data"))
            raise rpc_error.with_response(answer.response)
        raise AgentError(f"{CARD}: {answer.kind}: {answer.detail}").with_response(answer.response)

    async def probe(self) -> Probe:
        """Checks on a new connection whether the agent answers HTTP at all. Any status counts as alive."""
        path = self.chosen.found.source.path if self.chosen else self._http.address.card_paths()[0]
        limit, session = self._settings.probe_timeout_s, self._http.fresh_session()
        session.headers.update(self._http.marks | {POLL_HEADER: "1"})
        try:
            async with fair_timeout(limit), session.get(self._http.url(path), allow_redirects=False):
                return Probe.ALIVE
        except TimeoutError:
            return Probe.HANGING
        except FAULTS as fault:
            return Probe.HANGING if run_end_for_error(fault).kind is EndKind.MALFORMED else Probe.REFUSED
        finally:
            await session.close()

    async def refuses_anonymous(self) -> bool | None:
        """Returns whether the agent refuses a GetTask without credentials; None if it gives no clear answer."""
        try:
            await self.get(str(uuid.uuid4()))
        except AgentRefuses:
            return True
        except AgentLacksOperation:
            return False
        except AgentError:
            return None
        return False

    async def raw(
        self,
        method: str,
        path: str,
        headers: Iterable[tuple[bytes, bytes]],
        body: AsyncIterable[bytes] | bytes | None = None,
    ) -> ProxiedResponse:
        """Proxies any other HTTP request to the agent; see ``passthrough.forward``."""
        return await forward(self._http, method, self._http.redirects.shift.apply(path), headers, body)

    def gauges(self) -> list[Gauge]:
        """Returns the gauges of busy and idle HTTP connections to the agent."""
        return gauges([self._http])

    async def close(self) -> None:
        """Closes every connection. Close the runs first."""
        for binding in self._channels.values():
            await binding.close()
        await self._http.close()

    async def _is_reachable(self, view: CardView) -> bool:
        address = self._http.address
        if address.origin != address.card_origin and await self.probe() is Probe.REFUSED:
            return False
        return await (await self._binding(view)).is_reachable()

    async def _view_for(self, headers: Mapping[str, str] | None) -> CardView | None:
        """Returns the interface for a request: its client's, if the headers name one. None without a card."""
        if self._view is None:
            await self.refresh()
        route = (headers or {}).get(ROUTE)
        return self.chosen.view_of(Route.parse(route)) if route and self.chosen else self._view

    async def _binding(self, view: CardView, relayed: Relayed | None = None) -> Binding:
        if view.interface.binding.upper() != "GRPC":
            return HttpBinding(self._http, view, await wire_format_for(view.interface), relayed)
        if self._grpc is None:
            self._grpc = await asyncio.to_thread(import_module, "sidecar.relay.agent.grpc_binding")
        if (key := (view, self._settings.namespace() is None)) not in self._channels:
            self._channels[key] = self._grpc.GrpcBinding(self._http, view)
        return self._channels[key]

    def _poll(
        self, view: CardView, first: PendingCall, headers: Mapping[str, str], tenant: str, *,
        may_subscribe: bool = False,
    ) -> PollRun:  # fmt: skip
        interval = (self._settings.poll_min_s, self._settings.poll_max_s)
        began, refused_at, was_shown = time.monotonic(), self.refused_at, False
        headers = {**headers, POLL_HEADER: "1"} if RUN_HEADER in headers else headers

        async def get_task(task: str) -> Json | RunEnd:
            nonlocal was_shown
            answer = await self._call_with_timeout(view, "GetTask", _task_params(task, tenant), headers)
            if self.refused_at != refused_at:
                return RunEnd(EndKind.BROKEN, "the agent was restarted between two polls")
            if not isinstance(answer, RunEnd):
                was_shown = self._shows_tasks = True
                return answer
            may_be_lost = (answer.error or {}).get("code") in _MAY_FOLLOW_CRASH and not answer.busy
            if may_be_lost and (was_shown or await self._may_have_restarted(time.monotonic() - began)):
                return RunEnd(EndKind.BROKEN, f"the agent no longer shows the task: {answer.detail}")
            return answer

        return PollRun(
            first, get_task, interval, self._process_ended, self.on_run_end, may_subscribe=may_subscribe
        )

    async def _may_have_restarted(self, within_s: float) -> bool:
        """Returns whether a restart may explain why a task's first poll fails. An agent may also keep no tasks."""
        if await self.listeners():
            return not await self.listeners(within_s)
        shows_tasks, self._shows_tasks = self._shows_tasks, bool(self._shows_tasks)
        return shows_tasks is not False  # a hidden agent that has never shown a task gets one more run

    async def call(self, method: str, params: Json, headers: Mapping[str, str] | None) -> Json | RunEnd:
        """Calls a unary operation that is safe to retry, and returns its result or its failure.

        Raises:
            AgentUnavailable: the agent's card has never been read.
            AgentTimeout: no answer within the call timeout.
        """
        if (view := await self._view_for(headers)) is None:
            raise AgentUnavailable(self.reason)
        if method in ("GetTask", "ListTasks") and RUN_HEADER not in (headers or {}):
            headers = {**(headers or {}), POLL_HEADER: "1"}
        headers = TaskHeaders.wrap(headers)
        answer = await self._call_with_timeout(view, method, params, headers)
        if isinstance(answer, RunEnd) and answer.kind is EndKind.BROKEN:
            # The agent may just have closed a pooled connection.
            answer = await self._call_with_timeout(view, method, params, headers)
        if isinstance(answer, RunEnd):
            self.on_run_end(answer)
        return answer

    async def relay(self, method: str, relayed: Relayed, headers: Mapping[str, str]) -> Json | RunEnd:
        """Sends a client's own request for a unary operation once, and returns its result or its failure."""
        if self.chosen is None or not self.ready:
            return RunEnd(EndKind.REFUSED, self.reason)
        binding = await self._binding(self.chosen.view_of(Route.parse(headers[ROUTE]), as_sent=True), relayed)
        answer = await binding.call(
            method, {}, {**headers, POLL_HEADER: "1"} if method != "CancelTask" else headers
        )
        if isinstance(answer, RunEnd):
            self.on_run_end(answer)
        elif relayed.tap is not None:
            relayed.tap.has_result = True
        return answer

    async def _call(
        self, method: str, params: Json, headers: Mapping[str, str] | None, absent: set[int]
    ) -> Json | None:
        answer = await self.call(method, params, headers)
        if not isinstance(answer, RunEnd):
            return answer
        if answer.kind is EndKind.RPC_FAILURE and not answer.busy and (answer.error or {}).get("code") in absent:
            return None
        if answer.kind is EndKind.REFUSED:
            raise AgentUnavailable(f"{method}: the agent refuses connections: {answer.detail}")
        if answer.kind is EndKind.TOO_LARGE:
            raise AgentTooLarge(f"{method}: {answer.kind}: {answer.detail}")
        status = f" {answer.status}" if answer.status else ""
        kind = AgentRefuses if answer.needs_client else AgentBusy if answer.busy else AgentError
        if kind is AgentError and (
            answer.error.get("code") in _UNSUPPORTED_CODES if answer.error else answer.status in _NO_ROUTE
        ):
            kind = AgentLacksOperation
        elif kind is AgentError and _is_rejection(answer):
            kind = AgentRejects
        raise kind(f"{method}: {answer.kind}{status}: {answer.detail}").with_response(answer.response)

    async def _call_with_timeout(
        self, view: CardView, method: str, params: Json, headers: Mapping[str, str]
    ) -> Json | RunEnd:
        """Calls a unary operation with the call timeout.

        Raises:
            AgentTimeout: no answer in time.
        """
        key = f"{method} {params.get('id', '')}"
        limit = self._deadlines.seconds(key)
        try:
            async with self._deadlines.timeout_for(key):
                binding = await self._binding(view)
                return await binding.call(method, view.with_tenant(params), headers)
        except TimeoutError:
            raise AgentTimeout(f"the agent did not answer {method} within {limit:g} s") from None


def _is_rejection(end: RunEnd) -> bool:
    """Returns whether a call would fail again, unlike after a fault of the agent or the network."""
    if end.kind is EndKind.MALFORMED or _NOT_IMPLEMENTED.search(f"{end.detail} {end.error}"):
        return True
    return (
        end.error.get("code") in _INVALID_REQUEST if end.error else 400 <= end.status < 500 and end.status != 408
    )


def _not_waiting(view: CardView, params: Json) -> Json:
    """Adds ``returnImmediately``, so that an agent that will be polled names its task at once.

    Some 0.3 agents reject any ``configuration`` that their own clients would not send, so none is added.
    """
    if view.interface.version == V03 and "configuration" not in params:
        return params
    return {**params, "configuration": {**params.get("configuration", {}), "returnImmediately": True}}


def _task_params(agent_task: str, tenant: str) -> Json:
    """Returns the parameters that identify one of the agent's tasks."""
    return {"id": agent_task, "tenant": tenant} if tenant else {"id": agent_task}
