"""Authorisation of operators' orders at the control port, and the endpoint that changes the member list.

An order must come from loopback and not from a web page. If the cluster has a secret, the order must also carry an
HMAC made with it. A membership order names the cluster and the version of the member list, so a replayed order is
refused.

Every failure is an RFC 9457 problem with a stable ``code``; its ``changed`` field says whether anything changed.
"""

from __future__ import annotations

import hmac
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from hashlib import sha256
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import orjson

from sidecar.errors import OrderRefused, SidecarError
from sidecar.ops.timeline import visible
from sidecar.options import is_loopback
from sidecar.records import Order

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
Change = Callable[[Order], Awaitable[Mapping[str, Any]]]

MEMBERS = "/cluster/members"
PROOF = "dhp-proof"
JSON, PROBLEM = "application/json", "application/problem+json"
BODY_MAX = 16 << 10
ACTIONS = ("add", "remove", "plan", "force")
BY_MAX = 200
NO_PEERS = "this sidecar has no peers: it was started without --peers"
_STATUS = {
    "not_reached": HTTPStatus.UNPROCESSABLE_ENTITY, "not_a_member": HTTPStatus.NOT_FOUND,
    "no_such_task": HTTPStatus.NOT_FOUND, "no_such_host": HTTPStatus.NOT_FOUND,
    "no_majority": HTTPStatus.SERVICE_UNAVAILABLE, "not_formed": HTTPStatus.SERVICE_UNAVAILABLE,
}  # fmt: skip


class Asked(NamedTuple):
    """The dependencies of the cluster endpoints.

    Attributes:
        report: returns this sidecar's view of the cluster.
        change: executes an order, or raises ``MembersUnchanged``.
        secret: the cluster secret, or b"" if there is none.
    """

    report: Callable[[], Awaitable[Mapping[str, Any]]]
    change: Change
    secret: bytes


class Answer(NamedTuple):
    """A response before it is sent."""

    status: int
    content_type: str
    body: bytes


def proof(secret: bytes, path: str, body: bytes) -> str:
    """Returns the HMAC that proves that an order's sender knows the cluster secret."""
    return hmac.digest(secret, b"dhp-sidecar POST " + path.encode() + b"\0" + body, sha256).hex()


def problem(status: HTTPStatus, detail: str, code: str = "", **fields: Any) -> Answer:
    """Returns an RFC 9457 problem response."""
    body = {"type": "about:blank", "title": status.phrase, "status": status.value, "detail": detail, **fields}
    return Answer(status.value, PROBLEM, orjson.dumps(body | ({"code": code} if code else {})))


async def ordered(scope: Scope, receive: Receive, asked: Asked | None) -> Answer:
    """Authorises, parses and executes an order about the member list."""
    if asked is None:
        return problem(HTTPStatus.NOT_FOUND, NO_PEERS, "no_peers")
    body = await admitted(scope, receive, asked.secret)
    if isinstance(body, Answer):
        return body
    order = _order(body)
    if order is None:
        text = "an order is an object with action (add, remove, plan, force), what, cluster and list"
        return problem(HTTPStatus.BAD_REQUEST, text, "malformed", changed=False)
    return await answered(asked.change(order))


async def admitted(scope: Scope, receive: Receive, secret: bytes) -> bytes | Answer:
    """Returns the body of an authorised order, or the error response for any other request."""
    path = scope["path"]
    if scope["method"] != "POST":
        return problem(HTTPStatus.METHOD_NOT_ALLOWED, f"{path} takes orders (POST)")
    headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
    if (refused := _stranger(scope, headers)) is not None:
        return refused
    body = await _body(receive)
    if body is None:
        return problem(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"an order has at most {BODY_MAX} bytes", "too_large")
    if secret and not hmac.compare_digest(headers.get(PROOF, "").encode(), proof(secret, path, body).encode()):
        text = "the order does not prove that its sender knows the cluster's secret"
        return problem(HTTPStatus.FORBIDDEN, text, "no_proof", changed=False)
    return body


async def answered(work: Awaitable[Mapping[str, Any]]) -> Answer:
    """Awaits an order and returns its response: success, a refusal that changed nothing, or an unknown outcome."""
    try:
        return Answer(200, JSON, orjson.dumps(await work))
    except OrderRefused as why:
        status = _STATUS.get(why.why, HTTPStatus.CONFLICT)
        return problem(status, why.message, why.why, changed=False, hint=why.hint)
    except SidecarError as error:
        return problem(HTTPStatus.GATEWAY_TIMEOUT, error.message, "outcome_unknown", changed=None, hint=error.hint)


def _stranger(scope: Scope, headers: Mapping[str, str]) -> Answer | None:
    client = scope.get("client") or ("",)
    if not is_loopback(client[0]) or not is_loopback(_named(headers)) or "origin" in headers:
        text = "orders are given on this host: on its loopback address, and not by a web page"
        return problem(HTTPStatus.FORBIDDEN, text, "not_local", changed=False)
    if headers.get("content-type", "").partition(";")[0].strip().lower() != JSON:
        return problem(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"an order is {JSON}", "malformed", changed=False)
    return None


def _named(headers: Mapping[str, str]) -> str:
    """Returns the host name in the request's Host header, or "" if it is missing or invalid."""
    try:
        return urlsplit(f"//{headers.get('host', '')}").hostname or ""
    except ValueError:
        return ""


async def _body(receive: Receive) -> bytes | None:
    body, more = b"", True
    while more:
        message = await receive()
        if message["type"] != "http.request":
            return b""
        body, more = body + message.get("body", b""), message.get("more_body", False)
        if len(body) > BODY_MAX:
            return None
    return body


def said_in(body: bytes) -> dict[str, Any]:
    """Parses a request body as a JSON object. Returns {} for anything else."""
    try:
        said = orjson.loads(body)
    except orjson.JSONDecodeError:
        return {}
    return said if isinstance(said, dict) else {}


def _order(body: bytes) -> Order | None:
    said = said_in(body)
    action, what, cluster, version = (said.get(name) for name in ("action", "what", "cluster", "list"))
    by = said.get("by", "")
    fits = action in ACTIONS and isinstance(what, str) and what and isinstance(cluster, str)
    if not fits or type(version) is not int or not isinstance(by, str):
        return None
    return Order(str(action), str(what), str(cluster), version, visible(by, BY_MAX) or "an operator")
