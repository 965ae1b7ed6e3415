"""The control port: liveness, readiness, metrics, the cluster report and operators' orders.

This ASGI application has its own port, so that it is never exposed with the A2A port by accident. It is read-only
except for the two endpoints that accept orders (``orders``, ``desk``).
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Protocol

import orjson

import sidecar
from sidecar.errors import SidecarError
from sidecar.ops import desk as at_desk
from sidecar.ops.desk import TASKS, Desk
from sidecar.ops.metrics import CONTENT_TYPE
from sidecar.ops.orders import (
    JSON,
    MEMBERS,
    NO_PEERS,
    Answer,
    App,
    Asked,
    Receive,
    Scope,
    Send,
    ordered,
    problem,
)

__all__ = ["CLUSTER", "MEMBERS", "Answer", "Asked", "answer", "control_app"]

CLUSTER = "/cluster"
READING = ("GET", "HEAD")
PATHS = ("/healthz", "/readyz", "/metrics", CLUSTER, MEMBERS, TASKS)


class Health(Protocol):
    """The source of the ``/readyz`` response."""

    def reasons_not_ready(self) -> list[str]:
        """Returns the reasons why clients should not be sent here; empty when the sidecar is ready."""
        ...

    def warnings(self) -> list[str]:
        """Returns the problems that do not prevent serving; usually empty."""
        ...


class Page(Protocol):
    """The source of the ``/metrics`` response."""

    def page(self) -> bytes:
        """Returns the metrics in Prometheus' text format."""
        ...


def control_app(health: Health, metrics: Page, desk: Desk, cluster: Asked | None = None) -> App:
    """Returns the ASGI application of the control port.

    Args:
        health: called for every ``/readyz`` request; must not block.
        metrics: called for every ``/metrics`` request.
        desk: executes orders about tasks.
        cluster: serves the cluster report and executes membership orders; None without peers.
    """

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await _lifespan(receive, send)
        elif scope["type"] == "http":
            method, path = scope["method"], scope["path"]
            if path == MEMBERS:
                found = await ordered(scope, receive, cluster)
            elif path == TASKS:
                found = await at_desk.ordered(scope, receive, desk)
            elif path == CLUSTER and method in READING:
                found = await _cluster(cluster)
            else:
                found = answer(method, path, health, metrics)
            await _respond(scope, send, found)

    return app


def answer(method: str, path: str, health: Health, metrics: Page) -> Answer:
    """Returns the response to a health or metrics request. Other requests get an RFC 9457 problem."""
    if path not in PATHS:
        return problem(HTTPStatus.NOT_FOUND, f"{path} is not here; the pages are {', '.join(PATHS)}")
    if method not in READING:
        return problem(HTTPStatus.METHOD_NOT_ALLOWED, f"{path} can only be read")
    if path == "/metrics":
        return Answer(200, CONTENT_TYPE, metrics.page())
    if path == "/healthz":
        return Answer(200, JSON, orjson.dumps({"status": "ok", "version": sidecar.__version__}))
    reasons = health.reasons_not_ready()
    if reasons:
        return Answer(503, JSON, orjson.dumps({"status": "not ready", "reasons": reasons}))
    warnings = health.warnings()
    return Answer(200, JSON, orjson.dumps({"status": "ready"} | ({"warnings": warnings} if warnings else {})))


async def _cluster(asked: Asked | None) -> Answer:
    if asked is None:
        return problem(HTTPStatus.NOT_FOUND, NO_PEERS)
    try:
        return Answer(200, JSON, orjson.dumps(await asked.report()))
    except SidecarError as error:
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error))


async def _respond(scope: Scope, send: Send, response: Answer) -> None:
    status, content_type, body = response
    headers = [
        (b"content-type", content_type.encode()),
        (b"content-length", str(len(body)).encode()),
        (b"cache-control", b"no-store"),
    ]
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        headers.append((b"allow", b"POST" if scope["path"] in (MEMBERS, TASKS) else b"GET, HEAD"))
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})


async def _lifespan(receive: Receive, send: Send) -> None:
    while True:
        message = await receive()
        await send({"type": f"{message['type']}.complete"})
        if message["type"] == "lifespan.shutdown":
            return
