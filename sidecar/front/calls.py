"""What an HTTP request says besides its parameters: version, extensions, headers, cursor.

Both HTTP bindings say these in the same places (§3.2.6). This file must not know envelopes. The failure it
prevents: a header that counts on one binding and not on the other.
"""

from __future__ import annotations

import re
from math import inf
from urllib.parse import parse_qsl, quote, unquote_plus

from bridge.a2a import extension
from bridge.a2a.dialect import V10, VERSION_HEADER, Operation, effective_version
from sidecar.front.asgi import Headers, Scope, end_to_end, header
from sidecar.front.operations import Call
from sidecar.records import Caller, Json
from sidecar.responses import QUERY

KEEP_ALIVE_MAX_S = 3600

_KEEP_ALIVE = re.compile(r'(?:^|,)\s*dhp-keep-alive\s*=\s*"?([0-9]{1,9})"?\s*(?=[;,]|$)', re.IGNORECASE)

_URL_CHARACTERS = "%!$'()*+,/:;=?@[]"
#: A2A's own query parameters, without case and underscores; a request without a body has more of them.
_VERSION = frozenset({"a2a-version"})
_PARAMETERS = _VERSION | {"historylength", "pagesize", "pagetoken", "tenant"}

#: Without authentication everybody is the same caller, but for the tenant.
ANYBODY = Caller()


def check_version(scope: Scope, version: str = V10) -> None:
    """Refuse what does not say that it is of this version of A2A.

    Raises:
        A2AFault: VersionNotSupported.
    """
    effective_version(header(scope, b"a2a-version"), _version_in_query(scope), (version,))


def names_version(scope: Scope) -> bool:
    """Returns whether a request names its version of A2A, in a header or in its query."""
    return bool((header(scope, b"a2a-version") or "").strip() or _version_in_query(scope))


def caller_of(params: Json, tenant: str) -> Caller:
    """Who asks.

    Args:
        params: of the request, settled; what its path says of the tenant is among them.
        tenant: of requests that name none, as the agent's card says it (``CardDesk.tenant``).
    """
    named = params.get("tenant") or tenant
    return Caller(named) if named else ANYBODY


def call_of(scope: Scope, params: Json, operation: Operation, size: int, caller: Caller) -> Call:
    """The request as an operation sees it; ``size`` is that of its body in bytes."""
    if operation.name == "ListTasks":
        return Call(params, caller)
    return Call(
        params,
        caller,
        headers=headers_for_agent(scope),
        extensions=_extensions(scope),
        last_event_id=header(scope, b"last-event-id"),
        size=size,
    )


def headers_for_agent(scope: Scope) -> dict[str, str]:
    """The end-to-end headers of a request, and among them its query without A2A's own parameters."""
    headers = end_to_end(scope)
    headers.pop(QUERY, None)
    if query := scope.get("query_string"):
        ours = _VERSION if scope["method"] == "POST" else _PARAMETERS
        pairs = (quote(each, safe=_URL_CHARACTERS) for each in query.split(b"&") if each)
        kept = [
            each for each in pairs if unquote_plus(each.partition("=")[0]).lower().replace("_", "") not in ours
        ]
        if kept:
            headers[QUERY] = "&".join(kept)
    return headers


def query_of(scope: Scope) -> list[tuple[str, str]]:
    """Names and values in the URL's query, empty ones too."""
    query: bytes = scope.get("query_string", b"")
    return parse_qsl(query.decode("latin-1"), keep_blank_values=True) if query else []


def echoed(call: Call) -> Headers:
    """The activation of our extension, confirmed (§3.2.6)."""
    if extension.URI in call.extensions:
        return [(b"a2a-extensions", extension.URI.encode())]
    return []


def keep_alive(call: Call, usual_s: float) -> tuple[float, Headers]:
    """The silence after which this client wants a keep-alive, and what confirms it.

    A client says so with a preference (RFC 7240): ``Prefer: dhp-keep-alive=15``, in whole seconds; 0 is never. One
    that is not written like this does not count, as the RFC has it.

    Args:
        call: of the client.
        usual_s: for those that say nothing.
    """
    wishes = call.headers.get("prefer")
    found = _KEEP_ALIVE.search(wishes) if wishes else None
    if found is None:
        return usual_s, []
    seconds = min(int(found[1]), KEEP_ALIVE_MAX_S)
    return seconds or inf, [(b"preference-applied", b"dhp-keep-alive=%d" % seconds)]


def _version_in_query(scope: Scope) -> str | None:
    wanted = VERSION_HEADER.lower()
    return next((value for name, value in query_of(scope) if value and name.lower() == wanted), None)


def _extensions(scope: Scope) -> tuple[str, ...]:
    """URIs in ``A2A-Extensions``, which 0.3 writes with an ``X-`` before it, each once."""
    found = [header(scope, b"a2a-extensions"), header(scope, b"x-a2a-extensions")]
    return tuple(dict.fromkeys(uri for text in found if text for each in text.split(",") if (uri := each.strip())))
