"""The logging context of the current coroutine: task, fence and session.

Code that works on a task sets these fields once. ``ops.logs`` adds them to every log line, including the lines of
coroutines that are started while they are set.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar

_SUBJECT: ContextVar[Mapping[str, str | int]] = ContextVar("dhp_log_subject", default={})  # noqa: B039 - never changed


@contextmanager
def about(**fields: str | int) -> Iterator[None]:
    """Adds fields (``task``, ``fence``, ``session``, …) to every line logged inside the block."""
    mark = _SUBJECT.set({**_SUBJECT.get(), **fields})
    try:
        yield
    finally:
        _SUBJECT.reset(mark)


def note(**fields: str | int) -> None:
    """Adds fields to every line that this coroutine, or one that it starts, logs from now on."""
    _SUBJECT.set({**_SUBJECT.get(), **fields})


def subject() -> Mapping[str, str | int]:
    """Returns the current logging fields."""
    return _SUBJECT.get()
