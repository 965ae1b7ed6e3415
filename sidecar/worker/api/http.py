"""The worker API over HTTP: the service's operations as routes of the control port, with RFC 9457 errors.

The service and its store are opened by the first request, so a sidecar without remote workers pays nothing.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Mount, Route, Router
from starlette.types import Receive, Scope, Send

from bridge.errors import MalformedJson
from bridge.jsontext import parse_stored, write
from bridge.lifecycle.work import is_worker_journal
from sidecar.base.errors import BadInput, SidecarError, StoreError, StoreUnavailable
from sidecar.base.ports import EntryReader
from sidecar.base.records import TaskOrder
from sidecar.ops.operators import Operators, Worker, read_body, response, retry_after
from sidecar.ops.orders import JSON, Answer, CarryOut, problem
from sidecar.worker.storage.routes import ERROR_FIELDS, KEY_HEADER, PREFIX, ROUTES
from sidecar.worker.threads import run_in_thread

if TYPE_CHECKING:
    from sidecar.worker.api.service import WorkerService
    from sidecar.worker.storage.voter import Voter

log = logging.getLogger(__name__)

DOCUMENT: Final = "/openapi.json"
BODY_MAX: Final = 64 << 20
THREADS: Final = 64
GRACE_S: Final = 5.0
"""How long a handoff is reserved for its worker after the loss of the worker's sidecar is detected."""

STATUS: Final = {
    "bad_input": HTTPStatus.BAD_REQUEST, "capability_denied": HTTPStatus.FORBIDDEN,
    "approval_denied": HTTPStatus.FORBIDDEN, "unknown_handoff": HTTPStatus.NOT_FOUND,
    "result_rejected": HTTPStatus.UNPROCESSABLE_ENTITY,
}  # fmt: skip
"""The HTTP status for each error code. Any other refusal is 409, and a store's failure 503."""

_OF_OPERATORS: Final = ("approve", "deny", "receive")
_NUMBERS: Final = ("limit", "offset")


class WorkerApi:
    """The worker API of one sidecar.

    Args:
        where: the store's URL, or the voter to write through.
    """

    def __init__(self, where: str | Voter) -> None:
        self._where = where
        self._service: WorkerService | None = None
        self._open_lock, self._closed = threading.Lock(), False
        self._threads = ThreadPoolExecutor(THREADS, "dhp-api")

    def routes(self, operators: Operators) -> list[BaseRoute]:
        """Returns the API's routes, for operators and workers, and that of its OpenAPI document."""
        paths: dict[str, dict[str, str]] = {}
        for operation, (method, path) in ROUTES.items():
            paths.setdefault(path.removeprefix(PREFIX), {})[method] = operation
        # An empty list accepts every method, so that the endpoint can answer 405 as problem+json.
        routes = [Route(path, partial(self._endpoint, methods), methods=[]) for path, methods in paths.items()]
        router = Router(routes, redirect_slashes=False, default=_not_found)
        return [
            Route(DOCUMENT, _document),
            Mount(PREFIX, router, middleware=[operators.middleware(body_max=BODY_MAX, workers=True)]),
        ]

    async def carry_out(self, tasks: EntryReader, otherwise: CarryOut, order: TaskOrder) -> Mapping[str, Any]:
        """Carries out an operator's order if it is about a worker's handoff, and otherwise passes it on."""
        if not is_worker_journal(await tasks.entries(order.task, 0, 1)):
            return await otherwise(order)
        return await asyncio.to_thread(self.order_work, order)

    def order_work(self, order: TaskOrder) -> Mapping[str, Any]:
        """Carries out an operator's order about a worker's handoff. It blocks."""
        from sidecar.worker.handoffs.admin import carry_out  # noqa: PLC0415

        return carry_out(self._get_service().store, order)

    async def close(self) -> None:
        """Closes the service. Its workers keep their claims, and continue at the next sidecar that they reach."""
        await asyncio.to_thread(self._close)

    def _close(self) -> None:
        with self._open_lock:
            self._closed = True
            if self._service is not None:
                self._service.close()

    def _get_service(self) -> WorkerService:
        from sidecar.worker.api.service import WorkerService  # noqa: PLC0415
        from sidecar.worker.storage.store import Store  # noqa: PLC0415

        with self._open_lock:
            if self._closed:
                raise StoreUnavailable("this sidecar is stopping", "use another sidecar, or try again")
            self._service = self._service or WorkerService(Store(self._where), GRACE_S)
            return self._service

    async def _endpoint(self, methods: dict[str, str], request: Request) -> Response:
        operation = methods.get("GET" if request.method == "HEAD" else request.method)
        if operation is None:
            allowed = ", ".join(methods)
            text = f"this path accepts only {allowed}"
            return response(problem(HTTPStatus.METHOD_NOT_ALLOWED, text, "bad_method"), allow=allowed)
        body = _refusal(request) or (await read_body(request, BODY_MAX) if request.method == "POST" else b"")
        if isinstance(body, Answer):
            return response(body, **retry_after(body))
        worker: Worker | None = getattr(request.state, "worker", None)
        try:
            if worker is not None and not await self._permits(worker, operation, request):
                return worker.refuse()
            if operation == "recover":
                answer = await self._serve_recover(request, body)
            else:
                answer = await asyncio.wrap_future(
                    self._threads.submit(lambda: write(_call(self._get_service(), operation, request, body)))
                )
        except SidecarError as error:
            return _failure(error)
        except Exception:
            log.exception("the worker API failed at %s", operation)
            return response(problem(HTTPStatus.INTERNAL_SERVER_ERROR, "see the sidecar's log", "internal"))
        return response(Answer(HTTPStatus.OK, JSON, answer))

    async def _permits(self, worker: Worker, operation: str, request: Request) -> bool:
        if operation in _OF_OPERATORS:
            return False
        if worker.uid is None or operation in ("health", "dispatch"):
            return True
        handoff = request.path_params.get("handoff")
        return handoff is not None and worker.uid == await asyncio.wrap_future(
            self._threads.submit(lambda: self._get_service().dispatcher(handoff))
        )

    async def _serve_recover(self, request: Request, body: bytes) -> bytes:
        """Serves ``recover`` outside the pool, and claims nothing for a client that has gone."""

        def undo(claim: dict[str, Any]) -> None:
            with suppress(SidecarError):  # the lease then expires
                self._get_service().release(handoff=claim["handoff"], fence=claim["fence"], unused=True)

        claiming = asyncio.ensure_future(
            run_in_thread(lambda: _call(self._get_service(), "recover", request, body), undo)
        )
        leaving = asyncio.ensure_future(request.receive())
        try:
            await asyncio.wait([claiming, leaving], return_when=asyncio.FIRST_COMPLETED)
            return write(claiming.result()) if claiming.done() else b""
        finally:
            claiming.cancel()
            leaving.cancel()


