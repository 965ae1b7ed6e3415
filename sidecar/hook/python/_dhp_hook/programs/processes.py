"""Carries the run into child processes, and keeps the hook loaded in them.

A child that is given work after its start may serve several runs, so it gets none: one whose standard input is an
open pipe, and one that receives from a queue or pipe of ``multiprocessing``.
"""

from __future__ import annotations

import os
import sys

from .. import runs, system, variables
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, Refused, caller, log_once

if TYPE_CHECKING:
    from ..drawn import keys
    from ..uses import changes
    from ..work import background
    from . import children, commands

    Call = tuple[Function, tuple[Any, ...]]
else:
    background = Lazy("work.background")
    changes = Lazy("uses.changes")
    children = Lazy("programs.children")
    commands = Lazy("programs.commands")
    keys = Lazy("drawn.keys")

_DIRECTORY = system.abspath(f"{__file__}/../../..")
_RECORDS_COMMANDS = bool(variables.HOOK["DHP_COMMANDS"])
PIPE = -1
_OWN_ENVIRONMENT = (
    "the calls of a program that the agent starts with an environment of its own are not protected; a re-run "
    "makes them again. Pass it the agent's environment"
)
harmless = Harmless("a child process may not be protected")


def description_of(run: runs.Run, arguments: object, *, waits: bool = True, directory: Any = None) -> str:
    trust = "doubtful" if background.is_in_doubt() else "own" if waits else "background"
    values = commands.values_in(run, arguments, directory)
    if run.drawn is not None and (values or not runs.IS_COMMAND):  # the child's calls may depend on them
        run.drawn.flush()
    return f"{run.token}.{int(run.rerun)}.{trust}.{keys.next_scope(run)}.{values}"


def _added(env: Any, arguments: object, *, serves: bool, waits: bool, directory: Any = None) -> dict[str, str]:
    """Returns the variables to add for a child. If the agent has removed the proxy, there are none."""
    run = runs.current()
    if env.get("DHP_PROXY") != variables.HOOK["DHP_PROXY"]:
        if run is not None and not runs.IS_COMMAND and "DHP_STDIO_RELAY" not in env and not _RECORDS_COMMANDS:
            log_once(_OWN_ENVIRONMENT)
        return {}
    token = run.token if run is not None else runs.starter.get() or ""
    function = token.removesuffix("?") if token.startswith("fn") else ""
    added: dict[str, str] = _hook_first(env) | children.network_variables(env, function)
    if run is None and "PYTHONHASHSEED" not in env and _is_python(arguments):  # a worker or a reloader
        added |= variables.hash_seed
    if run is None and not waits and _can_lead_shells(env):  # it may be an engine that serves all tasks
        import json

        added |= variables.shells | {
            "DHP_PROXY_RESTORE": json.dumps({name: env.get(name) for name in variables.shells})
        }
    if run is not None and runs.COMMAND not in env:
        added[runs.COMMAND] = os.urandom(8).hex()
    if run is not None and not serves and runs.VARIABLE not in env:
        added[runs.VARIABLE] = description_of(run, arguments, waits=waits, directory=directory)
    if not serves and runs.foreign_token() and (request := runs.work.get().request).is_open:
        added |= request.lend({**env, **added})
    return added


def _can_lead_shells(env: Any) -> bool:
    """Whether a program has the user's own shell, for which the sidecar's variables stand."""
    ours = variables.shells
    is_same = all(env.get(each) == ours.get(f"DHP_USERS_SHELL_{each}") for each in {"SHELL", "BASH_ENV"} & {*ours})
    is_free = "DHP_STDIO_RELAY" not in env and runs.COMMAND not in env
    return bool(ours) and is_same and is_free and commands.token()[:2] in ("", "fr")


def _is_python(arguments: Any) -> bool:
    """Whether a command is Python, or a script of this virtual environment."""
    while type(arguments) in (list, tuple) and arguments:
        arguments = arguments[0]
    directory, name = os.path.split(arguments if type(arguments) is str else "")
    return name.startswith("python") or (sys.prefix != sys.base_prefix and directory == f"{sys.prefix}/bin")


def environment_of(
    original: Any, arguments: object, *, serves: bool, waits: bool = False, directory: Any = None
) -> Any:
    """Returns a child's environment, or None if it can inherit this process's."""
    with harmless:
        if (
            original is None
            and not runs.is_followed()
            and not _hook_first(os.environ)
            and (waits or not _can_lead_shells(os.environ))
            and not (variables.hash_seed and _is_python(arguments))
        ):
            return None
        env = variables.inherited() if original is None else original
        if type(next(iter(env), "")) is bytes:
            env = {os.fsdecode(name): os.fsdecode(value) for name, value in env.items()}
        if added := _added(env, arguments, serves=serves, waits=waits, directory=directory):
            return {**env, **added}
    return original


