"""A fork server that starts test processes quickly, saving about half a second of imports for each.

    python -m sidecar.testing.nursery MODULE …

The server imports the modules once. For each JSON line on stdin ({argv, env, log, errors, namespace, session})
it forks a process that runs like ``python -m argv[0] argv[1:]``. It writes ``PID`` to stdout when a process
starts, and ``PID STATUS`` when it ends. At the end of stdin it kills all of them.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import json
import os
import runpy
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

RECHECK_S = 0.05
"""How soon a waiting thread notices a report that another thread has read."""


class ForkedProcess:
    """A forked process, with the part of the ``subprocess.Popen`` API that ``sidecar.testing.processes`` uses."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self._server, self.pid = server, pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Returns the exit status, or None while the process runs."""
        if self.returncode is None:
            self._server.read_reports(0)
        return self.returncode

    def wait(self) -> int:
        """Blocks until the process has ended, and returns its exit status."""
        while self.returncode is None:
            self._server.read_reports(RECHECK_S)
        return self.returncode


class ForkServer:
    """A running fork server; its ``popen`` replaces ``subprocess.Popen``.

    Args:
        imported: the modules to import before forking.
        namespaces: network namespaces by log name. Other processes run in the current namespace.
        cwd: the working directory of the server and its children.
    """

    def __init__(
        self, imported: Sequence[str], namespaces: Mapping[str, str] | None = None, cwd: Path | None = None
    ) -> None:
        self._namespaces = namespaces or {}
        command = [sys.executable, "-m", "sidecar.testing.nursery", *imported]
        self._process: Any = subprocess.Popen(  # noqa: S603 - this interpreter
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=cwd
        )
        self._lock = threading.RLock()
        self._partial_line = b""
        self._started: list[ForkedProcess] = []
        self._running: dict[int, ForkedProcess] = {}

    def popen(
        self, command: list[str], *, env: dict[str, str], stdout: Any, start_new_session: bool = False, **more: Any
    ) -> ForkedProcess:
        """Starts ``[python, "-m", MODULE, …]`` and appends its output to ``stdout``, an open log file.

        Its errors go there too, unless ``stderr`` is another open file.
        """
        assert command[1] == "-m"
        log = Path(stdout.name).absolute()
        namespace = self._namespaces.get(log.stem, "")
        request = json.dumps(
            {
                "argv": command[2:],
                "env": env,
                "log": str(log),
                "errors": str(Path(getattr(more.get("stderr"), "name", log)).absolute()),
                "namespace": namespace,
                "session": start_new_session,
            }
        )
        with self._lock:
            self._process.stdin.write(request.encode() + b"\n")
            self._process.stdin.flush()
            while not self._started:
                self.read_reports(RECHECK_S)
            return self._started.pop()

    def read_reports(self, timeout_s: float) -> None:
        """Records the starts and exits that the server has reported, waiting this long for the first."""
        reports = select.poll()
        reports.register(self._process.stdout, select.POLLIN)
        reports.poll(timeout_s * 1000)
        with self._lock:
            if reports.poll(0):
                if not (chunk := os.read(self._process.stdout.fileno(), 1 << 16)):
                    raise ChildProcessError("the fork server has ended")
                self._record(chunk)

    def close(self) -> None:
        """Stops the server and kills every process that it started."""
        with self._lock:
            if self._process.returncode is None:
                self._record(self._process.communicate()[0])

    def _record(self, chunk: bytes) -> None:
        *lines, self._partial_line = (self._partial_line + chunk).split(b"\n")
        for pid, *status in (map(int, line.split()) for line in lines):
            if status:
                self._running.pop(pid).returncode = status[0]
            else:
                self._running[pid] = ForkedProcess(self, pid)
                self._started.append(self._running[pid])


def main() -> None:
    """Runs the fork server."""
    gc.disable()  # imports make little garbage
    for name in sys.argv[1:]:
        importlib.import_module(name)
    gc.collect()
    gc.freeze()  # the children share these objects, and never scan them
    gc.enable()
    signals, wakeup = os.pipe()
    os.set_blocking(wakeup, False)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C and stops this server
    children: set[int] = set()
    try:
        while True:
            # ``popen`` waits for each reply, so stdin never buffers a second request.
            if signals in select.select([sys.stdin, signals], [], [])[0]:
                os.read(signals, 4096)
                _reap(children, os.WNOHANG)
            elif not (request := sys.stdin.readline()):
                return
            elif pid := os.fork():
                children.add(pid)
                os.write(1, b"%d\n" % pid)
            else:
                _run_child(json.loads(request), (signals, wakeup))
    finally:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        _reap(children, 0)


def _reap(children: set[int], options: int) -> None:
    while children and (ended := os.waitpid(-1, options))[0]:
        if ended[0] in children:
            children.remove(ended[0])
            os.write(1, b"%d %d\n" % (ended[0], os.waitstatus_to_exitcode(ended[1])))


def _enter(namespace: str) -> None:
    """Moves this process into a named network namespace (``ip netns``)."""
    file = os.open(f"/run/netns/{namespace}", os.O_RDONLY)
    if ctypes.CDLL(None, use_errno=True).setns(file, 0):
        raise OSError(ctypes.get_errno(), f"network namespace {namespace} cannot be entered")
    os.close(file)


def _run_child(request: dict[str, Any], server_files: Sequence[int]) -> NoReturn:
    """Makes the forked child behave like a newly started interpreter."""
    status = 1
    try:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        null = os.open(os.devnull, os.O_RDONLY)
        log, errors = (os.open(request[name], os.O_WRONLY | os.O_APPEND) for name in ("log", "errors"))
        for file, standard in ((null, 0), (log, 1), (errors, 2)):
            os.dup2(file, standard)
        for file in (null, log, errors, *server_files):
            os.close(file)
        if request["session"]:
            os.setsid()
        if request["namespace"]:
            _enter(request["namespace"])
        os.environ.clear()
        os.environ.update(request["env"])
        sys.argv = request["argv"]
        sys.modules.pop(sys.argv[0], None)  # it is run as __main__
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
        status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:  # noqa: BLE001 - the child can report errors only to its log
        sys.excepthook(*sys.exc_info())
    finally:
        try:
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(status)  # never return into the server's loop, even if the log is full


if __name__ == "__main__":
    main()