def _refusal(request: Request) -> Answer | None:
    """Refuses requests a web page can send. Credentials are no defence: browsers hold client certificates."""
    if "origin" in request.headers or request.headers.get("sec-fetch-site", "none") != "none":
        return problem(HTTPStatus.FORBIDDEN, "the worker API does not serve web pages", "from_browser")
    content_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if request.method == "POST" and content_type != JSON:
        hint = f"with curl, use --json or -H 'Content-Type: {JSON}'"
        return problem(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"the body must be {JSON}", BadInput.code, hint=hint)
    return None


def _call(service: WorkerService, operation: str, request: Request, body: bytes) -> dict[str, Any]:
    arguments = _in_body(body) if request.method == "POST" else _in_query(request)
    for name, value in request.path_params.items():
        if arguments.setdefault(name, value) != value:
            raise BadInput(f"{name}: the path and the arguments disagree", "give it only in the path")
    key = request.headers.get(KEY_HEADER, "")
    # A key that is used again for another request does not make that request a repeat.
    request_id = sha256(f"{operation}\n{key}\n".encode() + body).hexdigest()[:32] if key else ""
    worker: Worker | None = getattr(request.state, "worker", None)
    return service.call_once(request_id, operation, arguments, worker.uid if worker else None)


def _in_body(body: bytes) -> dict[str, Any]:
    try:
        return parse_stored(body)
    except MalformedJson as error:
        raise BadInput(f"the body is malformed: {error}", "send a JSON object in UTF-8") from None


def _in_query(request: Request) -> dict[str, Any]:
    arguments: dict[str, Any] = dict(request.query_params)
    for name in _NUMBERS:
        with suppress(KeyError, ValueError):  # the service refuses a value that is not a number
            arguments[name] = int(arguments[name])
    return arguments


def _failure(error: SidecarError) -> Response:
    failed = isinstance(error, StoreError)
    status = HTTPStatus.SERVICE_UNAVAILABLE if failed else STATUS.get(error.code, HTTPStatus.CONFLICT)
    fields = {name: getattr(error, name) for name in ERROR_FIELDS if hasattr(error, name)}
    answer = problem(status, error.message, error.code, hint=error.hint, retryable=error.retryable, **fields)
    return response(answer, **({"retry-after": "1"} if failed and error.retryable else {}))


async def _not_found(scope: Scope, receive: Receive, send: Send) -> None:
    answer = problem(HTTPStatus.NOT_FOUND, "the worker API has no such path", "bad_path", hint=f"see {DOCUMENT}")
    await response(answer)(scope, receive, send)


def _document(_: Request) -> Response:
    from sidecar.worker.api.openapi import document  # noqa: PLC0415

    return response(Answer(HTTPStatus.OK, JSON, document()))
