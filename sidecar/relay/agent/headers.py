"""Filtering of the HTTP headers that pass between a client and the agent.

Hop-by-hop headers are dropped. So are headers that describe only the client's own request to the sidecar, such as
its length, last event id and preconditions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from urllib.parse import unquote_plus, urlsplit

from bridge.a2a.protocol import legacy
from bridge.a2a.protocol.dialect import EXTENSIONS_HEADER, V03, V10, VERSION_HEADER
from bridge.a2a.protocol.extension import URI as DURABILITY
from bridge.a2a.protocol.routes import ROUTE
from sidecar.base.net.headers import HOP_BY_HOP, end_to_end
from sidecar.base.responses import QUERY, HeaderPairs

_DOMAIN = re.compile(r".+\.[a-z][\w-]*\.?")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
#: Request headers that the sidecar sets itself or that apply only to the client's request to the sidecar.
_NOT_FORWARDED = frozenset(
    {
        "host",
        "content-length",
        "content-type",
        "content-encoding",
        "accept",
        "accept-encoding",
        "expect",
        "last-event-id",
        "range",
        "if-match",
        "if-none-match",
        "if-modified-since",
        "if-unmodified-since",
        "a2a-version",
        "a2a-extensions",
        "x-a2a-extensions",
        "content-digest",
        "content-md5",
        "digest",
        "idempotency-key",
        QUERY,
        ROUTE,
    }
)
#: Describe the agent's server or its copy of the body; the sidecar's response has its own.
_OF_THE_SERVER = HOP_BY_HOP | {
    "date",
    "server",
    "x-powered-by",
    "alt-svc",
    "content-length",
    "content-encoding",
    "content-range",
    "content-location",
    "accept-ranges",
    "etag",
    "last-modified",
    "digest",
    "content-digest",
    "repr-digest",
    "x-accel-buffering",
    "preference-applied",
}
#: Response headers that add nothing to the sidecar's own, so they are not worth a journal entry.
_DEFAULT_HEADERS = frozenset(
    {("cache-control", "no-cache"), ("cache-control", "no-store"), ("vary", "Accept-Encoding")}
)


def request_headers(
    headers: Mapping[str, str], *, durable: bool, credentials: Mapping[str, str], version: str = V10
) -> dict[str, str]:
    """Builds the headers of a request to the agent.

    Args:
        headers: the client's end-to-end headers, including the extensions it activated in ``A2A-Extensions``.
        durable: also activate the durability extension.
        credentials: the sidecar's own credentials, used where the client sent no header of that name.
        version: the request's A2A version.
    """
    usable = [(name, value) for name, value in end_to_end(headers.items()) if printable(value)]
    sent = {name: value for name, value in usable if name.lower() not in _NOT_FORWARDED}
    names = {name.lower() for name in sent}
    sent |= {name: value for name, value in credentials.items() if name.lower() not in names}
    if "user-agent" not in names:
        sent["User-Agent"] = "dhp-sidecar"
    sent |= {
        "Accept": "text/event-stream, application/json",
        "Accept-Encoding": "identity",
        VERSION_HEADER: version,
    }
    # The front passes on a Content-Type that is not JSON ("" for none), so that the agent can refuse it.
    if media := dict(usable).get("content-type", "application/json"):
        sent["Content-Type"] = media
    spellings = (EXTENSIONS_HEADER.lower(), legacy.EXTENSIONS_HEADER.lower())
    activated = [value for name, value in usable if name.lower() in spellings]
    uris = [uri for value in activated for each in value.split(",") if (uri := each.strip())]
    if durable:
        uris.append(DURABILITY)
    if uris:
        sent[EXTENSIONS_HEADER] = ", ".join(dict.fromkeys(uris))
        if version == V03:
            sent[legacy.EXTENSIONS_HEADER] = sent[EXTENSIONS_HEADER]
    return sent


def relayed_headers(pairs: Iterable[tuple[str, str]], origin: str) -> list[tuple[str, str]]:
    """Returns the headers of a client's own request as the agent at ``origin`` gets them.

    They keep the client's ``Host``, unless the agent's name may select it among the virtual hosts of a server.
    """
    name = urlsplit(origin).hostname or ""
    is_virtual = origin.startswith("https:") or _DOMAIN.fullmatch(name) is not None
    relayed = end_to_end(pairs, "expect", QUERY, ROUTE)
    if not is_virtual:
        return relayed
    has_forwarded_host = any(key.lower() == "x-forwarded-host" for key, _ in relayed)
    others = [pair for pair in relayed if pair[0].lower() != "host"]
    return others + [
        ("x-forwarded-host", text) for key, text in relayed if key == "host" and not has_forwarded_host
    ]


def relayed_response_headers(raw: Iterable[tuple[bytes, bytes]], *others: str) -> list[tuple[bytes, bytes]]:
    """Returns the end-to-end headers of the agent's response as it wrote them. The server adds a date."""
    pairs = ((name.decode("latin-1"), value.decode("latin-1")) for name, value in raw)
    kept = end_to_end((pair for pair in pairs if printable(pair[1])), "date", *others)
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in kept]


def response_headers(raw: Iterable[tuple[bytes, bytes]], origin: str, *, with_body: bool = False) -> HeaderPairs:
    """Returns the headers of an agent's response that its client should see.

    Args:
        raw: the headers as received.
        origin: the agent's origin. A ``Location`` under it becomes a path, which leads to the sidecar.
        with_body: the client gets the agent's own body.
    """
    forwarded = []
    for name, value in end_to_end((key.decode("latin-1").lower(), text.decode("latin-1")) for key, text in raw):
        if name in _OF_THE_SERVER or (
            not with_body and (name == "content-type" or (name, value) in _DEFAULT_HEADERS)
        ):
            continue
        if printable(value):
            own = name == "location" and value.startswith(origin + "/")
            forwarded.append((name, "/" + value[len(origin) :].lstrip("/") if own else value))
    return tuple(forwarded)


def query_for(endpoint: str, headers: Mapping[str, str]) -> str:
    """Returns the query for the agent: the client's, plus the endpoint's parameters that the client omits."""
    query = headers.get(QUERY)
    if not query:
        return endpoint
    names = {unquote_plus(each.partition("=")[0]) for each in query.split("&")}
    rest = [each for each in endpoint.split("&") if each and unquote_plus(each.partition("=")[0]) not in names]
    return "&".join([*rest, query])


def printable(value: str) -> bool:
    """Returns whether a header value is free of control characters, which could inject another header."""
    return _CONTROL.search(value) is None
