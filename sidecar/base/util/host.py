"""Every call that differs between operating systems: a Linux implementation, and a portable one for macOS.

``DHP_PORTABLE=1`` selects the portable one on Linux too, so that it can be tested there. It does not change the
boot id or a file's location, which are stored: processes with and without the variable can share a store.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import mmap
import os
import platform
import re
import signal
import socket
import stat
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

VARIABLE: Final = "DHP_PORTABLE"
PORTABLE: Final = sys.platform != "linux" or os.environ.get(VARIABLE, "") not in ("", "0")

_TCP_OPTIONS: Final = {"TCP_NOTSENT_LOWAT": 25} if sys.platform == "linux" else {}
"""Options that a Python built against an old C library, such as conda's, has no name for."""
CLOCK_BOOTTIME: Final = 7
"""Linux's number for the clock that counts time asleep. Such a Python has no name for it either."""

_LIBC: Final = ctypes.CDLL(None, use_errno=True)

# The tests of ``sys.platform`` below let ``mypy --platform darwin`` prove that no Linux-only name is reached.


# -----------------------------------------------------------------------------------------------------------------
# The clock that all processes of a host share, and the ids of the boot and the network.
#
# The clock never jumps and keeps running during sleep, so neither setting the time nor closing a laptop extends a
# lease. Its readings are comparable only within one boot. On macOS, ``time.monotonic`` stops during sleep and
# CLOCK_MONOTONIC_RAW does not; see Apple's clock_gettime(3).


_CLOCK: int = time.CLOCK_MONOTONIC_RAW if sys.platform == "darwin" else time.CLOCK_MONOTONIC
if sys.platform == "linux" and not PORTABLE:
    _CLOCK = CLOCK_BOOTTIME


def uptime_s() -> float:
    """Returns the seconds since the host booted, including time asleep."""
    return time.clock_gettime(_CLOCK)


def uptime_ms() -> int:
    """Returns ``uptime_s`` in whole milliseconds."""
    return time.clock_gettime_ns(_CLOCK) // 1_000_000


def boot_id() -> str:
    """Returns the kernel's id for the current boot.

    Raises:
        OSError: the system has none.
    """
    if not hasattr(_LIBC, "sysctlbyname"):
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    # Not kern.boottime, which changes when the time is set.
    if _LIBC.sysctlbyname(b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)):
        raise OSError(ctypes.get_errno(), "this system has no kern.bootsessionuuid")
    return value.value.decode("ascii").lower()


@cache
def network_id() -> int:
    """Returns the id of this process's network namespace, which has a loopback of its own; 0 if there are none."""
    return _namespace_id("net")


def mounts_id() -> int:
    """Returns the id of this process's mount namespace; 0 if there are none."""
    return _namespace_id("mnt")


def _namespace_id(kind: str) -> int:
    try:
        return Path("/proc/self/ns", kind).stat().st_ino
    except OSError:
        return 0


# -----------------------------------------------------------------------------------------------------------------
# Flushing and allocating.
#
# On macOS, fsync leaves the data in the drive's cache, where a power failure loses it. F_FULLFSYNC empties that
# cache; see Apple's fsync(2). SQLite uses it only with ``PRAGMA fullfsync``.


_NOT_SUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)
_ZEROS_BYTES: Final = 1 << 20


def flush(descriptor: int) -> None:
    """Makes an open file, or an open directory's list of names, survive a power failure."""
    if (full := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full)
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED:  # after an I/O error, a second try might falsely succeed
                raise
        else:
            return
    os.fsync(descriptor)


def flush_data(descriptor: int) -> None:
    """Like ``flush``, but may skip the file's timestamps."""
    if sys.platform == "linux" and not PORTABLE:
        os.fdatasync(descriptor)
    else:
        flush(descriptor)


def allocate(descriptor: int, size: int) -> None:
    """Extends a file to ``size`` bytes with blocks that are reserved on the disk. Its content stays."""
    current_size = os.fstat(descriptor).st_size
    if sys.platform == "linux" and not PORTABLE and current_size < size:
        os.posix_fallocate(descriptor, current_size, size - current_size)
        return
    while current_size < size:
        current_size += os.pwrite(descriptor, bytes(min(size - current_size, _ZEROS_BYTES)), current_size)


# -----------------------------------------------------------------------------------------------------------------
# The identity of files, and the file systems that hold them.
#
# ``os.stat`` also requests timestamps. After that, Linux 6.13 and later must give the next write a newer
# timestamp, which updates the inode in the middle of a commit. The store checks its WAL after every commit, so it
# calls statx(2) without timestamps. See "Multigrain Timestamps" in the kernel documentation.


