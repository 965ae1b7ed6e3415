"""Sees a command's connections, signals and writes before they happen, through seccomp's user notifications.

It needs Linux 5.5 on x86-64 or ARM64. It is no sandbox: a program that tries to can get past it.

A process can have only one listener. So the observer of a command inside another connects to the outer one, which
passes it the notifications of its own processes.
"""

from __future__ import annotations

import _ctypes
import _socket
import _thread
import errno
import os
import stat
import struct
import sys
from _ctypes import _SimpleCData

from .channel import SOCKET, has_written, read
from .processes import ancestors_of, is_descendant, note_signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    import re
    from collections.abc import Callable
    from typing import Any

WRITES_MAX = 1000
_PATH_MAX, _PAGE = 4096, 4096
_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_CURRENT_DIRECTORY, _DNS_PORT = -100, 53

# By name: the numbers on x86-64 and ARM64, what it does, and the positions of the arguments that say to what.
# A path is a pair: the position of its directory's descriptor, if any, and its own.
_CALLS: dict[str, tuple[int, int | None, str, Any]] = {
    "open": (2, None, "open", ((None, 0), 1)),
    "openat": (257, 56, "open", ((0, 1), 2)),
    "openat2": (437, 437, "open_how", ((0, 1), 2)),
    "creat": (85, None, "open", ((None, 0), None)),
    "mkdir": (83, None, "mkdir", ((None, 0), 1)),
    "mkdirat": (258, 34, "mkdir", ((0, 1), 2)),
    "rename": (82, None, "rename", ((None, 0), (None, 1))),
    "renameat": (264, 38, "rename", ((0, 1), (2, 3))),
    "renameat2": (316, 276, "rename", ((0, 1), (2, 3))),
    "link": (86, None, "create", ((None, 1),)),
    "linkat": (265, 37, "create", ((2, 3),)),
    "symlink": (88, None, "create", ((None, 1),)),
    "symlinkat": (266, 36, "create", ((1, 2),)),
    "mknod": (133, None, "create", ((None, 0),)),
    "mknodat": (259, 33, "create", ((0, 1),)),
    "rmdir": (84, None, "remove", ((None, 0),)),
    "unlink": (87, None, "remove", ((None, 0),)),
    "unlinkat": (263, 35, "remove", ((0, 1),)),
    "truncate": (76, 45, "change", ((None, 0),)),
    "chmod": (90, None, "change", ((None, 0),)),
    "fchmodat": (268, 53, "change", ((0, 1),)),
    "fchmodat2": (452, 452, "change", ((0, 1),)),
    "chown": (92, None, "change", ((None, 0),)),
    "lchown": (94, None, "remove", ((None, 0),)),
    "fchownat": (260, 54, "change", ((0, 1),)),
    "utimensat": (280, 88, "change", ((0, 1),)),
    "connect": (42, 203, "address", (1, 2)),
    "sendto": (44, 206, "address", (4, 5)),
    "sendmsg": (46, 211, "message", (1,)),
    "sendmmsg": (307, 269, "message", (1,)),
    "kill": (62, 129, "signal", (0, 1)),
    "pidfd_send_signal": (424, 424, "signal_by_descriptor", (0, 1)),
    "mount": (165, 40, "mount", ()),
}
MACHINES = {"x86_64": (0, 0xC000003E, 317), "aarch64": (1, 0xC00000B7, 277)}
"""The column in ``_CALLS``, the ``AUDIT_ARCH``, and the number of ``seccomp``."""
ACTIONS = {(arch, each[column]): each[2:] for column, arch, _ in MACHINES.values() for each in _CALLS.values()}
IO_URING_SETUP, X32 = 425, 0x40000000

# From linux/seccomp.h, linux/filter.h and linux/prctl.h.
_LOAD, _IF_EQUAL, _IF_AT_LEAST, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x35, 0x45, 0x06
_ALLOW, _NOTIFY, _FAIL = 0x7FFF0000, 0x7FC00000, 0x00050000
_SET_FILTER, _KEEP_SPECULATION, _NEW_LISTENER, _WAIT_KILLABLE, _CONTINUE = 1, 4, 8, 32, 1
_RECEIVE, _SEND, _SET_FLAGS, _WAKE_AT_ONCE = 0xC0502100, 0xC0182101, 0x40082104, 1
_NO_NEW_PRIVILEGES, _CHILD_SUBREAPER = 38, 36
_NOTICE = struct.Struct("QIIiIQ6Q")

