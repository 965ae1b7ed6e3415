"""The service parameters of an HTTP request: version, extensions, headers and stream cursor.

Both HTTP bindings carry them in the same places (A2A §3.2.6), so they share this code.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from urllib.parse import parse_qsl, quote, unquote_plus

from bridge.a2a.protocol import extension
from bridge.a2a.protocol.dialect import V10, VERSION_HEADER, Operation, effective_version
from bridge.a2a.protocol.params import check_send, history_length
from bridge.a2a.protocol.routes import ROUTE, Route, tenant_at
from sidecar.base.exchange import ClientRequest
from sidecar.base.records import Caller, Json
from sidecar.base.responses import QUERY
from sidecar.relay.front.asgi import Headers, Scope, end_to_end, header, own_headers
from sidecar.relay.front.operations import Call

KEEP_ALIVE_MAX_S = 3600

_KEEP_ALIVE = re.compile(r'(?:^|,)\s*dhp-keep-alive\s*=\s*"?([0-9]{1,9})"?\s*(?=[;,]|$)', re.IGNORECASE)

PATH_CHARACTERS = "/!$&'()*+,:;=@"
_URL_CHARACTERS = "%!$'()*+,/:;=?@[]"
#: A2A's own query parameters, without case and underscores; a request without a body has more of them.
_VERSION = frozenset({"a2a-version"})
_PARAMETERS = _VERSION | {
    "historylength", "pagesize", "pagetoken", "tenant", "contextid", "status", "statustimestampafter",
    "includeartifacts",
}  # fmt: skip

_JSON_MEDIA = re.compile(r"application/([\w.-]+\+)?json\s*(;[^,]*)?", re.IGNORECASE)

#: Without authentication, callers differ only by tenant.
ANONYMOUS = Caller()

#: What ``Admission`` adds to a request's scope: the caller's principal and quota, and its ``Authorization`` header
#: if the agent must not get that.
PRINCIPAL, QUOTA, WITHHELD = "dhp.principal", "dhp.quota", "dhp.withheld"


def check_version(scope: Scope, version: str = V10) -> None:
    """Checks that the request declares no other version of A2A. Many agents and clients do without the header.

    Raises:
        A2AFault: VersionNotSupported.
    """
    declared, in_query = header(scope, b"a2a-version"), version_in_query(scope)
    if (declared or "").strip() or in_query:
        effective_version(declared, in_query, (version,))


def check_params(operation: Operation, params: Json) -> None:
    """Raises ``A2AFault`` unless a message is fit for a journal, or a read's parameters are valid."""
    if operation.kind == "send":
        check_send(params)
    elif operation.name == "GetTask":
        history_length(params)


@dataclass(slots=True)
class Arrival:
    """An HTTP request that may be A2A, and where it has arrived.

    Attributes:
        scope: its ASGI scope, after admission.
        at_agent: the same with the agent's own path.
        place: names its endpoint if the card does not list that; otherwise "".
        proxy: passes it to the agent, given its body.
        may_proxy: returns whether the agent can decide about a request in a binding and version.
    """

    scope: Scope
    at_agent: Scope
    place: str
    proxy: Callable[[bytes], Awaitable[None]]
    may_proxy: Callable[[str, str], bool]

    def call(self, params: Json, body: bytes, tenant: str, route: Route, protocol: str) -> Call:
        """Like ``call_of``, with all that the agent needs to be sent the request as it is."""
        call = call_of(self.scope, params, len(body), "" if self.place else tenant, protocol)
        scope, caller = self.at_agent, call.caller
        path, query = scope.get("raw_path") or quote(scope["path"]).encode(), scope["query_string"]
        target = (path + b"?" + query if query else path).decode("latin-1")
        return replace(
            call,
            caller=replace(caller, tenant=tenant_at(caller.tenant, self.place)) if self.place else caller,
            headers={**call.headers, ROUTE: str(route)},
            request=ClientRequest(scope["method"], target, own_headers(scope), body)
            if scope["method"] != "HEAD"
            else None,
            pass_on=partial(self.proxy, body) if self.may_proxy(route.binding, route.version) else None,
        )


