"""A message that a run sends to another agent: tells the child of its parent, learns its id, and reattaches to it.

A child behind a sidecar is reattached to by sending its message again, which that sidecar answers from its
journal. Any other child is read with GetTask, so its id must be known.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus

from bridge.a2a.auth.credentials import QUERY, Pairs, find
from bridge.calls.content.answers import AnswerReader, request_ids
from bridge.calls.content.streams import decoded as parsed
from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import Api
from bridge.calls.services.children import (
    PARENT_HEADER,
    ChildMessage,
    Parent,
    Progress,
    depth_of,
    result_of,
    subscribed_task,
)
from bridge.calls.stored.ledger import step_of
from bridge.journal import Kind
from bridge.jsontext import write
from sidecar.base.config.recording import ChildOptions
from sidecar.base.records import Json
from sidecar.base.util.encoding import Decoder, Undecodable
from sidecar.recorder.proxy.messages import (
    EVENT_STREAM,
    Reply,
    Request,
    Response,
    Send,
    UpstreamFailed,
    single_chunk,
    with_header,
    without,
)
from sidecar.recorder.proxy.outbound.child_sidecars import (
    POLL_FIRST_S,
    POLL_MAX_S,
    RESUME_HEADER,
    TASK_BYTES_MAX,
    ChildSidecars,
    SidecarRequest,
    pieces_of,
    value_of,
)
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.runtime.agent_state.runs import Run

KEEP_ALIVE_S = 1.0
_CARD_PATH = "/.well-known/agent"
_ID_MEMBER = re.compile(rb'("(?:messageId|contextId)"\s*:\s*)("[^"\\]*")')
_MESSAGE_ONLY_HEADERS = ("content-encoding", "accept", "accept-encoding", "idempotency-key", RESUME_HEADER)


class Children:
    """The state that all messages to children share.

    Args:
        options: see ``ChildOptions``.
        cancel: cancels a child, given its encrypted address and its id.
    """

    def __init__(self, options: ChildOptions, cancel: Callable[[str, str], Awaitable[object]]) -> None:
        self.options, self.cancel = options, cancel
        self.sidecars = ChildSidecars(options.first_contact_s)

    def note_replay(self, request: Request, journal: CallJournal, call: int) -> None:
        """Learns from a recorded message that its address has a sidecar, which is worth waiting for."""
        if journal.ledger and (group := journal.ledger.children.get(step_of(call), {}).get("group")):
            self.sidecars.remember(request.url, group)

    def for_reads(self, call: Call, request: Request, send: Send, journal: CallJournal) -> Send:
        """Returns the ``Send`` for a call that is no message, but may read a child's Task or its agent's card."""
        is_read = call.api is not Api.MCP_CALL and not (call.effect or call.is_subscription)
        is_of_agent = call.may_be_a2a or _CARD_PATH in request.path
        if call.is_subscription and (child := _subscribed_child(call, request, journal)):
            send = partial(_subscribe, send, journal, child, next(iter(request_ids(call.body)), None))
            if group := child["group"]:
                send = SidecarRequest(self.sidecars, group, send, journal.run, streams=True).send
        elif is_read and is_of_agent and (group := self.sidecars.group_of_server(request.url)):
            send = SidecarRequest(self.sidecars, group, send, journal.run, streams=False).send
        elif is_read and _CARD_PATH in request.path:
            send = partial(self._fetch_card, send, journal.run)
        is_tracked = call.may_be_a2a and journal.ledger is not None and call.target in journal.ledger.child_targets
        return _with_child_tracking(send, journal, call.target) if is_tracked else send

    @asynccontextmanager
    async def _fetch_card(self, send: Send, run: Run, request: Request) -> AsyncIterator[Response]:
        """Requests the card of an agent that may have a sidecar. Only a failure is a reason to find that out."""
        async with AsyncExitStack() as stack:
            response = None
            with suppress(UpstreamFailed):
                response = await stack.enter_async_context(send(request))
            if response is None or response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                if group := await self.sidecars.group_at(request, send):
                    send = SidecarRequest(self.sidecars, group, send, run, streams=False).send
                if group or response is None:
                    response = await stack.enter_async_context(send(request))
            yield response


class ChildCall:
    """One message to a child.

    Args:
        shared: see ``Children``.
        journal: the journal of the parent's run.
        call, request, send: the agent's call.

    Attributes:
        group: the group of the child's sidecar, or "".
    """

    def __init__(self, shared: Children, journal: CallJournal, call: Call, request: Request, send: Send) -> None:
        assert call.child is not None
        assert journal.run.journal is not None
        self._shared, self._journal, self._handoff = shared, journal, journal.run.journal.handoff
        self._call, self._message, self.request, self._send = call, call.child, request, send
        self._depth = depth_of(self._handoff.dispatched) + 1
        self._parent, self._address = Parent(journal.run.task, 0, public=self._handoff.named), ""
        self._progress, self._polls = Progress(), False
        self._first: Json | None = None  # the URL and headers that began the child, if they differ in credentials
        self.group = ""

    async def prepare(self) -> None:
        """Finds out whether the child is behind a sidecar.

        Raises:
            CallRefused: the tree is too deep, or the child could never start.
        """
        if self._depth > (depth_max := self._shared.options.depth_max):
            text = (
                f"this message would begin a task {self._depth} levels below its root, and children.depth_max is "
                f"{depth_max}; do agents call each other in a circle?"
            )
            raise CallRefused("max_depth", text)
        self.group = await self._shared.sidecars.group_at(self.request, self._send) or ""
        if self.group and self._journal.run.owner.blocks_child(self.group, self._message.context):
            text = (
                "this message would begin a task in its sender's group that waits for its sender's directory; "
                "put {context} into --workspace, and give the child another contextId or none"
            )
            raise CallRefused("workspace_in_use", text)

    async def reattach(self, number: int) -> bool:
        """Prepares to continue the call with this number. Returns False if that could begin its child twice."""
        assert self._handoff.calls is not None
        known = self._handoff.calls.children.get(step_of(number), {})
        self._progress = Progress(known.get("task", ""))
        self._parent = self._parent._replace(is_resent=True)
        if known.get("group") and await self._to_sidecar(known["group"]).await_sidecar(self.request):
            self.group, first = known["group"], await self._journal.child_address(number)
            if first and _secrets(first["url"], first["headers"]) != _secrets(
                self.request.url, self.request.headers
            ):
                self._first = {"url": first["url"], "headers": first["headers"]}
            return True
        self.group = ""
        self._polls = await self._read_task() is not None
        return self._polls

    async def is_worth_finishing(self) -> bool:
        """Whether only this call's answer gives a re-run or a cancel the child's state."""
        return not self.group and (not self._progress.task or await self._read_task() is None)

    @property
    def lacks_id(self) -> bool:
        """Whether the child could not be cancelled yet."""
        return not (self.group or self._progress.task or self._progress.has_ended)

    def begin(self, intent: Json) -> None:
        """Completes the call's intent, and gives ``request`` the ids that the intent holds."""
        message, request = self._message, self.request
        message_id, context = intent["message_ids"]
        if (message_id, context) != (message.message_id, message.context):
            body = write(message.with_ids(self._call.body, message_id, context))
            request = replace(request, headers=without(request.headers, "content-encoding"), body=body)
            self._message = message._replace(message_id=message_id, context=context)
        self._parent = self._parent._replace(call=intent["call"], depth=self._depth)
        request = with_header(request, PARENT_HEADER, self._parent.header())
        if traceparent := self._journal.traceparent(dict(request.headers)):
            request = with_header(request, "traceparent", traceparent)
        address = {"url": request.url, "headers": _credentials(request), "message": self._message._asdict()}
        address |= {"first": self._first} if self._first else {}
        self._address = self._journal.seal(address | {"parent": self._parent.stored(), "group": self.group})
        intent["child"] = {"group": self.group, "address": self._address}
        self.request = request

    @asynccontextmanager
    async def send(self, request: Request) -> AsyncIterator[Response]:
        """Sends the message or reattaches to its child (``messages.Send``), and journals the child's progress."""
        run = self._journal.run
        run.calls.child_waits.add(self)
        try:
            if self._polls:
                content_type = EVENT_STREAM if self._message.streams else "application/json"
                response = Response(HTTPStatus.OK, [("content-type", content_type)], self._polled())
                yield observed(response, self._note, run)
            else:
                send = self._to_sidecar(self.group, self._as_first(request)).send if self.group else self._send
                async with send(request) as response:
                    yield observed(response, self._note, run)
        finally:
            run.calls.end_child_wait(self)

    def _to_sidecar(self, group: str, as_first: Request | None = None) -> SidecarRequest:
        run, streams = self._journal.run, self._message.streams
        return SidecarRequest(self._shared.sidecars, group, self._send, run, streams=streams, as_first=as_first)

    def _as_first(self, request: Request) -> Request | None:
        if self._first is None:
            return None
        own = [each for each in request.headers if each not in _credentials(request)]
        headers = [(name, value) for name, value in self._first["headers"]]
        return replace(request, url=self._first["url"], headers=[*headers, *own])

    async def _note(self, progress: Progress) -> None:
        before = self._progress
        after = self._progress = Progress(
            before.task or progress.task, before.context or progress.context, progress.state or before.state
        )
        if (before.task, before.is_settled) == (after.task, after.is_settled):
            return
        if after.is_settled:  # its stream may stay open
            self._journal.run.calls.end_child_wait(self)
        try:
            await self._journal.note_child(self._parent.call, after)
        except CallRefused:
            # The parent has ended before this id came, so its journal could not name the child.
            is_stopped = self._handoff.cancel is not None or self._handoff.terminal in (Kind.FAILED, Kind.REJECTED)
            if is_stopped and not (before.task or after.has_ended or self._shared.options.outlive_parent):
                await self._shared.cancel(self._address, after.task)

    # --- a child without a sidecar ----------------------------------------------------------------------------

    async def _read_task(self) -> Json | None:
        """Returns the child's Task, or None if its id is not known or its agent does not return it."""
        task = self._progress.task
        return await _read_task(self._send, self.request, self._message, task) if task else None

    async def _polled(self) -> AsyncIterator[bytes]:
        """Yields the answer to the message, made from the child's Task as it changes."""
        message, before, pause_s = self._message, None, POLL_FIRST_S
        request_id = next(iter(request_ids(self._call.body)), None)
        while (task := await self._read_task()) is not None:
            is_last = Progress.of(task).is_settled or not message.waits
            if message.streams:
                events = [message.wrapped(request_id, *each) for each in message.changes(before, task)]
                yield b"".join(events) or b": working\n\n"
            elif is_last:
                yield message.wrapped(request_id, "task", task)
            if is_last:
                return
            before, pause_s = task, min(2 * pause_s, POLL_MAX_S) if task == before else POLL_FIRST_S
            await asyncio.sleep(pause_s)
        raise UpstreamFailed(f"the agent at {self.request.target} no longer returns the child task", sent=True)


