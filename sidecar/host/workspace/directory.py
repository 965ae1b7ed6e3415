"""Scans a directory into a tree, and brings it to the state of another tree.

Every path is opened one name at a time without following links, so nothing outside the directory is read or
written. A restore deletes and overwrites nothing: it moves the old node away and then creates the new one. If it
is interrupted, the next restore finds an ordinary difference.
"""

from __future__ import annotations

import errno
import fcntl
import filecmp
import os
import shutil
import stat
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from hashlib import sha256
from math import inf
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from bridge.workspace.authors import NEW_DIRECTORY_MODE, NEW_FILE_MODE
from bridge.workspace.excluded import is_cache
from bridge.workspace.tree import Exclusions, Node, Tree, changes, escaped, is_below, is_directory, listed, same
from sidecar.base.errors import WorkspaceError, WorkspaceTooLarge
from sidecar.base.util.files import opened
from sidecar.base.util.users import SIDECAR, User
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.workspace.inspector import Inspector
from sidecar.host.workspace.watcher import Watcher

CHUNK_BYTES = 256 << 10
NODE_BYTES = 1 << 10
"""Each file, directory and link counts for this much beside its content, which bounds the memory of a tree."""
READ_TRIES = 3
RECENT_MAX = 256
WATCHED_MIN = 2_000
"""A tree with fewer paths is checked whole in each scan."""
SETTLED_MIN = 500
"""Fewer paths are checked again in less time than it takes to see whether a process has one of them open."""
CLOCK_TICK_NS = 20_000_000
COARSE_TICK_NS = 2_000_000_000
"""A file that was changed within a tick of a scan may change again and keep its times, so it is read again."""

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FILE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_LINK_MODE = stat.S_IFLNK | 0o777

Signature = tuple[int, int, int, int, int]
SaveChunk = Callable[[str, bytes], None]
LoadChunk = Callable[[str], bytes]

_signature: Callable[[os.stat_result], Signature] = attrgetter(
    "st_mode", "st_ino", "st_size", "st_mtime_ns", "st_ctime_ns"
)


class _Listing(NamedTuple):
    """A directory's unchanged files at one scan, so that the next can check them all in one comparison.

    Attributes:
        names: everything in it.
        files, signatures, nodes, size: of those files.
        others: the remaining names.
    """

    names: list[str]
    files: list[str]
    signatures: list[Signature]
    nodes: dict[str, Node]
    size: int
    others: list[str]


class Digests(NamedTuple):
    """The files that scans have read, each with its signature at that time."""

    root: Path
    exclusions: Exclusions
    files: dict[str, tuple[Signature, Node]]


class _Settled(NamedTuple):
    """What a scan has found in a watched directory. It holds until an event there or below.

    Attributes:
        others, times, excluded: of its directories and links, and of its excluded names.
        size: the size of everything in and below it.
    """

    inode: int
    listing: _Listing
    others: dict[str, Node]
    times: dict[str, int]
    excluded: dict[str, list[int]]
    subdirectories: list[str]
    size: int


