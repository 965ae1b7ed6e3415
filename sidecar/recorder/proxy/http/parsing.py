"""Identifies an HTTP request, and gives it the performer of its kind."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.credentials import issued_identities
from bridge.calls.identity.keys import Call, CallContext, describe
from bridge.calls.identity.principals import issued_principals
from bridge.calls.services.apis import Api
from bridge.errors import MalformedJson
from bridge.jsontext import Json, object_at, parse
from bridge.step_kinds import StepKind
from sidecar.base.config import Config
from sidecar.base.resources import memory
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.encoding import decoded
from sidecar.recorder.proxy.http.conversations import Conversations
from sidecar.recorder.proxy.http.exchange import SharedHttpState
from sidecar.recorder.proxy.http.performers import HttpPerformer, ModelPerformer
from sidecar.recorder.proxy.messages import (
    OWN_HEADERS,
    Reply,
    Request,
    Response,
    Send,
    take_tokens,
    without,
)
from sidecar.recorder.proxy.steps import StepRequest

REMEMBERED_MAX = 10_000
"""How many issued tokens, and how many MCP servers' tool lists, are kept."""
CONVERSATIONS_SHARE, SWEEP_S = 8, 1.0
"""Parsed conversations take at most an eighth of the memory budget, and outlast their runs by this long."""


class CallParser:
    """Identifies requests. It learns from answers which caller a token names, and which MCP tools only read.

    Args:
        is_active: returns whether the run with a token, or for "" any run, may make further calls.
    """

    def __init__(
        self,
        config: Config,
        shared: SharedHttpState,
        digest_keys: Sequence[bytes],
        is_active: Callable[[str], bool],
    ) -> None:
        self._config, self._shared, self._digest_keys = config, shared, digest_keys
        self.rules = config.record.rules()
        self._issued = BoundedDict[str, str](REMEMBERED_MAX)
        self.principals = BoundedDict[str, str](REMEMBERED_MAX)
        self._read_only = BoundedDict[str, set[str]](REMEMBERED_MAX)
        self._listed_live = BoundedDict[str, set[str]](REMEMBERED_MAX)
        self._conversations, self._is_active = Conversations(is_active), is_active
        self._sweep: asyncio.TimerHandle | None = None

    def context(self, url: str = "", server: str = "") -> CallContext:
        """Returns the facts with which a request of any kind is identified. ``server`` is as in ``note_tools``."""
        return CallContext(url, self._digest_keys, self._issued, self._read_only.get(server, ()), self.principals)

    def parse(self, request: Request, send: Send, reply: Reply) -> StepRequest:
        """Returns a request with its identity and its performer."""
        headers: dict[str, str] = {}
        for name, value in request.headers:
            separator = "; " if name == "cookie" else ", "
            headers[name] = f"{headers[name]}{separator}{value}" if name in headers else value
        token, function = take_tokens(headers)
        # Compressed bytes cannot identify a call: gzip's header holds the time.
        content = decoded(request.body, headers.get("content-encoding", ""), self._config.front.request_bytes_max)
        content = request.body if content is None else content
        call = describe(
            request.target, request.method, request.path, headers, content, rules=self.rules,
            context=self.context(request.url, _server(request)),
            parsed=self._conversation(token, content),
        )  # fmt: skip
        call = replace(call, parent=request.parent) if request.parent else call
        request = replace(request, headers=without(request.headers, *OWN_HEADERS))
        if call.api in (Api.CREDENTIAL, Api.CODE_EXCHANGE) or object_at(call.body).get("method") == "tools/list":
            reply = partial(self._learning, call, request, reply)
        kind = ModelPerformer if call.kind is StepKind.MODEL else HttpPerformer
        return StepRequest(
            call, kind(self._shared, request, send, reply), request.hung_up, content, request.path,
            request.headers, headers, token, function, is_orphaned=request.is_orphaned,
            on_model_call=request.on_model_call,
        )  # fmt: skip

    def _conversation(self, token: str, content: bytes) -> Json | None:
        body = self._conversations.parse(token, content, memory.budget.limit // CONVERSATIONS_SHARE)
        if self._sweep is None:
            self._sweep_later()
        return body

    def _sweep_later(self) -> None:
        def sweep() -> None:
            self._conversations.keep(lambda token: self._is_active(token) and not memory.budget.contended)
            self._sweep_later()

        self._sweep = asyncio.get_running_loop().call_later(SWEEP_S, sweep) if self._conversations.size else None

    async def _learning(self, call: Call, request: Request, reply: Reply, response: Response) -> None:
        """Passes an answer on, and stores the facts in it that later calls need."""
        await reply(replace(response, body=self._learn(call, request, response)))

    async def _learn(self, call: Call, request: Request, response: Response) -> AsyncIterator[bytes]:
        """Yields an answer. Before its last chunk, notes the tokens that it issues or the tools it lists."""
        content, headers, bytes_max = b"", dict(response.headers), self._config.record.answer_bytes_max
        async for chunk in response.body:
            if len(content) <= bytes_max:
                content += chunk
                # A chunk that ends otherwise cannot complete it, and parsing each would take quadratic time.
                if "content-encoding" in headers or chunk.rstrip()[-1:] in (b"}", b">", b""):
                    plain = decoded(content, headers.get("content-encoding", ""), bytes_max) or b""
                    self._note_answer(call, request, headers, plain)
            yield chunk

    def _note_answer(self, call: Call, request: Request, headers: Mapping[str, str], content: bytes) -> None:
        if call.api in (Api.CREDENTIAL, Api.CODE_EXCHANGE):
            caller = dict(request.headers).get("authorization", "")
            self.principals |= issued_principals(request.url, caller, call.body, content, self.principals)
            with suppress(MalformedJson):
                self._issued |= issued_identities(
                    request.url, dict(request.headers), call.body, parse(content), self._issued
                )
        else:
            content_type, is_replayed = headers.get("content-type", ""), "dhp-replayed" in headers
            self.note_tools(_server(request), call, content_type, content, is_replayed=is_replayed)

    def note_tools(self, server: str, call: Call, content_type: str, content: bytes, *, is_replayed: bool) -> None:
        """Learns from an answer to ``tools/list`` which tools only read. ``server`` is a target and any path."""
        reader = AnswerReader.of_whole(Api.MCP_CALL, call.body, content_type, content)
        known, live = self._read_only.setdefault(server, set()), self._listed_live.setdefault(server, set())
        with suppress(AttributeError, LookupError, TypeError):
            for tool in (reader.result or {})["result"]["tools"]:
                if is_replayed and tool["name"] in live:  # the server's own word is newer
                    continue
                live.update([] if is_replayed else [tool["name"]])
                is_read_only = (tool.get("annotations") or {}).get("readOnlyHint") is True
                (known.add if is_read_only else known.discard)(tool["name"])


def _server(request: Request) -> str:
    return request.target + request.path
