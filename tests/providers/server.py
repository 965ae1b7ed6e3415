"""The HTTP server: it finds a request's API, asks the script, frames the answer and keeps a log."""

from __future__ import annotations

import gzip
import json
import re
import socket
import ssl
import sys
import threading
import traceback
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import unquote

from tests.providers import chat, converse, gemini, messages, responses
from tests.providers.transcript import INPUT_TOKENS, Json, Refusal, Reply, Request, Transcript, new_id

APIS: dict[str, Any] = {
    "chat": chat, "responses": responses, "anthropic": messages, "gemini": gemini, "converse": converse,
    "invoke": messages,
}  # fmt: skip
ROUTES = {
    "chat": r"/chat/completions$",
    "responses": r"/responses$",
    "anthropic": r"/messages$|/models/(?P<model>[^/]+):(raw|(?P<stream>streamRaw))Predict$",
    "gemini": r"/models/(?P<model>.+):(g|(?P<stream>streamG))enerateContent$",
    "converse": r"/model/(?P<model>.+)/converse(?P<stream>-stream)?$",
    "invoke": r"/model/(?P<model>.+)/invoke(?P<stream>-with-response-stream)?$",
}
TOKEN_COUNTS = {
    "count_tokens": "input_tokens", "input_tokens": "input_tokens", "countTokens": "totalTokens",
    "count-tokens": "inputTokens",
}  # fmt: skip
"""The last word of each path that counts tokens, and the member of its answer."""
AWS_ERRORS = {400: "ValidationException", 429: "ThrottlingException"}
JSON, SSE, AWS_STREAM = "application/json", "text/event-stream", "application/vnd.amazon.eventstream"


@dataclass
class Exchange:
    """One model call. It is logged on arrival, so ``reply`` and ``refusal`` are both None while the script runs.

    Attributes:
        api: a key of ``APIS``.
        headers: with names in lower case.
        transcript: None if the request was refused before the script saw it.
        reply: with the ids of its calls.
        response: the answer's body, as it is without streaming.
    """

    api: str
    path: str
    headers: dict[str, str]
    raw: bytes
    streamed: bool = False
    transcript: Transcript | None = None
    reply: Reply | None = None
    response: Json | None = None
    refusal: Refusal | None = None

    @property
    def body(self) -> Json:
        return dict(json.loads(self.raw))


