"""MCP over stdio: the requests that pass a relay are steps.

The relay (``sidecar/hook/relay.py``) connects with ``GET /.dhp/stdio``. Its id serves as the MCP session, so a
re-run continues the old server when the recorder names the old session.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import re
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from math import inf
from typing import Any

from bridge.calls.content.answers import AnswerReader, request_ids, with_ids
from bridge.calls.identity.headers import SESSION_HEADER
from bridge.calls.identity.keys import Call, describe
from bridge.calls.stored.storage import stored_answer
from bridge.step_kinds import STDIO_SERVERS
from bridge.steps import inputs as on
from bridge.steps.kinds import mcp
from bridge.steps.model import Outcome
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util.background import cancel_and_wait, finishes_before, spawn
from sidecar.hook.relay import Frame
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.local import Answer, LocalPerformer
from sidecar.recorder.proxy.messages import UpstreamFailed, take_tokens
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import LiveStep, OnStatus, SessionLost, StepRequest
from sidecar.recorder.recording.journal import CallRefused
from sidecar.runtime.agent_state.runs import CALL_WAIT_S

log = logging.getLogger(__name__)

POLL_S = 0.5
RECONNECT_S = 2.0
"""After the sidecar's start, the relays of an attached agent get this long to connect again."""
CANCELLED_S = 2.0
"""A server need not answer a cancelled call, so it gets only this long."""
LISTING_S = 10.0
IDLE_S, IDLE_MAX = 600.0, 16
"""A dead agent's server with state waits this long for its conversation's next task, and at most so many do."""
TASKS_MAX = 256
"""With more tasks noted for a server, the finished ones are looked up and dropped."""

_RECORDED = (
    "tools/list", "tools/call", "resources/list", "resources/templates/list", "resources/read", "prompts/list",
    "prompts/get", "completion/complete", "tasks/get", "tasks/list", "tasks/result", "tasks/cancel",
)  # fmt: skip
_INTERNAL_ERROR = -32603
_JSON = "application/json"
_SERVER_ENDED = Answer(b"{}", _JSON, HTTPStatus.NOT_FOUND)


