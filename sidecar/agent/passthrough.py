"""Proxying of requests that are not A2A, so that the agent's other paths and web pages keep working.

Bodies are streamed both ways and end-to-end headers are kept as bytes. Nothing is inspected, decompressed or
limited in time.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterable
from dataclasses import dataclass

import aiohttp
import orjson
from multidict import CIMultiDict

from sidecar.agent.answers import FAULTS, end_of
from sidecar.agent.headers import end_to_end, printable
from sidecar.agent.wire import AgentWire
from sidecar.errors import AgentError

RawHeaders = list[tuple[bytes, bytes]]

_STATUSES = range(200, 600)
_BODILESS = (204, 304)
_AUTOMATIC = ("User-Agent", "Accept", "Accept-Encoding", "Content-Type")


@dataclass(slots=True)
class Passed:
    """A proxied response.

    Attributes:
        status: the agent's status, or 502, 503 or 504 if there was no answer.
        headers: the end-to-end headers, as the agent wrote them.
        body: the bytes as they arrive. Raises AgentError if the agent breaks off; the caller must then abort the
            client's connection, so that the body does not look complete.
        origin: the origin of the server that answered.
    """

    status: int
    headers: RawHeaders
    body: AsyncIterator[bytes]
    _response: aiohttp.ClientResponse | None = None
    origin: str = ""

    async def close(self) -> None:
        """Releases the connection. Always call it, even if the body was not read."""
        if self._response is not None:
            self._response.close()


async def forward(
    wire: AgentWire,
    method: str,
    path: str,
    headers: Iterable[tuple[bytes, bytes]],
    body: AsyncIterable[bytes] | bytes | None = None,
) -> Passed:
    """Sends any HTTP request to the agent.

    Args:
        wire: the connections to the agent.
        method: the HTTP method.
        path: the path and query as received, percent-encoded.
        headers: the client's headers; hop-by-hop headers are dropped.
        body: bytes, an iterator of bytes, or None for no body.

    Returns:
        The agent's response, or problem details (RFC 9457) if there is none.
    """
    pairs = [(_text(name), _text(value)) for name, value in headers]
    sent = CIMultiDict(pair for pair in end_to_end(pairs) if pair[0].lower() not in {"host", "expect"})
    if body is None:
        sent.popall("Content-Length", None)
    try:
        response = await wire.session.request(
            method, wire.url(path), headers=sent, data=body, skip_auto_headers=_AUTOMATIC, allow_redirects=False
        )
    except aiohttp.ConnectionTimeoutError as fault:
        return _problem(504, "Gateway Timeout", f"no connection to the agent in time: {fault}")
    except FAULTS as fault:
        end = end_of(fault)
        return _problem(502, "Bad Gateway", f"the agent gave no answer ({end.kind}): {end.detail}")
    if response.status not in _STATUSES:
        response.close()
        return _problem(502, "Bad Gateway", f"the agent answered with the invalid HTTP status {response.status}")
    pairs = [(_text(name), _text(value)) for name, value in response.raw_headers]
    answered = end_to_end(pair for pair in pairs if printable(pair[1]))
    kept = {name.lower() for name, _ in answered}
    if response.status in _BODILESS:  # no body follows, so drop its length
        kept.discard("content-length")
    raw = [(name, value) for name, value in response.raw_headers if _text(name).lower() in kept]
    return Passed(response.status, raw, _body(response), response, wire.address.origin)


async def _body(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    try:
        while chunk := await response.content.readany():
            yield chunk
    except FAULTS as fault:
        end = end_of(fault)
        raise AgentError(f"the agent broke off its answer ({end.kind}): {end.detail}") from fault
    finally:
        response.close()


def _problem(status: int, title: str, detail: str) -> Passed:
    document = orjson.dumps({"type": "about:blank", "title": title, "status": status, "detail": detail})

    async def body() -> AsyncIterator[bytes]:
        yield document

    headers = [
        (b"content-type", b"application/problem+json"),
        (b"content-length", str(len(document)).encode()),
        (b"cache-control", b"no-store"),
    ]
    return Passed(status, headers, body())


def unavailable(detail: str) -> Passed:
    """Returns the 503 response for a request that has no agent to go to."""
    return _problem(503, "Service Unavailable", detail)


def _text(raw: bytes) -> str:
    """Decodes header bytes for the HTTP library, which encodes them as UTF-8."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")
