"""Reads processes, any of which may end meanwhile or belong to another user.

A method of ``Process`` then raises ``ProcessError``. The functions here skip such a process, unless they say
otherwise. Two ``Process`` objects with the same id are equal only if the id has not been reused.
"""

from __future__ import annotations

import os
import stat
import struct
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

import psutil

from sidecar.base.util.files import opened
from sidecar.base.util.host import CLOCK_BOOTTIME
from sidecar.hook.commands.processes import HAS_PROC, stat_fields

Process = psutil.Process
ProcessError, AccessDenied, NoSuchProcess = psutil.Error, psutil.AccessDenied, psutil.NoSuchProcess
RUNNING, STOPPED, ZOMBIE = psutil.STATUS_RUNNING, psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE
process_ids = psutil.pids

_STATE, _PARENT, _START_OF_STACK, _EXIT_CODE = 0, 1, 25, 49
"""Positions in ``stat_fields``."""
_VARIABLE_BYTES_MAX = 128 << 10  # Linux's MAX_ARG_STRLEN


class Descriptor(NamedTuple):
    """An open file or socket of a process. ``target`` is a path, or a text such as ``socket:[INODE]``."""

    pid: int
    number: int
    target: str

    @property
    def link(self) -> str:
        """The path in ``/proc`` that leads to the open file."""
        return f"/proc/{self.pid}/fd/{self.number}"

    @property
    def is_standard(self) -> bool:
        """Whether it is a standard stream, which may be a socket to a service manager's log."""
        return self.number <= 2

    @property
    def socket_inode(self) -> int:
        """The inode of the socket, or 0 if this is no socket."""
        return int(self.target[8:-1]) if self.target.startswith("socket:[") else 0

    def is_writable(self) -> bool:
        """Returns whether the file is open for writing."""
        with suppress(OSError):
            return bool(os.lstat(self.link).st_mode & stat.S_IWUSR)
        return False


def processes_of(pids: Iterable[int]) -> Iterator[Process]:
    """Yields the processes that have some ids."""
    for pid in pids:
        with suppress(ProcessError):
            yield Process(pid)


def all_processes() -> Iterator[Process]:
    """Yields every process, the highest id first. The one that a caller looks for is usually among the newest."""
    return processes_of(reversed(process_ids()))


def descendants(roots: Iterable[Process]) -> set[Process]:
    """Returns the children of some processes, with their children and so on."""
    found: set[Process] = set()
    for root in roots:
        if root not in found:
            with suppress(ProcessError):
                found.update(root.children(recursive=True))
    return found


class Family:
    """Finds the descendants of one long-lived process again and again.

    No other process can become its descendant, so each of those is read only once. A process is known by its id
    and by the inode of its directory in ``/proc``, which changes when the id is used again.
    """

    def __init__(self, root: int) -> None:
        self._root, self._others = root, set[tuple[int, int]]()

    def members(self) -> set[Process]:
        """Returns the descendants."""
        if not HAS_PROC or self._root == 1:  # the first process adopts the orphans of any other
            return descendants(processes_of([self._root]))
        with os.scandir("/proc") as entries:
            listed = {(int(entry.name), entry.inode()) for entry in entries if entry.name.isdecimal()}
        others, children = {pid for pid, _ in listed & self._others}, defaultdict[int, list[int]](list)
        for pid in {pid for pid, _ in listed} - others - {self._root}:
            with suppress(OSError, IndexError):
                children[int(stat_fields(pid)[_PARENT])].append(pid)
        members, more = _below([self._root], children), _below([0, *others], children)
        self._others = {each for each in listed if each[0] in others or each[0] in more}
        return {*processes_of(members)}


def _below(roots: list[int], children: dict[int, list[int]]) -> set[int]:
    """Returns the descendants of some processes, and removes them from ``children``."""
    found = [*roots]
    for pid in found:
        found += children.pop(pid, ())
    return {*found[len(roots) :]}


def with_descendants(roots: Iterable[Process]) -> set[Process]:
    """Returns some processes and their descendants."""
    return (found := {*roots}) | descendants(found)


def status_of(process: Process) -> str:
    """Returns a state such as ``STOPPED``. A process that is gone counts as a ``ZOMBIE``."""
    with suppress(ProcessError):
        return process.status()
    return ZOMBIE


def is_dying(process: Process) -> bool:
    """Returns whether a process has lost its memory, but may still have open files."""
    with suppress(ProcessError, OSError):
        try:
            return not process.cmdline()
        except psutil.ZombieProcess:  # its main thread has ended
            return process.num_threads() > 1
    return False


