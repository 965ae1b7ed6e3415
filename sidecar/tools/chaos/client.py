"""A stock SDK client for one gateway that records every operation in the history.

Operations return their outcome and never raise for server or network errors.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

import httpx
import orjson
from a2a.client import Client, ClientCallContext, ClientConfig, create_client
from a2a.types import (
    CancelTaskRequest,
    GetTaskRequest,
    ListTasksRequest,
    SendMessageRequest,
    SubscribeToTaskRequest,
)
from google.protobuf.json_format import ParseDict

from sidecar.testing.recording import KEEP_ALIVE
from sidecar.tools.chaos.checks.observations import TERMINAL, state_of
from sidecar.tools.chaos.history import History, Json

# -----------------------------------------------------------------------------------------------------------------
# An httpx hook that captures an SDK client's responses, because the SDK drops the SSE ids.
#
# The SDK client is unmodified; it is only given an httpx client with this hook.


CODES = {"TASK_NOT_FOUND": -32001, "TASK_NOT_CANCELABLE": -32002, "UNSUPPORTED_OPERATION": -32004}
"""JSON-RPC codes, which histories use, by HTTP+JSON error reason. Any other reason counts as an internal error."""


OnFrame = Callable[[int | None, Json], None]


class Tap:
    """Parses the response of one operation.

    Args:
        frame: called with (SSE id or None, StreamResponse) for each event.
        wrapped: whether results and errors are in JSON-RPC envelopes.

    Attributes:
        answer: the result of a non-streaming response.
        error: the error as {code, message}, or None.
        silence: the longest time without a byte while the response was open.
        frames: the number of events received.
    """

    def __init__(self, frame: OnFrame, *, wrapped: bool) -> None:
        self.frame, self._wrapped = frame, wrapped
        self.answer: Json | None = None
        self.error: Json | None = None
        self.silence = 0.0
        self.frames = 0
        self._last_byte_at = time.monotonic()
        self._buffer = b""
        self._id: int | None = None

    def record_activity(self) -> None:
        """Records that response bytes have arrived, to measure the longest silence."""
        now = time.monotonic()
        self.silence = max(self.silence, now - self._last_byte_at)
        self._last_byte_at = now

    def sse(self, data: bytes) -> None:
        """Parses more bytes of an event stream."""
        self.record_activity()
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        for line in lines:
            name, _, value = line.partition(b": ")
            if name == b"id":
                self._id = int(value)
            elif name == b"data":
                self._record_body(orjson.loads(value))
                self._id = None

    def buffer_body(self, data: bytes) -> None:
        """Buffers more bytes of a non-streaming response."""
        self.record_activity()
        self._buffer += data

    def end(self) -> None:
        """Parses the buffered response once it is complete or has broken off; a late error truncates the body."""
        try:
            body: Any = orjson.loads(self._buffer)
        except orjson.JSONDecodeError:
            return
        if "error" in body:
            self.error = _error(body["error"])
        else:
            # Non-A2A bodies, such as the 503 of a gateway that has not found its group, are left to the SDK.
            self.answer = body.get("result") if self._wrapped else body

    def _record_body(self, body: Json) -> None:
        if "error" in body:
            self.error = _error(body["error"])
        else:
            self.frames += 1
            self.frame(self._id, body["result"] if self._wrapped else body)


def _error(error: Json) -> Json:
    reason = next((each["reason"] for each in error.get("details", []) if "reason" in each), None)
    rest = "status" in error
    return {"code": CODES.get(str(reason), -32603) if rest else error["code"], "message": error.get("message", "")}


TAP: ContextVar[Tap | None] = ContextVar("TAP", default=None)
"""The tap of the operation that the current coroutine is running."""


async def _attach_tap(response: httpx.Response) -> None:
    """Copies a response's body to the current operation's ``Tap`` while it is read."""
    tap = TAP.get()
    if tap is not None and not response.url.path.endswith("agent-card.json"):
        tap.record_activity()
        assert isinstance(response.stream, httpx.AsyncByteStream)
        events = response.headers.get("content-type", "").startswith("text/event-stream")
        response.stream = _TappedStream(response.stream, tap, events=events)


class _TappedStream(httpx.AsyncByteStream):
    def __init__(self, inner: httpx.AsyncByteStream, tap: Tap, *, events: bool) -> None:
        self._inner, self._tap, self._events = inner, tap, events

    async def __aiter__(self) -> AsyncIterator[bytes]:
        take = self._tap.sse if self._events else self._tap.buffer_body
        async for data in self._inner:
            take(data)
            yield data
        if not self._events:
            self._tap.end()

    async def aclose(self) -> None:
        await self._inner.aclose()


# -----------------------------------------------------------------------------------------------------------------
# The gateway client.


INPUT_REQUIRED = "INPUT_REQUIRED"


@dataclass(slots=True)
class OperationResult:
    """The outcome of one operation.

    Attributes:
        task: the task's id; "" until a frame names it.
        state: the latest task state, without its prefix.
        last: the latest SSE id.
        message: whether the agent replied with a Message.
        answer: the ``result`` of a non-streaming response.
        error: None, "transport", or the JSON-RPC error code as text.
    """

    task: str = ""
    state: str = ""
    last: int | None = None
    message: bool = False
    answer: Json = field(default_factory=dict)
    error: str | None = None

    @property
    def is_finished(self) -> bool:
        """Whether the task has ended or the agent replied with a Message."""
        return self.message or self.state in TERMINAL

    def apply(self, event: Json) -> None:
        """Updates the task id and state from an event."""
        if "message" in event:
            self.message = True
        elif task := event.get("task"):
            self.task, self.state = task["id"], state_of(task["status"])
        elif update := event.get("statusUpdate"):
            self.task, self.state = update["taskId"], state_of(update["status"])
        elif update := event.get("artifactUpdate"):
            self.task = update["taskId"]


class GatewayClient:
    """A client of one gateway, which reconnects after each failure.

    Args:
        client: the client's name.
        gate: the gateway's name.
        url: the gateway's URL.
        history: records the operations.
        streaming: whether messages are sent with ``SendStreamingMessage``.
        binding: "JSONRPC" or "HTTP+JSON".
    """

    def __init__(
        self, client: str, gate: str, url: str, history: History, *, streaming: bool, binding: str = "JSONRPC"
    ) -> None:  # fmt: skip
        self.client, self.gate, self._url, self._history = client, gate, url, history
        self._streaming, self._binding = streaming, binding
        self._web: httpx.AsyncClient | None = None
        self._sdk: Client | None = None

    async def send(
        self, message: Json, leave: Callable[[OperationResult], bool], **configuration: Any
    ) -> OperationResult:
        """Sends a message and follows the response until it ends or ``leave`` returns True."""
        params: Json = {"message": message}
        if configuration:
            params["configuration"] = configuration
        method = "SendStreamingMessage" if self._streaming else "SendMessage"
        note = {
            "message": message["messageId"],
            "to": message.get("taskId", ""),
            "text": message["parts"][0]["text"],
        }
        request = ParseDict(params, SendMessageRequest())
        return await self._follow(method, lambda sdk: sdk.send_message(request), leave, **note)

    async def subscribe(
        self, task: str, last: int | None, leave: Callable[[OperationResult], bool]
    ) -> OperationResult:
        """Subscribes to a task, resuming after the SSE id ``last`` if it is given."""
        context = None if last is None else ClientCallContext(service_parameters={"Last-Event-ID": str(last)})
        request = SubscribeToTaskRequest(id=task)
        return await self._follow(
            "SubscribeToTask", lambda sdk: sdk.subscribe(request, context=context), leave, task=task, after=last
        )

    async def get(self, task: str) -> OperationResult:
        """Fetches a task with GetTask and records the operation."""
        return await self._call("GetTask", lambda sdk: sdk.get_task(GetTaskRequest(id=task)), task=task)

    async def cancel(self, task: str) -> OperationResult:
        """Cancels a task with CancelTask and records the operation."""
        return await self._call("CancelTask", lambda sdk: sdk.cancel_task(CancelTaskRequest(id=task)), task=task)

    async def page(self, token: str, size: int, state: str | None = None) -> OperationResult:
        """Fetches one page of ListTasks, of all tasks or of those in a state."""
        request = ListTasksRequest(page_size=size, page_token=token, status=state)
        return await self._call("ListTasks", lambda sdk: sdk.list_tasks(request))

    async def close(self) -> None:
        """Closes the connection."""
        if self._sdk is not None:
            await self._sdk.close()
        if self._web is not None:
            await self._web.aclose()
        self._sdk = self._web = None

    async def _client(self) -> Client:
        if self._sdk is None:
            # httpx's default timeout, but longer for connecting: all clients share one process, which may lag.
            timeout = httpx.Timeout(5.0, connect=30.0)
            self._web = httpx.AsyncClient(
                event_hooks={"response": [_attach_tap]}, timeout=timeout, trust_env=False, headers=KEEP_ALIVE
            )
            config = ClientConfig(
                httpx_client=self._web, streaming=self._streaming, supported_protocol_bindings=[self._binding]
            )
            self._sdk = await create_client(self._url, config)
        return self._sdk

    async def _follow(
        self, method: str, call: Callable[[Client], AsyncIterator[Any]], leave: Callable[[OperationResult], bool],
        **note: Any,
    ) -> OperationResult:  # fmt: skip
        seen = OperationResult(task=note.get("task") or note.get("to") or "")
        op = self._history.begin(self.client, self.gate, method, **note)

        def frame(number: int | None, event: Json) -> None:
            self._history.note("frame", op=op, id=number, event=event)
            seen.apply(event)
            seen.last = number if number is not None else seen.last

        async def work() -> Json:
            yielded, left = 0, False
            async with aclosing(call(await self._client())) as events:  # type: ignore[type-var]
                async for _ in events:
                    yielded += 1
                    left = leave(seen)
                    if left:
                        break
            return {"events": yielded, "left": left}

        await self._carry_out(op, seen, frame, work())
        if seen.answer:
            seen.apply(seen.answer)
        return seen

    async def _call(
        self, method: str, call: Callable[[Client], Coroutine[Any, Any, Any]], **note: Any
    ) -> OperationResult:
        seen = OperationResult(task=note.get("task", ""))
        op = self._history.begin(self.client, self.gate, method, **note)

        async def work() -> Json:
            await call(await self._client())
            return {}

        await self._carry_out(op, seen, lambda *_: None, work())
        if seen.answer and method != "ListTasks":
            seen.apply({"task": seen.answer})
        return seen

    async def _carry_out(
        self, op: int, seen: OperationResult, frame: OnFrame, work: Coroutine[Any, Any, Json]
    ) -> None:
        tap = Tap(frame, wrapped=self._binding == "JSONRPC")
        end_fields: Json = {}
        before = TAP.set(tap)
        try:
            end_fields = await work
        except asyncio.CancelledError:
            self._history.note("end", op=op, ok=False, error="left")
            raise
        except Exception as error:  # noqa: BLE001 - the checker judges
            if tap.error is None and not tap.frames:
                tap.end()
            seen.error = str(tap.error["code"]) if tap.error else "transport"
            cause = error.__cause__ or error
            end_fields = {"error": seen.error, "said": str((tap.error or {}).get("message") or repr(cause))[:300]}
            with suppress(Exception):
                await self.close()
        finally:
            TAP.reset(before)
        if tap.answer is not None and seen.error is None:
            seen.answer = tap.answer
            end_fields["answer"] = tap.answer
        self._history.note(
            "end", op=op, ok=seen.error is None, frames=tap.frames, silence=round(tap.silence, 3), **end_fields
        )
