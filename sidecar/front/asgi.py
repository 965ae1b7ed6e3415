"""Raw ASGI helpers: reading a size-limited body and writing a response.

This is the front's hot path, so it uses no web framework.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any

import orjson

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]

JSON = (b"content-type", b"application/json")

#: Headers that belong to one connection or to one body, not to the request (RFC 9110 §7.6.1).
_NOT_END_TO_END: frozenset[bytes] = frozenset(
    {
        b"connection",
        b"keep-alive",
        b"proxy-connection",
        b"proxy-authenticate",
        b"proxy-authorization",
        b"te",
        b"trailer",
        b"transfer-encoding",
        b"upgrade",
        b"host",
        b"expect",
        b"content-length",
        b"content-type",
        b"content-encoding",
        b"accept",
        b"accept-encoding",
        b"cache-control",
        b"last-event-id",
        b"a2a-version",
    }
)


class BodyTooLarge(Exception):
    """The request's body is above the limit; the rest of it was not read."""


class ClientGone(Exception):
    """The client closed the connection before it had sent its request."""


def header(scope: Scope, name: bytes) -> str | None:
    """Returns a header's value, with repeated headers joined, or None if it is absent."""
    found = [value for key, value in scope["headers"] if key == name]
    return b", ".join(found).decode("latin-1") if found else None


def has_body(scope: Scope) -> bool:
    """Returns whether the request has a body, of any length (RFC 9112 §6)."""
    return any(name in (b"content-length", b"transfer-encoding") for name, _ in scope["headers"])


def end_to_end(scope: Scope) -> dict[str, str]:
    """Returns the request headers meant for the agent, such as credentials, traces and extensions.

    Omits headers that describe the connection or the body, and those that the agent link sets itself. Values are
    decoded as UTF-8, the encoding in which they are sent on, with Latin-1 as the fallback.
    """
    found: dict[str, str] = {}
    named = (header(scope, b"connection") or "").lower()
    dropped = {each.strip().encode("latin-1") for each in named.split(",")}
    for key, value in scope["headers"]:
        if key in _NOT_END_TO_END or key in dropped:
            continue
        name, text = key.decode("latin-1"), _text(value)
        found[name] = f"{found[name]}{';' if name == 'cookie' else ','} {text}" if name in found else text
    return found


def _text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


async def read_body(scope: Scope, receive: Receive, bytes_max: int) -> bytes | bytearray:
    """Reads the whole body.

    Raises:
        BodyTooLarge: the Content-Length or the bytes received exceed ``bytes_max``.
        ClientGone: the client disconnected before the end.
    """
    declared = header(scope, b"content-length")
    if declared is not None and declared.isdigit() and int(declared) > bytes_max:
        raise BodyTooLarge
    message = await receive()
    if message["type"] == "http.request" and not message.get("more_body", False):
        body: bytes = message.get("body", b"")
        if len(body) > bytes_max:
            raise BodyTooLarge
        return body
    parts = bytearray()
    while True:
        if message["type"] != "http.request":
            raise ClientGone
        parts += message.get("body", b"")
        if len(parts) > bytes_max:
            raise BodyTooLarge
        if not message.get("more_body", False):
            return parts
        message = await receive()


async def respond(send: Send, status: int, body: bytes, headers: Iterable[tuple[bytes, bytes]] = (JSON,)) -> None:
    """Sends a complete response."""
    length = (b"content-length", b"%d" % len(body))
    await send({"type": "http.response.start", "status": status, "headers": [*headers, length]})
    await send({"type": "http.response.body", "body": body})


async def problem(send: Send, status: int, title: str, detail: str, headers: Headers | None = None) -> None:
    """Sends RFC 9457 problem details, for requests that are not A2A operations."""
    body = orjson.dumps({"type": "about:blank", "title": title, "status": status, "detail": detail})
    await respond(send, status, body, [(b"content-type", b"application/problem+json"), *(headers or [])])
