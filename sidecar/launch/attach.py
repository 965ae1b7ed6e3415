"""The keeper that takes the place of an agent's command, and attaches to a separately run sidecar.

``exec --attach`` starts it, or in a container ``attach.so``. It holds a lock on the sidecar's directory, so there
is one at a time, and a new sidecar knows that it must wait for it. It adds these messages to those of ``keeper``:

| The sidecar | The keeper |
|---|---|
| ``memo``: what the next sidecar needs to go on with this process, or None | returns it in its next ``Hello`` |
| | ``stopping``: it has received a stop signal, and holds it back |
| | ``signalled``: it has passed on another signal, which may be the container's stop signal |
| ``terminate``, after the drain | passes that signal to the agent |
| ``exit``, with a status and a text | prints the text, and exits |
| ``sockets``, from another network namespace | makes sockets for it in its own |
| ``verdict``: whether a ``Hello`` with ``listeners`` comes from an agent | if so, restarts its command |

A container's command need not be the agent; see ``Role``. If such a command cannot attach at once, it runs
unprotected, and the sidecar sends it no task.
"""

from __future__ import annotations

import json
import math
import os
import secrets
import shutil
import signal
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from bridge.lifecycle.restarts import Role
from sidecar.base.system.processes import Process, ProcessError
from sidecar.base.system.sockets import listening_ports
from sidecar.base.util import host
from sidecar.base.util.users import SIDECAR, User, missing_capabilities
from sidecar.hook.commands.processes import given_environment
from sidecar.host.agent_side.network import send_sockets
from sidecar.host.agent_side.tree import send_signal
from sidecar.host.agent_side.writers import own_output
from sidecar.launch import terminal
from sidecar.launch.directory import LIBRARY, AttachDirectory
from sidecar.launch.keeper import EXIT_CANNOT_RUN, Keeper
from sidecar.launch.pod import Network

Result = TypeVar("Result")

POLL_S, REPORT_AFTER_S, LOCK_WAIT_S = 0.05, 2.0, 2.0
LOOK_S, ASK_EVERY_MAX_S = 0.25, 10.0
ENDS_AFTER_SIGNAL_S, STOP_WITHIN_S = 60.0, 10.0
EXIT_USAGE = 2
_MODULE, _REQUEST, _PRELOAD = "sidecar.launch.attach", "DHP_ATTACH_REQUEST", "DHP_PRELOAD"
_STOPS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_OF_LINUX = (signal.SIGPWR, *range(signal.SIGRTMIN, signal.SIGRTMAX)) if sys.platform == "linux" else ()
_FORWARDED = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, signal.SIGALRM, *_OF_LINUX)
_SIGNALLED = 128