class _Call(LocalPerformer):
    """One request of a relay's client.

    Attributes:
        tags: the run's token and its fresh values, by the names of their headers.
        silent: the sidecar asks for itself, without tags. The request is no step, and the client gets no answer.
        cancelled: the client has cancelled it.
        is_effect: it may leave state in its server.
        live: its step, while that is being performed.
    """

    REPLAYS_VETOES = True
    _call: Call
    _answer: Answer

    def __init__(self, servers: StdioServers, client: _Relay, message: Json, tags: dict[str, str]) -> None:
        self._servers, self._recorder = servers, servers.recorder
        self.client, self.message, self.tags, self.silent = client, message, tags, not tags
        self.hung_up, self.cancelled, self._is_needless = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.is_effect, self._line = False, b""
        self.live: LiveStep | None = None
        # Two servers of one name may act for different accounts, so their arguments count like a credential.
        arguments = f"Arguments {client.identity}"
        self._headers = {"content-type": _JSON, SESSION_HEADER: client.session, "authorization": arguments}

    async def serve(self, line: bytes) -> None:
        """Answers the request, which the client has written as this line."""
        relay, key, self._line = self.client, _key(self.message["id"]), line
        try:
            with memory.Reservation(accepted=True):
                await memory.reserve(memory.json_cost(line, memory.ANSWER_COPIES))
                if relay.listings and not self.silent:
                    await asyncio.wait(relay.listings)
                request = self._request()
                await (request.forward() if self.silent else self._recorder.answer(request))
        except UpstreamFailed as error:
            self._fail(f"dhp-sidecar: {error}", "proxy_upstream_failed")
        except ConnectionError:
            pass
        except Exception:
            log.exception("the recording proxy failed to answer a call")
            self._fail("dhp-sidecar: internal error; see the sidecar's log", "proxy_failed")
        finally:
            if relay.calls.get(key) is self:
                del relay.calls[key]

    def _request(self) -> StepRequest:
        """Identifies the request. Its stored keys are those of the same message to an MCP server over HTTP."""
        target, parser = self.client.target, self._recorder.parser
        evidence = self._headers | {name: value for name, value in self.tags.items() if value}
        token, function = take_tokens(evidence)
        context = parser.context(f"{target.replace(':', '://')}/", target)
        call = describe(target, "POST", "/", evidence, self._line, rules=parser.rules, context=context)
        self._call = replace(call, parent=self.client.parent)
        return StepRequest(
            self._call, self, self.hung_up, self._line, headers=[*self._headers.items()], evidence=evidence,
            token=token, function=function,
        )  # fmt: skip

    async def forward(self, request: StepRequest, key: str = "", on_status: OnStatus | None = None) -> None:
        """See ``Performer.forward``. Only an effect is given a key."""
        self.is_effect = bool(key)
        await super().forward(request, key, on_status)

    async def perform(self, live: LiveStep) -> None:
        self.live, self.is_effect, watcher = live, bool(live.recording.effect), spawn(self._watch(live))
        try:
            await super().perform(live)
        finally:
            self.live = None
            watcher.cancel()

    async def _watch(self, live: LiveStep) -> None:
        """After a hang-up, gives the call up once no re-run may need its answer. An effect happens anyway."""
        await self.hung_up.wait()
        live.pending.tell(on.HungUp(live.pending.request))
        deadline = live.step.env.clock.monotonic() + CALL_WAIT_S
        await live.wait_while_needed(self._recorder.mcp.link, deadline, lambda died: died or self.is_effect)
        self._is_needless.set()

    async def run_in_agent(self) -> Answer:
        """See ``LocalPerformer.run_in_agent``. A step may go to the server of an earlier run."""
        live, own = self.live, self.client.session
        session, ended = (live.recording.session, self._is_needless) if live else (own, self.hung_up)
        delivery = asyncio.ensure_future(self._servers.deliver(self, self._line, session))
        if not await finishes_before(delivery, ended.wait()):
            raise ConnectionResetError("the agent no longer waits for the answer")
        if (line := delivery.result()) is not None:
            is_complete = AnswerReader.of_whole(self._call.api, self._call.body, _JSON, line).complete
            self._answer = Answer(line, _JSON, is_complete=is_complete)
        elif live and session != own:
            live.append(Outcome.FAILED, {"status": _SERVER_ENDED.status})
            raise SessionLost
        else:
            self._answer = _SERVER_ENDED
        return self._answer

    def members_of(self, call: Call, answer: Answer, *, has_secret: bool) -> tuple[Json, Json]:
        content, headers = answer.content, [("content-type", _JSON)]
        return stored_answer(call, "/", self._headers, headers, content, content, has_secret=has_secret)

    async def confirm(self) -> None:
        """See ``LocalPerformer.confirm``. The client has not seen the answer yet."""
        self._reply(self._answer, is_replayed=False)

    async def replay_answer(self, answer: Answer) -> None:
        content = with_ids(self._call.api, (), request_ids(self._call.body), _JSON, answer.content)
        self._reply(answer._replace(content=content), is_replayed=True)

    async def refuse(self, refusal: CallRefused) -> None:
        self._fail(refusal.error["message"], refusal.error["code"])

    def _reply(self, answer: Answer, *, is_replayed: bool) -> None:
        if self.message["method"] == "tools/list":
            call = self._call
            self._recorder.parser.note_tools(call.target, call, _JSON, answer.content, is_replayed=is_replayed)
        if self.hung_up.is_set():
            raise ConnectionResetError("the agent no longer waits for the answer")
        if answer.status != HTTPStatus.OK:
            self._fail("dhp-sidecar: the MCP server has ended", None)
        elif not self.silent:
            self.client.write(Frame.CLIENT, answer.content)

    def _fail(self, text: str, code: object) -> None:
        if not (self.silent or self.hung_up.is_set()):
            error = {"code": _INTERNAL_ERROR, "message": text, "data": {"code": code}}
            self.client.write(Frame.CLIENT, _encoded({"jsonrpc": "2.0", "id": self.message["id"], "error": error}))


