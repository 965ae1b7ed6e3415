"""Keeps the clock readings of a process's start: those before its first message, and those of a later import.

A prompt may show one of them. ``bridge/calls/identity/start_values.py`` describes how a re-run is compared.
"""

import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Lazy
from ..patching import identity

if TYPE_CHECKING:
    from . import askers, search
else:
    askers = Lazy("drawn.askers")
    search = Lazy("drawn.search")

CALLS_MAX, TEXTS_MAX = 20_000, 1000
"""The start also ends at these limits, because the first message may come much later, or never."""
READINGS_MAX = 16
IMPORT_DEPTH = 4
"""A whole server may run within an import, so only this many callers count."""

notes = runs.Run("")
"""Has the tables of a run for these readings. No code works for it."""
calls_left = 0 if runs.IS_COMMAND else CALLS_MAX
readings: "dict[str, None]" = {}
"""Those of the agent's own code, each as a local time in ISO 8601."""
imports = {} if runs.IS_COMMAND else getattr(sys.modules.get("_frozen_importlib"), "_module_locks", {})
"""Is empty unless some thread imports a module."""


def observing() -> "runs.Run | None":
    """Counts a call of a clock outside any run. Returns ``notes`` unless the start is over."""
    global calls_left  # noqa: PLW0603
    calls_left = 0 if runs.has_served() or len(notes.texts) > TEXTS_MAX else calls_left - 1
    return notes if calls_left > 0 else None


def is_importing(frame: Any) -> bool:
    """Returns whether a frame works for a module's import. Some servers load the agent at its first message."""
    for _ in range(IMPORT_DEPTH):
        if frame is None or frame.f_code.co_name == "<module>":
            return bool(frame and getattr(frame.f_globals.get("__spec__"), "_initializing", False))
        frame = frame.f_back
    return False


def note(value: Any, frame: Any) -> None:
    """Notes a value if it is a date of the present, and the frame that has got it is the agent's."""
    if identity(value) in notes.dates and len(readings) < READINGS_MAX and askers.of(frame)[1] == askers.AGENT:
        names = ("year", "month", "day", "hour", "minute", "second")
        fields = value[:6] if isinstance(value, tuple) else [getattr(value, each, 0) for each in names]
        if fields[0]:
            readings["{:04}-{:02}-{:02}T{:02}:{:02}:{:02}".format(*fields)] = None


def members(text: str) -> "dict[str, list[str]]":
    """Returns the members of ``DHP-Fresh`` for a call with this text."""
    found = {"start_texts": search.readings_in(notes, text, "start")[:READINGS_MAX], "start_readings": [*readings]}
    return {name: each for name, each in found.items() if each}