async def _read_task(send: Send, request: Request, message: ChildMessage, task_id: str) -> Json | None:
    """Returns a child's Task, or None if its agent does not return it. ``request`` has its message's URL."""
    method, url, body = message.request(request.url, "GetTask", task_id)
    with suppress(UpstreamFailed):
        async with send(
            replace(request, method=method, url=url, headers=_credentials(request), body=body)
        ) as response:
            task = result_of(parsed(await _read_body(response)))
        progress = Progress.of(task)
        return task if progress.task == task_id and progress.state else None
    return None


def _subscribed_child(call: Call, request: Request, journal: CallJournal) -> Json | None:
    """Returns the ledger's record of the child whose events a call follows, if it is one."""
    task = subscribed_task(request.path.partition("?")[0], call.body)
    children = journal.ledger.children.values() if task and journal.ledger else ()
    return next((each for each in children if (each["target"], each["task"]) == (call.target, task)), None)


@asynccontextmanager
async def _subscribe(
    send: Send, journal: CallJournal, child: Json, request_id: object, request: Request
) -> AsyncIterator[Response]:
    """Subscribes to a child. A2A refuses that once it has ended, so then the events are made from its Task."""
    async with send(with_header(request, "accept-encoding", "identity")) as response:
        is_stream = EVENT_STREAM in response.header("content-type")
        pieces = pieces_of(response.body, is_stream=is_stream)
        first = await anext(pieces)

        async def whole() -> AsyncIterator[bytes]:
            yield first.raw
            async for piece in pieces:
                yield piece.raw

        is_refused = not is_stream or (first.text and not Progress.of(parsed(first.text)).task)
        if is_refused and (address := await journal.child_address(child["number"])):
            message = ChildMessage(**address["message"])._replace(streams=True)
            task = await _read_task(send, replace(request, url=address["url"]), message, child["task"])
            if task is not None and Progress.of(task).has_ended and message.is_rpc == (request_id is not None):
                before: Json | None = {"status": None} if RESUME_HEADER in dict(request.headers) else None
                events = b"".join(message.wrapped(request_id, *each) for each in message.changes(before, task))
                yield Response(HTTPStatus.OK, [("content-type", EVENT_STREAM)], single_chunk(events))
                return
        yield replace(response, body=whole())


