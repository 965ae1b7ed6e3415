"""The store as a running sidecar uses it, split by purpose."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractContextManager
from typing import Protocol, TypeVar

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Entry, Fence
from bridge.lifecycle.queue import QueuePage, QueueQuery, QueueSize
from sidecar.base.records import (
    Caller,
    HandoffRow,
    IdleTask,
    InboxRow,
    Json,
    KeyRow,
    ListQuery,
    RenewalResult,
    Session,
    SessionRow,
    StoppedTask,
    TaskView,
    ViewPage,
)

T = TypeVar("T")

OnChange = Callable[[frozenset[str] | None, bool], None]
"""A listener, called in the event loop with the changed tasks (None: possibly any) and an urgent flag.

The flag means that a handoff was released or that an inbox has a new item.
"""

OnDeath = Callable[[], None]
"""A listener, called in the event loop when another session is known to have ended."""


class Voter(Protocol):
    """A journal store that responds only after its write is on disk.

    Calls are queued in order and committed by one writer. A claim and an append issued back to back share one
    commit; awaiting a call only waits for its result.
    """

    async def claim(self, claim: Claim, known: Sequence[Entry] = ()) -> Granted | Refused:
        """Requests ownership of a handoff.

        Args:
            claim: the handoff and the new fence.
            known: the journal prefix that the candidate has verified. If the grant matches it, it is not read
                again.
        """
        ...

    async def dispatch(self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()) -> Appended | Refused:
        """Claims a new journal and writes its first entries, in one transaction.

        Refused if the task already has a journal, regardless of its owner.
        """
        ...

    def append_soon(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
        *,
        may_wait: bool = False,
    ) -> asyncio.Future[Appended | Refused]:
        """Appends entries to a journal. It queues the write before returning, so that the caller can pipeline.

        Args:
            append: the entries and their position.
            view: the task's row for reads, if it changed.
            keys: message keys that these entries establish or answer (inserted or replaced).
            inbox: ids of the inbox rows that these entries consume; deleted in the same transaction.
            may_wait: the write may be delayed briefly to share a commit with others.

        Raises:
            StoreError: from the future; nothing was written, or the outcome is unknown. The append may be retried.
        """
        ...

    async def read(self, task: str, after: int = 0, limit: int = 1000) -> list[Entry]: ...


class EntryReader(Protocol):
    """Reads journals. Only committed entries are returned."""

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Returns up to ``limit`` committed entries after a position, in order.

        ``bytes_max`` limits their size, though the first entry may exceed it. With it, a short result does not
        imply the end of the journal.
        """
        ...

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """Returns a handoff's summary, or None if the store does not know the handoff."""
        ...


class TaskCatalog(EntryReader, Protocol):
    """Also reads the rows that are derived from journals for clients' requests."""

    async def view(self, task: str) -> TaskView | None:
        """Returns a task's view, or None if the task is unknown, purged or erased."""
        ...

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        """Returns one page of a caller's listed tasks, newest status first. New tasks do not shift later pages.

        A final Task larger than ``body_max`` is omitted from its view.
        """
        ...

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the most recent dispatches under a message key, oldest generation first."""
        ...

    async def all_keys(self, key_hash: str) -> list[KeyRow]:
        """Like ``keys``, but raises StoreUnavailable if replicas that do not answer may have the only row."""
        ...

    async def own_keys(self, key_hash: str) -> list[KeyRow]:
        """Like ``keys``, but asks no other host."""
        ...


class WorkScan(EntryReader, Protocol):
    """Also finds the handoffs that have not ended."""

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns all handoffs that have entries but no committed end."""
        ...

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs that need an owner. The cost must not grow with finished or waiting handoffs.

        Args:
            but_of: omit handoffs that these sessions own and have not released.
            promised: still include handoffs that were promised to this session but that it has not written to.
        """
        ...


class QueueIndex(Protocol):
    """Finds queued tasks, which sweeps skip."""

    async def queue_page(self, query: QueueQuery) -> QueuePage:
        """Returns the first tasks of some lanes. The cost must not grow with the length of the lanes."""
        ...

    async def queue_size(self, group: str) -> QueueSize | None:
        """Returns the size of the queue of the group with this label; None if the store cannot queue tasks."""
        ...


class Inbox(Protocol):
    """Durable queues, one per task, of requests for the task's owner."""

    async def inbox_put(self, task: str, kind: str, body: bytes) -> int:
        """Queues an item. Returns its journal position if the owner has already consumed the item, else 0."""
        ...

    async def inbox_take(self, task: str) -> list[InboxRow]:
        """Returns a task's items, oldest first. They stay until an append names their ids."""
        ...

    async def inbox_waiting(self) -> list[str]:
        """Returns the ids of the tasks whose inbox is not empty."""
        ...