_SIDECAR = os.path.abspath(SOCKET)
"""This module is imported in the socket's directory. A shell inside a command may reach a stand-in."""
_OWN_FILES = f"{os.path.dirname(_SIDECAR)}/"
_ADDRESS = "dhp-observer-{}"


# The few types of ``ctypes`` that are needed. Importing that package defines dozens, for every command.
_Char: Any = type("_Char", (_SimpleCData,), {"_type_": "c"})
_Int: Any = type("_Int", (_SimpleCData,), {"_type_": "i"})
_Long: Any = type("_Long", (_SimpleCData,), {"_type_": "l"})
_FLAGS = _ctypes.FUNCFLAG_CDECL | _ctypes.FUNCFLAG_USE_ERRNO
_Function: Any = type("_Function", (_ctypes.CFuncPtr,), {"_flags_": _FLAGS, "_restype_": _Int})
_Libc = type("_Libc", (), {"_handle": _ctypes.dlopen(None)})  # type: ignore[arg-type]


def _call(function: str, *arguments: Any) -> int:
    return int(_Function((function, _Libc))(*(_Long(each) if type(each) is int else each for each in arguments)))


def adopt_orphans() -> None:
    """Makes this process the parent of the descendants that lose theirs, where the system can."""
    if sys.platform == "linux":
        _call("prctl", _CHILD_SUBREAPER, 1, 0, 0, 0)


def _pattern(expression: str) -> re.Pattern[str]:
    """``re`` takes as long to import as Python to start, and a command that writes no file does without it."""
    import re

    return re.compile(expression)


def _version() -> list[int]:
    numbers = "".join(letter if letter.isdigit() else " " for letter in os.uname().release)
    return [*map(int, numbers.split()[:2])]


def is_supported() -> bool:
    """Returns whether this system's calls can be read."""
    return sys.platform == "linux" and os.uname().machine in MACHINES and _version() >= [5, 5]


def _memory_of(pid: int, address: int, size: int) -> bytes:
    """Docker 20.10 forbids ``process_vm_readv``. An address's top byte is a tag, and no part of the offset."""
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        data = os.pread(memory.fileno(), size, address % (1 << 56))
    if len(data) != size:
        raise OSError(errno.EFAULT, "the arguments cannot be read")
    return data


def text_of(pid: int, address: int) -> str:
    """Returns a path in another process's memory. Raises ``OSError``."""
    text = b""
    while address and b"\0" not in text and len(text) < _PATH_MAX:
        text += _memory_of(pid, address + len(text), _PAGE - (address + len(text)) % _PAGE)
    return os.fsdecode(text.partition(b"\0")[0])


def _filter(column: int, architecture: int) -> bytes:
    """Returns the BPF program. io_uring would hide calls, so it fails as it does in Docker."""
    notify, allow = (_RETURN, 0, 0, _NOTIFY), (_RETURN, 0, 0, _ALLOW)
    program = [(_LOAD, 0, 0, 4), (_IF_EQUAL, 1, 0, architecture), notify, (_LOAD, 0, 0, 0)]
    program += [(_IF_AT_LEAST, 0, 1, X32), notify]
    program += [(_IF_EQUAL, 0, 1, IO_URING_SETUP), (_RETURN, 0, 0, _FAIL | errno.ENOSYS)]
    for name, (*numbers, action, places) in _CALLS.items():
        rule = [notify]
        is_conditional = action == "open" or name in ("sendto", "kill", "pidfd_send_signal")
        if is_conditional and (tested_argument := places[1]) is not None:
            bits = _WRITING if action == "open" else 0xFFFFFFFF  # the flags, the address's length, the signal
            rule = [(_LOAD, 0, 0, 16 + 8 * tested_argument), (_IF_ANY_BIT, 0, 1, bits), notify, allow]
        if (number := numbers[column]) is not None:
            program += [(_IF_EQUAL, 0, len(rule), number), *rule]
    return b"".join(struct.pack("HBBI", *each) for each in (*program, allow))