class Provider(ThreadingHTTPServer):
    """Every provider's API on one free port. Each request has its own thread, so a script may block.

    Args:
        script: returns the reply to a transcript. If it fails, the client gets a 500, and ``__exit__`` raises.
        reasoning: answers have thinking blocks, thought signatures or reasoning items.
        models: the names that ``/models`` lists. A call may name any model.
        tls: serve HTTPS with this context.
    """

    request_queue_size = 128

    def __init__(
        self,
        script: Callable[[Transcript], Reply],
        *,
        reasoning: bool = False,
        models: Sequence[str] = ("fake",),
        tls: ssl.SSLContext | None = None,
        host: str = "127.0.0.1",
    ) -> None:
        super().__init__((host, 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.script, self.reasoning, self.models = script, reasoning, models
        self.url = f"{'https' if tls else 'http'}://{host}:{self.server_port}"
        self.log: list[Exchange] = []
        self.stored: Json = {}
        self.failures: list[Exception] = []
        self.connections: set[socket.socket] = set()

    @property
    def env(self) -> dict[str, str]:
        """The variables that point the providers' SDKs at this server."""
        return {
            "OPENAI_BASE_URL": f"{self.url}/v1",
            "OPENAI_API_KEY": "fake",
            "ANTHROPIC_BASE_URL": self.url,
            "ANTHROPIC_API_KEY": "fake",
            "GOOGLE_GEMINI_BASE_URL": self.url,
            "GEMINI_API_KEY": "fake",
            "AWS_ENDPOINT_URL_BEDROCK_RUNTIME": self.url,
            "AWS_DEFAULT_REGION": "us-west-2",
            "AWS_REGION": "us-west-2",
            "AWS_ACCESS_KEY_ID": "FAKE",
            "AWS_SECRET_ACCESS_KEY": "fake",
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    @property
    def refusals(self) -> list[str]:
        return [exchange.refusal.message for exchange in self.log if exchange.refusal]

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()
        for connection in self.connections.copy():
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        if self.failures:
            raise self.failures[0]

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), OSError):  # tests kill clients
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Provider

    def handle(self) -> None:
        self.server.connections.add(self.connection)
        try:
            super().handle()
        finally:
            self.server.connections.discard(self.connection)

    def log_message(self, *_: Any) -> None:
        pass

    def do_GET(self) -> None:
        found = re.search(r"/models(?:/(.+))?$", self.path.partition("?")[0].rstrip("/"))
        if not found:
            self._send_json(chat.error(Refusal(f"Invalid URL (GET {self.path})", 404)), 404)
        elif found[1]:
            self._send_json(_model(unquote(found[1])))
        else:
            models = [_model(name) for name in self.server.models]
            self._send_json({"object": "list", "data": models, "models": models, "has_more": False})

    def do_POST(self) -> None:
        raw, path = self._read_body(), unquote(self.path.partition("?")[0])
        if member := TOKEN_COUNTS.get(re.split("[/:]", path)[-1]):
            self._send_json({member: INPUT_TOKENS})
            return
        for api, pattern in ROUTES.items():
            if found := re.search(pattern, path):
                headers = {name.lower(): ",".join(self.headers.get_all(name, [])) for name in self.headers}
                self._call(Exchange(api, self.path, headers, raw), found.groupdict())
                return
        self._send_json(chat.error(Refusal(f"Invalid URL (POST {self.path})", 404)), 404)

    def _read_body(self) -> bytes:
        if self.headers.get("Transfer-Encoding", "").lower() == "chunked":
            raw = b""
            while size := int(self.rfile.readline().partition(b";")[0].strip() or b"0", 16):
                raw += self.rfile.read(size + 2)[:-2]
            self.rfile.readline()
        else:
            raw = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        return gzip.decompress(raw) if self.headers.get("Content-Encoding") == "gzip" else raw

    def _call(self, exchange: Exchange, route: Json) -> None:
        self.server.log.append(exchange)
        api = APIS[exchange.api]
        try:
            request, transcript = self._read(exchange, route)
            reply = self._ask_script(transcript)
        except Refusal as refusal:
            exchange.refusal = refusal
            if exchange.api in {"converse", "invoke"}:
                kind = AWS_ERRORS.get(refusal.status, "InternalServerException")
                self._send_json(converse.error(refusal), refusal.status, {"x-amzn-ErrorType": kind})
            else:
                self._send_json(api.error(refusal), refusal.status)
            return
        calls = [replace(call, id=call.id or new_id(api.CALL_PREFIX)) for call in reply.calls]
        exchange.reply = replace(reply, calls=calls)
        exchange.response = api.answer(request, exchange.reply)
        if exchange.streamed:
            content_type, pieces = _framed(exchange, [*api.events(request, exchange.response)])
            chunks = [b"%x\r\n%b\r\n" % (len(piece), piece) for piece in [*pieces, b""]]
            self._send(200, {"Content-Type": content_type, "Transfer-Encoding": "chunked"}, chunks, reply.midway)
        else:
            self._send_json(exchange.response, midway=reply.midway)

    def _read(self, exchange: Exchange, route: Json) -> tuple[Request, Transcript]:
        try:
            body = exchange.body
            model = route.get("model") or body.get("model", "")
            exchange.streamed = bool(route.get("stream") or body.get("stream"))
            request = Request(body, exchange.headers, model, self.server.reasoning, self.server.stored)
            exchange.transcript = transcript = replace(APIS[exchange.api].read(request), model=model)
        except (LookupError, TypeError, ValueError, AttributeError) as error:
            raise Refusal(f"The request is malformed: {error!r}") from error
        return request, transcript

    def _ask_script(self, transcript: Transcript) -> Reply:
        try:
            return self.server.script(transcript)
        except Refusal:
            raise
        except Exception as error:
            traceback.print_exc()
            self.server.failures.append(error)
            raise Refusal(f"The script failed: {error!r}", 500) from error

    def _send_json(
        self,
        body: Any,
        status: int = 200,
        headers: dict[str, str] | None = None,
        midway: Callable[[], object] | None = None,
    ) -> None:
        raw = json.dumps(body).encode()
        headers = {"Content-Type": JSON, "Content-Length": str(len(raw)), **(headers or {})}
        self._send(status, headers, [raw[: len(raw) // 2], raw[len(raw) // 2 :]], midway)

    def _send(
        self, status: int, headers: dict[str, str], pieces: list[bytes], midway: Callable[[], object] | None
    ) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        for index, piece in enumerate(pieces):
            if midway and index == len(pieces) // 2:
                midway()
            self.wfile.write(piece)


def _framed(exchange: Exchange, events: list[Json]) -> tuple[str, list[bytes]]:
    """Returns a stream's content type and its pieces."""
    if exchange.api == "converse":
        return AWS_STREAM, [converse.frame(kind, **members) for event in events for kind, members in event.items()]
    texts = [json.dumps(event).encode() for event in events]
    if exchange.api == "invoke":
        return AWS_STREAM, [converse.frame("chunk", bytes=b64encode(text).decode()) for text in texts]
    if exchange.api == "chat":
        return SSE, [b"data: %b\n\n" % text for text in [*texts, b"[DONE]"]]
    if exchange.api == "gemini" and "alt=sse" in exchange.path:
        return SSE, [b"data: %b\r\n\r\n" % text for text in texts]
    if exchange.api == "gemini":
        return JSON, [b"[" + texts[0], *(b",\r\n" + text for text in texts[1:]), b"]"]
    named = zip(events, texts, strict=True)
    return SSE, [b"event: %b\ndata: %b\n\n" % (event["type"].encode(), text) for event, text in named]


def _model(name: str) -> Json:
    """Returns a model's description with the members of OpenAI, Anthropic and Gemini."""
    return {
        "id": name, "object": "model", "created": 1, "owned_by": "system",
        "type": "model", "display_name": name, "created_at": "2025-01-01T00:00:00Z",
        "name": f"models/{name}", "supportedGenerationMethods": ["generateContent", "countTokens"],
    }  # fmt: skip
