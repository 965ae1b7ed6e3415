"""Raw ASGI helpers: reading headers and writing a response.

This is the front's hot path, so it uses no web framework.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, MutableMapping
from typing import Any

import orjson

from sidecar.base.net.headers import HOP_BY_HOP, header_text
from sidecar.base.responses import HeaderPairs

# -----------------------------------------------------------------------------------------------------------------
# Request headers and simple responses.


Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]

JSON = (b"content-type", b"application/json")

RELAYED = "dhp.relayed"
"""Marks the start of a response whose head is the agent's own."""

#: Headers that belong to one connection or to one body, not to the request (RFC 9110 §7.6.1).
_NOT_END_TO_END = frozenset(map(str.encode, HOP_BY_HOP)) | {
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
_OF_THE_REQUEST = (
    b"host", b"user-agent", b"content-type", b"accept", b"accept-encoding", b"cache-control", b"last-event-id",
    b"a2a-version",
)  # fmt: skip


def header(scope: Scope, name: bytes) -> str | None:
    """Returns a header's value, with repeated headers joined, or None if it is absent."""
    found = [value for key, value in scope["headers"] if key == name]
    return b", ".join(found).decode("latin-1") if found else None


def client_address(scope: Scope) -> str:
    """Returns the IP address of the connection's other end; "" if it is unknown."""
    client = scope.get("client")
    return client[0] if client else ""


def has_body(scope: Scope) -> bool:
    """Returns whether the request has a body, of any length (RFC 9112 §6)."""
    return any(name in (b"content-length", b"transfer-encoding") for name, _ in scope["headers"])


def end_to_end(scope: Scope) -> dict[str, str]:
    """Returns the request headers meant for the agent, such as credentials, traces and extensions.

    Omits headers that describe the connection or the body, and those that the agent link sets itself. Values are
    decoded as UTF-8, the encoding in which they are sent on, with Latin-1 as the fallback.
    """
    found: dict[str, str] = {}
    connection_options = (header(scope, b"connection") or "").lower()
    dropped = {each.strip().encode("latin-1") for each in connection_options.split(",")}
    for key, value in scope["headers"]:
        if key in _NOT_END_TO_END or key in dropped:
            continue
        name, text = key.decode("latin-1"), header_text(value)
        found[name] = f"{found[name]}{';' if name == 'cookie' else ','} {text}" if name in found else text
    return found


def own_headers(scope: Scope) -> dict[str, str]:
    """Returns the headers that ``end_to_end`` omits and a relayed request keeps, and the client's name."""
    return {name.decode(): text for name in _OF_THE_REQUEST if (text := header(scope, name)) is not None}


async def respond(send: Send, status: int, body: bytes, headers: Iterable[tuple[bytes, bytes]] = (JSON,)) -> None:
    """Sends a complete response."""
    length = (b"content-length", b"%d" % len(body))
    await send({"type": "http.response.start", "status": status, "headers": [*headers, length]})
    await send({"type": "http.response.body", "body": body})


async def problem(send: Send, status: int, title: str, detail: str, headers: Headers | None = None) -> None:
    """Sends RFC 9457 problem details, for requests that are not A2A operations."""
    body = orjson.dumps({"type": "about:blank", "title": title, "status": status, "detail": detail})
    await respond(send, status, body, [(b"content-type", b"application/problem+json"), *(headers or [])])


# -----------------------------------------------------------------------------------------------------------------
# Puts the headers of an agent's response into the response to its client.


METADATA_BYTES_MAX = 2048
"""gRPC clients refuse more than 8 KiB of metadata, and the status takes its share."""

_LISTS = frozenset({b"a2a-extensions", b"cache-control"})
_METADATA_KEY = re.compile(r"(?!grpc-|content-)[0-9a-z_.-]+(?<!-bin)")
_METADATA_TEXT = re.compile(r"[\x20-\x7e]*")


class ResponseHeaders:
    """The headers of one response: the sidecar's own, and the agent's once they are known.

    Attributes:
        relayed: the agent's response headers. A rerun's headers replace those of the lost run.
    """

    __slots__ = ("_own_headers", "relayed")

    def __init__(self) -> None:
        self._own_headers: Headers = []
        self.relayed: HeaderPairs = ()

    def add(self, *headers: tuple[bytes, bytes]) -> ResponseHeaders:
        """Adds the sidecar's own headers and returns ``self``."""
        self._own_headers += headers
        return self

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return iter(
            merge_headers(self._own_headers, encode_headers(self.relayed)) if self.relayed else self._own_headers
        )


def encode_headers(headers: HeaderPairs) -> Headers:
    """Encodes an agent's headers for ASGI. A2A 0.3 and 1.0 confirm extensions under different names."""
    found = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
    names = {name for name, _ in found}
    for present, missing in ((b"a2a-extensions", b"x-a2a-extensions"), (b"x-a2a-extensions", b"a2a-extensions")):
        if present in names and missing not in names:
            found += [(missing, value) for name, value in found if name == present]
    return found


def merge_headers(own: Headers, more: Iterable[tuple[bytes, bytes]]) -> Headers:
    """Merges two header sets. For a name in both, lists are joined, and otherwise ``more`` wins."""
    added = list(more)
    if not added:
        return own
    names = {name for name, _ in added}
    found = [pair for pair in (*own, *added) if pair[0] in _LISTS]
    lists = {
        name: dict.fromkeys(each.strip() for key, value in found if key == name for each in value.split(b","))
        for name, _ in found
    }
    return [
        *(pair for pair in own if pair[0] not in names and pair[0] not in _LISTS),
        *(pair for pair in added if pair[0] not in _LISTS),
        *((name, b", ".join(values)) for name, values in lists.items()),
    ]


def metadata_of(headers: HeaderPairs) -> HeaderPairs:
    """Returns the agent's headers that gRPC metadata can carry, ``Retry-After`` first."""
    headers_out, room = [], METADATA_BYTES_MAX
    for name, value in sorted(headers, key=lambda pair: pair[0] != "retry-after"):
        size = len(name) + len(value) + 32  # as HTTP/2 counts it
        if size <= room and _METADATA_KEY.fullmatch(name) and _METADATA_TEXT.fullmatch(value):
            headers_out.append((name, value))
            room -= size
    return tuple(headers_out)
