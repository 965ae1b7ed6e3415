"""The keeper that takes the place of an agent's command, and attaches to a separately run sidecar.

``exec --attach`` starts it, or in a container ``attach.so``. It holds a lock on the sidecar's directory, so there
is one at a time, and a new sidecar knows that it must wait for it. It adds these messages to those of ``keeper``:

| The sidecar | The keeper |
|---|---|
| ``memo``: what the next sidecar needs to go on with this process, or None | returns it in its next ``Hello`` |
| | ``stopping``: it has received a stop signal, and holds it back |
| ``terminate``, after the drain | passes that signal to the agent |
| ``exit``, with a status and a text | prints the text, and exits |
"""

from __future__ import annotations

import fcntl
import json
import os
import secrets
import shutil
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import psutil

from sidecar.agent_side.writers import own_output
from sidecar.hook.commands.processes import given_environment
from sidecar.launch.keeper import Keeper
from sidecar.util import host
from sidecar.util.files import opened
from sidecar.util.users import SIDECAR, User, missing_capabilities

SOCKET, LIBRARY = "keeper.sock", "attach.so"
POLL_S, REPORT_AFTER_S, LOCK_WAIT_S = 0.05, 2.0, 2.0
EXIT_USAGE = 2
_MODULE, _REQUEST, _PRELOAD = "sidecar.launch.attach", "DHP_ATTACH_REQUEST", "DHP_PRELOAD"
_STOPS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_FORWARDED = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH)


class AttachedKeeper(Keeper):
    """A keeper that outlives its sidecars, and ends when it is told to stop or its agent cannot start.

    Args:
        directory: the sidecar's.
        lock: that directory's locked descriptor.
        command, env: the agent's.
    """

    signals = (signal.SIGCHLD, *_STOPS, *_FORWARDED)

    def __init__(self, directory: Path, lock: int, command: Sequence[str], env: Mapping[str, str]) -> None:
        super().__init__()
        self._directory, self._address = directory, f"{host.socket_directory(directory, lock)}/{SOCKET}"
        self._command, self._env, self._id = command, env, secrets.token_hex(8)
        self._files = _own_directory()
        self._memo: object = None
        self._has_passed_signal = False
        self._stop_signal, self._has_served = 0, False
        self._restorer = self._killed_ns = 0
        is_root = sys.platform == "linux" and not os.geteuid()
        self._lacks_ptrace = is_root and "SYS_PTRACE" in missing_capabilities()
        self._user = SIDECAR
        if self._lacks_ptrace:  # a container's entrypoint may hand over to another user
            os.chmod(self._files, 0o1777)  # noqa: PTH101, S103
        if not os.isatty(0):
            self.stdin = None

    def run(self) -> NoReturn:
        """Serves one sidecar after another."""
        while True:
            self.serve(self._connect(), attachment=self._attachment())
            if self._stop_signal:
                if self._agent is None or not self._has_passed_signal:  # a second one may cut its shutdown short
                    self._on_terminate()
            elif self._agent is None or (self._memo is None and self._restorer):
                self.kill()  # a standby may be restoring the files that this run still writes
                self._killed_ns = time.time_ns()

    def _attachment(self) -> dict[str, object]:
        return {
            "id": self._id, "command": self._command, "env": self._env, "directory": str(Path.cwd()),
            "home": host.home(), "files": self._files, "shared": str(self._directory), "python": sys.executable,
            "network": host.network_id(), "mounts": host.mounts_id(), "uid": os.geteuid(),
            "pid": self._agent.pid if self._agent else 0, "memo": self._memo, "outputs": own_output(),
            "restorer": self._restorer, "killed_ns": self._killed_ns,
        }  # fmt: skip

    def _connect(self) -> socket.socket:
        report_at = time.monotonic() + REPORT_AFTER_S
        while True:
            connection = socket.socket(socket.AF_UNIX)
            if not self._stop_signal and not connection.connect_ex(self._address):
                return connection
            connection.close()
            if time.monotonic() > report_at:
                report_at = float("inf")
                _say(f"waiting for a sidecar that has --attach {self._directory}")
            self.wait(POLL_S)

    def _signalled(self, number: int) -> None:
        if number in _FORWARDED and self._agent is not None:
            os.kill(self._agent.pid, number)
        elif number in _STOPS:
            is_second, self._stop_signal = bool(self._stop_signal), number
            self._send(stopping=True)
            if is_second or self._sidecar is None or self._agent is None:
                self._on_terminate()

    def _on_memo(self, memo: object, restorer: int) -> None:
        """``restorer`` is the process id of a sidecar that has a workspace, or 0."""
        self._memo, self._has_served, self._restorer, self._killed_ns = memo, True, restorer, 0

    def _on_terminate(self) -> None:
        if self._agent is None:
            self._on_exit(0)
        self._has_passed_signal = True
        os.kill(self._agent.pid, self._stop_signal)

    def _on_exit(self, status: int, text: str = "") -> NoReturn:
        if text:
            _say(text)
        self._agent = None
        self.kill()
        shutil.rmtree(self._files, ignore_errors=True)
        if -status == self._stop_signal:
            status = 0
        os._exit(status if status >= 0 else 128 - status)

    def _ended(self, status: int) -> None:
        self._memo = None
        super()._ended(status)
        if self._sidecar is None:
            if self._stop_signal or not self._has_served:
                self._on_exit(status)
            self.kill()

    def _call(self, work: bytes) -> object:
        """Root in a container sees the sockets of another user's processes only with that user's ids."""
        if self._lacks_ptrace and not self._has_served:
            self._user = self._first_other_user()
        return self._user.call(super()._call, work)

    def _first_other_user(self) -> User:
        for process in sorted(self._tree.members(), key=lambda each: each.pid):
            with suppress(psutil.Error):
                if uid := process.uids().real:
                    return User(uid, process.gids().real)
        return SIDECAR


