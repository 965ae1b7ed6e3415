"""Covers uvloop."""

from __future__ import annotations

from ..background import patch_loop
from ..patching import load, wrap
from ..processes import PIPE, harmless, options_of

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
        with harmless:
            words = ["/bin/sh", "-c", *args[2:]] if original.__name__.endswith("shell") else args[2:]
            if not any(map(kwargs.get, ("executable", "preexec_fn", "pass_fds"))) and (
                line := load("commands").through_stand_in(words[0], words, kwargs.get("env"), kwargs.get("cwd"))
            ):
                original, args = execute, (*args[:2], *line)
                kwargs.pop("shell", None)
        return await original(*args, **kwargs)

    execute = module.Loop.subprocess_exec
    wrap(module.Loop, "subprocess_exec")(start)
    wrap(module.Loop, "subprocess_shell")(start)
