"""The keeper: the agent's parent. It starts and reaps the agent's processes, and inspects them for the sidecar.

The sidecar's frames (``sidecar.host.agent_side.orders``) are pickled, each after its length. The keeper's are
lines of JSON, and begin with a ``process.Hello``.

Under ``run --``, the connection is the keeper's standard input. The kernel closes it when the sidecar ends for any
reason, and the keeper then kills the agent.

Only the keeper sees when the agent's last process ends, so it notes that time in the workspaces' state directory.
"""

from __future__ import annotations

import base64
import json
import os
import pickle
import select
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from sidecar import __version__
from sidecar.base.errors import SidecarError
from sidecar.base.system.lineage import LAUNCH, marked_as_agent
from sidecar.base.util import host
from sidecar.host.agent_side.tree import ProcessTree
from sidecar.host.workspace.pulse import recent_pulses
from sidecar.launch import terminal

EXIT_CANNOT_RUN, EXIT_NOT_FOUND = 126, 127  # as in a shell
CALLS_MAX = 32
_OF_THIS_THREAD = 0x20000000
"""``__WNOTHREAD``. The programs that a call starts are left to that call's thread."""


class Keeper:
    """Carries out a sidecar's orders."""

    signals: tuple[int, ...] = (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
    stdin: int | None = subprocess.DEVNULL
    gives_terminal = False

    def __init__(self) -> None:
        self._sidecar: socket.socket | None = None
        self._agent: subprocess.Popen[bytes] | None = None
        self._tree = ProcessTree("", os.getpid(), host.adopt_orphans())
        self._state, self._parent = "", os.getppid()
        self._threads, self._sending = ThreadPoolExecutor(CALLS_MAX), threading.Lock()
        self._woken, self._wake = socket.socketpair()
        self._wake.setblocking(False)
        signal.set_wakeup_fd(self._wake.fileno(), warn_on_full_buffer=False)
        # A service manager signals every process at once, and the sidecar must drain first. Unlike an ignored
        # signal, a handled one has its default action again in the agent.
        for number in self.signals:
            signal.signal(number, lambda *_: None)

    def serve(self, sidecar: socket.socket, **hello: object) -> None:
        """Serves a sidecar until it is gone."""
        self._sidecar = sidecar
        self._send(version=__version__, keeper=os.getpid(), adopts=self._tree.adopts, **hello)
        with suppress(ConnectionError):
            while True:
                if self.wait(None, sidecar):
                    data = _received(sidecar, int.from_bytes(_received(sidecar, 4)))
                    order, members = pickle.loads(data)  # noqa: S301 - the sidecar also gives the command
                    getattr(self, f"_on_{order}")(**members)
        with self._sending:
            self._sidecar = None
            sidecar.close()

    def wait(self, limit_s: float | None, *sockets: socket.socket) -> bool:
        """Waits for signals, which it handles, or for a socket. Returns whether that is readable."""
        readable, _, _ = select.select([self._woken, *sockets], [], [], limit_s)
        if self._woken not in readable:
            return bool(readable)
        for number in self._woken.recv(4096):
            self._signalled(number)
        self._reap()
        return False

    def kill(self) -> None:
        """Kills every process that is left."""
        self._tree.kill(self._after_kill)

    def _signalled(self, number: int) -> None:
        """Does nothing, because the sidecar has got the signal too."""

    def _on_start(
        self, command: list[str], env: dict[str, str], user: dict[str, Any], mark: str, state: str
    ) -> None:
        self._state, self._tree = state, self._tree._replace(mark=mark)
        try:
            with marked_as_agent(user.get("user", os.geteuid())):
                self._agent = subprocess.Popen(  # noqa: S603 - the operator's own command
                    command, env=env | {LAUNCH: mark}, stdin=self.stdin, close_fds=False, process_group=0, **user,
                    preexec_fn=self._prepare_child,  # noqa: PLW1509 - it takes no lock
                )  # fmt: skip
        except (OSError, ValueError) as error:
            status = EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_CANNOT_RUN
            self._send(status=status, error=getattr(error, "strerror", None) or str(error))
        else:
            self._send(pid=self._agent.pid)

    def _prepare_child(self) -> None:
        host.die_with_parent()
        if self.gives_terminal:
            terminal.take()

    def _on_call(self, number: int, work: bytes) -> None:
        self._threads.submit(self._answer, self._sidecar, number, work)

    def _answer(self, sidecar: socket.socket | None, number: int, work: bytes) -> None:
        try:
            self._send(sidecar, number=number, result=self._call(work))
        except OSError as error:
            path = None if error.filename is None else str(error.filename)
            self._send(sidecar, number=number, os_error=[error.errno, error.strerror or str(error), path])
        except SidecarError as error:
            self._send(sidecar, number=number, error=[error.code, error.message, error.hint])
        except Exception as error:  # noqa: BLE001 - the sidecar raises it
            self._send(sidecar, number=number, error=["", repr(error), ""])

    def _call(self, work: bytes) -> object:
        return pickle.loads(work)()  # noqa: S301 - as above

    def _after_kill(self, pause_s: float) -> None:
        for pulse in recent_pulses(self._state, self._parent):
            pulse.beat()
            pulse.end()
        time.sleep(pause_s)
        self._reap()

    def _reap(self) -> None:
        for pulse in (pulses := recent_pulses(self._state, self._parent)):
            pulse.beat()
        try:
            while (ended := self._next_end())[0]:
                pid, wait_status = ended
                if self._agent is not None and pid == self._agent.pid:
                    status = self._agent.returncode = os.waitstatus_to_exitcode(wait_status)
                    self._agent = None
                    self._ended(status)
        except ChildProcessError:
            for pulse in pulses:
                pulse.end()

    def _next_end(self) -> tuple[int, int]:
        if self._tree.adopts:
            return os.waitpid(-1, os.WNOHANG | _OF_THIS_THREAD)
        if self._agent is None:
            raise ChildProcessError
        return os.waitpid(self._agent.pid, os.WNOHANG)

    def _ended(self, status: int) -> None:
        self._send(status=status)

    def _send(self, to: socket.socket | None = None, /, **message: object) -> None:
        line = json.dumps(message, default=_as_json).encode() + b"\n"
        with self._sending, suppress(OSError):  # the sidecar is gone, which the next read reports
            if sidecar := to or self._sidecar:
                sidecar.sendall(line)


def _as_json(value: Any) -> object:
    return base64.b64encode(value).decode() if isinstance(value, bytes) else [*value]


def _received(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (more := connection.recv(size - len(data))):
            raise ConnectionResetError
        data += more
    return bytes(data)


if __name__ == "__main__":
    keeper = Keeper()
    try:
        keeper.serve(socket.socket(fileno=0))
    finally:
        keeper.kill()
    os._exit(0)  # a call may still be at work