class Leases(Protocol):
    """The sessions of the sidecars that use a store.

    It reports facts, which ``bridge.consensus.lease`` interprets. A claim checks the holder's lease while it holds
    the task's lock. Renewals must not wait behind journal writes.
    """

    async def register(self, name: str, *, group: str = "", role: str = "", url: str = "") -> Session:
        """Starts a session and fences all older sessions of the same name."""
        ...

    async def renew(
        self, session: Session, *, ready: bool = True, draining: bool = False, capacity: int = 0,
        group: str | None = None,
    ) -> RenewalResult:  # fmt: skip
        """Renews a session and records its sidecar's status. Raises StoreError if the outcome is unknown."""
        ...

    async def list(self) -> list[SessionRow]:
        """Returns all sessions, including ended ones."""
        ...

    def on_death(self, listener: OnDeath) -> None:
        """Adds a listener that is called when another session is known to have ended."""
        ...

    async def release(self, session: Session) -> None:
        """Ends a session that no longer owns any handoff."""
        ...

    async def close(self) -> None:
        """Closes the registry; its sessions are no longer renewed."""
        ...


class ChangeFeed(Protocol):
    """Notifications of other processes' writes. They are hints: a listener reads the store to learn the facts."""

    def on_change(self, listener: OnChange) -> None:
        """Adds a listener that is called when another process may have written to the store."""
        ...

    def watch(self, task: str = "", after: int = 0) -> AbstractContextManager[None]:
        """Returns a context in which listeners are reliably notified of a task's entries after a position."""
        ...

    async def cached_entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        """Like ``EntryReader.entries``, but may use a cache. For subscribers that read again when notified."""
        ...


class KeyValue(Protocol):
    """Small durable values, such as agent cards."""

    async def put_value(self, name: str, value: str) -> None:
        """Stores or replaces a value, and returns once the write is durable."""
        ...

    async def get_value(self, name: str) -> str | None:
        """Returns the value stored under a name, or None."""
        ...

    async def value_names(self, prefix: str) -> set[str]:
        """Returns the stored names that start with a prefix, with the prefix removed."""
        ...


class StoreHealth(Protocol):
    """The store's health and its shutdown."""

    @property
    def commits(self) -> int:
        """The number of transactions that this process has committed."""
        ...

    @property
    def rewinds(self) -> int:
        """How often this process has found that the store lost commits which it had acknowledged."""
        ...

    async def check_writable(self) -> None:
        """Makes a trial write. Raises StoreError if the store cannot be written."""
        ...

    async def close(self) -> None:
        """Commits queued writes and closes the store. A second call does nothing."""
        ...


class Cleanup(Protocol):
    """Retention, erasure and idle tasks. Times are Unix time in milliseconds."""

    async def purgeable_tasks(self, before_ms: int, limit: int) -> list[str]:
        """Returns clients' tasks that ended before ``before_ms`` and can be purged.

        A context with an open task keeps its other tasks, from which a new process gets the conversation.
        """
        ...

    async def purge(self, task: str) -> bool:
        """Replaces a finished task with a tombstone, keeping its message keys. Returns whether it is purged."""
        ...

    async def erase(self, tombstone: Tombstone) -> Sequence[str]:
        """Erases a finished task's content. Returns the names of unreachable hosts that may still have it.

        Raises:
            ErasurePending: the content is deleted, but still in the files. A repeat waits for it again.
        """
        ...

    async def idle_tasks(self, before_ms: int, limit: int) -> tuple[int, list[IdleTask]]:
        """Returns the number of tasks idle since before ``before_ms``, and the unreported ones, oldest first."""
        ...

    async def report_idle(self, tasks: Sequence[IdleTask]) -> list[IdleTask]:
        """Marks tasks as reported and returns those newly marked, so that only one process reports each."""
        ...


