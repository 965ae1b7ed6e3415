"""Turns a stored answer or failure into the response to a new request."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus

from bridge.calls.identity.keys import Call
from bridge.calls.stored.ledger import content_of
from bridge.calls.stored.storage import echoed_content, echoed_headers
from sidecar.base.config.recording import ANSWER_BYTES_LIMIT
from sidecar.base.records import Json
from sidecar.base.util.encoding import decoded
from sidecar.recorder.proxy.messages import Response, UpstreamFailed, single_chunk, without

_REPLAYED = ("dhp-replayed", "true")


def whole_response(call: Call, method: str, sent: Mapping[str, str], stored: Json) -> Response:
    """Returns a stored answer as the answer to a request with this method and these headers."""
    content, headers = content_of(stored), echoed_headers(stored, sent)
    encoding = dict(headers).get("content-encoding", "")
    plain = decoded(content, encoding, ANSWER_BYTES_LIMIT) or b""
    changed = echoed_content(call, stored, sent, plain)
    # Another host's client may lack the library for an encoding.
    is_unreadable = encoding in ("br", "zstd") and encoding not in sent.get("accept-encoding", "")
    if changed != plain or is_unreadable:
        headers, content = without(headers, "content-encoding"), changed
    if stored["status"] not in (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED) and method != "HEAD":
        headers.append(("content-length", str(len(content))))
    return Response(stored["status"], [*headers, _REPLAYED], single_chunk(content))


def partial_response(call: Call, sent: Mapping[str, str], stored: Json, rest: AsyncIterator[bytes]) -> Response:
    """Returns the stored part of an unfinished answer, which goes on with ``rest``."""

    async def body() -> AsyncIterator[bytes]:
        yield echoed_content(call, stored, sent, content_of(stored))
        async for chunk in rest:
            yield chunk

    return Response(stored["status"], [*echoed_headers(stored, sent), _REPLAYED], body())


async def failing_body(stored: Json) -> AsyncIterator[bytes]:
    """Yields the rest of an answer that was cut off."""
    yield b""
    raise UpstreamFailed.of_entry(stored)
