"""Translates addresses between an upstream and an agent that reaches it on a route.

An agent that followed an upstream's own address in an answer would call it past the proxy. So answers name the
proxy instead, and requests name the upstream again. The recorder and the upstream see only the upstream's
addresses, so a recording also serves a standby on another port. An agent that uses the port as an HTTP proxy
needs none of this.
"""

from __future__ import annotations

import asyncio
import re
import zlib
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import lru_cache
from urllib.parse import urljoin, urlsplit

from bridge.calls.services.apis import is_model_path
from sidecar.base.resources import memory
from sidecar.base.util.background import begin, cancel_and_wait
from sidecar.base.util.encoding import Decoder, Undecodable, decoded
from sidecar.recorder.proxy.messages import Request, Response, UpstreamFailed, without
from sidecar.recorder.proxy.routes import DIRECT, Destination, Origin, Routes, split_target

GATHER_S, GATHER_BYTES = 1.0, 8 << 20
"""A body with a length or an encoding is read ahead this long and this far, to see whether it can stay."""

DECODED_BYTES, STREAM_BYTES = 64 << 20, 1 << 30

_END = r"(?![\w%~@-]|[.:]\w)"
"""Matches where a host, a port or a segment of a path ends."""
_TEXT = re.compile(r"\Z|text/|.*(json|xml|yaml|urlencoded|graphql)", re.IGNORECASE)
_STREAM = re.compile(r"event-stream|ndjson|jsonl|json-seq", re.IGNORECASE)
_VERBATIM = re.compile(
    r"content-(md5|range|disposition)|(content-|repr-)?digest|x-(amz-checksum|goog-hash|amz-crc).*"
)
_SIGNED = re.compile(r"x-amz-date|signature|content-md5|(content-)?digest|content-encoding")
_LINK = re.compile(r"(?<=<)[^>]*(?=>)")