class AttachedKeeper(Keeper):
    """A keeper that outlives its sidecars, and ends when it is told to stop or its command is not to be restarted.

    Args:
        directory: the directory that the keeper shares with its sidecar.
        command, env: the agent's command and variables.
        role: what is known of the command at its start.
    """

    signals = (signal.SIGCHLD, *_STOPS, *_FORWARDED)

    def __init__(
        self, directory: AttachDirectory, command: Sequence[str], env: Mapping[str, str], role: Role
    ) -> None:
        super().__init__()
        self._directory, self._role, self._network = directory, role, Network()
        self._command, self._env, self._id = command, env, secrets.token_hex(8)
        self._files = ""
        self._memo: object = None
        self._status: int | None = None
        self._has_passed_signal = self._has_attached = self._has_served = self._is_unprotected = False
        self._stop_signal, self._last_signal = 0, (0, 0.0)
        self._restorer = self._killed_ns = 0
        is_root = sys.platform == "linux" and not os.geteuid()
        self._lacks_ptrace = is_root and "SYS_PTRACE" in missing_capabilities()
        self._user = SIDECAR
        self.gives_terminal = role is not Role.AGENT and terminal.is_ours()
        if self.gives_terminal or not os.isatty(0):
            self.stdin = None

    def run(self) -> NoReturn:
        """Serves one sidecar after another."""
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        if self._role is Role.ONE_OFF and self._directory.knows_agent():
            self._run_unprotected()
        while True:
            self.serve(self._connect(), attachment=self._attachment())
            if self._stop_signal:
                if self._agent is None or not self._has_passed_signal:  # a second one may cut its shutdown short
                    self._on_terminate()
            elif self._role is not Role.AGENT and self._status is not None:
                self._on_exit(self._status)
            elif self._role is Role.ONE_OFF and not self._has_attached:
                self._run_unprotected()
            elif self._agent is None or (self._memo is None and self._restorer):
                self.kill()  # a standby may be restoring the files that this run still writes
                self._killed_ns = time.time_ns()

    def _attachment(self, listeners: Sequence[tuple[str, int]] = ()) -> dict[str, object]:
        if not (self._files or listeners):
            self._files = _own_directory(is_shared=self._lacks_ptrace)
        return {
            "id": self._id, "command": self._command, "env": self._env, "directory": str(Path.cwd()),
            "home": host.home(), "files": self._files, "shared": str(self._directory.path),
            "python": sys.executable, "network": host.network_id(), "mounts": host.mounts_id(),
            "uid": os.geteuid(), "pid": self._agent.pid if self._agent else 0, "memo": self._memo,
            "outputs": own_output(), "restorer": self._restorer, "killed_ns": self._killed_ns, "role": self._role,
            "listeners": listeners, "has_lost_network": self._network.is_cut_off() or self._network.is_replaced(),
        }  # fmt: skip

    def _connect(self) -> socket.socket:
        """Takes the agent's place, and connects to its sidecar. Only an agent waits for either."""
        report_at, reported, tries = time.monotonic() + REPORT_AFTER_S, "", 0
        while True:
            is_expected = self._role is Role.UNKNOWN and self._directory.is_new()
            try:
                if not self._stop_signal:
                    return self._take_place()
            except OSError as error:
                tries += 1
                is_sure = tries > 1 or not isinstance(error, BlockingIOError)  # a sidecar tests the lock briefly
                if is_sure and not (self._role is Role.AGENT or self._has_attached or is_expected):
                    self._run_unprotected(error)
                    continue
                if time.monotonic() > report_at and (text := self._obstacle(error)) != reported:
                    _say(reported := text)
            self.wait(POLL_S)

    def _take_place(self) -> socket.socket:
        if not self._directory.take_place():
            raise BlockingIOError
        return self._directory.connect()

    def _on_sockets(self) -> None:
        assert self._sidecar is not None
        for descriptor in socket.recv_fds(self._sidecar, 1, 1)[1]:
            os.set_inheritable(descriptor, False)
            threading.Thread(target=send_sockets, args=[socket.socket(fileno=descriptor)], daemon=True).start()

    def _obstacle(self, error: OSError) -> str:
        path = self._directory.path
        if isinstance(error, BlockingIOError):
            return f"another program is attached at {path}; waiting for it to exit"
        if isinstance(error, FileNotFoundError | ConnectionError):
            return f"waiting for a sidecar that has --attach {path}"
        hint = "let this user, and any policy such as SELinux's, allow a connection to the socket there"
        return f"cannot attach at {path}: {error.strerror or error}; {hint}"

    # --- a command that is not known to be the agent ----------------------------------------------------------

    def _run_unprotected(self, obstacle: OSError | None = None) -> None:
        """Runs the command as it runs alone, and exits with it. Returns if it was ended for being the agent."""
        if isinstance(obstacle, PermissionError):
            _say(self._obstacle(obstacle))
        self._directory.leave_place()
        self._directory.note_unprotected(is_running=True)
        self._is_unprotected = True
        self._on_start([*self._command], {**self._env}, {}, "", "")
        if self._agent is None:
            self._on_exit(EXIT_CANNOT_RUN, f"cannot run {self._command[0]!r}")
        ask_at, pause_s = 0.0, LOOK_S
        while self._role is not Role.AGENT or self._stop_signal:
            self.wait(LOOK_S)
            if time.monotonic() < ask_at or self._stop_signal or not (listeners := self._listeners_if_alone()):
                continue
            if terminal.has_client(is_likely=self._directory.knows_agent()):
                _say(
                    f"{self._command[0]!r} counts as a one-off command and gets no tasks, because it has an input"
                )
                ask_at = math.inf
            elif self._ask(listeners):
                pause_s = min(2 * pause_s, ASK_EVERY_MAX_S)
                ask_at = time.monotonic() + pause_s
        _say(f"restarting {self._command[0]!r} with protection, because it serves an agent card")
        self._is_unprotected = False
        self._tree.terminate()
        deadline = time.monotonic() + STOP_WITHIN_S
        while not self._tree.is_empty() and time.monotonic() < deadline:
            self.wait(POLL_S)
        self.kill()
        self._directory.note_unprotected(is_running=False)

    def _listeners_if_alone(self) -> set[tuple[str, int]]:
        """Returns the command's ports, unless another keeper has the agent's place."""
        with suppress(OSError):
            if not self._directory.has_keeper():
                return self._as_agent(self._tree.listeners)
        return set()

    def _ask(self, listeners: set[tuple[str, int]]) -> bool:
        """Has the sidecar look for a card at the command's ports. Returns whether it was reached."""
        try:
            self.serve(self._take_place(), attachment=self._attachment(sorted(listeners)))
        except OSError:
            return False
        finally:
            if self._role is not Role.AGENT:
                self._directory.leave_place()
        return True

    def _on_verdict(self, *, is_agent: bool) -> None:
        self._role = Role.AGENT if is_agent else self._role

    # --- signals and ends -------------------------------------------------------------------------------------

    def _signalled(self, number: int) -> None:
        if number in _STOPS:
            is_second, self._stop_signal = bool(self._stop_signal), number
            self._send(stopping=True)
            if is_second or self._sidecar is None or self._agent is None or self._role is not Role.AGENT:
                self._pass_stop_signal()
        elif number == signal.SIGCHLD:
            if self.gives_terminal and self._agent is not None:
                terminal.undo_suspension(self._agent.pid)
        elif number == signal.SIGWINCH and os.isatty(0):
            self._pass(number)
        elif self._agent is None:
            if number not in (signal.SIGHUP, signal.SIGWINCH):  # these rarely mean "stop"
                self._on_exit(-number)
        else:
            self._last_signal = number, time.monotonic() + ENDS_AFTER_SIGNAL_S
            self._send(signalled=True)
            self._pass(number)

    def _on_start(self, *arguments: Any, **members: Any) -> None:
        self._has_attached |= not self._is_unprotected
        super()._on_start(*arguments, **members)

    def _on_memo(self, memo: object, restorer: int, role: Role, *, has_served: bool) -> None:
        """``restorer`` is the process id of a sidecar that has a workspace, or 0."""
        self._memo, self._restorer, self._killed_ns, self._role = memo, restorer, 0, role
        self._has_served |= has_served

    def _on_terminate(self) -> None:
        if self._agent is None or self._role is Role.AGENT or not self._has_passed_signal:
            self._pass_stop_signal()

    def _pass_stop_signal(self) -> None:
        if self._agent is None:
            is_job = self._role is not Role.AGENT
            self._on_exit(self._status if is_job and self._status is not None else -self._stop_signal)
        self._has_passed_signal = True
        self._pass(self._stop_signal)

    def _pass(self, number: int) -> None:
        try:
            if self._agent is not None:
                send_signal(self._agent.pid, number)
        except PermissionError as error:
            _say(f"cannot send signal {number} to the agent: {error.strerror}; give its container CAP_KILL")
            if self._stop_signal:
                self._on_exit(0)

    def _on_exit(self, status: int, text: str = "") -> None:
        """Exits, unless a sidecar has only refused a one-off command. That then runs unprotected."""
        if self._role is Role.ONE_OFF and text and not (self._has_attached or self._is_unprotected):
            return
        if text and (self._role is not Role.ONE_OFF or self._is_unprotected):
            _say(text)
        self._agent = None
        self.kill()
        shutil.rmtree(self._files, ignore_errors=True)
        if -status == self._stop_signal and self._role is Role.AGENT:
            status = 0
        os._exit(status if status >= 0 else _SIGNALLED - status)

    def _ended(self, status: int) -> None:
        self._memo, self._status, (number, until) = None, status, self._last_signal
        if self.gives_terminal and status in (-signal.SIGINT, _SIGNALLED + signal.SIGINT):
            number, until = signal.SIGINT, math.inf  # the terminal sends Ctrl-C past the keeper
        if not self._stop_signal and time.monotonic() < until and status != -signal.SIGKILL:
            self._stop_signal, self._has_passed_signal = number, True
            self._send(stopping=True)
        super()._ended(status)
        is_over = self._stop_signal or self._role is not Role.AGENT
        if self._is_unprotected or (self._sidecar is None and is_over):
            self._on_exit(status)
        elif self._sidecar is None:
            self.kill()

    def _call(self, work: bytes) -> object:
        return self._as_agent(partial(super()._call, work))

    def _as_agent(self, work: Callable[[], Result]) -> Result:
        """Root in a container sees the sockets of another user's processes only with that user's ids."""
        if self._lacks_ptrace and not self._has_served:
            self._user = self._first_other_user()
        return self._user.call(work)

    def _first_other_user(self) -> User:
        for process in sorted(self._tree.members(), key=lambda each: each.pid):
            with suppress(ProcessError):
                if uid := process.uids().real:
                    return User(uid, process.gids().real)
        return SIDECAR