def call_of(scope: Scope, params: Json, size: int, tenant: str, protocol: str = V10) -> Call:
    """Builds the ``Call`` for a request.

    Args:
        scope: the request's ASGI scope, after admission.
        params: the request's normalized parameters, including a tenant from its path.
        size: the bytes in its body.
        tenant: the card's default for requests that name none (``CardCache.tenant``).
        protocol: the client's A2A version.
    """
    tenant, principal = params.get("tenant") or tenant, scope.get(PRINCIPAL)
    caller = Caller(tenant, principal or ANONYMOUS.principal) if tenant or principal else ANONYMOUS
    headers = headers_for_agent(scope)
    if size and not is_labelled_json(scope):
        headers["content-type"] = header(scope, b"content-type") or ""  # the agent decides whether it accepts that
    return Call(
        params,
        caller,
        headers=headers,
        extensions=_extensions(scope),
        last_event_id=header(scope, b"last-event-id"),
        size=size,
        protocol=protocol,
        withheld=scope.get(WITHHELD, b""),
        quota=scope[QUOTA],
    )


def is_labelled_json(scope: Scope) -> bool:
    """Returns whether a request's ``Content-Type`` is JSON, for which a browser needs a preflight."""
    return _JSON_MEDIA.fullmatch(header(scope, b"content-type") or "") is not None


def headers_for_agent(scope: Scope) -> dict[str, str]:
    """Returns a request's end-to-end headers, plus its query without A2A's own parameters."""
    headers = end_to_end(scope)
    headers.pop(QUERY, None)
    if query := scope.get("query_string"):
        a2a_names = _VERSION if scope["method"] == "POST" else _PARAMETERS
        pairs = (quote(each, safe=_URL_CHARACTERS) for each in query.split(b"&") if each)
        other_pairs = [
            each
            for each in pairs
            if unquote_plus(each.partition("=")[0]).lower().replace("_", "") not in a2a_names
        ]
        if other_pairs:
            headers[QUERY] = "&".join(other_pairs)
    return headers


def query_of(scope: Scope) -> list[tuple[str, str]]:
    """Returns the names and values in the URL's query, including empty values."""
    query: bytes = scope.get("query_string", b"")
    return parse_qsl(query.decode("latin-1"), keep_blank_values=True) if query else []


def extension_echo(call: Call) -> Headers:
    """Returns the header that confirms the durability extension, if the client activated it (§3.2.6)."""
    if extension.URI in call.extensions:
        return [(b"a2a-extensions", extension.URI.encode())]
    return []


def keep_alive(call: Call, usual_s: float) -> tuple[float, Headers]:
    """Returns the client's keep-alive interval, and the header that confirms it.

    A client sets it with a preference (RFC 7240): ``Prefer: dhp-keep-alive=15``, in whole seconds; 0 means never.
    A malformed preference is ignored, as the RFC requires.

    Args:
        call: the client's request.
        usual_s: the default interval.
    """
    preferences = call.headers.get("prefer")
    found = _KEEP_ALIVE.search(preferences) if preferences else None
    if found is None:
        return usual_s, []
    seconds = min(int(found[1]), KEEP_ALIVE_MAX_S)
    return seconds or inf, [(b"preference-applied", b"dhp-keep-alive=%d" % seconds)]


def version_in_query(scope: Scope) -> str | None:
    """Returns the ``A2A-Version`` parameter. A2A allows it in place of the header, which the SDK needs."""
    wanted = VERSION_HEADER.lower()
    return next((value for name, value in query_of(scope) if value and name.lower() == wanted), None)


def _extensions(scope: Scope) -> tuple[str, ...]:
    """Returns the distinct URIs in ``A2A-Extensions`` and in its 0.3 form, ``X-A2A-Extensions``."""
    found = [header(scope, b"a2a-extensions"), header(scope, b"x-a2a-extensions")]
    return tuple(dict.fromkeys(uri for text in found if text for each in text.split(",") if (uri := each.strip())))