class _Replacer:
    """Replaces addresses in bytes, also where JSON has escaped their slashes."""

    def __init__(self, table: Mapping[str, str]) -> None:
        plain = {old.encode(): new.encode() for old, new in table.items()}
        self._table = plain | {old.replace(b"/", rb"\/"): new.replace(b"/", rb"\/") for old, new in plain.items()}
        choices = b"|".join(map(re.escape, sorted(self._table, key=len, reverse=True)))
        self._pattern = re.compile(b"(?:%b)%b" % (choices, _END.encode()))
        self._longest = max(map(len, self._table)) + 1

    def replace(self, data: bytes) -> bytes:
        return self._pattern.sub(lambda found: self._table[found[0]], data)

    def text(self, value: str) -> str:
        return self.replace(value.encode("latin-1", "replace")).decode("latin-1")

    async def stream(self, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Replaces in a stream, and holds back only an end that the next chunk may turn into an address."""
        held = b""
        try:
            async for chunk in chunks:
                data = held + chunk
                starts = (at for at in range(max(0, len(data) - self._longest), len(data)) if data[at] == ord("h"))
                end = next((at for at in starts if self._is_open(data[at:])), len(data))
                held = data[end:]
                yield self.replace(data[:end])
        except UpstreamFailed:
            yield held
            raise
        yield self.replace(held)

    def _is_open(self, end: bytes) -> bool:
        return any(each.startswith(end) or end in (each + b".", each + b":") for each in self._table)


class Addresses:
    """Translates the addresses in calls to one proxy."""

    def __init__(self, routes: Routes) -> None:
        self._routes = routes
        self._to_agent = lru_cache(256)(self._new_to_agent)
        prefix = rf"\1(?:{routes.prefix[1:]})" if routes.prefix else ""
        root = rf"http:(\\?/)\1(?:127\.0\.0\.1|localhost):{routes.port}(?:\1{DIRECT[1:]})?{prefix}"
        self._local = re.compile(rf"{root}\1(?:~(https?)\1|([a-z0-9_-]+){_END})".encode())

    def request(self, request: Request, destination: Destination) -> Request:
        """Returns a request with the upstreams' addresses in its body, in place of the proxy's."""
        routed = self._routes.upstreams or destination.local_root
        if not routed or any(_SIGNED.fullmatch(name) for name, _ in request.headers):
            return request
        return replace(request, body=self._local.sub(self._upstream_address, request.body))

    def _upstream_address(self, found: re.Match[bytes]) -> bytes:
        slash, scheme, name = found.groups()
        url = scheme + b"://" if scheme else self._routes.upstreams.get(name.decode(), "").encode()
        return url.replace(b"/", slash) or found[0]

    @asynccontextmanager
    async def answer(
        self, request: Request, destination: Destination, response: Response
    ) -> AsyncIterator[Response]:
        """Yields an answer with the proxy's addresses in place of its upstream's."""
        if not destination.local_root:
            yield response
            return
        replacer = self._to_agent(destination.local_root, destination.origin)
        headers = [(name, _header(replacer, destination, name, value)) for name, value in response.headers]
        response = replace(response, headers=headers)
        if not _may_link(request, response):
            yield response
            return
        body = _ReadAheadBody(response.body)
        try:
            yield await _translated(replacer, response, body)
        except ConnectionError:
            await body.settle()  # the recorder may go on reading the answer
            raise
        finally:
            await body.cancel()

    def _new_to_agent(self, root: str, upstream: Origin) -> _Replacer:
        aliases = upstream.aliases()
        table = {url: root + each.local_path for each in aliases for url in _spellings(each)}
        for name, url in self._routes.upstreams.items():
            origin, path = split_target(url, "")
            for each in aliases if origin in aliases else ():
                table |= {f"{spelling}{path.rstrip('/')}": f"{root}/{name}" for spelling in _spellings(each)}
        return _Replacer(table)


def _spellings(origin: Origin) -> tuple[str, str]:
    return origin.url, f"{origin.scheme}://{origin.address}"


def _header(replacer: _Replacer, destination: Destination, name: str, value: str) -> str:
    def resolved(reference: str) -> str:
        """Translates a URL. A relative one stays as it is if it leads to the same place from the route."""
        try:
            local = replacer.text(urljoin(destination.url, reference))
            return reference if urljoin(destination.local_base + destination.path, reference) == local else local
        except ValueError:
            return reference

    if name in ("location", "content-location"):
        return resolved(value)
    return _LINK.sub(lambda found: resolved(found[0]), value) if name == "link" else replacer.text(value)


def _may_link(request: Request, response: Response) -> bool:
    """Whether a body may hold links. A model's words stay, and so does a file with a checksum or a name."""
    path = urlsplit(request.url).path
    return not (
        request.method == "HEAD"
        or response.status in (101, 204, 304)
        or not _TEXT.match(response.header("content-type"))
        or any(_VERBATIM.fullmatch(name) for name, _ in response.headers)
        or (
            request.method == "POST"
            and (is_model_path(path) or (path.endswith("/messages") and b'"model"' in request.body))
        )
    )


class _ReadAheadBody:
    """A body whose beginning can be read ahead for a limited time, without cancelling a read."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks, self._late = chunks, False
        self._reading: asyncio.Task[bool] | None = None
        self.ahead = bytearray()

    async def read_ahead(self) -> bool:
        """Returns whether ``ahead`` now holds all that will ever come."""
        self._reading = begin(self._read())
        await asyncio.wait([self._reading], timeout=GATHER_S)
        self._late = True
        return self._reading.done() and (self._reading.exception() is not None or self._reading.result())

    async def _read(self) -> bool:
        async for chunk in self._chunks:
            self.ahead += chunk
            await memory.reserve(3 * len(self.ahead))
            if self._late or len(self.ahead) > GATHER_BYTES:
                return False
        return True

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yields the whole body, and raises where its source did."""
        if self._reading is not None:
            yield self._take()
            await self.settle()
            yield self._take()
            if self._reading.result():
                return
        async for chunk in self._chunks:
            yield chunk

    def _take(self) -> bytes:
        taken, self.ahead = bytes(self.ahead), bytearray()
        return taken

    async def settle(self) -> None:
        if self._reading is not None:
            await asyncio.wait([self._reading])

    async def cancel(self) -> None:
        await cancel_and_wait(self._reading)


async def _translated(replacer: _Replacer, response: Response, body: _ReadAheadBody) -> Response:
    """Returns an answer with a translated body. One that is seen to hold no address stays byte for byte."""
    by_name = dict(response.headers)
    encoding, length = by_name.get("content-encoding", "identity").strip().lower(), by_name.get("content-length")
    if encoding not in ("identity", "gzip", "deflate", "br", "zstd"):
        return response
    streams = _STREAM.search(by_name.get("content-type", "")) is not None
    if (length is not None or (encoding != "identity" and not streams)) and await body.read_ahead():
        content = decoded(bytes(body.ahead), encoding, DECODED_BYTES)
        if (
            content is not None
            and (changed := replacer.replace(content)) != content
            and length == str(len(body.ahead))
        ):
            body.ahead = bytearray(changed)
            headers = without(response.headers, "content-length", "content-encoding")
            return Response(response.status, [*headers, ("content-length", str(len(changed)))], body.chunks())
        if content is None or changed == content:
            return replace(response, body=body.chunks())
    chunks = replacer.stream(_decode(body.chunks(), encoding))
    dropped = ("content-length",) if encoding == "gzip" else ("content-length", "content-encoding")
    return Response(
        response.status, without(response.headers, *dropped), _gzip(chunks) if encoding == "gzip" else chunks
    )


async def _decode(chunks: AsyncIterator[bytes], encoding: str) -> AsyncIterator[bytes]:
    decoder = Decoder(encoding, STREAM_BYTES)
    async for chunk in chunks:
        try:
            yield decoder.decode(chunk)
        except Undecodable as error:
            raise UpstreamFailed(f"an upstream's answer is cut off, because {error}", sent=True) from None


async def _gzip(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    packer = zlib.compressobj(wbits=zlib.MAX_WBITS | 16)
    async for chunk in chunks:
        if chunk:
            yield packer.compress(chunk) + packer.flush(zlib.Z_SYNC_FLUSH)
    yield packer.flush()