def _credentials(request: Request) -> list[tuple[str, str]]:
    """Returns the headers of a message that another request about its task needs."""
    return without(request.headers, *_MESSAGE_ONLY_HEADERS, PARENT_HEADER)


def _secrets(url: str, headers: Iterable[tuple[str, str]]) -> Pairs:
    return find(dict(headers) | {QUERY: url.partition("?")[2]})


async def _read_body(response: Response) -> bytes:
    decoder, content = Decoder(response.header("content-encoding"), TASK_BYTES_MAX), bytearray()
    try:
        async for chunk in response.body:
            content += decoder.decode(chunk)
    except Undecodable:
        raise UpstreamFailed("the child's answer is too large, or cannot be decoded", sent=True) from None
    return bytes(content)


def observed(response: Response, note: Callable[[Progress], Awaitable[None]], run: Run) -> Response:
    """Returns an answer about a child, whose body notes the child's progress in each chunk before it yields it.

    A parent that has left its slot to others gets its last child's result only once it has a slot again.
    """
    by_name = dict(response.headers)
    is_json = by_name.get("content-type", "").partition(";")[0].strip().endswith(("/json", "+json"))
    if not (run.owner.may_wait_for_slot and is_json and "content-encoding" not in by_name):
        return replace(response, body=_observed_chunks(response, note, run))
    headers = without(response.headers, "content-length")  # makes room for keep-alives
    return Response(response.status, headers, _observed_value(response, note, run))


