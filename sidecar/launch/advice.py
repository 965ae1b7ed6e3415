"""Tells the user at the start what an agent without the hook needs. The process that serves the card decides."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

import psutil

from sidecar import hook
from sidecar.agent_side.tree import ProcessTree

_PYTHON, _NODE = re.compile(r"python|pypy", re.IGNORECASE), re.compile(r"node(js)?[\d.-]*\Z")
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


def start_advice(tree: ProcessTree, port: int) -> list[str]:
    """Returns the lines for the agent that listens on a port. It blocks."""
    processes = tree.members()
    servers = [each for each in processes if _listens(each, port)] or processes
    lines = [CONCURRENCY, LOOPBACK]
    for process in servers:
        with suppress(psutil.Error, OSError):
            program, env = Path(process.exe()).name, process.environ()
            if has_hook(program, process.cmdline(), env) or _embeds_python(process):
                return []
            if program == "java" and env.get("DHP_JVM_OPTION", "\0") not in env.get("JAVA_TOOL_OPTIONS", ""):
                lines = [JVM, CONCURRENCY]
    return lines


def has_hook(program: str, arguments: list[str], env: Mapping[str, str]) -> bool:
    """Returns whether a process has the hook. One that sets its title may have overwritten its variables."""
    if _PYTHON.match(program):
        options = takewhile(lambda each: each.startswith("-") and each not in ("-c", "-m"), arguments[1:])
        if any(map(_IGNORES_HOOK.match, options)):
            return False
    variable = "PYTHONPATH" if _PYTHON.match(program) else "NODE_OPTIONS" if _NODE.match(program) else ""
    is_overwritten = "PATH" not in env or "DHP_PROXY" not in env
    return bool(variable) and (is_overwritten or hook.environment({})[variable] in env.get(variable, ""))


def _listens(process: psutil.Process, port: int) -> bool:
    with suppress(psutil.Error):
        sockets = process.net_connections("tcp")
        return any((each.laddr.port, each.status) == (port, psutil.CONN_LISTEN) for each in sockets)
    return False


def _embeds_python(process: psutil.Process) -> bool:
    """Whether another program, such as uWSGI, runs Python."""
    is_python = _PYTHON.match(Path(process.exe()).name)
    return not is_python and b"/libpython" in Path(f"/proc/{process.pid}/maps").read_bytes()
