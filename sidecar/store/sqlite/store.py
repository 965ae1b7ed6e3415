"""The ``SqliteStore`` class, which opens a sidecar's files and connects the writer, voter, readers and sessions.

One SQLite file holds the journals, and any number of processes on one host may share it. Next to it are the
sessions database (``<db>-sessions``), the writers' fair lock (``-turns``), the lock files (``-locks``, ``-open``,
``-use``), the wake-up sockets (``-wake``) and the space kept for a full disk (``-reserve``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Self

from bridge.consensus.lease import LEASE_MARGIN_MS, LEASE_TTL_MS
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Entry
from sidecar.base.errors import StoreUnavailable
from sidecar.base.ports import Leases, Voter
from sidecar.base.records import Encryption, IdleTask, StoppedTask
from sidecar.base.util.background import awaited
from sidecar.base.util.files import on_failure
from sidecar.base.util.host import boot_id
from sidecar.store.changes import Changes, TailCache, cut
from sidecar.store.grouping import OPERATION_BYTES
from sidecar.store.placement import SingleVoterPlacement
from sidecar.store.sqlite import encryption, operations, queries, retention
from sidecar.store.sqlite.connection import auxiliary_path, path_of, translate_errors
from sidecar.store.sqlite.database import StoreLock, check, prepare, recognise
from sidecar.store.sqlite.notify import ChangeNotifier
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.sessions import SessionFile, Sessions
from sidecar.store.sqlite.space import with_reserve
from sidecar.store.sqlite.voter import HolderBlocks, LeaseView, LocalVoter, SqlVoter
from sidecar.store.sqlite.writer import Writer


class SqliteStore(Reads, SingleVoterPlacement):
    """The SQLite ``ports.Store``. Create it with ``open`` and use it only from the event loop that opened it.

    Attributes:
        voter_id: the id under which it votes (``bridge.consensus.voterid``).
        voter: this store as a voter.
        sessions: the sessions of the processes that use the store.
        recent: the cache of recent entries for subscribed tasks.
        wake: change notifications between processes.
        writer: this process's writer thread.
    """

    rewinds = 0  # a file has no replica to fail over to

    def __init__(
        self, path: Path, store_files: StoreFiles, holder_blocks: HolderBlocks | None, *, alone: bool
    ) -> None:
        boot, files = boot_id(), store_files.files
        self.path, self.voter_id, self._use = path, store_files.voter_id, store_files.use
        super().__init__(path, boot)
        self.wake = ChangeNotifier(auxiliary_path(path, "wake"), partial(queries.committed_positions, self))
        self.recent = TailCache()
        self.writer = Writer(path, boot, self._on_commit, replaceable=alone)
        self.wake.request_poll = self.writer.request_poll
        self.on_change, self.watch = self.wake.on_change, self.wake.watch
        self.voter: Voter = SqlVoter(
            self.writer, self, holder_blocks or (lambda holder, _: files.blocks(holder)), alone=alone
        )
        self.sessions: Leases = Sessions(files, self.wake)
        self.is_encrypted = encryption.state(path) is not Encryption.OFF
        self._closed = False

    @classmethod
    async def open(
        cls,
        url: str | Path,
        *,
        ttl_ms: int = LEASE_TTL_MS,
        margin_ms: int = LEASE_MARGIN_MS,
        holder_blocks: HolderBlocks | None = None,
        alone: bool = True,
    ) -> Self:
        """Opens a store, creating it if necessary.

        Args:
            url: ``sqlite:///relative``, ``sqlite:////absolute`` or a path.
            ttl_ms: how long a session's renewal lasts.
            margin_ms: the extra time that other processes wait before they treat a lease as expired.
            holder_blocks: decides whether an owner's session blocks a claim. The default uses this store's
                sessions.
            alone: this store is the only voter of its handoffs, and any number of processes may share it.
                Otherwise it is one voter of several (``local_voter``), and only this process may open it.

        Raises:
            StoreError: see the subclasses.
            ConfigError: the URL does not name a SQLite file.
        """
        path = path_of(url)
        files = await asyncio.to_thread(open_files, path, ttl_ms, margin_ms, alone=alone)
        return cls(path, files, holder_blocks, alone=alone)

    def local_voter(self, leases: LeaseView, *, listed: bool = True) -> LocalVoter:
        """Returns this store as one voter of a cluster.

        Args:
            leases: this host's record of sessions.
            listed: the member list in this store determines each handoff's voters. False in a pair.
        """
        return LocalVoter(self.voter_id, self.writer, self, leases, listed=listed)

    async def close(self) -> None:
        """Commits queued writes, waits for running reads and frees the locks of unreleased sessions."""
        if not self._closed:
            self._closed = True
            await self.writer.close()
            self.wake.close()
            await super().close()
            await self.sessions.close()
            self._use.close()

    @property
    def commits(self) -> int:
        return self.writer.commits

    def inbox_put(self, task: str, kind: str, body: bytes) -> Coroutine[Any, Any, int]:
        return awaited(
            self.writer.submit(lambda rows: rows.inbox_put(task, kind, body), OPERATION_BYTES + len(body))
        )

    def inbox_delete(self, ids: Sequence[int]) -> asyncio.Future[None]:
        """Deletes inbox rows that another sidecar has consumed."""
        return self.writer.submit(lambda rows: rows.inbox_done(ids))

    async def mark_elsewhere(self, tasks: Sequence[str]) -> None:
        """Marks handoffs as continuing on another host, so that sweeps skip them."""
        await self.writer.submit(partial(operations.mark_elsewhere, tasks))

    def check_writable(self) -> Coroutine[Any, Any, None]:
        return awaited(self.writer.submit(operations.probe))

    def put_value(self, name: str, value: str) -> Coroutine[Any, Any, None]:
        return awaited(
            self.writer.submit(partial(operations.put_value, name, value), OPERATION_BYTES + len(value))
        )

    async def purgeable_tasks(self, before_ms: int, limit: int) -> list[str]:
        """Returns client tasks that ended before ``before_ms`` and have no pending push notifications."""
        return await self.run(partial(retention.purgeable_tasks, before_ms, limit))

    async def idle_tasks(self, before_ms: int, limit: int) -> tuple[int, list[IdleTask]]:
        return await self.run(partial(operations.idle_tasks, before_ms, limit))

    async def open_reviews(self) -> list[StoppedTask]:
        return await self.run(partial(operations.stopped_tasks, operations.REVIEWS))

    async def open_dead_letters(self) -> list[StoppedTask]:
        return await self.run(partial(operations.stopped_tasks, operations.DEAD_LETTERS))

    def report_idle(self, tasks: Sequence[IdleTask]) -> Coroutine[Any, Any, list[IdleTask]]:
        return awaited(self.writer.submit(partial(operations.report_idle, tasks), OPERATION_BYTES * len(tasks)))

    def purge(self, task: str, tombstone: Tombstone | None = None) -> Coroutine[Any, Any, bool]:
        """Replaces a finished task with a tombstone, its own or a voter's. Returns whether the task is purged."""
        return retention.carry_out(self.writer, retention.purge_op(task, tombstone))

    def _on_commit(self, changes: Changes) -> None:
        self.recent.apply_commit(changes)  # update the cache first: notified listeners read it at once
        self.wake.on_commit(changes)

    async def erase(self, tombstone: Tombstone) -> Sequence[str]:
        await retention.carry_out(self.writer, retention.erase_op(tombstone))
        return ()

    async def latest(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        """Returns committed entries from the local file, using the cache of recent entries when possible."""
        found = self.recent.since(task, after, limit)
        if found is None:
            return await self.entries(task, after, limit, bytes_max)
        return cut(found, bytes_max)

    async def cached_entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        found = await self.entries(task, after, limit, bytes_max)
        if found:
            self.wake.written_by(task, found[-1].fence.session)
        return found


class StoreFiles(NamedTuple):
    """An opened store's voter id, its sessions database and this process's lock on it."""

    voter_id: str
    files: SessionFile
    use: StoreLock


def open_files(path: Path, ttl_ms: int, margin_ms: int, *, alone: bool) -> StoreFiles:
    """Opens a store's files. The arguments are those of ``SqliteStore.open``."""
    check(path)
    use = StoreLock(path, shared=alone)
    with on_failure(use.close):
        return with_reserve(
            path, lambda: StoreFiles(prepare(path, alone=alone), SessionFile(path, ttl_ms, margin_ms), use)
        )


def readable_path(url: str | Path) -> Path:
    """Returns the path of an existing store, after checking without writing that this release can read it.

    Raises:
        StoreUnavailable: the file does not exist.
        StoreCorrupt, SchemaNewer: the file is not a store that this release can read.
    """
    path = path_of(url)
    with translate_errors(f"reading the store {path}"):
        if not path.exists():
            hint = "no sidecar has run with this store; give --store or DHP_SIDECAR_STORE"
            raise StoreUnavailable(f"{path}: no such store", hint)
        with_reserve(path, lambda: recognise(path))  # the first reader creates the WAL's index
    return path
