"""Passes requests that the sidecar does not serve to the agent.

Cards and redirects lead to the sidecar instead of the agent, and the answer to what may be an A2A call is marked
``DHP-Unjournalled``. The id of a task that has run again is mapped. Everything else streams through as it came.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import zlib
from collections.abc import Collection
from contextlib import suppress
from functools import cache, partial
from urllib.parse import urlsplit

from bridge import jsontext
from bridge.a2a.cards import addresses
from bridge.a2a.protocol.dialect import OPERATIONS
from bridge.a2a.protocol.routes import ANY_PATH
from bridge.errors import MalformedJson
from sidecar.base.errors import AgentError
from sidecar.base.net.bodies import BodyTooLarge, ClientGone, read_body
from sidecar.base.ports import TaskService
from sidecar.base.records import Caller
from sidecar.base.resources import memory
from sidecar.relay.front import task_ids
from sidecar.relay.front.asgi import RELAYED, Headers, Message, Receive, Scope, Send, has_body, header, problem
from sidecar.relay.front.card import CardCache, ServedCard
from sidecar.relay.front.errors import forbidden
from sidecar.relay.front.keepalive import until_disconnect
from sidecar.relay.front.ports import AgentSide
from sidecar.relay.front.request import PRINCIPAL
from sidecar.relay.front.responses import UNJOURNALLED
from sidecar.relay.front.routes import A2APaths, request_path_variants
from sidecar.relay.front.settings import FrontSettings

CARD_BYTES_MAX = 2**20
CARD_WITHIN_S = 2.0
"""How long the agent may take over a card that the sidecar could serve itself."""

_UNAVAILABLE_STATUSES = frozenset({502, 503, 504})
_OPERATION = re.compile(f"(?:{ANY_PATH})/?\\Z")
_JSONRPC = b'"jsonrpc"'
_OLDEST_SEND = re.compile(rb'"method":\s*"tasks/send(?:Subscribe)?"')
_SEND = re.compile(rb'"method":\s*"(?:message/(?:send|stream)|Send(?:Streaming)?Message)"')
_WITH_URLS = frozenset({b"location", b"content-location", b"link", b"refresh", b"www-authenticate"})
#: Would make the agent answer with less than the whole card in plain text.
_PARTIAL = frozenset({b"accept-encoding", b"if-none-match", b"if-modified-since", b"range", b"if-range"})
#: Describe the card as the agent wrote it.
_OF_THE_BODY = frozenset(
    {b"content-length", b"content-encoding", b"etag", b"digest", b"content-digest", b"repr-digest"}
)
_WRONG_ADDRESS = "A2A operations are served only at the addresses and in the versions that the card lists"
_PATH = re.compile(rf"(?:{ANY_PATH}|A2AService/\w+)\Z", re.IGNORECASE)
_METHOD = re.compile(rf'"method":"(?:{"|".join(OPERATIONS)}|tasks/|message/)'.lower().encode())
_ESCAPE = re.compile(rb"\\(?:u00([0-7][0-9a-f])|(/))")
_IGNORED = b"\0 \t\r\n"  # without the zero bytes, ASCII text in UTF-16 and UTF-32 reads as it does in UTF-8


@cache
def _warn_unprotected(what: str, advice: str) -> None:
    logging.getLogger(__name__).warning("%s pass through unprotected; %s", what, advice)


class ReverseProxy:
    """Forwards HTTP requests to the agent and relays its responses.

    Args:
        tasks: knows the tasks that a request may name.
        agent: takes the requests.
        cards: rewrites cards.
        settings: whether the sidecar authenticates callers, and the size limit of a request.
    """

    def __init__(self, tasks: TaskService, agent: AgentSide, cards: CardCache, settings: FrontSettings) -> None:
        self._tasks, self._agent, self._cards, self._settings = tasks, agent, cards, settings

    async def forward(
        self, places: A2APaths, scope: Scope, receive: Receive, send: Send, body: bytes | None = None, *,
        call: bool = False,
    ) -> None:  # fmt: skip
        """Proxies a request until the agent has answered or the client disconnects.

        Args:
            places: the paths of A2A.
            scope: of the request.
            receive: of the request.
            send: of the request.
            body: the request's body, if it has been read.
            call: the request is known to be a call; otherwise its path and body tell.

        Raises:
            RpcError: the sidecar authenticates callers, and the request may reach another caller's task.
        """
        if self._settings.authenticator is not None:
            try:
                body = await read_non_a2a_body(scope, receive, self._settings.request_bytes_max, body)
            except ClientGone:
                return
            except BodyTooLarge:
                await too_large(send, self._settings.request_bytes_max)
                return
            caller = Caller(self._cards.tenant("JSONRPC", scope["path"]), scope[PRINCIPAL])
            if await self._tasks.names_foreign_task(task_ids.to_check(scope, body), caller):
                raise forbidden("the request names a task that is not its caller's")
        scope, body, send = task_ids.for_agent(scope, body, send, self._tasks.run_ids)
        if body is not None:
            receive = replay_body(body, receive)
        if (reservation := memory.current()).size:  # the body is kept, but not parsed
            reservation.release(keep=reservation.size // memory.REQUEST_COPIES)
        exchange = _Exchange(self._cards, places, scope, send, call=call, marks=not self._settings.is_gateway)
        await until_disconnect(partial(exchange.run, self._agent, places.at_agent(scope)), scope, receive)

    async def card(self, places: A2APaths, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer GET or HEAD at one of the card's paths.

        The agent is asked where its answer may depend on the request: on a query, which may select another agent,
        or on the caller.
        """
        if not self._cards.depends_on(scope):
            await self._cards.serve(scope, send)
            return
        agent_scope, found = places.at_agent(scope), self._agent.source.path
        at_source = {**agent_scope, "path": found, "raw_path": found.encode()}
        tries: list[Scope] = [at_source]
        if scope["query_string"] and agent_scope["path"] != found:
            same_directory = agent_scope["path"].rstrip("/").rpartition("/")[0] == found.rpartition("/")[0]
            tries = [agent_scope, at_source] if same_directory else [agent_scope]
        stands_in = self._cards.may_serve_cached(scope)

        async def answer(body: Receive) -> None:
            exchange = _Exchange(self._cards, places, scope, send, own_card=True)
            with suppress(TimeoutError):
                async with asyncio.timeout(CARD_WITHIN_S if stands_in else None):
                    for each in tries:
                        ignored = {
                            *(_UNAVAILABLE_STATUSES if stands_in else ()),
                            *(() if each is tries[-1] else (404,)),
                        }
                        await exchange.run(self._agent, each, body, ignored)
                        if exchange.head_sent:
                            break
            if not exchange.head_sent:
                await self._cards.serve(scope, send)

        await until_disconnect(answer, scope, receive)


