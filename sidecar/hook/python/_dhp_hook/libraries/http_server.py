"""Covers ``http.server``."""

from __future__ import annotations

from .. import runs
from ..patching import wrap
from ..work.servers import before_output, run_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers ``http.server``, and with it the development servers of Flask and Django."""

    @wrap(module.BaseHTTPRequestHandler, "parse_request")
    def parse_request(original: Function, handler: Any) -> Any:
        parsed = original(handler)
        runs.enter(run_of(handler.headers) if parsed else None)
        return parsed

    @wrap(module.socketserver._SocketWriter, "write")
    def write(original: Function, writer: Any, b: Any) -> Any:
        before_output(runs.current(), b)
        return original(writer, b)