_AT_FDCWD, _STATX_MASK = -100, 0x100 | 0x200  # AT_FDCWD; STATX_INO | STATX_SIZE (no timestamps)
_BUFFER, _FIELDS = ctypes.c_char * 256, struct.Struct("=32xQQ88xII")  # inode, size; the device's two numbers
_statx: Final = None if PORTABLE else getattr(_LIBC, "statx", None)

_MACHINE_ID: Final = Path("/etc/machine-id")
_FS_IOC_GETVERSION: Final = 0x80087601
_MOUNT_LINE: Final = re.compile(r"^.*? on (/.*?) (?:type (\S+) \(|\((\w+)[,)])[^()]*\)?$", re.MULTILINE)


class FileStat(NamedTuple):
    """A file's identity (device and inode) and its size in bytes."""

    device: int
    inode: int
    size: int

    @property
    def identity(self) -> tuple[int, int]:
        """The file's identity: (device, inode)."""
        return self.device, self.inode


def stat_file(path: Path | bytes) -> FileStat:
    """Returns the identity and size of the file at a path. Frequent callers pass bytes to skip the encoding.

    Raises:
        OSError: the file is missing or inaccessible.
    """
    buffer = _BUFFER()
    if _statx is None or _statx(_AT_FDCWD, bytes(path), 0, _STATX_MASK, buffer):
        # statx failed, or libc or the sandbox lacks it. stat either works or raises the real error.
        found = Path(os.fsdecode(path)).stat()
        return FileStat(found.st_dev, found.st_ino, found.st_size)
    inode, size, major, minor = _FIELDS.unpack_from(buffer)
    return FileStat(os.makedev(major, minor), inode, size)


def file_location(descriptor: int, machine_id: Path = _MACHINE_ID) -> str:
    """Returns a text that identifies an open file. It survives a reboot, and differs for a copy.

    On Linux it has the machine id, the file system's id, the inode number and the inode's generation, since a
    restored file may reuse the number. On macOS the file system's id may change at a reboot, so the file's time of
    creation stands in.

    Args:
        descriptor: the open file.
        machine_id: the file that holds the machine id; see machine-id(5).
    """
    host, version, found = "", 0, os.fstat(descriptor)
    with suppress(OSError, UnicodeDecodeError):
        host = machine_id.read_text(encoding="ascii").strip()
    if (created := getattr(found, "st_birthtime", None)) is not None:
        return f"{host}::{found.st_ino}:{round(created * 1e6):x}"
    with suppress(OSError):
        (version,) = struct.unpack("I", fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, b"\0" * 8)[:4])
    return f"{host}:{os.fstatvfs(descriptor).f_fsid:x}:{found.st_ino}:{version:x}"


def mounts() -> list[tuple[str, str]]:
    """Returns each mount point and its type of file system, in the order of mounting.

    Raises:
        OSError: the table cannot be read.
    """
    if not PORTABLE:
        return parse_mountinfo(Path("/proc/self/mountinfo").read_text("utf-8", "surrogateescape"))
    path = {"PATH": "/sbin:/bin:/usr/sbin:/usr/bin"}
    listed = subprocess.run(["mount"], env=path, capture_output=True, check=False)  # noqa: S607 - a fixed PATH
    return parse_mount_output(os.fsdecode(listed.stdout))


def parse_mountinfo(text: str) -> list[tuple[str, str]]:
    """Parses Linux's ``mountinfo``; see proc(5)."""
    lines = (line.partition(" - ") for line in text.splitlines())
    return [
        (fields.split(" ")[4].encode().decode("unicode_escape"), rest.split(" ")[0]) for fields, _, rest in lines
    ]


def parse_mount_output(text: str) -> list[tuple[str, str]]:
    """Parses the output of mount(8), in the form of macOS or of Linux."""
    return [(where, linux or bsd) for where, linux, bsd in _MOUNT_LINE.findall(text)]


def open_descriptors() -> list[int]:
    """Returns this process's file descriptors. Some may have been closed since."""
    return [int(each.name) for each in Path("/dev/fd" if PORTABLE else "/proc/self/fd").iterdir()]


# -----------------------------------------------------------------------------------------------------------------
# Locks on byte ranges, and waiting for a counter in shared memory.


_FLOCK: Final = struct.Struct("hhqqi4x")
_SYS_FUTEX: Final = None if PORTABLE else {"x86_64": 202, "aarch64": 98, "riscv64": 98}.get(platform.machine())


class _Timespec(ctypes.Structure):
    _fields_ = (("sec", ctypes.c_long), ("nsec", ctypes.c_long))