class StoppedTasks(Protocol):
    """Finds the tasks and workers' handoffs that need an operator, in any order. A host knows only its own."""

    async def open_reviews(self) -> list[StoppedTask]:
        """Returns the ``review`` entries that are open. The cost must not grow with finished handoffs."""
        ...

    async def open_dead_letters(self) -> list[StoppedTask]:
        """Returns the ends of the dead letters that no operator has settled."""
        ...


class Placement(Protocol):
    """Tells the runtime which voters store a handoff, and whether they can be reached.

    A store that is the only voter of its handoffs inherits ``store.placement.SingleVoterPlacement``.
    """

    def names(self, task: str) -> Json:
        """Returns the fields of a task's ``dispatched`` entry that name its voters."""
        ...

    def holds(self, task: str) -> bool:
        """Returns whether this session can keep writing to a handoff it owned without a new claim."""
        ...

    def may_act(self, task: str) -> bool:
        """Returns whether the voters confirm this session's ownership of a handoff, given a live session lease."""
        ...

    def is_outbid(self, row: HandoffRow, fence: Fence) -> bool:
        """Returns whether the ownership under ``fence`` has ended."""
        ...

    def drop_stale_claims(self, may_wait: Callable[[str], bool]) -> Sequence[str]:
        """Drops the handoffs whose fence a voter no longer accepts, and returns them to be claimed again.

        A task for which ``may_wait`` holds is kept for as long as a majority accepts its fence.
        """
        ...

    def voter_change(self, task: str) -> Json | None:
        """Returns the entry body that would move an owned handoff to other voters; None if no move is needed."""
        ...

    def replica_names(self, task: str, *, all_too: bool = False) -> Collection[str]:
        """Returns the names of the sidecars that replicate a handoff; empty if all do, unless ``all_too``."""
        ...


class ReplicaCache(Protocol):
    """Controls the copies of owned journals that the store holds in memory."""

    def let_go(self, task: str) -> None:
        """Tells the store that this sidecar currently has no work for a handoff."""
        ...

    def unload(self, task: str) -> None:
        """Tells the store to keep no events of an owned task in memory."""
        ...


class Readiness(Protocol):
    """Holds clients' requests back until the store can serve them."""

    async def wait_started(self) -> None:
        """Waits until a newly opened store can accept tasks."""
        ...

    def once_started(self, operation: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Runs an idempotent operation for a client, retrying it after ``wait_started`` if it came too early."""
        ...

    async def in_reach(self, task: str) -> None:
        """Raises StoreUnavailable if a client's request for a handoff cannot be stored now."""
        ...


class JournalStore(Placement, Protocol):
    """Claims journals and appends to them."""

    @property
    def voter_id(self) -> str:
        """The store's identity (``bridge.consensus.voterid``), which survives a restart."""
        ...

    @property
    def voter(self) -> Voter:
        """The voter through which the sidecar claims journals and appends to them."""
        ...


class Store(
    TaskCatalog, WorkScan, Inbox, ChangeFeed, KeyValue, StoreHealth, Cleanup, JournalStore, ReplicaCache,
    Readiness, QueueIndex, StoppedTasks, Protocol,
):  # fmt: skip
    """Everything that a sidecar uses of a store. Use it only from the event loop that opened it.

    Only ``main`` holds it whole; every other module takes the protocols that it calls.
    Any method may raise ``StoreError``; after a write, that means the outcome is unknown.
    """

    @property
    def sessions(self) -> Leases:
        """The sessions of the sidecars that use the store."""
        ...
