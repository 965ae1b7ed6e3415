"""The A2A operations over ``ports.TaskService``, shared by all bindings.

Parameters are JSON objects, and results are JSON text or journal frames. Every operation that changes a task runs
in its own asyncio task, so a client's disconnect cannot cancel it.
"""

from __future__ import annotations

import asyncio
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from bridge import jsontext
from bridge.a2a.protocol import params as check
from bridge.a2a.protocol.dialect import (
    AUTH_REQUIRED,
    INTERRUPTED,
    V03,
    V10,
    Operation,
    kind_of,
    message_of,
    state_of,
)
from bridge.a2a.protocol.extension import STATUS, URI
from bridge.a2a.protocol.faults import A2AFault, MayContinue
from bridge.a2a.protocol.routes import own_tenant
from bridge.a2a.task.current_owner import NO_HOLDER, Holder
from bridge.a2a.task.fold import with_history
from sidecar.base.errors import SidecarError
from sidecar.base.exchange import ClientRequest, Relayed, ResponseTap
from sidecar.base.ports import TaskOperations, TaskService
from sidecar.base.records import AcceptedMessage, Caller, Frame, Json, ListQuery, SendCall, Use
from sidecar.base.resources import memory
from sidecar.base.resources.pacing import take_turn
from sidecar.base.telemetry.requests import request_notes
from sidecar.relay.front.asgi import ResponseHeaders
from sidecar.relay.front.quotas import UNLIMITED, Quota

# -----------------------------------------------------------------------------------------------------------------
# Page tokens: list cursors encoded as opaque, URL-safe text.
#
# A token holds only a position and grants no access. The caller's identity determines which list it applies to.


def token_of_id(id_: str) -> str:
    """Encodes the position after an id as a page token."""
    return urlsafe_b64encode(id_.encode()).decode().rstrip("=")


def id_of(token: str) -> str:
    """Decodes the id in a page token.

    Raises:
        A2AFault: InvalidParams, if the token is malformed.
    """
    try:
        id_ = urlsafe_b64decode(token.encode("ascii") + b"=" * (-len(token) % 4)).decode()
    except ValueError:
        id_ = ""
    if not id_ or token_of_id(id_) != token:
        raise A2AFault("InvalidParams", "pageToken: not a token of this server")
    return id_


def token_of(cursor: tuple[int, str]) -> str:
    """Encodes the cursor ``(status_at, task_id)`` as a page token."""
    return token_of_id(f"{cursor[0]} {cursor[1]}")


def cursor_of(token: str) -> tuple[int, str]:
    """Decodes the cursor in a page token. Raises as ``id_of``."""
    at, _, task_id = id_of(token).partition(" ")
    with suppress(ValueError):
        if task_id and str(int(at)) == at and -(2**63) <= int(at) < 2**63:
            return int(at), task_id
    raise A2AFault("InvalidParams", "pageToken: not a token of this server")


# -----------------------------------------------------------------------------------------------------------------
# Inspection of journalled events before the front sends them.
#
# The checks look at the raw bytes first, so that most streamed events are never parsed again.


TASK = b'{"task":'
_MESSAGE = b'{"message":'
_NO_MESSAGE = (TASK, b'{"statusUpdate":', b'{"artifactUpdate":')
_AUTH_REQUIRED = AUTH_REQUIRED.encode()


def is_message(event: bytes) -> bool:
    """Returns whether a StreamResponse is a Message, usually without parsing it."""
    if event.startswith(_MESSAGE):
        return True
    return not event.startswith(_NO_MESSAGE) and kind_of(jsontext.parse(event)) == "message"


def merge_messages(messages: list[bytes]) -> bytes:
    """Returns a series of Message events as one: the last, with the parts of all."""
    if len(messages) == 1:
        return messages[0]
    parsed = [jsontext.parse(each)["message"] for each in messages]
    parts = [part for each in parsed for part in each.get("parts") or ()]
    return jsontext.write({"message": {**parsed[-1], "parts": parts}})


def interrupts(event: bytes) -> bool:
    """Returns whether a blocking send returns at this event, although a stream would stay open."""
    return _AUTH_REQUIRED in event and state_of(jsontext.parse(event)) in INTERRUPTED


