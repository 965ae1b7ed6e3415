"""Covers Starlette and FastAPI."""

from __future__ import annotations

from .. import runs
from ..interfaces import require
from ..patching import replace
from ..work.servers import asgi_headers, serve_asgi

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def patch(module: Any) -> None:
    """Covers Starlette and FastAPI on any other server. A call from within the process keeps its run."""
    require(module.Starlette, __call__=3)
    original = module.Starlette.__call__

    # It keeps the signature: uvicorn takes anything that can be called without arguments for an app's factory.
    async def call(app: Any, scope: Any, receive: Any, send: Any) -> Any:
        if runs.current() is not None or not asgi_headers(scope):
            return await original(app, scope, receive, send)
        return await serve_asgi(original.__get__(app), scope, receive, send)

    replace(module.Starlette, "__call__", call)
