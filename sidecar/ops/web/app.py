"""The console's routes.

Every page works without JavaScript. A request for a page with ``Accept: text/event-stream`` gets a stream that
sends the page again whenever it changes.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import orjson
from starlette.applications import Starlette
from starlette.datastructures import MutableHeaders, QueryParams
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Message, Receive, Scope, Send

from bridge.forks.copies import FORK
from bridge.jsontext import write
from bridge.lifecycle.states import State
from sidecar.base.config.store_url import redacted
from sidecar.base.errors import BadInput, SidecarError
from sidecar.base.util.background import wait_for_event
from sidecar.ops import evidence
from sidecar.ops.calls import CallView, NoSuchCall
from sidecar.ops.helptext import LOCAL_TOOLS
from sidecar.ops.inspect import NoSuchTask, lines_of
from sidecar.ops.operators import read_body
from sidecar.ops.orders import Answer
from sidecar.ops.reviews import arguments_of, control_options
from sidecar.ops.summary import RETRY_WARNING
from sidecar.ops.web import actions, pages, picture
from sidecar.ops.web.deps import PREFIX, ConsoleDeps
from sidecar.ops.web.hosts import Hosts
from sidecar.ops.web.index import A2A_STATES, EXAMINED_MAX, QUIET_S, VIEWS, Filter, QueryResult, Row, TaskIndex
from sidecar.ops.web.login import Logins
from sidecar.ops.web.task import Question, TaskRecord, TaskRecords
from sidecar.store.backends import backend_for

log = logging.getLogger(__name__)

ROWS_PER_PAGE = 50
STREAMS_MAX = 32
REFRESH_S, REFRESH_MAX_S = 1.0, 15.0
BUSY_SHARE = 0.1
"""A page that is slow to build is refreshed less often, so that it takes about this share of the time."""
_FORM_BYTES_MAX, _SEARCH_MAX = 256 << 10, 1000
_CONDITIONS = {"q": "search", "state": "state", "attempts": "min. attempts"}
_STATES = [*A2A_STATES, *(state for state in State if state is not State.ABSENT and state not in A2A_STATES)]
_LINK_REFUSED = (
    "This link does not log in: it has been used, is over an hour old, is incomplete, or is from before a restart "
    "of the sidecar."
)
_HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "referrer-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
}


class Page(NamedTuple):
    """A template and its values."""

    template: str
    values: dict[str, Any]
    status: int = HTTPStatus.OK


Handler = Callable[[Request], Awaitable[Page | Response]]


class Console:
    """The console's ASGI application. Creating it opens the store, which blocks."""

    def __init__(self, deps: ConsoleDeps) -> None:
        url = deps.config.store.url
        self._deps, self._store = deps, backend_for(url).open_inspector(url)
        self._logins, self._hosts = Logins(deps.operators), Hosts(deps, self._store)
        self._index = TaskIndex(deps, self._store, self._hosts)
        self._records = TaskRecords(self._store, deps.cluster)
        self._submissions = actions.Submissions(deps, self._store)
        self._closing, self._streams = asyncio.Event(), 0
        self.answer_peer = self._index.answer_peer
        route = self._route
        routes = [
            *(route(path, self._tasks, live=True) for path in ("", "/", "/tasks")),
            route("/tasks/{task}/evidence.json", self._evidence),
            route("/tasks/{task}/journal.jsonl", self._journal),
            route("/tasks/{task}/calls/{step}", self._call),
            route("/tasks/{task}/fork", self._fork),
            route("/tasks/{task:path}", self._task, live=True),
            route("/reviews", self._reviews, live=True),
            route("/dead-letters", self._dead_letters, live=True),
            route("/hosts", self._hosts_page, live=True),
            route("/confirm", self._confirm),
            route("/orders", self._orders, "POST"),
            route("/login", self._login_page, guarded=False),
            route("/login", self._log_in, "POST", guarded=False),
            route("/logout", self._log_out, "POST", guarded=False),
            Mount(f"{PREFIX}/static", StaticFiles(directory=Path(__file__).with_name("static"))),
        ]
        self._app = Starlette(routes=routes, exception_handlers={HTTPException: self._no_route})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves a request, and adds the security headers to whatever answers it."""

        async def with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update({**_HEADERS, "cache-control": "no-cache" if "etag" in headers else "no-store"})
            await send(message)

        await self._app(scope, receive, with_headers)

    def end_streams(self) -> None:
        """Ends the live streams."""
        self._closing.set()

    async def close(self) -> None:
        """Closes the store."""
        await self._store.close()

    # -------------------------------------------------------------------------------------------------------------
    # What all routes share: the guard, errors, rendering and live updates.

    def _route(
        self, path: str, handler: Handler, method: str = "GET", *, live: bool = False, guarded: bool = True
    ) -> Route:
        async def endpoint(request: Request) -> Response:
            if guarded and request.method == "GET" and "ticket" in request.query_params:
                return await self._respond(request, self._follow_link(request))
            refusal = self._refusal(request) if guarded else None
            if refusal is None and method == "POST":
                refusal = await self._read_form(request)
            if refusal is None and live and "text/event-stream" in request.headers.get("accept", ""):
                return self._stream(request, handler)
            return await self._respond(request, refusal or await self._handle(request, handler))

        return Route(PREFIX + path, endpoint, methods=[method])

    def _refusal(self, request: Request) -> Page | None:
        if (answer := self._logins.refusal(request)) is None:
            return None
        if (problem := orjson.loads(answer.body))["code"] != "no_proof":
            return _error(answer.status, problem["detail"], problem["hint"])
        query = request.scope["query_string"].decode("latin-1")
        target = f"{request.scope['path']}?{query}".rstrip("?") if request.method == "GET" else PREFIX
        return Page("login", {"next": target, "problem": ""}, HTTPStatus.UNAUTHORIZED)

    async def _read_form(self, request: Request) -> Page | None:
        if isinstance(body := await read_body(request, _FORM_BYTES_MAX), Answer):
            return _error(body.status, f"the form is larger than {_FORM_BYTES_MAX:,} bytes")
        request.state.form = QueryParams(body)
        if self._logins.is_genuine(request, request.state.form.get("csrf", "")):
            return None
        text = "the form has no valid CSRF token, so nothing was changed"
        return _error(HTTPStatus.FORBIDDEN, text, "go back, reload the page and try again")

    async def _handle(self, request: Request, handler: Handler) -> Page | Response:
        try:
            return await handler(request)
        except SidecarError as error:
            statuses: dict[type, int] = {
                NoSuchTask: HTTPStatus.NOT_FOUND,
                NoSuchCall: HTTPStatus.NOT_FOUND,
                BadInput: HTTPStatus.BAD_REQUEST,
            }
            return _error(statuses.get(type(error), HTTPStatus.SERVICE_UNAVAILABLE), error.message, error.hint)

    async def _respond(self, request: Request, page: Page | Response) -> Response:
        response = HTMLResponse(await self._render(request, page), page.status) if isinstance(page, Page) else page
        if response.status_code == HTTPStatus.UNAUTHORIZED:
            response.headers.update(self._deps.operators.challenge(request))
        self._logins.set_cookie(request, response)
        return response

    async def _render(self, request: Request, page: Page) -> bytes:
        known = page.status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN) and not self._logins.refusal(
            request
        )
        common: dict[str, Any] = {
            "csrf": self._logins.csrf_token(request),
            "logged_in": self._logins.is_logged_in(request),
            "source": (self._deps.name or redacted(self._deps.config.store.url)) if known else "",
        }
        common["options"] = arguments_of(self._deps.config, control_options(self._deps.config))
        if page.template == "login":
            common["token_file"] = self._deps.operators.local_file
            common["has_links"] = self._deps.operators.has_login
        return await asyncio.to_thread(pages.render, page.template, common | page.values)

    async def _no_route(self, request: Request, error: Exception) -> Response:
        status = error.status_code if isinstance(error, HTTPException) else HTTPStatus.NOT_FOUND
        return await self._respond(request, _error(status, "the console has no such page"))

    def _stream(self, request: Request, handler: Handler) -> Response:
        async def events() -> AsyncIterator[str]:
            self._streams += 1
            try:
                yield "retry: 2000\n\n"
                sent = b""
                while not self._closing.is_set() and self._logins.refusal(request) is None:
                    began, page = time.monotonic(), await self._handle(request, handler)
                    assert isinstance(page, Page)
                    trouble = page.values["text"] if page.status == HTTPStatus.SERVICE_UNAVAILABLE else ""
                    if not trouble and (html := await self._render(request, page)) != sent:
                        sent = html  # in trouble, the visitor keeps the last good page
                        yield f"data: {json.dumps(html.decode())}\n\n"
                    took_s = time.monotonic() - began
                    pause_s = min(max(REFRESH_S, took_s / BUSY_SHARE), REFRESH_MAX_S)
                    sign = {"trouble": trouble, "next_ms": int((pause_s + took_s) * 1000)}
                    yield f"event: sign\ndata: {json.dumps(sign)}\n\n"
                    await wait_for_event(self._closing, pause_s)
            finally:
                self._streams -= 1

        if self._streams >= STREAMS_MAX:
            return Response(f"{STREAMS_MAX} live pages are open already", HTTPStatus.SERVICE_UNAVAILABLE)
        body = events() if request.method == "GET" else iter(())
        return StreamingResponse(body, media_type="text/event-stream", headers={"x-accel-buffering": "no"})

    # -------------------------------------------------------------------------------------------------------------
    # Pages.

    async def _tasks(self, request: Request) -> Page:
        query = _filter_query(request.query_params)
        summary = await self._index.summary(query["quiet"])  # first, because the list can use its rows
        listing = await self._listing(request, query)
        return Page("tasks", {**listing, "query": query, "summary": summary, "states": _STATES})

    async def _reviews(self, request: Request) -> Page:
        listing = await self._listing(request, {"show": "review"})
        known, questioned = getattr(request.state, "questioned", {}), {}  # of a stream's last refresh
        for key in ((row.task, row.review["since"]) for row in listing["rows"] if row.review.get("effects")):
            with suppress(NoSuchTask):
                questioned[key] = known[key] if key in known else await self._questioned(key[0])
        request.state.questioned = questioned
        return Page("reviews", {**listing, "questioned": questioned})

    async def _questioned(self, task: str) -> dict[str, Question]:
        record = await self._records.read(task)
        return await asyncio.to_thread(lambda: record.questioned)

    async def _dead_letters(self, request: Request) -> Page:
        return Page("dead_letters", await self._listing(request, {"show": "dead"}))

    async def _listing(self, request: Request, query: dict[str, Any]) -> dict[str, Any]:
        page = max(1, _number(request.query_params, "page", 1, maximum=EXAMINED_MAX // ROWS_PER_PAGE))
        found = await self._index.find(Filter(**query, limit=page * ROWS_PER_PAGE))
        return {"found": found, "rows": found.rows[(page - 1) * ROWS_PER_PAGE :], "page": page}

    async def _hosts_page(self, _: Request) -> Page:
        return Page("hosts", await self._hosts.page())

    async def _task(self, request: Request) -> Page:
        record: TaskRecord | None = getattr(request.state, "record", None)  # of a stream's last refresh
        if record is None or not await self._records.is_current(record):
            record = request.state.record = await self._records.read(request.path_params["task"])
        record.forks = await self._records.forks(record)
        record.refusal = await self._records.refusal(record)
        record.late_uses = await self._records.late_uses(record.row.journal)
        which, before = request.query_params.get("entries", ""), _number(request.query_params, "before", 0)
        owner_gone = bool(record.entries) and record.entries[-1].fence.session in await self._hosts.dead_sessions()
        row = self._index.with_stuck_reason(record.row, owner_gone=owner_gone)
        lanes = await asyncio.to_thread(picture.draw, record.history.lanes, int(time.time() * 1000))
        values = {"record": record, "row": row, "lanes": lanes, "which": which, "before": before}
        values["relatives"] = await self._records.relatives(record)
        return Page("task", values | {"calls_page": _number(request.query_params, "calls", 0)})

    async def _call(self, request: Request) -> Page:
        record = await self._records.read(request.path_params["task"])
        step, entry = request.path_params["step"], _number(request.query_params, "entry", 0)
        view = await asyncio.to_thread(lambda: CallView(record.calls, step, entry))
        return Page("call", {"record": record, "row": record.row, "view": view})

    async def _evidence(self, request: Request) -> Response:
        record = await self._records.read(request.path_params["task"])
        body = await asyncio.to_thread(lambda: write(evidence.document(record.verdict, record.entries)) + b"\n")
        return _download(body, "application/json", f"{record.row.task}-evidence.json")

    async def _journal(self, request: Request) -> Response:
        record = await self._records.read(request.path_params["task"])
        lines = (line + b"\n" for line in lines_of(record.row.journal, record.entries))
        return _download(await asyncio.to_thread(b"".join, lines), "application/jsonl", f"{record.row.task}.jsonl")

    # -------------------------------------------------------------------------------------------------------------
    # Orders and the login.

    async def _confirm(self, request: Request) -> Page:
        """Shows the tasks that an action would touch. The order then names these tasks, not the filter."""
        name, task = request.query_params.get("action", ""), request.query_params.get("task")
        if (action := actions.ACTIONS.get(name)) is None:
            raise BadInput("no action was chosen", f"choose one of {', '.join(actions.ACTIONS)}")
        query = _filter_query(request.query_params)
        record = await self._records.read(task) if task else None
        found = QueryResult([record.row]) if record else await self._index.find(Filter(**query))
        protection = record.protection if record and name == "retry" else None
        rows: list[Row] = [row for row in found.rows if action.applies(row)]
        values: dict[str, Any] = {"rows": rows[: actions.TASKS_MAX], "left": len(rows[actions.TASKS_MAX :])}
        values |= {"retry_warning": RETRY_WARNING, "local_tools": LOCAL_TOOLS}
        values["repeats"] = protection.lines if protection else []
        values["conditions"] = {label: query[key] for key, label in _CONDITIONS.items() if query[key]}
        return Page("confirm", {**values, "action": name, "found": found, "skipped": len(found.rows) - len(rows)})

    async def _fork(self, request: Request) -> Page:
        """Shows what a fork would do."""
        record, step = await self._records.read(request.path_params["task"]), request.query_params.get("from", "")
        step = await asyncio.to_thread(lambda: CallView(record.calls, step).row.step) if step else ""
        return Page("fork", {"record": record, "row": record.row, "step": step, "local_tools": LOCAL_TOOLS})

    async def _orders(self, request: Request) -> Page | Response:
        by = f"console at {request.client.host if request.client else 'an unknown address'}"
        orders = actions.orders_of(request.state.form, by)
        results = await self._submissions.carry_out(request.state.form, orders)
        done = sum(each.outcome == "done" for each in results)
        log.info("%s ordered %s: done for %d of %d tasks", by, orders[0].action, done, len(results))
        if orders[0].action == FORK and done == len(results) == 1:  # so that a reload does not fork again
            return RedirectResponse(f"{PREFIX}/tasks/{quote(results[0].retried)}", HTTPStatus.SEE_OTHER)
        values = {"results": results, "done": done, "action": orders[0].action}
        return Page("results", values, HTTPStatus.OK if done else HTTPStatus.CONFLICT)

    async def _login_page(self, request: Request) -> Page | Response:
        if (refusal := self._refusal(request)) is None:
            return RedirectResponse(PREFIX, HTTPStatus.SEE_OTHER)
        if refusal.template != "login":
            return refusal
        if "refused" in request.query_params:
            return Page("login", {"next": PREFIX, "problem": _LINK_REFUSED}, HTTPStatus.UNAUTHORIZED)
        return Page("login", {"next": PREFIX, "problem": ""})

    async def _log_in(self, request: Request) -> Page | Response:
        form = request.state.form
        target = form.get("next", "") if re.match(rf"{PREFIX}[/?]", form.get("next", "")) else PREFIX
        if self._logins.log_in(request, form.get("token", "").strip()):
            return RedirectResponse(target, HTTPStatus.SEE_OTHER)
        return Page(
            "login", {"next": target, "problem": "That is not an operator's token."}, HTTPStatus.UNAUTHORIZED
        )

    def _follow_link(self, request: Request) -> Response:
        """Logs in with a link's ticket. A used one leads to the login page, unless the visitor has a session."""
        if key := self._deps.operators.redeem(request.query_params["ticket"]):
            self._logins.log_in(request, key)
        return RedirectResponse(PREFIX if key else f"{PREFIX}/login?refused=link", HTTPStatus.SEE_OTHER)

    async def _log_out(self, request: Request) -> Response:
        self._logins.log_out(request)
        return RedirectResponse(f"{PREFIX}/login", HTTPStatus.SEE_OTHER)


