"""Reads from ``/proc`` what an agent has written and sent since the last look, whichever library did it.

A file that the agent holds open is its own. Any program may have changed another file in its directories, so the
agent's I/O counters must account for that. ``docs/internals/gate.md`` lists what this cannot see.
"""

from __future__ import annotations

import os
import re
import stat
import time
from collections.abc import Collection
from contextlib import suppress
from enum import IntEnum
from functools import lru_cache
from typing import NamedTuple

from bridge.calls.services.coding_agents import is_coding_agent
from bridge.workspace.content import is_pid_file
from sidecar.base.system.processes import (
    Descriptor,
    Process,
    ProcessError,
    descriptors,
    read_link,
    read_proc,
    variable_of,
    writing_descriptors,
)
from sidecar.base.system.sockets import TcpState, tcp_sockets
from sidecar.base.util.caches import BoundedDict
from sidecar.hook import STAND_IN
from sidecar.host.agent_side.directories import Directories, Stamp, stamp_of
from sidecar.host.agent_side.processes import COMMAND
from sidecar.host.agent_side.sockets import Traffic, may_be_hooked
from sidecar.host.agent_side.tree import RELAY, ProcessTree

FOUND_MAX = 256
OTHER_WRITER_S = 60.0
"""For how long another program's change of a file explains its next ones."""
_LIST_EVERY_S = 2.0
_TAIL_BYTES = _BLOCK_BYTES = 512
_LIBRARY = re.compile(rb" (/.*\.(?:so|node))$", re.MULTILINE)
"""The system's own libraries end in a version."""
_WRITES_NO_FILES = re.compile(
    rb"/lib-dynload/|/attach\.so$|__mypyc|-packages/(_?brotli|_cffi_backend|aiohttp|asyncpg|charset_normalizer"
    rb"|cryptography|frozenlist|google|google_crc32c|greenlet|grpc|httptools|jiter|markupsafe|msgspec|multidict"
    rb"|orjson|ormsgpack|propcache|psutil|psycopg\w*|pydantic_core|regex|rpds|sqlalchemy|tiktoken|uuid_utils"
    rb"|uvloop|watchfiles|websockets|wrapt|xxhash|yaml|yarl|zstandard|backports)[/.]"
)

Servers = tuple[tuple[int, str], ...]


class Scope(NamedTuple):
    """What to look at.

    Attributes:
        tree: the processes of an agent with a keeper.
        ports: the ports on which the sidecar listens.
        skipped: the directories that need no search, such as the workspace.
    """

    tree: ProcessTree
    ports: frozenset[int]
    skipped: tuple[str, ...]


class Evidence(IntEnum):
    """How well the system shows that the agent, and no other program, has changed a file."""

    NONE = 0
    COUNTERS = 1  # the agent has written enough bytes
    LIBRARY = 2  # and it has a native library that may write files, or no hook
    CERTAIN = 3  # it has the file open, or has written just that many bytes


class Write(NamedTuple):
    """A file that has changed.

    Attributes:
        stays_open: the agent has had it open since the last look, so no hook need have seen this write.
    """

    path: str
    appends: bool
    is_text: bool
    stays_open: bool
    evidence: Evidence


class Findings(NamedTuple):
    """The result of a look.

    Attributes:
        directory: the agent's working directory; "" if the system shows none of its servers.
        cpu_s: the time that the look has taken.
        open_files: the files that the agent has open for writing, except locks that hold at most a pid.
        connections: the TCP servers to which the agent has a connection.
    """

    writes: list[Write]
    addresses: list[str]
    directory: str
    cpu_s: float
    open_files: tuple[str, ...] = ()
    connections: tuple[str, ...] = ()


class _Counters(NamedTuple):
    """The bytes that processes have passed to ``write``, and those of the pages on disk that they have dirtied."""

    written: int = 0
    dirtied: int = 0


class _OpenFile(NamedTuple):
    stamp: Stamp
    appends: bool
    is_mapped: bool


def look(
    scope: Scope, servers: Servers, *, searches: bool, lent: tuple[str, ...] = (), has_hook: bool = True
) -> Findings:
    """Returns what has changed since the last call with this scope.

    Args:
        scope: see ``Scope``.
        servers: the id and the PID namespace of each process that receives messages.
        searches: False if a command has run meanwhile, which explains the changes to closed files.
        lent: the tokens of the foreign requests that have programs. Those are not looked at.
        has_hook: False if no hook watches the servers, so that any of their code may be unseen.
    """
    return _footprint(scope).look(servers, searches=searches and not lent, lent=lent, has_hook=has_hook)


