"""Tells the sidecar when a coding agent that this process has started is killed by another process.

``sidecar.recorder.proxy.commands.coding_agents`` describes the files that name such children.
"""

from __future__ import annotations

import os
import posix

from .. import proxy, runs, system, variables

SIGNALLED_MAX = 4096
_DIRECTORY = f"{variables.HOOK['DHP_COMMANDS']}/parts"
_EXITING = 0x4  # PF_EXITING
_PARENT, _FLAGS = 1, 6
"""Positions in ``/proc/PID/stat`` after the name."""

_signalled: set[int] = set()
"""The sidecar may make a child's file only after the signal."""


def before_signal(target: int) -> None:
    """Notes that this process is about to signal a process, or with a negative number a group."""
    if len(_signalled) > SIGNALLED_MAX:
        _signalled.clear()
    if runs.IS_COMMAND and abs(target) in (0, 1, os.getpid(), os.getpgrp()):  # it may pass on its own death
        return
    if target in (0, -1, -os.getpgrp()):
        children = [*map(int, posix.listdir(_DIRECTORY))] if system.isdir(_DIRECTORY) else []
    else:
        children = [_child_above(abs(target))]
    for pid in children:
        if not _field(pid, _FLAGS) & _EXITING:  # otherwise the signal comes too late to be the cause
            _signalled.add(pid)
            try:
                with runs.using(None), runs.inside_store():  # it is no change to a task's files
                    posix.unlink(f"{_DIRECTORY}/{pid}")
            except OSError:
                pass


def after_wait(pid: int, status: int) -> None:
    """Reports a child's end by a signal, and waits until the sidecar has given its run up."""
    if pid in _signalled:
        _signalled.discard(pid)
    elif (status < 0 or status > 128) and system.exists(f"{_DIRECTORY}/{pid}"):
        try:  # noqa: SIM105
            proxy.fetch(f"/.dhp/ended?pid={pid}&status={status}")
        except OSError:  # the sidecar is gone, and the agent ends with it
            pass


def _child_above(pid: int) -> int:
    """Returns this process's child from which a process descends, or else that process."""
    child = pid
    while (parent := _field(child, _PARENT)) > 1:
        if parent == os.getpid():
            return child
        child = parent
    return pid


def _field(pid: int, position: int) -> int:
    try:
        return int(system.read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[position])
    except (OSError, IndexError):  # the process has ended
        return 0
