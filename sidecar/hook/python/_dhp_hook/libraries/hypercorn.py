"""Covers Hypercorn."""

from __future__ import annotations

from ..patching import wrap
from ..work.servers import serve_asgi

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers every ASGI application that Hypercorn serves."""

    @wrap(module.ASGIWrapper, "__call__")
    async def call(original: Function, wrapper: Any, scope: Any, *rest: Any) -> Any:
        return await serve_asgi(original.__get__(wrapper), scope, *rest)