class _Exchange:
    """One proxied request and its response.

    Args:
        marks: False at a gateway. The sidecar behind it may still journal a call, and otherwise marks it itself.

    Attributes:
        head_sent: the client has been sent the response's head.
    """

    def __init__(  # noqa: PLR0913
        self, cards: CardCache, places: A2APaths, scope: Scope, send: Send, *, call: bool = False,
        own_card: bool = False, marks: bool = True,
    ) -> None:  # fmt: skip
        self._card_cache, self._paths, self._scope, self._send = cards, places, scope, send
        self._call = call or _OPERATION.search(scope["path"]) is not None
        self._own_card, self._marks = own_card, marks
        self._for_card = own_card or (scope["method"] in ("GET", "HEAD") and addresses.is_card_path(scope["path"]))
        self._origin = ""
        self._head: Message | None = None
        self._buffer = bytearray()
        self.head_sent = False

    async def run(
        self, agent: AgentSide, agent_scope: Scope, receive: Receive, ignored: Collection[int] = ()
    ) -> None:
        """Send the request; a response with one of the ``ignored`` statuses is dropped."""
        if self._for_card:
            whole = [pair for pair in agent_scope["headers"] if pair[0] not in _PARTIAL]
            agent_scope = {**agent_scope, "method": "GET", "headers": whole}
        dropped, tail = False, b""

        async def request() -> Message:
            nonlocal tail
            message = await receive()
            if not self._call:
                seen = tail + message.get("body", b"")
                self._call, tail = _JSONRPC in seen, seen[-len(_JSONRPC) :]
            if self._call and _OLDEST_SEND.search(message.get("body", b"")):
                _warn_unprotected(
                    "tasks of A2A 0.1 (tasks/send)", "upgrade the agent and its clients to 0.3 or 1.0"
                )
            elif self._call and self._marks and _SEND.search(message.get("body", b"")):
                _warn_unprotected("some messages", "they are not valid A2A, or the journal cannot be written")
            return message

        async def response(message: Message) -> None:
            nonlocal dropped
            if message["type"] != "http.response.start":
                if not dropped:
                    await self._body(message)
            elif not (dropped := message["status"] in ignored):
                await self._start(message)

        try:
            await agent.forward(agent_scope, request, response)
        except AgentError:
            await self._release(more=True)  # the client sees the response break off where the agent's did
            raise

    async def _start(self, message: Message) -> None:
        self._origin = message.get("agent_origin", "")
        headers = [
            (name, self._rewrite_header(name.lower(), value) if name.lower() in _WITH_URLS else value)
            for name, value in message.get("headers", ())
        ]
        if self._marks and self._call and not _value(headers, UNJOURNALLED[0]):
            headers.append(UNJOURNALLED)
        self._head = {"type": "http.response.start", "status": message["status"], "headers": headers}
        if not self._own_card:
            self._head[RELAYED] = True
        media = _value(headers, b"content-type").partition(b";")[0].strip().lower()
        is_json = media == b"application/json" or media.endswith(b"+json")
        length = _value(headers, b"content-length")
        small = not length.isdigit() or int(length) <= CARD_BYTES_MAX
        may_be_card = is_json or (self._for_card and media != b"text/event-stream")
        if not (message["status"] == 200 and small and may_be_card):
            await self._release(more=True)

    async def _body(self, message: Message) -> None:
        if self._head is None:
            await self._send(message)
            return
        self._buffer += message.get("body", b"")
        headers = self._head["headers"]
        if not message.get("more_body"):
            if not await self._cards(headers):
                await self._release(more=False)
        elif len(self._buffer) > CARD_BYTES_MAX:
            await self._release(more=True)
        elif not (self._for_card or _value(headers, b"content-length")):
            # It may be a stream of JSON, which must not wait for its end.
            text = _decompress(headers, self._buffer)
            if text is None or (text and not addresses.may_hold_card(text)):
                await self._release(more=True)

    async def _release(self, *, more: bool) -> None:
        """Sends the buffered part of the response to the client unchanged."""
        head, self._head = self._head, None
        if head is not None:
            self.head_sent = True
            await self._send(head)
            if self._buffer or not more:
                await self._send({"type": "http.response.body", "body": bytes(self._buffer), "more_body": more})

    async def _cards(self, headers: Headers) -> bool:
        """Sends the buffered body with its agent cards rewritten. Returns False if no card changes."""
        text = _decompress(headers, self._buffer)
        if text is None or not (self._for_card or addresses.may_hold_card(text)):
            return False
        try:
            value = jsontext.parse(text.decode(json.detect_encoding(text)))  # it may have a byte order mark
        except (MalformedJson, UnicodeDecodeError):
            return False
        convert = partial(self._card_cache.rewrite_proxied, self._scope, self._origin)
        served = convert(value) if self._for_card and isinstance(value, dict) else value
        if served == value:
            served = addresses.with_cards(value, convert)
        if served == value and not self._own_card:
            return False
        headers_out = [(name, each) for name, each in headers if name.lower() not in _OF_THE_BODY]
        if self._own_card and not _value(headers_out, b"cache-control"):
            headers_out.append((b"cache-control", self._card_cache.cache_control(self._scope)))
        self._head, self.head_sent = None, True
        await ServedCard.from_text(jsontext.write(served)).send(self._scope, self._send, headers_out)
        return True

    def _rewrite_header(self, name: bytes, value: bytes) -> bytes:
        text = value.decode("latin-1")
        if name == b"location" and text.startswith("/") and not text.startswith("//"):
            return self._paths.own_prefix.encode() + value
        relative = name == b"location" and text.startswith("//")  # to the scheme
        absolute = f"{urlsplit(self._origin).scheme or 'http'}:{text}" if relative else text
        changed = self._card_cache.url_rewriter(self._scope, self._origin).text(absolute)
        return value if changed == absolute else changed.encode("latin-1", "replace")


