"""Task ids in the requests that are proxied, such as ``shop/receipt {taskId}`` and ``GET /receipts/ID``.

The sidecar does not know an agent's own methods, so it looks for words that are long enough to be unique ids.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import unquote

from bridge import jsontext
from bridge.a2a.auth.access import UNIQUE_ID_CHARACTERS
from bridge.errors import MalformedJson
from sidecar.relay.front.asgi import Message, Scope, Send
from sidecar.relay.front.errors import forbidden

CHECKED_MAX = 256

_WORD = re.compile(rb"(?<![\w-])[\w-]{%d,80}(?![\w-])" % UNIQUE_ID_CHARACTERS)
_FRAMING = (b"content-length", b"transfer-encoding")


def to_check(scope: Scope, body: bytes) -> list[str]:
    """Returns the words of a request's URL and JSON-RPC call that may be task ids, without their escapes.

    Raises:
        RpcError: there are too many to look up.
    """
    text = unquote(f"{scope['path']} {scope['query_string'].decode('latin-1')}").encode()
    with suppress(MalformedJson):
        if isinstance(call := jsontext.parse_request(body), dict) and "method" in call:
            text += jsontext.write(call.get("params"))
    words = {word.decode() for word in _WORD.findall(text)}
    if len(words) > CHECKED_MAX:
        raise forbidden(f"a call that is not A2A may hold at most {CHECKED_MAX} ids")
    return [*words]


def for_agent(
    scope: Scope, body: bytes | None, send: Send, run_ids: Mapping[str, str]
) -> tuple[Scope, bytes | None, Send]:
    """Returns a request with the agent's ids of the tasks that it names, and a ``send`` that maps them back."""
    path, query = scope.get("raw_path") or b"", scope["query_string"]
    words = {word for each in (path, query, body or b"") if run_ids for word in _WORD.findall(each)}
    ids = {word: run.encode() for word in words if (run := run_ids.get(word.decode()))}
    if not ids:
        return scope, body, send
    public = {run: word for word, run in ids.items()}

    async def mapped(message: Message) -> None:
        if message["type"] == "http.response.start":
            kept = (pair for pair in message["headers"] if pair[0].lower() != b"content-length")
            await send({**message, "headers": [(name, _replace(value, public)) for name, value in kept]})
        else:
            await send({**message, "body": _replace(message.get("body", b""), public)})

    headers = [pair for pair in scope["headers"] if pair[0] != b"accept-encoding"]
    if body:
        body, headers = _replace(body, ids), [pair for pair in headers if pair[0] not in _FRAMING]
        headers.append((b"content-length", b"%d" % len(body)))
    target = {"raw_path": _replace(path, ids), "query_string": _replace(query, ids)}
    return {**scope, **target, "headers": headers}, body, mapped


def _replace(text: bytes, ids: Mapping[bytes, bytes]) -> bytes:
    return _WORD.sub(lambda found: ids.get(found[0], found[0]), text)
