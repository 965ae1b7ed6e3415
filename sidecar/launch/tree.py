"""Finds, inspects and ends the processes of a launched agent.

On Linux the keeper adopts orphans, so its descendants are all of them. Elsewhere, and once the keeper is dead, a
process that has lost its parent is recognized by a variable in its environment.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import psutil

from sidecar.util.lineage import LAUNCH

MARK = LAUNCH
RELAY = "DHP_STDIO_RELAY"
"""Set to 1 in the relay of an MCP server, which must outlive a dead agent so that a re-run finds the server."""

KILL_WITHIN_S = 10.0
"""A process in uninterruptible sleep may outlast SIGKILL for any time."""
KILL_POLL_S = 0.002


class ProcessTree:
    """The processes of one launch. All methods block.

    Args:
        mark: the beginning of ``MARK``'s value in their environment.
        keeper: the process id of their keeper, if it is alive.
        adopts: the keeper adopts orphans.
    """

    def __init__(self, mark: str, keeper: int | None = None, *, adopts: bool = False) -> None:
        self._mark, self._adopts = mark, adopts
        self._keeper: psutil.Process | None = None
        if keeper is not None:
            with suppress(psutil.Error):
                self._keeper = psutil.Process(keeper)

    def members(self, *, relays: bool = False) -> set[psutil.Process]:
        """Returns the processes, without the keeper. Relays and their descendants count only with ``relays``."""
        found = _descendants([self._keeper] if self._keeper else [])
        if not self._adopts:
            marked = {each for each in psutil.process_iter() if _variable(each, MARK).startswith(self._mark)}
            found |= marked | _descendants(marked - found)
        if not relays and (spared := {each for each in found if _variable(each, RELAY) == "1"}):
            found -= spared | _descendants(spared)
        return found

    def listeners(self) -> set[tuple[str, int]]:
        """Returns the addresses of the TCP sockets on which the agent listens."""
        found: set[tuple[str, int]] = set()
        for process in self.members():
            with suppress(psutil.Error):
                sockets = process.net_connections("tcp")
                found |= {
                    (each.laddr.ip, each.laddr.port) for each in sockets if each.status == psutil.CONN_LISTEN
                }
        return found

    def terminate(self) -> None:
        """Sends SIGTERM to every process of the agent, because shells and npm do not always pass it on."""
        for process in self.members():
            with suppress(psutil.Error):
                process.send_signal(signal.SIGTERM)

    def kill(
        self,
        *,
        relays: bool,
        pause: Callable[[float], None] = time.sleep,
        spared: Callable[[], Collection[int]] = set,
    ) -> list[int]:
        """Kills the processes, including any that they start meanwhile, and waits until they are gone.

        Args:
            relays: also kill the relays and their descendants.
            pause: waits for a number of seconds between two rounds.
            spared: returns the processes that stay, with their descendants.

        Returns:
            The ids of the processes that are left.
        """
        deadline, denied = time.monotonic() + KILL_WITHIN_S, set[psutil.Process]()

        def due() -> set[psutil.Process]:
            found, pids = self.members(relays=relays), spared()
            kept = {each for each in found if each.pid in pids}
            return found - kept - _descendants(kept) - denied

        while (left := due()) and time.monotonic() < deadline:
            for process in left:
                try:
                    process.kill()
                except psutil.AccessDenied:
                    denied.add(process)
                except psutil.NoSuchProcess:
                    pass
            pause(KILL_POLL_S)
        return sorted(each.pid for each in left | denied)


def _descendants(roots: Iterable[psutil.Process]) -> set[psutil.Process]:
    found: set[psutil.Process] = set()
    for root in roots:
        if root not in found:
            with suppress(psutil.Error):
                found.update(root.children(recursive=True))
    return found


def _variable(process: psutil.Process, name: str) -> str:
    try:
        return process.environ().get(name, "")
    except (psutil.Error, OSError):
        return ""
