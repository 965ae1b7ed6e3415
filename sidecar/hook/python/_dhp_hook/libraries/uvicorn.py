"""Covers uvicorn."""

from __future__ import annotations

from ..interfaces import require
from ..patching import wrap
from ..servers import serve_asgi

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers every application that uvicorn serves."""
    require(module.Config, "loaded_app")

    @wrap(module.Config, "load")
    def load(original: Function, config: Any) -> None:
        original(config)
        app = config.loaded_app

        async def serve(scope: Any, receive: Any, send: Any) -> Any:
            return await serve_asgi(app, scope, receive, send)

        config.loaded_app = serve