def trim_history(frame: Frame, length: int) -> Frame:
    """Trims the history of a Task frame to ``length`` messages. Other frames are returned unchanged."""
    if not frame.event.startswith(TASK):
        return frame
    event = jsontext.parse(frame.event)
    return frame._replace(event=jsontext.write({**event, "task": with_history(event["task"], length)}))


# -----------------------------------------------------------------------------------------------------------------
# Ownership metadata for clients that activated the durability extension.
#
# The task's current owner is added to the metadata of a Task, of a stream's first event, and of the first event
# after a change of owner. Other clients get the journalled bytes unchanged, at no extra cost.


class TaskStreamer:
    """Adds one task's owner to the answers for one client.

    Args:
        extensions: the extension URIs that the client activated.
    """

    __slots__ = ("_extension_active", "_fence", "_reported_holder", "_task_id", "_tasks")

    def __init__(self, tasks: TaskOperations, task_id: str, extensions: tuple[str, ...]) -> None:
        self._tasks, self._task_id = tasks, task_id
        self._extension_active = URI in extensions
        self._fence = -1
        self._reported_holder: Holder | None = None

    async def task(self, task: bytes) -> bytes:
        """Returns the Task, with its owner added if the client activated the extension."""
        request_notes().on_result(task)
        if not self._extension_active:
            return task
        self._reported_holder = await self._tasks.holder(self._task_id)
        if self._reported_holder == NO_HOLDER:
            return task
        return jsontext.write(_with_holder(jsontext.parse(task), self._reported_holder))

    async def frames(self, batch: list[Frame]) -> list[Frame]:
        """Returns the events, with the owner added to the first one and after each change."""
        request_notes().on_events(batch)
        if not self._extension_active:
            return batch
        return [each if each.fence == self._fence else await self._frame(each) for each in batch]

    async def _frame(self, frame: Frame) -> Frame:
        self._fence = frame.fence
        holder = await self._tasks.holder(frame.journal or self._task_id)
        if holder in (self._reported_holder, NO_HOLDER):
            return frame
        event = jsontext.parse(frame.event)
        if "message" in event:  # a Message has no task, and so no owner
            return frame
        self._reported_holder = holder
        event = {kind: _with_holder(update, holder) for kind, update in event.items()}
        return frame._replace(event=jsontext.write(event))


def _with_holder(update: Json, holder: Holder) -> Json:
    return {**update, "metadata": {**(update.get("metadata") or {}), STATUS: holder.status()}}


# -----------------------------------------------------------------------------------------------------------------
# The operations.


T = TypeVar("T")

FORWARDED = frozenset({"GetTask", "ListTasks", "CancelTask"})
"""The operations that the agent answers while it has their tasks."""

NEXT_MESSAGE_S = 10.0
"""How long a blocking call waits for a further Message from an agent that keeps its stream open after one."""


@dataclass(frozen=True, slots=True)
class Call:
    """One request of a client.

    Attributes:
        headers: the end-to-end headers.
        extensions: the extension URIs that the client activated.
        last_event_id: the client's ``Last-Event-ID``, from which a stream resumes.
        protocol: the client's A2A version.
        response_headers: the headers for the response; the agent's are added when they are known.
        withheld: the caller's ``Authorization`` header, if it is neither journalled nor sent to the agent.
        quota: the caller's limits.
        request: the HTTP request, if the agent could be sent it as it is.
        tap: gets the agent's response to that request.
        pass_on: proxies the request; None if the agent is down, lacks its version, or must not decide.
        journal: the journal of the task that it names, once found. Empty for a send, which may begin a new one.
    """

    params: Json
    caller: Caller
    headers: Mapping[str, str] = field(default_factory=dict)
    extensions: tuple[str, ...] = ()
    last_event_id: str | None = None
    size: int = 0
    protocol: str = V10
    response_headers: ResponseHeaders = field(default_factory=ResponseHeaders)
    withheld: bytes = field(default=b"", repr=False)
    quota: Quota = UNLIMITED
    request: ClientRequest | None = field(default=None, repr=False)
    tap: ResponseTap | None = None
    pass_on: Callable[[], Awaitable[None]] | None = None
    journal: str = ""

    @property
    def presented_headers(self) -> Mapping[str, str]:
        """The end-to-end headers including withheld credentials."""
        return (
            {**self.headers, "authorization": self.withheld.decode("latin-1")} if self.withheld else self.headers
        )