class _Relay:
    """One relay, with its client and its server.

    Attributes:
        calls: its client's calls, by id.
        delivered: the calls that wait for its server's answer, by the id that the server knows.
        server_requests: the ids of its server's requests that its client has not answered.
        rerouted: the other servers' requests that its client has not answered, each with its own id.
        continued: the other servers that its client has called.
        tasks: the tasks that have used its server.
        has_state: a conversation may need its server after those tasks.
        idle_since: the monotonic time since which its server has neither a client nor an open task; else inf.
    """

    def __init__(self, session: str, writer: asyncio.StreamWriter, parent: int) -> None:
        self.session, self.writer, self.parent = session, writer, parent
        self.name = self.identity = ""
        self.calls: dict[str, _Call] = {}
        self.delivered: dict[str, tuple[_Call, asyncio.Future[bytes | None]]] = {}
        self.server_requests: set[str] = set()
        self.rerouted: dict[str, tuple[_Relay, object]] = {}
        self.continued: set[_Relay] = set()
        self.tasks: set[str] = set()
        self.work: set[asyncio.Task[None]] = set()
        self.listings: list[asyncio.Task[None]] = []
        self.has_client = self.has_server = True
        self.has_state, self.idle_since = False, inf

    @property
    def target(self) -> str:
        return STDIO_SERVERS + re.sub(r"[^a-z0-9._-]+", "-", self.name.lower())[:64]

    def write(self, kind: Frame, line: bytes = b"") -> None:
        if not self.writer.is_closing():
            self.writer.write(kind + line.replace(b"\n", b" ") + b"\n")

    def on_client_lost(self) -> None:
        self.has_client = False
        for call in self.calls.values():
            call.hung_up.set()
        # A server that waits for this client's answer will never finish its calls.
        for server in [each for each, _ in self.rerouted.values()] + ([self] if self.server_requests else []):
            server.give_up()

    def give_up(self) -> None:
        """Ends the calls that wait for the server, without an answer."""
        for _, answer in self.delivered.values():
            if not answer.done():
                answer.set_result(None)