class Directory:
    """One open directory. It is created if it is missing. One thread at a time may use it.

    Attributes:
        root: its path, without links.
        exclusions: the paths that are left alone.
        user: everything is read and written with this user's rights.
        inspector: knows the processes that use it.
        excluded: the ``excluded.Places`` of the excluded paths that the last scan has met, except caches.
        times: the modification times of the directories and links at the last scan.
        was_torn: a file kept changing while the last scan read it.
        stopping: another thread may set it to end a scan or a restore early.

    Raises:
        WorkspaceError: from every method, if the file system refuses an operation.
    """

    def __init__(
        self, root: Path, exclusions: Exclusions, user: User = SIDECAR, side: AgentSideClient | None = None
    ) -> None:
        self.user, self.inspector = user, Inspector(root, side or AgentSideClient(user))
        self.root, self.exclusions, self.was_torn = root, exclusions, False
        self.stopping = threading.Event()
        self.excluded: dict[str, list[int]] = {}
        self.times: dict[str, int] = {}
        self._known: dict[str, tuple[Signature, Node]] = {}
        self._listings: dict[str, _Listing] = {}
        self._watcher: Watcher | None = None
        self._may_watch = True
        self._settled: dict[str, _Settled] = {}  # with a directory, it has all below it
        self._skipped: dict[str, _Settled] = {}  # the settled directories that this scan has reached
        self._merged: tuple[dict[str, _Settled], dict[str, Node]] = {}, {}  # the last ``_skipped``, and its nodes
        self._newly_settled: list[str] = []
        self._unsaved: set[str] = set()
        self._recent: dict[str, Signature] = {}
        self._parent: tuple[str, int] | None = None
        with self._translated("open"):
            user.make_directory(root)
            self._fd = self._open_root()

    def _open_root(self) -> int:
        """An agent in another container could lead the sidecar to its own files, by a link above the root."""
        with opened(self.root, _DIRECTORY) as fd:
            if self.inspector.side.container and Path(f"/proc/self/fd/{fd}").readlink() != self.root:
                raise OSError(errno.ELOOP, "its path leads through a link")
            return os.dup(fd)

    @property
    def inode(self) -> int:
        """Changes if the directory is replaced."""
        return os.fstat(self._fd).st_ino

    def try_lock(self) -> bool:
        """Takes the lock that keeps other tasks and sidecars out until ``close``. Returns False if it is held."""
        with self._translated("lock"):
            try:
                fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def unlock(self) -> None:
        """Gives up the lock."""
        with self._translated("unlock"):
            fcntl.flock(self._fd, fcntl.LOCK_UN)

    def close(self) -> None:
        """Releases the directory."""
        os.close(self._fd)
        self._stop_watching()

    def digests(self) -> Digests:
        """Returns what the scans have read. Any thread may call it."""
        return Digests(self.root, self.exclusions, self._known.copy())

    def adopt(self, digests: Digests) -> None:
        """Spares the first scan the files that another object has read, as far as they have not changed since."""
        theirs, own = digests.exclusions, self.exclusions
        if (digests.root, theirs.patterns, theirs.left_out) == (self.root, own.patterns, own.left_out):
            self._known, self._unsaved = digests.files.copy(), {*digests.files}

    # --- scanning ---------------------------------------------------------------------------------------------

    def scan(
        self, save: SaveChunk | None = None, bytes_max: float = inf, unread_max: float = inf,
        stored: Container[str] = (),
    ) -> Tree:  # fmt: skip
        """Returns the files. Sockets, pipes and devices are left out.

        Args:
            save: gets the chunks of every file that it has not been given yet, with their digests.
            bytes_max: a larger tree is an error, before any file is read.
            unread_max: so are more bytes in the files that it must read.
            stored: the digests of chunks that ``save`` does not need.
        """
        while save is not None and self._unsaved:
            known = self._known.get(path := self._unsaved.pop())
            if known is not None and not all(each in stored for each in known[1].chunks):
                del self._known[path]
                self._listings.pop(prefix := path[: path.rfind("/") + 1], None)
                self._unsettle(prefix)
        with self._translated("read"):
            tree, stale, size = self._walk_all()
            if size > bytes_max:
                raise WorkspaceTooLarge(f"its files have {size:,} bytes, and workspace.bytes_max is {bytes_max:,}")
            if stale and sum(NODE_BYTES + each.size for each in stale.values()) > unread_max:
                raise WorkspaceTooLarge("its changed files may not fit into its snapshots")
            for path in sorted(stale):
                self._check_stopping()
                if (node := self._read(path, save)) is not None:
                    tree[path] = node
        if len(self._known) + len(self._listings) > 2 * len(tree):
            self._listings, self._settled = {}, {}
            self._known = {path: each for path, each in self._known.items() if path in tree}
        return tree

    def survey(self) -> Tree:
        """Returns the files as ``scan`` does, but reads none. Those that it would read have no content."""
        with self._translated("read"):
            tree, stale, _ = self._walk_all()
        return tree | stale

    def survey_of(self, paths: Iterable[str]) -> Tree:
        """Returns the files at and below some excluded paths, without their content."""
        found: dict[str, Node] = {}

        def add(parent: int, name: str, path: str) -> None:
            self._check_stopping()
            with suppress(OSError):  # it has gone meanwhile
                found[path] = _unread(info := os.lstat(name, dir_fd=parent))
                for fd, child in _children(parent, name) if stat.S_ISDIR(info.st_mode) else ():
                    add(fd, child, f"{path}/{child}")

        with self._translated("read"):
            for path in sorted(paths):
                with suppress(OSError):
                    add(*self._locate(path), path)
        return found

    def leave_out(self, paths: Iterable[str]) -> None:
        """Adds paths to the exclusions."""
        left_out, self._listings, self._settled = self.exclusions.left_out.union(paths), {}, {}
        self._known = {path: each for path, each in self._known.items() if not is_below(path, left_out)}
        self.exclusions = Exclusions(self.exclusions.patterns, left_out)  # last, for ``digests`` in another thread

    def chunks(self, path: str) -> Iterator[bytes]:
        """Yields a file's chunks, as far as it can be read."""
        file = None
        with self._translated("read"), suppress(OSError):  # the user's rights must not outlast a yield
            parent, name = self._locate(path)
            file = os.fdopen(os.open(name, _FILE, dir_fd=parent), "rb")
        if file is not None:
            with file, suppress(OSError):
                while chunk := file.read(CHUNK_BYTES):
                    self._check_stopping()
                    yield chunk

    def check_all_next(self) -> None:
        """Has the next scan check every file, as if there were no watcher."""
        self._settled = {}

    def is_being_written(self) -> bool:
        """Returns whether one of the files that the last scan had to read has changed again."""
        with self._translated("read"):
            return not all(_has(*self._locate(path), each) for path, each in self._recent.items())

    def is_empty(self) -> bool:
        """Returns whether it has nothing but excluded names."""
        with self._translated("read"):
            return all(map(self.exclusions.matches, os.listdir(self._fd)))  # noqa: PTH208 - by descriptor

    def content(self, path: str, node: Node) -> bytes | None:
        """Returns a file's content, or None unless it is that of a node."""
        chunks: list[bytes] = []
        with self._translated("read"), suppress(OSError):
            parent, name = self._locate(path)
            with os.fdopen(os.open(name, _FILE, dir_fd=parent), "rb") as file:
                chunks = [file.read(CHUNK_BYTES) or b"" for _ in node.chunks]
        return b"".join(chunks) if [sha256(each).hexdigest() for each in chunks] == node.chunks else None

    def change_times(self, paths: Iterable[str]) -> dict[str, int]:
        """Returns the ``authors.Times`` of some paths."""
        with self._translated("read"):
            return {path: self._status(path).st_ctime_ns for path in sorted(paths)}

    def places(self, paths: Iterable[str]) -> dict[str, list[int]]:
        """Returns the ``excluded.Places`` of some paths."""
        with self._translated("read"):
            return {path: _place(self._status(path)) for path in paths}

    def _status(self, path: str) -> os.stat_result:
        """Returns the status of a path, or else of the nearest one above it."""
        while path:
            with suppress(OSError):
                parent, name = self._locate(path)
                return os.lstat(name, dir_fd=parent)
            path = path.rpartition("/")[0]
        return os.fstat(self._fd)

    def _follow_root(self) -> None:
        """Opens the root again if a tool has removed it or made a new one."""
        self.user.make_directory(self.root)
        if not os.path.samestat(self.root.lstat(), os.fstat(self._fd)):
            old, self._fd = self._fd, self._open_root()
            os.close(old)
            self._stop_watching()
            if not self.try_lock():
                raise WorkspaceError(f"{self.root} was replaced, and another task uses the new directory")

    def _walk_all(self) -> tuple[dict[str, Node], dict[str, Node], int]:
        """Returns the unchanged nodes, the files that must be read, and the size of both."""
        tree, stale = dict[str, Node](), dict[str, Node]()
        self.was_torn, self._recent, self.excluded, self._skipped = False, {}, {}, {}
        self._follow_root()
        self.times = {"": os.fstat(self._fd).st_mtime_ns}
        self._take_events()
        try:
            size = self._walk(self._fd, "", tree, stale)
            return self._skipped_nodes() | tree, stale, size
        finally:
            self._unsettle_files_in_use()

    def _walk(self, fd: int, prefix: str, tree: dict[str, Node], stale: dict[str, Node]) -> int:
        """Adds a directory's unchanged nodes to ``tree`` and the other files to ``stale``. Returns their size."""
        self._check_stopping()
        watcher, stale_before = self._watcher, len(stale)
        is_watched = watcher is not None and watcher.watch_directory(fd, prefix)
        names = os.listdir(fd)
        if watcher is not None and is_watched:
            is_watched = watcher.watch_files(fd, prefix, [each for each in names if prefix + each in self._known])
        listing = self._listings[prefix] = self._list(fd, prefix, names)
        tree.update(listing.nodes)
        size = listing.size
        for name in listing.others:
            path = prefix + name
            try:
                if not self.exclusions.matches(path):
                    info = os.lstat(name, dir_fd=fd)
                    size += NODE_BYTES + self._visit(fd, path, info, tree, stale)
                elif path in self.exclusions.left_out or not is_cache(path):
                    with suppress(OSError):
                        self.excluded[path] = _place(os.lstat(name, dir_fd=fd))
            except OSError as error:
                if error.errno not in _REPLACED:
                    error.filename = error.filename if "/" in str(error.filename) else f"./{path}"
                    raise
                self.was_torn = True
        if is_watched and prefix and len(stale) == stale_before and not self.was_torn:
            self._settle(prefix, os.fstat(fd).st_ino, listing, tree, size)
        return size

    def _list(self, fd: int, prefix: str, names: list[str]) -> _Listing:
        """Checks the signature of every file in a directory that an earlier scan has read."""
        last, known = self._listings.get(prefix), self._known
        if last is not None and last.names == names and not any(prefix + name in known for name in last.others):
            with suppress(OSError):
                if [_signature(os.lstat(name, dir_fd=fd)) for name in last.files] == last.signatures:
                    return last
        files, others, signatures, nodes = [], [], [], {}
        for name in names:
            if (cached := known.get(path := prefix + name)) is not None and _has(fd, name, cached[0]):
                files.append(name)
                signatures.append(cached[0])
                nodes[path] = cached[1]
            else:
                known.pop(path, None)
                others.append(name)
        size = sum(NODE_BYTES + each.size for each in nodes.values())
        return _Listing(names, files, signatures, nodes, size, others)

    def _visit(
        self, fd: int, path: str, info: os.stat_result, tree: dict[str, Node], stale: dict[str, Node]
    ) -> int:
        name = path.rpartition("/")[2]
        if stat.S_ISREG(info.st_mode):
            stale[path] = _unread(info)
            return info.st_size
        if stat.S_ISLNK(info.st_mode):
            tree[path] = Node(_LINK_MODE, content=os.readlink(name, dir_fd=fd))
            self.times[path] = info.st_mtime_ns
        elif stat.S_ISDIR(info.st_mode):
            if (settled := self._settled.get(prefix := f"{path}/")) is not None and settled.inode == info.st_ino:
                tree[path], self.times[path] = Node(info.st_mode), info.st_mtime_ns
                self._skip(prefix)
                return settled.size
            self._settled.pop(prefix, None)
            with opened(name, _DIRECTORY, dir_fd=fd) as inner:
                size = self._walk(inner, prefix, tree, stale)
                info = os.fstat(inner)  # only now would a change have an event
                tree[path], self.times[path] = Node(info.st_mode), info.st_mtime_ns
                return size
        return 0

    def _read(self, path: str, save: SaveChunk | None) -> Node | None:
        """Hashes a file. Returns None if it is gone."""
        self._known.pop(path, None)
        try:
            parent, name = self._locate(path)
            fd = os.open(name, _FILE, dir_fd=parent)
        except OSError as error:
            if error.errno not in _REPLACED:
                error.filename = f"./{path}"
                raise
            self.was_torn = True
            return None
        try:
            return self._hash(path, fd, save)
        finally:
            os.close(fd)

    def _hash(self, path: str, fd: int, save: SaveChunk | None) -> Node | None:
        node = None
        for _ in range(READ_TRIES):
            began, info, digests, size = time.time_ns(), os.fstat(fd), [], 0
            if not stat.S_ISREG(info.st_mode):
                break
            while size < info.st_size and (chunk := os.pread(fd, min(CHUNK_BYTES, info.st_size - size), size)):
                self._check_stopping()
                digests.append(sha256(chunk).hexdigest())
                size += len(chunk)
                if save is not None:
                    save(digests[-1], chunk)
            node = Node(info.st_mode, info.st_mtime_ns, size, " ".join(digests))
            if (signature := _signature(info)) == _signature(os.fstat(fd)):
                tick = CLOCK_TICK_NS if info.st_ctime_ns % 10**9 else COARSE_TICK_NS
                if info.st_ctime_ns + tick < began:
                    self._known[path] = signature, node
                if len(self._recent) < RECENT_MAX:
                    self._recent[path] = signature
                if save is None:
                    self._unsaved.add(path)
                return node
        self.was_torn = True
        return node

    # --- skipping unchanged directories -------------------------------------------------------------------------

    def _take_events(self) -> None:
        """Starts or stops the watcher, and forgets the directories in which it has seen something."""
        if self._watcher is not None and self._watcher.is_exhausted:
            self._stop_watching()
        elif self._watcher is not None:
            for prefix in [*self._settled] if (found := self._watcher.changed()) is None else found:
                self._unsettle(prefix)
        elif self._may_watch and len(self._known) >= WATCHED_MIN:
            paths = len(self._known) + len(self._listings)
            self._watcher, self._may_watch = Watcher.start(self.root, os.fstat(self._fd).st_dev, paths), False

    def _stop_watching(self) -> None:
        if self._watcher is not None:
            self._watcher.close()
        self._watcher, self._settled = None, {}

    def _settle(self, prefix: str, inode: int, listing: _Listing, tree: Tree, size: int) -> None:
        paths = [prefix + name for name in listing.others]
        others = {path: tree[path] for path in paths if path in tree}
        below = [f"{path}/" for path, node in others.items() if is_directory(node)]
        if all(each in self._settled for each in below):
            times = {path: self.times[path] for path in others}
            excluded = {path: self.excluded[path] for path in paths if path in self.excluded}
            self._settled[prefix] = _Settled(inode, listing, others, times, excluded, below, size)
            self._newly_settled.append(prefix)

    def _skip(self, prefix: str) -> None:
        settled = self._skipped[prefix] = self._settled[prefix]
        if settled.listing.others:
            self.times.update(settled.times)
            self.excluded.update(settled.excluded)
            for each in settled.subdirectories:
                self._skip(each)

    def _skipped_nodes(self) -> dict[str, Node]:
        """Returns the nodes in the skipped directories. Most of those were skipped by the last scan too."""
        before, nodes = self._merged
        for gone in (each for prefix, each in before.items() if self._skipped.get(prefix) is not each):
            for path in gone.listing.nodes | gone.others:
                del nodes[path]
        for new in (each for prefix, each in self._skipped.items() if before.get(prefix) is not each):
            nodes |= new.listing.nodes | new.others
        self._merged = self._skipped, nodes
        return nodes

    def _unsettle(self, prefix: str) -> None:
        while prefix:
            self._settled.pop(prefix, None)
            prefix = prefix[: prefix.rfind("/", 0, -1) + 1]

    def _unsettle_files_in_use(self) -> None:
        """A file that is opened later has an event, so only the directories of this scan need the check."""
        new, self._newly_settled = {each: self._settled[each].listing for each in self._newly_settled}, []
        if self._watcher is None or sum(len(each.names) for each in new.values()) < SETTLED_MIN:
            for prefix in new:
                self._unsettle(prefix)
        else:
            with self.user.suspended():  # other users' processes count too
                prefixes, inodes = self._watcher.in_use(self.inspector)
            for prefix, listing in new.items():
                if prefix in prefixes or any(each[1] in inodes for each in listing.signatures):
                    self._unsettle(prefix)

    # --- restoring --------------------------------------------------------------------------------------------

    def restore(
        self, current: Tree, target: Tree, load: LoadChunk, aside: Path, announce: Callable[[], None]
    ) -> None:
        """Brings the files from one state to another.

        Args:
            current: the result of the last scan.
            target: the state to reach.
            load: returns a chunk by its digest.
            aside: where to move whatever is displaced, under its own path. It is created if it is needed.
            announce: called before the first path is moved there.
        """
        wanted, self._recent = changes(current, target), {}
        gone: set[str] = set()
        modes: dict[str, int] = {}
        with self._translated("restore"):
            for path in sorted(wanted, key=lambda each: each.split("/")):
                self._check_stopping()
                old, new, above = current.get(path), wanted[path], path.rpartition("/")[0]
                if new is None and above in gone:
                    gone.add(path)
                elif new is not None and is_directory(old) and is_directory(new):
                    modes[path] = new.mode
                elif above not in gone and self._has_changed(path, old):
                    raise WorkspaceError(f"{escaped(path)} was changed while {self.root} was being restored")
                elif new is not None and same(old, new) and self._set_time(path, new):
                    continue
                else:
                    self._make_writable(above, current, modes)
                    self._displace(path, aside, announce)
                    gone.add(path)
                    if new is not None:
                        self._create(path, new, load, modes)
            for path in sorted(modes, reverse=True):
                os.fchmod(self._open_directory(path), stat.S_IMODE(modes[path]))

    def set_times(self, times: Mapping[str, int]) -> None:
        """Sets the times of directories and links, unless they are gone or another user's."""
        with self._translated("restore"):
            for path, time_ns in sorted(times.items()):
                with suppress(PermissionError, FileNotFoundError, NotADirectoryError):
                    parent, name = self._locate(path or ".")
                    info = os.lstat(name, dir_fd=parent)
                    if stat.S_ISDIR(info.st_mode) or (stat.S_ISLNK(info.st_mode) and info.st_nlink == 1):
                        os.utime(name, ns=(info.st_atime_ns, time_ns), dir_fd=parent, follow_symlinks=False)

    def move(self, moves: Mapping[str, str], aside: Path, announce: Callable[[], None]) -> None:
        """Renames paths and creates their new parents. Whatever is in the way is displaced, as in ``restore``."""
        left = dict(moves)
        with self._translated("restore"):
            while left:
                if (path := next((each for each in left if left[each] not in left), None)) is None:
                    raise WorkspaceError(f"excluded paths have changed places: {listed(sorted(left))}")
                names = (home := left.pop(path)).split("/")
                for above in ("/".join(names[:count]) for count in range(1, len(names))):
                    parent, name = self._locate(above)
                    if name not in os.listdir(parent) or not stat.S_ISDIR(self._status(above).st_mode):  # noqa: PTH208
                        self._displace(above, aside, announce)
                        os.mkdir(name, NEW_DIRECTORY_MODE, dir_fd=self._locate(above)[0])
                self._displace(home, aside, announce)
                with opened(".", _DIRECTORY, dir_fd=self._locate(home)[0]) as new_parent:
                    parent, name = self._locate(path)
                    os.rename(name, names[-1], src_dir_fd=parent, dst_dir_fd=new_parent)

    def unlink(self, paths: Iterable[str]) -> None:
        """Deletes files."""
        with self._translated("delete from"):
            for parent, name in map(self._locate, paths):
                os.unlink(name, dir_fd=parent)

    def delete(self, is_saved: Callable[[str, Node], bool]) -> None:
        """Deletes the files and links that ``is_saved`` accepts, and all directories that are then empty."""
        found = self.scan()
        with self._translated("delete from"):
            for path, node in sorted(found.items(), reverse=True):
                parent, name = self._locate(path)
                if is_directory(node):
                    with suppress(OSError):
                        os.rmdir(name, dir_fd=parent)
                elif is_saved(path, node):
                    os.fchmod(parent, stat.S_IRWXU)
                    os.unlink(name, dir_fd=parent)

    def _has_changed(self, path: str, scanned: Node | None) -> bool:
        """Returns whether a file was written since the scan. Replacing it would undo a tool's work unnoticed."""
        parent, name = self._locate(path)
        try:
            info = os.lstat(name, dir_fd=parent)
        except FileNotFoundError:
            return False
        if not stat.S_ISREG(info.st_mode) or self.exclusions.matches(path):
            return False
        if scanned is None:
            return name in os.listdir(parent)  # noqa: PTH208 - a file system may ignore case
        return (info.st_mode, info.st_mtime_ns, info.st_size) != scanned[:3]

    def _make_writable(self, path: str, current: Tree, modes: dict[str, int]) -> None:
        if path in current and is_directory(current[path]) and not current[path].mode & stat.S_IWUSR:
            modes.setdefault(path, current[path].mode)
            os.fchmod(self._open_directory(path), stat.S_IMODE(current[path].mode) | stat.S_IRWXU)

    def _set_time(self, path: str, node: Node) -> bool:
        """Sets a file's time, unless the file is another user's or has a hard link, which may be outside."""
        parent, name = self._locate(path)
        with suppress(PermissionError):
            if os.lstat(name, dir_fd=parent).st_nlink == 1:
                os.utime(name, ns=(node.mtime_ns, node.mtime_ns), dir_fd=parent, follow_symlinks=False)
                return True
        return False

    def _displace(self, path: str, aside: Path, announce: Callable[[], None]) -> None:
        parent, name = self._locate(path)
        try:
            mode = os.lstat(name, dir_fd=parent).st_mode
        except FileNotFoundError:
            return
        if stat.S_ISDIR(mode) and not mode & stat.S_IWUSR:  # moving a directory writes its ".."
            _set_directory_mode(parent, name, stat.S_IMODE(mode) | stat.S_IWUSR)
        with self.user.inside(aside, create=announce) as reached:
            if has_link(reached, path.rpartition("/")[0]):  # one that was displaced a moment ago
                raise WorkspaceError(f"{escaped(path)} was changed while {self.root} was being restored")
            (place := reached / path).parent.mkdir(parents=True, exist_ok=True)
            try:
                os.rename(name, place, src_dir_fd=parent)
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
                _copy_durably(parent, name, place)
                _remove(parent, name)

    def _create(self, path: str, node: Node, load: LoadChunk, modes: dict[str, int]) -> None:
        parent, name = self._locate(path)
        if stat.S_ISDIR(node.mode):
            os.mkdir(name, NEW_DIRECTORY_MODE, dir_fd=parent)
            modes[path] = node.mode
        elif stat.S_ISLNK(node.mode):
            os.symlink(node.content, name, dir_fd=parent)
        else:
            with os.fdopen(os.open(name, _NEW_FILE, NEW_FILE_MODE, dir_fd=parent), "wb") as file:
                file.writelines(map(load, node.chunks))
                file.flush()
                os.fchmod(file.fileno(), stat.S_IMODE(node.mode))
                os.utime(file.fileno(), ns=(node.mtime_ns, node.mtime_ns))

    # --- paths ------------------------------------------------------------------------------------------------

    def _locate(self, path: str) -> tuple[int, str]:
        """Returns a path's parent, open until the next call, and its name."""
        above, _, name = path.rpartition("/")
        return self._open_directory(above), name

    def _open_directory(self, path: str) -> int:
        if self._parent is None or self._parent[0] != path:
            self._close_parent()
            self._parent = path, os.dup(self._fd)
            try:
                for name in path.split("/") if path else ():
                    outer, self._parent = (
                        self._parent[1],
                        (path, os.open(name, _DIRECTORY, dir_fd=self._parent[1])),
                    )
                    os.close(outer)
            except OSError:
                self._close_parent()
                raise
        return self._parent[1]

    def _close_parent(self) -> None:
        if self._parent is not None:
            os.close(self._parent[1])
            self._parent = None

    def _check_stopping(self) -> None:
        if self.stopping.is_set():
            raise WorkspaceError(f"the work on {self.root} was stopped")

    @contextmanager
    def _translated(self, verb: str) -> Iterator[None]:
        try:
            with self.user.acting():
                yield
        except OSError as error:
            where = f" ({escaped(str(error.filename))})" if error.filename else ""
            raise WorkspaceError(f"cannot {verb} {self.root}{where}: {error.strerror}") from error
        except RecursionError:
            raise WorkspaceError(f"cannot {verb} {self.root}: its directories are nested too deeply") from None
        finally:
            self._close_parent()