async def _observed_value(
    response: Response, note: Callable[[Progress], Awaitable[None]], run: Run
) -> AsyncIterator[bytes]:
    """Yields a JSON value whole, and spaces before it while the run waits for its slot."""
    has_begun = False
    async for piece in value_of(response.body):
        if not (has_begun or piece.isspace()):
            has_begun = True
            await note(Progress.of(parsed(piece)))
            while not await run.owner.has_slot(KEEP_ALIVE_S):
                yield b" "
        yield piece


async def _observed_chunks(
    response: Response, note: Callable[[Progress], Awaitable[None]], run: Run
) -> AsyncIterator[bytes]:
    headers, last = dict(response.headers), b"\n\n"
    decoder = Decoder(headers.get("content-encoding", ""), TASK_BYTES_MAX)
    reader: AnswerReader | None = AnswerReader(Api.A2A_MESSAGE, None, headers.get("content-type", ""))
    left = int(headers["content-length"]) if headers.get("content-length", "").isdecimal() else -1
    async for chunk in response.body:
        left -= len(chunk)
        try:
            if reader is not None:
                reader.feed(decoder.decode(chunk))
                if left == 0:
                    reader.finish()
                await note(reader.child)
        except Undecodable:
            reader = None
        async for keep_alive in _until_slot(run, headers, last):
            yield keep_alive
        last = (last + chunk[-4:])[-4:]
        yield chunk
    if reader is not None and left:
        reader.finish()
        await note(reader.child)
        async for keep_alive in _until_slot(run, headers, None):
            yield keep_alive


async def _until_slot(run: Run, headers: Mapping[str, str], last: bytes | None) -> AsyncIterator[bytes]:
    """Waits for the run's slot, and yields keep-alives if they fit after the ``last`` bytes (None: the end)."""
    if EVENT_STREAM in headers.get("content-type", ""):
        keep_alive = b": waiting\n\n" if last and last.endswith((b"\n\n", b"\r\n\r\n")) else b""
    else:
        keep_alive = b" " if last is None else b""
    while not await run.owner.has_slot(KEEP_ALIVE_S):
        if keep_alive and headers.keys().isdisjoint(("content-length", "content-encoding")):
            yield keep_alive


def _with_child_tracking(send: Send, journal: CallJournal, target: str) -> Send:
    """Returns a ``Send`` that journals the children's states that the parent's reads return."""
    run, wait = journal.run, object()

    async def note(progress: Progress) -> None:
        ledger = journal.ledger
        run.owner.on_children()  # a re-run may only read a child that an earlier run has begun
        for child in [*ledger.children.values()] if ledger and progress.state else ():
            if (child["target"], child["task"]) != (target, progress.task):
                continue
            (run.calls.end_child_wait if progress.is_settled else run.calls.child_waits.add)(wait)
            if Progress(state=child["state"]).is_settled != progress.is_settled:
                with suppress(CallRefused):
                    await journal.note_child(child["number"], progress)

    @asynccontextmanager
    async def tracked_send(request: Request) -> AsyncIterator[Response]:
        try:
            async with send(request) as response:
                yield observed(response, note, run)
        finally:
            run.calls.end_child_wait(wait)

    return tracked_send


def with_aliases(reply: Reply, aliases: dict[str, str]) -> Reply:
    """Returns a reply that gives a re-run its own message and context ids where a child knows the first run's."""
    pairs = {write(old): write(new) for new, old in aliases.items() if old != new}

    def translated(content: bytes) -> bytes:
        return _ID_MEMBER.sub(lambda found: found[1] + pairs.get(found[2], found[2]), content)

    async def translated_reply(response: Response) -> None:
        by_name = dict(response.headers)
        headers = without(response.headers, "content-length", "content-encoding")
        body = single_chunk(await _read_body(response)) if "content-encoding" in by_name else response.body
        pieces = pieces_of(body, is_stream=EVENT_STREAM in by_name.get("content-type", ""))
        await reply(Response(response.status, headers, (translated(piece.raw) async for piece in pieces)))

    return translated_reply if pairs else reply