def find_servers(scope: Scope) -> tuple[Servers, bool]:
    """Returns the keeper's processes that listen, and whether one could have the hook. It takes the first look."""
    try:
        namespace = read_link("self", "ns/pid")
        listeners = {process for process, _ in tcp_sockets(scope.tree.members(), [TcpState.LISTEN])}
        listeners = {process for process in listeners if not variable_of(process, COMMAND)}
    except (OSError, ProcessError):
        return (), True
    servers = tuple((process.pid, namespace) for process in listeners)
    look(scope, servers, searches=True)
    return servers, any(map(may_be_hooked, listeners))


@lru_cache(1)
def _footprint(scope: Scope) -> Footprint:
    return Footprint(scope)


class Footprint:
    """One agent's open files, sockets and counters, as they were at the last look."""

    def __init__(self, scope: Scope) -> None:
        self._scope, self._traffic = scope, Traffic(scope.ports)
        self._directories = Directories(scope.skipped)
        self._servers: Collection[tuple[int, str]] = ()
        self._lent: tuple[str, ...] = ()
        self._has_hook = True
        self._pids: list[int] = []
        self._new_pids: set[int] = set()
        self._listed_at, self._directory = 0.0, ""
        self._counters: dict[int, _Counters] = {}
        self._open: dict[str, _OpenFile] = {}
        self._has_library: dict[int, bool] = {}
        self._foreign: dict[str, Descriptor] = {}  # by path, how another program holds the file
        self._outputs: set[str] = set()
        self._own: set[str] = set()  # the closed files that the agent is known to write
        self._others = BoundedDict[str, float](FOUND_MAX)  # by path, until when another program is known to

    def look(
        self, servers: Servers, *, searches: bool, lent: tuple[str, ...] = (), has_hook: bool = True
    ) -> Findings:
        """See ``look``."""
        began, self._has_hook = time.thread_time(), has_hook
        if lent != self._lent:
            self._lent, self._listed_at = lent, 0.0
        if servers != self._servers or time.monotonic() > self._listed_at + _LIST_EVERY_S or self._has_new_step():
            self._list_processes(servers)
        counted, self._counters = self._counters, self._read_counters()
        was_open, sockets = self._open, self._read_descriptors()
        writes, growth = list[Write](), dict[str, int]()
        for path, file in (was_open | self._open).items():
            now = file.stamp if path in self._open else stamp_of(path)
            before = was_open[path].stamp if path in was_open else None
            has_changed = self._directories.is_recent(now) if before is None else now != before
            if has_changed or file.is_mapped:
                growth[path] = max(0, now.size - before.size) if before else 0
                if path not in self._outputs and (now.size or (before and before.size)):
                    stays_open = path in was_open and path in self._open
                    writes.append(Write(path, file.appends, _is_text(path), stays_open, Evidence.CERTAIN))
        if searches:
            writes += self._closed_files(counted, growth)
        else:
            self._directories.skip()
        addresses = [address for address, pid in self._traffic.used(sockets) if self._evades_hook(pid)]
        writes = [each._replace(path=_printable(each.path)) for each in writes]
        is_visible = any(pid in self._counters for pid, _ in servers)
        open_files = tuple(
            _printable(path) for path, file in self._open.items() if not is_pid_file(path, file.stamp.size)
        )
        cpu_s = time.thread_time() - began
        return Findings(writes, addresses, self._directory * is_visible, cpu_s, open_files, self._traffic.servers)

    def _evades_hook(self, pid: int) -> bool:
        return not self._has_hook or _has_native_code(pid)

    def _has_new_step(self) -> bool:
        """Whether a child was listed between its fork and the start of its program."""
        for pid in self._new_pids:
            with suppress(ProcessError):
                if _is_step(Process(pid), self._lent):
                    return True
        return False

    def _list_processes(self, servers: Collection[tuple[int, str]]) -> None:
        """Finds the agent's processes, apart from commands, coding agents and MCP servers, which are steps."""
        tree, found = self._scope.tree, set[Process]()
        self._servers, self._listed_at = servers, time.monotonic()
        for pid, namespace in servers:
            with suppress(OSError, ProcessError):
                if namespace == read_link("self", "ns/pid"):
                    server = Process(pid)
                    self._directory = server.cwd()
                    self._directories.add(self._directory, server.cmdline()[1:], server.environ())
                    found.update([server] if tree.keeper else [server, *server.children(recursive=True)])
        serving, parents, steps = dict(servers), dict[int, int](), set[int]()
        if not found:  # the agent has died, and its last writes may still be unread
            return
        for process in found | tree.members():
            with suppress(ProcessError):
                if process.pid not in serving and _is_step(process, self._lent):
                    steps.add(process.pid)
                parents[process.pid] = process.ppid()
        while more := {pid for pid, parent in parents.items() if parent in steps} - steps - serving.keys():
            steps |= more
        self._new_pids = parents.keys() - steps - serving.keys() - {*self._pids}
        self._pids = [*parents.keys() - steps]
        self._note_libraries()

    def _note_libraries(self) -> None:
        """Notes which processes have a library that may write files. A dead process keeps its last answer."""
        self._has_library = {pid: self._has_library.get(pid, False) for pid in self._pids}
        for pid in (pid for pid, has_one in self._has_library.items() if not has_one):
            with suppress(OSError):
                libraries = {*_LIBRARY.findall(read_proc(pid, "maps"))}
                self._has_library[pid] = not all(map(_WRITES_NO_FILES.search, libraries))

    def _read_counters(self) -> dict[int, _Counters]:
        """A parent inherits the counters of a dead child, so the keeper's show a killed agent's last writes."""
        keeper, found = self._scope.tree.keeper, {}
        for pid in self._pids:
            with suppress(OSError, IndexError):
                found[pid] = _counters_of(pid)
        with suppress(OSError, IndexError):
            total, own = _counters_of(keeper), _counters_of(keeper, f"task/{keeper}/io")
            found[keeper] = _Counters(total.written - own.written, total.dirtied - own.dirtied)
        return found

    def _read_descriptors(self) -> dict[int, Descriptor]:
        """Notes the files that are open for writing. Returns the descriptor of each socket, by inode."""
        known, self._open, sockets = self._open, {}, dict[int, Descriptor]()
        for each in (each for pid in self._pids for each in descriptors(pid)):
            if (inode := each.socket_inode) and not each.is_standard:
                sockets[inode] = each
            elif each.target.startswith("/"):
                with suppress(OSError):
                    if file := _open_file(each, known.get(each.target)):
                        self._open[each.target] = file
                        self._outputs.update([each.target] * each.is_standard)
        return sockets

    def _closed_files(self, counted: dict[int, _Counters], open_growth: dict[str, int]) -> list[Write]:
        """Returns the changed files that the agent does not hold open, if it has written anything."""
        used = _used_between(counted, self._counters)
        changed = self._directories.changes(has_written=used.written > 0, has_dirtied=used.dirtied > 0)
        changed = {path: each for path, each in changed.items() if not (path in open_growth or path in self._open)}
        output = sum(size for path, size in open_growth.items() if path in self._outputs)
        logged = sum(open_growth.values()) - output  # the sidecar may share the output's file
        if changed and _is_explained(_used_between(counted, self._read_counters()), (logged, logged + output)):
            for path in changed:
                self._others[path] = time.monotonic() + OTHER_WRITER_S
            self._own -= changed.keys()
            return []
        changed = {path: changed[path] for path in self._not_held_by_others(changed)}
        servers = dict(self._servers).keys() & counted or {*self._pids}
        writers = {pid for pid in self._pids if self._counters.get(pid) not in (None, counted.get(pid))}
        if not changed or not any(map(self._evades_hook, servers | writers)):
            return []
        self._note_libraries()
        used = _used_between(counted, self._read_counters())  # a write may have come during the search
        spare = used.written - logged
        writes = list[Write]()
        likely = Evidence.LIBRARY if any(self._has_library.values()) or not self._has_hook else Evidence.COUNTERS
        telling = {each for each in (spare, spare - output) if each % _BLOCK_BYTES}  # any database writes blocks
        total = sum(each.growth for each in changed.values())
        for path, change in [*changed.items()][:FOUND_MAX]:
            # A write to a page that is still dirty, or is in memory, dirties none.
            is_exact = not {change.growth, change.size, total}.isdisjoint(telling)
            is_likely = used.dirtied > 0 or change.is_in_memory or path in self._own or not self._has_hook
            is_likely &= self._others.get(path, 0) < time.monotonic()
            evidence = (
                Evidence.CERTAIN if is_exact else likely if is_likely and spare >= change.growth else Evidence.NONE
            )
            if (
                evidence
                and len(changed) == 1
                and not (open_growth.keys() - self._outputs)
                and len(self._own) < FOUND_MAX
            ):
                self._own.add(path)
            writes.append(Write(path, False, _is_text(path), stays_open=False, evidence=evidence))
        return writes

    def _not_held_by_others(self, paths: Collection[str]) -> list[str]:
        """Leaves out the files that another program has open for writing, such as its log or the journal."""
        if not all(path in self._foreign and _is_still_open(self._foreign[path]) for path in paths):
            found = writing_descriptors({*paths, *self._foreign}.__contains__)
            self._foreign = {each.target: each for each in found if each.pid not in self._pids}
        return [path for path in paths if path not in self._foreign]