def has_link(root: Path, path: str) -> bool:
    """Returns whether a path below a directory is a link, or leads through one."""
    return any(os.path.islink(root / each) for each in (Path(path), *Path(path).parents) if each.name)  # noqa: PTH114


def is_copy(root: Path, other_root: Path, path: str) -> bool:
    """Returns whether two directories have equal files or links at a path, or directories with equal names."""
    one, other = root / path, other_root / path
    with suppress(OSError):
        if has_link(root, path) or has_link(other_root, path):
            return one.readlink() == other.readlink()
        if one.is_dir():
            return {each.name for each in one.iterdir()} == {each.name for each in other.iterdir()}
        return filecmp.cmp(one, other, shallow=False)
    return False


def _set_directory_mode(parent: int, name: str, mode: int) -> None:
    with opened(name, _DIRECTORY, dir_fd=parent) as fd:
        os.fchmod(fd, mode)


def _unread(info: os.stat_result) -> Node:
    return Node(info.st_mode, info.st_mtime_ns, info.st_size) if stat.S_ISREG(info.st_mode) else Node(info.st_mode)


def _place(info: os.stat_result) -> list[int]:
    return [info.st_ino, 0 if stat.S_ISDIR(info.st_mode) else info.st_mtime_ns]


def _has(parent: int, name: str, signature: Signature) -> bool:
    try:
        return _signature(os.lstat(name, dir_fd=parent)) == signature
    except OSError:  # the caller visits it, and meets the error again
        return False


