"""The control port: liveness, readiness, metrics, the cluster report and operators' orders.

This Starlette application has its own port, so that it is never exposed with the A2A port by accident. It is
read-only except for the two endpoints that accept orders (``orders``, ``task_orders``). An order must come from
loopback and not from a web page. If the cluster has a secret, the order must also carry an HMAC made with it.
"""

from __future__ import annotations

import hmac
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Protocol
from urllib.parse import urlsplit

import orjson
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Match, Route
from starlette.types import Scope

import sidecar
from sidecar.config.options import is_loopback
from sidecar.errors import SidecarError
from sidecar.ops import task_orders as at_desk
from sidecar.ops.orders import (
    CLUSTER,
    JSON,
    MEMBERS,
    PROOF,
    Answer,
    ClusterEndpointDeps,
    handle_member_order,
    problem,
    proof,
)
from sidecar.ops.task_orders import TASKS, TaskEndpointDeps
from sidecar.telemetry.metrics import CONTENT_TYPE

__all__ = ["ClusterEndpointDeps", "control_app"]

BODY_MAX = 16 << 10
NO_PEERS = "this sidecar has no peers: it was started without --peers"
PATHS = ("/healthz", "/readyz", "/metrics", CLUSTER, MEMBERS, TASKS)


class HealthSource(Protocol):
    """The source of the ``/readyz`` response."""

    def reasons_not_ready(self) -> list[str]:
        """Returns the reasons why clients should not be sent here; empty when the sidecar is ready."""
        ...

    def warnings(self) -> list[str]:
        """Returns the problems that do not prevent serving; usually empty."""
        ...


class MetricsSource(Protocol):
    """The source of the ``/metrics`` response."""

    def page(self) -> bytes:
        """Returns the metrics in Prometheus' text format."""
        ...


def control_app(
    health: HealthSource,
    metrics: MetricsSource,
    desk: TaskEndpointDeps,
    cluster: ClusterEndpointDeps | None = None,
) -> Starlette:
    """Returns the ASGI application of the control port.

    Args:
        health: called for every ``/readyz`` request; must not block.
        metrics: called for every ``/metrics`` request.
        desk: executes orders about tasks.
        cluster: serves the cluster report and executes membership orders; None without peers.
    """

    async def healthz(_: Request) -> Response:
        return _response(Answer(200, JSON, orjson.dumps({"status": "ok", "version": sidecar.__version__})))

    async def readyz(_: Request) -> Response:
        return _response(_readiness(health))

    async def metrics_page(_: Request) -> Response:
        return _response(Answer(200, CONTENT_TYPE, metrics.page()))

    async def report(_: Request) -> Response:
        return _response(await _cluster(cluster))

    async def members(request: Request) -> Response:
        if cluster is None:
            return _response(problem(HTTPStatus.NOT_FOUND, NO_PEERS, "no_peers"))
        return _response(await _execute(request, cluster.secret, partial(handle_member_order, asked=cluster)))

    async def tasks(request: Request) -> Response:
        return _response(await _execute(request, desk.secret, partial(at_desk.handle_task_order, desk=desk)))

    app = Starlette(
        routes=[
            _ExactRoute("/healthz", healthz),
            _ExactRoute("/readyz", readyz),
            _ExactRoute("/metrics", metrics_page),
            _ExactRoute(CLUSTER, report),
            # No methods means every method: without peers, the answer is 404 and never 405.
            _ExactRoute(MEMBERS, members, methods=["POST"] if cluster else []),
            _ExactRoute(TASKS, tasks, methods=["POST"]),
        ],
        exception_handlers={404: _not_found, 405: _not_allowed, 500: _internal_error},
    )
    app.router.redirect_slashes = False
    return app


class _ExactRoute(Route):
    """A route for one literal path. Starlette's own pattern also matches the path followed by a line feed."""

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        return super().matches(scope) if scope["path"] == self.path else (Match.NONE, {})


def _readiness(health: HealthSource) -> Answer:
    reasons = health.reasons_not_ready()
    if reasons:
        return Answer(503, JSON, orjson.dumps({"status": "not ready", "reasons": reasons}))
    warnings = health.warnings()
    return Answer(200, JSON, orjson.dumps({"status": "ready"} | ({"warnings": warnings} if warnings else {})))


async def _cluster(asked: ClusterEndpointDeps | None) -> Answer:
    if asked is None:
        return problem(HTTPStatus.NOT_FOUND, NO_PEERS)
    try:
        return Answer(200, JSON, orjson.dumps(await asked.report()))
    except SidecarError as error:
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error))


async def _execute(request: Request, secret: bytes, handler: Callable[[bytes], Awaitable[Answer]]) -> Answer:
    """Authorises an order and passes its body to the handler. The body is read only from a local sender."""
    headers = dict(request.headers.items())  # of a repeated header, the last value counts
    if not _is_local(request, headers):
        text = "orders are accepted only from this host, at a loopback address, and not from a web page"
        return problem(HTTPStatus.FORBIDDEN, text, "not_local", changed=False)
    if headers.get("content-type", "").partition(";")[0].strip().lower() != JSON:
        text = f"the Content-Type of an order must be {JSON}"
        return problem(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, text, "malformed", changed=False)
    body = await _body(request)
    if body is None:
        text = f"the order is larger than the limit of {BODY_MAX} bytes"
        return problem(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, text, "too_large")
    given = headers.get(PROOF, "").encode()
    if secret and not hmac.compare_digest(given, proof(secret, request.scope["path"], body).encode()):
        text = f"the order is not signed with the cluster secret: its {PROOF} header is missing or wrong"
        return problem(HTTPStatus.FORBIDDEN, text, "no_proof", changed=False)
    return await handler(body)


def _is_local(request: Request, headers: Mapping[str, str]) -> bool:
    """Returns whether the client's address and the Host header are both loopback, and there is no Origin."""
    try:
        host = urlsplit(f"//{headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    client = request.client.host if request.client else ""
    return is_loopback(client) and is_loopback(host) and "origin" not in headers


async def _body(request: Request) -> bytes | None:
    """Returns the request body, None once it exceeds the limit, or b"" if the client disconnects."""
    body = b""
    try:
        async for chunk in request.stream():
            body += chunk
            if len(body) > BODY_MAX:
                return None
    except ClientDisconnect:
        return b""
    return body


def _response(answer: Answer, **headers: str) -> Response:
    status, content_type, body = answer
    common = {"content-type": content_type, "content-length": str(len(body)), "cache-control": "no-store"}
    return Response(body, status, common | headers)


async def _not_found(request: Request, _: Exception) -> Response:
    text = f"the control port has no path {request.scope['path']}; its paths are {', '.join(PATHS)}"
    return _response(problem(HTTPStatus.NOT_FOUND, text))


async def _not_allowed(request: Request, _: Exception) -> Response:
    path = request.scope["path"]
    allowed = "POST" if path in (MEMBERS, TASKS) else "GET, HEAD"
    return _response(problem(HTTPStatus.METHOD_NOT_ALLOWED, f"{path} accepts only {allowed}"), allow=allowed)


async def _internal_error(_request: Request, _error: Exception) -> Response:
    """Answers an unhandled error with ``Connection: close``, because uvicorn then closes the connection."""
    return PlainTextResponse("Internal Server Error", 500, {"connection": "close"})
