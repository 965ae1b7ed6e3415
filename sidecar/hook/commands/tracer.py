"""Shows the observer a command's system calls through ptrace, where its filter would keep ``sudo`` from working.

Unlike a filter, a trace can end. It does so before the command needs something that a traced process cannot have,
and before it has cost much time. The sidecar is told first, and the command then counts as not observed.
"""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]
import ctypes
import errno
import os
import stat
import struct
import time

from .channel import has_written
from .observer import ACTIONS, IO_URING_SETUP, MACHINES, X32, Observer, text_of
from .processes import are_alive

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

DETACH_WAIT_S = 1.0
"""A debugger waits this long for the trace to end. A process that waits in ``vfork`` cannot be detached."""
_CALLS = {"execve": (59, 221), "execveat": (322, 281), "ptrace": (101, 117), "clone": (56, 220)}
"""The numbers on x86-64 and ARM64."""

# From linux/ptrace.h, linux/sched.h and linux/io_uring.h.
_POKE, _DETACH, _TO_NEXT_CALL, _SEIZE, _INTERRUPT, _LISTEN, _GET_CALL = 5, 17, 24, 0x4206, 0x4207, 0x4208, 0x420E
_OPTIONS = 0x10001F  # mark the stops at calls; follow fork, vfork, clone and exec; kill them if this process dies
_AT_CALL, _ENTRY, _EVENT_STOP, _CLONE_UNTRACED, _RESERVED_AT = 0x85, 1, 128, 0x800000, 32
_GET_EVENT, _NEW_THREAD = 0x4201, (1, 2, 3)
_CALL = struct.Struct("B3xI16xQ6Q")
_INTERPRETERS_MAX = 5

_ptrace = ctypes.CDLL(None, use_errno=True).ptrace
_ptrace.argtypes = [ctypes.c_long] * 4


class Tracer:
    """Traces one command. It takes over the waiting for this process's children.

    Args:
        calls_max: the trace ends after so many system calls.
        ask: see ``Observer``.
        on_end: is given the id and the wait status of each process that has ended.
    """

    def __init__(
        self, observer: Observer, calls_max: int, ask: Callable[..., bool], on_end: Callable[[int, int], None]
    ) -> None:
        self._observer, self._calls_left, self._ask, self._on_end = observer, calls_max, ask, on_end
        column, self._architecture, _ = MACHINES[os.uname().machine]
        self._names = {numbers[column]: name for name, numbers in _CALLS.items()}
        self._buffer = ctypes.create_string_buffer(_CALL.size)
        self._threads: set[int] = set()
        self._has_ended = False

    def run(self, pid: int, gate: int) -> None:
        """Traces a child that waits for a byte from ``gate``. Returns when no child is left."""
        if _ptrace(_SEIZE, pid, 0, _OPTIONS) or _ptrace(_INTERRUPT, pid, 0, 0):
            self._end("the system does not let it be traced")
        has_written(gate, b"y")
        try:
            while True:
                self._on_change(*os.waitpid(-1, 0))
        except ChildProcessError:
            return

    def _on_change(self, pid: int, status: int) -> None:
        self._threads.discard(pid)
        if not os.WIFSTOPPED(status):
            self._on_end(pid, status)
            return
        number, event = os.WSTOPSIG(status), status >> 16
        if number == _AT_CALL and not self._has_ended:
            try:
                self._on_call(pid)
            except OSError:
                if are_alive([pid]):
                    self._end("its calls cannot be read")
        delivered = 0 if event or number == _AT_CALL else number
        if self._has_ended:
            _ptrace(_DETACH, pid, 0, delivered)
        else:
            self._threads.add(pid)
            if event in _NEW_THREAD and not _ptrace(_GET_EVENT, pid, 0, ctypes.addressof(self._buffer)):
                self._threads.add(struct.unpack_from("Q", self._buffer)[0])
            is_suspended = event == _EVENT_STOP and number != signal.SIGTRAP
            _ptrace(_LISTEN if is_suspended else _TO_NEXT_CALL, pid, 0, delivered)

    def _on_call(self, pid: int) -> None:
        if _ptrace(_GET_CALL, pid, _CALL.size, ctypes.addressof(self._buffer)) < 0:
            if ctypes.get_errno() != errno.ESRCH:  # otherwise it has been killed
                self._end("its calls cannot be read")
            return
        moment, architecture, call, *arguments = _CALL.unpack(self._buffer)
        if moment != _ENTRY:
            return
        self._calls_left -= 1
        if self._calls_left < 0:
            self._end("it has made too many system calls to trace")
        elif (architecture, call) in ACTIONS:
            self._observer.note_call(pid, architecture, call, arguments)
        elif architecture != self._architecture or call >= X32:
            self._end("its calls cannot be read")
        elif call == IO_URING_SETUP:
            # Node.js always asks for a ring, and does without. The system refuses one with a reserved field set.
            is_node = os.readlink(f"/proc/{pid}/exe").endswith("/node")
            if not is_node or _ptrace(_POKE, pid, arguments[1] + _RESERVED_AT, 1):
                self._end("it uses io_uring")
        elif call in self._names:
            self._before_process_call(pid, self._names[call], arguments)

    def _before_process_call(self, pid: int, name: str, arguments: Sequence[int]) -> None:
        if name == "execveat" or (name == "execve" and _may_gain_rights(pid, text_of(pid, arguments[0]))):
            self._end("it starts a program that may gain rights")
        elif name == "ptrace" or (name == "clone" and arguments[0] & _CLONE_UNTRACED):
            self._end("it traces a process itself")
            self._detach_others()

    def _end(self, reason: str) -> None:
        """Ends the trace. Each thread is detached at its next stop, which precedes its next call."""
        self._ask("untraced", reason=reason)
        self._has_ended = True

    def _detach_others(self) -> None:
        self._threads = {each for each in self._threads if not _ptrace(_INTERRUPT, each, 0, 0)}
        deadline = time.monotonic() + DETACH_WAIT_S
        while self._threads and time.monotonic() < deadline:
            if (change := os.waitpid(-1, os.WNOHANG))[0]:
                self._on_change(*change)
            else:
                time.sleep(0.001)


def _may_gain_rights(pid: int, path: str) -> bool:
    """Whether a process's next program, or its interpreter, has rights that a traced one would not get."""
    for _ in range(_INTERPRETERS_MAX):
        path = path.replace("/proc/self/", f"/proc/{pid}/").replace("/dev/fd/", f"/proc/{pid}/fd/")
        path = f"/proc/{pid}/{'root' if path.startswith('/') else 'cwd'}/{path}"
        if not os.path.isfile(path):
            return False
        if os.stat(path).st_mode & (stat.S_ISUID | stat.S_ISGID) or "security.capability" in os.listxattr(path):
            return True
        with open(path, "rb") as file:
            words = file.readline(256).split() if file.read(2) == b"#!" else []
        if not words:
            return False
        path = os.fsdecode(words[0])
    return True