def _error(status: int, text: str, hint: str = "") -> Page:
    return Page("error", {"title": HTTPStatus(status).phrase, "text": text, "hint": hint}, status)


def _filter_query(query: QueryParams) -> dict[str, Any]:
    """Returns the fields of a ``Filter`` that a URL gives. Raises BadInput for an invalid one."""
    show, state = (query.get(name, "").strip().lower() for name in ("show", "state"))
    state = state.removeprefix("task_state_").replace("_", "-")
    if show not in ("", *VIEWS):
        raise BadInput(f"there is no filter {show!r}", f"the filters are {', '.join(VIEWS)}")
    if state not in ("", *_STATES):
        raise BadInput(f"there is no state {state!r}", f"the states are {', '.join(_STATES)}")
    if len(text := query.get("q", "").strip()) > _SEARCH_MAX:
        raise BadInput(f"a search is limited to {_SEARCH_MAX:,} characters")
    numbers = {"attempts": _number(query, "attempts", 0), "quiet": _number(query, "quiet", QUIET_S)}
    return {"show": show or "all", "q": text, "state": state, **numbers}


def _number(query: QueryParams, name: str, default: int, maximum: int = 10**9) -> int:
    text = query.get(name, "").strip() or str(default)
    if not re.fullmatch("[0-9]{1,10}", text) or int(text) > maximum:
        raise BadInput(f"{name} must be a whole number from 0 to {maximum:,}")
    return int(text)


def _download(body: bytes, media_type: str, name: str) -> Response:
    disposition = 'attachment; filename="{}"'.format(re.sub("[^A-Za-z0-9._-]", "_", name))
    return Response(body, media_type=media_type, headers={"content-disposition": disposition})