class Observer:
    """Observes one command.

    Args:
        places: says what a write to each path means; see ``bridge.steps.kinds.command.places``.
        proxy_port: the sidecar records the connections to it.
        parent: the process that would be the command's parent without the runner.
        ask: returns once the sidecar has journalled a use of the world, and whether to report its like.

    Attributes:
        listener: the descriptor of the notifications, or -1.
        signals: the signals that the command has sent.
    """

    def __init__(self, places: dict[str, Any], proxy_port: int, parent: int, ask: Callable[..., bool]) -> None:
        self._places, self._proxy_port, self._parent, self._ask = places, proxy_port, parent, ask
        self.listener, self.signals = -1, set[int]()
        self._outer: _socket.socket | None = None
        self._inner: dict[int, int] = {}  # the connections to inner observers, by their runners
        self._asked: set[tuple[object, ...]] = set()
        self._written: dict[str, bool] = {}  # whether each path was there before
        self._scratch: set[str] = {*places["named"]}
        self._replaced: set[str] = set()  # the temporary files that have none of their old content
        self._has_more = False
        self._pid, self._arguments = 0, tuple[int, ...]()

    def install(self) -> bool:
        """Puts the filter on this thread and its future children. Returns False if the system cannot."""
        if not is_supported():
            return False
        column, architecture, seccomp = MACHINES[os.uname().machine]
        program = _filter(column, architecture)
        code = (_Char * len(program)).from_buffer_copy(program)
        header = struct.pack("HP", len(program) // 8, _ctypes.addressof(code))
        flags = _KEEP_SPECULATION | _NEW_LISTENER | (_WAIT_KILLABLE if _version() >= [5, 19] else 0)
        self.listener = _call("syscall", seccomp, _SET_FILTER, flags, header)
        if self.listener < 0 and _ctypes.get_errno() == errno.EACCES:
            _call("prctl", _NO_NEW_PRIVILEGES, 1, 0, 0, 0)
            self.listener = _call("syscall", seccomp, _SET_FILTER, flags, header)
        return self.listener >= 0

    def join(self, runner: int) -> bool:
        """Like ``install``, inside the command of another runner."""
        outer = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        if not outer.connect_ex(f"\0{_ADDRESS.format(runner)}") and outer.recv(1):
            self._outer, self.listener = outer, outer.fileno()
        return self.listener >= 0

    def start(self, *, may_nest: bool) -> None:
        """Begins to answer the notifications."""
        if self._outer is not None:
            _thread.start_new_thread(self._serve_inside, ())
        elif self.listener >= 0:
            _call("ioctl", self.listener, _SET_FLAGS, _WAKE_AT_ONCE)
            _thread.start_new_thread(self._serve, (may_nest,))

    def writes(self) -> dict[str, object]:
        """Returns the newest paths outside the saved files that the command has written, or removed."""
        written = [path for path, was_there in [*self._written.items()] if was_there or os.path.lexists(path)]
        return {"written": written, "has_more": self._has_more, "scratch": [*self._replaced.intersection(written)]}

    def _serve(self, may_nest: bool) -> None:
        import select

        poll, server = select.poll(), _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        poll.register(self.listener, select.POLLIN)
        if may_nest:
            try:
                server.bind(f"\0{_ADDRESS.format(os.getpid())}")
                server.listen()
                poll.register(server, select.POLLIN)
            except OSError:  # the inner commands then count as not observed
                pass
        while True:
            for descriptor, events in poll.poll():
                if descriptor == self.listener:
                    if not events & select.POLLIN:
                        return
                    self._take_notice()
                elif descriptor == server.fileno():
                    inner = _socket.socket(fileno=_call("accept", descriptor, 0, 0))
                    runner = inner.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED)
                    if os.getpid() in ancestors_of(runner) and has_written(inner.fileno(), b"y"):
                        poll.register(inner, select.POLLIN)
                        self._inner[runner] = inner.detach()
                    inner.close()
                elif response := read(descriptor):
                    _call("ioctl", self.listener, _SEND, response)
                else:
                    self._inner = {pid: each for pid, each in self._inner.items() if each != descriptor}
                    poll.unregister(descriptor)
                    os.close(descriptor)

    def _take_notice(self) -> None:
        if _call("ioctl", self.listener, _RECEIVE, notice := (_Char * _NOTICE.size)()):
            return
        above = ancestors_of(_NOTICE.unpack(notice)[1]) if self._inner else ()
        if not any(has_written(self._inner[each], notice.raw) for each in above if each in self._inner):
            _call("ioctl", self.listener, _SEND, self._response(notice.raw))

    def _serve_inside(self) -> None:
        while notice := read(self.listener):
            has_written(self.listener, self._response(notice))
        os._exit(0)  # the command's calls fail from now on, which must not become its result

    def _response(self, notice: bytes) -> bytes:
        number, pid, _, call, architecture, _, *arguments = _NOTICE.unpack(notice)
        is_done = self.note_call(pid, architecture, call, arguments)
        return struct.pack("QqiI", number, 0, 0, 0 if is_done else _CONTINUE)

    def note_call(self, pid: int, architecture: int, call: int, arguments: list[int]) -> bool:
        """Returns once a thread may make a system call, and whether that has been made for it."""
        self._pid, self._arguments = pid, tuple(arguments)
        try:
            action, places = ACTIONS[architecture, call]
            return bool(getattr(self, f"_on_{action}")(*places))
        except (OSError, LookupError, ValueError, struct.error):
            if os.path.exists(f"/proc/{pid}/cwd") or not is_descendant(pid):
                self._use("unknown")
        return False

    def _use(self, use: str, *key: object, **members: object) -> None:
        if (use, *key) not in self._asked and not self._ask(use, **members):
            self._asked.add((use, *key))

    # --- the caller's arguments -------------------------------------------------------------------------------

    def _integer(self, position: int) -> int:
        return int(_Int(self._arguments[position]).value)

    def _path(self, place: tuple[int | None, int], *, follows: bool = False) -> str:
        """Returns an argument's absolute path without links, or "" if it names none."""
        directory_at, path_at = place
        descriptor = _CURRENT_DIRECTORY if directory_at is None else self._integer(directory_at)
        return self._resolved(text_of(self._pid, self._arguments[path_at]), descriptor, follows=follows)

    def _resolved(self, path: str, descriptor: int = _CURRENT_DIRECTORY, *, follows: bool) -> str:
        if path in ("", "/dev/null", "/dev/tty"):  # bash opens the terminal at each start
            return ""
        if not path.startswith("/"):
            link = "cwd" if descriptor == _CURRENT_DIRECTORY else f"fd/{descriptor}"
            path = f"{os.readlink(f'/proc/{self._pid}/{link}')}/{path}"
        path = _pattern(r"\A/(?:proc/self|dev(?=/fd/))/").sub(f"/proc/{self._pid}/", path)
        directory, name = os.path.split(path.rstrip("/") or "/")
        if _pattern(self._places["ignored"]).fullmatch(path) or not os.path.isdir(directory):
            return ""
        return os.path.realpath(path) if follows else os.path.join(os.path.realpath(directory), name)

    # --- files ------------------------------------------------------------------------------------------------

    def _on_open(self, place: tuple[int | None, int], position: int | None) -> None:
        self._open(place, os.O_CREAT | os.O_TRUNC if position is None else self._integer(position))

    def _on_open_how(self, place: tuple[int | None, int], position: int) -> None:
        self._open(place, struct.unpack("Q", _memory_of(self._pid, self._arguments[position], 8))[0])

    def _open(self, place: tuple[int | None, int], flags: int) -> None:
        path = self._path(place, follows=True) if flags & _WRITING else ""
        if not os.path.isdir(path) and (flags & os.O_CREAT or os.path.exists(path)):
            self._write(path, starts_anew=bool(flags & (os.O_EXCL | os.O_TRUNC)))

    def _on_mkdir(self, place: tuple[int | None, int], position: int) -> None:
        if not os.path.lexists(path := self._path(place)):  # ``mkdtemp`` makes a private one with a random name
            self._write(path, starts_anew=stat.S_IMODE(self._integer(position)) == stat.S_IRWXU)

    def _on_rename(self, old: tuple[int | None, int], new: tuple[int | None, int]) -> None:
        if os.path.lexists(path := self._path(old)):
            self._write(path)
            self._write(self._path(new), starts_anew=True)

    def _on_create(self, place: tuple[int | None, int]) -> None:
        if not os.path.lexists(path := self._path(place)):
            self._write(path)

    def _on_remove(self, place: tuple[int | None, int]) -> None:
        if os.path.lexists(path := self._path(place)):
            self._write(path)

    def _on_change(self, place: tuple[int | None, int]) -> None:
        if os.path.exists(path := self._path(place, follows=True)):
            self._write(path)

    def _write(self, path: str, *, starts_anew: bool = False) -> None:
        """Notes a write. With ``starts_anew``, repeating it leaves nothing of the first time."""
        places = self._places
        if not path or path.startswith(_OWN_FILES) or _pattern(places["ignored"]).fullmatch(path):
            return
        is_inside = f"{path}/".startswith(f"{places['root']}/")
        if is_inside and places["saves"] and not self._is_excluded(path[len(places["root"]) + 1 :]):
            return
        if starts_anew and not is_inside and os.path.dirname(path) in places["temporary"]:
            self._replaced.add(path)
            if not os.path.lexists(path):  # otherwise its new content may be made from its old one
                self._scratch.add(path)
        if not (self._is_scratch(path) or _pattern(places["caches"]).fullmatch(path)):
            use = "unsaved" if is_inside or os.path.dirname(path) in places["temporary"] else "outside"
            self._use(use, path=path, pid=self._pid)
        self._written[path] = self._written.pop(path) if path in self._written else os.path.lexists(path)
        if len(self._written) > WRITES_MAX:
            self._has_more = True
            del self._written[next(iter(self._written))]

    def _is_excluded(self, path: str) -> bool:
        names, (by_name, by_path) = path.split("/"), map(_pattern, self._places["excluded"])
        return any(
            by_path.match("/".join(names[: at + 1])) or (".git" not in names[:at] and by_name.match(name))
            for at, name in enumerate(names)
        )

    def _is_scratch(self, path: str) -> bool:
        return path in self._scratch or (len(path) > 1 and self._is_scratch(os.path.dirname(path)))

    # --- other uses -------------------------------------------------------------------------------------------

    def _on_address(self, position: int, size: int) -> None:
        self._connect(self._arguments[position], self._integer(size))

    def _on_message(self, position: int) -> None:
        self._connect(*struct.unpack("PI", _memory_of(self._pid, self._arguments[position], 12)))

    def _connect(self, address: int, size: int) -> None:
        data = _memory_of(self._pid, address, min(size, 128)) if address and size >= 2 else b"\0\0"
        family, port = struct.unpack_from("H", data)[0], int.from_bytes(data[2:4])
        if family in (_socket.AF_INET, _socket.AF_INET6):
            packed = data[4:8] if family == _socket.AF_INET else data[8:24]
            host = _socket.inet_ntop(family, packed).removeprefix("::ffff:")
            if port not in (0, _DNS_PORT) and (host, port) != ("127.0.0.1", self._proxy_port):
                self._use("connection", host, port, host=host, port=port)
        elif family == _socket.AF_UNIX:
            name = os.fsdecode(data[3:].partition(b"\0")[0])
            path = self._resolved(chr(data[2]) + name, follows=False) if data[2] else f"@{name}"
            is_ours = path in (_SIDECAR, f"@{_ADDRESS.format(os.getpid())}")
            if not is_ours and (path.startswith("@") or os.path.exists(path)):
                self._use("socket", path, path=path)
        elif family not in (_socket.AF_UNSPEC, _socket.AF_NETLINK):
            self._use("unknown")

    def _on_signal(self, position: int, number: int) -> bool:
        """Returns whether the call has been carried out: a signal to ``$PPID`` is meant for the agent."""
        if not self._integer(number):
            return False
        pid = self._integer(position)
        self.signals.add(self._integer(number))
        if pid == os.getpid() or (pid and not is_descendant(abs(pid))):
            self._use("signal")
        note_signal(self._pid, self._parent if pid == os.getpid() else pid, self._integer(number))
        if pid == os.getpid():
            os.kill(self._parent, self._integer(number))
        return pid == os.getpid()

    def _on_signal_by_descriptor(self, position: int, number: int) -> None:
        with open(f"/proc/{self._pid}/fdinfo/{self._integer(position)}") as file:
            pid = int(_pattern(r"Pid:\s*(-?\d+)").findall(file.read())[0])
        if pid > 0 and self._integer(number):
            self.signals.add(self._integer(number))
            if not is_descendant(pid):
                self._use("signal")
            note_signal(self._pid, pid, self._integer(number))

    def _on_mount(self) -> None:
        self._use("unknown")
