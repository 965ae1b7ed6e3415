"""Finds the processes above a stand-in, any of which may end meanwhile."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import NamedTuple

import psutil

from sidecar.recording.journal import CallRefused

_TRIES = 100
"""A try fails only if an ancestor has ended, and the system then gives its children another parent."""


class Ancestry(NamedTuple):
    """Where a stand-in is in the tree of processes.

    Attributes:
        pids: its ancestors below the keeper, nearest first. There are none if its id is that of a sandbox.
        parent: its parent's arguments.
    """

    pids: list[int]
    parent: list[str]


def ancestry_of(pid: int, argument: str) -> Ancestry:
    """Returns the ancestry of a stand-in, which is known by one of its arguments. It blocks.

    Raises:
        CallRefused: the system hides an ancestor, so the program may be a command that nobody would record.
    """
    try:
        is_stand_in = argument in psutil.Process(pid).cmdline()
    except psutil.Error:
        is_stand_in = False
    if not is_stand_in:
        return Ancestry([], [])
    for _ in range(_TRIES):
        with suppress(psutil.Error):
            return _walk(pid)
    raise CallRefused("unknown_origin", "the process that has started it cannot be found")


def _walk(pid: int) -> Ancestry:
    found = list[int]()
    while (pid := psutil.Process(pid).ppid()) not in (0, 1, os.getpid()):
        found.append(pid)
    return Ancestry(found[:-1] or found, psutil.Process(found[0]).cmdline() if found else [])
