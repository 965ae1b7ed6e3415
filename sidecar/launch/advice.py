"""Tells the user at the start what an agent without the hook needs. The process that serves the card decides."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

from sidecar import hook
from sidecar.base.system.processes import Process, ProcessError, read_proc
from sidecar.base.system.sockets import listening_at
from sidecar.hook.commands.processes import HAS_PROC
from sidecar.host.agent_side.tree import ProcessTree

_PYTHON, _NODE = re.compile(r"python|pypy", re.IGNORECASE), re.compile(r"node(js)?[\d.-]*\Z")
_OLD_PYTHON = re.compile(r"python(2|3\.[0-8](?!\d))")
_IGNORES_HOOK = re.compile(r"-[bBdiOPqRsuv]*[EIS]")

CONCURRENCY = (
    "this agent has no hook: to run tasks concurrently, it must copy each request's traceparent header to its "
    "calls; otherwise give --max-running 1"
)
LOOPBACK = (
    "Go never sends calls to localhost through a proxy: give such a server --record NAME=URL, and call it at"
    " $DHP_RECORD_<NAME>_URL"
)
JVM = (
    "this JVM's calls are not recorded: it needs the module java.instrument, and the sidecar's JAVA_TOOL_OPTIONS,"
    " which a script must not replace and a Python or Node program does not pass on"
)
SETCAP = (
    "a program with setcap or setuid hides its sockets and its calls; remove that, and for a port below 1024 set "
    "the sysctl net.ipv4.ip_unprivileged_port_start=0"
)
FROZEN = "it is a frozen Python, which ignores PYTHONPATH; run its source with python"
GENERAL = (CONCURRENCY, LOOPBACK)
"""The lines for any agent in another language. All others name a fault."""
_KEPT = {"PYTHONPATH": '"$PYTHONPATH:/app"', "NODE_OPTIONS": '"$NODE_OPTIONS --max-old-space-size=2048"'}


def start_advice(tree: ProcessTree, port: int) -> list[str]:
    """Returns the lines for the agent that listens on a port. It blocks."""
    processes = tree.members()
    servers = [*listening_at(processes, port)]
    if not servers and (hidden := tree.hidden()):
        return [f"{hidden}; {SETCAP}"]
    lines = [*GENERAL]
    for process in servers or processes:
        with suppress(ProcessError, OSError):
            program, env = Path(process.exe()).name, process.environ()
            if (cause := _cause_in(process, program, env)) == "":
                return []
            if cause:
                lines = [f"the hook is not loaded into {program!r}, so a kill may repeat its calls: {cause}"]
                lines.append(CONCURRENCY)
            elif program == "java" and env.get("DHP_JVM_OPTION", "\0") not in env.get("JAVA_TOOL_OPTIONS", ""):
                lines = [JVM, CONCURRENCY]
    return lines


def _cause_in(process: Process, program: str, env: Mapping[str, str]) -> str | None:
    """Like ``why_unhooked``. Another program may run Python too, as uWSGI does."""
    mapped = read_proc(process.pid, "maps").decode(errors="replace") if HAS_PROC else ""
    is_injected, arguments = "/dhp-inject.so" in mapped, process.cmdline()
    library = re.search(r"(/.*)/libpython", mapped)
    if _PYTHON.match(program) or not (library or ".cpython-" in mapped):
        return why_unhooked(program, arguments, env, is_injected=is_injected)
    if library:  # an installed Python has its standard library nearby
        is_installed = any(
            any(each.glob("python3*/os.py")) for each in (Path(library[1]), Path(library[1]).parent)
        )
    else:
        is_installed = bool(re.search(r"/(lib-dynload|site-packages|dist-packages)/", mapped))
    if not is_installed:
        return FROZEN
    return why_unhooked("python", arguments[:1], env, is_injected=is_injected)


def why_unhooked(program: str, arguments: list[str], env: Mapping[str, str], *, is_injected: bool) -> str | None:
    """Returns why a process lacks the hook and how to fix that, "" if it has it, or None if its language has none.

    ``env`` is that of its start. It ``is_injected`` if ``inject.c`` has added the hook since.
    """
    variable = "PYTHONPATH" if _PYTHON.match(program) else "NODE_OPTIONS" if _NODE.match(program) else ""
    if not variable:
        return None
    if _OLD_PYTHON.match(program):
        return "it needs Python 3.9 or newer"
    options = takewhile(lambda each: each.startswith("-") and each not in ("-c", "-m"), arguments[1:])
    if variable == "PYTHONPATH" and (option := next(filter(_IGNORES_HOOK.match, options), "")):
        return f"the option {option} makes Python skip it; remove that option"
    if "DHP_PROXY" not in env:
        is_overwritten = len([*filter(None, arguments)]) <= 1 or not all(arguments)  # by a process's own title
        return "" if is_overwritten else "its variables were cleared, as by env -i, sudo or su -; pass them on"
    return "" if is_injected else _why_not_loaded_by(variable, env.get(variable, ""))


def _why_not_loaded_by(variable: str, value: str) -> str:
    ours = hook.environment({})[variable]
    if ours not in value:
        return f"a script has replaced {variable}; add to it instead, as in {variable}={_KEPT[variable]}"
    earlier = value.partition(ours)[0].split(os.pathsep) if variable == "PYTHONPATH" else []
    if hiding := next((each for each in earlier if each and Path(each, "sitecustomize.py").exists()), ""):
        return f"the sitecustomize.py in {hiding} hides it; put that directory last in PYTHONPATH"
    return ""
