"""Carries the run into the threads of ``threading`` and of pools."""

from __future__ import annotations

from contextlib import nullcontext

from .. import runs
from ..patching import without_own_frames
from . import background

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def bound(function: Function, start: background.Start | None = None) -> Function:
    """Returns a function that works for the current run in whichever thread calls it."""
    run, starts = runs.current(), background.starts_with(start)

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            with runs.using(run, starts), start.in_this_thread() if start else nullcontext():
                return function(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise

    return call
