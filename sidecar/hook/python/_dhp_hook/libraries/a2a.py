"""Leaves the A2A SDK's own tables alone. A re-run is a new task there, so nothing in them is repeated."""

from __future__ import annotations

import inspect

from .. import runs
from ..patching import wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


async def _inside_store(original: Function, /, *args: Any, **kwargs: Any) -> Any:
    with runs.inside_store():
        return await original(*args, **kwargs)


def patch(module: Any) -> None:
    """Covers the module of a database store."""
    for store in [*vars(module).values()]:
        if isinstance(store, type) and store.__module__ == module.__name__:
            for name, method in [*vars(store).items()]:
                if inspect.iscoroutinefunction(method):
                    wrap(store, name)(_inside_store)
