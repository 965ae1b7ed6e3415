"""Covers gunicorn."""

from __future__ import annotations

from .. import runs
from ..patching import wrap
from ..servers import before_output, run_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers every WSGI application that gunicorn serves."""

    @wrap(module, "create")
    def create(original: Function, *args: Any, **kwargs: Any) -> Any:
        response, environ = original(*args, **kwargs)
        runs.enter(run_of(environ, "HTTP_DHP_RUN", "HTTP_DHP_RERUN"))
        return response, environ

    @wrap(module.Response, "write")
    def write(original: Function, response: Any, arg: Any) -> Any:
        before_output(runs.current(), arg)
        return original(response, arg)
