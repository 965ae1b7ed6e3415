"""Covers ``subprocess``."""

from __future__ import annotations

import os
from functools import partial

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import caller, locals_of, past_wrappers, wrap
from ..programs.processes import environment_of, harmless
from ..variables import HOOK

if TYPE_CHECKING:
    from ..programs import commands
else:
    commands = Lazy("programs.commands")

_PROGRAM, _BEFORE_EXEC, _PASSED, _DIRECTORY, _ENV, _SHELL = 1, 2, 4, 5, 6, 9
_IDENTITY = slice(17, 20)
"""Positions among the arguments of ``Popen._execute_child``."""
_HARMLESS = ("os", "signal", "setsid", "setpgrp", "setpgid", "umask", "nice")


def patch(module: Any) -> None:
    """Covers ``subprocess``."""

    @wrap(module.Popen, "_execute_child")
    def start(original: Function, process: Any, /, *args: Any) -> None:
        if not isinstance(args[0], (str, bytes, os.PathLike)):
            args = (list(args[0]), *args[1:])  # as the original does first; it may be an iterator
        with harmless:
            arguments, before_exec, given = args[0], args[_BEFORE_EXEC], args[_ENV]
            if given and not args[_SHELL] and not os.path.dirname(args[_PROGRAM] or [*_words(arguments), ""][0]):
                os.get_exec_path(given)  # the original will refuse a PATH of both str and bytes
            frame = past_wrappers(caller())  # the frame of the code which has called `Popen`
            serves = process.stdin is not None
            waits = frame.f_globals is vars(module) and frame.f_code.co_name in ("run", "call")
            if serves and waits:
                arguments, serves = (arguments, locals_of(frame).get("input")), False
            env = environment_of(given, arguments, serves=serves, waits=waits, directory=args[_DIRECTORY])
            if given is None and env is not None and before_exec:  # that function may change the environment
                before_exec = partial(_put_then, env, before_exec)
                env = None
            args = (*args[:_BEFORE_EXEC], before_exec, *args[_BEFORE_EXEC + 1 : _ENV], env, *args[_ENV + 1 :])
            args = _with_stand_in(args) if HOOK["DHP_COMMANDS"] else args
        original(process, *args)


def _words(command: Any) -> list[Any]:
    return command if type(command) is list else [command]


def _with_stand_in(args: tuple[Any, ...]) -> tuple[Any, ...]:
    """A program with further descriptors, another user or unknown limits is started as it is."""
    before_exec, env = args[_BEFORE_EXEC], args[_ENV]
    if isinstance(before_exec, partial) and before_exec.func is _put_then:
        env, before_exec = before_exec.args
    is_plain = _sets_no_limits(before_exec) and all(each is None for each in args[_IDENTITY])
    words = _words(args[0])
    words = [args[_PROGRAM] or "/bin/sh", "-c", *words] if args[_SHELL] else words
    if not words or (args[_SHELL] and isinstance(args[0], os.PathLike)):  # ``subprocess`` refuses these
        return args
    if not is_plain or args[_PASSED]:
        commands.note_unrecorded(args[_PROGRAM] or words[0])
        return args
    line = commands.through_stand_in(args[_PROGRAM] or words[0], words, env, args[_DIRECTORY])
    return args if line is None else (line, None, *args[_BEFORE_EXEC:_SHELL], False, *args[_SHELL + 1 :])


def _sets_no_limits(function: Any) -> bool:
    """Whether a ``preexec_fn`` is known to leave the stand-in able to run."""
    code = getattr(function, "__code__", None)
    names = code.co_names if code and not code.co_freevars else [getattr(function, "__name__", "")]
    return function is None or all(each in _HARMLESS or each.startswith("SIG") for each in names)


def _put_then(env: dict[str, str], function: Function) -> None:
    for name in (runs.VARIABLE, runs.COMMAND, "PYTHONPATH"):
        if name in env:
            os.putenv(name, env[name])
    function()