def become_keeper(path: Path, command: Sequence[str], env: Mapping[str, str]) -> None:
    """Replaces this process with an agent's keeper. Returns only if another keeper is attached there.

    Raises:
        OSError: the directory cannot be opened.
    """
    if not path.exists():
        _say(f"waiting for a sidecar that has --attach {path}")
    while not path.exists():
        time.sleep(POLL_S)
    directory, deadline = AttachDirectory.open(path), time.monotonic() + LOCK_WAIT_S
    while not directory.take_place():  # a sidecar takes it briefly, to test it
        if time.monotonic() > deadline:
            return
        time.sleep(POLL_S)
    _execute_keeper(directory, command, env, Role.AGENT)


def _execute_keeper(
    directory: AttachDirectory, command: Sequence[str], env: Mapping[str, str], role: Role
) -> NoReturn:
    """The command is not among the keeper's arguments, so that ``pkill -f`` finds only the agent."""
    os.set_inheritable(directory.descriptor, True)
    # The agent's own variables for the loader are not meant for this Python.
    hidden = {name: value for name, value in env.items() if name == "LD_PRELOAD"}
    request = json.dumps([str(directory.path), directory.descriptor, command, hidden, role, sys.path])
    start = f"import json, os, sys; sys.path[:] = json.loads(os.environ[{_REQUEST!r}])[-1]"
    own = {name: value for name, value in env.items() if name not in hidden} | {_REQUEST: request}
    os.execve(sys.executable, [sys.executable, "-I", "-c", f"{start}; import {_MODULE} as a; a.keep()"], own)  # noqa: S606


