"""Starts a program through the stand-in, which has the sidecar record it as a command."""

from __future__ import annotations

import os
import posix
from contextlib import suppress

from .. import runs, system, variables
from ..lazy import TYPE_CHECKING, Any, Lazy

if TYPE_CHECKING:
    from .. import proxy
    from ..drawn import fresh
    from ..uses import changes
    from ..work import background
else:
    background = Lazy("work.background")
    changes = Lazy("uses.changes")
    fresh = Lazy("drawn.fresh")
    proxy = Lazy("proxy")

_DIRECTORY, _CHILD = variables.HOOK["DHP_COMMANDS"], variables.HOOK["DHP_HOOK_CHILD"]
_STAND_IN = system.abspath(f"{__file__}/../../../../commands/__main__.py")
_SHELLS = ("sh", "bash", "dash", "zsh", "ksh")
_ELF, _MACH_O, _MACHINE = b"\x7fELF", (b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe"), slice(18, 20)
_INTERPRETERS_MAX, _WORD_BYTES_MAX = 4, (128 << 10) - 1
"""Linux's limits."""
_NO_STEPS = ("fn", "fr")
"""These begin the tokens of a recorded function and of a foreign request."""
_TRACING = ("_DD_", "SUBPROCESS_SENTRY_", "SUBPROCESS_BAGGAGE", "SUBPROCESS_TRACE")
"""ddtrace and Sentry give each child the ids of this process or its trace."""
_VARYING = ("DHP_", "TRACE", "OTEL_", "BAGGAGE", "SENTRY_", "PYTHONPATH", *_TRACING)


def token() -> str:
    """Returns the value of ``DHP-Run`` for a program that is being started now, or ""."""
    if (run := runs.current()) is not None:
        return background.token_of(run)
    return runs.starter.get() or runs.before_fork[0] or runs.foreign_token()


def report_draws() -> None:
    """Sends the run's drawn values to the sidecar, because a command may depend on them."""
    if _DIRECTORY and not _CHILD and (run := runs.current()) is not None and run.drawn is not None:
        run.drawn.flush()


def note_unrecorded(program: Any) -> None:
    """Tells the sidecar that a run starts a program which cannot be recorded."""
    if not _CHILD and (run := token()) and not run.startswith(_NO_STEPS):
        proxy.notify("unrecorded", "program", os.path.basename(os.fsdecode(program)), run)


def values_in(run: runs.Run, arguments: object, directory: Any) -> str:
    """Returns ``DHP-Fresh`` for a child's arguments and its directory, which may be named by an id."""
    text = repr(_simple((directory,))) + repr(_simple(arguments))
    with suppress(OSError):
        text += posix.getcwd()
    return fresh.header(run, "", text.encode(errors="replace"), is_call=False)


def _simple(value: Any, depth: int = 2) -> object:
    """Returns the plain values in a child's arguments. It runs none of the agent's code."""
    if depth and type(value) in (list, tuple):
        return [_simple(each, depth - 1) for each in value[:1000]]
    is_plain = type(value) in (str, bytes, int, float) or type(value).__module__.startswith(("uuid", "pathlib"))
    return value if is_plain else None


def through_stand_in(program: Any, arguments: Any, env: Any, directory: Any = None) -> list[str] | None:
    """Returns the command line of a program's stand-in, or None if the program is started as it is.

    So is one that cannot be executed: the agent must get that error from its library.

    Args:
        program: a path, or a name to look up.
        arguments: with its name first.
        env: its variables, or None if it inherits them.
        directory: its working directory, or None.
    """
    if not _DIRECTORY or (run := token()).startswith(_NO_STEPS) or (_CHILD and not system.exists(_CHILD)):
        return None
    words = [*map(os.fsdecode, arguments)]
    own = variables.inherited() if env is None else {os.fsdecode(n): os.fsdecode(v) for n, v in env.items()}
    path = _found(os.fsdecode(program), own, directory := os.fsdecode(directory or "."))
    if not (path and words) or path.startswith(_DIRECTORY) or "DHP_STDIO_RELAY" in own:
        return None
    head, shell = _head(path, directory), _head("/bin/sh", "/")
    is_linux = shell.startswith(_ELF)
    if not head.startswith(_ELF if is_linux else _MACH_O):
        return None
    is_unusual = head[_MACHINE] != shell[_MACHINE] or max(map(len, map(os.fsencode, words))) > _WORD_BYTES_MAX
    if not words[0] or (is_linux and is_unusual):  # the stand-in could fail in another way than the program
        note_unrecorded(path)
        return None
    if not (run or _CHILD or os.path.basename(path) in _SHELLS):  # the sidecar knows only whose a script is
        if runs.has_served():
            changes.note_program(path)
        return None
    if runs.current() is not None and not _CHILD and changes.note_program(path):
        return None
    import json

    values = own.get(runs.VARIABLE, "").rpartition(".")[2]
    starter = runs.current() or next((each for each in runs.known() if each.token == run.removesuffix("?")), None)
    if runs.VARIABLE not in own and starter is not None:  # the program may get other work later
        values = values_in(starter, words, directory)
    about = json.dumps({"token": run, "fresh": values, "changed": _changed(own)})
    changes.note_outputs(words)
    report_draws()
    return [variables.HOOK["DHP_RELAY_PYTHON"], "-I", "-S", _STAND_IN, _DIRECTORY, about, path, *words]


def _found(program: str, env: dict[str, str], directory: str) -> str:
    for each in [""] if "/" in program else env.get("PATH", os.defpath).split(os.pathsep):
        path = os.path.join(directory, each, program)
        if system.isfile(path) and posix.access(path, os.X_OK):
            return os.path.join(each, program)
    return ""


def _head(program: str, directory: str, depth: int = 0) -> bytes:
    """Returns the first bytes of a program, or of a script's interpreter. Without one, there are none."""
    path = os.path.join(directory, program)
    if depth > _INTERPRETERS_MAX or not (system.isfile(path) and posix.access(path, os.X_OK | os.R_OK)):
        return b""
    head = system.read(path, 256)
    name = head[2:].partition(b"\n")[0].replace(b"\t", b" ").strip(b" ").partition(b" ")[0]
    return _head(os.fsdecode(name), directory, depth + 1) if head.startswith(b"#!") else head


def _changed(env: dict[str, str]) -> str:
    """Returns a digest of the variables that the agent has set for one program."""
    ours = (*_VARYING, *variables.at_start)
    own = sorted(
        (name, value)
        for name, value in env.items()
        # A copy of the environment from before the first task still has the injector.
        if os.environ.get(name) != value and not name.startswith(ours) and not value.endswith(variables.INJECTOR)
    )
    if not own:
        return ""
    from hashlib import sha256

    return sha256(ascii(own).encode()).hexdigest()
