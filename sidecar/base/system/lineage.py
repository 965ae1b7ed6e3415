"""Tells an agent's processes from an operator's. It guards against mistakes: a process can shed its marks.

On Linux, the mark is the limit on file locks, which the kernel no longer enforces. Every descendant inherits it,
also one that loses its parent and its environment. A sidecar has the mark too, because its proxy connects for its
agent. Where the limit is missing, or ``sudo`` has reset it, the environments of the ancestors decide.
"""

from __future__ import annotations

import os
import re
import resource
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from sidecar.base.system.processes import Process, ProcessError, read_proc
from sidecar.base.util import host

LAUNCH = "DHP_LAUNCH"
KEEPER = "sidecar.launch.keeper"
_RLIMIT_LOCKS, _MARK = 10, 0xD4B
_LIMIT = re.compile(rb"^Max file locks +(\d+)", re.MULTILINE)
_marked: dict[int, int] = {}


@contextmanager
def marked_as_agent(uid: int) -> Iterator[None]:
    """Marks this process, and those that it starts meanwhile, as working for an agent that runs as this user."""
    with ExitStack() as undo:
        _marked[os.getpid()] = uid
        undo.callback(_marked.clear)
        if not host.PORTABLE:
            with suppress(OSError, ValueError, OverflowError):
                before = resource.getrlimit(_RLIMIT_LOCKS)
                resource.setrlimit(_RLIMIT_LOCKS, (_MARK << 32 | uid, before[1]))
                undo.callback(resource.setrlimit, _RLIMIT_LOCKS, before)
        yield


def agent_user(pid: int) -> int | None:
    """Returns the user of the agent that a process works for, or None if it is no agent's. It blocks.

    Raises:
        ProcessError: the process has ended.
    """
    if pid == os.getpid() and pid in _marked:
        return _marked[pid]
    process = Process(pid)
    with suppress(OSError):
        limit = None if host.PORTABLE else _LIMIT.search(read_proc(pid, "limits"))
        if limit and int(limit[1]) >> 32 == _MARK:
            return int(limit[1]) & 0xFFFF_FFFF
    line = [process]
    with suppress(ProcessError):
        line += process.parents()
    with suppress(ProcessError, OSError, ValueError):
        line.append(Process(os.getsid(pid) or pid))  # an orphan stays in the keeper's session
    is_agents, uid = any(map(_shows_launch, line)), int(process.uids().effective)  # the latter proves it lives
    return uid if is_agents else None


def _shows_launch(process: Process) -> bool:
    with suppress(ProcessError, OSError):
        return process.cmdline()[-2:] == ["-m", KEEPER] or LAUNCH in process.environ()
    return False