def keep() -> NoReturn:
    """Runs the keeper, in the Python that ``_execute_keeper`` has executed."""
    env = given_environment()
    path, descriptor, command, hidden, role, _ = json.loads(env.pop(_REQUEST))
    os.set_inheritable(descriptor, False)
    AttachedKeeper(AttachDirectory(Path(path), descriptor), command, env | hidden, Role(role)).run()


def _own_directory(*, is_shared: bool) -> str:
    """Creates the directory for the agent's CAs and shells. With a read-only root, there may be no ``/tmp``.

    It ``is_shared`` if the entrypoint may hand over to another user.
    """
    places = [*map(os.environ.get, ("RUNTIME_DIRECTORY", "XDG_RUNTIME_DIR")), "/dev/shm"]  # noqa: S108
    for place in filter(None, [*places, os.environ.get("TMPDIR") or "/tmp"]):  # noqa: S108 - last: it gets cleaned
        with suppress(OSError):
            made = tempfile.mkdtemp(prefix="dhp-sidecar-", dir=place)
            Path(made).chmod(0o1777 if is_shared else 0o700)
            return made
    _say("the agent is not started, because neither /dev/shm nor /tmp is writable; mount a tmpfs at /tmp")
    sys.exit(EXIT_USAGE)


def _say(text: str) -> None:
    with suppress(OSError):
        os.write(2, f"dhp-sidecar: {text}\n".encode(errors="replace"))


def _is_started_by_server() -> bool:
    """Whether an agent that does not load the library, such as a Go binary, has started this program."""
    return bool(listening_ports(*Process().parents()))


def _after_preload(path: str, *command: str) -> NoReturn:
    """The entry point for ``attach.c``, which has moved ``LD_PRELOAD`` to another variable."""
    env = given_environment()
    libraries = env.pop(_PRELOAD, "").replace(":", " ").split()
    if others := [each for each in libraries if Path(each).name != LIBRARY]:
        env["LD_PRELOAD"] = ":".join(others)
    is_ours = command[0] == sys.executable  # such as ``test``, which starts the agent itself
    if not (is_ours or _is_started_by_server()):
        try:
            directory = AttachDirectory.open(Path(path))
        except OSError as error:
            _say(f"cannot attach at {path}: {error.strerror}; let this user read that directory")
            sys.exit(EXIT_USAGE)
        role = Role.AGENT if directory.is_agent(command) else Role.ONE_OFF if terminal.is_open() else Role.UNKNOWN
        _execute_keeper(directory, command, env, role)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    os.execvpe(command[0], command, env)  # noqa: S606 - the image's own command


if __name__ == "__main__":
    _after_preload(*sys.argv[1:])