def _hook_first(env: Any) -> dict[str, str]:
    """Launchers such as ``opentelemetry-instrument`` put a ``sitecustomize`` first that runs no other."""
    paths = os.fsdecode(env["PYTHONPATH"]).split(os.pathsep) if env.get("PYTHONPATH") else []
    if paths[:1] == [_DIRECTORY]:
        return {}
    return {"PYTHONPATH": os.pathsep.join([_DIRECTORY, *(each for each in paths if each != _DIRECTORY)])}


def options_of(function: Function, command: Any, options: dict[str, Any], *, serves: bool) -> dict[str, Any]:
    """Reports that an event loop starts a program, and returns the options with the child's environment."""
    with harmless:
        if runs.current() is not None:
            changes.note_program(command[0] if command and function.__name__.endswith("exec") else "sh")
    env = environment_of(options.get("env"), command, serves=serves, directory=options.get("cwd"))
    return options if env is None else {**options, "env": env}


# Each of these returns the function of ``os`` to call in place of one that starts a program, and its arguments.


def prepare_execv(original: Function, /, *args: Any) -> Call:
    """For ``os.execv``."""
    env = environment_of(None, args[1:], serves=False, waits=runs.current() is None)  # it starts no engine
    if len(args) == 2 and (line := _stand_in(system.abspath(args[0]), args[1], env)):
        args = (line[0], line)
    return (original, args) if env is None or len(args) != 2 else (_execv_with, (original, env, *args))


def _execv_with(execv: Function, env: Any, program: Any, arguments: Any) -> None:
    try:
        os.execve(program, arguments, env)  # noqa: S606
    except Refused:
        raise
    except (OSError, TypeError, ValueError):
        pass
    execv(program, arguments)  # it fails too, with its own text


def prepare_execve(original: Function, /, *args: Any, **options: Any) -> Call:
    """For ``os.execve`` and ``os.posix_spawn``. If ``subprocess`` calls them, it has chosen the child's run."""
    if len(args) != 3 or not hasattr(args[2], "get"):
        return original, args
    is_chosen = caller().f_globals.get("__name__") == "subprocess"
    env = environment_of(args[2], args[1], serves=is_chosen)
    program = args[0] if original.__name__.endswith("p") or isinstance(args[0], int) else system.abspath(args[0])
    line = None if is_chosen or options or isinstance(program, int) else _stand_in(program, args[1], env)
    return original, (*((line[0], line) if line else args[:2]), env)


prepare_posix_spawn = prepare_posix_spawnp = prepare_execve


def _stand_in(program: Any, arguments: Any, env: Any) -> list[str] | None:
    is_valid = isinstance(arguments, (list, tuple)) and arguments and arguments[0]  # or ``os`` refuses them
    return commands.through_stand_in(program, arguments, env) if _RECORDS_COMMANDS and is_valid else None


def prepare_system(original: Function, /, *args: Any, **_: Any) -> Call:
    """For ``os.system``."""
    if (runs.current() is not None or runs.foreign_token()) and len(args) == 1 and type(args[0]) is str:
        from shlex import join, quote

        added = _added(os.environ, args[0], serves=False, waits=True)
        if line := _stand_in("/bin/sh", ["sh", "-c", args[0]], {**os.environ, **added}):
            args = (f"exec {join(line)}",)
        if names := [
            name for name, value in added.items() if variables.native.get(name, os.environ.get(name)) != value
        ]:
            return original, (f"export {' '.join(f'{each}={quote(added[each])}' for each in names)}; {args[0]}",)
    return original, args


class _Job:
    """A function that works for a run in a pool's process."""

    def __init__(self, function: Function, description: str) -> None:
        self._function, self._description = function, description

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        run, starts = None, ()
        with harmless:
            job = keys.digest(keys.stable(args))  # a map sends one job with many arguments
            run, starts = runs.described(self._description)
            run.scope = "_".join(each + job for each in run.scope.split("_"))
            if not runs.IS_COMMAND:
                changes.watch()
        with runs.using(run, starts):
            return self._function(*args, **kwargs)


def portable(function: Function, arguments: tuple[object, ...]) -> Function:
    """Returns a function that can be pickled together with the current run."""
    if (run := runs.current()) is not None:
        run.has_other_processes = True
    if (
        run is None
        or os.environ.get("DHP_PROXY") != variables.HOOK["DHP_PROXY"]
        or _DIRECTORY not in os.environ.get("PYTHONPATH", "")
    ):
        return function  # a new process could not unpickle the job
    with harmless:
        return _Job(function, description_of(run, arguments))
    return function
