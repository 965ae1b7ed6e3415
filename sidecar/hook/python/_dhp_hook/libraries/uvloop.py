"""Covers uvloop."""

from __future__ import annotations

from ..background import patch_loop
from ..patching import wrap
from ..processes import PIPE, options_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch_loop_class(module: Any) -> None:
    """Covers the tasks and timers of uvloop."""
    patch_loop(module.Loop)


def patch_subprocess(module: Any) -> None:
    """Covers uvloop, which starts processes without ``subprocess``."""

    async def start(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        kwargs = options_of(original, args[2:], kwargs, serves=kwargs.get("stdin", PIPE) == PIPE)
        return await original(*args, **kwargs)

    wrap(module.Loop, "subprocess_exec")(start)
    wrap(module.Loop, "subprocess_shell")(start)