def is_hidden(process: Process) -> bool:
    """Returns whether the system forbids this process to list the open files of another."""
    try:
        process.num_fds()
        process.cwd()  # needs the same right as each descriptor's link
    except (ProcessError, OSError) as error:
        return isinstance(error, AccessDenied)
    return False


def exit_status_of_zombie(pid: int) -> int | None:
    """Returns the status of an ended process, unless its parent has waited for it. It needs ``/proc``."""
    with suppress(OSError, IndexError):
        if (found := stat_fields(pid))[_STATE] == b"Z":
            return -(int(found[_EXIT_CODE]) & 0x7F) or int(found[_EXIT_CODE]) >> 8
    return None


def kill_all(processes: Iterable[Process]) -> None:
    """Sends SIGKILL to some processes."""
    for process in processes:
        with suppress(ProcessError):
            process.kill()


def cpu_time_s(processes: Iterable[Process]) -> float:
    """Returns the CPU time of some processes, and of the children that they have waited for."""
    total = 0.0
    for process in processes:
        with suppress(ProcessError):
            used = process.cpu_times()
            total += used.user + used.system + used.children_user + used.children_system
    return total


def process_clock() -> float:
    """Returns the time on the scale of ``create_time``, which on Linux counts from a rounded boot time."""
    return psutil.boot_time() + time.clock_gettime(CLOCK_BOOTTIME) if HAS_PROC else time.time()


def variables_of(process: Process) -> dict[str, str]:
    """Returns the variables that a process was started with."""
    with suppress(ProcessError, OSError):
        return process.environ()
    return {}


def variable_of(process: Process, name: str) -> str:
    """Returns the value of a variable that a process was started with, or ""."""
    return variables_of(process).get(name, "")


def moved_variables(pid: int) -> dict[str, str]:
    """Returns the variables of a process that may have overwritten them with its title, as Chromium does.

    Such a process copies them first. The pointers to the copies follow ``argc`` and ``argv`` on its stack.
    """
    word, found = struct.Struct("P"), {}
    with suppress(OSError, struct.error, OverflowError), opened(f"/proc/{pid}/mem", os.O_RDONLY) as memory:
        start = int(stat_fields(pid)[_START_OF_STACK])

        def word_at(index: int) -> int:
            return int(word.unpack(os.pread(memory, word.size, start + index * word.size))[0])

        index = word_at(0) + 2
        while address := word_at(index):
            entry = os.pread(memory, _VARIABLE_BYTES_MAX, address).partition(b"\0")[0]
            name, is_variable, value = os.fsdecode(entry).partition("=")
            if not is_variable:  # the process keeps its copies elsewhere
                return {}
            found[name] = value
            index += 1
        return found
    return {}


def read_proc(pid: int | str, name: str) -> bytes:
    """Returns a file of a process's directory in ``/proc``, such as ``maps``. Raises ``OSError``."""
    with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
        return file.readall()


def read_link(pid: int | str, name: str) -> str:
    """Returns the target of a link in that directory, such as ``exe``. Raises ``OSError``."""
    return os.readlink(f"/proc/{pid}/{name}")


def descriptors(pid: int) -> list[Descriptor]:
    """Returns the open files and sockets of a process. It needs ``/proc``."""
    found = []
    # The open directory saves a walk of its path for each link.
    with suppress(OSError), opened(f"/proc/{pid}/fd", os.O_RDONLY) as directory:
        for number in os.listdir(directory):
            try:
                found.append(Descriptor(pid, int(number), os.readlink(number, dir_fd=directory)))
            except OSError:  # it was closed meanwhile
                continue
    return found


def writing_descriptors(is_wanted: Callable[[str], bool]) -> Iterator[Descriptor]:
    """Yields the descriptors through which any process may write to a wanted path. It needs ``/proc``."""
    for pid in process_ids():
        yield from (each for each in descriptors(pid) if is_wanted(each.target) and each.is_writable())


def is_in_memory(path: str) -> bool:
    """Returns whether a path is on a tmpfs, where a process's writes dirty no page on a disk."""
    mounts = [each for each in psutil.disk_partitions(all=True) if f"{path}/".startswith(f"{each.mountpoint}/")]
    return bool(mounts) and max(mounts, key=lambda each: len(each.mountpoint)).fstype == "tmpfs"
