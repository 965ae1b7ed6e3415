"""The link to the local agent: the implementation of ``ports.AgentLink``.

Maps each operation to a request and translates failures into the sidecar's errors. Callers need not know whether
the agent streams or which binding and HTTP library are used.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
import uuid
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from bridge.a2a.cards.labels import JSONRPC
from bridge.a2a.protocol.dialect import COMPLETED, V03, state_of
from bridge.a2a.protocol.faults import refusal_object
from bridge.a2a.protocol.push_config import of_agent
from bridge.a2a.reconciliation.shown import history_contains
from bridge.calls.identity.attribution import POLL_HEADER, RUN_HEADER, untagged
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
from sidecar.relay.agent.dialects import CARD, LIST, RECEIVERS, wire_format_for
from sidecar.relay.agent.endpoint import TASK_NOT_FOUND, ProbeGrade, code_of, grade_probe
from sidecar.relay.agent.fallback import FallbackBinding
from sidecar.relay.agent.health import AgentMonitor
from sidecar.relay.agent.http_binding import HttpBinding
from sidecar.relay.agent.passthrough import ProxiedResponse, forward
from sidecar.relay.agent.poll import PendingCall, PollRun
from sidecar.relay.agent.responses import FAULTS, PARSE_ERROR, run_end_for_error

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Falls back to SendMessage for an agent that declares streaming but does not stream.
#
# The sidecar turns a client's blocking call into a streaming one, to journal progress. If that fails where the
# client's own call would have worked, the sidecar makes the client's call, unless the agent may have done the
# work.


NO_WORK_WITHIN_S = 2.0
"""An empty stream that stayed open for longer may have done the work."""

_UNSUPPORTED_CODES = frozenset({-32601, -32004})
_UNSUPPORTED_STATUSES = frozenset({404, 405, 406, 501})
_UNSUPPORTED_TEXT = re.compile(
    r"(?i)NotImplementedError\W*\Z|NotImplementedError.{0,60}stream|not support stream"
    r"|stream[^.]{0,40}\bnot (yet )?(implemented|supported|found)"
    r"|(unsupported|unknown|invalid) method\W+\w*\W?stream"
)
_MAY_HAVE_RUN = (
    "the agent's stream was empty, and the agent may have done the work, so the message was not sent again; "
    "later blocking calls will not use streaming"
)


class StreamingSupport:
    """The observed streaming behaviour of one agent.

    Attributes:
        works: True once a stream has carried an event, False once the fallback was needed, otherwise None.
        suspect: a streaming request got a bare HTTP 500 before any stream had worked.
        keeps_tasks: False once GetTask has turned out not to be implemented.
        conforms: the result of the probe for an unknown task; None before it.
    """

    def __init__(self) -> None:
        self.works: bool | None = None
        self.suspect = False
        self.keeps_tasks = True
        self.conforms: bool | None = None

    def serves_blocking_calls(self, *, durable: bool) -> bool:
        """Whether a stream may stand in for a blocking call. A durable agent needs one for its checkpoints."""
        doubtful = not self.keeps_tasks or (self.suspect and not self.works)
        return self.works is not False and (durable or not doubtful)


class StreamOrSend:
    """A streamed run that is replaced by another if the agent turns out not to stream.

    Args:
        run: the streaming request.
        support: updated with the outcome.
        find: follows the task that the empty stream has started after all; returns None if it finds none.
        send: makes the client's own call; None if the client asked for a stream itself.
    """

    def __init__(
        self,
        run: AgentRun,
        support: StreamingSupport,
        find: Callable[[], Awaitable[AgentRun | None]],
        send: Callable[[], AgentRun] | None,
    ) -> None:
        self._run, self._support, self._find, self._send = run, support, find, send
        self._started = time.monotonic()
        self._closed = False
        self.end: RunEnd | None = None

    async def batches(self) -> AsyncIterator[list[Json]]:
        """Yields the stream's event batches, or those of the replacement run if the agent does not stream."""
        try:
            async for batch in self._batches():
                yield batch
        finally:
            self.end = self.end or RunEnd(EndKind.CLOSED)

    async def _batches(self) -> AsyncIterator[list[Json]]:
        async for batch in self._run.batches():
            self._support.works = True
            yield batch
        end = self._run.end
        if end is not None and end.status == 500 and end.error is None and self._support.works is None:
            # The work itself may have failed, so this message is not sent again; a retry avoids the stream.
            self._support.suspect = True
        if self._support.works or self._send is None or end is None or not (end.empty or _is_refused(end)):
            self.end = end
            return
        slow = end.empty and time.monotonic() - self._started > NO_WORK_WITHIN_S
        found = await self._find() if end.empty else None
        if found is None and slow:
            if end.kind is EndKind.CLEAN:
                self._support.works, end = False, RunEnd(EndKind.MALFORMED, _MAY_HAVE_RUN)
            self.end = end
            return
        if found is None and self._closed:
            return
        self._run = found or self._send()
        if self._closed:
            await self._run.close()
        async for batch in self._run.batches():
            if self._support.works is None:
                self._support.works = False
                log.warning("the agent declares streaming but does not stream: blocking calls now use SendMessage")
            yield batch
        # A refused connection must not hide that the first request may have been received.
        refused = self._run.end is not None and self._run.end.kind is EndKind.REFUSED
        self.end = RunEnd(EndKind.BROKEN, end.detail) if refused else self._run.end

    async def close(self) -> None:
        """Ends the current request and releases its connection."""
        self._closed = True
        self.end = self.end or self._run.end or RunEnd(EndKind.CLOSED)
        await self._run.close()


