"""The parts of a call that the recorder does not see: framing, header spelling and order, the reason phrase.

The recorder works on end-to-end headers with lower-case names. This module takes them out of a message's head, and
puts them back as their sender wrote them.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from http.client import responses

import h11

from sidecar.base.net.headers import end_to_end
from sidecar.recorder.proxy.messages import OMITTED_HEADER, Headers, Request, Response
from sidecar.recorder.proxy.routes import Origin, Refusal

RawHeaders = Sequence[tuple[bytes, bytes]]
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]

TRUST_HEADER = "dhp-trust"
"""Names the CAs with which the client would have verified the server of an absolute ``https://`` target."""

_UPGRADES = re.compile(r"websocket|spdy/|tcp\Z", re.IGNORECASE)


def decoded(headers: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    """Returns headers as text, with lower-case names."""
    return [(name.decode().lower(), value.decode("latin-1")) for name, value in headers]


class Envelope:
    """One call as it is on the wire.

    Attributes:
        by_name: all headers of the request.
        request_headers: those for ``Request.headers``.
        upgrade: the protocol that the agent wants to switch to, or "". An offer of HTTP/2 or TLS is ignored.
        upload: yields the body, if ``Request.body`` does not hold it.
        closes: the agent's connection ends with this call, because the upstream's does.
        is_batched: a chunk of the answer may hold several of the upstream's events.
        switched: the connection to the upstream, once that has agreed to the upgrade, and the bytes that came
            with its head.
    """

    def __init__(self, request: h11.Request) -> None:
        self._sent: RawHeaders = request.headers.raw_items()
        self._answer: h11.Response | h11.InformationalResponse | None = None
        headers = decoded(self._sent)
        self.by_name = dict(headers)
        self.request_headers = end_to_end(headers, "host", "content-length", "expect", TRUST_HEADER)
        upgrade = self.by_name.get("upgrade", "")
        self.upgrade = upgrade if _UPGRADES.match(upgrade) else ""
        self.upload: Callable[[], AsyncIterator[bytes]] | None = None
        self.closes = self.is_batched = False
        self.switched: tuple[Streams, bytes] | None = None

    @property
    def declared_bytes(self) -> int | None:
        """The length of the request's body, or None if it is chunked."""
        return None if "transfer-encoding" in self.by_name else int(self.by_name.get("content-length", 0))

    @property
    def is_answered(self) -> bool:
        """Whether the upstream has answered, and not a recording."""
        return self._answer is not None

    def names(self, origin: Origin) -> bool:
        """Whether the request's ``Host`` names this server."""
        try:
            return Origin.parse(origin.scheme, self.by_name.get("host", "")) == origin
        except Refusal:
            return False

    def for_upstream(self, origin: Origin, request: Request) -> RawHeaders:
        """Returns the complete headers of the request to an upstream, framed as the agent framed it."""
        sent, headers = self.by_name, [*request.headers]
        if all(name != "host" for name, _ in headers):  # a signature may cover the agent's spelling of it
            headers.insert(0, ("host", sent["host"] if self.names(origin) else origin.authority))
        if self.declared_bytes is None:
            headers.append(("transfer-encoding", "chunked"))
        elif request.body or "content-length" in sent:
            headers.append(("content-length", str(self.declared_bytes if self.upload else len(request.body))))
        if "expect" in sent:
            headers.append(("expect", sent["expect"]))
        if self.upgrade:
            headers += [("connection", sent.get("connection", "upgrade")), ("upgrade", self.upgrade)]
        return _as_written(headers, self._sent)

    def answered(self, head: h11.Response | h11.InformationalResponse) -> Headers:
        """Notes the head of the upstream's answer, and returns its headers for ``Response.headers``."""
        self._answer, headers = head, decoded(head.headers)
        chunked = any(name == "transfer-encoding" for name, _ in headers)
        # With Alt-Svc, a client would take its next call to another port, past the proxy.
        return end_to_end(headers, "alt-svc", OMITTED_HEADER, *(["content-length"] if chunked else []))

    def response_head(self, response: Response) -> h11.Response | h11.InformationalResponse:
        """Returns the head of the response to the agent."""
        if isinstance(self._answer, h11.InformationalResponse):
            return self._answer
        live = self._answer if self._answer and self._answer.status_code == response.status else None
        headers = _as_written(response.headers, live.headers.raw_items() if live else ())
        reason = live.reason if live else responses.get(response.status, "")
        closing = [(b"Connection", b"close")] if self.closes else []
        return h11.Response(status_code=response.status, headers=[*headers, *closing], reason=reason)


def _as_written(headers: Headers, original: RawHeaders) -> RawHeaders:
    """Encodes headers with the spelling and in the order of an original. New ones come last."""
    places: dict[str, deque[tuple[int, bytes]]] = defaultdict(deque)
    for place, (spelling, _) in enumerate(original):
        places[spelling.decode().lower()].append((place, spelling))
    placed = [
        (*(places[name].popleft() if places[name] else (len(original), name.encode())), value)
        for name, value in headers
    ]
    placed.sort(key=lambda each: each[0])
    return [(spelling, value.encode("latin-1", "replace")) for _, spelling, value in placed]
