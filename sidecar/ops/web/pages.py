"""Rendering of the templates. Everything is escaped, and a value that a template lacks is an error."""

from __future__ import annotations

import json
import secrets
import time
from typing import Any
from urllib.parse import quote, urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined

import sidecar
from bridge.advice import advice
from bridge.lifecycle.public_ids import short_id
from sidecar.base.util.command_line import counted
from sidecar.ops import timeline
from sidecar.ops.web.actions import ACTIONS
from sidecar.ops.web.deps import PREFIX
from sidecar.ops.web.index import EXAMINED_MAX, SUMMARY_TASKS, VIEWS

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000))


def duration(ms: float) -> str:
    """Formats a length of time with two or three digits."""
    for name, size in _UNITS:
        if ms >= size * (1 if name == "s" else 2):
            return f"{ms / size:.1f} s" if ms < 10_000 else f"{ms // size:.0f} {name}"
    return f"{max(0, ms):.0f} ms"


def _ago(at_ms: int) -> str:
    ms = time.time() * 1000 - at_ms
    return "just now" if ms < 2000 else f"{duration(ms) if ms >= 10_000 else f'{ms // 1000:.0f} s'} ago"


def _link(path: str = "", **query: object) -> str:
    """Returns the URL of a page. Empty parameters are left out."""
    encoded = urlencode({name: value for name, value in query.items() if value})
    return f"{PREFIX}{quote(path)}{'?' * bool(encoded)}{encoded}"


_TEMPLATES = Environment(
    loader=PackageLoader(__package__), autoescape=True, undefined=StrictUndefined, auto_reload=False,
    trim_blocks=True, lstrip_blocks=True,
)  # fmt: skip
_TEMPLATES.filters |= {
    "duration": duration, "ago": _ago, "day": timeline.day, "clock": timeline.clock, "counted": counted,
    "number": "{:,}".format, "json": lambda value: json.dumps(value, default=str),
    "shown": lambda value: json.dumps(value, default=str, ensure_ascii=False), "short": short_id,
}  # fmt: skip
_TEMPLATES.globals |= {
    "link": _link, "advice": advice, "ACTIONS": ACTIONS, "VIEWS": VIEWS, "EXAMINED_MAX": EXAMINED_MAX,
    "VERSION": sidecar.__version__, "SUMMARY_TASKS": SUMMARY_TASKS,
    "CALLS_PER_PAGE": 50, "MESSAGES_MAX": 100, "TEXT_MAX": 50_000, "nonce": secrets.token_hex,
}  # fmt: skip


def render(template: str, values: dict[str, Any]) -> bytes:
    """Returns a page. A lone surrogate in a user's text becomes a question mark."""
    return _TEMPLATES.get_template(f"{template}.html").render(values).encode(errors="replace")
