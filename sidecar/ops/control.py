"""The control port: liveness, readiness, metrics, the cluster report and operators' orders.

This Starlette application has its own port, so that it is never exposed with the A2A port by accident. It is
read-only except for the endpoints that accept orders (``orders``, ``drain``). Probes and metrics
are open; ``operators`` guards the rest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus
from typing import Any, Protocol, TypeVar

import orjson
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import BaseRoute, Match, Route
from starlette.types import Scope

import sidecar
from bridge.jsontext import write
from sidecar.base.config import Config
from sidecar.base.errors import SidecarError
from sidecar.base.telemetry.metrics import CONTENT_TYPE, Metrics
from sidecar.ops.operators import Operators, read_body, response
from sidecar.ops.orders import (
    CLUSTER,
    DRAIN,
    JSON,
    MEMBERS,
    REVIEWS,
    TASKS,
    Answer,
    CarryOut,
    ClusterEndpointDeps,
    member_order,
    order_response,
    problem,
    task_order,
)
from sidecar.ops.readiness import NotReady
from sidecar.ops.reviews import arguments_of, control_options

Order = TypeVar("Order")
NO_PEERS = "this sidecar has no peers: it was started without --peers"
PATHS = (
    "/healthz",
    "/readyz",
    "/metrics",
    CLUSTER,
    MEMBERS,
    TASKS,
    REVIEWS,
    DRAIN,
    "/console",
    "/production",
    "/v1/…",
    "/openapi.json",
)


class HealthSource(Protocol):
    """The source of the ``/readyz`` response."""

    def reasons_not_ready(self) -> list[NotReady]:
        """Returns the reasons why clients should not be sent here; empty when the sidecar is ready."""
        ...

    def warnings(self) -> list[str]:
        """Returns the problems that do not prevent serving; usually empty."""
        ...


def control_app(  # noqa: PLR0913
    health: HealthSource,
    metrics: Metrics,
    carry_out: CarryOut,
    operators: Operators,
    cluster: ClusterEndpointDeps | None = None,
    *,
    insecure: bool = False,
    routes: Sequence[BaseRoute] = (),
) -> Starlette:
    """Returns the ASGI application of the control port.

    Args:
        health: called for every ``/readyz`` request; must not block.
        metrics: called for every ``/metrics`` request.
        carry_out: executes orders about tasks.
        operators: authenticates operators.
        cluster: serves the cluster report and executes membership orders; None without peers.
        insecure: anyone may read the cluster report.
        routes: further routes, with their own guards.
    """

    async def healthz(_: Request) -> Response:
        return response(Answer(200, JSON, orjson.dumps({"status": "ok", "version": sidecar.__version__})))

    async def readyz(_: Request) -> Response:
        return response(_readiness(health))

    async def metrics_page(_: Request) -> Response:
        return response(Answer(200, CONTENT_TYPE, metrics.page()))

    async def report(_: Request) -> Response:
        if cluster is None:
            return response(problem(HTTPStatus.NOT_FOUND, NO_PEERS))
        try:
            return response(Answer(200, JSON, orjson.dumps(await cluster.report())))
        except SidecarError as error:
            return response(problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error)))

    async def members(request: Request) -> Response:
        if cluster is None:
            return response(problem(HTTPStatus.NOT_FOUND, NO_PEERS, "no_peers"))
        return response(await _execute(request, member_order, cluster.change))

    async def tasks(request: Request) -> Response:
        return response(await _execute(request, task_order, carry_out))

    guard = [operators.middleware("anyone" if insecure else "local")]
    app = Starlette(
        routes=[
            _ExactRoute("/healthz", healthz),
            _ExactRoute("/readyz", readyz),
            _ExactRoute("/metrics", metrics_page),
            _ExactRoute(CLUSTER, report, middleware=guard if cluster else []),
            # No methods means every method: without peers, the answer is 404 and never 405.
            _ExactRoute(
                MEMBERS, members, methods=["POST"] if cluster else [], middleware=guard if cluster else []
            ),
            _ExactRoute(TASKS, tasks, methods=["POST"], middleware=guard),
            *routes,
        ],
        exception_handlers={404: _not_found, 405: _not_allowed, 500: _internal_error},
    )
    app.router.redirect_slashes = False
    return app


def reviews_route(config: Config, operators: Operators) -> Route:
    """Returns the route that lists the open reviews with their advice, as ``review list --json`` does."""

    def read() -> dict[str, Any]:
        from sidecar.ops import listing, readonly, tasks  # noqa: PLC0415 - not needed to start

        with readonly.open_journals(config.store.url) as reader:
            reviews = [*tasks.open_reviews(reader, arguments_of(config, control_options(config)))]
            return {"reviews": reviews} | ({"partial": True} if listing.is_partial(reader) else {})

    async def endpoint(_: Request) -> Response:
        try:
            return response(Answer(200, JSON, write(await asyncio.to_thread(read))))
        except SidecarError as error:
            return response(problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error), error.code))

    return _ExactRoute(REVIEWS, endpoint, middleware=[operators.middleware()])


class _ExactRoute(Route):
    """A route for one literal path. Starlette's own pattern also matches the path followed by a line feed."""

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        return super().matches(scope) if scope["path"] == self.path else (Match.NONE, {})


def _readiness(health: HealthSource) -> Answer:
    reasons = health.reasons_not_ready()
    if reasons:
        causes, steps = zip(*reasons, strict=True)
        return Answer(503, JSON, orjson.dumps({"status": "not ready", "reasons": causes, "next": steps}))
    warnings = health.warnings()
    return Answer(200, JSON, orjson.dumps({"status": "ready"} | ({"warnings": warnings} if warnings else {})))


async def _execute(
    request: Request, parse: Callable[[bytes], Order | Answer], carry_out: Callable[[Order], Awaitable[Any]]
) -> Answer:
    """Parses and executes an operator's order."""
    if request.headers.get("content-type", "").partition(";")[0].strip().lower() != JSON:
        text = f"the Content-Type of an order must be {JSON}"
        return problem(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, text, "malformed", changed=False)
    body = await read_body(request)
    order = body if isinstance(body, Answer) else parse(body)
    return order if isinstance(order, Answer) else await order_response(carry_out(order))


async def _not_found(request: Request, _: Exception) -> Response:
    text = f"the control port has no path {request.scope['path']}; its paths are {', '.join(PATHS)}"
    return response(problem(HTTPStatus.NOT_FOUND, text))


async def _not_allowed(request: Request, _: Exception) -> Response:
    path = request.scope["path"]
    allowed = "POST" if path in (MEMBERS, TASKS, DRAIN) else "GET, HEAD"
    return response(problem(HTTPStatus.METHOD_NOT_ALLOWED, f"{path} accepts only {allowed}"), allow=allowed)


async def _internal_error(_request: Request, _error: Exception) -> Response:
    """Answers an unhandled error with ``Connection: close``, because uvicorn then closes the connection."""
    return PlainTextResponse("Internal Server Error", 500, {"connection": "close"})