def _printable(path: str) -> str:
    return path.encode(errors="replace").decode()


def _is_still_open(descriptor: Descriptor) -> bool:
    with suppress(OSError):
        return os.readlink(descriptor.link) == descriptor.target
    return False


def _is_step(process: Process, lent: tuple[str, ...]) -> bool:
    words = process.cmdline()
    is_marked = variable_of(process, COMMAND) or variable_of(process, RELAY)
    is_foreign = any(each in variable_of(process, "DHP_PROXY") for each in lent)
    return bool(is_marked) or is_foreign or str(STAND_IN) in words or is_coding_agent(words)


def _counters_of(pid: int, file: str = "io") -> _Counters:
    words = read_proc(pid, file).split()
    return _Counters(written=int(words[3]), dirtied=int(words[11]))


def _used_between(before: dict[int, _Counters], now: dict[int, _Counters]) -> _Counters:
    """Returns the sum of the processes' increases. A dead process's counters have moved to its parent."""
    written = sum(each.written for each in now.values()) - sum(each.written for each in before.values())
    dirtied = sum(each.dirtied for each in now.values()) - sum(each.dirtied for each in before.values())
    return _Counters(written, dirtied)


def _is_explained(used: _Counters, growths: Collection[int]) -> bool:
    """Whether the agent's open files account for all that it has written. A map dirties pages without a write."""
    return used.written in growths and bool(used.written or not used.dirtied)