def become_keeper(directory: Path, command: Sequence[str], env: Mapping[str, str]) -> None:
    """Replaces this process with a command's keeper. Returns only if another keeper is attached there.

    The command is not among the keeper's arguments, so that ``pkill -f`` finds only the agent.

    Raises:
        OSError: the directory cannot be opened.
    """
    if not directory.exists():
        _say(f"waiting for a sidecar that has --attach {directory}")
    while not directory.exists():
        time.sleep(POLL_S)
    lock, deadline = os.open(directory, os.O_RDONLY | os.O_DIRECTORY), time.monotonic() + LOCK_WAIT_S
    while not _try_lock(lock):  # a sidecar takes it briefly, to test it
        if time.monotonic() > deadline:
            return
        time.sleep(POLL_S)
    os.set_inheritable(lock, True)
    # The agent's own variables for the loader are not meant for this Python.
    hidden = {name: value for name, value in env.items() if name == "LD_PRELOAD"}
    request = json.dumps([str(directory), lock, command, hidden, sys.path])
    start = f"import json, os, sys; sys.path[:] = json.loads(os.environ[{_REQUEST!r}])[-1]"
    own = {name: value for name, value in env.items() if name not in hidden} | {_REQUEST: request}
    os.execve(sys.executable, [sys.executable, "-I", "-c", f"{start}; import {_MODULE} as a; a.keep()"], own)  # noqa: S606


def keep() -> NoReturn:
    """Runs the keeper, in the Python that ``become_keeper`` has executed."""
    env = given_environment()
    directory, lock, command, hidden, _ = json.loads(env.pop(_REQUEST))
    os.set_inheritable(lock, False)
    AttachedKeeper(Path(directory), lock, command, env | hidden).run()


def has_keeper(directory: Path) -> bool:
    """Returns whether a keeper is attached at a directory, or waits there for a sidecar."""
    with suppress(FileNotFoundError), opened(directory, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        return not _try_lock(descriptor, fcntl.LOCK_SH)
    return False


def _try_lock(directory: int, kind: int = fcntl.LOCK_EX) -> bool:
    """Locks an open directory until it is closed. Returns False if another process has done so."""
    try:
        fcntl.flock(directory, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _own_directory() -> str:
    """Creates the directory for the agent's CAs and shells. With a read-only root, there may be no ``/tmp``."""
    for place in filter(None, map(os.environ.get, ("RUNTIME_DIRECTORY", "XDG_RUNTIME_DIR"))):
        with suppress(OSError):
            return tempfile.mkdtemp(prefix="dhp-sidecar-", dir=place)
    for place in ("/dev/shm", os.environ.get("TMPDIR") or "/tmp"):  # noqa: S108 - systems delete old files in /tmp
        with suppress(OSError):
            return tempfile.mkdtemp(prefix="dhp-sidecar-", dir=place)
    _say("the agent is not started, because neither /dev/shm nor /tmp is writable; mount a tmpfs at /tmp")
    sys.exit(EXIT_USAGE)


def _say(text: str) -> None:
    with suppress(OSError):
        os.write(2, f"dhp-sidecar: {text}\n".encode(errors="replace"))


def _is_started_by_server() -> bool:
    """Whether an agent that does not load the library, such as a Go binary, has started this program."""
    for parent in psutil.Process().parents():
        with suppress(psutil.Error):
            if any(each.status == psutil.CONN_LISTEN for each in parent.net_connections("tcp")):
                return True
    return False


def _after_preload(directory: str, *command: str) -> NoReturn:
    """The entry point for ``attach.c``, which has moved ``LD_PRELOAD`` to another variable."""
    env = given_environment()
    libraries = env.pop(_PRELOAD, "").replace(":", " ").split()
    if others := [each for each in libraries if Path(each).name != LIBRARY]:
        env["LD_PRELOAD"] = ":".join(others)
    is_ours = command[0] == sys.executable  # such as ``test``, which starts the agent itself
    if not (is_ours or _is_started_by_server()):
        become_keeper(Path(directory), command, env)
        _say(f"{command[0]!r} is not protected, because another program is attached to the sidecar")
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        signal.signal(number, signal.SIG_DFL)
    os.execvpe(command[0], command, env)  # noqa: S606 - the image's own command


if __name__ == "__main__":
    _after_preload(*sys.argv[1:])
