"""Covers ``subprocess``."""

from __future__ import annotations

import os
from functools import partial

from .. import runs
from ..patching import caller, locals_of, wrap
from ..processes import environment_of, harmless

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function

_BEFORE_EXEC, _ENV = 2, 6
"""Positions among the arguments of ``Popen._execute_child``."""


def patch(module: Any) -> None:
    """Covers ``subprocess``."""

    @wrap(module.Popen, "_execute_child")
    def start(original: Function, process: Any, /, *args: Any) -> None:
        with harmless:
            arguments, before_exec, given = args[0], args[_BEFORE_EXEC], args[_ENV]
            frame = caller().f_back  # that of the code which has called `Popen`
            serves = process.stdin is not None
            waits = frame.f_globals is vars(module) and frame.f_code.co_name in ("run", "call")
            if serves and waits:
                arguments, serves = (arguments, locals_of(frame).get("input")), False
            env = environment_of(given, arguments, serves=serves, waits=waits)
            if given is None and env is not None and before_exec:  # that function may change the environment
                before_exec = partial(_put_then, env, before_exec)
                env = None
            args = (*args[:_BEFORE_EXEC], before_exec, *args[_BEFORE_EXEC + 1 : _ENV], env, *args[_ENV + 1 :])
        original(process, *args)


def _put_then(env: dict[str, str], function: Function) -> None:
    for name in (runs.VARIABLE, runs.COMMAND, "PYTHONPATH"):
        if name in env:
            os.putenv(name, env[name])
    function()
