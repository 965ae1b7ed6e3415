"""Stores the MCP lists and server descriptions that an agent gets outside its tasks, for tests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace

from bridge.calls.content.answers import AnswerReader
from bridge.calls.identity.keys import Call
from bridge.errors import MalformedJson
from bridge.jsontext import object_at, parse, parse_stored, write
from sidecar.base.errors import StoreError
from sidecar.base.ports import KeyValue
from sidecar.base.records import Json
from sidecar.base.util.encoding import decoded
from sidecar.base.util.secret_search import SecretSearch
from sidecar.recorder.proxy.http.performers import http_of
from sidecar.recorder.proxy.messages import Response
from sidecar.recorder.proxy.steps import StepRequest

LISTS_MAX, LIST_BYTES_MAX = 32, 2**20


def lists_key(endpoint: str) -> str:
    """Returns the store key of an agent's lists. Its value maps each request's name to the newest result."""
    return f"mcp lists {endpoint}"


def name_of(call: Call) -> str:
    """Returns the server and the identity of a request for a list."""
    return f"{call.target} {call.key}"


class McpLists:
    """The lists of the agent at one endpoint."""

    def __init__(self, store: KeyValue, endpoint: str) -> None:
        self._store, self._key, self._lock = store, lists_key(endpoint), asyncio.Lock()

    async def forward(self, request: StepRequest) -> None:
        """Forwards an HTTP request for a list or description, and stores its result unless that has a secret."""
        http, call = http_of(request), request.call
        content, headers, reply = bytearray(), dict[str, str](), http.reply

        async def copied(response: Response) -> AsyncIterator[bytes]:
            headers.update(response.headers)
            async for chunk in response.body:
                if response.status == 200 and len(content) < LIST_BYTES_MAX:
                    content.extend(chunk)
                yield chunk

        http.reply = lambda response: reply(replace(response, body=copied(response)))
        try:
            await request.forward()
        finally:  # a client may hang up on a stream as soon as it has the result
            plain = decoded(bytes(content), headers.get("content-encoding", ""), LIST_BYTES_MAX) or b""
            answer = AnswerReader.of_whole(call.api, call.body, headers.get("content-type", ""), plain).result
            with suppress(StoreError, MalformedJson):
                if result := object_at(answer, "result") if call.is_optional else object_at(parse(plain)):
                    await self._save(name_of(call), result)

    async def _save(self, key: str, result: Json) -> None:
        async with self._lock:
            lists = parse_stored((await self._store.get_value(self._key) or "{}").encode())
            if lists.pop(key, None) != result and not SecretSearch().finds_in(result):
                newest = [*lists.items(), (key, result)][-LISTS_MAX:]
                await self._store.put_value(self._key, write(dict(newest)).decode())