class RangeLocks:
    """Exclusive locks on byte ranges through one descriptor. The kernel frees them when the process dies.

    Linux has locks that belong to the descriptor. POSIX locks belong to the process, so the portable
    implementation keeps this process's other descriptors out itself. Closing any descriptor of the file drops all
    of a process's POSIX locks on it: use these locks for fairness, never for safety.
    """

    _held: Final[dict[RangeLocks, list[range]]] = {}
    _changing = threading.Lock()

    def __init__(self, descriptor: int) -> None:
        found = os.fstat(descriptor)
        self._descriptor, self._file = descriptor, (found.st_dev, found.st_ino)

    def try_lock(self, start: int, length: int) -> bool:
        """Locks a range, unless another holder has any of it."""
        try:
            if sys.platform == "linux" and not PORTABLE:
                lock = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, length, 0)
                fcntl.fcntl(self._descriptor, fcntl.F_OFD_SETLK, lock)
                return True
            with self._changing:
                others = (ranges for by, ranges in self._held.items() if by is not self and by._file == self._file)  # noqa: SLF001
                if any(each.start < start + length and start < each.stop for ranges in others for each in ranges):
                    return False
                fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)
                self._held.setdefault(self, []).append(range(start, start + length))
        except (BlockingIOError, PermissionError):  # POSIX allows either
            return False
        return True

    def unlock_all(self) -> None:
        """Frees every range that was locked through this object."""
        if sys.platform == "linux" and not PORTABLE:
            fcntl.fcntl(self._descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(fcntl.F_UNLCK, os.SEEK_SET, 0, 0, 0))
            return
        with self._changing:
            for each in self._held.pop(self, ()):
                fcntl.lockf(self._descriptor, fcntl.LOCK_UN, len(each), each.start)

    @classmethod
    def _forget(cls) -> None:
        cls._held.clear()
        cls._changing = threading.Lock()


os.register_at_fork(after_in_child=RangeLocks._forget)  # noqa: SLF001 - a child inherits no POSIX locks


def wait_for_change(counter: ctypes.c_uint32, seen: int, limit_s: float) -> None:
    """Sleeps until ``wake_all`` is called for a shared counter that is still ``seen``. It may return sooner."""
    if _SYS_FUTEX is None:
        time.sleep(limit_s / 20)
        return
    limit = _Timespec(0, int(limit_s * 1e9))
    _LIBC.syscall(_SYS_FUTEX, ctypes.byref(counter), 0, ctypes.c_uint32(seen), ctypes.byref(limit), None, 0)


def wake_all(counter: ctypes.c_uint32) -> None:
    """Wakes the processes that wait for a shared counter to change."""
    if _SYS_FUTEX is not None:
        _LIBC.syscall(_SYS_FUTEX, ctypes.byref(counter), 1, 0x7FFFFFFF, None, None, 0)


# -----------------------------------------------------------------------------------------------------------------
# Sockets.


_SOCKET_DIRECTORY_BYTES: Final = 64
"""A Unix socket's whole path may have 103 bytes on macOS, and 107 on Linux."""

_DATAGRAM_BUFFER_BYTES: Final = 1 << 18
SOCKET_PREFIX: Final = "dhp-"
"""Begins the name to which a sidecar binds a Unix socket. The kernel still reports that name after a rename."""
_SHORT_PATHS: Final = Path("/tmp")  # noqa: S108 - TMPDIR is long on macOS; the directory in it is checked


def set_tcp_options(connection: socket.socket, **options: int) -> None:
    """Sets those of the ``TCP_*`` options that the system has."""
    for name, value in options.items():
        other_name = "TCP_KEEPALIVE" if name == "TCP_KEEPIDLE" else name  # on macOS
        if (option := getattr(socket, name, getattr(socket, other_name, _TCP_OPTIONS.get(name)))) is not None:
            connection.setsockopt(socket.IPPROTO_TCP, option, value)


def unix_datagram_socket() -> socket.socket:
    """Returns a non-blocking Unix datagram socket."""
    created = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    created.setblocking(False)
    if PORTABLE:  # by default, macOS sends at most 2 KiB and buffers 4 KiB
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            created.setsockopt(socket.SOL_SOCKET, option, _DATAGRAM_BUFFER_BYTES)
    return created


def abstract_address(name: str) -> str:
    """Returns the address of a Unix socket that needs no file.

    Raises:
        OSError: the system has no such sockets.
    """
    if PORTABLE:
        raise OSError(errno.ENOTSUP, "abstract sockets need Linux")
    return f"\0{name}"