def _children(parent: int, name: str) -> Iterator[tuple[int, str]]:
    with opened(name, _DIRECTORY, dir_fd=parent) as fd:
        if os.fstat(fd).st_dev != os.fstat(parent).st_dev:
            raise OSError(errno.EBUSY, "another file system is mounted here", name)
        yield from ((fd, each) for each in os.listdir(fd))  # noqa: PTH208 - by descriptor


def _copy_durably(parent: int, name: str, place: Path) -> None:
    """Copies a node to another file system. A socket or a pipe has no content to keep."""
    info = os.lstat(name, dir_fd=parent)
    if stat.S_ISLNK(info.st_mode):
        place.symlink_to(os.readlink(name, dir_fd=parent))
    elif stat.S_ISDIR(info.st_mode):
        place.mkdir()
        for fd, child in _children(parent, name):
            _copy_durably(fd, child, place / child)
    elif stat.S_ISREG(info.st_mode):
        with os.fdopen(os.open(name, _FILE, dir_fd=parent), "rb") as source, place.open("xb") as copy:
            shutil.copyfileobj(source, copy)
            copy.flush()
            os.fchmod(copy.fileno(), info.st_mode & 0o777)
            os.fsync(copy.fileno())


def _remove(parent: int, name: str) -> None:
    if not stat.S_ISDIR(mode := os.lstat(name, dir_fd=parent).st_mode):
        os.unlink(name, dir_fd=parent)
        return
    if not mode & stat.S_IWUSR:
        _set_directory_mode(parent, name, stat.S_IRWXU)
    for fd, child in _children(parent, name):
        _remove(fd, child)
    os.rmdir(name, dir_fd=parent)
