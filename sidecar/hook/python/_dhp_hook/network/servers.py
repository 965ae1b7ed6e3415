"""Takes the run from the headers of each incoming request, and reports its draws before the response."""

from __future__ import annotations

from contextlib import closing, nullcontext

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, Refused
from ..work.foreign import marks_probes, request_of

if TYPE_CHECKING:
    from ..drawn import draws, occurrences, waits
else:
    draws = Lazy("drawn.draws")
    occurrences = Lazy("drawn.occurrences")
    waits = Lazy("drawn.waits")


def run_of(headers: Any, name: str = "dhp-run", rerun: str = "dhp-rerun") -> runs.Run | None:
    if marks_probes and headers.get("HTTP_DHP_POLL" if name.isupper() else "dhp-poll"):
        return None
    after = headers.get("HTTP_DHP_AFTER" if name.isupper() else "dhp-after")
    run = runs.of_message(headers.get(name), headers.get(rerun), after)
    if run is not None and headers.get(rerun) == "1":
        draws.fetch_ids(run)
        waits.begin_rerun(run)
    return run


async def run_of_async(headers: Any) -> runs.Run | None:
    if marks_probes and headers.get("dhp-poll"):
        return None
    run = runs.of_message(headers.get("dhp-run"), headers.get("dhp-rerun"), headers.get("dhp-after"))
    if run is not None and headers.get("dhp-rerun") == "1":
        import asyncio

        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # trio
            draws.fetch_ids(run)
        else:
            from concurrent.futures import ThreadPoolExecutor

            executor = ThreadPoolExecutor(1)  # the agent's tools may occupy the default one
            fetched = loop.run_in_executor(executor, draws.fetch_ids, run)
            executor.shutdown(wait=False)
            await fetched
            waits.begin_rerun(run)
    return run


def wsgi_header(environ: Any) -> Function:
    """Returns a function that looks a header up."""
    return lambda name: environ.get("HTTP_" + name.upper().replace("-", "_"))


def wsgi_request(environ: Any) -> Any:
    """Returns what ``request_of`` does."""
    target = "{}{}?{}".format(*(environ.get(each, "") for each in ("SCRIPT_NAME", "PATH_INFO", "QUERY_STRING")))
    return request_of(wsgi_header(environ), target, (environ.get("REMOTE_ADDR"), environ.get("REMOTE_PORT")))


def end_request() -> None:
    """Notes that the calling thread has answered its request."""
    if (request := runs.work.get().request) is not None:
        request.close()


def is_uncounted(header: Function) -> bool:
    """Whether a request is the sidecar's own, and so must not count towards a worker's request limit."""
    return bool(header("dhp-uncounted") and (header("dhp-rerun") or not header("dhp-run")))


def asgi_headers(scope: Any) -> dict[str, str]:
    return {
        name.decode(): value.decode("latin-1")
        for name, value in scope.get("headers") or ()
        if name in (b"dhp-run", b"dhp-rerun", b"dhp-after", b"dhp-poll", b"dhp-uncounted", b"a2a-version")
    }


def asgi_request(scope: Any) -> Any:
    """Returns what ``request_of`` does."""
    if scope.get("type") not in ("http", "websocket"):
        return None
    target = f"{scope.get('path')}?{scope.get('query_string')!r}"
    return request_of(asgi_headers(scope).get, target, scope.get("client"))


async def serve_asgi(app: Function, scope: Any, receive: Any, send: Any, *rest: Any) -> Any:
    """Calls an ASGI application within the run of its request."""

    async def send_after_draws(message: Any) -> Any:
        if type(message) is dict:
            if run is not None and run.sessions is not None:
                await run.sessions.before_output(message.get("body"))
            before_output(run, message.get("body"))
        return await send(message)

    async def receive_body() -> Any:
        unread.clear()
        return await receive()

    request = asgi_request(scope)
    try:
        run = await run_of_async(asgi_headers(scope))
    except Refused:
        await send({"type": "http.response.start", "status": 503, "headers": []})
        return await send({"type": "http.response.body"})
    runs.unread.set(unread := [True] if run and scope.get("method") == "POST" else [])
    with runs.using(run, (), request), closing(request) if request else nullcontext():
        sending = send_after_draws if runs.has_served() else send
        return await app(scope, receive_body if unread else receive, sending, *rest)


def _runs_behind(output: Any) -> list[runs.Run]:
    """Returns the runs for which the answer to a poll may need a report. A question may show a library's draws."""
    return runs.known() if output.is_question else [*runs.with_news(), *runs.with_ids(output.task_ids)]


def before_output(run: runs.Run | None, data: Any) -> None:
    """Reports draws before a part of a response is written, so that they precede it in the journal.

    Args:
        run: the request's run. A poll or a subscription has none, and may show the output of any.
        data: the part.
    """
    is_bytes = runs.has_served() and type(data) in (bytes, bytearray, memoryview)
    if is_bytes and data and (data[:5], data[-4:]) != (b"HTTP/", b"\r\n\r\n"):  # a head shows nothing
        with Harmless("the values behind an output may not be replayed"):
            output = occurrences.Output(data)
            for each in [run] if run else _runs_behind(output):
                if each.databases is not None:
                    each.databases.flush()
                if each.drawn is not None:
                    each.drawn.before_output(output)
