"""Covers Flask."""

from __future__ import annotations

from .. import runs
from ..interfaces import require
from ..patching import wrap
from ..work.servers import before_output, run_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers Flask on any other server. The run outlasts the call, because a streamed body is produced later."""
    require(module.Response, "is_streamed")

    @wrap(module.Flask, "wsgi_app")
    def wsgi_app(original: Function, app: Any, environ: Any, start_response: Any) -> Any:
        run = runs.current()
        if run is None or run.token != environ.get("HTTP_DHP_RUN"):
            runs.enter(run_of(environ, "HTTP_DHP_RUN", "HTTP_DHP_RERUN"))
        return original(app, environ, start_response)

    @wrap(module.Response, "iter_encoded")
    def iter_encoded(original: Function, response: Any) -> Any:
        chunks = original(response)
        return map(report, chunks) if runs.has_served() and response.is_streamed else chunks

    @wrap(module.Flask, "process_response")
    def process_response(original: Function, app: Any, *args: Any, **kwargs: Any) -> Any:
        response = original(app, *args, **kwargs)
        for chunk in response.response if type(getattr(response, "response", None)) is list else ():
            report(chunk)
        return response

    def report(chunk: Any) -> Any:
        before_output(runs.current(), chunk)
        return chunk