def socket_directory(directory: Path, descriptor: int) -> str:
    """Returns a path to an open directory that is short enough for the addresses of Unix sockets in it.

    Raises:
        OSError: a link to it is needed, and cannot be made.
    """
    if not PORTABLE:
        return f"/proc/self/fd/{descriptor}"
    directory = directory.absolute()
    if len(bytes(directory)) <= _SOCKET_DIRECTORY_BYTES:
        return str(directory)
    links = _SHORT_PATHS / f"dhp-sidecar-{os.geteuid()}"
    links.mkdir(mode=0o700, exist_ok=True)
    found = links.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise PermissionError(errno.EPERM, "it is not a private directory", str(links))
    link = links / sha256(bytes(directory)).hexdigest()[:24]
    with suppress(FileExistsError):
        link.symlink_to(directory)
    return str(link)


# -----------------------------------------------------------------------------------------------------------------
# Memory.


_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # of glibc's malloc.h


def tune_allocator(large_bytes: int) -> None:
    """Makes glibc return blocks of ``large_bytes`` or more as soon as they are freed."""
    if not PORTABLE and hasattr(_LIBC, "mallopt"):
        _LIBC.mallopt(_M_MMAP_THRESHOLD, large_bytes)
        _LIBC.mallopt(_M_TRIM_THRESHOLD, 4 * large_bytes)  # or each copy of a prompt gets new pages
        _LIBC.mallopt(_M_ARENA_MAX, 1)  # otherwise each thread's arena keeps its peak size


def trim_allocator() -> None:
    """Makes glibc return its free pages to the operating system."""
    if not PORTABLE and hasattr(_LIBC, "malloc_trim"):
        _LIBC.malloc_trim(0)


def private_memory_meter() -> Callable[[], int]:
    """Returns a function that measures the process's private resident bytes.

    The portable one returns 0. Without ``trim_allocator``, freed memory would count as used and refuse new work.
    """
    if PORTABLE:
        return lambda: 0
    statm = Path("/proc/self/statm").open("rb", buffering=0)  # noqa: SIM115 - kept open, since it is read often

    def measure() -> int:
        _, resident, shared, *_ = os.pread(statm.fileno(), 256, 0).split()
        return (int(resident) - int(shared)) * mmap.PAGESIZE

    return measure


def memory_limits(proc: Path | None = None) -> Iterator[int]:
    """Yields the memory limits of the process's cgroup and of those above it, given its directory in ``/proc``."""
    for file in () if PORTABLE and proc is None else _limit_files(proc or Path("/proc/self")):
        with suppress(OSError, ValueError):  # the root has no such file, and "max" means no limit
            yield int(file.read_text())


def _limit_files(proc: Path) -> Iterator[Path]:
    """Yields the files that may limit the process's memory, in cgroups v1 and v2."""
    try:
        groups = [line.split(":", 2) for line in (proc / "cgroup").read_text().splitlines()]
        mounts = [line.split() for line in (proc / "mountinfo").read_text().splitlines()]
    except OSError:
        return
    for _, controllers, group in groups:
        for _, _, _, root, mounted_at, *_, kind, _, options in mounts:
            if kind == "cgroup2" and not controllers:
                names = ["memory.max", "memory.high"]
            elif kind == "cgroup" and "memory" in controllers.split(",") and "memory" in options.split(","):
                names = ["memory.limit_in_bytes"]
            else:
                continue
            below = Path(group).relative_to(root) if Path(group).is_relative_to(root) else Path()
            yield from (Path(mounted_at, each, name) for each in (below, *below.parents) for name in names)


# -----------------------------------------------------------------------------------------------------------------
# Ties between a process and its descendants. Only Linux has them; see prctl(2).


_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36


def adopt_orphans() -> bool:
    """Makes this process the parent of its descendants whose own parent ends. Returns whether that is possible."""
    return not PORTABLE and bool(_LIBC.prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0)


def die_with_parent() -> None:
    """Has the kernel kill this process when its parent ends, if that is possible."""
    if not PORTABLE:
        _LIBC.prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))


# -----------------------------------------------------------------------------------------------------------------
# Starting programs. ``subprocess`` uses vfork on Linux, unless it has to change the user or call a function. In
# those cases, and on macOS, it forks, which runs every library's fork handlers in the child.


def disable_grpc_fork_handlers() -> None:
    """Keeps gRPC from restarting its threads in a forked child, where they crash once its files are closed.

    gRPC reads the variable at its first channel or server. It stays out of ``os.environ``, so that a launched
    agent does not inherit it.
    """
    os.putenv("GRPC_ENABLE_FORK_SUPPORT", "0")


def home() -> str:
    """Returns this user's home directory, or "~" if it has none."""
    return os.path.expanduser("~")  # noqa: PTH111 - pathlib raises then