class StdioServers:
    """Serves the relays of one proxy."""

    def __init__(self, recorder: Recorder) -> None:
        self.recorder = recorder
        self._relays: dict[str, _Relay] = {}
        self._work: set[asyncio.Task[None]] = set()
        self._numbers, self._began = itertools.count(), time.monotonic()
        self._prefix = f"dhp-{time.time_ns():x}-"  # a server may still answer an earlier sidecar's request

    async def close(self) -> None:
        """Cancels the calls in flight."""
        await cancel_and_wait(*self._work)

    async def serve(self, session: str, streams: Streams, parent: int = 0) -> None:
        """Reads a relay's frames until its connection or its server ends. ``parent`` is as in ``Call``."""
        reader, writer = streams
        relay = self._relays[session] = _Relay(session, writer, parent)
        try:
            async for frame in read_lines(reader):
                if frame == Frame.SERVER_ENDED:
                    self._make_room_for(relay)
                    relay.has_server = False
                    relay.give_up()
                    if relay.work:  # the server's last answers must still reach the client
                        await asyncio.wait(relay.work)
                    return
                self._take(relay, frame[:1], frame[1:])
                await writer.drain()
        finally:
            relay.has_server = False
            relay.give_up()
            relay.on_client_lost()
            if self._relays.get(session) is relay:
                del self._relays[session]

    def _take(self, relay: _Relay, kind: bytes, line: bytes) -> None:
        if kind == Frame.CLIENT:
            run, fresh, line = line.split(b" ", 2)
            self._from_client(relay, line, {"dhp-run": run.decode(), "dhp-fresh": fresh.decode()})
        elif kind == Frame.SERVER:
            self._from_server(relay, line)
        elif kind == Frame.NAME:
            relay.name = json.loads(line)
            self.recorder.mcp.note_opened(relay.target, relay.session)
        elif kind == Frame.GREETING:
            greeting = json.loads(line)
            relay.name, relay.identity = greeting["name"], greeting["identity"]
            relay.tasks, relay.has_state = set(greeting["tasks"]), bool(greeting["tasks"])
            self.recorder.mcp.note_opened(relay.target, relay.session)
            for message in greeting["listings"]:
                call = _Call(self, relay, {**message, "id": self._new_id()}, {})
                relay.listings.append(self._begin(relay, call.serve(_encoded(call.message))))
                asyncio.get_running_loop().call_later(LISTING_S, call.hung_up.set)
        elif kind in (Frame.CLOSED_BY_AGENT, Frame.AGENT_GONE):
            relay.on_client_lost()
            if kind == Frame.CLOSED_BY_AGENT:
                relay.tasks = set()
                for each in (relay, *relay.continued):
                    each.has_state = False
                self.recorder.mcp.note_closed(relay.target, relay.session)
            self._begin(relay, self._retire(relay))

    def _begin(self, relay: _Relay, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = spawn(work)
        for each in (self._work, relay.work):
            each.add(task)
            task.add_done_callback(each.discard)
        return task

    def _new_id(self) -> str:
        return f"{self._prefix}{next(self._numbers)}"

    # --- messages ---------------------------------------------------------------------------------------------

    def _from_client(self, relay: _Relay, line: bytes, tags: dict[str, str]) -> None:
        message = _parsed(line)
        method, key, params = message.get("method"), _key(message.get("id")), message.get("params")
        if mcp.answers_server(message):
            for live in filter(None, [each.live for each in relay.calls.values()]):
                live.pending.tell(on.Enclosed(live.pending.request))
        if method in _RECORDED and "id" in message:
            call = relay.calls[key] = _Call(self, relay, message, tags)
            self._begin(relay, call.serve(line))
        elif method is None and key in relay.rerouted:
            server, number = relay.rerouted.pop(key)
            server.write(Frame.SERVER, _encoded({**message, "id": number}))
        elif (
            method == "notifications/cancelled"
            and isinstance(params, dict)
            and (cancelled := relay.calls.get(_key(params.get("requestId"))))
        ):
            cancelled.cancelled.set()
            cancelled.hung_up.set()
        else:
            relay.server_requests -= {key} if method is None else set()
            relay.write(Frame.SERVER, line)

    def _from_server(self, relay: _Relay, line: bytes) -> None:
        message = _parsed(line)
        key, is_request = _key(message.get("id")), "method" in message and "id" in message
        if "method" not in message and key in relay.delivered:
            if not (answer := relay.delivered[key][1]).done():
                answer.set_result(line)
        elif "method" not in message and key.startswith('"dhp-'):
            pass  # a late answer to a request of ours
        elif relay.has_client:
            relay.server_requests |= {key} if is_request and message["method"] != "ping" else set()
            relay.write(Frame.CLIENT, line)
        elif is_request and message["method"] == "ping":
            relay.write(Frame.SERVER, _encoded({"jsonrpc": "2.0", "id": message["id"], "result": {}}))
        elif "method" in message:
            self._to_successor(relay, message, line)

    def _to_successor(self, server: _Relay, message: Json, line: bytes) -> None:
        """Passes a request or a notification of a dead agent's server to the re-run that is calling it."""
        successor = next((call.client for call, _ in server.delivered.values() if call.client.has_client), None)
        if successor is not None and "id" in message:
            successor.rerouted[_key(number := self._new_id())] = server, message["id"]
            successor.write(Frame.CLIENT, _encoded({**message, "id": number}))
        elif successor is not None:
            successor.write(Frame.CLIENT, line)
        elif "id" in message:
            server.give_up()  # no client can answer it, so its calls will never end

    # --- calls ------------------------------------------------------------------------------------------------

    async def deliver(self, call: _Call, request: bytes, session: str) -> bytes | None:
        """Sends a request to the server of a session. Returns its answer, or None if that server has ended.

        Raises:
            UpstreamFailed: the server has got the request, and gives no answer.
        """
        if session not in self._relays:
            await asyncio.sleep(self._began + RECONNECT_S - time.monotonic())
        server = self._relays.get(session)
        if server is not None and call.message["method"] == "tools/call":
            server.has_state |= call.is_effect
            await self._note_use(server, call.tags.get("dhp-run", ""))
        if server is None or not server.has_server:
            return None
        is_own = server is call.client
        call.client.continued.update([] if is_own else [server])
        number = call.message["id"] if is_own else self._new_id()
        answer: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        server.delivered[_key(number)] = call, answer
        server.write(Frame.SERVER, request if is_own else _encoded({**call.message, "id": number}))
        cancelling = spawn(_pass_cancellation(call, server, number, answer))
        try:
            line = await answer
        finally:
            cancelling.cancel()
            server.delivered.pop(_key(number), None)
            if call.cancelled.is_set():
                _cancel(server, number)
        if line is None:
            raise UpstreamFailed(f"the MCP server {call.client.target} gave no answer", sent=True)
        return line if is_own else _encoded({**_parsed(line), "id": call.message["id"]})

    # --- the server's lifetime --------------------------------------------------------------------------------

    async def _note_use(self, server: _Relay, token: str) -> None:
        if len(server.tasks) > TASKS_MAX:
            await self._forget_finished(server)
        if new := set(self.recorder.attribution.tasks_of(token)) - server.tasks:
            server.tasks |= new
            server.write(Frame.TASKS, _encoded(sorted(server.tasks)))

    async def _forget_finished(self, server: _Relay) -> None:
        finished = {task for task in [*server.tasks] if not await self.recorder.attribution.is_open(task)}
        server.tasks -= finished

    async def _retire(self, server: _Relay) -> None:
        """Ends a server that has lost its client, once no open task has used it and no later one is expected."""
        while server.has_server:
            await self._forget_finished(server)
            server.idle_since = inf if server.tasks else min(server.idle_since, time.monotonic())
            newer = sum(server.idle_since < each.idle_since < inf for each in self._relays.values())
            is_awaited = server.has_state and time.monotonic() - server.idle_since < IDLE_S and newer < IDLE_MAX
            if not (server.tasks or is_awaited):
                break
            await asyncio.sleep(POLL_S)
        server.has_server = False
        server.write(Frame.END_SERVER)

    def _make_room_for(self, ended: _Relay) -> None:
        """A server that ends under its client may lack a port or a lock that an idle copy of it holds."""
        for each in self._relays.values() if ended.has_client else ():
            each.has_state &= each.has_client or each.identity != ended.identity


async def _pass_cancellation(
    call: _Call, server: _Relay, number: object, answer: asyncio.Future[bytes | None]
) -> None:
    await call.cancelled.wait()
    call.cancelled.clear()
    _cancel(server, number)
    await asyncio.sleep(CANCELLED_S)
    with suppress(asyncio.InvalidStateError):
        answer.set_result(None)


def _cancel(server: _Relay, number: object) -> None:
    message = {"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": number}}
    server.write(Frame.SERVER, _encoded(message))


async def read_lines(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    """Yields whole lines of any length, without their ends."""
    begun: list[bytes] = []
    while data := await reader.read(1 << 20):
        *ends, rest = data.split(b"\n")
        for end in ends:
            yield b"".join([*begun, end])
            begun.clear()
        begun.append(rest)


def _key(number: object) -> str:
    """Returns a JSON-RPC id as text, in which 1 and "1" differ."""
    return json.dumps(number)


def _encoded(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _parsed(line: bytes) -> Json:
    try:
        message = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return message if isinstance(message, dict) else {}