def _is_refused(end: RunEnd) -> bool:
    """Whether the agent says that it has no streaming method."""
    if end.kind not in (EndKind.HTTP_FAILURE, EndKind.RPC_FAILURE):
        return False
    if end.status == 400 and (end.error or {}).get("code") == PARSE_ERROR:
        return True  # the answer of some servers to any method that their schema lacks
    by_code = end.error.get("code") in _UNSUPPORTED_CODES if end.error else end.status in _UNSUPPORTED_STATUSES
    return by_code or _UNSUPPORTED_TEXT.search(end.detail[:1024]) is not None


# -----------------------------------------------------------------------------------------------------------------
# The agent link.


FROZEN_S = 30.0
"""A keeper that is as silent as its agent for this long is in a paused container."""
_NOT_CANCELABLE = -32002
_INT32_MAX = 2**31 - 1
_NO_ROUTE = {405, 501}
_INVALID_REQUEST = {-32700, -32600, -32602, -32005, -32008, -32009}
_NOT_IMPLEMENTED = re.compile(r"(?i)not ?implemented")
_NO_RECEIVERS = {TASK_NOT_FOUND, -32003, *_UNSUPPORTED_CODES}
_MAY_FOLLOW_CRASH = {TASK_NOT_FOUND, -32603}
_CARDS_MAX = 8
_PAGES_MAX = 20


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
        self._bindings: dict[CardView, Binding] = {}
        self._streams = StreamingSupport()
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
        probes: bool = False,
    ) -> AgentRun:
        """Sends a message. The request is under way when this returns, and the run yields its answer.

        Args:
            params: SendMessageRequest (message, configuration, metadata) with the agent's own ids.
            headers: the client's end-to-end headers, including ``A2A-Extensions``.
            unary: the parameters of the client's SendMessage call; None if the client asked for a stream.
            probes: first find out whether the agent is fit for a stream in place of that call.
        """
        view, task_headers = await self._present(), TaskHeaders.wrap(headers)
        if view is None:
            return EndedRun(RunEnd(EndKind.REFUSED, self.reason))
        binding, params = await self._binding(view), view.with_tenant(params)
        tenant = params.get("tenant") or ""

        def send() -> AgentRun:
            request = view.with_tenant(unary or _not_waiting(view, params))
            return self._poll(view, binding.call("SendMessage", request, task_headers), task_headers, tenant)

        is_doubted = unary is not None and not self._streams.serves_blocking_calls(durable=view.durable)
        if probes and unary is not None and view.streaming and not (view.durable or is_doubted):
            is_doubted = not await self._conforms(view, tenant, task_headers)
        if is_doubted or not view.streaming:
            return send()
        run = binding.stream("SendStreamingMessage", params, task_headers, self.on_run_end)
        if self._streams.works:
            return run
        return StreamOrSend(
            run, self._streams, partial(self._find, view, params, task_headers), send if unary else None
        )

    async def _conforms(self, view: CardView, tenant: str, headers: Mapping[str, str]) -> bool:
        """Returns whether the agent denies an unknown task as the SDKs do.

        An SDK runs one executor for both kinds of call. Another server has its own code for each, and its stream
        may skip the store, or not be A2A at all.
        """
        if self._streams.conforms is None and view.interface.binding == JSONRPC:
            task, view = str(uuid.uuid4()), self.chosen.current(view) if self.chosen else view
            params = view.with_tenant(_task_params(task, tenant))
            # Without fallbacks, since a missing GetTask must not change the interface for the message.
            binding = HttpBinding(self._http, view, await wire_format_for(view.interface))
            try:
                async with fair_timeout(self._settings.call_timeout_s):
                    answer = await binding.call("GetTask", params, untagged(headers))
            except TimeoutError:
                return False
            if not isinstance(answer, RunEnd):
                self._streams.conforms = answer.get("id") != task
            elif answer.status == 404 and code_of(answer) is None and self.chosen and not self.chosen.proven:
                return False  # the card may name a wrong path, which the client's own call corrects
            elif (grade := grade_probe(JSONRPC, task, answer)) is not ProbeGrade.UNKNOWN and not answer.busy:
                self._streams.conforms = grade < ProbeGrade.LIKELY or code_of(answer) == TASK_NOT_FOUND
        return self._streams.conforms is not False

    async def _find(self, view: CardView, params: Json, headers: Mapping[str, str]) -> AgentRun | None:
        """Polls the task that the agent has started for this message, if the agent lists one."""
        message, tenant = params["message"], params.get("tenant") or ""
        if view.interface.version == V03:
            return None  # 0.3 has no ListTasks
        with suppress(AgentError, AttributeError, KeyError, TypeError):  # the list may have any shape
            page = await self._call(LIST, {"tenant": tenant} if tenant else {}, headers, set()) or {}
            for task in page["tasks"]:
                if history_contains(task, {"message": message}):
                    first = self._call_with_timeout(view, "GetTask", _task_params(task["id"], tenant), headers)
                    return self._poll(view, first, headers, tenant)
        return None

    async def subscribe(
        self, agent_task: str, headers: Mapping[str, str] | None = None, *, tenant: str = ""
    ) -> AgentRun:
        """Follows a live run, starting with its current Task."""
        view, task_headers = await self._present(), TaskHeaders.wrap(headers)
        if view is None:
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
        if lacks_history and (view := await self._present()) is not None and view.interface.version == V03:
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

    async def receivers(self, agent_task: str, headers: Mapping[str, str], *, tenant: str = "") -> dict[str, Json]:
        """Returns the agent's own webhooks for a task, by id, without secrets. Raises the errors of ``get``."""
        found, params = dict[str, Json](), _task_params(agent_task, tenant, "taskId")
        for _ in range(_PAGES_MAX):
            page = await self._call(RECEIVERS, params, headers, _NO_RECEIVERS) or {}
            found |= of_agent(page, agent_task)
            if not page.get("nextPageToken"):
                return found
            params["pageToken"] = str(page["nextPageToken"])
        raise AgentError(f"{RECEIVERS}: more than {_PAGES_MAX} pages")

    async def delete_receiver(
        self, agent_task: str, id_: str, headers: Mapping[str, str], *, tenant: str = ""
    ) -> None:
        """Deletes one of the agent's own webhooks. Raises the errors of ``get``."""
        params = {**_task_params(agent_task, tenant, "taskId"), "id": id_}
        with suppress(AgentError):  # success may be null, {} or empty, so check the list instead
            await self._call("DeleteTaskPushNotificationConfig", params, headers, _NO_RECEIVERS)
        if id_ in await self.receivers(agent_task, headers, tenant=tenant):
            raise AgentError(f"the agent still has push notification configuration {id_!r} of task {agent_task}")

    async def extended_card(self, headers: Mapping[str, str], *, tenant: str = "") -> Json | None:
        """Returns the extended card for the caller that sent these headers.

        Raises:
            RpcError: the agent refuses the request.
            AgentError: the agent gives no usable answer.
        """
        if (view := await self._present()) is None:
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
        for binding in self._bindings.values():
            await binding.close()
        await self._http.close()

    async def _is_reachable(self, view: CardView) -> bool:
        address = self._http.address
        if address.origin != address.card_origin and await self.probe() is Probe.REFUSED:
            return False
        return await (await self._binding(view)).is_reachable()

    async def _present(self) -> CardView | None:
        if self._view is None:
            await self.refresh()
        return self._view

    async def _binding(self, view: CardView) -> Binding:
        """Returns the binding for a card. Runs that started under an earlier card keep their binding."""
        chosen = self.chosen
        view = chosen.current(view) if chosen else view
        over_grpc = view.interface.binding.upper() == "GRPC"
        if over_grpc and self._grpc is None:
            self._grpc = await asyncio.to_thread(import_module, "sidecar.relay.agent.grpc_binding")
        binding = self._bindings.get(view)
        if binding is None:
            if len(self._bindings) >= _CARDS_MAX:
                await self._bindings.pop(next(iter(self._bindings))).close()
            if over_grpc:
                binding = self._grpc.GrpcBinding(self._http, view)
            else:
                binding = HttpBinding(self._http, view, await wire_format_for(view.interface))
            self._bindings[view] = binding
        if chosen is None or chosen.proven or over_grpc or view != chosen.view:
            return binding
        return FallbackBinding(self._http, chosen, view, binding)

    def _poll(self, view: CardView, first: PendingCall, headers: Mapping[str, str], tenant: str) -> PollRun:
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

        return PollRun(first, get_task, interval, self._process_ended, self.on_run_end)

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
        if (view := await self._present()) is None:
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
        kind = AgentRefuses if answer.refuses_caller else AgentBusy if answer.busy else AgentError
        if kind is AgentError and (
            answer.error.get("code") in _UNSUPPORTED_CODES if answer.error else answer.status in _NO_ROUTE
        ):
            kind = AgentLacksOperation
            if method == "GetTask":
                self._streams.keeps_tasks = False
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


def _task_params(agent_task: str, tenant: str, member: str = "id") -> Json:
    """Returns the parameters that identify one of the agent's tasks."""
    return {member: agent_task, "tenant": tenant} if tenant else {member: agent_task}