def replay_body(body: bytes, receive: Receive) -> Receive:
    """Returns an ASGI ``receive`` that replays an already read body, then delegates to ``receive``."""
    left = [body]

    async def once_more() -> Message:
        if left:
            return {"type": "http.request", "body": left.pop(), "more_body": False}
        return await receive()

    return once_more


async def too_large(send: Send, bytes_max: int) -> None:
    """Refuses a request that is not known to be A2A for its size."""
    await problem(send, 413, "Payload too large", f"a request may have at most {bytes_max} bytes")


def _value(headers: Headers, name: bytes) -> bytes:
    return next((value for key, value in headers if key.lower() == name), b"")


def _decompress(headers: Headers, body: bytearray) -> bytes | None:
    """Decompresses the part of a body that has arrived. Returns None if it cannot be decoded."""
    encoding = _value(headers, b"content-encoding").lower()
    if encoding in (b"", b"identity"):
        return bytes(body)
    try:
        return zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(body, CARD_BYTES_MAX)  # gzip or deflate
    except zlib.error:
        return None


async def read_non_a2a_body(scope: Scope, receive: Receive, bytes_max: int, body: bytes | None) -> bytes:
    """Reads the body of a request that is to be proxied, unless it is given.

    The agent then sees one client for all tasks, so a call that reached it unjournalled could read or cancel
    anybody's task. Servers accept many spellings of a path and of JSON, so the checks here err towards refusal.

    Raises:
        RpcError: the request may be an A2A operation.
        BodyTooLarge, ClientGone: see ``read_body``.
    """
    paths = request_path_variants(scope["path"], (scope.get("raw_path") or b"").decode("latin-1"))
    if any(each is None or _PATH.search(each) for each in paths):
        raise forbidden(_WRONG_ADDRESS)
    if (header(scope, b"content-encoding") or "identity").lower() != "identity":
        raise forbidden("a compressed request is not passed on to the agent: send it uncompressed")
    if body is None:
        body = await read_body(scope, receive, bytes_max) if has_body(scope) else b""
    if body:
        await asyncio.to_thread(_check_body, body)  # a large body takes long
    return body


def _check_body(body: bytes) -> None:
    text = body.translate(None, _IGNORED).lower()
    plain = _ESCAPE.sub(lambda found: found[2] or bytes.fromhex(found[1].decode()), text)
    if _METHOD.search(plain.lower()):
        raise forbidden(_WRONG_ADDRESS)
