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

from sidecar.base.errors import AgentError
from sidecar.base.exchange import RawHeaders
from sidecar.base.net.headers import header_text
from sidecar.base.responses import CALLER
from sidecar.relay.agent.client import AUTOMATIC, AgentHttpClient
from sidecar.relay.agent.headers import relayed_headers, relayed_response_headers
from sidecar.relay.agent.responses import FAULTS, run_end_for_error

_STATUSES = range(200, 600)
_BODILESS = (204, 304)


@dataclass(slots=True)
class ProxiedResponse:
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
    http: AgentHttpClient,
    method: str,
    path: str,
    headers: Iterable[tuple[bytes, bytes]],
    body: AsyncIterable[bytes] | bytes | None = None,
) -> ProxiedResponse:
    """Sends any HTTP request to the agent.

    Args:
        http: the connections to the agent.
        method: the HTTP method.
        path: the path and query as received, percent-encoded.
        headers: the client's headers; hop-by-hop headers are dropped.
        body: bytes, an iterator of bytes, or None for no body.

    Returns:
        The agent's response, or problem details (RFC 9457) if there is none.
    """
    pairs = [(header_text(name), header_text(value)) for name, value in headers]
    sent = CIMultiDict(relayed_headers(pairs, http.address.origin))
    if CALLER in sent:
        for name, value in http.credentials_for(sent).items():
            sent.setdefault(name, value)
    if body is None:
        sent.popall("Content-Length", None)
    try:
        response = await http.session.request(
            method, http.url(path), headers=sent, data=body, skip_auto_headers=AUTOMATIC, allow_redirects=False
        )
    except aiohttp.ConnectionTimeoutError as fault:
        return _problem(504, "Gateway Timeout", f"no connection to the agent in time: {fault}")
    except FAULTS as fault:
        end = run_end_for_error(fault)
        return _problem(502, "Bad Gateway", f"the agent gave no answer ({end.kind}): {end.detail}")
    if response.status not in _STATUSES:
        response.close()
        return _problem(502, "Bad Gateway", f"the agent answered with the invalid HTTP status {response.status}")
    raw = relayed_response_headers(response.raw_headers, *["content-length"] * (response.status in _BODILESS))
    return ProxiedResponse(response.status, raw, _body(response), response, http.address.origin)


async def _body(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    try:
        while chunk := await response.content.readany():
            yield chunk
    except FAULTS as fault:
        end = run_end_for_error(fault)
        raise AgentError(f"the agent broke off its answer ({end.kind}): {end.detail}") from fault
    finally:
        response.close()


def _problem(status: int, title: str, detail: str) -> ProxiedResponse:
    document = orjson.dumps({"type": "about:blank", "title": title, "status": status, "detail": detail})

    async def body() -> AsyncIterator[bytes]:
        yield document

    headers = [
        (b"content-type", b"application/problem+json"),
        (b"content-length", str(len(document)).encode()),
        (b"cache-control", b"no-store"),
    ]
    return ProxiedResponse(status, headers, body())


def unavailable(detail: str) -> ProxiedResponse:
    """Returns the 503 response for a request that has no agent to go to."""
    return _problem(503, "Service Unavailable", detail)
