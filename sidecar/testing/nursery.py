"""A fork server that starts test processes quickly, saving about half a second of imports for each.

    python -m sidecar.testing.nursery MODULE …

The server imports the modules once. For each JSON line on stdin ({argv, env, log, namespace}) it forks a process
that runs like ``python -m argv[0] argv[1:]``, and replies with the pid. At the end of stdin it kills all of them.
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
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn


class ForkedProcess:
    """A forked process, with the part of the ``subprocess.Popen`` API that ``sidecar.testing.processes`` uses."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._end = os.pidfd_open(pid)

    def poll(self) -> int | None:
        """Returns the exit status, or None while the process runs."""
        return self._look(0)

    def wait(self) -> int:
        """Blocks until the process has ended."""
        self._look(None)
        return self.returncode or 0

    def _look(self, timeout_ms: int | None) -> int | None:
        if self.returncode is None:
            poll = select.poll()
            poll.register(self._end, select.POLLIN)
            if poll.poll(timeout_ms):
                os.close(self._end)
                self.returncode = -signal.SIGKILL  # only the parent could read the real status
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
    ) -> None:  # fmt: skip
        self._namespaces = namespaces or {}
        self._process = subprocess.Popen(  # noqa: S603 - this interpreter
            [sys.executable, "-m", "sidecar.testing.nursery", *imported],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=cwd, text=True,
        )  # fmt: skip
        self._asking = threading.Lock()

    def popen(self, command: list[str], *, env: dict[str, str], stdout: Any, **_: Any) -> ForkedProcess:
        """Starts ``[python, "-m", MODULE, …]`` and appends its output to ``stdout``, an open log file."""
        assert command[1] == "-m"
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with self._asking:
            namespace = self._namespaces.get(Path(stdout.name).stem, "")
            line = json.dumps({"argv": command[2:], "env": env, "log": stdout.name, "namespace": namespace})
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()
            return ForkedProcess(int(self._process.stdout.readline()))

    def close(self) -> None:
        """Stops the server and kills every process that it started."""
        self._process.communicate()


def main() -> None:
    """Runs the fork server."""
    for name in sys.argv[1:]:
        importlib.import_module(name)
    gc.freeze()
    started: list[int] = []
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # children are reaped automatically
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C and stops this server
    for line in sys.stdin:
        wanted = json.loads(line)
        started = [*filter(_runs, started)]  # each pidfd is an open file, here and in every fork
        pid = os.fork()
        if pid == 0:
            _become(wanted)
        started.append(os.pidfd_open(pid))
        sys.stdout.write(f"{pid}\n")
        sys.stdout.flush()
    for child in started:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(child, signal.SIGKILL)


def _runs(process: int) -> bool:
    """Returns whether the process behind a pidfd is running, and closes the pidfd if not."""
    poll = select.poll()
    poll.register(process, select.POLLIN)
    if poll.poll(0):
        os.close(process)
        return False
    return True


def _enter(namespace: str) -> None:
    """Moves this process into a named network namespace (``ip netns``)."""
    file = os.open(f"/run/netns/{namespace}", os.O_RDONLY)
    if ctypes.CDLL(None, use_errno=True).setns(file, 0):
        raise OSError(ctypes.get_errno(), f"network namespace {namespace} cannot be entered")
    os.close(file)


def _become(wanted: dict[str, Any]) -> NoReturn:
    status = 1
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        if wanted["namespace"]:
            _enter(wanted["namespace"])
        log = os.open(wanted["log"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(log, 1)
        os.dup2(log, 2)
        os.environ.clear()
        os.environ.update(wanted["env"])
        sys.modules.pop(wanted["argv"][0], None)  # it is run as __main__
        sys.argv = wanted["argv"]
        runpy.run_module(wanted["argv"][0], run_name="__main__", alter_sys=True)
        status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else 1
    except BaseException:  # noqa: BLE001 - the child can report errors only to its log
        sys.excepthook(*sys.exc_info())
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


if __name__ == "__main__":
    main()