class Operations:
    """The task operations that a client can call.

    Attributes:
        is_journalled: the operations are journalled; False for those that bypass the journal.
    """

    def __init__(self, service: TaskService, bypassing: TaskOperations | None = None) -> None:
        self._service, self._tasks, self.is_journalled = service, bypassing or service, bypassing is None
        self._running: set[asyncio.Task[Any]] = set()
        self.unary: dict[str, Callable[[Call], Awaitable[bytes]]] = {
            "GetTask": self.get,
            "ListTasks": self.page,
            "CreateTaskPushNotificationConfig": self.put_receiver,
            "GetTaskPushNotificationConfig": self.get_receiver,
            "ListTaskPushNotificationConfigs": self.page_receivers,
            "DeleteTaskPushNotificationConfig": self.delete_receiver,
        }

    @property
    def stale(self) -> bool:
        """Whether reads may be stale now."""
        return self._service.stale

    async def locate(self, operation: Operation, call: Call) -> tuple[Call, str | None]:
        """Looks up the journal of the task that a request names.

        Returns:
            The request, with ``Call.journal`` set if that applies, and the journal: "" if the task has none, and
            None if the request names no task.

        Raises:
            StoreError: the journals cannot be read.
        """
        request_notes().on_params(params := call.params, own_tenant(call.caller.tenant), call.protocol)
        named = message_of(params) if operation.kind == "send" else params
        task_id = named.get("taskId" if operation.kind in ("send", "push") else "id")
        journal = await self._service.locate(task_id, call.caller) if task_id else None
        if journal and operation.kind != "send":
            call = replace(call, journal=journal)
        return call, journal

    def is_agents(self, operation: Operation, call: Call, journal: str | None) -> bool:
        """Returns whether only the agent can answer a request. ``journal`` is the result of ``locate``."""
        if operation.kind == "send":
            if bypasses := self._service.may_bypass and not journal:
                self._service.note_bypass()
            return bypasses
        if operation.name != "ListTasks":
            return not journal
        try:
            list_query(call.params)
        except A2AFault:  # such as for the agent's own page token
            return True
        return False

    async def for_request(self, operation: Operation, call: Call, journal: str | None) -> Operations:
        """Returns ``self``, or the operations without a journal for a request that must be translated."""
        is_about_task = operation.kind in ("read", "cancel") and journal == ""
        if not (is_about_task or (operation.kind == "send" and self.is_agents(operation, call, journal))):
            return self
        bypassing = await self._service.bypassing(call.caller, call.headers)
        return self if bypassing is None else Operations(self._service, bypassing)

    async def forward(self, operation: Operation, call: Call, journal: str | None, tap: ResponseTap) -> bool:
        """Sends a request of ``FORWARDED`` to the agent, if that has its tasks. Returns whether it answered."""
        assert tap.request is not None
        service, own, params = self._service, Relayed(tap.request, tap), call.params
        if operation.name == "ListTasks":
            query = list_query(params)
            return not query.page_after and await service.forward_list(query, call.caller, call.headers, own)
        if not journal or URI in call.extensions:
            return False
        if operation.name == "GetTask":
            return await service.forward_get(journal, params["id"], call.caller, call.headers, own)
        return await self._run_detached(service.forward_cancel(journal, params, call.caller, call.headers, own))

    async def get(self, call: Call) -> bytes:
        """Handles GetTask (§3.1.3) and returns the Task."""
        task_id = check.required(call.params, "id")
        length = check.history_length(call.params)
        task_id, task = await self._call_or_follow(
            task_id, call, Use.READ, lambda found, caller: self._tasks.get(found, caller, length)
        )
        return await TaskStreamer(self._tasks, task_id, call.extensions).task(task)

    async def page(self, call: Call) -> bytes:
        """Handles ListTasks (§3.1.4) and returns a ListTasksResponse."""
        query = list_query(call.params)
        page = await self._tasks.list(query, call.caller, call.presented_headers)
        return jsontext.write(
            {
                "tasks": page.tasks,
                "nextPageToken": token_of(page.next_after) if page.next_after else "",
                "pageSize": query.page_size,
                "totalSize": page.total,
            }
        )

    async def cancel(self, call: Call) -> bytes:
        """Handles CancelTask (§3.1.5) and returns the Task."""
        task_id = check.required(call.params, "id")
        cancel = partial(self._tasks.cancel, params=call.params, headers=call.headers)
        memory.current().accepted = True  # a cancel frees memory, and its answer must not be refused afterwards
        task_id, task = await self._run_detached(self._call_or_follow(task_id, call, Use.CHANGE, cancel))
        return await TaskStreamer(self._tasks, task_id, call.extensions).task(task)

    async def put_receiver(self, call: Call) -> bytes:
        """Handles CreateTaskPushNotificationConfig (§3.1.7) and returns the configuration."""
        put = partial(self._tasks.receivers.put, protocol=call.protocol)
        return jsontext.write(await self._run_detached(self._of_receivers(put, call.params, call)))

    async def get_receiver(self, call: Call) -> bytes:
        """Handles GetTaskPushNotificationConfig (§3.1.8). A 0.3 client that gives no id gets the first one."""
        if call.protocol == V03 and not call.params.get("id"):
            page = await self._of_receivers(self._tasks.receivers.page, {**call.params, "pageSize": 1}, call)
            if page.get("configs"):
                return jsontext.write(page["configs"][0])
        return jsontext.write(await self._of_receivers(self._tasks.receivers.get, call.params, call))

    async def page_receivers(self, call: Call) -> bytes:
        """Handles ListTaskPushNotificationConfigs (§3.1.9) and returns one page."""
        params = dict(call.params)
        if token := check.optional(params, "pageToken"):
            params["pageToken"] = id_of(token)
        page = await self._of_receivers(self._tasks.receivers.page, params, call)
        if "nextPageToken" in page:
            page["nextPageToken"] = token_of_id(page["nextPageToken"])
        return jsontext.write(page)

    async def delete_receiver(self, call: Call) -> bytes:
        """Handles DeleteTaskPushNotificationConfig (§3.1.10) and returns an empty result."""
        await self._run_detached(self._of_receivers(self._tasks.receivers.delete, call.params, call))
        return b""

    async def send(self, call: Call, *, unary: bool = False) -> AcceptedMessage:
        """Accepts a message. Pass the result to ``events``, or to ``result`` if ``unary``."""
        check.check_send(call.params)
        accepted = SendCall(
            call.params, call.caller, call.extensions, call.headers, call.size, call.protocol, unary=unary
        )
        task_id = call.params["message"].get("taskId")
        if not task_id:
            return await self._run_detached(self._send_first(accepted, call))

        return await self._run_detached(self._send_named(task_id, accepted, call))

    def events(self, sent: AcceptedMessage | None, call: Call) -> AsyncGenerator[list[Frame], None]:
        """Returns the stream of an accepted message, or without one that of SubscribeToTask."""
        return self.subscribe(call) if sent is None else self.follow(sent, call)

    def result(self, sent: AcceptedMessage | None, call: Call) -> Awaitable[bytes]:
        """Returns the blocking result of an accepted message, or without one that of CancelTask."""
        return self.cancel(call) if sent is None else self.conclude(sent, call)

    async def follow(self, sent: AcceptedMessage, call: Call) -> AsyncGenerator[list[Frame], None]:
        """Yields the events that follow a message (§3.1.2), until its stream ends."""
        length = check.history_length(check.section(call.params, "configuration"))
        streamer = TaskStreamer(self._tasks, sent.task_id, call.extensions)
        async with aclosing(self._tail(sent, call)) as tail:
            async for batch in tail:
                frames = await streamer.frames(batch)
                yield frames if length is None else [trim_history(frame, length) for frame in frames]
        call.quota.remove_task(sent.task_id)

    async def conclude(self, sent: AcceptedMessage, call: Call) -> bytes:
        """Returns a message's SendMessageResponse once the task is terminal or interrupted (§3.2.2).

        With ``returnImmediately``, it returns after the first event.
        """
        configuration = check.section(call.params, "configuration")
        immediately = check.flag(configuration, "returnImmediately")
        length = check.history_length(configuration)
        message, task_id, seen = await self._wait(sent, call, immediately=immediately)
        if message is not None or not immediately:
            call.quota.remove_task(sent.task_id)
        if message is not None or (call.tap is not None and call.tap.is_delivered):
            return message or b""
        if sent.is_unchecked and not seen:
            await self._check_sender(call)
        task = await self._tasks.get(task_id, sent.caller or call.caller, length, 0 if immediately else seen)
        return b"%b%b}" % (TASK, await TaskStreamer(self._tasks, task_id, call.extensions).task(task))

    async def subscribe(self, call: Call) -> AsyncGenerator[list[Frame], None]:
        """Handles SubscribeToTask (§3.1.6): yields the Task and then its events, until the task ends.

        With ``Last-Event-ID``, it yields only the events after that position; an invalid position is ignored. A
        question does not end the subscription (decision 0004).
        """
        task_id = check.required(call.params, "id")
        memory.current().accepted = True  # a stream has keep-alives, so it can wait for its turn
        task_id, (seq, task) = await self._call_or_follow(task_id, call, Use.READ, self._tasks.snapshot)
        streamer, after = TaskStreamer(self._tasks, task_id, call.extensions), _position(call.last_event_id)
        first = [Frame(seq, b"%b%b}" % (TASK, task), False)]
        del task  # it may be large, and a subscription lives long
        if after is None or after > seq or not await self._tasks.takes_cursor(task_id):
            after = seq
            yield await streamer.frames(first)
        del first
        async with aclosing(self._tasks.tail(task_id, after, past_questions=True)) as tail:
            async for batch in tail:
                yield await streamer.frames(batch)

    def answered(self, sent: AcceptedMessage) -> None:
        """Records in the background that the response was sent in full."""
        self._start(self._tasks.answered(sent))

    async def close(self) -> None:
        """Waits for all background operations."""
        while self._running:
            await asyncio.wait(tuple(self._running))

    async def _send_named(self, task_id: str, accepted: SendCall, call: Call) -> AcceptedMessage:
        """Sends a message to the task that it names. Without an open one, the agent decides in a new journal."""
        follows = ""

        async def send(journal: str, caller: Caller) -> AcceptedMessage:
            nonlocal follows
            follows = journal
            sent = await self._send_counted(replace(accepted, caller=caller, journal=journal), call)
            return replace(sent, caller=caller)

        try:
            journal = await self._tasks.locate(task_id, call.caller) if call.tap is not None else ""
            if journal and await self._service.judges_answer(journal, task_id, call.caller, call.headers):
                return replace(await send(journal, call.caller), is_unchecked=True)
            return (await self._call_or_follow(task_id, call, Use.CHANGE, send))[1]
        except MayContinue:
            pass
        except A2AFault as fault:
            if fault.name != "TaskNotFound" or fault.metadata != {"taskId": task_id} or not self.is_journalled:
                raise
            follows = ""
        return await self._send_first(replace(accepted, journal="", follows=follows), call)

    async def _send_first(self, accepted: SendCall, call: Call) -> AcceptedMessage:
        """Sends a journal's first message if the caller may run another task."""
        await take_turn()
        await memory.budget.admit()
        if call.quota.full:
            await call.quota.recount(self._tasks.running)
        with call.quota.new_task():
            return await self._send_counted(accepted, call)

    async def _send_counted(self, accepted: SendCall, call: Call) -> AcceptedMessage:
        """Sends a message, and counts its task as running."""
        sent, quota = await self._tasks.send(accepted, call.tap), call.quota
        if call.tap is not None and (sent.attached or sent.since):
            call.tap.close()
        request_notes().on_accepted(sent.task_id, repeated=sent.attached)
        reservation = memory.current()
        reservation.accepted = True
        reservation.release()  # the message now belongs to its task
        quota.add_task(sent.task_id)
        if quota.needs_recount:
            self._start(quota.recount(self._tasks.running))
        return sent

    async def _call_or_follow(
        self, task_id: str, call: Call, use: Use, operation: Callable[[str, Caller], Awaitable[T]]
    ) -> tuple[str, T]:
        """Calls ``operation`` with a task's journal and the authorized caller. Also returns the journal's id.

        A client knows a queued task's id before the agent can take its message as an answer to another task.
        """

        async def call_at(journal: str) -> tuple[str, T]:
            try:
                caller = await self._tasks.authorize(journal, call.caller, call.presented_headers, use)
                return journal, await operation(journal, caller)
            except A2AFault as fault:
                raise fault.about(journal, task_id) from None
            except SidecarError as error:
                error.message = error.message.replace(journal, task_id)
                raise

        journal = call.journal or await self._tasks.locate(task_id, call.caller) or task_id
        try:
            return await call_at(journal)
        except A2AFault as fault:
            if fault.name != "TaskNotFound" or not (target := await self._tasks.moved_to(journal)):
                raise
        return await call_at(target)

    async def _of_receivers(
        self, operation: Callable[..., Coroutine[Any, Any, Any]], params: Json, call: Call
    ) -> Any:
        """Calls a webhook operation. The id of a task's default webhook is its journal's, shown as the task's."""
        public = params.get("taskId", "")

        async def of_task(journal: str, caller: Caller) -> Any:
            own = {"taskId": journal, **({"id": journal} if params.get("id") == public else {})}
            result = await operation(params | own, caller)
            for config in result.get("configs", [result]) if result else ():
                config |= {name: public for name in ("id", "taskId") if config.get(name) == journal}
            return result

        return (await self._call_or_follow(public, call, Use.PUSH, of_task))[1]

    async def _tail(self, sent: AcceptedMessage, call: Call) -> AsyncGenerator[list[Frame], None]:
        """Yields the journal's events for a message, except those of the agent's own response."""
        tap, is_unchecked = call.tap, sent.is_unchecked
        async with aclosing(self._tasks.tail(sent.task_id, sent.after, since=sent.since, tap=tap)) as tail:
            async for batch in tail:
                if is_unchecked and tap is not None and not tap.position:
                    await self._check_sender(call)
                is_unchecked = False
                if batch[0].headers:
                    call.response_headers.relayed = batch[0].headers
                else:
                    yield batch

    async def _check_sender(self, call: Call) -> None:
        """Raises unless the sender of a later message may read its task."""
        read = partial(self._tasks.get, history_length=0)
        await self._call_or_follow(call.params["message"]["taskId"], call, Use.READ, read)

    async def _wait(
        self, sent: AcceptedMessage, call: Call, *, immediately: bool
    ) -> tuple[bytes | None, str, int]:
        """Waits until a blocking send can return: the Message, or else the task's id and its last position."""
        messages: list[bytes] = []
        silence = asyncio.timeout(None)
        try:
            async with aclosing(self._tail(sent, call)) as tail, silence:
                async for batch in tail:
                    for frame in batch:
                        if is_message(frame.event):
                            messages.append(frame.event)
                        elif immediately or frame.ends or interrupts(frame.event):
                            return None, frame.journal or sent.task_id, frame.seq
                        else:
                            messages.clear()
                    silence.reschedule(asyncio.get_running_loop().time() + NEXT_MESSAGE_S if messages else None)
        except TimeoutError:
            if not silence.expired():  # a read has timed out, and the task is still at work
                raise
        return merge_messages(messages) if messages else None, sent.task_id, 0

    async def _run_detached(self, work: Coroutine[Any, Any, T]) -> T:
        """Awaits work that continues even if the caller is cancelled."""
        return await asyncio.shield(self._start(work))

    def _start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.ensure_future(work)
        self._running.add(task)
        task.add_done_callback(self._consume_exception)
        return task

    def _consume_exception(self, task: asyncio.Task[Any]) -> None:
        self._running.discard(task)
        if not task.cancelled():
            task.exception()  # marks it as retrieved; any waiting caller got it


def list_query(params: Json) -> ListQuery:
    """Validates a ListTasksRequest (§3.1.4) and returns its query.

    Raises:
        A2AFault: InvalidParams.
    """
    token = check.optional(params, "pageToken")
    return ListQuery(
        context_id=check.optional(params, "contextId"),
        task_state=check.task_state(params),
        status_after_ms=check.timestamp_ms(params, "statusTimestampAfter"),
        page_size=check.integer(params, "pageSize", 1, check.PAGE_SIZE_MAX) or check.PAGE_SIZE,
        page_after=cursor_of(token) if token else None,
        history_length=check.history_length(params),
        include_artifacts=check.flag(params, "includeArtifacts"),
    )


def _position(text: str | None) -> int | None:
    """Parses ``Last-Event-ID`` as a journal position. Returns None if it is not one."""
    if text is None or not text.isascii() or not text.isdecimal() or len(text) > 18:
        return None
    return int(text)
