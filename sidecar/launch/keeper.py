"""The keeper: the parent of a launched agent, which ends all of the agent's processes when the sidecar is gone.

Its standard input is a socket to the sidecar, with one JSON object per line. The sidecar sends ``command``,
``env``, ``user``, ``mark`` and ``state`` to start the agent. The keeper answers with ``pid`` and ``adopts``, and
later with ``status``; or at once with ``status`` and ``error``. The kernel closes the socket however the
sidecar ends.

Only the keeper sees when the agent's last process ends, so it notes that time in the workspaces' ``state``.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import time
from contextlib import suppress
from typing import Any

from sidecar.launch.tree import MARK, ProcessTree
from sidecar.util import host
from sidecar.util.lineage import marked_as_agent
from sidecar.workspace.pulse import recent_pulses

EXIT_CANNOT_RUN, EXIT_NOT_FOUND = 126, 127  # as in a shell


class Keeper:
    """Starts the agent on request, and reaps its processes."""

    def __init__(self, sidecar: socket.socket) -> None:
        self._sidecar = sidecar
        self._adopts = host.adopt_orphans()
        self._agent: subprocess.Popen[bytes] | None = None
        self._tree: ProcessTree | None = None
        self._state, self._parent = "", os.getppid()

    def run(self) -> None:
        """Serves the sidecar until it is gone, and then kills every process that is left."""
        woken, wake = socket.socketpair()
        wake.setblocking(False)
        signal.set_wakeup_fd(wake.fileno())
        # A service manager signals every process at once, and the sidecar must drain first. Unlike an ignored
        # signal, a handled one has its default action again in the agent.
        for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
            signal.signal(number, lambda *_: None)
        requests = self._sidecar.makefile("rb")  # one request at a time, so none hides in the buffer
        try:
            with suppress(OSError):
                while True:
                    readable, _, _ = select.select([self._sidecar, woken], [], [])
                    if woken in readable:
                        woken.recv(4096)
                        self._reap()
                    elif (line := requests.readline()).endswith(b"\n"):
                        self._start(**json.loads(line))
                    else:
                        return
        finally:
            if self._tree is not None:
                self._tree.kill(relays=True, pause=self._killed)

    def _start(self, command: list[str], env: dict[str, str], user: dict[str, Any], mark: str, state: str) -> None:
        self._state = state
        self._tree = ProcessTree(mark, os.getpid(), adopts=self._adopts)
        try:
            with marked_as_agent(user.get("user", os.geteuid())):
                self._agent = subprocess.Popen(  # noqa: S603 - the operator's own command
                    command, env=env | {MARK: mark}, stdin=subprocess.DEVNULL, process_group=0, **user,
                    preexec_fn=host.die_with_parent,  # noqa: PLW1509 - no threads here
                )  # fmt: skip
        except (OSError, ValueError) as error:
            status = EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_CANNOT_RUN
            self._send(status=status, error=getattr(error, "strerror", None) or str(error))
        else:
            self._send(pid=self._agent.pid, adopts=self._adopts)

    def _killed(self, pause_s: float) -> None:
        for pulse in recent_pulses(self._state, self._parent):
            pulse.beat()
            pulse.end()
        time.sleep(pause_s)
        self._reap()

    def _reap(self) -> None:
        for pulse in (pulses := recent_pulses(self._state, self._parent)):
            pulse.beat()
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if self._agent is not None and ended[0] == self._agent.pid:
                    self._agent.returncode = os.waitstatus_to_exitcode(ended[1])
                    self._send(status=self._agent.returncode)
                    self._agent = None
        except ChildProcessError:
            for pulse in pulses:
                pulse.end()

    def _send(self, **message: Any) -> None:
        with suppress(OSError):  # the sidecar is gone, which the next read reports
            self._sidecar.sendall(json.dumps(message).encode() + b"\n")


if __name__ == "__main__":
    Keeper(socket.socket(fileno=0)).run()