def _open_file(descriptor: Descriptor, known: _OpenFile | None) -> _OpenFile | None:
    """Describes a descriptor if it writes to a regular file that has a name."""
    pid, number, path = descriptor
    if not (descriptor.is_writable() and stat.S_ISREG((found := os.stat(descriptor.link)).st_mode)):
        return None
    if not found.st_nlink:
        return None
    stamp = Stamp(found.st_ctime_ns, found.st_size)
    if known is not None:
        return known._replace(stamp=stamp)
    flags = int(read_proc(pid, f"fdinfo/{number}").split()[3], 8)
    # A write through a shared map may leave no time. SQLite and LMDB map only their locks in that way.
    may_be_mapped = flags & os.O_RDWR and not path.endswith(("-shm", "-lock", "/lock.mdb"))
    maps = read_proc(pid, "maps").splitlines() if may_be_mapped else []
    is_mapped = any(b" rw-s " in each and each.endswith(os.fsencode(path)) for each in maps)
    return _OpenFile(stamp, flags & (os.O_APPEND | os.O_RDWR) == os.O_APPEND, is_mapped)


def _has_native_code(pid: int) -> bool:
    """Whether a process may open files and sockets past the hook. Node does that only in an addon."""
    try:
        return not read_link(pid, "exe").endswith("/node") or b".node\n" in read_proc(pid, "maps")
    except OSError:
        return True


def _is_text(path: str) -> bool:
    """Whether a file that may be a log ends in text. To close a database would drop this process's locks on it."""
    if "log" not in "/".join(path.lower().split("/")[-2:]) or ".db" in path:
        return False
    with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW), "rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - _TAIL_BYTES))
        return b"\0" not in file.read(_TAIL_BYTES)
    return True  # it has been rotated away
