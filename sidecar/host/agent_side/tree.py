"""Finds, inspects and ends the processes of an agent that has a keeper.

On Linux the keeper adopts orphans, so its descendants are all of them. Elsewhere, and once the keeper is dead, a
process that has lost its parent is recognized by a variable in its environment.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from sidecar.base.system.lineage import LAUNCH
from sidecar.base.system.processes import (
    Family,
    NoSuchProcess,
    Process,
    ProcessError,
    all_processes,
    descendants,
    read_link,
    variable_of,
    with_descendants,
)
from sidecar.base.system.sockets import TcpState, tcp_sockets

RELAY = "DHP_STDIO_RELAY"
"""Set to 1 in the relay of an MCP server, which must outlive a dead agent so that a re-run finds the server."""

KILL_WITHIN_S = 10.0
"""A process in uninterruptible sleep may outlast SIGKILL for any time."""
KILL_POLL_S = 0.002
_family_of = cache(Family)


class ProcessTree(NamedTuple):
    """The processes of one keeper. All methods block.

    Attributes:
        mark: the beginning of ``LAUNCH``'s value in their environment.
        keeper: the process id of their keeper, if it is alive.
        adopts: the keeper adopts orphans.
    """

    mark: str = ""
    keeper: int = 0
    adopts: bool = False

    def members(self, *, relays: bool = False) -> set[Process]:
        """Returns the processes, without the keeper. Relays and their descendants count only with ``relays``."""
        if self.keeper == os.getpid():  # the keeper's own programs stay in its group
            found = {each for each in _family_of(self.keeper).members() if _group_of(each) != os.getpgrp()}
        else:
            found = descendants([Process(self.keeper)] if self.keeper else [])
        if self.mark and not self.adopts:
            marked = {each for each in all_processes() if variable_of(each, LAUNCH).startswith(self.mark)}
            found |= marked | descendants(marked - found)
        if not relays and (spared := {each for each in found if variable_of(each, RELAY) == "1"}):
            found -= with_descendants(spared)
        return found

    def listeners(self) -> set[tuple[str, int]]:
        """Returns the addresses of the TCP sockets on which the agent listens."""
        return {(each.local.host, each.local.port) for _, each in tcp_sockets(self.members(), [TcpState.LISTEN])}

    def hidden(self) -> str:
        """Returns why the sockets of one of the processes cannot be listed, or ""."""
        for process in self.members():
            try:
                read_link(process.pid, "exe")
            except PermissionError as error:
                with suppress(ProcessError):
                    return f"the keeper may not inspect {process.name()!r}: {error.strerror}"
            except OSError:
                continue
        return ""

    def terminate(self) -> None:
        """Sends SIGTERM to every process of the agent, because shells and npm do not always pass it on."""
        for process in self.members():
            with suppress(OSError):
                send_signal(process.pid, signal.SIGTERM)

    def is_empty(self) -> bool:
        """Returns whether only relays are left."""
        return not self.members()

    def kill_once(self, spared: Collection[int] = (), *, relays: bool) -> tuple[list[int], list[int]]:
        """Sends SIGKILL to the processes, and returns the ids of those that got it and of those that cannot.

        Args:
            spared: the processes that stay, with their descendants.
            relays: also kill the relays and their descendants.
        """
        found, killed, denied = self.members(relays=relays), [], []
        kept = {each for each in found if each.pid in spared}
        for process in found - with_descendants(kept):
            try:
                if process.is_running():
                    send_signal(process.pid, signal.SIGKILL)
                killed.append(process.pid)  # one that has ended may have started another first
            except PermissionError:
                denied.append(process.pid)
        return killed, denied

    def kill(self, pause: Callable[[float], None] = time.sleep) -> None:
        """Kills the processes and the relays, including any that they start meanwhile, until they are gone.

        Args:
            pause: waits for a number of seconds between two rounds.
        """
        deadline = time.monotonic() + KILL_WITHIN_S
        while self.kill_once(relays=True)[0] and time.monotonic() < deadline:
            pause(KILL_POLL_S)


def send_signal(pid: int, number: int) -> None:
    """Signals a process, unless it has ended. Root without ``CAP_KILL`` does so as that process's user.

    Raises:
        PermissionError: that is not allowed either.
    """
    with suppress(ProcessLookupError, NoSuchProcess):
        try:
            os.kill(pid, number)
        except PermissionError:
            if os.geteuid() or not _signal_as(Process(pid).uids().real, pid, number):
                raise


def _signal_as(uid: int, pid: int, number: int) -> bool:
    if not (child := os.fork()):
        try:
            os.setuid(uid)
            with suppress(ProcessLookupError):
                os.kill(pid, number)
            os._exit(0)
        finally:
            os._exit(1)
    return not os.waitpid(child, 0)[1]


def _group_of(process: Process) -> int | None:
    with suppress(OSError):
        return os.getpgid(process.pid)
    return None
